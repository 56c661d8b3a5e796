//! The doctor check for backups that have failed or are overdue, and for an archive that not all nodes can use. A
//! cluster without backups gets a notice.

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault, Severity, Unknown},
};

/// The time, in seconds, by which a backup may be late. It allows for elections and repeated attempts.
const GRACE_S: u64 = 300;
/// The time, in seconds, for which a copy may run even if the policy asks for copies more often.
const COPY_S: u64 = 6 * 3600;
/// The age, in seconds, up to which a copy shows that somebody makes backups without a policy.
const UNSCHEDULED_S: u64 = 8 * 86_400;
const UNCHECKED: Unknown = Unknown("the backup coordinator has not checked the archive");
const NO_WAY_BACK: &str = "replicas do not help after a mistake such as FLUSHALL, or the loss of the cluster";
const AT_RISK: &str =
    "writes since the last backup cannot be restored after a mistake or the loss of the cluster";
const TRY_A_COPY: &str = "miraft backup now, which makes a copy or says why it cannot";

pub(super) fn current(seen: &Collected) -> CheckResult {
    let backups = &seen.state()?.backups;
    let notice = |what: String, next: &str| Fault::notice(what).next(next);
    if backups.archive.is_empty() {
        let what = "the cluster has no backups, and SAVE and BGSAVE write nothing".to_owned();
        let next =
            "set the option `archive` on all storage nodes, then: miraft backup policy --copy-every 1d";
        return Ok(vec![notice(what, next).because(NO_WAY_BACK)]);
    }
    let warning = |what: String, next: &str| Fault::warning(what).because(AT_RISK).next(next);
    let coordinator = seen.coordinator.clone().unwrap_or_default();
    let by_themselves = |what| warning(what, "remove the cause; backups then continue by themselves");
    let mut faults: Vec<_> = coordinator.failures().into_iter().map(by_themselves).collect();
    if let Some(end) = &backups.last
        && let Err(cause) = &end.outcome
    {
        let what = format!("the last copy failed at {}: {cause}", admin::names::second(end.ended_ms));
        faults.push(warning(what, "remove the cause, then: miraft backup now"));
    }
    // A time of 0 is not known, as just after a change of coordinator.
    let is_late = |time_ms: u64, span_s: u64| {
        time_ms > 0 && seen.now_ms.saturating_sub(time_ms) / 1000 > span_s.saturating_add(GRACE_S)
    };
    match (backups.policy, &backups.requested) {
        (None, None) if backups.completed_ms == 0 || is_late(backups.completed_ms, UNSCHEDULED_S) => {
            let what = "the cluster has an archive, but no recent backup and no policy".to_owned();
            faults.push(notice(what, "miraft backup policy --copy-every 1d").because(NO_WAY_BACK));
        }
        (None, _) => {}
        _ if !coordinator.error.is_empty() => {}
        (Some(policy), Some(request)) if is_late(request.time_ms, policy.copy_every_s.max(COPY_S)) => {
            let what = format!(
                "the copy that was asked for at {} has not ended",
                admin::names::second(request.time_ms)
            );
            faults.push(warning(
                what,
                "miraft backup now shows its progress; if it is slow, raise `archive_rate`",
            ));
        }
        (_, Some(_)) => {}
        (Some(policy), None) if is_late(backups.completed_ms, policy.copy_every_s) => {
            let what = format!("the newest copy is from {}", admin::names::second(backups.completed_ms));
            faults.push(warning(what, TRY_A_COPY));
        }
        (Some(policy), None)
            if policy.log_s > 0 && is_late(coordinator.restorable_ms, policy.moment_every_s) =>
        {
            let what =
                format!("nothing after {} can be restored", admin::names::second(coordinator.restorable_ms));
            faults.push(warning(what, TRY_A_COPY));
        }
        _ => {}
    }
    match coordinator.unproven {
        None if faults.iter().all(|fault| fault.severity == Severity::Notice) => return Err(UNCHECKED),
        Some(nodes) if !nodes.is_empty() && coordinator.archive_error.is_empty() => {
            let what =
                format!("not every storage node has proved that it sees the archive: {}", nodes.join(", "));
            let why = "backups go on, but stop if such a node turns out to see another archive";
            faults.push(
                notice(what, "run miraft doctor again when all nodes are up and upgraded").because(why),
            );
        }
        _ => {}
    }
    Ok(faults)
}

