//! The doctor check for meta and storage nodes that obey anyone on the network.

use super::super::{
    collect::Collected,
    finding::{CheckResult, Fault, Severity},
};
use crate::cluster::names::is_loopback;

pub(super) fn closed(seen: &Collected) -> CheckResult {
    seen.state()?;
    let is_remote = |address: &&str| address.rsplit_once(':').is_some_and(|(host, _)| !is_loopback(host));
    let open: Vec<&str> = seen.open.iter().map(String::as_str).filter(is_remote).collect();
    if open.is_empty() {
        return Ok(Vec::new());
    }
    let what = format!("neither a certificate nor a secret is required at {}", open.join(", "));
    let fault = Fault { severity: Severity::Notice, ..Fault::warning(what) }
        .because("anyone who reaches these ports can read and change all data and users")
        .next("require tls_cluster or cluster_secret, as docs/operating/security.md describes");
    Ok(vec![fault])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::doctor::{Report, checks, checks::sample};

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
