//! The doctor check that the cluster survives the loss of any one machine: without it, meta and every group keep a
//! majority of working voters, and clients keep a proxy.
//!
//! A machine is the host of an address. Two names of one machine, such as those of its containers, count as two.

use std::collections::{BTreeMap, BTreeSet};

use admin::{Health, Members, names};
use topology::{ClusterState, Group, GroupId, host_of};

use super::{
    super::{
        collect::Collected,
        finding::{CheckResult, Fault, Unknown},
    },
    meta,
};

/// The voters of one Raft group.
struct Voters {
    total: usize,
    /// The machine of each voter that works now.
    working: Vec<String>,
}

impl Voters {
    /// Returns the machines without which the other voters are no majority.
    fn needed(&self) -> BTreeSet<String> {
        let left = |lost: &String| self.working.iter().filter(|machine| *machine != lost).count();
        self.working.iter().filter(|machine| 2 * left(machine) <= self.total).cloned().collect()
    }

    fn all_work(&self) -> bool {
        self.working.len() == self.total
    }
}

pub(super) const MEND_FIRST: &str = "stop no machine until the other findings are mended";

pub(super) fn any_machine(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health()?;
    let members = seen.members().ok_or(Unknown("no meta node answers"))?;
    if let Some(machine) = only_machine(seen) {
        let fault = Fault::notice(format!("the whole cluster runs on one machine, {machine}"))
            .because("it stops with that machine, and its data is lost with that machine's disk")
            .next("if that matters, run it on three machines (docs/operating/three-machines.md)");
        return Ok(vec![fault]);
    }
    let mut faults: Vec<Fault> = meta_fault(seen, members).into_iter().collect();
    let mut stopped: BTreeMap<(BTreeSet<String>, bool), Vec<GroupId>> = BTreeMap::new();
    for (&id, group) in &state.groups {
        match group_voters(seen, (state, health), id, group) {
            Some(voters) => stopped.entry((voters.needed(), voters.all_work())).or_default().push(id),
            None => faults
                .push(Fault::unknown(format!("the voters of group {id} are unknown without its leader"))),
        }
    }
    for ((needed, all_work), groups) in stopped.into_iter().filter(|((needed, _), _)| !needed.is_empty()) {
        let next = match (all_work, state.replication) {
            (false, _) => MEND_FIRST,
            (true, 3..) => {
                "run storage nodes on three machines or more, one on each; drain a machine's second node"
            }
            (true, _) => "restore a backup into a new cluster whose `replication` is 3",
        };
        let fault =
            Fault::warning(format!("{} would not survive {}", names::groups(&groups), loss_of(needed)));
        faults.push(fault.because("the other machines have no majority of the voting replicas").next(next));
    }
    faults.extend(proxy_fault(state));
    Ok(faults)
}

/// Returns the machine that runs all meta nodes and storage nodes, if one does.
pub(super) fn only_machine(seen: &Collected) -> Option<String> {
    let state = seen.state().ok()?;
    let stores = state.present_stores().map(|id| &state.stores[&id].rpc_addr);
    let metas = seen.members()?.members.iter().map(|member| &member.address);
    only(stores.chain(metas).map(|address| machine_of(address)).collect())
}

fn only(mut machines: BTreeSet<String>) -> Option<String> {
    machines.pop_first().filter(|_| machines.is_empty())
}

/// Returns the host of a host:port address, with one spelling for the usual names of this machine.
fn machine_of(address: &str) -> String {
    match host_of(address).to_ascii_lowercase().as_str() {
        "localhost" | "::1" => "127.0.0.1".to_owned(),
        host => host.to_owned(),
    }
}

fn loss_of(machines: BTreeSet<String>) -> String {
    format!("the loss of {}", Vec::from_iter(machines).join(" or "))
}

