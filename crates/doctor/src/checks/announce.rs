//! Doctor checks of the addresses that proxies announce to cluster clients.

use std::collections::BTreeMap;

use admin::names::{self, is_loopback};
use topology::{ClusterState, Proxy};

use crate::{
    collect::{Collected, Probe},
    finding::{CheckResult, Fault, Unknown},
    probe::ProbeResult,
};

const LOST: &str = "cluster clients use only announced addresses, so they cannot reach that proxy's slots";
const SET: &str = "set announce_host and announce_port of that proxy, and restart it";

pub(super) fn reachable(seen: &Collected) -> CheckResult {
    if seen.probes.is_empty() {
        return Err(Unknown("no proxy address is known"));
    }
    let refusing = |is_denial: bool| {
        let is_meant = |probe: &&Probe| matches!(&probe.reached, ProbeResult::AuthRequired(text) if text.starts_with("DENIED") == is_denial);
        Some(names::list(seen.probes.iter().filter(is_meant).map(|probe| probe.address.clone())))
            .filter(|list| !list.is_empty())
    };
    let refusals = refusing(true).map(protected).into_iter().chain(refusing(false).map(locked));
    Ok(seen.probes.iter().filter_map(|probe| unreached(seen, probe)).chain(refusals).collect())
}

fn is_paused(seen: &Collected, probe: &Probe) -> bool {
    let figures =
        seen.recent.as_ref().zip(probe.proxy.as_ref()).and_then(|(recent, id)| recent.proxies.get(id));
    figures.is_some_and(|it| it.paused_ms > 0 && !it.pauses_only_writes)
}

fn unreached(seen: &Collected, probe: &Probe) -> Option<Fault> {
    let address = &probe.address;
    let what = match &probe.reached {
        // The check `pauses` reports this.
        ProbeResult::Unreachable(_) if is_paused(seen, probe) => return None,
        ProbeResult::Unreachable(_) if announces_loopback_only(seen) => return Some(elsewhere(address)),
        ProbeResult::Unreachable(why) => {
            let what = format!("{address} is announced, but cannot be reached from here: {why}");
            return Some(
                Fault::error(what).because(LOST).next(format!("open that port in the firewall, or {SET}")),
            );
        }
        ProbeResult::Http => format!("{address} is announced, but is an HTTP port"),
        ProbeResult::NotRedis(message) => {
            format!("{address} is announced, but does not speak Redis: {message:?}")
        }
        ProbeResult::Plain if lacks_cluster_listener(seen, probe) => return None,
        ProbeResult::Plain => {
            format!("{address} is announced, but is a plain listener, not a cluster listener")
        }
        ProbeResult::AuthRequired(_) => return None,
        ProbeResult::TlsRequired(why) => return Some(encrypted(address, why)),
        ProbeResult::BadCertificate(why) => {
            let fault = Fault::error(format!("{address} is announced, but TLS to it fails: {why}"));
            let next =
                "give that proxy a valid certificate that lists its announced host (miraft certs --hosts)";
            return Some(fault.because("clients that verify certificates cannot connect").next(next));
        }
        // The checks `proxies-serve` and `scripts` report these.
        ProbeResult::Refuses(_) | ProbeResult::Busy => return None,
        ProbeResult::Node(replies) => {
            let expected = expected_ids(seen, probe)?;
            if expected.contains(&replies.my_id) {
                return None;
            }
            format!("{address} is announced by node {}, but leads to node {}", expected[0], replies.my_id)
        }
    };
    Some(Fault::error(what).because(LOST).next(SET))
}

fn elsewhere(address: &str) -> Fault {
    let what = format!("{address} is a loopback address on another machine");
    Fault::unknown(what)
        .because("its view of the cluster could not be checked")
        .next("run the doctor on that machine, outside of containers")
}

fn lacks_cluster_listener(seen: &Collected, probe: &Probe) -> bool {
    probe
        .proxy
        .as_ref()
        .and_then(|id| seen.state().ok()?.proxies.get(id))
        .is_some_and(|proxy| proxy.details.lacks_cluster_listener)
}

