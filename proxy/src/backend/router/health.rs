//! Derives from one worker's traffic which groups are responsive.

use std::collections::BTreeSet;

use topology::GroupId;

use super::{BatchRouter, Recipient};

/// A group that leaves commands unanswered for this many milliseconds counts as unresponsive. A leader
/// election takes less time.
const UNRESPONSIVE_AFTER_MS: u64 = 2000;
/// The time in milliseconds for which deadlines are suspended after a group reports a running script. It is
/// long enough for a new leader to restart the script and report it again.
pub(super) const SCRIPT_GRACE_MS: u64 = 5000;
/// A group that replied within this many milliseconds needs no health probe.
const PROBE_AFTER_MS: u64 = 1000;

/// The responsiveness of the groups that serve slots, as one worker observes it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GroupHealth {
    /// The groups that have left commands unanswered for too long.
    pub unresponsive: BTreeSet<GroupId>,
    /// The number of groups that have never replied, but have not been waited for long enough to count as
    /// unresponsive.
    pub unknown: usize,
    /// The groups that need a health probe: they have not replied recently and have no command pending.
    pub to_probe: Vec<GroupId>,
}

/// The times, in milliseconds, at which a group was last asked and last heard from.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The time of the group's last successful reply.
    replied_at_ms: Option<u64>,
    /// The time of the first command submitted since the group's last successful reply.
    waiting_since_ms: Option<u64>,
    /// The time until which deadlines are suspended because the group runs a script.
    script_until_ms: u64,
}

impl Activity {
    /// Records that a command was queued for the group.
    pub fn submitted(&mut self, now_ms: u64) {
        self.waiting_since_ms.get_or_insert(now_ms);
    }

    /// Records a successful reply from the group.
    pub fn replied(&mut self, now_ms: u64) {
        self.replied_at_ms = Some(now_ms);
        self.waiting_since_ms = None;
    }

    /// Records that the group has reported a running script.
    pub fn script_running(&mut self, now_ms: u64) {
        self.script_until_ms = now_ms + SCRIPT_GRACE_MS;
    }

    pub fn replied_within(&self, now_ms: u64, span_ms: u64) -> bool {
        self.replied_at_ms.is_some_and(|at| now_ms < at + span_ms)
    }

    /// Returns true if the group recently reported a running script.
    pub fn runs_script(&self, now_ms: u64) -> bool {
        now_ms < self.script_until_ms
    }
}

impl<S: Recipient> BatchRouter<S> {
    /// Classifies each group that serves slots by how recently it has replied.
    pub fn health(&self, now_ms: u64) -> GroupHealth {
        let mut health = GroupHealth::default();
        for group in self.routes.serving() {
            let Some(&at) = self.by_group.get(&group.id) else { continue };
            let queue = &self.queues[at];
            let activity = &queue.activity;
            // The group has reported a running script, so it is alive.
            if activity.runs_script(now_ms) {
                continue;
            }
            if activity.waiting_since_ms.is_some_and(|since| now_ms >= since + UNRESPONSIVE_AFTER_MS) {
                health.unresponsive.insert(group.id);
            } else if activity.replied_at_ms.is_none() {
                health.unknown += 1;
            }

            let is_asked = activity.waiting_since_ms.is_some() && !queue.is_idle();
            if !is_asked && !activity.replied_within(now_ms, PROBE_AFTER_MS) {
                health.to_probe.push(group.id);
            }
        }
        health
    }
}
