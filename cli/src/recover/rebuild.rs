//! Derives meta's state from the best replica of each group (ADR 45), and tells whether a replica of meta fits them.
//!
//! In the derived state each group has only its best replica. Every other store is given up, so that old replicas cannot
//! form a majority of their own. Ids and versions jump, because the lost meta may have used any number of them.

use std::collections::BTreeMap;

use meta::recover::Content;
use storage_node::recover::StoredGroup;
use topology::{
    ClusterState, Group, GroupId, Libraries, LibraryChange, Replica, ReplicaId, RestorePolicy, SlotSet,
    StorageNode, StoreId, Version,
};

/// The distance from the highest known id or version to the first new one.
const JUMP: u64 = 1_000_000_000;

/// The best replica of a group, with the id of its store.
pub(super) type Best<'a> = (StoreId, &'a StoredGroup);

/// Returns true if `meta` places the replica where it is, and has nothing older than the replica has.
pub(super) fn fits(meta: &Content, (store, stored): Best<'_>) -> bool {
    let state = &meta.state;
    let assigned = &stored.assigned;
    let replica = Replica { id: ReplicaId(stored.replica), store };
    state.groups.get(&GroupId(stored.group)).is_some_and(|group| group.replicas.contains(&replica))
        && state.stores.get(&store).is_some_and(StorageNode::is_member)
        && state.version.0 >= assigned.slots_version.max(assigned.namespaces_version)
        && state.format >= assigned.format
        && meta.libraries.version >= assigned.libraries_version
}

