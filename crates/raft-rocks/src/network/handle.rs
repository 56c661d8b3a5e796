//! A type-erased handle to a Raft instance, through which the peer server and the heartbeat timer call a
//! replica.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use openraft::{
    errors::{Fatal, RaftError},
    raft::{SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse},
    storage::RaftStateMachine,
};

use super::codec::{Append, AppendResult};
use crate::quorum_loss::Heartbeats;
use crate::types::{
    LogId, Member, NodeId, Raft, RaftMetrics, Snapshot, SnapshotData, TypeConfig, Vote, WatchReceiver as _,
};

type Call<T, E = RaftError<TypeConfig>> = BoxFuture<'static, Result<T, E>>;

/// A leader's vote and the addresses of its followers, which is all that is needed to send heartbeats for it.
pub struct Leadership {
    pub vote: Vote,
    pub followers: Vec<(NodeId, Member)>,
}

/// Returns the vote and followers of a leader. Returns `None` for a just-elected leader whose metrics still
/// show its candidate vote, because followers reject heartbeats with such a vote.
fn leadership(metrics: &RaftMetrics) -> Option<Leadership> {
    if !metrics.state.is_leader() || !metrics.vote.committed {
        return None;
    }
    let others = metrics.membership_config.nodes().filter(|(id, _)| **id != metrics.id);
    let followers = others.map(|(id, node)| (*id, node.clone())).collect();
    Some(Leadership { vote: metrics.vote, followers })
}

/// The operations on a local replica that peers and the heartbeat timer need, independent of its state
/// machine.
pub trait RaftHandle: Send + Sync + 'static {
    fn leads(&self) -> bool;
    /// Returns true if this replica leads, and has waited for its quorum for longer than `age` without having lost it.
    fn awaits_quorum(&self, age: Duration) -> bool;
    /// Returns the age of the last request that this leader's quorum has acknowledged, or `None` unless it leads other voters.
    fn quorum_silence(&self) -> Option<Duration>;
    /// Returns the time for which openraft votes for nobody else after it has heard its leader.
    fn longest_promise(&self) -> Duration;
    /// Returns the longest pause of this leader's heartbeats, if its lease has lapsed less than `recent` ago.
    fn heartbeat_pause(&self, recent: Duration) -> Option<Duration>;
    /// Returns the vote and followers of this replica, or `None` if it does not lead. May be called from any
    /// thread.
    fn leadership(&self) -> Option<Leadership>;
    /// Returns the id of the store that holds a member of the group.
    fn store_of(&self, member: NodeId) -> Option<u64>;
    /// Returns the id of the last entry that the state machine has applied.
    fn applied(&self) -> Option<LogId>;

    /// Waits until the state machine has applied `entry`. Never returns if the replica stops before that.
    fn apply_up_to(&self, entry: Option<LogId>) -> BoxFuture<'_, ()>;
    /// Sends a heartbeat to the followers if this replica leads. `was_busy` says that the node's thread has just been slow.
    fn heartbeat(&self, was_busy: bool) -> BoxFuture<'_, ()>;
    /// Passes AppendEntries requests to the replica in order. The results come in the same order and end
    /// after the first failure.
    fn stream_append(
        &self,
        input: BoxStream<'static, Append>,
    ) -> BoxStream<'static, Result<AppendResult, Fatal<TypeConfig>>>;
    fn vote(&self, request: VoteRequest<TypeConfig>) -> Call<VoteResponse<TypeConfig>>;
    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> Call<VoteResponse<TypeConfig>>;
    fn transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Call<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>>;
    fn install_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Call<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>>;
}

/// Wraps a running Raft instance in a type-erased handle.
pub fn raft_handle<SM>(raft: Raft<SM>) -> Arc<dyn RaftHandle>
where
    SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>,
{
    Arc::new(Handle { raft, heartbeats: Heartbeats::default() })
}

struct Handle<SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>> {
    raft: Raft<SM>,
    heartbeats: Heartbeats,
}

impl<SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>> RaftHandle for Handle<SM> {
    fn leads(&self) -> bool {
        self.raft.server_metrics().borrow_watched().state.is_leader()
    }

    fn awaits_quorum(&self, age: Duration) -> bool {
        crate::status::awaits_quorum(&self.raft, age)
    }

    fn quorum_silence(&self) -> Option<Duration> {
        crate::status::quorum_silence(&self.raft)
    }

    fn longest_promise(&self) -> Duration {
        crate::status::lease(&self.raft)
    }

    fn heartbeat_pause(&self, recent: Duration) -> Option<Duration> {
        crate::quorum_loss::heartbeat_pause(&self.raft, recent)
    }

    fn leadership(&self) -> Option<Leadership> {
        leadership(&self.raft.metrics().borrow_watched())
    }

    fn store_of(&self, member: NodeId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&member).map(|node| node.store)
    }

    fn applied(&self) -> Option<LogId> {
        self.raft.metrics().borrow_watched().last_applied
    }

    fn apply_up_to(&self, entry: Option<LogId>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let has = |metrics: &RaftMetrics| metrics.last_applied >= entry;
            if self.raft.wait(None).metrics(has, "the state has an entry").await.is_err() {
                std::future::pending().await
            }
        })
    }

    fn heartbeat(&self, was_busy: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.heartbeats.send(&self.raft, was_busy).await {
                tracing::debug!(%error, "cannot trigger a heartbeat: the replica has stopped");
            }
        })
    }

    fn stream_append(
        &self,
        input: BoxStream<'static, Append>,
    ) -> BoxStream<'static, Result<AppendResult, Fatal<TypeConfig>>> {
        self.raft.stream_append(input).boxed()
    }

    fn vote(&self, request: VoteRequest<TypeConfig>) -> Call<VoteResponse<TypeConfig>> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.vote(request).await })
    }

    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> Call<VoteResponse<TypeConfig>> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.pre_vote(request).await })
    }

    fn transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Call<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.handle_transfer_leader(request).await })
    }

    fn install_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Call<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.install_full_snapshot(vote, snapshot).await })
    }
}

#[cfg(test)]
mod tests {
    use openraft::ServerState;

    use super::*;

    #[test]
    fn a_leader_with_an_uncommitted_vote_has_no_leadership() {
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.state = ServerState::Leader;
        metrics.vote = Vote::new(1, 1);
        assert!(leadership(&metrics).is_none());
        metrics.vote = Vote::new_committed(1, 1);
        assert!(leadership(&metrics).is_some());
        metrics.state = ServerState::Follower;
        assert!(leadership(&metrics).is_none());
    }
}
