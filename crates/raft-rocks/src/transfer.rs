//! Transfers the leadership of a group to another voter, so that clients need not wait for an election
//! timeout.

use std::time::Duration;

use openraft::storage::RaftStateMachine;

use crate::{
    status::{answering, metrics},
    types::{Member, Raft, RaftMetrics, TypeConfig},
};

/// The maximum number of entries by which the next leader may lag. It must receive them before it can be
/// elected.
const LAG_MAX: u64 = 1_000;

/// Transfers leadership to another voter for which `may_lead` returns true.
///
/// Returns at once unless this replica leads and a suitable voter has replied within `fresh`. Otherwise
/// returns when another replica leads, or after `timeout`. Once the transfer starts, this replica proposes
/// nothing and has no lease, because followers vote for the next leader even if they have just heard from
/// this one. `leaving` is called before any other replica is notified.
pub async fn transfer_leadership<SM: RaftStateMachine<TypeConfig>>(
    raft: &Raft<SM>,
    fresh: Duration,
    timeout: Duration,
    leaving: impl FnOnce(),
    may_lead: impl Fn(&Member) -> bool,
) {
    let now = metrics(raft);
    let Some(to) = successor(&now, fresh, may_lead) else { return };
    tracing::info!(from = now.id, to, "hands leadership over");
    leaving();
    if raft.trigger().transfer_leader(to).await.is_ok() {
        let another = |metrics: &RaftMetrics| metrics.current_leader.is_some_and(|id| id != metrics.id);
        // If the transfer times out, a normal election chooses the next leader.
        let _ = raft.wait(Some(timeout)).metrics(another, "another leads").await;
    }
}

/// Returns the recently reachable voter with the longest log among those for which `may_lead` returns true.
fn successor(metrics: &RaftMetrics, fresh: Duration, may_lead: impl Fn(&Member) -> bool) -> Option<u64> {
    if metrics.current_leader != Some(metrics.id) || !metrics.state.is_leader() {
        return None;
    }
    let membership = metrics.membership_config.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    let matched = |id: u64| metrics.replication.as_ref()?.get(&id)?.as_ref().map(|log_id| log_id.index);
    let last = metrics.last_log_index.unwrap_or(0);
    answering(metrics, fresh)
        .filter(|id| *id != metrics.id && voters.contains(id))
        .filter(|id| membership.get_node(id).is_some_and(&may_lead))
        .filter_map(|id| Some((matched(id)?, id)))
        .filter(|(index, _)| index + LAG_MAX >= last)
        .max()
        .map(|(_, id)| id)
}
