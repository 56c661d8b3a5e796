//! Doctor checks of the Raft groups' leaders and replicas.

use std::collections::BTreeSet;

use admin::{
    Health, ReplicaReport, names,
    replicas::{has_target_store, is_gone},
};
use topology::{ClusterState, Group, GroupId, Replica, ReplicaId, StoreId};

use super::{
    super::{
        collect::Collected,
        finding::{CheckResult, Fault, Unknown},
    },
    survival,
};

/// The number of log entries that a replica may lag behind its leader without a warning.
const LAG_MAX: u64 = 10_000;
const NO_GROUP: Unknown = Unknown("there is no group yet");
const FEWER_FAILURES: &str = "that replica gets no writes, so the group tolerates one failure fewer";
const WAIT_ADVICE: &str =
    "wait: meta repairs this automatically, and `miraft cluster groups` shows the progress";

pub(super) fn led(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    if state.groups.is_empty() {
        return Ok(vec![no_groups_fault(state)]);
    }
    let unserved = state.groups.iter().filter(|(id, _)| !is_served(seen, **id));
    Ok(unserved.map(|(&id, group)| unserved_fault(seen, state, id, group)).collect())
}

pub(super) fn is_served(seen: &Collected, group: GroupId) -> bool {
    let leads = seen.snapshot.as_ref().is_some_and(|snapshot| snapshot.leaders.contains_key(&group));
    leads && seen.health.as_ref().is_none_or(|health| health.is_served(group))
}

/// Returns the error for a new cluster in which meta is still waiting for storage nodes before it creates
/// groups.
fn no_groups_fault(state: &ClusterState) -> Fault {
    let here = names::count(state.present_stores().count(), "storage node");
    Fault::error(format!("no group exists yet to store keys; {here} so far"))
        .because("meta creates the groups once `expected_nodes` storage nodes (3 by default) have registered")
        .next("start the other storage nodes")
}

fn unserved_fault(seen: &Collected, state: &ClusterState, id: GroupId, group: &Group) -> Fault {
    let has_leader = seen.health.as_ref().is_some_and(|health| health.leader_of(id).is_some());
    let what = match (group.formed, has_leader) {
        (true, true) => format!("group {id} has a leader, but no majority"),
        (true, false) => format!("group {id} has no leader"),
        (false, _) => format!("group {id} has not formed"),
    };
    let fault = if group.slots.is_empty() { Fault::warning(what) } else { Fault::error(what) };
    let why =
        format!("the keys of its slots can be neither read nor written: {}", names::slots(&group.slots));
    fault.because(why).next(majority_advice(seen, state, group))
}

fn majority_advice(seen: &Collected, state: &ClusterState, group: &Group) -> String {
    let is_down = |store: StoreId| match &seen.health {
        Some(health) => !health.is_up(store),
        None => seen.stores.get(&store).is_some_and(Result::is_err),
    };
    let left = || group.replicas.iter().filter(|replica| !is_gone(state, replica));
    let name = |replica: &Replica| names::store(state, replica.store);
    let (silent, here): (Vec<&Replica>, Vec<&Replica>) = left().partition(|replica| is_down(replica.store));
    if 2 * here.len() > group.replicas.len() {
        let here = names::list(here.into_iter().map(name));
        return format!("run the doctor again in a few seconds; if this persists, check the logs of {here}");
    }
    if left().next().is_none() {
        return "start a storage node: the group restarts empty, because all its data was given up"
            .to_owned();
    }
    let recover = "run `miraft recover DIR` on the data directory of a remaining replica";
    match silent.is_empty() {
        true => format!("the data of most replicas was given up: {recover}"),
        false => {
            let silent = names::list(silent.into_iter().map(name));
            format!(
                "start {silent} with the data directories they had. If most of these are permanently lost: \
                 {recover}"
            )
        }
    }
}

pub(super) fn replicas(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    if state.groups.is_empty() {
        return Err(NO_GROUP);
    }
    let mut faults: Vec<Fault> = too_few_stores(seen, state).into_iter().collect();
    for (&id, group) in &state.groups {
        faults.extend(too_few_replicas(seen, state, id, group));
        if let Some(health) = &seen.health {
            faults.extend(too_few_voters(state, health, id, group));
            faults.extend(group.replicas.iter().filter_map(|replica| replica_fault(seen, id, replica)));
        }
    }
    Ok(faults)
}

/// Returns the number of storage nodes that may hold replicas: the members that are not being drained.
fn usable_stores(state: &ClusterState) -> usize {
    state.present_stores().filter(|store| !state.stores[store].draining).count()
}

/// Warns if there are fewer storage nodes than the replication factor. A cluster on one machine is exempt,
/// because more nodes there would fail with the machine anyway.
fn too_few_stores(seen: &Collected, state: &ClusterState) -> Option<Fault> {
    let usable_stores = usable_stores(state);
    let wanted = state.replication as usize;
    (usable_stores < wanted && survival::only_machine(seen).is_none()).then(|| {
        let what =
            format!("{} for {wanted} replicas of each group", names::count(usable_stores, "storage node"));
        let survives = names::count(usable_stores.saturating_sub(1) / 2, "storage node");
        let why = format!("the cluster tolerates the loss of {survives} instead of {}", (wanted - 1) / 2);
        Fault::warning(what).because(why).next("start more storage nodes: they get replicas automatically")
    })
}

