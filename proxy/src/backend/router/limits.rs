//! The limits of a router, and their defaults.

use std::sync::{Arc, atomic::AtomicI64};

use daemon::memory::Budget;

use crate::routing::Routes;

/// The divisor of a shared `maxmemory` that gives the bytes of writes in flight to all groups, and the least for one group.
const IN_FLIGHT_DIVISOR: u64 = 32;
const IN_FLIGHT_BYTES_MIN: usize = 16 << 10;

/// The limits on the size, number and age of the commands and batches that one worker queues.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The maximum number of write batches in flight per group; further commands accumulate in larger
    /// batches. A leader delays its next log entry until the clients it just answered send again, and they do
    /// so one by one, so this limit must allow for most of them.
    pub write_batches_in_flight_max: usize,
    /// The maximum number of read-only batches in flight per group.
    pub read_batches_in_flight_max: usize,
    /// The maximum number of read-only batches in flight while the group reads from its disk.
    pub disk_batches_in_flight_max: usize,
    /// The size in bytes at which a batch accepts no further command.
    pub batch_bytes_max: usize,
    /// The size in bytes at which a message accepts no further batch.
    pub message_bytes_max: usize,
    /// The number of queued bytes at which the proxy stops reading from clients that already wait for
    /// replies.
    pub queued_bytes_congested: usize,
    /// The number of queued bytes at which new commands are refused.
    pub queued_bytes_max: usize,
    /// The time in milliseconds after which an unanswered command fails.
    pub deadline_ms: u64,
    /// The number of commands in ordered pipelines over several groups from which on they go in bundles; 0 for never.
    pub bundle_commands: usize,
    /// The latency in microseconds from which a command is reported as slow; negative disables the reports.
    pub late_us: Arc<AtomicI64>,
}

/// Returns the most bytes of writes in flight to a group, if several share a `maxmemory`. No allowance counts those bytes.
pub(super) fn write_bytes_max(routes: &Routes) -> Option<usize> {
    let share = (routes.shared_maxmemory()? / IN_FLIGHT_DIVISOR) as usize / routes.state.groups.len();
    Some(share.max(IN_FLIGHT_BYTES_MIN))
}

impl Limits {
    /// Returns `batch_bytes_max`, or less if the `maxmemory` of this topology needs that.
    pub(super) fn batch_bytes_max_for(&self, routes: &Routes) -> usize {
        write_bytes_max(routes).unwrap_or(usize::MAX).min(self.batch_bytes_max)
    }
}

impl Default for Limits {
    fn default() -> Self {
        let queue_bytes = Budget::of_process().queue;
        Self {
            write_batches_in_flight_max: 64,
            read_batches_in_flight_max: 4,
            disk_batches_in_flight_max: 128,
            batch_bytes_max: 1 << 20,
            message_bytes_max: 4 << 20,
            queued_bytes_congested: (queue_bytes / 4).min(64 << 20),
            queued_bytes_max: queue_bytes.min(256 << 20),
            deadline_ms: 10_000,
            bundle_commands: 0,
            late_us: Arc::new(AtomicI64::new(-1)),
        }
    }
}
