//! Refuses writes that the disk has no space for.

use commands::{Spec, flags::flag, wire::WireCommand};

use crate::group::view::Pending;

/// The free disk space, in bytes, from which on every command fits and none is checked.
const AMPLE_DISK_BYTES: u64 = 4 << 30;

/// The entry size, in bytes, that is allowed even on a full disk, so that clients can still delete keys. A
/// part of the disk is reserved for this.
const RESERVED_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// Returns the disk space, in bytes, that an entry needs. It is written twice: to the log, and later to RocksDB.
pub fn disk_bytes(entry_bytes: usize) -> u64 {
    2 * entry_bytes as u64
}

/// The free disk space, in bytes, when the current time slice of a batch began.
#[derive(Clone, Copy)]
pub struct DiskLimit(pub u64);

impl DiskLimit {
    /// Returns true if there is so little space that writes must be checked against it.
    pub fn is_tight(self) -> bool {
        self.0 < AMPLE_DISK_BYTES
    }

    pub fn is_full(self) -> bool {
        self.0 == 0
    }

    /// Returns the size, in bytes, of the largest entry that fits on the disk, or 0 for no limit.
    pub fn entry_bytes(self) -> usize {
        if self.is_tight() { (self.0 / 2).max(RESERVED_BYTES) as usize } else { 0 }
    }

    /// Returns true if the disk has no space even for the arguments of a write command, in addition to the
    /// `pending` entry. The size of the command's actual writes is checked after it has run.
    pub fn refuses(self, spec: &Spec, command: &WireCommand<'_>, pending: &Pending) -> bool {
        self.is_tight() && spec.is_write() && spec.flags.has(flag::DENYOOM) && {
            let bytes = pending.len() + command.args.iter().map(|arg| arg.len()).sum::<usize>();
            self.0 <= disk_bytes(bytes)
        }
    }
}
