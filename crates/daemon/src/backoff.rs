//! Exponential backoff with an upper limit and optional jitter.

use std::time::Duration;

/// The shortest and the longest delay of a backoff, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct DelayRange {
    pub first_ms: u64,
    pub max_ms: u64,
}

/// Counts consecutive failures, and computes a retry delay that doubles with each of them.
#[derive(Debug, Clone)]
pub struct Backoff {
    range: DelayRange,
    failures: u32,
}

impl Backoff {
    pub fn new(range: DelayRange) -> Self {
        Self { range, failures: 0 }
    }

    /// Returns the number of failures since the last reset.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Records a success, so that the next delay is the shortest one again.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// Records a failure, and returns the delay before the next attempt in milliseconds.
    pub fn next_delay_ms(&mut self) -> u64 {
        let factor = 2u64.saturating_pow(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.range.first_ms.saturating_mul(factor).min(self.range.max_ms)
    }

    /// Records a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        Duration::from_millis(self.next_delay_ms())
    }

    /// Records a failure, and returns a number of milliseconds between half of the next delay and all of it, chosen
    /// by `random`. The jitter keeps many callers from retrying at a new leader all at once.
    pub fn next_jittered_ms(&mut self, random: u64) -> u64 {
        let half_ms = self.next_delay_ms() / 2;
        half_ms + random % (half_ms + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: DelayRange = DelayRange { first_ms: 2, max_ms: 100 };

    #[test]
    fn delays_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::new(RANGE);
        assert_eq!([(); 8].map(|()| backoff.next_delay_ms()), [2, 4, 8, 16, 32, 64, 100, 100]);
        backoff.reset();
        assert_eq!((backoff.next_delay_ms(), backoff.failures()), (2, 1));
    }

    #[test]
    fn jittered_delays_grow_and_are_bounded() {
        let mut backoff = Backoff::new(RANGE);
        for attempt in 1..100 {
            let delay = backoff.next_jittered_ms(attempt * 7919);
            assert!((1..=RANGE.max_ms).contains(&delay), "attempt {attempt}: {delay}");
        }
        assert!(backoff.next_jittered_ms(0) >= RANGE.max_ms / 2);
        backoff.reset();
        assert!(backoff.next_jittered_ms(u64::MAX) <= RANGE.first_ms);
    }
}
