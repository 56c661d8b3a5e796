//! Detects followers that lag so far that they should get a snapshot instead of keeping the log from being
//! purged.

use std::sync::atomic::{AtomicU64, Ordering};

/// The last two purge positions of one group, which define how far a follower may lag.
#[derive(Default)]
pub(crate) struct LagLimit {
    /// The log index up to which the latest purge was requested.
    purging: AtomicU64,
    /// The log index up to which the previous purge was requested.
    purged_before: AtomicU64,
}

impl LagLimit {
    /// Records a request to purge the log up to the index `upto`.
    pub fn purge(&self, upto: u64) {
        let before = self.purging.swap(upto, Ordering::Relaxed);
        self.purged_before.store(before, Ordering::Relaxed);
    }

    /// Returns true if a follower whose log ends at `last` still lacks entries of the purge before the latest
    /// one.
    pub(super) fn is_behind(&self, last: u64) -> bool {
        last < self.purged_before.load(Ordering::Relaxed)
    }
}
