//! The routing table (slot → group → replicas), built from a `ClusterState`. It is immutable: each new
//! version replaces it entirely. Routing does not depend on which proxy is announced as the master of a slot.

use std::{collections::BTreeMap, sync::Arc};

use proto::OwnCluster;
use smallvec::SmallVec;
use topology::{ClusterState, Group, GroupId, Namespaces, ProxyId, SLOT_COUNT, Slot, StoreId, Version};

use super::announced::Announced;

/// The table entry for a slot that no group serves.
const UNSERVED: u16 = u16::MAX;

/// A group's id and the stores to which its commands can be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutedGroup {
    pub id: GroupId,
    /// The stores that hold the group's replicas, in topology order.
    pub replicas: SmallVec<[StoreId; 4]>,
}

/// The routing table: maps each slot to its group, and each group to the addresses of its replicas.
#[derive(Debug)]
pub struct Routes {
    pub version: Version,
    /// The index into `groups` for each slot. Shared with the previous version if no slot changed its group,
    /// which is the usual case: most versions change only the announced topology.
    slots: Arc<[u16]>,
    /// The groups, ordered by first slot; groups without slots come last.
    groups: Vec<RoutedGroup>,
    /// The RPC address (host:port) of each store.
    addresses: BTreeMap<StoreId, Arc<str>>,
    /// The slot owners that this proxy announces to cluster clients.
    announced: Announced,
    /// The rules that say which keys are namespaces, or `None` if there are no rules.
    namespaces: Option<Arc<Namespaces>>,
    /// The cluster state that the table was built from. CLUSTER commands are answered from it.
    pub state: ClusterState,
}

impl Routes {
    /// Returns the table used before the first topology arrives, in which no slot is served.
    pub fn empty() -> Self {
        Self::of(ClusterState::default(), &ProxyId::of_address("", 0))
    }

    /// Builds the table for proxy `me` from a cluster state.
    pub fn of(state: ClusterState, me: &ProxyId) -> Self {
        Self::with(index(&state), state, me)
    }

    /// Builds the table for a newer cluster state, reusing the slot index if no slot changed its group.
    pub fn next(&self, state: ClusterState, me: &ProxyId) -> Self {
        let is_same = self.state.groups.keys().eq(state.groups.keys())
            && self.state.groups.values().zip(state.groups.values()).all(|(old, new)| old.slots == new.slots);
        let table = if is_same { self.slots.clone() } else { index(&state) };
        Self::with(table, state, me)
    }

    fn with(slots: Arc<[u16]>, state: ClusterState, me: &ProxyId) -> Self {
        let routed = |(id, group): (GroupId, &Group)| {
            let replicas = group.replicas.iter().map(|replica| replica.store).collect();
            RoutedGroup { id, replicas }
        };
        let groups = in_order(&state).into_iter().map(routed).collect();
        let addresses =
            state.stores.iter().map(|(&id, node)| (id, Arc::from(node.rpc_addr.as_str()))).collect();
        let announced = Announced::of(&state, me);
        let namespaces = (!state.namespaces.is_empty()).then(|| Arc::new(state.namespaces.clone()));
        Self { version: state.version, slots, groups, addresses, announced, namespaces, state }
    }

    /// Returns the rules that say which keys are namespaces, or `None` if there are no rules.
    pub fn namespaces(&self) -> Option<&Arc<Namespaces>> {
        self.namespaces.as_ref()
    }

    /// Returns the slot owners that this proxy announces to cluster clients.
    pub fn announced(&self) -> &Announced {
        &self.announced
    }

    /// Returns true if the table was built from a topology that meta sent, false for the empty initial table.
    pub fn is_known(&self) -> bool {
        self.version > Version(0)
    }

    /// Returns the index into `groups()` of the group that serves `slot`.
    pub fn index_of(&self, slot: Slot) -> Option<usize> {
        let index = self.slots[usize::from(slot.number())];
        (index != UNSERVED).then_some(usize::from(index))
    }

    pub fn group_of(&self, slot: Slot) -> Option<GroupId> {
        self.index_of(slot).map(|at| self.groups[at].id)
    }

    pub fn group(&self, id: GroupId) -> Option<&RoutedGroup> {
        self.groups.iter().find(|group| group.id == id)
    }

    pub fn groups(&self) -> &[RoutedGroup] {
        &self.groups
    }