fn meta_fault(seen: &Collected, members: &Members) -> Option<Fault> {
    let silent = meta::silent_voters(seen, members);
    let working = members.voters().filter(|voter| !voter.unreached && !silent.contains(voter));
    let voters = Voters {
        total: members.voters().count(),
        working: working.map(|voter| machine_of(&voter.address)).collect(),
    };
    let needed = Some(voters.needed()).filter(|needed| !needed.is_empty())?;
    let what =
        format!("meta, with {}, would not survive {}", names::count(voters.total, "voter"), loss_of(needed));
    let why = "without a majority of meta's voters nothing can be repaired, and no process can start";
    Some(Fault::warning(what).because(why).next(if voters.all_work() {
        meta::ADD_VOTERS
    } else {
        MEND_FIRST
    }))
}

/// Returns the voters of a group, which only its leader knows.
fn group_voters(
    seen: &Collected,
    (state, health): (&ClusterState, &Health),
    id: GroupId,
    group: &Group,
) -> Option<Voters> {
    let leader = health.leader_of(id)?;
    let works = |replica| {
        let runs = health.of_group(id).any(|report| report.replica == replica && !report.failed);
        runs && !leader.unreached.contains(&replica) && !seen.behind.contains(&replica)
    };
    let replicas = group.replicas.iter().chain(&group.leaving);
    let working = replicas.filter(|replica| leader.voters.contains(&replica.id) && works(replica.id));
    let working = working.filter_map(|replica| Some(machine_of(&state.stores.get(&replica.store)?.rpc_addr)));
    Some(Voters { total: leader.voters.len(), working: working.collect() })
}

/// Warns if all proxies are on one machine. Loopback addresses say nothing about the machine, and are left to the
/// check `announced-sensible`.
fn proxy_fault(state: &ClusterState) -> Option<Fault> {
    let machine = only(state.live_proxies().map(|(_, proxy)| machine_of(&names::address(proxy))).collect())?;
    let fault = Fault::warning(format!("every live proxy is announced on {machine}"));
    let fault = fault.because("without that machine, no client reaches the data");
    (machine != "127.0.0.1").then(|| fault.next("start a proxy on another machine"))
}

#[cfg(test)]
mod tests {
    use topology::StoreId;

    use super::*;
    use crate::{checks::sample, finding::Severity};

    fn findings(seen: &Collected) -> Vec<String> {
        any_machine(seen).unwrap().into_iter().map(|fault| fault.what).collect()
    }

    fn move_store(seen: &mut Collected, id: u64) {
        sample::state(seen).stores.get_mut(&StoreId(id)).unwrap().rpc_addr = format!("10.0.0.1:740{id}");
    }

    #[test]
    fn one_meta_voter_is_a_warning_unless_there_is_only_one_machine() {
        let mut seen = sample::healthy();
        seen.metas.truncate(1);
        seen.metas[0].answer.as_mut().unwrap().members.truncate(1);
        assert_eq!(findings(&seen), ["meta, with 1 voter, would not survive the loss of 10.0.0.1"]);
        [2, 3].into_iter().for_each(|id| move_store(&mut seen, id));
        let faults = any_machine(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].severity), (1, Severity::Notice));
    }

    #[test]
    fn two_voters_or_all_proxies_on_one_machine_are_found() {
        let mut seen = sample::healthy();
        move_store(&mut seen, 2);
        (0..3).for_each(|number| sample::proxy(&mut seen, number).announce_host = "10.0.0.2".to_owned());
        let expected = [
            "groups 1, 2 and 3 would not survive the loss of 10.0.0.1",
            "every live proxy is announced on 10.0.0.2",
        ];
        assert_eq!(findings(&seen), expected);
    }

    #[test]
    fn a_voter_that_does_not_work_is_not_counted_on() {
        let mut seen = sample::healthy();
        seen.metas[2].answer = Err("refused".to_owned());
        sample::store(&mut seen, 1).replicas[0].unreached = vec![topology::ReplicaId(12)];
        let expected = [
            "meta, with 3 voters, would not survive the loss of 10.0.0.1 or 10.0.0.2",
            "group 1 would not survive the loss of 10.0.0.1 or 10.0.0.3",
        ];
        assert_eq!(findings(&seen), expected);
        assert!(any_machine(&seen).unwrap().iter().all(|fault| fault.next == MEND_FIRST));
    }
}
