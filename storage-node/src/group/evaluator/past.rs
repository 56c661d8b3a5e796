//! The recent history of group time, for measuring how long a session has been idle.
//!
//! Group time can jump when a clock is set or the next leader's clock is ahead. Durations are therefore
//! measured by this process's monotonic clock, and only since this replica became leader.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// The number of samples of group time that are kept for one period.
const MOMENTS: u32 = 16;

/// Samples of group time over the last period, taken by the monotonic clock.
pub(super) struct Past {
    /// The group time before which all idle sessions have already been dropped, in milliseconds.
    pub cleared_ms: u64,
    length: Duration,
    moments: VecDeque<(Instant, u64)>,
}

impl Past {
    pub fn new(length: Duration) -> Self {
        Self { cleared_ms: 0, length, moments: VecDeque::new() }
    }

    /// Records the current group time. Returns the group time of one period ago or slightly earlier, or
    /// `None` if no sample is that old.
    pub fn pass(&mut self, now: Instant, time_ms: u64) -> Option<u64> {
        let since = |at: Instant| now.saturating_duration_since(at);
        if self.moments.back().is_none_or(|(at, _)| since(*at) >= self.length / MOMENTS) {
            self.moments.push_back((now, time_ms));
        }
        while self.moments.get(1).is_some_and(|(at, _)| since(*at) >= self.length) {
            self.moments.pop_front();
        }
        self.moments.front().filter(|(at, _)| since(*at) >= self.length).map(|(_, time_ms)| *time_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_secs(160);

    #[test]
    fn a_leap_of_time_is_not_what_has_passed() {
        let (mut past, begin) = (Past::new(LENGTH), Instant::now());
        let leap = 1_000_000;
        for second in 0..160 {
            let time_ms = if second < 80 { second } else { second + leap };
            assert_eq!(past.pass(begin + Duration::from_secs(second), time_ms), None);
        }
        assert_eq!(past.pass(begin + LENGTH, 160 + leap), Some(0));
        assert_eq!(past.pass(begin + LENGTH + Duration::from_secs(79), 239 + leap), Some(70));
        assert_eq!(past.pass(begin + LENGTH + Duration::from_secs(80), 240 + leap), Some(80 + leap));
        assert!(past.moments.len() <= MOMENTS as usize + 2);
    }

    #[test]
    fn who_noted_nothing_for_long_knows_what_was_then() {
        let (mut past, begin) = (Past::new(LENGTH), Instant::now());
        past.pass(begin, 1);
        assert_eq!(past.pass(begin + 10 * LENGTH, 2), Some(1));
    }
}