fn protected(addresses: String) -> Fault {
    Fault::warning(format!("clients on other machines are refused at {addresses}"))
        .because("the cluster has no password, and protected mode is on")
        .next("on one of the machines: redis-cli CONFIG SET requirepass PASSWORD")
}

fn locked(addresses: String) -> Fault {
    let what = format!("the doctor is not logged in at {addresses}, or may not run CLUSTER there");
    Fault::unknown(what)
        .because("its view of the cluster could not be checked")
        .next("give the password with --password-file, --auth or REDISCLI_AUTH")
}

fn encrypted(address: &str, why: &str) -> Fault {
    Fault::unknown(format!("{address} accepts only TLS, and {why}"))
        .because("its view of the cluster could not be checked")
        .next(
            "give a certificate that it accepts with --tls-cert-file, or use redis-cli --tls --cluster check",
        )
}

/// Returns the node ids that a probed proxy may report: its current id and its original one. `None` without
/// meta's state.
fn expected_ids(seen: &Collected, probe: &Probe) -> Option<[String; 2]> {
    let id = probe.proxy.as_ref()?;
    let proxy = seen.state().ok()?.proxies.get(id)?;
    Some([names::shown(id, proxy).to_string(), id.to_string()])
}

pub(super) fn distinct(seen: &Collected) -> CheckResult {
    let mut by_address: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (id, proxy) in seen.state()?.live_proxies() {
        by_address.entry(names::address(proxy)).or_default().push(names::shown(id, proxy).to_string());
    }
    let shared = by_address.into_iter().filter(|(_, ids)| ids.len() > 1);
    let fault = |(address, ids): (String, Vec<String>)| {
        Fault::error(format!("{address} is announced by several proxies: {}", ids.join(", ")))
            .because("clients reach one of them and mistake it for the other")
            .next(SET)
    };
    Ok(shared.map(fault).collect())
}

/// Reports announced addresses that remote clients cannot use: loopback addresses, 0.0.0.0 and port 0.
pub(super) fn sensible(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let elsewhere = announced_hosts(state).find(|host| !is_loopback(host) && !is_unspecified_host(host));
    let fault = |proxy: &Proxy| {
        let address = names::address(proxy);
        let host = proxy.announce_host.as_str();
        if (proxy.announce_port == 0 && !proxy.details.lacks_cluster_listener) || is_unspecified_host(host) {
            let fault =
                Fault::error(format!("{address} is announced, but clients cannot connect to that address"));
            return Some(fault.because(LOST).next(SET));
        }
        let other = elsewhere.filter(|_| is_loopback(host))?;
        let fault = Fault::error(format!("{address} is announced, but is a loopback address"));
        let why = format!("other proxies are announced on other machines ({other}): {LOST}");
        Some(fault.because(why).next(SET))
    };
    let mut faults: Vec<Fault> = state.live_proxies().filter_map(|(_, proxy)| fault(proxy)).collect();
    if announces_loopback_only(seen) {
        let fault = Fault::notice("only clients on the proxies' own machine can use the cluster listeners");
        let next = "if there are others, set announce_host of every proxy to an address that they all reach";
        faults.push(fault.because("every proxy announces a loopback address").next(next));
    }
    Ok(faults)
}

/// Returns true if every proxy announces a loopback address while storage nodes do not, as with containers
/// whose ports are published on their host.
fn announces_loopback_only(seen: &Collected) -> bool {
    let Ok(state) = seen.state() else { return false };
    let stores = state.present_stores().map(|id| &state.stores[&id]);
    let mut hosts = stores.filter_map(|store| store.rpc_addr.rsplit_once(':').map(|(host, _)| host));
    let are_local = announced_hosts(state).next().is_some() && announced_hosts(state).all(is_loopback);
    are_local && hosts.any(|host| !is_loopback(host))
}

/// Returns the hosts that the live proxies announce.
fn announced_hosts(state: &ClusterState) -> impl Iterator<Item = &str> {
    state.live_proxies().map(|(_, proxy)| proxy.announce_host.as_str())
}

