//! Tracks the long-running scripts that storage nodes report. Once a script has run for
//! `busy-reply-threshold`, clients get BUSY instead of waiting for its group.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use commands::CommandError;
use parking_lot::Mutex;
use proto::v1::{LongScript, RunningScript};
use topology::GroupId;

/// The time in milliseconds after which a script is forgotten if its storage node stops repeating the report.
const REPORT_TTL_MS: u64 = 1500;

#[derive(Debug)]
struct Script {
    since_ms: u64,
    reported_ms: u64,
    is_function: bool,
    /// True if the script holds up only the commands that need its keys.
    is_job: bool,
    /// The script's name and sender, if a client of this process has sent it.
    own: Option<LongScript>,
}

/// The long-running scripts known to this process, at most one per group.
#[derive(Debug, Default)]
pub struct BusyScripts {
    /// True if `scripts` may be non-empty. Lets most commands skip the lock.
    any: AtomicBool,
    /// The running script of each group. The lock is held only briefly.
    scripts: Mutex<BTreeMap<GroupId, Script>>,
}

impl BusyScripts {
    /// Records a storage node's report that a script is running or has finished.
    pub fn record(&self, now_ms: u64, report: &RunningScript, own: Option<LongScript>) {
        let mut scripts = self.scripts.lock();
        let group = GroupId(report.group);
        if report.over {
            scripts.remove(&group);
        } else {
            let since_ms = now_ms.saturating_sub(report.ran_ms);
            let is_function = report.function;
            // The other workers hear of the script without its sender.
            let is_same = |known: &Script| known.since_ms.abs_diff(since_ms) < REPORT_TTL_MS;
            let own = own.or_else(|| scripts.remove(&group).filter(is_same)?.own);
            scripts.insert(
                group,
                Script { since_ms, reported_ms: now_ms, is_function, is_job: report.is_job, own },
            );
        }
        self.any.store(!scripts.is_empty(), Relaxed);
    }

    /// Returns the running scripts that clients of this process have sent.
    pub fn of_own_clients(&self, now_ms: u64) -> Vec<LongScript> {
        let scripts = self.scripts.lock();
        let running = scripts.values().filter(|script| now_ms < script.reported_ms + REPORT_TTL_MS);
        running.filter_map(|script| script.own.clone()).collect()
    }

    pub fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Returns the BUSY error if a script has run for at least `limit_ms` in a group for which `concerns` is
    /// true.
    pub fn busy_error(
        &self,
        now_ms: u64,
        limit_ms: u64,
        concerns: impl Fn(GroupId) -> bool,
    ) -> Option<CommandError> {
        let mut scripts = self.scripts.lock();
        scripts.retain(|_, script| now_ms < script.reported_ms + REPORT_TTL_MS);
        self.any.store(!scripts.is_empty(), Relaxed);
        let is_long = |script: &Script| !script.is_job && now_ms >= script.since_ms.saturating_add(limit_ms);
        let found = scripts.iter().find(|(group, script)| is_long(script) && concerns(**group));
        found.map(|(_, script)| CommandError::Busy { function: script.is_function })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(group: u64, ran_ms: u64, over: bool) -> RunningScript {
        RunningScript { group, ran_ms, function: group == 2, over, ..RunningScript::default() }
    }

    #[test]
    fn clients_get_busy_from_the_threshold_until_the_script_ends() {
        let busy = BusyScripts::default();
        let refused = |now_ms, of: u64| {
            let refusal = busy.busy_error(now_ms, 100, |group| group == GroupId(of));
            refusal.map(|error| matches!(error, CommandError::Busy { function: true }))
        };
        busy.record(1000, &report(1, 50, false), None);
        assert_eq!((busy.any(), refused(1049, 1), refused(1050, 1)), (true, None, Some(false)));
        assert_eq!(refused(1050, 2), None, "another group");
        busy.record(1100, &report(2, 100, false), None);
        assert_eq!(refused(1100, 2), Some(true));
        busy.record(1110, &report(1, 160, true), None);
        assert_eq!((refused(1110, 1), busy.any()), (None, true));
        assert_eq!((refused(1100 + REPORT_TTL_MS, 2), busy.any()), (None, false), "nobody tells any more");
    }
}
