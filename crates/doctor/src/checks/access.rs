//! The doctor checks for nodes that obey anyone on the network, and for passwords that are not in force.

use admin::names::{self, is_loopback};

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

pub(super) fn closed(seen: &Collected) -> CheckResult {
    seen.state()?;
    let is_remote = |address: &&str| address.rsplit_once(':').is_some_and(|(host, _)| !is_loopback(host));
    let open: Vec<&str> = seen.open.iter().map(String::as_str).filter(is_remote).collect();
    if open.is_empty() {
        return Ok(Vec::new());
    }
    let what = format!("UNPROTECTED: neither a certificate nor a secret is required at {}", open.join(", "));
    let fault = Fault::notice(what)
        .because("anyone who reaches these ports can read and change all data and users")
        .next("require tls_cluster or cluster_secret, as docs/operating/security.md describes");
    Ok(vec![fault])
}

pub(super) fn passwords(seen: &Collected) -> CheckResult {
    let (state, health) = (seen.state()?, seen.health()?);
    // A standby has the users of its origin, whatever its own configuration says.
    if health.import(state).is_some_and(|import| import.is_standby) {
        return Ok(Vec::new());
    }
    let mut differing = Vec::new();
    for (id, proxy) in state.live_proxies() {
        if health.proxies.get(id).is_some_and(|proxy| proxy.password_differs) {
            differing.push(names::address(proxy));
        }
    }
    if differing.is_empty() {
        return Ok(Vec::new());
    }
    let what = format!("the password in the configuration of {} is not in force", differing.join(", "));
    let fault = Fault::warning(what)
        .because("the cluster has another password or none, and clients are checked against that")
        .next("correct requirepass or aclfile there and restart, or apply it with `miraft cluster reset-password`");
    Ok(vec![fault])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Report,
        checks::{self, sample},
    };

    #[test]
    fn open_nodes_are_noticed_except_on_loopback() {
        let mut seen = sample::healthy();
        seen.open = ["127.0.0.1:7300", "[::1]:7300", "localhost:7400"].map(str::to_owned).into();
        assert_eq!(closed(&seen), Ok(Vec::new()));
        seen.open.push("10.0.0.1:7400".to_owned());
        assert!(closed(&seen).unwrap()[0].what.ends_with("required at 10.0.0.1:7400"));
        assert!(Report::of(checks::run(&seen)).healthy);
    }
}
