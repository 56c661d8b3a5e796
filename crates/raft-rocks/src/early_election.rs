//! Starts an election as soon as the promise to a leader has ended whose connection has closed.
//!
//! A silent leader may only be slow, so openraft waits for a further election timeout. A closed connection almost
//! always means that the leader's process has ended. It proves nothing, so the promise is still kept, and the
//! election begins with a pre-vote, which leaves a live leader in place.

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use openraft::{
    errors::Fatal,
    network::{RPCOption, RaftNetworkFactory as _, RaftNetworkV2 as _},
    raft::VoteRequest,
    storage::RaftStateMachine,
};
use tokio::time::{Instant, sleep_until};
use topology::GroupId;

use crate::{
    network::{Peers, Registry},
    status::{lease, metrics},
    types::{Raft, TypeConfig, Vote},
};

/// The times after the end of the promise at which a pre-vote starts. The promises of other followers may end a little
/// later, and they refuse until then.
const ATTEMPTS_MS: [u64; 5] = [2, 25, 60, 120, 240];
/// The time by which each follower begins after the one with the next lower id, so that they do not stand against each other.
const STAGGER: Duration = Duration::from_millis(10);

/// Stands for election early whenever the leader's connection to the replica of `group` closes. Call this once the
/// replica may lead. Returns when it stops.
pub async fn elect_early<SM: RaftStateMachine<TypeConfig>>(
    raft: Raft<SM>,
    registry: Registry,
    peers: Peers,
    group: GroupId,
) -> Result<(), Fatal<TypeConfig>> {
    let Some(promise) = registry.promise(group) else { return Ok(()) };
    loop {
        promise.disconnected.notified().await;
        let Some(lost @ (leader, until)) = promise.to_lost_leader() else { continue };
        let is_still_lost = || promise.to_lost_leader() == Some(lost) && metrics(&raft).vote == leader;
        let (raft, peers) = (&raft, &peers);
        let begins_at = until + STAGGER * rank(raft, leader);
        let attempt = async |at: Instant| {
            sleep_until(at).await;
            is_still_lost() && wins_pre_vote(raft, peers, group, leader).await
        };
        let attempts = ATTEMPTS_MS.map(|after_ms| attempt(begins_at + Duration::from_millis(after_ms)));
        if !FuturesUnordered::from_iter(attempts).any(std::future::ready).await {
            continue;
        }
        let _ballot = promise.ballot.lock().await;
        if let Some(waiver) = promise.waive()
            && raft.with_raft_state(|state| *state.vote_ref()).await? == waiver.leader
        {
            raft.trigger().elect(false).await?;
            // The waiver must last until the replica has voted for itself.
            raft.with_raft_state(|_| ()).await?;
        }
    }
}

/// Returns the number of voters besides the leader that have a lower id than this replica.
fn rank<SM: RaftStateMachine<TypeConfig>>(raft: &Raft<SM>, leader: Vote) -> u32 {
    let now = metrics(raft);
    let voters = now.membership_config.membership().voter_ids();
    voters.filter(|id| *id < now.id && *id != leader.leader_id.node_id).count() as u32
}

/// Returns true if a majority would elect this replica in place of `leader`. openraft's own pre-vote does not begin before the
/// longest promise has ended.
async fn wins_pre_vote<SM: RaftStateMachine<TypeConfig>>(
    raft: &Raft<SM>,
    peers: &Peers,
    group: GroupId,
    leader: Vote,
) -> bool {
    let Ok(last_log_id) = raft.with_raft_state(|state| state.log_ids.last().copied()).await else {
        return false;
    };
    let now = metrics(raft);
    let membership = now.membership_config.membership();
    let vote = Vote::new(leader.leader_id.term + 1, now.id);
    let mut answers = FuturesUnordered::new();
    for id in membership.voter_ids().filter(|id| *id != now.id) {
        let Some(member) = membership.get_node(&id) else { continue };
        let mut client = peers.network(group).new_heartbeat_client(id, member).await;
        let request = VoteRequest { vote, last_log_id, leadership_transfer_from: None };
        let option = RPCOption::new(lease(raft));
        answers.push(async move {
            client.pre_vote(request, option).await.is_ok_and(|it| it.vote_granted).then_some(id)
        });
    }
    let mut granted = BTreeSet::from([now.id]);
    while let Some(answer) = answers.next().await {
        granted.extend(answer);
        let mut configs = membership.get_joint_config().iter();
        if configs.all(|voters| 2 * voters.intersection(&granted).count() > voters.len()) {
            return true;
        }
    }
    false
}
