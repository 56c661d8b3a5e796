//! Doctor checks of meta's own Raft group: quorum, members and voters.

use admin::{Member, Members, names};

use super::{
    super::{
        collect::Collected,
        finding::{CheckResult, Fault, Unknown},
    },
    proxies,
};

/// The lowest id that a meta node picks for itself. Nodes with such ids also rejoin automatically.
const CHOSEN_IDS_MIN: u64 = 100_000_000;
/// The number of log entries that a meta node may lag without a warning; beyond about this, it needs a
/// snapshot.
const LAG_MAX: u64 = 1_000;

/// The advice for a meta group with too few voters.
pub(super) const ADD_VOTERS: &str = "start `miraft server` on further machines, and meta grows to three voters by \
    itself; with separate programs, start a meta node with `join`, then add and promote it (miraft cluster metaraft --help)";

/// Returns the consequences of a meta without a leader. Those for clients are known only from the proxies.
fn frozen(seen: &Collected) -> String {
    let answers: Vec<Option<bool>> = seen.probes.iter().map(proxies::serves).collect();
    let traffic = if answers.contains(&Some(false)) {
        "reads and writes fail too"
    } else if answers.is_empty() || answers.contains(&None) {
        "the doctor could not check whether keys are still served"
    } else {
        "reads and writes continue"
    };
    format!(
        "the topology is frozen: dead proxies are not replaced, nothing can be changed, and CLUSTER commands show the \
         last known state; {traffic}"
    )
}

pub(super) fn quorum(seen: &Collected) -> CheckResult {
    if let Some(fault) = super::distances::of_meta(seen) {
        return Ok(vec![fault.because(frozen(seen))]);
    }
    let Some(members) = seen.members() else {
        let silent = seen.metas.iter().map(|node| match &node.answer {
            Err(why) => format!("{} ({why})", node.address),
            Ok(_) => node.address.clone(),
        });
        let what = format!("no meta node answers: {}", silent.collect::<Vec<_>>().join(", "));
        let next = "start the meta nodes, or give other addresses with --meta";
        return Ok(vec![Fault::error(what).because(frozen(seen)).next(next)]);
    };
    if members.members.is_empty() {
        return Ok(vec![unformed(seen, members)]);
    }
    let voters = members.voters().count();
    let silent = silent_voters(seen, members);
    let answering = voters - silent.len();
    if voters > 0 && answering * 2 <= voters {
        let names: Vec<String> = silent.iter().map(|member| describe(seen, member)).collect();
        let what = format!("meta has no quorum: {answering} of {voters} voters answer; {}", names.join("; "));
        let next = "start those meta nodes with the data directories they had, and mount their disks first. Only if \
             most of these are permanently lost, run `miraft recover DIR` on the data directory of a remaining one";
        return Ok(vec![Fault::error(what).because(frozen(seen)).next(next)]);
    }
    if seen.snapshot.is_some() {
        return Ok(Vec::new());
    }
    if let Some(leader) = silent.iter().find(|member| members.leader == Some(member.id)) {
        let what = format!("the others follow a leader that cannot be reached: {}", describe(seen, leader));
        let next = format!("run the doctor again; if this persists, open {} to all machines", leader.address);
        return Ok(vec![Fault::error(what).because(frozen(seen)).next(next)]);
    }
    let what = format!("{answering} of {voters} voters of meta answer, but no leader does");
    let next = "check the logs of the meta nodes: they may not reach each other";
    Ok(vec![Fault::error(what).because(frozen(seen)).next(next)])
}

