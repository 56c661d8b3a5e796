//! Queries on a running Raft instance: its metrics, its leader, its reachable members, and its read lease.

use std::time::Duration;

use openraft::{
    ServerState, alias::WatchReceiverOf, metrics::RaftServerMetrics, storage::RaftStateMachine,
    type_config::TypeConfigExt,
};

use crate::types::{
    CommittedLeaderId, Member, NodeId, Raft, RaftMetrics, TypeConfig, Vote, WatchReceiver as _,
};

/// Reports the changes of a replica's role and vote. openraft's own watch also reports each message of the leader.
pub struct RoleWatch {
    server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    seen: Option<(ServerState, Vote, Option<NodeId>)>,
}

impl RoleWatch {
    pub fn new<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>) -> Self {
        Self { server: raft.server_metrics(), seen: None }
    }

    /// Waits for the next change, and returns false once the replica has stopped. Dropping the future loses no change.
    pub async fn changed(&mut self) -> bool {
        while self.server.changed().await.is_ok() {
            let server = self.server.borrow_watched();
            let role = (server.state, server.vote, server.current_leader);
            if self.seen.replace(role) != Some(role) {
                return true;
            }
        }
        false
    }
}

/// Returns a copy of the replica's current Raft metrics.
pub fn metrics<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>) -> RaftMetrics {
    raft.metrics().borrow_watched().clone()
}

/// Returns the store and address of the current leader, if this replica knows one.
pub fn leader_member<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>) -> Option<Member> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let leader = metrics.current_leader?;
    metrics.membership_config.membership().get_node(&leader).cloned()
}

/// Returns the ids of the members that have replied to this leader within the duration `within`. Returns none
/// on a follower.
pub fn answering(metrics: &RaftMetrics, within: Duration) -> impl Iterator<Item = NodeId> {
    let now = <TypeConfig as TypeConfigExt>::now();
    let heard = metrics.heartbeat.iter().flatten();
    heard.filter(move |(_, at)| at.as_ref().is_some_and(|at| now < **at + within)).map(|(id, _)| *id)
}

/// Returns true if this replica knows a leader and has heard from it within the duration `within`.
pub async fn follows<SM: RaftStateMachine<TypeConfig>>(
    raft: &Raft<SM>,
    within: Duration,
) -> Result<bool, openraft::errors::Fatal<TypeConfig>> {
    let heard = raft.with_raft_state(|state| state.vote_last_modified()).await?;
    let is_fresh = heard.is_some_and(|at| <TypeConfig as TypeConfigExt>::now() < at + within);
    // The replica's own start counts as a change of its vote, but only a leader can tell it the commit index.
    let metrics = metrics(raft);
    Ok(is_fresh && metrics.current_leader.is_some() && metrics.cluster_committed.is_some())
}

/// Returns the number of committed entries that the replica has not applied, or `u64::MAX` if no leader has told it.
pub fn lag(metrics: &RaftMetrics) -> u64 {
    let applied = metrics.last_applied.map_or(0, |id| id.index);
    metrics.cluster_committed.map_or(u64::MAX, |committed| committed.index.saturating_sub(applied))
}

/// Returns this replica's leader id (term and node) if it currently leads.
pub fn leads_as<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>) -> Option<CommittedLeaderId> {
    raft.as_leader().ok().map(|leader| leader.to_committed_leader_id())
}

/// Returns true if this replica leads as `leader` and holds a read lease: a quorum has acknowledged a message
/// that was sent less than `lease` ago. The only voter of a group always holds the lease.
///
/// A leader that is not a voter of the committed membership has no lease. openraft will soon transfer its
/// leadership, and followers then vote for the successor even if they have just heard from this leader.
pub fn holds_lease<SM: RaftStateMachine<TypeConfig>>(
    raft: &Raft<SM>,
    leader: &CommittedLeaderId,
    lease: Duration,
) -> bool {
    let current = raft.as_leader().ok().filter(|current| current.to_committed_leader_id() == *leader);
    let Some(current) = current else { return false };
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let mut committed = metrics.committed_membership_config.membership().get_joint_config().iter();
    if !committed.any(|voters| voters.contains(&metrics.id)) {
        return false;
    }
    let is_fresh = |at| <TypeConfig as TypeConfigExt>::now() < at + lease;
    current.last_quorum_acked().is_some_and(is_fresh) || votes_alone(&metrics)
}

/// Returns true if this replica leads, and its quorum's last acknowledgement is older than `age` but still lets it write.
pub(crate) fn awaits_quorum<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>, age: Duration) -> bool {
    let now = TypeConfig::now();
    raft.as_leader()
        .ok()
        .and_then(|leader| leader.last_quorum_acked())
        .is_some_and(|at| at + age < now && now < at + lease(raft))
        && !votes_alone(&raft.metrics().borrow_watched())
}

/// Returns the age of the last request that this leader's quorum has acknowledged, or `None` unless it leads other voters.
pub(crate) fn quorum_silence<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>) -> Option<Duration> {
    let acknowledged = raft.as_leader().ok()?.last_quorum_acked();
    let silence = acknowledged.map_or(Duration::MAX, |at| TypeConfig::now() - at);
    (!votes_alone(&raft.metrics().borrow_watched())).then_some(silence)
}

/// Returns the time for which followers vote for nobody else after they have heard their leader.
pub(crate) fn lease<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>) -> Duration {
    Duration::from_millis(raft.config().election_timeout_max)
}

/// Returns true if this replica is the only voter of its group.
pub(crate) fn votes_alone(metrics: &RaftMetrics) -> bool {
    let configs = metrics.membership_config.membership().get_joint_config();
    !configs.is_empty() && configs.iter().all(|voters| voters.iter().eq([&metrics.id]))
}
