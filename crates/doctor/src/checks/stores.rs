//! Doctor checks of storage nodes: that they are up, and run with their own data directories.

use std::collections::BTreeMap;

use admin::{
    names,
    replicas::{Loss, groups_on, has_target_store},
};
use topology::{ClusterState, StorageNode, StoreId};

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

pub(super) fn up(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let members = members(state).filter(|(id, _)| !is_awaited(state, **id));
    Ok(members.filter_map(|(&id, store)| down_fault(seen, state, id, store)).collect())
}

/// Returns the storage nodes that may hold replicas: those that are neither gone nor waiting for another's
/// place.
fn members(state: &ClusterState) -> impl Iterator<Item = (&StoreId, &StorageNode)> {
    state.stores.iter().filter(|(_, store)| store.is_member())
}

/// Returns true if the store's node has been restarted with a different data directory, which [`waiting`]
/// reports.
fn is_awaited(state: &ClusterState, store: StoreId) -> bool {
    state.stores.values().any(|other| other.waits_for == Some(store))
}

fn down_fault(seen: &Collected, state: &ClusterState, id: StoreId, store: &StorageNode) -> Option<Fault> {
    let silence = silence(seen, id);
    let unreached = unreached(seen, id);
    let is_up = seen.health.is_some() && silence.is_none();
    let complaints: Vec<String> = silence.into_iter().chain(unreached).collect();
    if complaints.is_empty() {
        return None;
    }
    let name = &store.name;
    let address = &store.rpc_addr;
    let what = format!("storage node {name} at {address} {}", complaints.join(" and "));
    if is_up {
        let why = "if the other storage nodes do not reach it either, its replicas receive no writes";
        let next = "test the connection from another storage node; if it fails there too, open the port or \
                    correct `advertise`";
        return Some(Fault::warning(what).because(why).next(next));
    }
    let replicas = groups_on(state, id).count();
    if replicas == 0 {
        let next = format!("start it again, or remove it: miraft cluster storage remove {name}");
        return Some(
            Fault::warning(what)
                .because("it holds no replicas, but cannot serve as a spare while it is down")
                .next(next),
        );
    }
    let why = format!("no quorum can count on the {} there", names::count(replicas, "replica"));
    Some(Fault::error(what).because(why).next(recovery_advice(seen, state, id, name)))
}

fn silence(seen: &Collected, id: StoreId) -> Option<String> {
    let health = seen.health.as_ref()?;
    let store = health.stores.get(&id);
    match store.and_then(|store| store.heard_ms_ago) {
        _ if health.is_up(id) => None,
        None => Some("has sent no heartbeat since meta's last election".to_owned()),
        Some(ms) => Some(format!("has sent no heartbeat for {}", names::duration(ms))),
    }
}

fn unreached(seen: &Collected, id: StoreId) -> Option<String> {
    let why = seen.stores.get(&id)?.as_ref().err()?;
    Some(format!("cannot be reached from here ({why})"))
}

/// Returns advice on how to bring back or replace a storage node that holds replicas and is down.
fn recovery_advice(seen: &Collected, state: &ClusterState, id: StoreId, name: &str) -> String {
    let health = seen.health.as_ref();
    let start = "start it again with its data directory";
    if !Loss::of(state, health, id).is_none() {
        return format!("{start}: groups need it");
    }
    match groups_on(state, id).all(|(_, group)| has_target_store(state, health, group)) {
        true => format!(
            "{start}. If it stays down for ten minutes (`rebuild_after_s` of meta), its replicas are \
             rebuilt on other storage nodes"
        ),
        false => format!(
            "{start}; if that is lost, with an empty one, and its replicas are rebuilt. If it will not come \
             back: miraft cluster storage remove {name} --lost"
        ),
    }
}

/// Reports storage nodes that were started with a different data directory from the one that holds their
/// replicas.
pub(super) fn waiting(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let waiting = state.stores.values().filter_map(|node| Some((node, node.waits_for?)));
    Ok(waiting.map(|(node, owner)| wrong_directory_fault(seen, state, node, owner)).collect())
}

