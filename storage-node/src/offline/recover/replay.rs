//! Replays the log entries of a stored replica in memory, without writing to disk.

use std::{io, sync::Arc};

use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use raft_rocks::{
    ApplyItem, Entry, EntryPayload, GroupLog, LogId, RaftSnapshotBuilder, RaftStateMachine, Snapshot,
    SnapshotData, SnapshotMeta, StoredMembership, TypeConfig,
};

use crate::group::GroupState;

/// A Raft state machine that applies entries in memory and supports no snapshots. Clones share the same
/// state.
#[derive(Clone)]
pub struct Replay(pub Arc<Mutex<GroupState>>);

impl Replay {
    /// Applies the entries of `log` that follow the state, although they are not known to be committed.
    pub fn apply_rest(&self, log: &GroupLog) -> io::Result<()> {
        loop {
            let next = self.0.lock().applied.log_id.map_or(0, |applied| applied.index + 1);
            let entries = log.read_some(next, u64::MAX)?;
            if entries.is_empty() {
                return Ok(());
            }
            entries.into_iter().try_for_each(|entry| self.apply_entry(entry))?;
        }
    }

    fn apply_entry(&self, entry: Entry) -> io::Result<()> {
        let mut state = self.0.lock();
        match entry.payload {
            EntryPayload::Blank => state.apply_blank(entry.log_id, None),
            EntryPayload::Normal(payload) => {
                state.apply(entry.log_id, &payload.0).map_err(io::Error::other)?;
            }
            EntryPayload::Membership(members) => {
                let stored = StoredMembership::new(Some(entry.log_id), members);
                state.apply_blank(entry.log_id, Some(stored));
            }
        }
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for Replay {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.0.lock();
        Ok((state.applied.log_id, state.applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<ApplyItem>> + Unpin + Send,
    {
        while let Some(item) = entries.next().await {
            self.apply_entry(item?.0)?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, _: SnapshotData) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        // Without a snapshot that covers the purged log, openraft would try to build one.
        let (last_log_id, last_membership) = self.applied_state().await?;
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(Some(Snapshot { meta, snapshot: SnapshotData::new(futures::stream::empty()) }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Replay {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
