//! One group's view of the shared log, implementing `openraft`'s log storage and log reader.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use futures::{Stream, TryStreamExt, stream};
use openraft::{LogState, RaftLogReader, storage::RaftLogStorage};

use super::{
    index::Lookup,
    queue::{GroupShared, Op},
    segments,
    store::Handle,
};
use crate::types::{Entry, EntryPayload, IOFlushed, LogId, TypeConfig, Vote};

/// The most entries that [`GroupLog::read_some`] looks up while it keeps the group from appending.
const READ_ENTRIES_MAX: u64 = 256;

/// The Raft log of one group, which is also its log reader. Clones are cheap and refer to the same log.
#[derive(Clone)]
pub struct GroupLog {
    group: Arc<GroupShared>,
    store: Arc<Handle>,
    defers_payloads: bool,
}

impl GroupLog {
    pub(super) fn new(group: Arc<GroupShared>, store: Arc<Handle>) -> Self {
        Self { group, store, defers_payloads: false }
    }

    /// Makes the log leave out the payloads of the entries that openraft reads for the state machine, which must pass each
    /// entry to [`Self::load_payload`]. openraft holds all committed entries in memory until they are applied, and those of a
    /// follower that catches up may not fit.
    pub fn deferring_payloads(self) -> Self {
        Self { defers_payloads: true, ..self }
    }

    /// Reads the payload of a committed entry, if [`Self::deferring_payloads`] has left it out.
    pub fn load_payload(&self, entry: &mut Entry) -> io::Result<()> {
        if matches!(&entry.payload, EntryPayload::Normal(payload) if payload.0.is_empty()) {
            let id = entry.log_id;
            let whole = self.read(id.index, id.index + 1, 0)?.pop().filter(|whole| whole.log_id == id);
            *entry =
                whole.ok_or_else(|| io::Error::other(format!("the log lacks the committed entry {id}")))?;
        }
        Ok(())
    }

    /// Returns true if the log holds a vote or an entry. The replica has then run before.
    pub fn has_history(&self) -> bool {
        let state = self.group.state.lock();
        state.vote.is_some() || state.last().is_some()
    }

    /// Returns the index up to which the log is purged, or 0.
    pub fn purged_index(&self) -> u64 {
        self.group.state.lock().purged.map_or(0, |id| id.index)
    }

    /// Returns the id of the entry at `index`, if the log has that entry or has been purged exactly up to it.
    pub fn id_at(&self, index: u64) -> Option<LogId> {
        let entry = self.read(index, index.saturating_add(1), 0).ok()?.pop();
        entry.map(|entry| entry.log_id).or(self.group.state.lock().purged).filter(|id| id.index == index)
    }

    /// Reads the first entries in `start..end` that are not purged, up to a bounded size. May block on the disk.
    pub fn read_some(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(
            start,
            end.min(start.saturating_add(READ_ENTRIES_MAX)),
            self.store.shared.options.read_bytes_max,
        )
    }

    fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let found = self.group.state.lock().read(start, end, bytes_max);
        self.load(found)
    }

    /// Reads the first entries in `start..end` for the state machine.
    fn read_to_apply(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let bytes_max = self.store.shared.options.read_bytes_max;
        if !self.defers_payloads {
            return self.read(start, end, bytes_max);
        }
        let found = self.group.state.lock().read_without_payloads(start, end, bytes_max);
        self.load(found)
    }

    fn load(&self, found: Vec<Lookup>) -> io::Result<Vec<Entry>> {
        let segments = &self.store.shared.segments;
        let load = |found| match found {
            Lookup::Cached(entry) => Ok(entry),
            Lookup::Written(id, location) => {
                segments::read_entry(&segments.get(location.segment)?, id, location)
                    .inspect_err(|error| self.store.shared.note(error))
            }
        };
        found.into_iter().map(load).collect()
    }

    fn check(&self) -> io::Result<()> {
        match self.store.shared.is_failed() {
            true => Err(io::Error::other("the log store failed earlier")),
            false => Ok(()),
        }
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, self.store.shared.options.read_bytes_max)
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = bounds(&range);
        let log = self.clone();
        let pieces = stream::try_unfold(start, move |from| {
            let log = log.clone();
            async move {
                if from >= end {
                    return Ok(None);
                }
                if from > start {
                    tokio::task::yield_now().await;
                }
                let entries = log.read_to_apply(from, end)?;
                let next = entries.last().map(|entry| entry.log_id.index + 1);
                Ok::<_, io::Error>(next.map(|next| (stream::iter(entries.into_iter().map(Ok)), next)))
            }
        });
        Box::pin(pieces.try_flatten())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.group.state.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.group.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.check()?;
        let earlier = self.group.state.lock().vote.replace(*vote);
        assert!(
            earlier.is_none_or(|it| it.leader_id.term <= vote.leader_id.term),
            "the term of {vote} goes back"
        );
        let group = self.group.id;
        let vote = *vote;
        self.store.run(|done| Op::Vote { group, vote, done }).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let newly_dirty = {
            let mut state = self.group.state.lock();
            state.committed = committed;
            !std::mem::replace(&mut state.committed_dirty, true)
        };
        if newly_dirty {
            self.store.shared.queue.push_committed(self.group.clone());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.group.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.check()?;
        let entries: Vec<Entry> = entries.into_iter().collect();
        {
            let mut state = self.group.state.lock();
            for entry in &entries {
                state.append(entry)?;
            }
        }
        self.store.push(Op::Append { group: self.group.clone(), entries, done });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.check()?;
        self.group.state.lock().truncate_after(last);
        let group = self.group.id;
        self.store.run(|done| Op::Truncate { group, last, done }).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.check()?;
        self.group.state.lock().purge(upto);
        self.store.push(Op::Purge { group: self.group.id, upto });
        Ok(())
    }
}