fn wrong_directory_fault(
    seen: &Collected,
    state: &ClusterState,
    node: &StorageNode,
    owner: StoreId,
) -> Fault {
    let health = seen.health.as_ref();
    let address = &node.rpc_addr;
    let name = names::store(state, owner);
    if health.is_some_and(|health| health.is_up(owner)) {
        let what = format!("a second storage node, at {address}, has the name {name}");
        let why = "each name belongs to one data directory, so the second node gets no replicas";
        let next =
            format!("give it a `name` of its own, or stop it: miraft cluster storage remove {}", node.name);
        return Fault::warning(what).because(why).next(next);
    }
    let what = format!("{name}, at {address}, does not have the data directory that it had");
    let mount = "mount the disk with its data, or correct `data_dir` and start it again";
    let loss = Loss::of(state, health, owner);
    if loss.is_none() {
        let why = "its disk may not be mounted, or an older copy may have been restored";
        let next = format!("{mount}; if the data is lost: miraft cluster storage replace {name}");
        return Fault::warning(what).because(why).next(next);
    }
    let groups = names::groups(&[&loss.last[..], &loss.majority].concat());
    let next = format!(
        "{mount}. If its log reports an older copy, and there is no newer one: miraft cluster storage \
         accept {name}. If the data is lost: miraft cluster storage replace {name}, which first reports \
         what would be lost"
    );
    Fault::error(what).because(format!("{groups} cannot work without that data")).next(next)
}

pub(super) fn addresses(seen: &Collected) -> CheckResult {
    let mut by_address: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (_, store) in members(seen.state()?) {
        by_address.entry(&store.rpc_addr).or_default().push(store.name.clone());
    }
    let shared = by_address.into_iter().filter(|(_, names)| names.len() > 1);
    let fault = |(address, names): (&str, Vec<String>)| {
        let what = format!("storage nodes {} have the same address {address}", names::list(names));
        let why = "messages for one reach the other; one of them has moved, or `advertise` is wrong";
        let next = "give each its own `advertise`; if one does not exist any more: miraft cluster storage remove NAME \
                    --lost";
        Fault::error(what).because(why).next(next)
    };
    Ok(shared.map(fault).collect())
}

pub(super) fn clones(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let cloned = seen.health()?.stores.iter().filter(|(_, store)| !store.clone_addr.is_empty());
    Ok(cloned
        .map(|(&id, store)| {
            Fault::warning(format!(
                "{} was started with a copy of the data of {}",
                store.clone_addr,
                names::store(state, id)
            ))
            .because("it was refused, because two machines must not share one vote")
            .next("empty the data directory of the copy, and it joins as a new machine")
        })
        .collect())
}

