//! Approximate last access times of keys, for OBJECT IDLETIME.
//!
//! The times are kept in a fixed-size table indexed by the key's hash. Keys that collide look more recently
//! used than they are, never less. A leader knows only the accesses since it became leader.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;

/// The number of table cells, which take 256 KiB for each group that the node leads.
const CELLS: usize = 1 << 16;

/// A fixed-size table of the last access times of keys.
#[derive(Default)]
pub struct AccessTimes {
    /// The last access time of each cell, in whole seconds after `since_ms`; 0 if it was never accessed.
    /// Allocated at the first access.
    seconds: Box<[u32]>,
    since_ms: u64,
    hasher: RandomState,
}

impl AccessTimes {
    pub fn record(&mut self, key: &[u8], now_ms: u64) {
        if self.seconds.is_empty() {
            *self = Self { seconds: vec![0; CELLS].into(), since_ms: now_ms, hasher: self.hasher.clone() };
        }
        let (cell, second) = (self.cell(key), self.second(now_ms));
        self.seconds[cell] = second;
    }

    /// Returns the milliseconds since the key was last accessed, in whole seconds. The true idle time can be
    /// longer.
    pub fn idle_ms(&self, key: &[u8], now_ms: u64) -> u64 {
        let Some(&last) = self.seconds.get(self.cell(key)) else { return 0 };
        1000 * u64::from(self.second(now_ms).saturating_sub(last))
    }

    fn second(&self, now_ms: u64) -> u32 {
        (now_ms.saturating_sub(self.since_ms) / 1000).try_into().unwrap_or(u32::MAX)
    }

    fn cell(&self, key: &[u8]) -> usize {
        self.hasher.hash_one(key) as usize % CELLS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_counts_from_the_last_access_or_the_first_access_of_any_key() {
        let mut times = AccessTimes::default();
        assert_eq!(times.idle_ms(b"a", 5_000_000), 0);
        times.record(b"a", 1_000_000);
        times.record(b"b", 1_007_500);
        assert_eq!(times.idle_ms(b"a", 1_009_900), 9_000);
        assert_eq!(times.idle_ms(b"b", 1_009_900), 2_000);
        assert_eq!(times.idle_ms(b"never", 1_009_900), 9_000);
        times.record(b"a", 1_010_000);
        assert_eq!(times.idle_ms(b"a", 1_010_999), 0);
        assert_eq!(times.idle_ms(b"a", 900_000), 0, "a clock that goes back makes nothing old");
    }
}
