//! Tracks the long-running scripts that storage nodes report. Once a script has run for
//! `busy-reply-threshold`, clients get BUSY instead of waiting for its group.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use commands::CommandError;
use parking_lot::Mutex;
use proto::v1::RunningScript;
use topology::GroupId;

/// The time in milliseconds after which a script is forgotten if its storage node stops repeating the report.
const SILENT_MS: u64 = 1500;

#[derive(Debug)]
struct Script {
    since_ms: u64,
    heard_ms: u64,
    is_function: bool,
}

/// The long-running scripts known to this process, at most one per group.
#[derive(Debug, Default)]
pub struct Running {
    /// True if `scripts` may be non-empty. Lets most commands skip the lock.
    any: AtomicBool,
    /// The running script of each group. The lock is held only briefly.
    scripts: Mutex<BTreeMap<GroupId, Script>>,
}

impl Running {
    /// Records a storage node's report that a script is running or has finished.
    pub fn note(&self, now_ms: u64, told: &RunningScript) {
        let mut scripts = self.scripts.lock();
        let group = GroupId(told.group);
        if told.over {
            scripts.remove(&group);
        } else {
            let since_ms = now_ms.saturating_sub(told.ran_ms);
            let is_function = told.function;
            scripts.insert(group, Script { since_ms, heard_ms: now_ms, is_function });
        }
        self.any.store(!scripts.is_empty(), Relaxed);
    }

    pub fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Returns the BUSY error if a script has run for at least `limit_ms` in a group for which `concerns` is
    /// true.
    pub fn refusal(
        &self,
        now_ms: u64,
        limit_ms: u64,
        concerns: impl Fn(GroupId) -> bool,
    ) -> Option<CommandError> {
        let mut scripts = self.scripts.lock();
        scripts.retain(|_, script| now_ms < script.heard_ms + SILENT_MS);
        self.any.store(!scripts.is_empty(), Relaxed);
        let is_long = |script: &Script| now_ms >= script.since_ms.saturating_add(limit_ms);
        let found = scripts.iter().find(|(group, script)| is_long(script) && concerns(**group));
        found.map(|(_, script)| CommandError::Busy { function: script.is_function })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(group: u64, ran_ms: u64, over: bool) -> RunningScript {
        RunningScript { group, ran_ms, function: group == 2, over }
    }

    #[test]
    fn who_asks_is_refused_past_the_limit_until_it_is_over() {
        let running = Running::default();
        let refused = |now_ms, of: u64| {
            let refusal = running.refusal(now_ms, 100, |group| group == GroupId(of));
            refusal.map(|error| matches!(error, CommandError::Busy { function: true }))
        };
        running.note(1000, &told(1, 50, false));
        assert_eq!((running.any(), refused(1049, 1), refused(1050, 1)), (true, None, Some(false)));
        assert_eq!(refused(1050, 2), None, "another group");
        running.note(1100, &told(2, 100, false));
        assert_eq!(refused(1100, 2), Some(true));
        running.note(1110, &told(1, 160, true));
        assert_eq!((refused(1110, 1), running.any()), (None, true));
        assert_eq!((refused(1100 + SILENT_MS, 2), running.any()), (None, false), "nobody tells any more");
    }
}