#[cfg(test)]
mod tests {
    use admin::Coordinator;
    use topology::{BackupEnd, BackupPolicy, BackupRequest, Backups};

    use super::*;
    use crate::checks::sample;

    const DAY_MS: u64 = 86_400_000;

    /// Returns the faults at noon of day 10, after `change` to a cluster whose last copy is from that morning.
    fn faults(change: impl FnOnce(&mut Backups, &mut Coordinator)) -> Vec<String> {
        let now_ms = 10 * DAY_MS + DAY_MS / 2;
        let mut backups = Backups {
            archive: "/backups".to_owned(),
            policy: Some(BackupPolicy::default()),
            completed_ms: 10 * DAY_MS,
            ..Backups::default()
        };
        let mut coordinator = Coordinator {
            restorable_ms: now_ms - 15_000,
            unproven: Some(Vec::new()),
            ..Coordinator::default()
        };
        change(&mut backups, &mut coordinator);
        let mut seen = Collected { now_ms, coordinator: Some(coordinator), ..sample::healthy() };
        sample::state(&mut seen).backups = backups;
        current(&seen).unwrap().into_iter().map(|fault| fault.what).collect()
    }

    fn request(time_ms: u64) -> Option<BackupRequest> {
        Some(BackupRequest { id: 1, name: String::new(), time_ms })
    }

    #[test]
    fn healthy_backups_and_a_new_coordinator_pass() {
        assert!(faults(|_, _| {}).is_empty());
        assert!(faults(|_, coordinator| coordinator.restorable_ms = 0).is_empty());
        assert!(faults(|backups, _| backups.policy = None).is_empty());
        assert!(
            faults(|backups, _| (backups.completed_ms, backups.requested) = (1, request(10 * DAY_MS)))
                .is_empty()
        );
    }

    #[test]
    fn missing_backups_and_missing_proofs_are_mentioned() {
        assert!(faults(|backups, _| backups.archive.clear())[0].contains("has no backups"));
        let unscheduled = faults(|backups, _| (backups.completed_ms, backups.policy) = (1, None));
        assert!(unscheduled[0].contains("no recent backup"));
        assert!(
            faults(|_, coordinator| coordinator.unproven = Some(vec!["c (down)".to_owned()]))[0]
                .ends_with("c (down)")
        );
        let mut silent = sample::healthy();
        sample::state(&mut silent).backups.archive = "/backups".to_owned();
        assert_eq!(current(&silent), Err(UNCHECKED));
    }

    #[test]
    fn failed_and_late_backups_are_reported() {
        let end = BackupEnd { request: 1, began_ms: 0, ended_ms: 0, outcome: Err("full".to_owned()) };
        assert_eq!(
            faults(|backups, _| backups.last = Some(end)),
            ["the last copy failed at 1970-01-01 00:00:00 UTC: full"]
        );
        assert_eq!(
            faults(|_, coordinator| coordinator.error = "away".to_owned()),
            ["backups are not being recorded: away"]
        );
        assert_eq!(
            faults(|backups, _| backups.completed_ms = 9 * DAY_MS),
            ["the newest copy is from 1970-01-10 00:00:00 UTC"]
        );
        assert_eq!(
            faults(|_, coordinator| coordinator.restorable_ms = 10 * DAY_MS),
            ["nothing after 1970-01-11 00:00:00 UTC can be restored"]
        );
        assert!(faults(|backups, _| backups.requested = request(DAY_MS))[0].ends_with("has not ended"));
    }
}
