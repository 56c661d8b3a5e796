//! Derives from one worker's traffic which groups are responsive.

use std::collections::BTreeSet;

use topology::GroupId;

use super::{Origin, Session};

/// A group that leaves commands unanswered for this many milliseconds counts as unresponsive. A leader
/// election takes less time.
const PATIENCE_MS: u64 = 2000;
/// A group that replied within this many milliseconds needs no health probe.
const FRESH_MS: u64 = 1000;

/// The responsiveness of the groups that serve slots, as one worker observes it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Heard {
    /// The groups that have left commands unanswered for too long.
    pub silent: BTreeSet<GroupId>,
    /// The number of groups that have never replied, but have not been waited for long enough to count as
    /// unresponsive.
    pub unknown: usize,
    /// The groups that need a health probe: they have not replied recently and have no command pending.
    pub to_ask: Vec<GroupId>,
}

impl<S: Origin> Session<S> {
    /// Classifies each group that serves slots by how recently it has replied.
    pub fn heard(&self, now_ms: u64) -> Heard {
        let mut heard = Heard::default();
        for group in self.routes.serving() {
            let Some(&at) = self.by_group.get(&group.id) else { continue };
            let queue = &self.queues[at];
            // The group has reported a running script, so it is alive.
            if now_ms < queue.busy_until_ms {
                continue;
            }
            if queue.asked_since_ms.is_some_and(|since| now_ms >= since + PATIENCE_MS) {
                heard.silent.insert(group.id);
            } else if queue.answered_at_ms.is_none() {
                heard.unknown += 1;
            }
            let is_fresh = queue.answered_at_ms.is_some_and(|at| now_ms < at + FRESH_MS);
            let is_asked = queue.asked_since_ms.is_some() && !queue.is_idle();
            if !is_fresh && !is_asked {
                heard.to_ask.push(group.id);
            }
        }
        heard
    }
}
