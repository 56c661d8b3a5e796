//! Checks the invariants of a `ClusterState`. `apply` runs the checks after each change.

use std::collections::BTreeSet;

use crate::{ClusterState, Group, GroupId, ProxyId, ReplicaId, SlotSet, StoreId};

/// A violated invariant of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvariantViolation {
    #[error("the keys of slot {0} would be in two groups")]
    SlotOwnedTwice(u16),
    #[error("slot {0} would have two masters")]
    SlotAnnouncedTwice(u16),
    #[error("slot {0} would be in two moves")]
    SlotMovedTwice(u16),
    #[error("id {0} was never allocated")]
    Unallocated(u64),
    #[error("id {0} is in use twice")]
    IdTwice(u64),
    #[error("group {0} has no replica")]
    NoReplica(GroupId),
    #[error("group {group} has two replicas on store {store}")]
    StoreTwice { group: GroupId, store: StoreId },
    #[error("replica {replica} is on unknown store {store}")]
    UnknownStore { replica: ReplicaId, store: StoreId },
    #[error("store name {0} is in use twice")]
    NameTwice(String),
    #[error("group {group} is fronted by node {proxy} but does not exist")]
    FrontsNothing { proxy: ProxyId, group: GroupId },
    #[error("group {0} is fronted twice")]
    FrontedTwice(GroupId),
    #[error("node {0} both has slots and replicates another node")]
    MasterAndReplica(ProxyId),
    #[error("node {0} replicates a node that is not a master")]
    NoMaster(ProxyId),
}

/// Checks all invariants of the cluster state, and returns the first violation.
pub fn check(state: &ClusterState) -> Result<(), InvariantViolation> {
    once(state.groups.values().map(|group| &group.slots)).map_err(InvariantViolation::SlotOwnedTwice)?;
    once(state.proxies.values().map(|proxy| &proxy.slots)).map_err(InvariantViolation::SlotAnnouncedTwice)?;
    once(state.moves.listed.values().map(|listed| &listed.slots))
        .map_err(InvariantViolation::SlotMovedTwice)?;
    ids_are_allocated_once(state)?;
    for (&id, group) in &state.groups {
        replicas_are_spread(state, id, group)?;
    }
    names_are_unique(state)?;
    groups_are_fronted_once(state)?;
    masters_are_masters(state)
}

/// Checks that the slot sets are disjoint. The error is the first slot that is in two of them.
fn once<'a>(sets: impl Iterator<Item = &'a SlotSet>) -> Result<(), u16> {
    let mut ranges: Vec<(u16, u16)> = sets.flat_map(|set| set.ranges().iter().copied()).collect();
    ranges.sort_unstable();
    let overlap = ranges.windows(2).find(|pair| pair[1].0 <= pair[0].1);
    overlap.map_or(Ok(()), |pair| Err(pair[1].0))
}

fn ids_are_allocated_once(state: &ClusterState) -> Result<(), InvariantViolation> {
    let mut seen = BTreeSet::new();
    let replicas = state.groups.values().flat_map(|g| g.replicas.iter().map(|r| r.id.0));
    for id in state.groups.keys().map(|g| g.0).chain(replicas) {
        if id >= state.next_id {
            return Err(InvariantViolation::Unallocated(id));
        }
        if !seen.insert(id) {
            return Err(InvariantViolation::IdTwice(id));
        }
    }
    Ok(())
}

fn replicas_are_spread(state: &ClusterState, id: GroupId, group: &Group) -> Result<(), InvariantViolation> {
    if group.replicas.is_empty() {
        return Err(InvariantViolation::NoReplica(id));
    }
    let mut stores = BTreeSet::new();
    for replica in &group.replicas {
        if !state.stores.contains_key(&replica.store) {
            return Err(InvariantViolation::UnknownStore { replica: replica.id, store: replica.store });
        }
        if !stores.insert(replica.store) {
            return Err(InvariantViolation::StoreTwice { group: id, store: replica.store });
        }
    }
    Ok(())
}

fn names_are_unique(state: &ClusterState) -> Result<(), InvariantViolation> {
    let mut names = BTreeSet::new();
    for node in state.stores.values().filter(|node| !node.gone) {
        if !names.insert(&node.name) {
            return Err(InvariantViolation::NameTwice(node.name.clone()));
        }
    }
    Ok(())
}

fn groups_are_fronted_once(state: &ClusterState) -> Result<(), InvariantViolation> {
    let mut fronted = BTreeSet::new();
    for (id, proxy) in &state.proxies {
        for &group in &proxy.fronts {
            if !state.groups.contains_key(&group) {
                return Err(InvariantViolation::FrontsNothing { proxy: id.clone(), group });
            }
            if !fronted.insert(group) {
                return Err(InvariantViolation::FrontedTwice(group));
            }
        }
    }
    Ok(())
}

fn masters_are_masters(state: &ClusterState) -> Result<(), InvariantViolation> {
    for (id, proxy) in &state.proxies {
        let Some(master) = &proxy.master_id else { continue };
        if !(proxy.fronts.is_empty() && proxy.slots.is_empty()) {
            return Err(InvariantViolation::MasterAndReplica(id.clone()));
        }
        if state.proxies.get(master).is_none_or(|m| m.master_id.is_some()) {
            return Err(InvariantViolation::NoMaster(id.clone()));
        }
    }
    Ok(())
}
