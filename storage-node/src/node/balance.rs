//! Leader balancing: picks the groups whose leadership a node transfers, so that a new or restarted node gets
//! its share.
//!
//! Leadership is only balanced between hosts. Processes on one host share its CPUs and disk, so one of them
//! may as well lead everything. Groups that meta wants led together follow the leader of the first of them (ADR 84).

use std::{cmp::Reverse, collections::BTreeMap};

use topology::{ClusterState, Group, GroupId, StoreId};

/// The load, in percent of a core, that leading an idle group counts as.
const IDLE_WEIGHT: u32 = 10;

/// Returns the group whose leadership the store `own` should transfer now, and the target store.
///
/// A store's burden is the weight of the groups that it leads. Unless it joins groups, a transfer must leave both stores
/// with less than the giver had, so transfers end for as long as meta's figures stay the same. Only the most burdened store
/// that can transfer does. Returns `None` while any group has no leader or is changing its members, or slots are moving.
pub fn next_transfer(
    now_ms: u64,
    state: &ClusterState,
    leaders: &BTreeMap<GroupId, StoreId>,
    own: StoreId,
    may_lead: impl Fn(StoreId) -> bool,
) -> Option<(GroupId, StoreId)> {
    let weight = |group: &Group| if group.retired { 0 } else { IDLE_WEIGHT + group.load_percent };
    let mut burdens: BTreeMap<StoreId, u32> = BTreeMap::new();
    for (id, group) in &state.groups {
        let leader =
            leaders.get(id).filter(|leader| is_stable(group, **leader) && !state.moves.involve(*id))?;
        *burdens.entry(*leader).or_default() += weight(group);
    }
    let may_take = |id: GroupId, taker: StoreId| {
        let is_staying = state.stores.get(&taker).is_some_and(|node| !node.gone && !node.draining);
        let rank = |store| {
            state.groups[&id]
                .replicas
                .iter()
                .find(|it| it.store == store)
                .map(|it| state.leader_rank(it, now_ms))
        };
        is_staying && may_lead(taker) && rank(taker) <= rank(leaders[&id])
    };
    let mut together: BTreeMap<GroupId, StoreId> = BTreeMap::new();
    for groups in state.groups_led_together() {
        together.extend(groups.iter().map(|&id| (id, leaders[&groups[0]])));
    }
    for (&id, &taker) in &together {
        if leaders[&id] != taker && may_take(id, taker) {
            return (leaders[&id] == own).then_some((id, taker));
        }
    }
    let burden = |store: StoreId| burdens.get(&store).copied().unwrap_or(0);
    let transfer = |(id, group, taker): (GroupId, &Group, StoreId)| {
        let giver = leaders[&id];
        let weight = weight(group);
        let before = burden(giver);
        let after = (burden(giver) - weight).max(burden(taker) + weight);
        let helps = after + IDLE_WEIGHT <= before && host(state, taker) != host(state, giver);
        let is_due = helps && !together.contains_key(&id) && may_take(id, taker);
        is_due.then_some((Reverse(before), giver, after, burden(taker), id, taker))
    };
    let all = state
        .groups
        .iter()
        .flat_map(|(id, group)| group.replicas.iter().map(move |it| (*id, group, it.store)));
    let (_, giver, .., group, taker) = all.filter_map(transfer).min()?;
    (giver == own).then_some((group, taker))
}

fn is_stable(group: &Group, leader: StoreId) -> bool {
    group.formed && group.leaving.is_empty() && group.replicas.iter().any(|replica| replica.store == leader)
}

fn host(state: &ClusterState, store: StoreId) -> Option<&str> {
    state.stores.get(&store).map(|node| topology::host_of(&node.rpc_addr))
}

#[cfg(test)]
mod tests {
    use topology::Command;

    use super::*;

