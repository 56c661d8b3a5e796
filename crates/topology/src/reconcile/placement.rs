//! The reconciler's steps that decide which stores hold a group's replicas.

use std::collections::BTreeMap;

use super::{LeaderReport, Observed};
use crate::{ClusterState, Command, Group, Replica, ReplicaId, StoreId};

/// Returns commands that replace replicas on lost or draining stores, add missing replicas, and balance
/// replicas over stores. Each group changes one replica at a time, and only while its others are healthy.
pub(super) fn next_steps(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    let mut load = replicas_per_store(state);
    let mut steps = Vec::new();
    // Balancing waits for moves, so that it copies no data that is about to leave.
    let mut are_settled = state.moves.listed.is_empty() && !state.groups.values().any(|group| group.retired);
    for (&id, group) in &state.groups {
        let leader = observed.leaders.get(&id);
        let is_cut_off = |leader: &&LeaderReport| {
            group.replicas.iter().any(|r| leader.cut_off.contains(&r.id) && !state.is_gone(r))
        };
        let leader = leader.filter(|_| group.formed && others_healthy(state, observed, group));
        let Some(leader) = leader.filter(|leader| !is_cut_off(leader)) else {
            are_settled = false;
            continue;
        };
        let departing = departing_replica(state, observed, leader, group);
        let lacking = (group.replicas.len() as u32) < state.replication && is_settled(state, leader, group);
        are_settled &= departing.is_none() && is_settled(state, leader, group) && group.leaving.is_empty();
        if departing.is_none() && !lacking {
            continue;
        }
        let Some(store) = best_store(state, observed, (group, departing), &load) else { continue };
        *load.entry(store).or_default() += 1;
        steps.push(match departing {
            Some(old) => Command::ReplaceReplica { group: id, old: old.id, new_store: store },
            None => Command::AddReplica { group: id, store },
        });
    }
    if steps.is_empty() && are_settled {
        steps.extend(spread(state, observed, &load).or_else(|| balance(state, observed, &load)));
    }
    steps
}

/// Returns a command that moves one replica away from the host or zone of another of its group.
fn spread(state: &ClusterState, observed: &Observed, load: &BTreeMap<StoreId, usize>) -> Option<Command> {
    // The first replica usually leads, and so moves last.
    let mut replicas = state
        .groups
        .iter()
        .flat_map(|(&id, group)| group.replicas.iter().rev().map(move |it| (id, group, it)));
    replicas.find_map(|(id, group, old)| {
        let closeness = |store| closeness(state, (group, Some(old)), store);
        let now = Some(closeness(old.store)).filter(|now| *now > (0, 0))?;
        let new_store =
            best_store(state, observed, (group, Some(old)), load).filter(|&new| closeness(new) < now)?;
        Some(Command::ReplaceReplica { group: id, old: old.id, new_store })
    })
}

/// Returns a command that moves one replica to a store with at least two fewer, and no closer to its group's others. It
/// relieves the fullest store for which there is such a move.
fn balance(state: &ClusterState, observed: &Observed, load: &BTreeMap<StoreId, usize>) -> Option<Command> {
    let fewest = *load.values().min()?;
    let mut fuller: Vec<_> = load.iter().filter(|(_, count)| fewest + 2 <= **count).collect();
    fuller.sort_by_key(|(_, count)| **count);
    let mut candidates =
        fuller.into_iter().rev().flat_map(|full| state.groups.iter().map(move |group| (full, group)));
    candidates.find_map(|((&full, &count), (&id, group))| {
        let old = group.replicas.iter().find(|replica| replica.store == full)?;
        let closeness = |store| closeness(state, (group, Some(old)), store);
        let new_store = best_store(state, observed, (group, Some(old)), load)?;
        let helps = load[&new_store] + 2 <= count && closeness(new_store) <= closeness(full);
        helps.then_some(Command::ReplaceReplica { group: id, old: old.id, new_store })
    })
}

/// Returns true if all of a group's replicas, apart from the lost ones, are on healthy stores.
fn others_healthy(state: &ClusterState, observed: &Observed, group: &Group) -> bool {
    let mut others = group.replicas.iter().filter(|r| !is_lost(state, observed, r));
    others.all(|r| observed.healthy_stores.contains(&r.store))
}

/// Returns true if the replica's store is gone or has been silent for too long.
fn is_lost(state: &ClusterState, observed: &Observed, replica: &Replica) -> bool {
    state.is_gone(replica) || observed.long_silent.contains(&replica.store)
}

/// Returns true if the group's last membership change is complete: its voters are the desired ones.
pub(super) fn is_settled(state: &ClusterState, leader: &LeaderReport, group: &Group) -> bool {
    let replicas: Vec<ReplicaId> = group.replicas.iter().map(|r| r.id).collect();
    leader.voters == Group::voters(&replicas, state.replication as usize, &leader.voters)
}

/// Returns the replica of a group to replace next. One that was lost before it became a voter comes first,
/// because the change that added it can never complete.
fn departing_replica<'a>(
    state: &ClusterState,
    observed: &Observed,
    leader: &LeaderReport,
    group: &'a Group,
) -> Option<&'a Replica> {
    let lost = || group.replicas.iter().filter(|r| is_lost(state, observed, r));
    let without_vote = lost().find(|r| !leader.voters.contains(&r.id));
    let is_draining = |r: &&Replica| state.stores.get(&r.store).is_some_and(|node| node.draining);
    let others = || lost().next().or_else(|| group.replicas.iter().find(is_draining));
    without_vote.or_else(|| others().filter(|_| is_settled(state, leader, group)))
}

/// Returns the number of replicas on each store that may receive more.
fn replicas_per_store(state: &ClusterState) -> BTreeMap<StoreId, usize> {
    let is_staying = |store: &StoreId| !state.stores[store].draining;
    let mut load: BTreeMap<StoreId, usize> =
        state.present_stores().filter(is_staying).map(|id| (id, 0)).collect();
    for replica in state.groups.values().flat_map(|g| &g.replicas) {
        if let Some(count) = load.get_mut(&replica.store) {
            *count += 1;
        }
    }
    load
}

/// A group that gets a new replica, with the one that this replaces.
type Vacancy<'a> = (&'a Group, Option<&'a Replica>);

fn closeness(state: &ClusterState, (group, old): Vacancy<'_>, store: StoreId) -> (usize, usize) {
    state.closeness(store, group.replicas.iter().filter(|it| Some(*it) != old).map(|it| it.store))
}

/// Returns the store that is furthest from the group's other replicas, and among those the emptiest.
fn best_store(
    state: &ClusterState,
    observed: &Observed,
    vacancy: Vacancy<'_>,
    load: &BTreeMap<StoreId, usize>,
) -> Option<StoreId> {
    let candidates =
        load.iter().filter(|(store, _)| observed.healthy_stores.contains(store) && !vacancy.0.is_on(**store));
    candidates
        .min_by_key(|(store, count)| (closeness(state, vacancy, **store), **count))
        .map(|(&store, _)| store)
}
