//! Doctor checks of proxies: that they are live, know each other, are announced, have the current topology, and
//! reach every group.

use std::collections::BTreeMap;

use admin::{announcements, names};
use topology::{Announced, ClusterState, Proxy, ProxyId, SlotSet};

use crate::{
    collect::{Collected, Probe},
    finding::{CheckResult, Fault, Unknown},
    probe::ProbeResult,
};

/// A proxy that is one topology version behind gets no warning if its last heartbeat is younger than this
/// many milliseconds.
const GRACE_MS: u64 = 1_000;

pub(super) fn live(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    if state.live_proxies().next().is_none() {
        let fault = Fault::error("no proxy is live").because("no client can reach the data");
        return Ok(vec![fault.next("start a proxy with these meta nodes in its option `meta`")]);
    }
    let announcements = announcements::all(state);
    let dead = state.proxies.iter().filter(|(_, proxy)| !proxy.live);
    Ok(dead.map(|(id, proxy)| dead_fault(state, id, proxy, &announcements[id].slots)).collect())
}

/// Returns the finding for a dead proxy; `slots` are its slots that no live proxy has taken over.
fn dead_fault(state: &ClusterState, id: &ProxyId, proxy: &Proxy, slots: &SlotSet) -> Fault {
    let address = names::address(proxy);
    let next = forget(state, id, proxy);
    if slots.is_empty() {
        let why = "clients cannot connect to its address; other proxies serve its slots";
        return Fault::warning(format!("proxy {address} is dead")).because(why).next(next);
    }
    let what = format!("proxy {address} is dead and still owns slots {}", names::slots(slots));
    Fault::error(what).because("no live proxy knows it, so none has taken over its slots").next(next)
}

fn forget(state: &ClusterState, id: &ProxyId, proxy: &Proxy) -> String {
    let mut others = state.live_proxies().map(|(_, other)| other);
    match others.find(|other| other.realm == proxy.realm) {
        Some(other) => format!(
            "start it again; if it will not come back: {} CLUSTER FORGET {}",
            names::redis_cli(other),
            names::shown(id, proxy)
        ),
        None => match successor(state, id) {
            Some(other) => format!(
                "start it again; if it will not come back, let another proxy take over its slots: {} \
                 CLUSTER FORGET {}",
                names::redis_cli(other),
                names::shown(id, proxy)
            ),
            None => "start it again".to_owned(),
        },
    }
}

/// Suggests a live proxy to take over from a dead one. Dead proxies get different successors where possible,
/// those with the fewest slots first.
fn successor<'a>(state: &'a ClusterState, dead: &ProxyId) -> Option<&'a Proxy> {
    let mut live: Vec<_> = state.live_proxies().collect();
    live.sort_by_key(|(id, _)| state.announced_slots(id).len());
    let place = state.proxies.iter().filter(|(_, proxy)| !proxy.live).position(|(id, _)| id == dead)?;
    live.get(place.checked_rem(live.len())?).map(|&(_, proxy)| proxy)
}

/// Returns true if every group answers the probed proxy, or `None` if the proxy does not say.
pub(super) fn serves(probe: &Probe) -> Option<bool> {
    match &probe.reached {
        ProbeResult::Node(replies) => replies.serves,
        ProbeResult::Refuses(_) => Some(false),
        _ => None,
    }
}

/// Reports the proxies that do not reach every group. Meta does not see this, because nodes call meta themselves.
pub(super) fn serving(seen: &Collected) -> CheckResult {
    let having = |answer| seen.probes.iter().filter(move |probe| serves(probe) == answer);
    let addresses = |answer| names::list(having(answer).map(|probe| probe.address.clone()));
    let failing = addresses(Some(false));
    let silent = addresses(None);
    if having(None).count() == seen.probes.len() {
        return Err(Unknown("no proxy says so"));
    }
    let failing = (!failing.is_empty()).then(|| {
        Fault::error(format!("not every key can be read and written through {failing}"))
            .because("commands on those keys fail")
            .next("mend the errors above; if there are none, open the storage nodes' ports to these proxies")
    });
    let silent =
        (!silent.is_empty()).then(|| Fault::unknown(format!("the keys were not tried through {silent}")));
    Ok(failing.into_iter().chain(silent).collect())
}

pub(super) fn acquainted(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let mut realms: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for (_, proxy) in state.live_proxies() {
        realms.entry(proxy.realm).or_default().push(names::address(proxy));
    }
    if realms.len() < 2 {
        return Ok(Vec::new());
    }
    let sets: Vec<String> = realms.into_values().map(|members| members.join(", ")).collect();
    let what = format!("proxies do not know each other: {}", sets.join(" | "));
    let why = "each announces its own slots only, so clients of one do not find the others";
    Ok(vec![
        Fault::error(what).because(why).next("miraft cluster setup, or CLUSTER MEET from one to another"),
    ])
}

