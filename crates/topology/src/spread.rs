//! The layout of `miraft cluster grow --spread` (ADR 84): each group's slots are announced at the proxies beside its
//! replicas, and groups on the same stores have one leader.
//!
//! The announced slots follow from the replicated state alone, so all proxies agree on them, also without meta. They
//! decide only where clients send commands, and never who may execute them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterState, Feature, Group, GroupId, Proxy, ProxyId, Refused, SlotSet, StoreId, proxies::Distance,
};

/// The parts of a group's slots that the proxy beside its leader gets, and one whose server leads nothing. The leader's
/// server gets fewer, because it also executes the commands of all the others.
const LEADER_PARTS: usize = 1;
const FOLLOWER_PARTS: usize = 3;

/// The facts from heartbeats that meta has recorded for this layout.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Spread {
    /// The store that has last led each group for a while.
    pub leaders: BTreeMap<GroupId, StoreId>,
    /// The groups that share their stores, but are too busy for one leading node.
    pub crowded: BTreeSet<GroupId>,
}

impl ClusterState {
    /// Returns the recorded facts if slots are announced near their keys.
    pub fn spread_in_force(&self) -> Option<&Spread> {
        self.spread.as_ref().filter(|_| !self.one_master && !self.slots_by_hand)
    }

    /// Returns each set of two or more groups that have slots and are on the same stores, with ascending ids.
    pub fn colocated_groups(&self) -> Vec<Vec<GroupId>> {
        let mut by_stores: BTreeMap<BTreeSet<StoreId>, Vec<GroupId>> = BTreeMap::new();
        for (&id, group) in self.groups_with_slots() {
            by_stores.entry(group.replicas.iter().map(|it| it.store).collect()).or_default().push(id);
        }
        by_stores.into_values().filter(|groups| groups.len() > 1).collect()
    }

    /// Returns the sets of groups that one node should lead.
    pub fn groups_led_together(&self) -> Vec<Vec<GroupId>> {
        let Some(spread) = self.spread_in_force() else { return Vec::new() };
        let mut sets = self.colocated_groups();
        sets.retain(|groups| !groups.iter().any(|id| spread.crowded.contains(id)));
        sets
    }

    pub(crate) fn announce_near_keys(&mut self) -> Result<(), Refused> {
        if !self.allows(Feature::Spread) {
            return Err(Refused::EarlierFormat);
        }
        self.spread = Some(self.spread_in_force().cloned().unwrap_or_default());
        self.announce(false);
        Ok(())
    }

    /// Divides the slots of each group among the masters of a realm. Returns `None` if this layout is not in force, no
    /// master is beside a replica, or some slot is in no group.
    pub(crate) fn shares_near_keys(&self, realm: u64) -> Option<BTreeMap<ProxyId, SlotSet>> {
        let spread = self.spread_in_force()?;
        let leader_of = |id: &GroupId, group: &Group| {
            spread.leaders.get(id).copied().or(group.replicas.first().map(|first| first.store))
        };
        let groups: Vec<_> = self.groups_with_slots().map(|(id, it)| (it, leader_of(id, it))).collect();
        let mut masters = Vec::new();
        for (id, proxy) in &self.proxies {
            let is_master = proxy.realm == realm && proxy.master_id.is_none();
            if is_master && proxy.is_available() && !proxy.details.lacks_cluster_listener {
                masters.push(Master::new(id, self.stores_beside(proxy), &groups));
            }
        }
        if !masters.iter().any(|master| master.has_replica) {
            return None;
        }
        let mut shares: BTreeMap<ProxyId, SlotSet> = BTreeMap::new();
        for &(group, leader) in &groups {
            let mut weights: Vec<usize> =
                masters.iter().map(|it| it.weight(group, leader, groups.len())).collect();
            if weights.iter().all(|&weight| weight == 0) {
                weights.fill(1);
            }
            let total: usize = weights.iter().sum();
            let count = group.slots.len();
            let mut slots = group.slots.iter();
            let mut dealt = 0;
            for (master, weight) in masters.iter().zip(weights).filter(|(_, weight)| *weight > 0) {
                let size = count * (dealt + weight) / total - count * dealt / total;
                dealt += weight;
                let share = shares.entry(master.id.clone()).or_default();
                *share = share.union(&SlotSet::from_slots(slots.by_ref().take(size)));
            }
        }
        (SlotSet::union_of(shares.values()) == SlotSet::all()).then_some(shares)
    }

    fn groups_with_slots(&self) -> impl Iterator<Item = (&GroupId, &Group)> {
        self.groups.iter().filter(|(_, group)| !group.slots.is_empty())
    }

    /// Returns the store that a proxy names as its own, or else those on its host.
    fn stores_beside(&self, proxy: &Proxy) -> BTreeSet<StoreId> {
        let farthest =
            if proxy.details.local_storage.is_empty() { Distance::SameHost } else { Distance::Beside };
        self.present_stores().filter(|id| proxy.distance_to(&self.stores[id].rpc_addr) <= farthest).collect()
    }
}

/// A proxy that can be announced for slots, with the work of its machine.
struct Master<'a> {
    id: &'a ProxyId,
    stores: BTreeSet<StoreId>,
    has_replica: bool,
    has_leader: bool,
}

impl<'a> Master<'a> {
    fn new(id: &'a ProxyId, stores: BTreeSet<StoreId>, groups: &[(&Group, Option<StoreId>)]) -> Self {
        let has_replica = groups.iter().flat_map(|(it, _)| &it.replicas).any(|it| stores.contains(&it.store));
        let has_leader = groups.iter().filter_map(|(_, leader)| *leader).any(|it| stores.contains(&it));
        Self { id, stores, has_replica, has_leader }
    }

    /// Returns the weight of this proxy in the slots of one of `group_count` groups. A machine without replicas gets as
    /// much as a follower, but from all groups together.
    fn weight(&self, group: &Group, leader: Option<StoreId>, group_count: usize) -> usize {
        if !self.has_replica {
            FOLLOWER_PARTS
        } else if leader.is_some_and(|store| self.stores.contains(&store)) {
            LEADER_PARTS * group_count
        } else if !self.has_leader && group.replicas.iter().any(|it| self.stores.contains(&it.store)) {
            FOLLOWER_PARTS * group_count
        } else {
            0
        }
    }
}