    /// Builds a cluster state with one store per entry of `hosts`, and `groups` groups that have a replica on
    /// every store.
    fn state(hosts: &[&str], groups: u32) -> ClusterState {
        let mut state = ClusterState::default();
        let replication = hosts.len() as u32;
        let init = Command::Init { cluster_id: "c".to_owned(), replication, format: topology::FORMAT };
        let register = (1..).zip(hosts).map(|(id, host)| Command::RegisterStore {
            store: StoreId(id),
            name: format!("store-{id}"),
            rpc_addr: format!("{host}:{id}"),
        });
        for command in [init].into_iter().chain(register).chain([Command::Bootstrap { groups }]) {
            state.apply(&command).expect("applied");
        }
        state.groups.values_mut().for_each(|group| group.formed = true);
        state
    }

    fn led_by(state: &ClusterState, stores: &[u64]) -> BTreeMap<GroupId, StoreId> {
        state.groups.keys().copied().zip(stores.iter().map(|&store| StoreId(store))).collect()
    }

    /// Applies leadership transfers until none is left, and returns the number of groups that each store
    /// leads.
    fn settled(state: &ClusterState, stores: &[u64], may_lead: impl Fn(StoreId) -> bool) -> Vec<usize> {
        let mut leaders = led_by(state, stores);
        let next = |leaders: &BTreeMap<GroupId, StoreId>| {
            let moves =
                state.stores.keys().filter_map(|&own| next_transfer(0, state, leaders, own, &may_lead));
            let moves: Vec<_> = moves.collect();
            assert!(moves.len() <= 1, "one at a time: {moves:?}");
            moves.first().copied()
        };
        for _ in 0..100 {
            let Some((group, store)) = next(&leaders) else {
                let count = |store: &StoreId| leaders.values().filter(|leader| *leader == store).count();
                return state.stores.keys().map(count).collect();
            };
            leaders.insert(group, store);
        }
        panic!("groups go to and fro: {leaders:?}");
    }

    #[test]
    fn each_host_gets_its_share() {
        let state = state(&["a", "b", "c"], 7);
        assert_eq!(settled(&state, &[1; 7], |_| true), [3, 2, 2]);
        assert_eq!(settled(&state, &[1, 1, 1, 2, 2, 3, 3], |_| true), [3, 2, 2], "that is even enough");
        assert_eq!(settled(&state, &[1; 7], |store| store != StoreId(2)), [4, 0, 3], "its disk is full");
    }

    #[test]
    fn busy_groups_get_a_host_each() {
        let mut state = state(&["a", "b", "c"], 6);
        state.groups.values_mut().take(2).for_each(|group| group.load_percent = 40);
        assert_eq!(settled(&state, &[1, 1, 2, 2, 3, 3], |_| true), [1, 1, 4]);
    }

    #[test]
    fn groups_on_the_same_stores_get_one_leader_until_they_are_crowded() {
        let mut state = state(&["a", "b", "c"], 3);
        state.apply(&Command::AnnounceNearKeys {}).expect("applied");
        assert_eq!(settled(&state, &[2, 1, 3], |_| true), [0, 3, 0]);
        assert_eq!(settled(&state, &[2, 1, 3], |store| store != StoreId(2)), [1, 1, 1], "its disk is full");
        let crowded = state.groups.keys().copied().collect();
        state.apply(&Command::RecordSpread { leaders: Vec::new(), crowded }).expect("applied");
        assert_eq!(settled(&state, &[2; 3], |_| true), [1, 1, 1]);
    }

    #[test]
    fn a_single_host_keeps_one_leading_node() {
        let alone = state(&["a", "a", "a"], 3);
        assert_eq!(settled(&alone, &[1, 1, 1], |_| true), [3, 0, 0]);
    }

    #[test]
    fn nothing_is_transferred_while_a_group_is_unstable() {
        let mut state = state(&["a", "b", "c"], 3);
        let leaders = led_by(&state, &[1, 1, 1]);
        let moves = |state: &ClusterState, leaders: &BTreeMap<GroupId, StoreId>| {
            next_transfer(0, state, leaders, StoreId(1), |_| true).is_some()
        };
        assert!(moves(&state, &leaders));
        assert!(!moves(&state, &led_by(&state, &[1, 1])), "a group has no leader");
        state.groups.values_mut().next().expect("a group").formed = false;
        assert!(!moves(&state, &leaders));
    }
}