/// Warns about draining storage nodes whose replicas no other node can take.
pub(super) fn draining(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health.as_ref();
    let mut faults = Vec::new();
    for (&id, store) in members(state).filter(|(_, store)| store.draining) {
        let stuck = groups_on(state, id).filter(|(_, group)| !has_target_store(state, health, group));
        let stuck: Vec<_> = stuck.map(|(&id, _)| id).collect();
        if !stuck.is_empty() {
            let name = &store.name;
            let what =
                format!("{name} is draining, but no other storage node can take {}", names::groups(&stuck));
            let next = format!("start another storage node, or: miraft cluster storage drain {name} --undo");
            faults.push(
                Fault::warning(what)
                    .because("every other storage node is down or already has a replica")
                    .next(next),
            );
        }
    }
    Ok(faults)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checks::sample, finding::Severity};

    #[test]
    fn a_silent_storage_node_is_named() {
        let mut seen = sample::healthy();
        sample::kill(&mut seen, 2);
        let faults = up(&seen).unwrap();
        let expected = "storage node storage-2 at 10.0.0.2:7400 has sent no heartbeat for 60 s \
                        and cannot be reached from here (connection refused)";
        assert_eq!((faults.len(), faults[0].what.as_str()), (1, expected));
        assert_eq!(faults[0].why, "no quorum can count on the 3 replicas there");
        assert!(faults[0].next.ends_with("remove storage-2 --lost"), "{:?}", faults[0]);
        sample::add_store(&mut seen, 4);
        assert!(up(&seen).unwrap()[0].next.contains("ten minutes"));
        sample::store(&mut seen, 1).heard_ms_ago = None;
        let faults = up(&seen).unwrap();
        assert_eq!(faults.len(), 2);
        assert!(faults[0].next.ends_with("groups need it"));
    }

    #[test]
    fn an_empty_node_that_is_away_is_a_warning() {
        let mut seen = sample::healthy();
        sample::add_store(&mut seen, 4);
        assert_eq!(up(&seen), Ok(Vec::new()), "a spare");
        sample::kill(&mut seen, 4);
        let faults = up(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].severity), (1, Severity::Warning));
        assert!(faults[0].next.ends_with("miraft cluster storage remove storage-4"));
    }

    #[test]
    fn without_health_the_address_decides() {
        let mut seen = Collected { health: None, ..sample::healthy() };
        assert_eq!(up(&seen), Ok(Vec::new()));
        seen.stores.insert(StoreId(3), Err("connection refused".to_owned()));
        let fault = up(&seen).unwrap().swap_remove(0);
        assert!(fault.severity == Severity::Error && fault.what.contains("storage-3"));
        seen.health = sample::healthy().health;
        assert_eq!(up(&seen).unwrap()[0].severity, Severity::Warning, "meta hears it");
        sample::state(&mut seen).stores.get_mut(&StoreId(3)).unwrap().gone = true;
        assert_eq!(up(&seen), Ok(Vec::new()), "gone ones are looked at elsewhere");
    }

    #[test]
    fn a_wrong_directory_is_reported_once() {
        let mut seen = sample::healthy();
        sample::replace_directory(&mut seen, 3);
        assert_eq!(up(&seen), Ok(Vec::new()));
        let faults = waiting(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].severity), (1, Severity::Warning));
        assert!(faults[0].next.ends_with("storage replace storage-3"), "{:?}", faults[0]);
        sample::kill(&mut seen, 2);
        let faults = waiting(&seen).unwrap();
        assert_eq!(faults[0].severity, Severity::Error);
        assert!(faults[0].next.contains("storage accept storage-3"), "{:?}", faults[0]);
        assert_eq!(addresses(&seen), Ok(Vec::new()), "it is one node");
    }

    #[test]
    fn a_duplicate_name_is_reported() {
        let mut seen = sample::healthy();
        sample::replace_directory(&mut seen, 3);
        let both = sample::store(&mut seen, 3);
        (both.connected, both.heard_ms_ago) = (true, Some(10));
        let fault = waiting(&seen).unwrap().swap_remove(0);
        assert!(
            fault.what.ends_with("has the name storage-3") && fault.next.ends_with("remove storage-3#103")
        );
    }

    #[test]
    fn shared_addresses_are_an_error() {
        let mut seen = sample::healthy();
        sample::state(&mut seen).stores.get_mut(&StoreId(3)).unwrap().rpc_addr = "10.0.0.1:7400".to_owned();
        assert!(addresses(&seen).unwrap()[0].what.contains("storage-1 and storage-3"));
    }

    #[test]
    fn a_stuck_drain_is_reported() {
        let mut seen = sample::healthy();
        sample::state(&mut seen).stores.get_mut(&StoreId(3)).unwrap().draining = true;
        assert!(draining(&seen).unwrap()[0].next.ends_with("drain storage-3 --undo"));
        sample::add_store(&mut seen, 4);
        assert_eq!(draining(&seen), Ok(Vec::new()), "it is under way");
    }
}
