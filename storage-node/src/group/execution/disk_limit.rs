//! Refuses writes that the disk has no space for.

use commands::{Spec, flags::flag, wire::WireCommand};
use raft_rocks::QuorumRoom;

use crate::group::view::Pending;

/// The free disk space, in bytes, from which on every command fits and none is checked.
const AMPLE_DISK_BYTES: u64 = 4 << 30;

/// The entry size, in bytes, that is allowed even on a full disk, so that clients can still delete keys. A
/// part of the disk is reserved for this.
const RESERVED_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 32 << 20 };
/// The bytes that are kept for what an entry has besides writes and replies.
pub const HEADER_BYTES: u64 = 4 << 10;

/// Returns the disk space, in bytes, that an entry needs. It is written twice: to the log, and later to RocksDB.
pub fn disk_bytes(entry_bytes: usize) -> u64 {
    2 * entry_bytes as u64
}

/// The room for writes when the current time slice of a batch began.
#[derive(Clone, Copy)]
pub struct DiskLimit {
    /// The free bytes on the disks of this node and of a majority.
    free: u64,
    /// The size of the largest entry that their logs take.
    log_bytes: u64,
}

impl DiskLimit {
    pub fn new(own_free: u64, room: QuorumRoom) -> Self {
        let free = if room.is_last { 0 } else { own_free.min(room.bytes.saturating_mul(2)) };
        Self { free, log_bytes: room.bytes.saturating_sub(HEADER_BYTES).max(1) }
    }

    /// Returns true if there is so little space that writes must be checked against it.
    pub fn is_tight(self) -> bool {
        self.free < AMPLE_DISK_BYTES
    }

    pub fn is_full(self) -> bool {
        self.free == 0
    }

    /// Returns the size, in bytes, of the largest entry that fits on the disk, or 0 for no limit.
    pub fn entry_bytes(self) -> usize {
        if self.is_tight() { (self.free / 2).max(RESERVED_BYTES).min(self.log_bytes) as usize } else { 0 }
    }

    /// Returns true if the disk has no space even for the arguments of a write command, in addition to the
    /// `pending` entry. The size of the command's actual writes is checked after it has run.
    pub fn refuses(self, spec: &Spec, command: &WireCommand<'_>, pending: &Pending) -> bool {
        self.is_tight() && spec.is_write() && spec.flags.has(flag::DENYOOM) && {
            let bytes = pending.len() + command.args.iter().map(|arg| arg.len()).sum::<usize>();
            self.free <= disk_bytes(bytes)
        }
    }
}