/// Returns the error for meta nodes that have not formed their group yet, naming the peers that do not reply.
fn unformed(seen: &Collected, members: &Members) -> Fault {
    let missing: Vec<String> =
        members.peers.iter().filter(|address| !answers(seen, address)).cloned().collect();
    let here = seen.metas.iter().filter(|node| node.answer.is_ok()).map(|node| node.address.clone());
    if seen.metas.iter().any(|node| node.answer.as_ref().is_ok_and(|view| !view.history_id.is_empty())) {
        let what = format!("the cluster exists, but none of {} has meta's data", names::list(here));
        let next = "start the other servers, and mount their disks. Only if meta's data is permanently lost on all \
             of them, run `miraft recover DIR` on the data directory of a remaining one";
        return Fault::error(what).because(frozen(seen)).next(next);
    }
    let next = match missing.is_empty() {
        false => format!("start the meta nodes at {} as well", names::list(missing)),
        true => {
            "start the other meta nodes, with the same `peers` on each. To add a node that was started with \
             `join` to an existing group: miraft cluster metaraft add-learner ID HOST:PORT"
                .to_owned()
        }
    };
    Fault::error(format!("meta has not formed its group yet; it runs at {}", names::list(here)))
        .because("storage nodes and proxies wait for it")
        .next(next)
}

pub(super) fn members(seen: &Collected) -> CheckResult {
    let members = seen.members().ok_or(Unknown("no meta node answers"))?;
    let copies: Vec<Fault> = members.members.iter().filter_map(older_copy).collect();
    if silent_voters(seen, members).len() * 2 >= members.voters().count() {
        return if copies.is_empty() { Err(Unknown("meta has no quorum")) } else { Ok(copies) };
    }
    let faults = members.members.iter().filter_map(|member| member_fault(seen, members, member));
    Ok(faults.chain(copies).collect())
}

fn older_copy(member: &Member) -> Option<Fault> {
    let Member { id, older_copy, .. } = member;
    (!older_copy.is_empty()).then(|| {
        Fault::warning(format!("{older_copy} was started with an older copy of the data of meta node {id}"))
            .because("it waits, because it has forgotten votes and changes")
            .next("stop the copy, and give it the latest data directory or an empty one")
    })
}

fn member_fault(seen: &Collected, members: &Members, member: &Member) -> Option<Fault> {
    let named = format!("meta node {} at {}", member.id, member.address);
    let view = seen.metas.iter().find(|node| node.address == member.address);
    match view.map(|node| &node.answer) {
        Some(Ok(view)) if view.leader.is_none() && members.leader.is_some() => {
            let fault = Fault::warning(format!("{named} knows no leader"));
            let why = "it is cut off from the other meta nodes, so meta tolerates one failure fewer";
            Some(fault.because(why).next("check its log and the network between the meta nodes"))
        }
        Some(Ok(_)) if member.unreached => {
            let fault = Fault::warning(format!("meta's leader does not reach {named}"));
            let next = format!("open {} to the other meta nodes", member.address);
            Some(fault.because("it gets no changes, so meta tolerates one failure fewer").next(next))
        }
        Some(Ok(_)) => {
            let lag = members.lag(member).filter(|&lag| lag > LAG_MAX)?;
            let fault = Fault::warning(format!("{named} is {lag} entries behind"));
            let why = "until it has caught up, meta tolerates one failure fewer";
            Some(fault.because(why).next("check again later with: miraft cluster metaraft status"))
        }
        _ => {
            let fault = Fault::warning(describe(seen, member));
            let why = "meta works only while more than half of its voters are up";
            Some(fault.because(why).next(replacement(member)))
        }
    }
}

/// Returns advice on how to restart or replace a meta node that does not reply.
fn replacement(member: &Member) -> String {
    let id = member.id;
    match id >= CHOSEN_IDS_MIN {
        true => format!(
            "start it again; if its data directory is lost, use an empty one and it rejoins automatically. \
             If its machine is gone for good, start another server first, then: miraft cluster retire {}",
            topology::host_of(&member.address)
        ),
        false => format!(
            "start it again with its data directory. If that is lost, start another one with `join` and an \
             id that was never used, add and promote it (miraft cluster metaraft --help), then: miraft \
             cluster metaraft remove {id}"
        ),
    }
}

