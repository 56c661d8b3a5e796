//! The number of threads that a part of the process may keep busy, and the load of one thread (ADR 59).

use std::{num::NonZero, time::Duration};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use crate::memory::Budget;

/// The most threads that a proxy or a storage node uses without being told to.
const THREADS_MAX: usize = 8;
/// The bytes of the memory budget that each of these threads needs.
const BYTES_PER_THREAD: usize = 1 << 30;

/// Returns the number of cores that the process may use, within its container's limits and its memory.
pub(crate) fn usable() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    cores.min(Budget::of_process().total / BYTES_PER_THREAD).clamp(1, THREADS_MAX)
}

/// Returns the processor time that the calling thread has used.
pub fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Turns a growing time into the share of a core that it has taken between two readings.
pub struct LoadMeter {
    used: Duration,
    read_at: Instant,
}

impl LoadMeter {
    pub fn new(used: Duration) -> Self {
        Self { used, read_at: Instant::now() }
    }

    /// Returns the percentage of the time since the last reading by which `used` has grown.
    pub fn percent(&mut self, used: Duration) -> u32 {
        let last = std::mem::replace(self, Self::new(used));
        let passed = (self.read_at - last.read_at).as_micros().max(1);
        (used.saturating_sub(last.used).as_micros() * 100 / passed).min(100) as u32
    }
}