/// Returns the slots that none of the replicas holds.
pub(super) fn missing_slots(best: &[Best<'_>]) -> SlotSet {
    SlotSet::all().difference(&SlotSet::union_of(slots_by_group(best).values()))
}

/// Returns the slots of each replica. Replicas from different moments of a move may both serve a slot, which the one with the
/// later move then gets. A slot that was given and that no replica has taken goes back.
fn slots_by_group(best: &[Best<'_>]) -> BTreeMap<u64, SlotSet> {
    let mut latest_first: Vec<&StoredGroup> = best.iter().map(|(_, stored)| *stored).collect();
    latest_first.sort_by_key(|stored| std::cmp::Reverse(stored.assigned.move_started));
    let served = latest_first.iter().map(|stored| (stored, &stored.assigned.slots));
    let given = latest_first.iter().map(|stored| (stored, &stored.assigned.given));
    let (mut by_group, mut taken) = (BTreeMap::<u64, SlotSet>::new(), SlotSet::default());
    for (stored, slots) in served.chain(given) {
        let own = by_group.entry(stored.group).or_default();
        *own = own.union(&slots.difference(&taken));
        // Without a move, two replicas with the same slot are from different histories, which the state's check refuses.
        if latest_first[0].assigned.move_started > 0 {
            taken = taken.union(slots);
        }
    }
    by_group
}

/// Returns the content of a meta that runs these replicas, and an empty group for the slots that they lack. `old` is
/// a replica of meta that does not fit them, from which the users and settings are kept.
pub(super) fn content(cluster_id: &str, best: &[Best<'_>], old: Option<&Content>) -> anyhow::Result<Content> {
    let none = Content::default();
    let Content { state: old, libraries: old_libraries } = old.unwrap_or(&none);
    let assigned = || best.iter().map(|(_, stored)| &stored.assigned);
    let versions = assigned().map(|it| it.slots_version.max(it.namespaces_version));
    let ids = best
        .iter()
        .flat_map(|(_, stored)| stored.members.keys().chain([&stored.group, &stored.replica]))
        .copied();
    // Among equals the last one wins, and meta's own rules are at least as new as a group's of the same version.
    let rules = assigned()
        .map(|it| (it.namespaces_version, &it.namespaces))
        .chain([(old.version.0, &old.namespaces)]);
    let slots = slots_by_group(best);
    let group = |&(store, stored): &Best<'_>| {
        let replicas = vec![Replica { id: ReplicaId(stored.replica), store }];
        (GroupId(stored.group), Group { replicas, formed: true, ..Group::of(slots[&stored.group].clone()) })
    };
    let mut state = ClusterState {
        version: Version(versions.fold(old.version.0, u64::max) + JUMP),
        cluster_id: cluster_id.to_owned(),
        next_id: ids.fold(old.next_id, u64::max) + JUMP,
        replication: if old.replication > 0 { old.replication } else { replication(best) },
        stores: stores(best, old),
        groups: best.iter().map(group).collect(),
        namespaces: rules
            .max_by_key(|(version, _)| *version)
            .map(|(_, rules)| rules.clone())
            .unwrap_or_default(),
        users: old.users.clone(),
        notifications: old.notifications,
        backups: old.backups.clone(),
        settings: old.settings,
        one_master: old.one_master,
        upgraded_from: old.earlier_format(),
        created_in: old.created_in,
        spread: old.spread_in_force().cloned(),
        ..ClusterState::default()
    };
    if assigned().any(|it| it.move_started > 0) {
        state.moves.repaired_at = state.version;
    }
    let missing = missing_slots(best);
    if let Some(&(store, _)) = best.first().filter(|_| !missing.is_empty()) {
        let replicas = vec![Replica { id: ReplicaId(state.next_id + 1), store }];
        state.groups.insert(GroupId(state.next_id), Group { replicas, ..Group::of(missing) });
        state.next_id += 2;
    }
    topology::check(&state)?;

    let mut libraries = old_libraries.clone();
    let newest = assigned().max_by_key(|it| it.libraries_version);
    if let Some(newest) = newest.filter(|newest| newest.libraries_version > libraries.version) {
        libraries = Libraries::default();
        libraries.apply(&LibraryChange::Restore {
            libraries: newest.libraries.clone(),
            policy: RestorePolicy::Flush,
        })?;
        libraries.version = newest.libraries_version;
    }
    Ok(Content { state, libraries })
}

/// Returns the default replication, or the odd number of voters above it that a group had.
fn replication(best: &[Best<'_>]) -> u32 {
    let voters = best.iter().map(|(_, stored)| stored.voters.len() as u32);
    voters.filter(|voters| voters % 2 == 1).fold(meta::Options::default().replication, u32::max)
}

/// Returns every known store. Each is named by its id until it registers, because their addresses may have changed.
fn stores(best: &[Best<'_>], old: &ClusterState) -> BTreeMap<StoreId, StorageNode> {
    let members =
        best.iter().flat_map(|(_, stored)| stored.members.values()).map(|(id, addr)| (StoreId(*id), addr));
    let known = old.stores.iter().map(|(id, node)| (*id, &node.rpc_addr)).chain(members);
    let node = |(id, addr): (StoreId, &String)| {
        let gone = best.iter().all(|(store, _)| *store != id);
        let removed = gone && old.stores.get(&id).is_some_and(|node| node.removed);
        let name = format!("{addr}#{id}");
        (id, StorageNode { name, rpc_addr: addr.clone(), gone, removed, ..StorageNode::default() })
    };
    known.map(node).collect()
}

#[cfg(test)]
mod tests {
    use storage_node::recover::Assigned;

    use super::*;

    /// Returns the first replica of one of two groups, whose members are on the stores 1 to 3.
    fn stored(group: u64) -> StoredGroup {
        StoredGroup {
            group,
            replica: 10 * group + 1,
            term: 1,
            last_index: 9,
            applied_index: 9,
            time_ms: 0,
            keys: 0,
            voters: BTreeMap::new(),
            members: (1..=3).map(|store| (10 * group + store, (store, format!("h{store}:7400")))).collect(),
            assigned: Assigned {
                slots: SlotSet::share(group as usize - 1, 2),
                slots_version: 70 + group,
                ..Assigned::default()
            },
        }
    }

    #[test]
    fn the_derived_state_fits_its_replicas_and_gives_up_the_other_stores() {
        let (one, two) = (stored(1), stored(2));
        let best = [(StoreId(1), &one), (StoreId(1), &two)];
        let derived = content("c", &best, None).unwrap();
        assert!(best.iter().all(|stored| fits(&derived, *stored)) && !fits(&derived, (StoreId(2), &one)));
        let state = &derived.state;
        assert_eq!((state.version.0, state.next_id, state.replication), (72 + JUMP, 23 + JUMP, 3));
        assert_eq!((state.present_stores().count(), state.stores.len()), (1, 3));
        let mut older = derived.clone();
        older.state.version = Version(71);
        assert!(fits(&older, best[0]) && !fits(&older, best[1]));
    }

    #[test]
    fn slots_without_a_replica_get_a_new_group() {
        let one = stored(1);
        let state = content("c", &[(StoreId(1), &one)], None).unwrap().state;
        let new = state.groups.values().last().unwrap();
        assert_eq!((&new.slots, new.formed), (&SlotSet::share(1, 2), false));
    }
}