pub(super) fn voters(seen: &Collected) -> CheckResult {
    let members = seen.members().ok_or(Unknown("no meta node answers"))?;
    if members.members.is_empty() {
        return Err(Unknown("meta has not formed its group yet"));
    }
    let voters = members.voters().count();
    let learners = members.members.iter().filter(|m| !m.voter);
    let learners: Vec<String> = learners.map(|member| member.id.to_string()).collect();
    if voters == 0 {
        let fault =
            Fault::error(format!("meta has no voter, only {}", names::count(learners.len(), "learner")));
        let next = format!("miraft cluster metaraft promote {}", learners.join(" "));
        return Ok(vec![fault.because(frozen(seen)).next(next)]);
    }
    if voters % 2 == 1 {
        return Ok(Vec::new());
    }
    let fault = Fault::warning(format!("meta has {voters} voters, an even number"));
    let why =
        format!("it tolerates the loss of {}, no more than {} voters would", (voters - 1) / 2, voters - 1);
    Ok(vec![fault.because(why).next(odd_number_advice(seen, members))])
}

/// Returns the way to an odd number of voters. It removes one only if three remain, and all of them answer.
fn odd_number_advice(seen: &Collected, members: &Members) -> String {
    if let Some(learner) =
        members.members.iter().find(|member| !member.voter && answers(seen, &member.address))
    {
        return format!("miraft cluster metaraft promote {}", learner.id);
    }
    let is_voter = |address: &&String| members.voters().any(|voter| voter.address == **address);
    let absent = members.peers.iter().filter(|address| !is_voter(address) && !answers(seen, address));
    let absent = names::list(absent.cloned());
    let silent = names::list(silent_voters(seen, members).iter().map(|voter| voter.address.clone()));
    let follower = members.voters().filter(|voter| members.leader != Some(voter.id)).last();
    match follower.filter(|_| members.voters().count() > 3) {
        _ if !silent.is_empty() => format!("first start the meta node at {silent}"),
        _ if !absent.is_empty() => format!("start the meta node at {absent} as well"),
        Some(voter) if voter.id >= CHOSEN_IDS_MIN => "start a fifth meta node, or retire a server".to_owned(),
        Some(voter) => format!("add another voter, or: miraft cluster metaraft remove {}", voter.id),
        None => ADD_VOTERS.to_owned(),
    }
}

fn answers(seen: &Collected, address: &str) -> bool {
    seen.metas.iter().any(|node| node.address == address && node.answer.is_ok())
}

pub(super) fn silent_voters<'a>(seen: &Collected, members: &'a Members) -> Vec<&'a Member> {
    members.voters().filter(|voter| !answers(seen, &voter.address)).collect()
}

