//! The loads that the groups' leaders report, over time.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use topology::{GroupId, moves::plan::BUSY_PERCENT};

use super::Tracker;

/// The least time between two records of the loads in the cluster state.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);
/// The time for which a thread must be busy before `auto_split` acts.
const LONG_BUSY: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Loads {
    recorded_at: Option<Instant>,
    /// The groups whose thread is busy, each with the time since when.
    busy_since: BTreeMap<GroupId, Instant>,
}

impl Loads {
    pub fn is_long_busy(&self, group: GroupId, now: Instant) -> bool {
        self.busy_since.get(&group).is_some_and(|since| now - *since >= LONG_BUSY)
    }
}

impl Tracker {
    /// Notes which threads are busy. Returns the groups' loads if it is time to record them.
    pub(super) fn observe_loads(&mut self, now: Instant) -> BTreeMap<GroupId, u32> {
        let reports =
            || self.leaders.keys().filter_map(|&group| Some((group, self.leader_report(group, now)?)));
        let busy = reports().filter(|(_, report)| report.thread_percent >= BUSY_PERCENT);
        let busy_since = busy
            .map(|(group, _)| (group, self.loads.busy_since.get(&group).copied().unwrap_or(now)))
            .collect();
        let recorded_at = self.loads.recorded_at.filter(|at| now - *at < RECORD_INTERVAL);
        let due = reports().filter(|_| recorded_at.is_none());
        let loads = due.filter_map(|(group, report)| Some((group, report.load_percent?))).collect();
        self.loads = Loads { recorded_at: recorded_at.or(Some(now)), busy_since };
        loads
    }
}
