//! Finds the proxy sessions that have been idle for too long.
//!
//! Group time can jump when a clock is set or the next leader's clock is ahead. Durations are therefore
//! measured by this process's monotonic clock, and only since this replica became leader.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use crate::group::store::sessions::Sessions;

/// The most idle sessions that one tick drops.
const SESSIONS_PER_TICK: usize = 1000;

/// The number of samples of group time that are kept for one period.
const SAMPLES: u32 = 16;

/// The samples of group time, taken by the monotonic clock, that show which sessions were idle for a whole
/// period.
pub(super) struct IdleSessions {
    /// The group time before which all idle sessions have already been dropped, in milliseconds.
    cleared_ms: u64,
    period: Duration,
    samples: VecDeque<(Instant, u64)>,
}

impl IdleSessions {
    pub fn new(period: Duration) -> Self {
        Self { cleared_ms: 0, period, samples: VecDeque::new() }
    }

    /// Records the current group time. Returns the group time of one period ago or slightly earlier, or
    /// `None` if no sample is that old.
    fn sample(&mut self, now: Instant, time_ms: u64) -> Option<u64> {
        let since = |at: Instant| now.saturating_duration_since(at);
        if self.samples.back().is_none_or(|(at, _)| since(*at) >= self.period / SAMPLES) {
            self.samples.push_back((now, time_ms));
        }
        while self.samples.get(1).is_some_and(|(at, _)| since(*at) >= self.period) {
            self.samples.pop_front();
        }
        self.samples.front().filter(|(at, _)| since(*at) >= self.period).map(|(_, time_ms)| *time_ms)
    }

    /// Returns the next sessions that have been idle for too long at the group time `time_ms`. If a session is
    /// dropped too early, a retried batch may be executed twice.
    pub fn due(&mut self, sessions: &Sessions, time_ms: u64) -> Vec<u64> {
        let horizon = self.sample(Instant::now(), time_ms).filter(|&horizon| horizon > self.cleared_ms);
        let Some(horizon) = horizon else { return Vec::new() };
        let idle: Vec<u64> = sessions.idle_since(horizon).take(SESSIONS_PER_TICK).collect();
        if idle.len() < SESSIONS_PER_TICK {
            self.cleared_ms = horizon;
        }
        idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(160);

    #[test]
    fn a_jump_of_group_time_does_not_count_as_idle_time() {
        let (mut sessions, begin) = (IdleSessions::new(PERIOD), Instant::now());
        let leap = 1_000_000;
        for second in 0..160 {
            let time_ms = if second < 80 { second } else { second + leap };
            assert_eq!(sessions.sample(begin + Duration::from_secs(second), time_ms), None);
        }
        assert_eq!(sessions.sample(begin + PERIOD, 160 + leap), Some(0));
        assert_eq!(sessions.sample(begin + PERIOD + Duration::from_secs(79), 239 + leap), Some(70));
        assert_eq!(sessions.sample(begin + PERIOD + Duration::from_secs(80), 240 + leap), Some(80 + leap));
        assert!(sessions.samples.len() <= SAMPLES as usize + 2);
    }

    #[test]
    fn the_last_sample_is_used_after_a_long_gap() {
        let (mut sessions, begin) = (IdleSessions::new(PERIOD), Instant::now());
        sessions.sample(begin, 1);
        assert_eq!(sessions.sample(begin + 10 * PERIOD, 2), Some(1));
    }
}
