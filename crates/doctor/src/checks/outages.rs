//! Joins the findings about the processes of a dead machine into one.

use std::collections::BTreeSet;

use admin::{names, replicas::has_target_store};
use topology::host_of;

use super::{groups, proxies, survival};
use crate::{
    collect::Collected,
    finding::{Finding, Severity},
    probe::ProbeResult,
};

/// The checks whose findings about a dead machine only repeat that it is dead.
const REPEATING: [&str; 8] = [
    "meta-members",
    "groups-replicas",
    "storage-heard",
    "proxies-live",
    "proxies-current",
    "proxies-serve",
    "announced-reachable",
    "cluster-nodes",
];

pub(super) fn join(seen: &Collected, findings: &mut Vec<Finding>) {
    let processes = processes(seen).unwrap_or_default();
    let hosts: BTreeSet<&str> = processes.iter().map(|(address, _)| host_of(address)).collect();
    let is_dead = |host: &str| {
        let own: Vec<_> = processes.iter().filter(|(address, _)| host_of(address) == host).collect();
        own.len() > 1 && own.iter().all(|(_, is_down)| *is_down) && outage(seen, host).is_some()
    };
    for outage in hosts.into_iter().filter(|host| is_dead(host)).filter_map(|host| outage(seen, host)) {
        // A finding that also names a process elsewhere says more than that.
        let is_named = |text: &str| {
            let mut named = text
                .split([' ', ','])
                .filter(|word| processes.iter().any(|(address, _)| address == word))
                .peekable();
            named.peek().is_some() && named.all(|address| is_dead(host_of(address)))
        };
        findings.retain(|it| {
            !(REPEATING.contains(&it.check) && is_named(&it.what) || it.next == survival::MEND_FIRST)
        });
        findings.insert(0, outage);
    }
}

/// Returns the address of each process, and true if it is down.
fn processes(seen: &Collected) -> Option<Vec<(String, bool)>> {
    let state = seen.state().ok()?;
    let health = seen.health().ok()?;
    let stores = seen.stores.iter().filter_map(|(id, reached)| {
        Some((state.stores.get(id)?.rpc_addr.clone(), reached.is_err() && !health.is_up(*id)))
    });
    let is_silent = |address: &str| seen.metas.iter().all(|node| node.address != address || node.is_silent());
    let metas =
        seen.members()?.members.iter().map(|member| (member.address.clone(), is_silent(&member.address)));
    let answers = |id| {
        seen.probes.iter().any(|probe| {
            probe.proxy.as_ref() == Some(id) && !matches!(probe.reached, ProbeResult::Unreachable(_))
        })
    };
    let proxies = state.proxies.iter().map(|(id, proxy)| (names::address(proxy), !answers(id)));
    Some(stores.chain(metas).chain(proxies).collect())
}

/// Returns the finding for a dead machine, if it has a storage node.
fn outage(seen: &Collected, host: &str) -> Option<Finding> {
    let state = seen.state().ok()?;
    let store = state.present_stores().find(|id| host_of(&state.stores[id].rpc_addr) == host)?;
    let is_served = state.groups.keys().all(|group| groups::is_served(seen, *group))
        && state.live_proxies().any(|(_, proxy)| proxy.announce_host != host)
        && !seen.probes.iter().any(|probe| proxies::serves(probe) == Some(false));
    let own: Vec<_> = state.groups.values().filter(|group| group.is_on(store)).collect();
    let first = if own.iter().all(|group| has_target_store(state, seen.health.as_ref(), group)) {
        ""
    } else {
        ", add a server and then"
    };
    let (clients, why, next) = match is_served {
        true => (
            "clients are served by the others",
            "the loss of another machine may stop the cluster",
            format!("start it again; if it will not come back{first}: miraft cluster retire {host}"),
        ),
        false => (
            "not all keys are served",
            "commands on those keys fail",
            "start it again with its data directory".to_owned(),
        ),
    };
    let severity = if own.is_empty() { Severity::Warning } else { Severity::Error };
    Some(Finding {
        check: "storage-heard",
        severity,
        what: format!("the machine {host} is down; {clients}"),
        why: why.to_owned(),
        next,
    })
}
