//! Computes what the groups would lose with a storage node, and where their replicas could go instead.

use std::collections::BTreeSet;

use topology::{ClusterState, Group, GroupId, Replica, ReplicaId, StoreId};

use crate::{Health, names};

/// The groups that would lose their data or their majority if one storage node's data were lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loss {
    /// The groups whose last replica is on the storage node.
    pub last: Vec<GroupId>,
    /// The groups that have other replicas, but no majority without the storage node.
    pub majority: Vec<GroupId>,
    /// The storage nodes that hold the other replicas of the groups in `majority`.
    others: BTreeSet<StoreId>,
}

impl Loss {
    pub fn of(state: &ClusterState, health: Option<&Health>, store: StoreId) -> Self {
        let mut loss = Self::default();
        for (&id, group) in groups_on(state, store) {
            let is_left = |replica: &&Replica| replica.store != store && !is_gone(state, replica);
            let others: Vec<&Replica> = group.replicas.iter().filter(is_left).collect();
            if others.is_empty() {
                loss.last.push(id);
            } else if !have_majority(&others, health, id, group) {
                loss.majority.push(id);
                loss.others.extend(others.iter().map(|replica| replica.store));
            }
        }
        loss
    }

    pub fn is_none(&self) -> bool {
        self.last.is_empty() && self.majority.is_empty()
    }

    /// Lists the storage nodes that hold the affected groups' other replicas, marking those that are down.
    pub fn others(&self, state: &ClusterState, health: Option<&Health>) -> String {
        let name = |&store: &StoreId| {
            let is_down = health.is_some_and(|health| !health.is_up(store));
            format!("{}{}", names::store(state, store), if is_down { " (down)" } else { "" })
        };
        names::list(self.others.iter().map(name))
    }
}

/// Returns true if the group can continue with only the replicas `others`: they are a working majority, or
/// the group has no data yet.
fn have_majority(others: &[&Replica], health: Option<&Health>, id: GroupId, group: &Group) -> bool {
    let Some(health) = health else { return 2 * others.len() > group.replicas.len() };
    let report = |replica: &Replica| health.of_group(id).find(|report| report.replica == replica.id);
    if !group.formed && others.iter().all(|replica| report(replica).is_some_and(|report| report.blank)) {
        return true;
    }
    let voters: Vec<ReplicaId> = match health.leader_of(id) {
        Some(leader) => leader.voters.clone(),
        None => group.replicas.iter().map(|replica| replica.id).collect(),
    };
    let works = |replica: &&&Replica| {
        let report = report(replica);
        voters.contains(&replica.id) && report.is_some_and(|report| !report.failed && !report.blank)
    };
    2 * others.iter().filter(works).count() > voters.len()
}

/// Returns the groups that have a replica on the storage node.
pub fn groups_on(state: &ClusterState, store: StoreId) -> impl Iterator<Item = (&GroupId, &Group)> {
    let is_there = move |group: &Group| group.replicas.iter().any(|replica| replica.store == store);
    state.groups.iter().filter(move |(_, group)| is_there(group))
}

pub fn is_gone(state: &ClusterState, replica: &Replica) -> bool {
    state.stores.get(&replica.store).is_none_or(|node| node.gone)
}

/// Returns the storage nodes that can receive new replicas: those that are up and not draining.
pub fn target_stores(state: &ClusterState, health: Option<&Health>) -> BTreeSet<StoreId> {
    let is_open =
        |store: &StoreId| !state.stores[store].draining && health.is_none_or(|health| health.is_up(*store));
    state.present_stores().filter(is_open).collect()
}

/// Returns true if some storage node without a replica of the group can receive one.
pub fn has_target_store(state: &ClusterState, health: Option<&Health>, group: &Group) -> bool {
    target_stores(state, health).into_iter().any(|store| !group.is_on(store))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Overview, sample};

    fn loss(seen: &Overview, store: u64) -> Loss {
        Loss::of(&seen.snapshot.state, seen.health.as_ref(), StoreId(store))
    }

    #[test]
    fn a_group_can_do_without_a_minority() {
        let mut seen = sample::seen();
        assert!(loss(&seen, 3).is_none());
        sample::silence(seen.health.as_mut(), 3);
        assert!(loss(&seen, 3).is_none(), "it is away, and the others are there");
        let loss = loss(&seen, 2);
        assert_eq!((loss.last.len(), loss.majority.len()), (0, 3));
        let others = loss.others(&seen.snapshot.state, seen.health.as_ref());
        assert_eq!(others, "storage-1 and storage-3 (down)");
    }

    #[test]
    fn losing_the_last_replica_is_detected() {
        let mut seen = sample::seen();
        for id in [1, 2] {
            seen.snapshot.state.stores.get_mut(&StoreId(id)).unwrap().gone = true;
        }
        assert_eq!(loss(&seen, 3).last, [1, 2, 3].map(GroupId));
    }

    #[test]
    fn a_group_that_never_began_has_nothing_to_lose() {
        let mut seen = sample::seen();
        seen.snapshot.state.groups.values_mut().for_each(|group| group.formed = false);
        let health = seen.health.as_mut().unwrap();
        let reports = health.stores.values_mut().flat_map(|store| &mut store.replicas);
        reports.for_each(|report| (report.leads, report.blank) = (false, true));
        assert!(loss(&seen, 1).is_none());
    }

    #[test]
    fn a_draining_node_is_no_target() {
        let mut seen = sample::seen();
        let has_target_store = |seen: &Overview| {
            let state = &seen.snapshot.state;
            has_target_store(state, seen.health.as_ref(), &state.groups[&GroupId(1)])
        };
        assert!(!has_target_store(&seen), "each has a replica already");
        sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 4);
        assert!(has_target_store(&seen));
        seen.snapshot.state.stores.get_mut(&StoreId(4)).unwrap().draining = true;
        assert!(!has_target_store(&seen));
    }
}
