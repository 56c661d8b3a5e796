//! The doctor check that names a script which keeps all other clients of its group waiting.

use admin::{activity::LongScript, names};
use topology::GroupId;

use super::slowness::recent;
use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
    probe::ProbeResult,
};

/// The time from which on a script is named, in milliseconds.
const LONG_MS: u64 = 1000;
/// The default of `busy-reply-threshold`. From then on a script is an error, even if only the clients of its group get BUSY.
const BUSY_MS: u64 = 5000;
const BECAUSE: &str =
    "its group executes nothing else meanwhile, and other clients get BUSY after `busy-reply-threshold`";

fn long(seen: &Collected) -> impl Iterator<Item = &LongScript> {
    let figures = seen.recent.iter().flat_map(|recent| recent.proxies.values());
    figures.flat_map(|figures| &figures.long_scripts).filter(|script| script.ran_ms >= LONG_MS)
}

/// Returns true if a script explains why a group's leader is busy.
pub(super) fn keeps_busy(seen: &Collected, group: GroupId) -> bool {
    long(seen).any(|script| script.group == group.0)
}

pub(super) fn running(seen: &Collected) -> CheckResult {
    let is_refused = seen.probes.iter().any(|probe| probe.reached == ProbeResult::Busy);
    let fault = |script: &LongScript| {
        let LongScript { group, name, user, client, .. } = script;
        let kind = if script.is_function { "function" } else { "script" };
        let sender = match client.is_empty() {
            true => "a client that has gone".to_owned(),
            false => format!("the user {user} at {client}"),
        };
        let what = format!(
            "the {kind} {name} of {sender} has run in group {group} for {}",
            names::lag(script.ran_ms)
        );
        let is_error = is_refused || script.ran_ms >= BUSY_MS;
        let fault = if is_error { Fault::error(what) } else { Fault::warning(what) };
        fault
            .because(BECAUSE)
            .next(format!("send {} KILL to any server, which undoes its writes", kind.to_uppercase()))
    };
    let faults = Vec::from_iter(long(seen).map(fault));
    if faults.is_empty() && is_refused {
        let next = "find it with FUNCTION STATS, and end it with SCRIPT KILL or FUNCTION KILL";
        return Ok(vec![Fault::error("a script has run for long").because(BECAUSE).next(next)]);
    }
    if faults.is_empty() {
        recent(seen)?;
    }
    Ok(faults)
}
