//! The free disk space of a storage node, shared by all its groups.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The number of bytes that may still be written to the disk. At 0, commands that need more space are
/// refused.
pub struct DiskSpace(AtomicU64);

impl Default for DiskSpace {
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl DiskSpace {
    /// Sets the free bytes. Returns true if the disk has just become full, or has just stopped being full.
    pub fn set(&self, bytes: u64) -> bool {
        (self.0.swap(bytes, Relaxed) == 0) != (bytes == 0)
    }

    pub fn bytes(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub fn is_used_up(&self) -> bool {
        self.bytes() == 0
    }
}