fn too_few_replicas(seen: &Collected, state: &ClusterState, id: GroupId, group: &Group) -> Option<Fault> {
    let wanted = (state.replication as usize).min(usable_stores(state));
    let has = group.replicas.len();
    (has < wanted).then(|| {
        let fault = Fault::warning(format!("group {id} has {has} of {wanted} replicas"));
        let why = "it tolerates fewer storage node failures than configured";
        let is_down = |store: &StoreId| seen.health.as_ref().is_some_and(|health| !health.is_up(*store));
        let silent = group.replicas.iter().map(|replica| replica.store).filter(is_down);
        let silent = names::list(silent.map(|store| names::store(state, store)));
        fault.because(why).next(match silent.is_empty() {
            true => WAIT_ADVICE.to_owned(),
            false => format!("start {silent} again: meta adds a replica only while the others are up"),
        })
    })
}

/// Warns if some of a group's replicas are still learners. Meta promotes them one at a time.
fn too_few_voters(state: &ClusterState, health: &Health, id: GroupId, group: &Group) -> Option<Fault> {
    let leader = health.leader_of(id)?;
    let replicas: Vec<ReplicaId> = group.replicas.iter().map(|replica| replica.id).collect();
    let voting: BTreeSet<ReplicaId> = leader.voters.iter().copied().collect();
    let wanted = Group::voters(&replicas, state.replication as usize, &voting);
    let voters = wanted.intersection(&voting).count();
    (voters < wanted.len()).then(|| {
        let what = format!("group {id} has {voters} of {} voters", wanted.len());
        let why =
            "a replica becomes a voter once it has caught up; until then the group tolerates fewer failures";
        Fault::warning(what).because(why).next(WAIT_ADVICE)
    })
}

fn replica_fault(seen: &Collected, id: GroupId, replica: &Replica) -> Option<Fault> {
    let state = seen.state().ok()?;
    let health = seen.health().ok()?;
    let store = names::store(state, replica.store);
    let Some(report) = health.of_group(id).find(|report| report.replica == replica.id) else {
        let fault = Fault::warning(format!("{store} does not run its replica of group {id}"));
        let next =
            format!("run the doctor again in a few seconds; if this persists, check the log of {store}");
        return health.is_up(replica.store).then(|| fault.because(FEWER_FAILURES).next(next));
    };
    if report.failed {
        let fault = Fault::error(format!("the replica of group {id} on {store} has stopped"));
        let why = "it could not apply an entry or lost its disk; the other replicas continue without it";
        let next = format!(
            "check the log of {store}, and restart it; if that does not help, `miraft cluster storage \
             replace {store}` rebuilds its replicas"
        );
        return Some(fault.because(why).next(next));
    }
    let leader = health.leader_of(id)?;
    if leader.unreached.contains(&replica.id) {
        let fault = Fault::warning(format!("the leader of group {id} does not reach its replica on {store}"));
        let address = state.stores.get(&replica.store).map_or(&store, |node| &node.rpc_addr);
        let next = format!("open {address} to the other storage nodes, or correct `advertise` of {store}");
        return Some(fault.because(FEWER_FAILURES).next(next));
    }
    let lag = lag(leader, report);
    (lag > LAG_MAX || seen.behind.contains(&replica.id)).then(|| {
        let fault = Fault::warning(format!("the replica of group {id} on {store} is {lag} entries behind"));
        let why = "if the leader fails, this replica cannot take over until it has caught up";
        fault.because(why).next(format!(
            "run the doctor again: if it falls further behind, check the disk and the network of {store}"
        ))
    })
}

fn lag(leader: &ReplicaReport, report: &ReplicaReport) -> u64 {
    leader.last_index.saturating_sub(report.applied_index)
}

