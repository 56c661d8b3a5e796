//! The doctor check for a live import and its way back.

use admin::{ImportPhase, names};

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

/// The time without a sign of the proxy that does the work, after which an import counts as stalled.
const STALLED_AFTER_MS: u64 = 5000;

/// Shows the phase of an import, and finds one that has stopped.
pub(super) fn progressing(seen: &Collected) -> CheckResult {
    let (state, health) = (seen.state()?, seen.health()?);
    let mut reports = state.groups.keys().filter_map(|&id| health.leader_of(id)?.import.as_ref());
    let Some(report) = reports.find(|report| !report.origin.is_empty()) else { return Ok(Vec::new()) };
    let origin = &report.origin;
    let (phase, effect, next) = match report.phase() {
        ImportPhase::ImportLoading => {
            ("is loading from", "clients get LOADING errors", "follow it with `miraft import status`")
        }
        ImportPhase::ImportFollowing => {
            ("follows", "clients can only read", "switch with `miraft import cutover`")
        }
        ImportPhase::ImportReturning => {
            ("has handed back to", "clients can only read", "end this with `miraft import close`")
        }
        _ => (
            "keeps the way back to",
            "slots cannot move",
            "end it with `miraft import close` once you trust the cluster",
        ),
    };
    let repeat = if report.phase() == ImportPhase::ImportFinished {
        "miraft import back".to_owned()
    } else {
        format!("miraft import {origin}")
    };
    let fault = match report.silent_ms.filter(|&ms| ms >= STALLED_AFTER_MS) {
        _ if !report.problem.is_empty() => {
            Fault::error(format!("the cluster {phase} {origin}, and has stalled"))
                .because(&report.problem)
                .next(format!("remove the cause, and run `{repeat}`"))
        }
        Some(ms) => Fault::error(format!("the cluster {phase} {origin}, and has stalled"))
            .because(format!("no proxy has worked on it for {}", names::duration(ms)))
            .next(format!("run `{repeat}`")),
        None => Fault::notice(format!("the cluster {phase} {origin}")).because(effect).next(next),
    };
    Ok(vec![fault])
}