pub(super) fn announced(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let announcements = announcements::all(state);
    let nobody_owns = state.live_proxies().all(|(id, _)| announcements[id].slots.is_empty());
    if nobody_owns {
        return Ok(Vec::new());
    }
    let idle = state.live_proxies().filter(|(id, _)| announcements[*id] == Announced::default());
    let fault = |(_, proxy): (&ProxyId, &Proxy)| {
        let what = format!("proxy {} neither owns slots nor replicates a master", names::address(proxy));
        let why = "cluster clients send it no traffic, and it is no standby for any master";
        Fault::warning(what).because(why).next(
            "miraft cluster slots --even, or redis-cli --cluster rebalance with --cluster-use-empty-masters",
        )
    };
    Ok(idle.map(fault).collect())
}

pub(super) fn current(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health()?;
    let mut faults = Vec::new();
    for (id, proxy) in state.live_proxies() {
        let report = health.proxies.get(id);
        let acked = report.map_or(0, |report| report.acked_version);
        let recently = report.and_then(|report| report.heard_ms_ago).is_some_and(|ms| ms < GRACE_MS);
        let behind = state.version.0.saturating_sub(acked);
        let connected = report.is_some_and(|report| report.connected);
        let complaint = match (connected, behind) {
            (false, _) => "is not connected to meta".to_owned(),
            (true, 2..) => format!("is {behind} versions of the topology behind"),
            (true, 1) if !recently => "is one version of the topology behind".to_owned(),
            (true, _) => continue,
        };
        let fault = Fault::warning(format!("proxy {} {complaint}", names::address(proxy)));
        let why = "topology changes wait for it until its lease expires; then it is marked as dead";
        faults.push(fault.because(why).next("check its log, and the network between it and meta"));
    }
    Ok(faults)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checks::sample, finding::Severity};

    #[test]
    fn dead_proxies_are_named() {
        let mut seen = sample::healthy();
        let dead = sample::proxy(&mut seen, 2);
        dead.live = false;
        let faults = live(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].severity), (1, Severity::Warning));
        assert_eq!(faults[0].what, "proxy 10.0.0.3:7002 is dead");
        assert!(faults[0].next.contains(&format!("CLUSTER FORGET {}", sample::proxy_id(2))));
        sample::proxy(&mut seen, 2).realm = 5;
        let faults = live(&seen).unwrap();
        assert_eq!(faults[0].severity, Severity::Error);
        assert!(faults[0].what.ends_with("is dead and still owns slots 10922-16383"), "{:?}", faults[0]);
        for number in 0..3 {
            sample::proxy(&mut seen, number).live = false;
        }
        assert_eq!(live(&seen).unwrap()[0].what, "no proxy is live");
    }

    #[test]
    fn islands_are_an_error() {
        let mut seen = sample::healthy();
        sample::proxy(&mut seen, 1).realm = 7;
        let faults = acquainted(&seen).unwrap();
        assert!(faults[0].what.ends_with("| 10.0.0.2:7001"), "{:?}", faults[0]);
    }

    #[test]
    fn proxies_without_a_role_are_reported() {
        let mut seen = sample::healthy();
        sample::proxy(&mut seen, 2).slots = SlotSet::default();
        assert!(announced(&seen).unwrap()[0].what.contains("neither owns slots"));
        sample::proxy(&mut seen, 2).master_id = Some(sample::proxy_id(0));
        assert_eq!(announced(&seen), Ok(Vec::new()));
        sample::proxy(&mut seen, 0).live = false;
        assert_eq!(announced(&seen), Ok(Vec::new()), "it stands in for its master");
    }

    #[test]
    fn lagging_proxies_are_reported() {
        let mut seen = sample::healthy();
        let mut set = |number, acked_version, heard_ms_ago| {
            let health = seen.health.as_mut().unwrap().proxies.get_mut(&sample::proxy_id(number)).unwrap();
            (health.acked_version, health.heard_ms_ago) = (acked_version, Some(heard_ms_ago));
        };
        set(0, 8, 100);
        set(1, 8, 2_000);
        set(2, 3, 100);
        let faults = current(&seen).unwrap();
        let message: Vec<&str> = faults.iter().map(|fault| fault.what.as_str()).collect();
        assert_eq!(message.len(), 2);
        assert!(message.iter().any(|what| what.ends_with("7001 is one version of the topology behind")));
        assert!(message.iter().any(|what| what.ends_with("7002 is 6 versions of the topology behind")));
    }
}
