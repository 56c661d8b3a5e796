//! The free disk space of a storage node, shared by all its groups.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time for which a disk counts as short of space after a write did not fit.
const SHORT_FOR: Duration = Duration::from_secs(10);

/// The number of bytes that may still be written to the disk. At 0, commands that need more space are
/// refused.
pub struct DiskSpace {
    bytes: AtomicU64,
    /// The bytes that are left in the log if no further segment fits on the disk, and otherwise `u64::MAX`.
    last_room: AtomicU64,
    /// The latest shortage, which evaluators note and the node's disk guard reads.
    shortage: Mutex<Option<Shortage>>,
    /// The last reading of the node's disk guard.
    pub usage: Mutex<DiskUsage>,
}

/// The bytes that a node's databases and log take, and the free and total bytes of their file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskUsage {
    pub used: u64,
    pub free: u64,
    pub total: u64,
}

/// A period in which writes did not fit on the disk.
#[derive(Clone, Copy)]
struct Shortage {
    since: Instant,
    /// The time of the last write that did not fit, and the bytes that it needed.
    last: (Instant, u64),
}

impl Default for DiskSpace {
    fn default() -> Self {
        Self {
            bytes: AtomicU64::new(u64::MAX),
            last_room: AtomicU64::new(u64::MAX),
            shortage: Mutex::default(),
            usage: Mutex::default(),
        }
    }
}

impl DiskSpace {
    /// Sets the free bytes. Returns true if the disk has just become full, or has just stopped being full.
    pub fn set(&self, bytes: u64) -> bool {
        (self.bytes.swap(bytes, Relaxed) == 0) != (bytes == 0)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub fn set_last_room(&self, bytes: Option<u64>) {
        self.last_room.store(bytes.unwrap_or(u64::MAX), Relaxed);
    }

    /// Returns the bytes that are left in the log, if no further segment fits on the disk.
    pub fn last_room(&self) -> Option<u64> {
        Some(self.last_room.load(Relaxed)).filter(|&bytes| bytes < u64::MAX)
    }

    pub fn is_used_up(&self) -> bool {
        self.bytes() == 0
    }

    /// Records that a write needs more than the free bytes. Returns the time since the shortage began.
    pub fn note_shortage(&self, needed_bytes: u64) -> Duration {
        let now = Instant::now();
        let since = self.current_shortage().map_or(now, |shortage| shortage.since);
        *self.shortage.lock() = Some(Shortage { since, last: (now, needed_bytes) });
        now - since
    }

    /// Returns true if a recent write did not fit and still would not, even if some bytes are free.
    pub fn is_short(&self) -> bool {
        self.current_shortage().is_some()
    }

    fn current_shortage(&self) -> Option<Shortage> {
        let shortage = *self.shortage.lock();
        shortage
            .filter(|&Shortage { last: (at, needed), .. }| at.elapsed() < SHORT_FOR && self.bytes() <= needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_shortage_ends_with_enough_space_or_after_a_quiet_time() {
        let (disk, second) = (DiskSpace::default(), Duration::from_secs(1));
        disk.set(100);
        assert!(!disk.is_short());
        assert_eq!(disk.note_shortage(200), Duration::ZERO);
        tokio::time::advance(second).await;
        assert_eq!((disk.note_shortage(200), disk.is_short()), (second, true));
        disk.set(201);
        assert!(!disk.is_short());
        assert_eq!(disk.note_shortage(300), Duration::ZERO);
        tokio::time::advance(SHORT_FOR).await;
        assert!(!disk.is_short());
    }
}
