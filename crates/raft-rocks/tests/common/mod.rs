//! Test support: an in-memory state machine and helpers that build and append log entries.
#![allow(dead_code)]

pub mod cluster;

use std::{
    io,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use openraft::{storage::RaftLogStorage, type_config::TypeConfigExt};
use parking_lot::Mutex;
use raft_rocks::*;

#[derive(Default)]
struct Inner {
    applied: Option<LogId>,
    membership: StoredMembership,
    values: Vec<Bytes>,
    snapshot: Option<(SnapshotMeta, Vec<Bytes>)>,
    installed: u64,
    forgets: bool,
}

impl Inner {
    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

/// A state machine that stores the payloads of all applied entries in memory. Clones share the same state.
#[derive(Clone, Default)]
pub struct MemoryMachine(Arc<Mutex<Inner>>);

impl MemoryMachine {
    pub fn values(&self) -> Vec<Bytes> {
        self.0.lock().values.clone()
    }

    pub fn len(&self) -> usize {
        self.0.lock().values.len()
    }

    /// Stops storing the payloads of applied entries, to save memory.
    pub fn forget(&self) {
        self.0.lock().forgets = true;
    }

    pub fn installed(&self) -> u64 {
        self.0.lock().installed
    }
}

fn to_snapshot((meta, pieces): (SnapshotMeta, Vec<Bytes>)) -> Snapshot {
    Snapshot { meta, snapshot: SnapshotData::new(stream::iter(pieces.into_iter().map(Ok))) }
}

impl RaftSnapshotBuilder<TypeConfig> for MemoryMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let mut inner = self.0.lock();
        let snapshot = (inner.meta(), inner.values.clone());
        inner.snapshot = Some(snapshot.clone());
        Ok(to_snapshot(snapshot))
    }
}

impl RaftStateMachine<TypeConfig> for MemoryMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.0.lock();
        Ok((inner.applied, inner.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<ApplyItem>> + Unpin + Send,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            {
                let mut inner = self.0.lock();
                inner.applied = Some(entry.log_id);
                match entry.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Normal(_) if inner.forgets => {}
                    EntryPayload::Normal(payload) => inner.values.push(payload.0),
                    EntryPayload::Membership(membership) => {
                        inner.membership = StoredMembership::new(Some(entry.log_id), membership);
                    }
                }
            }
            if let Some(responder) = responder {
                responder.send(Response::default());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let pieces: Vec<Bytes> = data.try_collect().await?;
        let mut inner = self.0.lock();
        inner.applied = meta.last_log_id;
        inner.membership = meta.last_membership.clone();
        inner.values = pieces.clone();
        inner.snapshot = Some((meta.clone(), pieces));
        inner.installed += 1;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let Some((meta, _)) = self.0.lock().snapshot.clone() else { return Ok(None) };
        // Like a storage node, take the data only when it is first read, so it may be newer than the
        // announced snapshot.
        let (inner, taken) = (self.0.clone(), Arc::new(OnceLock::new()));
        let known = taken.clone();
        let pieces = stream::once(async move {
            let inner = inner.lock();
            known.get_or_init(|| inner.meta());
            stream::iter(inner.values.clone().into_iter().map(Ok))
        });
        Ok(Some(Snapshot { meta, snapshot: SnapshotData::taken_late(pieces.flatten(), taken) }))
    }
}

pub fn id(term: u64, index: u64) -> LogId {
    LogId::new(committed_leader_id(term, 1), index)
}

pub fn entry(term: u64, index: u64, payload: &[u8]) -> Entry {
    let payload = EntryPayload::Normal(Payload(Bytes::copy_from_slice(payload)));
    Entry { log_id: id(term, index), payload }
}

/// Appends entries to the log and waits until they are acknowledged.
pub async fn append(log: &mut GroupLog, entries: Vec<Entry>) -> io::Result<()> {
    let (tx, rx) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(tx)).await?;
    rx.await.map_err(io::Error::other)?
}