/// Describes a meta node that does not reply, with the connection error if known.
fn describe(seen: &Collected, member: &Member) -> String {
    let asked = seen.metas.iter().find(|node| node.address == member.address);
    let why = asked.and_then(|node| node.answer.as_ref().err());
    let why = why.map(|why| format!(" ({why})")).unwrap_or_default();
    format!("meta node {} at {} does not answer{why}", member.id, member.address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checks::sample, finding::Severity, probe::ProbeResult};

    #[test]
    fn a_lost_quorum_names_the_unreachable_nodes() {
        let faults = quorum(&sample::without_quorum()).unwrap();
        assert_eq!(faults.len(), 1);
        assert!(faults[0].what.starts_with("meta has no quorum: 1 of 3 voters answer"), "{:?}", faults[0]);
        assert!(faults[0].what.contains("meta node 2 at 10.0.0.2:7300"), "{:?}", faults[0]);
        assert!(members(&sample::without_quorum()).is_err());
    }

    #[test]
    fn no_reachable_meta_node_is_reported() {
        let mut seen = sample::without_quorum();
        seen.metas[0].answer = Err("connection refused".to_owned());
        let faults = quorum(&seen).unwrap();
        assert!(faults[0].what.contains("10.0.0.1:7300 (connection refused)"), "{:?}", faults[0]);
        assert!(voters(&seen).is_err());
    }

    #[test]
    fn a_first_start_names_the_missing_peers() {
        let mut seen = Collected { snapshot: None, health: None, ..sample::healthy() };
        let peers: Vec<String> = (1..=3).map(|id| format!("10.0.0.{id}:7300")).collect();
        seen.metas[0].answer = Ok(Members { peers, ..Members::default() });
        seen.metas[1..].iter_mut().for_each(|node| node.answer = Err("connection refused".to_owned()));
        let faults = quorum(&seen).unwrap();
        assert_eq!(faults[0].what, "meta has not formed its group yet; it runs at 10.0.0.1:7300");
        assert_eq!(faults[0].next, "start the meta nodes at 10.0.0.2:7300 and 10.0.0.3:7300 as well");
        assert!(members(&seen).is_err() && voters(&seen).is_err());
        seen.metas[0].answer.as_mut().unwrap().history_id = "c".to_owned();
        assert!(
            quorum(&seen).unwrap()[0].what.starts_with("the cluster exists"),
            "its storage node has data"
        );
    }

    #[test]
    fn a_quorum_without_a_leader_is_an_error() {
        let seen = Collected { snapshot: None, ..sample::healthy() };
        assert!(quorum(&seen).unwrap()[0].what.contains("no leader"));
    }

    #[test]
    fn one_silent_node_is_a_warning() {
        let mut seen = sample::healthy();
        seen.metas[2].answer = Err("timed out".to_owned());
        assert_eq!(quorum(&seen), Ok(Vec::new()));
        let faults = members(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].severity), (1, Severity::Warning));
        assert!(faults[0].what.contains("meta node 3") && faults[0].next.ends_with("remove 3"));
    }

    #[test]
    fn a_node_behind_or_cut_off_is_a_warning() {
        let mut seen = sample::healthy();
        seen.metas[0].answer.as_mut().unwrap().members[1].matched_index = 5;
        seen.metas[2].answer.as_mut().unwrap().leader = None;
        let faults = members(&seen).unwrap();
        assert_eq!(faults.len(), 2);
        assert!(faults[0].what.contains("9995 entries behind") && faults[1].what.contains("knows no leader"));
    }

    #[test]
    fn traffic_is_said_to_continue_only_if_the_proxies_say_so() {
        let why = |serves| {
            let mut seen = sample::without_quorum();
            for probe in &mut seen.probes {
                let ProbeResult::Node(replies) = &mut probe.reached else { panic!("{probe:?}") };
                replies.serves = serves;
            }
            quorum(&seen).unwrap().swap_remove(0).why
        };
        assert!(why(Some(true)).ends_with("reads and writes continue"));
        assert!(why(Some(false)).ends_with("reads and writes fail too"));
        assert!(why(None).contains("could not check"));
    }

    #[test]
    fn two_voters_are_told_to_start_the_third() {
        let mut seen = sample::healthy();
        seen.metas.truncate(2);
        for node in &mut seen.metas {
            let view = node.answer.as_mut().unwrap();
            view.peers = view.addresses().cloned().collect();
            view.members.truncate(2);
        }
        assert_eq!(voters(&seen).unwrap()[0].next, "start the meta node at 10.0.0.3:7300 as well");
        seen.metas[0].answer.as_mut().unwrap().peers.clear();
        assert_eq!(voters(&seen).unwrap()[0].next, ADD_VOTERS);
    }

    #[test]
    fn a_port_that_is_closed_on_one_side_is_found() {
        let mut seen = sample::healthy();
        seen.metas[0].answer.as_mut().unwrap().members[2].unreached = true;
        assert_eq!(
            members(&seen).unwrap()[0].what,
            "meta's leader does not reach meta node 3 at 10.0.0.3:7300"
        );
        seen.snapshot = None;
        seen.metas[0].answer = Err("timed out".to_owned());
        assert!(quorum(&seen).unwrap()[0].next.ends_with("open 10.0.0.1:7300 to all machines"));
    }

    #[test]
    fn voters_are_counted() {
        let mut seen = sample::healthy();
        for node in &mut seen.metas {
            node.answer.as_mut().unwrap().members[2].voter = false;
        }
        assert!(voters(&seen).unwrap()[0].what.contains("2 voters, an even number"));
        for node in &mut seen.metas {
            node.answer.as_mut().unwrap().members.iter_mut().for_each(|member| member.voter = false);
        }
        assert_eq!(voters(&seen).unwrap()[0].severity, Severity::Error);
    }
}
