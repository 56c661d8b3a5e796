//! The registry of the local replicas to which Raft messages from peers are delivered.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::RwLock;
use proto::{OwnCluster, v1::EntryRoom};
use tokio::sync::watch;
use topology::GroupId;

use super::{
    codec::Append, contradiction, handle::RaftHandle, heartbeat_watchdog::WatchedThreads,
    node_health::NodeHealth, promise::Promise, vote_gate::VoteGate,
};
use crate::{
    NodeId,
    log::{LogProgress, LogRoom},
};

/// A replica that runs on this node, with its state for elections.
#[derive(Clone)]
pub(super) struct LocalReplica {
    pub group: GroupId,
    pub replica: NodeId,
    pub raft: Arc<dyn RaftHandle>,
    pub promise: Arc<Promise>,
    /// Withholds the votes of a restarted replica whose data may be outdated. `None` for a new replica.
    pub vote_gate: Option<Arc<VoteGate>>,
}

impl LocalReplica {
    /// Returns false while this replica may have forgotten entries that it acknowledged. It must not lead either then.
    pub fn may_vote(&self) -> bool {
        self.vote_gate.as_ref().is_none_or(|vote_gate| vote_gate.is_open(&*self.raft))
    }
}

struct Inner {
    /// The local replicas by group id. The map is ordered so that simulations are deterministic.
    groups: RwLock<BTreeMap<GroupId, LocalReplica>>,
    /// The groups whose replicas were removed, because their leaders lack committed entries.
    contradicted: RwLock<BTreeSet<GroupId>>,
    spool: PathBuf,
    room: AtomicU64,
    log_room: RwLock<LogRoom>,
    log_progress: RwLock<LogProgress>,
    ticks: AtomicU64,
    threads: WatchedThreads,
    cluster: OwnCluster,
    trusted: watch::Sender<bool>,
}

/// The Raft replicas of this node by group id, as the peer server finds them. Clones are cheap and share the
/// same state.
#[derive(Clone)]
pub struct Registry {
    inner: Arc<Inner>,
    health: NodeHealth,
}

impl Default for Registry {
    fn default() -> Self {
        Self::spooling_in(std::env::temp_dir())
    }
}

impl Registry {
    /// Creates an empty registry. Incoming snapshots that are too large for memory are buffered in unlinked
    /// files in `directory` until they are complete.
    pub fn spooling_in(directory: impl Into<PathBuf>) -> Self {
        let inner = Inner {
            groups: RwLock::default(),
            contradicted: RwLock::default(),
            spool: directory.into(),
            room: AtomicU64::new(u64::MAX),
            log_room: RwLock::default(),
            log_progress: RwLock::default(),
            ticks: AtomicU64::new(0),
            threads: WatchedThreads::default(),
            cluster: OwnCluster::default(),
            trusted: watch::Sender::new(true),
        };
        Self { inner: Arc::new(inner), health: NodeHealth::default() }
    }

    /// Sends this node's clock and disk state to peers, and records theirs in `health`. Give
    /// [`Peers`](super::Peers) the same value.
    pub fn with_health(self, health: NodeHealth) -> Self {
        Self { health, ..self }
    }

    pub fn health(&self) -> &NodeHealth {
        &self.health
    }

    /// Returns the identity of this node's cluster. Peers of another cluster are refused.
    pub fn cluster(&self) -> &OwnCluster {
        &self.inner.cluster
    }

    /// Sets the number of bytes that peers may still write to this node's disk, apart from one log segment.
    /// Followers refuse entries that do not fit and fall behind, because a failed log write would stop all
    /// replicas.
    pub fn set_room(&self, bytes: u64) {
        self.inner.room.store(bytes, Ordering::Relaxed);
        let room = EntryRoom { bytes: self.entry_room(), last_bytes: self.log_room().last_bytes() };
        self.health.set_room((room.bytes < super::MESSAGE_BYTES_MAX as u64).then_some(room));
    }

    /// Returns the bytes of entries that fit. They are written twice: to the log, and later by the state machine.
    pub(super) fn entry_room(&self) -> u64 {
        self.room() / 2
    }

    /// Sets the log in which followers reserve room before they accept entries.
    pub fn set_log_room(&self, room: LogRoom) {
        *self.inner.log_room.write() = room;
    }

    /// Makes the followers of this node withhold their answers while this log is stuck. openraft answers a heartbeat without
    /// the disk, so a leader would go on counting them towards a majority, and could choose one as its successor.
    /// The log also tells which entries are committed, so that a leader which lacks one is noticed.
    pub fn watch_log(&self, progress: LogProgress) {
        *self.inner.log_progress.write() = progress;
    }