    /// Returns the groups that serve at least one slot, ordered by first slot.
    pub fn serving(&self) -> impl Iterator<Item = &RoutedGroup> {
        let state = &self.state;
        let serves = |group: &&RoutedGroup| state.groups.get(&group.id).is_some_and(|g| !g.slots.is_empty());
        self.groups.iter().filter(serves)
    }

    pub fn address(&self, store: StoreId) -> Option<&Arc<str>> {
        self.addresses.get(&store)
    }

    /// Returns the id of the cluster, which every call to a storage node must carry.
    pub fn cluster(&self) -> OwnCluster {
        OwnCluster::of(&self.state.cluster_id)
    }

    /// Returns each slot whose group differs in `newer`, together with its old group.
    pub fn moved_slots(&self, newer: &Routes) -> Vec<(GroupId, Slot)> {
        if Arc::ptr_eq(&self.slots, &newer.slots) {
            return Vec::new();
        }
        (0..SLOT_COUNT)
            .filter_map(Slot::new)
            .filter_map(|slot| self.group_of(slot).map(|group| (group, slot)))
            .filter(|&(group, slot)| newer.group_of(slot) != Some(group))
            .collect()
    }
}

/// Returns the groups ordered by first slot; groups without slots come last.
fn in_order(state: &ClusterState) -> Vec<(GroupId, &Group)> {
    let mut groups: Vec<_> = state.groups.iter().map(|(&id, group)| (id, group)).collect();
    groups.sort_by_key(|(id, group)| (group.slots.ranges().first().map_or(u16::MAX, |r| r.0), *id));
    groups
}

/// Builds the table that maps each slot to its group's position in `in_order`.
fn index(state: &ClusterState) -> Arc<[u16]> {
    let mut slots = vec![UNSERVED; usize::from(SLOT_COUNT)];
    for (at, (_, group)) in in_order(state).into_iter().enumerate() {
        for slot in group.slots.iter() {
            slots[usize::from(slot.number())] = at as u16;
        }
    }
    slots.into()
}

#[cfg(test)]
mod tests {
    use topology::{Replica, ReplicaId, SlotSet};

    use super::*;

    fn of(state: ClusterState) -> Routes {
        Routes::of(state, &ProxyId::of_address("h", 1))
    }

    fn state(shares: &[(u64, usize)]) -> ClusterState {
        let mut state = ClusterState { version: Version(3), ..ClusterState::default() };
        for &(group, share) in shares {
            let replicas = vec![Replica { id: ReplicaId(group * 10), store: StoreId(group) }];
            let slots = SlotSet::share(share, shares.len());
            state.groups.insert(GroupId(group), Group { slots, replicas, formed: true, ..Group::default() });
        }
        state
    }

    #[test]
    fn every_slot_finds_its_group() {
        let state = state(&[(7, 1), (9, 0), (8, 2)]);
        let routes = of(state.clone());
        for slot in SlotSet::all().iter() {
            assert_eq!(routes.group_of(slot), state.owner(slot));
        }
        let order: Vec<_> = routes.groups().iter().map(|g| g.id.0).collect();
        assert_eq!(order, [9, 7, 8]);
    }

    #[test]
    fn unowned_slots_have_no_group() {
        let routes = Routes::empty();
        assert!(!routes.is_known());
        assert!(SlotSet::all().iter().all(|slot| routes.group_of(slot).is_none()));
    }

    #[test]
    fn moved_slots_are_those_with_another_group() {
        let old = of(state(&[(7, 0), (9, 1)]));
        let new = of(state(&[(7, 0), (8, 1), (9, 2)]));
        for (group, slot) in old.moved_slots(&new) {
            assert_eq!(old.group_of(slot), Some(group));
            assert_ne!(new.group_of(slot), Some(group));
        }
        assert!(old.moved_slots(&old).is_empty());
    }

    #[test]
    fn the_next_routes_are_those_of_the_next_state() {
        let me = ProxyId::of_address("h", 1);
        let states =
            [state(&[(7, 0), (9, 1)]), state(&[(7, 0), (9, 1)]), state(&[(7, 1), (9, 0)]), state(&[(5, 0)])];
        let mut last = Routes::empty();
        for state in states {
            last = last.next(state.clone(), &me);
            assert!(SlotSet::all().iter().all(|slot| last.group_of(slot) == state.owner(slot)));
            assert_eq!(last.groups(), of(state).groups());
        }
    }
}
