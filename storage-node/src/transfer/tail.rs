//! The format of a tail in the archive: consecutive entries of one group's log.
//!
//! ```text
//! tail := ( term:u64le  index:u64le  len:varint effects )*         no effects: a blank or membership entry
//! ```

use bytes::{Buf as _, Bytes};
use commands::wire::{put_bytes, take_bytes};
use raft_rocks::{Entry, EntryPayload};

/// One entry of a tail.
pub struct TailEntry {
    pub term: u64,
    pub index: u64,
    /// The encoded effects, as in the log; empty if the entry has none.
    pub effects: Bytes,
}

/// Appends a log entry to a tail.
pub fn put_entry(tail: &mut Vec<u8>, entry: &Entry) {
    tail.extend_from_slice(&entry.log_id.committed_leader_id().term.to_le_bytes());
    tail.extend_from_slice(&entry.log_id.index.to_le_bytes());
    match &entry.payload {
        EntryPayload::Normal(payload) => put_bytes(tail, &payload.0),
        EntryPayload::Blank | EntryPayload::Membership(_) => put_bytes(tail, &[]),
    }
}

/// Removes the first entry from a tail. Returns `None` if the bytes do not begin with a whole entry.
pub fn take_entry(tail: &mut Bytes) -> Option<TailEntry> {
    let mut rest = &tail[..];
    let term = rest.try_get_u64_le().ok()?;
    let index = rest.try_get_u64_le().ok()?;
    let effects = tail.slice_ref(take_bytes(&mut rest).ok()?);
    tail.advance(tail.len() - rest.len());
    Some(TailEntry { term, index, effects })
}
