//! One search for the leader of a group, for callers that dial the replicas themselves and keep no stream open.

use std::collections::BTreeMap;

use daemon::backoff::DelayRange;
use topology::{ClusterState, GroupId, StoreId};

use crate::{LeaderTracker, hinted_leader};

/// An iterator over the stores and addresses of a group's replicas, in the order of a [`LeaderTracker`]. It yields
/// each replica once and without delay, so the caller decides what happens if none of them leads.
#[derive(Debug)]
pub struct LeaderSearch {
    tracker: LeaderTracker,
    unasked: BTreeMap<StoreId, String>,
}

impl LeaderSearch {
    /// Starts a search at the `presumed` leader. Replicas that are leaving count, because one of them may still lead.
    pub fn new(state: &ClusterState, group: GroupId, presumed: Option<StoreId>) -> Self {
        let replicas =
            state.groups.get(&group).into_iter().flat_map(|it| it.replicas.iter().chain(&it.leaving));
        let unasked: BTreeMap<_, _> = replicas
            .filter_map(|it| Some((it.store, state.stores.get(&it.store)?.rpc_addr.clone())))
            .collect();
        let mut tracker = LeaderTracker::new(DelayRange { first_ms: 0, max_ms: 0 });
        tracker.set_replicas(&unasked.keys().copied().collect::<Vec<_>>());
        tracker.set_target(presumed);
        Self { tracker, unasked }
    }

    /// Follows the `leader_hint` with which the last replica has refused.
    pub fn redirect(&mut self, leader_hint: u64) {
        self.tracker.redirect(hinted_leader(leader_hint));
    }
}

impl Iterator for LeaderSearch {
    type Item = (StoreId, String);

    fn next(&mut self) -> Option<Self::Item> {
        while !self.unasked.is_empty() {
            match self.tracker.target().and_then(|store| self.unasked.remove_entry(&store)) {
                None => self.tracker.redirect(None),
                found => return found,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use topology::{Group, Replica, ReplicaId, StorageNode};

    use super::*;

    #[test]
    fn each_replica_is_asked_once_and_hints_come_first() {
        let replicas = (1..=4).map(|id| Replica { id: ReplicaId(id), store: StoreId(id) }).collect();
        let state = ClusterState {
            stores: (1..=4).map(|id| (StoreId(id), StorageNode::default())).collect(),
            groups: [(GroupId(1), Group { replicas, ..Group::default() })].into(),
            ..ClusterState::default()
        };
        let order = |presumed: u64, hint: u64| {
            let mut search = LeaderSearch::new(&state, GroupId(1), hinted_leader(presumed));
            let first = search.next();
            search.redirect(hint);
            first.into_iter().chain(search).map(|(store, _)| store.0).collect::<Vec<_>>()
        };
        assert_eq!(order(0, 0), [1, 2, 3, 4]);
        assert_eq!(order(2, 4), [2, 4, 1, 3]);
        assert_eq!(order(2, 2), [2, 3, 4, 1]);
        assert_eq!(order(9, 9), [1, 2, 3, 4], "a store without a replica is not asked");
        assert_eq!(LeaderSearch::new(&state, GroupId(2), None).next(), None);
    }
}