    pub(super) fn log_progress(&self) -> LogProgress {
        self.inner.log_progress.read().clone()
    }

    pub(super) fn log_room(&self) -> LogRoom {
        self.inner.log_room.read().clone()
    }

    pub(super) fn room(&self) -> u64 {
        self.inner.room.load(Ordering::Relaxed)
    }

    /// Marks this node's data directory as possibly an older copy, whose replicas have forgotten entries and
    /// votes. Call this before starting them. Restarted replicas then neither vote nor lead until
    /// [`allow_votes`](Self::allow_votes) is called, or until they have applied the first commit position
    /// that a leader reports to them.
    pub fn withhold_votes(&self) {
        self.inner.trusted.send_replace(false);
    }

    /// Marks this node's data directory as the newest copy, which lets its restarted replicas vote and lead.
    pub fn allow_votes(&self) {
        self.inner.trusted.send_replace(true);
    }

    /// Registers a replica so that it receives messages from peers.
    ///
    /// A replica that has not run before may always vote.
    pub fn insert(&self, group: GroupId, replica: NodeId, raft: Arc<dyn RaftHandle>, ran_before: bool) {
        let vote_gate = ran_before.then(|| Arc::new(VoteGate::new(self.inner.trusted.subscribe())));
        let promise = Arc::new(Promise::new(raft.longest_promise()));
        let hosted = LocalReplica { group, replica, raft, promise, vote_gate };
        self.inner.groups.write().insert(group, hosted);
    }

    /// Returns true if the local replica of `group` answers candidates.
    pub fn may_vote(&self, group: GroupId) -> bool {
        self.hosted(group).is_some_and(|hosted| hosted.may_vote())
    }

    pub fn remove(&self, group: GroupId) {
        self.inner.groups.write().remove(&group);
    }

    /// Removes a replica if the sender of this request lacks one of its committed entries. It then gets no message that
    /// could change its files. Returns true if the replica is here, and may get the request, whose frame has `promise_ms`.
    pub(super) fn admit_append(
        &self,
        group: GroupId,
        replica: NodeId,
        request: &Append,
        promise_ms: u32,
    ) -> bool {
        let Some(hosted) = self.get(group, replica) else { return false };
        // After a power cut, the state can be ahead of what the log knows to be committed.
        let applied = hosted.raft.applied();
        if let Some((vote, committed)) = self.log_progress().vote_and_committed(group)
            && committed.max(applied).is_some_and(|committed| contradiction::lacks(request, vote, committed))
        {
            self.remove(group);
            self.inner.contradicted.write().insert(group);
            return false;
        }
        hosted.promise.renew(request.vote, promise_ms)
    }

    /// Returns true once for a replica that was removed because its leader lacks committed entries.
    pub fn take_contradicted(&self, group: GroupId) -> bool {
        self.inner.contradicted.write().remove(&group)
    }

    pub(super) fn get(&self, group: GroupId, replica: NodeId) -> Option<LocalReplica> {
        self.hosted(group).filter(|hosted| hosted.replica == replica)
    }

    /// Returns the local replica of `group`, whatever its replica id.
    pub(super) fn hosted(&self, group: GroupId) -> Option<LocalReplica> {
        self.inner.groups.read().get(&group).cloned()
    }

    /// Returns true if the connection of the leader of `group` has closed since its last request.
    pub fn has_lost_leader(&self, group: GroupId) -> bool {
        self.promise(group).is_some_and(|promise| promise.to_lost_leader().is_some())
    }

    pub(crate) fn promise(&self, group: GroupId) -> Option<Arc<Promise>> {
        self.hosted(group).map(|hosted| hosted.promise)
    }

    /// Returns all local replicas, ordered by group id.
    pub(super) fn all(&self) -> Vec<LocalReplica> {
        self.inner.groups.read().values().cloned().collect()
    }

    /// Counts one tick of the heartbeat timer, which shows the watchdog that the node's thread is not
    /// stalled.
    pub(super) fn count_tick(&self) {
        self.inner.ticks.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the threads whose work makes the watchdog send heartbeats.
    pub fn threads(&self) -> &WatchedThreads {
        &self.inner.threads
    }

    pub(super) fn ticks(&self) -> u64 {
        self.inner.ticks.load(Ordering::Relaxed)
    }

    pub(super) fn spool_directory(&self) -> &PathBuf {
        &self.inner.spool
    }

    /// Waits until the local replica of `group` is allowed to lead.
    pub(crate) async fn may_lead(&self, group: GroupId) {
        if let Some(hosted) = self.hosted(group)
            && let Some(vote_gate) = &hosted.vote_gate
        {
            vote_gate.opened(&*hosted.raft).await;
        }
    }
}