/// Warns about groups that have lost a replica with its storage node. Groups without a majority are left to
/// the `groups-led` check.
pub(super) fn stores(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let mut faults = Vec::new();
    for (&id, group) in state.groups.iter().filter(|(id, _)| is_served(seen, **id)) {
        let lost = group.replicas.iter().filter(|replica| is_gone(state, replica));
        let lost = names::list(lost.map(|replica| names::store(state, replica.store)));
        if lost.is_empty() {
            continue;
        }
        let fault = Fault::warning(format!("group {id} has lost its replica on {lost}"));
        let next = match has_target_store(state, seen.health.as_ref(), group) {
            true => WAIT_ADVICE,
            false => "start another storage node, with an empty data directory: it gets the replica",
        };
        faults.push(
            fault.because("the group tolerates fewer failures until the replica is rebuilt").next(next),
        );
    }
    Ok(faults)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checks::sample, finding::Severity};

    fn report(seen: &mut Collected, store: u64, group: u64) -> &mut ReplicaReport {
        let mut reports = sample::store(seen, store).replicas.iter_mut();
        reports.find(|report| report.group == GroupId(group)).unwrap()
    }

    fn message(result: CheckResult) -> Vec<String> {
        result.unwrap().into_iter().map(|fault| fault.what).collect()
    }

    #[test]
    fn a_group_without_a_leader_is_an_error() {
        let mut seen = sample::healthy();
        report(&mut seen, 2, 2).leads = false;
        let faults = led(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].what.as_str()), (1, "group 2 has no leader"));
        assert!(faults[0].next.ends_with("storage-1, storage-2 and storage-3"), "{:?}", faults[0]);
        sample::state(&mut seen).groups.get_mut(&GroupId(2)).unwrap().formed = false;
        assert_eq!(message(led(&seen)), ["group 2 has not formed"]);
    }

    #[test]
    fn a_lost_majority_leads_to_the_disks_and_to_recover() {
        let mut seen = sample::healthy();
        [2, 3].into_iter().for_each(|id| sample::kill(&mut seen, id));
        let faults = led(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].what.as_str()), (3, "group 1 has a leader, but no majority"));
        assert!(
            faults[0].next.starts_with("start storage-2 and storage-3 with the data directories they had")
        );
        assert!(faults[0].next.contains("miraft recover DIR"));
    }

    #[test]
    fn a_first_start_waits_for_storage_nodes() {
        let mut seen = sample::healthy();
        sample::state(&mut seen).groups.clear();
        sample::state(&mut seen).stores.remove(&StoreId(3));
        let faults = led(&seen).unwrap();
        assert!(faults[0].what.ends_with("2 storage nodes so far"), "{faults:?}");
        assert_eq!(replicas(&seen), Err(NO_GROUP));
    }

    #[test]
    fn missing_replicas_and_voters_are_warnings() {
        let mut seen = sample::healthy();
        sample::state(&mut seen).groups.get_mut(&GroupId(1)).unwrap().replicas.pop();
        report(&mut seen, 2, 2).voters.pop();
        assert_eq!(message(replicas(&seen)), ["group 1 has 2 of 3 replicas", "group 2 has 2 of 3 voters"]);
        sample::state(&mut seen).replication = 5;
        assert!(message(replicas(&seen))[0].starts_with("3 storage nodes for 5 replicas"));
        for store in sample::state(&mut seen).stores.values_mut() {
            store.rpc_addr = "10.0.0.1:7400".to_owned();
        }
        seen.metas.truncate(1);
        seen.metas[0].answer.as_mut().unwrap().members.truncate(1);
        assert!(!message(replicas(&seen))[0].contains("for 5 replicas"), "one machine");
    }

    #[test]
    fn the_second_replica_of_two_needs_no_vote() {
        let mut seen = sample::healthy();
        sample::state(&mut seen).stores.remove(&StoreId(3));
        for group in sample::state(&mut seen).groups.values_mut() {
            group.replicas.pop();
        }
        for id in 1..=3 {
            let group = &seen.snapshot.as_ref().unwrap().state.groups[&GroupId(id)];
            let first = group.replicas[0].id;
            report(&mut seen, id, id).voters = vec![first];
        }
        assert_eq!(message(replicas(&seen)), ["2 storage nodes for 3 replicas of each group"]);
    }

    #[test]
    fn stopped_and_lagging_replicas_are_reported() {
        let mut seen = sample::healthy();
        report(&mut seen, 1, 3).failed = true;
        report(&mut seen, 2, 1).applied_index = 3;
        let leader = report(&mut seen, 1, 1);
        (leader.last_index, leader.applied_index) = (20_003, 20_003);
        let message = message(replicas(&seen));
        assert_eq!(message[0], "the replica of group 1 on storage-2 is 20000 entries behind");
        assert!(message.contains(&"the replica of group 3 on storage-1 has stopped".to_owned()));
    }

    #[test]
    fn replicas_that_get_no_writes_are_reported_however_small_their_lag() {
        let mut seen = sample::healthy();
        report(&mut seen, 1, 1).unreached = vec![ReplicaId(13)];
        report(&mut seen, 1, 2).applied_index = 48;
        let health = seen.health.as_ref().unwrap();
        seen.behind = health.behind(health);
        sample::store(&mut seen, 2).replicas.pop();
        let expected = [
            "the leader of group 1 does not reach its replica on storage-3",
            "the replica of group 2 on storage-1 is 2 entries behind",
            "storage-2 does not run its replica of group 3",
        ];
        assert_eq!(message(replicas(&seen)), expected);
    }

    #[test]
    fn lost_replicas_are_reported_until_rebuilt() {
        let mut seen = sample::healthy();
        sample::state(&mut seen).stores.get_mut(&StoreId(3)).unwrap().gone = true;
        let faults = stores(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].severity), (3, Severity::Warning));
        assert!(faults[0].next.starts_with("start another storage node"));
        sample::add_store(&mut seen, 4);
        assert_eq!(stores(&seen).unwrap()[0].next, WAIT_ADVICE);
    }
}