fn is_unspecified_host(host: &str) -> bool {
    host.is_empty() || names::ip(host).is_some_and(|ip| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checks::sample, finding::Severity};

    #[test]
    fn addresses_that_lead_elsewhere_are_errors() {
        let wrong = [
            (
                ProbeResult::Unreachable("connection refused".to_owned()),
                "cannot be reached from here: connection refused",
            ),
            (ProbeResult::Http, "is an HTTP port"),
            (ProbeResult::Plain, "is a plain listener"),
            (ProbeResult::NotRedis("SSH-2.0".to_owned()), "does not speak Redis"),
        ];
        for (reached, expected) in wrong {
            let mut seen = sample::healthy();
            seen.probes[1].reached = reached;
            let faults = reachable(&seen).unwrap();
            assert!(faults.len() == 1 && faults[0].what.contains(expected), "{faults:?}");
            assert!(faults[0].what.starts_with(&seen.probes[1].address));
        }
    }

    #[test]
    fn a_paused_proxy_does_not_count_as_unreachable() {
        let mut seen = sample::healthy();
        seen.probes[1].reached = ProbeResult::Unreachable("no answer".to_owned());
        let paused = admin::activity::Figures { paused_ms: 9000, ..Default::default() };
        seen.recent.as_mut().unwrap().proxies.insert(seen.probes[1].proxy.clone().unwrap(), paused);
        assert_eq!(reachable(&seen), Ok(Vec::new()));
    }

    #[test]
    fn another_node_at_the_address_is_an_error() {
        let mut seen = sample::healthy();
        seen.probes.swap(0, 1);
        let id = seen.probes[0].proxy.take();
        seen.probes[0].proxy = std::mem::replace(&mut seen.probes[1].proxy, id);
        assert_eq!(reachable(&seen).unwrap().len(), 2);
    }

    #[test]
    fn a_password_is_asked_for_not_complained_about() {
        let mut seen = sample::healthy();
        seen.probes[0].reached = ProbeResult::AuthRequired("NOAUTH Authentication required.".to_owned());
        assert_eq!(reachable(&seen).unwrap()[0].severity, Severity::Unknown);
    }

    #[test]
    fn an_id_after_a_hard_reset_is_known() {
        let mut seen = sample::healthy();
        sample::proxy(&mut seen, 0).alias = Some(sample::proxy_id(9));
        assert_eq!(reachable(&seen), Ok(Vec::new()));
    }

    #[test]
    fn addresses_announced_twice_are_an_error() {
        let mut seen = sample::healthy();
        let second = sample::proxy(&mut seen, 1);
        (second.announce_host, second.announce_port) = ("10.0.0.1".to_owned(), 7000);
        assert!(distinct(&seen).unwrap()[0].what.starts_with("10.0.0.1:7000 is announced by several"));
    }

    #[test]
    fn loopback_and_nowhere_are_errors_where_there_are_other_machines() {
        let mut seen = sample::healthy();
        sample::proxy(&mut seen, 0).announce_host = "127.0.0.1".to_owned();
        sample::proxy(&mut seen, 1).announce_host = "0.0.0.0".to_owned();
        let severities: Vec<Severity> = sensible(&seen).unwrap().iter().map(|fault| fault.severity).collect();
        assert_eq!(severities, [Severity::Error, Severity::Error]);
    }

    #[test]
    fn proxies_may_be_for_clients_on_their_own_machine() {
        let mut seen = sample::healthy();
        let state = sample::state(&mut seen);
        state.proxies.values_mut().for_each(|proxy| proxy.announce_host = "localhost".to_owned());
        let faults = sensible(&seen).unwrap();
        assert!(faults.len() == 1 && faults[0].severity == Severity::Notice, "{faults:?}");
        seen.probes[0].reached = ProbeResult::Unreachable("connection refused".to_owned());
        assert_eq!(reachable(&seen).unwrap()[0].severity, Severity::Unknown, "the doctor is elsewhere");
        let stores = sample::state(&mut seen).stores.values_mut();
        stores.for_each(|store| store.rpc_addr = "127.0.0.1:7400".to_owned());
        assert_eq!(sensible(&seen), Ok(Vec::new()), "all on one machine");
        assert_eq!(reachable(&seen).unwrap()[0].severity, Severity::Error);
    }
}
