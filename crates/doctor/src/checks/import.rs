//! The doctor check for a live import, its way back, and a standby.

use admin::{ImportPhase, ImportReport, names};

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

/// The lag from which on a standby counts as behind.
const BEHIND_MS: u64 = 30_000;

/// Shows the phase of an import, and finds one that has stopped.
pub(super) fn progressing(seen: &Collected) -> CheckResult {
    let Some(report) = seen.health()?.import(seen.state()?) else { return Ok(Vec::new()) };
    if report.is_standby {
        return Ok(vec![standby(report)]);
    }
    let origin = &report.origin;
    if let Some(step) = &report.open_switch {
        let fault = Fault::error(format!("both the cluster and {origin} may refuse writes"))
            .because(format!("`miraft import {step}` has begun and not ended"))
            .next(format!("repeat `miraft import {step}`, unless it is still running"));
        return Ok(vec![fault]);
    }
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
    if !report.has_problem() {
        return Ok(vec![Fault::notice(format!("the cluster {phase} {origin}")).because(effect).next(next)]);
    }
    let silence = names::duration(report.silent_ms.unwrap_or(0));
    let (cause, repeat) = match report.phase().is_unfinished() {
        true => (format!("no proxy has worked on it for {silence}"), format!("miraft import {origin}")),
        false => (
            format!("the origin has not followed for {silence}, and may take writes of its own"),
            "miraft import back".to_owned(),
        ),
    };
    let fault = Fault::error(format!("the cluster {phase} {origin}, and has stalled"));
    Ok(vec![match &*report.problem {
        "" => fault.because(cause).next(format!("run `{repeat}`")),
        problem => fault.because(problem).next(format!("remove the cause, and run `{repeat}`")),
    }])
}

fn standby(report: &ImportReport) -> Fault {
    let lag = report
        .lag_ms
        .map_or("has no full copy".to_owned(), |ms| format!("is at most {} behind", names::lag(ms)));
    let what = format!("the cluster is the standby of {}, and {lag}", report.origin);
    match (&*report.problem, report.lag_ms) {
        ("", _) if report.has_problem() => Fault::error(what)
            .because("no server works on the full copy")
            .next("start a server that has the option `spool_dir`, and see its log"),
        ("", None) => {
            Fault::warning(what).because("it is loading one").next("follow it with `miraft standby status`")
        }
        ("", Some(BEHIND_MS..)) => Fault::warning(what)
            .because("the origin writes faster than the network or this cluster can follow")
            .next("wait if the lag falls, and otherwise give the standby faster machines or a faster link"),
        ("", _) => Fault::notice(what)
            .because("clients can only read")
            .next("nothing; `miraft standby status` shows its lag"),
        (problem, _) => Fault::error(what)
            .because(problem)
            .next("remove the cause, or run `miraft standby promote` if the origin is lost"),
    }
}
