//! Hands each group that this node leads over to a replica that [should rather lead](topology::LeaderPlaces).

use std::{collections::BTreeMap, time::Duration};

use raft_rocks::{Member, NodeHealth};
use tokio::time::Instant;
use topology::{ClusterState, GroupId, LeaderPlaces, StoreId};

use super::Replicas;
use crate::group::Replica;

/// The time for which a successor must have answered, because a node that has just started does not stand for election.
const STEADY_FOR: Duration = Duration::from_secs(3);
/// The least time between two attempts for one group, because a failed one stops the group for a second.
const RETRY_AFTER: Duration = Duration::from_secs(15);

/// The periodic search for better leaders.
#[derive(Default)]
pub struct Placer {
    places: LeaderPlaces,
    /// The earliest time for the next attempt of each group.
    due: BTreeMap<GroupId, Instant>,
}

impl Placer {
    pub fn check(&mut self, state: &ClusterState, replicas: &Replicas, health: &NodeHealth) {
        let now = Instant::now();
        let is_news = self.places != state.leader_places;
        self.places.clone_from(&state.leader_places);
        self.due.retain(|group, _| state.groups.contains_key(group));
        for replica in replicas.all() {
            let group = replica.shared().group;
            let due = self.due.entry(group).or_insert(now);
            match better_leader(state, &replica, health) {
                None => *due = (now + STEADY_FOR).max(*due),
                Some(store) if is_news || *due <= now => {
                    *due = now + RETRY_AFTER;
                    tracing::info!(
                        group = group.0,
                        store = store.0,
                        "transferring leadership to a preferred node"
                    );
                    tokio::spawn(async move { replica.hand_over_if(|member| member.store == store.0).await });
                }
                Some(_) => {}
            }
        }
    }
}

/// Returns the best store that could take over now, if `replica` leads and is not as good.
fn better_leader(state: &ClusterState, replica: &Replica, health: &NodeHealth) -> Option<StoreId> {
    let members = &state.groups.get(&replica.shared().group)?.replicas;
    let now_ms = health.now_ms();
    let own = state.leader_rank(members.iter().find(|member| member.id == replica.id())?, now_ms);
    let can_lead = |store: StoreId| {
        let is_there = |member: &Member| member.store == store.0;
        replica.keeps_leading()
            && health.is_fit(store.0)
            && state.stores.get(&store).is_some_and(|node| !node.gone && !node.draining)
            && raft_rocks::successor(&raft_rocks::metrics(replica.raft()), replica.answer_time(), is_there)
                .is_some()
    };
    let ranked = members.iter().map(|member| (state.leader_rank(member, now_ms), member.store));
    ranked.filter(|(rank, store)| *rank < own && can_lead(*store)).min().map(|(_, store)| store)
}
