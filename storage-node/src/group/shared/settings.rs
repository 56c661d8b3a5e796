//! The node's options in the form in which a replica uses them.

use std::{path::PathBuf, time::Duration};

use daemon::memory::Budget;
use planted::Planted;

use crate::options::{Durability, Options, Reads};

/// The room in an entry for the batches before the one that reaches its limit.
const OTHER_BATCHES_BYTES: usize = 12 << 20;
/// The bytes of a job's slice for each unit of `short_work`, and their limit. A piece of a reply must fit into one chunk.
const SLICE_BYTES_PER_UNIT: u64 = 64;
const SLICE_BYTES_MAX: u64 = 1 << 20;
/// The units of work that writing a returned record counts as.
const UNITS_PER_RECORD: u64 = 8;

/// The settings of a replica, which do not change while it runs.
pub struct Settings {
    pub reads: Reads,
    /// True if an entry counts as written only after the log is synced to disk.
    pub durable: bool,
    /// The time after a quorum's acknowledgement during which the leader answers reads without asking the
    /// quorum again.
    pub lease: Duration,
    /// The time without a frame from the leader's node after which a follower no longer names it to proxies.
    pub leader_silence: Duration,
    /// The time without a batch after which a session is dropped.
    pub session_idle: Duration,
    /// The most processor time that a script may use.
    pub script_limit: Duration,
    /// The most memory, in bytes, that one command may allocate.
    pub command_bytes: u64,
    /// The most bytes of writes and replies in an entry, up to the end of a batch.
    pub batch_bytes: usize,
    /// The units of work after which a command is long, however little time it has taken.
    pub short_work: u64,
    /// The bytes that a job adds to one entry.
    pub slice_bytes: usize,
    /// The directory in which long replies are spooled.
    pub spool_dir: PathBuf,
    pub planted: Planted,
}

impl Settings {
    pub fn new(options: &Options, planted: Planted) -> Self {
        let budget = Budget::of_process();
        let command_bytes =
            Some(options.command_memory_bytes).filter(|&bytes| bytes > 0).unwrap_or(budget.command);
        // An entry is held as often as a request is, on its way to the disk.
        let written_bytes = budget.request.min(command_bytes).max(command_bytes / 2);
        Self {
            reads: options.reads,
            durable: options.durability == Durability::Fsync,
            lease: options.lease(),
            leader_silence: 3 * options.timings().heartbeat,
            session_idle: Duration::from_secs(options.session_idle_s),
            script_limit: Duration::from_millis(options.script_limit_ms),
            command_bytes: command_bytes as u64,
            batch_bytes: written_bytes.saturating_add(OTHER_BATCHES_BYTES),
            short_work: options.short_work,
            spool_dir: options.data_dir.clone(),
            slice_bytes: options.short_work.saturating_mul(SLICE_BYTES_PER_UNIT).clamp(1, SLICE_BYTES_MAX)
                as usize,
            planted,
        }
    }

    /// Returns the most records of a return that are written in one step.
    pub fn slice_records(&self) -> usize {
        (self.short_work / UNITS_PER_RECORD).max(1) as usize
    }
}
