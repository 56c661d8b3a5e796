//! Hands long queries to *readers*: other threads, which read a snapshot of RocksDB (ADR 93).
//!
//! The proxy first sends a query as an ordinary command. That has waited for the loans, and committed the query's time. So any
//! later state of the group will do, and the snapshot only has to include the last change of an index or a covered key.

use std::time::Duration;

use bytes::Bytes;
use commands::{CommandError, indexes::wrapped_inquiry, wire};
use datatypes::{Kv, StoreError};
use planted::Bug;
use proto::v1::BatchReply;
use resp::{Protocol, Reply};
use search::{Allowance, Answer, Catalog, Context, Error, backlog};
use tokio::{
    sync::{Semaphore, oneshot},
    time::Instant,
};
use topology::SlotSet;

use super::Evaluator;
use crate::{
    engine::GroupDb,
    group::{
        EntrySeq,
        queues::Incoming,
        shared::Shared,
        store::{snapshot::Snapshot, state::GroupState},
        view::QuotaGuard,
    },
};

/// The most queries that the readers of a process run at once. Each may use half the memory of a command.
const READERS_MAX: usize = 4;
static READERS: Semaphore = Semaphore::const_new(READERS_MAX);

/// The queries that get the log index for their snapshots once an entry is settled, because the applied state still has marks.
#[derive(Default)]
pub(super) struct HeldQueries {
    queries: Vec<oneshot::Sender<u64>>,
    awaited: EntrySeq,
}

impl HeldQueries {
    /// Returns true if batches must wait, so that they leave no new marks before a snapshot is taken.
    #[inline]
    pub fn holds_batches(&self) -> bool {
        !self.queries.is_empty()
    }
}

/// A long query, in the arguments of `searchlong`.
struct Query {
    now_ms: u64,
    deadline: Instant,
    slots: SlotSet,
    inquiry: search::Inquiry,
}

impl Query {
    fn parse(batch: &[u8]) -> Result<Self, CommandError> {
        let command = wire::commands(batch).next().and_then(Result::ok).ok_or(CommandError::Syntax)?;
        let [now_ms, allowed_ms, rest @ ..] = &*command.args else { return Err(CommandError::Syntax) };
        let number =
            |bytes: &[u8]| bytes.try_into().map(u64::from_le_bytes).map_err(|_| CommandError::Syntax);
        let deadline = Instant::now().checked_add(Duration::from_millis(number(allowed_ms)?));
        Ok(Self {
            now_ms: number(now_ms)?,
            deadline: deadline.ok_or(CommandError::Syntax)?,
            slots: SlotSet::from_bytes(command.slots),
            inquiry: wrapped_inquiry(rest)?,
        })
    }

    /// Answers from a snapshot of `db`. Blocks the thread.
    fn answer(
        &self,
        db: &GroupDb,
        shared: &Shared,
        is_unwanted: &dyn Fn() -> bool,
    ) -> Result<Bytes, CommandError> {
        db.with_snapshot(|reader| {
            let mut kv = Snapshot::of(reader)?;
            if !self.slots.is_subset(&kv.applied.slots) {
                return Ok(Answer::Stale(0).encode());
            }
            let begun = Instant::now();
            let bytes_max = shared.settings.command_bytes / 2;
            let guard = QuotaGuard::apart(bytes_max);
            let catalog = Catalog::read(&mut kv)?;
            let db = kv.databases().stored(0);
            let is_late =
                |_| Instant::now() >= self.deadline || is_unwanted() || datatypes::memory::check(0).is_err();
            let mut cx = Context {
                kv: &mut kv,
                db,
                slots: &self.slots,
                excluded: &[],
                now_ms: self.now_ms,
                allowance: Allowance::new(&is_late),
            };
            let answer = self.inquiry.answer(&mut cx, &catalog).map(|answer| answer.encode());
            if let Some(index) = self.inquiry.index().and_then(|name| catalog.index(name).ok()) {
                let mut all = shared.stats.long_queries.lock();
                let (count, micros) = all.entry(index.id).or_default();
                (*count, *micros) = (*count + 1, *micros + begun.elapsed().as_micros() as u64);
            }
            match guard.is_refused() {
                true => Err(Error::Limit {
                    what: "bytes of memory for a query, which is half of `command_memory_bytes`",
                    most: bytes_max as usize,
                }
                .into()),
                false => Ok(answer?),
            }
        })
    }
}

impl Evaluator {
    /// Returns the log index that the next snapshot must have reached.
    fn needed_index(&mut self, state: &GroupState) -> u64 {
        let settled = self.pending.settled();
        let index = self.pending.indexing_mut().needed_index(settled, &state.applied);
        if self.shared.settings.planted.has(Bug::EarlySnapshot) { 0 } else { index }
    }

    /// Lets the queries go on that have waited for the end of the marks.
    #[inline]
    pub(super) fn release_readers(&mut self) {
        if self.waiting_readers.holds_batches()
            && (!self.is_serving()
                || self.pending.settled() >= self.waiting_readers.awaited.min(self.pending.latest_entry()))
        {
            let index = self.shared.state.lock().applied.index();
            self.waiting_readers.queries.drain(..).for_each(|query| _ = query.send(index));
        }
    }

    /// Starts the query that is the only command of a read batch.
    pub(super) fn hand_to_reader(&mut self, state: &GroupState, Incoming { batch, sink, .. }: Incoming) {
        let (sender, index) = oneshot::channel();
        if self.pending.settled() < self.pending.latest_entry()
            && matches!(state.get(backlog::MARKED_SLOTS), Ok(Some(_)))
        {
            self.waiting_readers.awaited = self.pending.latest_entry();
            self.waiting_readers.queries.push(sender);
        } else {
            _ = sender.send(self.needed_index(state));
        }
        let machine = self.machine.clone();
        let shared = self.shared.clone();
        let query = Query::parse(&batch.commands);
        let stream = sink.clone();
        let answer = async move {
            let query = query?;
            // If this replica has stopped or its disk fails, the proxy repeats the query until a leader can answer it.
            let repeat = || Ok(Answer::Stale(0).encode());
            let Ok(index) = index.await else { return repeat() };
            if machine.store_through(index).await.is_err() {
                return repeat();
            }
            let _permit = tokio::time::timeout_at(query.deadline, READERS.acquire())
                .await
                .map_err(|_| Error::Timeout)?;
            let db = shared.state.lock().db().clone();
            let of_reader = shared.clone();
            let read = move || query.answer(&db, &of_reader, &|| stream.is_closed());
            match machine.blocking().run(read).await.map_err(|error| StoreError::Engine(error.into()))? {
                Err(CommandError::Store(StoreError::Engine(_))) => {
                    shared.state.lock().note_disk_failure();
                    repeat()
                }
                answer => answer,
            }
        };
        tokio::spawn(async move {
            let mut reply = Vec::new();
            let mut replies = Vec::new();
            resp::encode(&answer.await.map_or_else(Reply::from, Reply::Bulk), Protocol::Resp2, &mut reply);
            wire::put_bytes(&mut replies, &reply);
            sink.push(BatchReply { id: batch.id, replies: replies.into(), ..BatchReply::default() });
        });
    }
}
