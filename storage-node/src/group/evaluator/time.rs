//! Group time: the leader's clock, corrected to agree with the majority of nodes, and normally never behind
//! any earlier entry.
//!
//! If the clock is slightly behind group time, because it was set back or the previous leader's was ahead,
//! group time runs 10 % slower until the clock catches up. If it stood still instead, no key would expire in
//! the meantime.
//!
//! If group time is far ahead, a wrong clock has advanced it. A log entry then sets it back on every replica;
//! otherwise keys would expire early until the correct clock had caught up.

use tokio::time::Instant;

use super::{Evaluator, idle_sessions::IdleSessions};

/// The most milliseconds by which group time may be ahead of the clock before it counts as wrong. Two clocks
/// that both agree with the majority can be almost this far apart.
pub(super) const AHEAD_MAX_MS: u64 = 4_000;

/// The leader's group time.
pub(super) struct GroupTime {
    /// The group time of the current evaluation, in milliseconds.
    now_ms: u64,
    /// The group time, in milliseconds, at the instant `base_at`, from which it runs on while the clock is
    /// behind.
    base_ms: u64,
    base_at: Instant,
}

impl GroupTime {
    pub fn new(ms: u64, at: Instant) -> Self {
        Self { now_ms: ms, base_ms: ms, base_at: at }
    }

    /// Returns the group time, in milliseconds, as of the last advance.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Makes group time at least `ms`, which another group has reached.
    pub fn raise_to(&mut self, ms: u64) {
        if ms > self.now_ms {
            *self = Self::new(ms, Instant::now());
        }
    }

    /// Advances group time and returns it: the clock's time, or a later one while the clock is behind.
    fn advance(&mut self, clock_ms: u64, now: Instant) -> u64 {
        let passed_ms = now.saturating_duration_since(self.base_at).as_millis() as u64;
        self.now_ms = self.base_ms + passed_ms - passed_ms / 10;
        if clock_ms > self.now_ms {
            *self = Self::new(clock_ms, now);
        }
        self.now_ms
    }
}

impl Evaluator {
    /// Advances group time from the clock. Called only between two evaluations.
    pub(super) fn advance_time(&mut self) {
        let shared = &self.shared;
        let now = Instant::now();
        let (clock_ms, latest_ms) = shared.node.health.now_and_latest_ms();
        self.executor.latest_ms = latest_ms;
        let ahead_ms = self.time.advance(clock_ms, now) - clock_ms;
        if ahead_ms > AHEAD_MAX_MS {
            tracing::warn!(
                group = shared.group.0,
                ahead_ms,
                "setting group time back, because a wrong clock had advanced it"
            );
            self.set_time_back(clock_ms, now);
        }
        self.pending.follow_time(self.time.now_ms());
    }

    /// Sets group time back to `ms`, also for the effects already in the pending entry.
    ///
    /// A key that looked expired under the wrong time can reappear if it was not deleted yet, and one entry
    /// deletes only a limited number of keys. The alternative would be to expire all other keys early. Client
    /// caches are therefore invalidated, and blocked commands are refused so that they are retried.
    fn set_time_back(&mut self, ms: u64, now: Instant) {
        self.time = GroupTime::new(ms, now);
        self.pending.effects().set_time();
        self.invalidate_everything();
        // Reset the idle times of sessions and keys, which were recorded in the wrong group time.
        self.idle_sessions = IdleSessions::new(self.shared.settings.session_idle);
        self.pending.usage().clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn group_time_slows_down_until_a_clock_that_was_set_back_catches_up() {
        const AHEAD: u64 = 1_800;
        let begin = Instant::now();
        let (mut time, mut last) = (GroupTime::new(0, begin), 0);
        // The clock is ahead at first and then correct; it is read every 7 ms.
        for passed in (0..4_000).map(|step| 7 * step) {
            let clock = 1_000_000 + passed + if passed < 3_500 { AHEAD } else { 0 };
            let now = time.advance(clock, begin + Duration::from_millis(passed));
            assert!(now >= last && now >= clock, "{last}, then {now} where the clock says {clock}");
            last = now;
            let ahead = (AHEAD + 350).saturating_sub(passed / 10).min(AHEAD);
            let expected = if passed < 3_500 { clock } else { clock + ahead };
            assert!(now.abs_diff(expected) < 20, "{now} instead of {expected}");
        }
        assert_eq!(last, 1_000_000 + 7 * 3_999, "the clock has caught up");
    }
}
