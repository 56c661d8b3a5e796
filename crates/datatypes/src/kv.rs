//! The storage interface of the data types: an ordered map from byte keys to byte values, with key counts.
//!
//! The in-memory store of the tests implements the interface, and so does the storage node's view of
//! committed state plus uncommitted writes. If a command returns an error, the owner of the store discards
//! the command's writes.
//!
//! The interface is only storage. It knows nothing of groups or Raft, and everything else that a command
//! reports or asks for is in [`crate::view`].

use std::error::Error;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use smallvec::SmallVec;
use topology::{Format, SLOT_COUNT, Slot, SlotSet};

use crate::{DatabaseMap, key::Parts};

/// The reason why a read from the store failed. The command fails and changes nothing.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Stored data could not be decoded. Contains the name of the kind of data.
    #[error("corrupt {0}")]
    Corrupt(&'static str),
    /// The command exceeded its memory or write limit, so the store refuses further reads.
    #[error("the command takes or writes too much")]
    LimitExceeded,
    /// The data is on the disk or in another group, and the caller must not wait for it.
    #[error("the data is not in memory")]
    NotCached,
    /// The storage engine failed, for example with an I/O error.
    #[error("{0}")]
    Engine(#[source] Box<dyn Error + Send + Sync>),
}

/// The callback of a scan, called with the key and value of each pair. Returns `Break` to stop the scan.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Read access to an ordered key-value store.
pub trait Kv {
    /// Returns the value stored under `key`.
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Returns the head record stored under `head`, or only its [outline](crate::Record::outline) if the rest would have to
    /// be fetched from another group.
    fn get_outline(&mut self, head: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.get(head)
    }

    /// Visits the key-value pairs with `from <= key < to` in ascending key order until `visit` breaks.
    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Visits the key-value pairs with `from <= key < to` in descending key order until `visit` breaks.
    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Returns the exact number of keys in database `db`, including expired keys that are not yet deleted.
    /// Pass [`crate::database::expiring_of`] to count only keys that have an expiry.
    fn key_count(&self, db: u8) -> u64;

    /// Returns the number of keys of database `db` in each slot, indexed by slot number, or `None` if the
    /// store has not counted its slots yet.
    fn key_counts(&self, db: u8) -> Option<Vec<u32>> {
        self.key_counts_in(db, 0..SLOT_COUNT)
    }

    /// Returns these numbers for a range of slots, beginning with its first.
    fn key_counts_in(&self, db: u8, slots: Range<u16>) -> Option<Vec<u32>>;

    /// Returns the numbers under which the databases are stored. All other methods take those numbers.
    fn databases(&self) -> DatabaseMap<'_> {
        DatabaseMap::default()
    }

    /// Returns these numbers for one slot. They differ only in a store that joins several groups.
    fn databases_in(&self, _slot: Slot) -> DatabaseMap<'_> {
        self.databases()
    }

    /// Returns the slots whose records are stored and counted but not served, because they are
    /// [moving](crate::moving). Nothing but the move may show or change them.
    fn hidden_slots(&self) -> Option<&SlotSet> {
        None
    }

    /// Returns true if the key with this head record must neither expire nor be evicted now: it is hidden or lent.
    fn is_withheld(&self, head: &[u8]) -> bool {
        self.hidden_slots().is_some_and(|hidden| hidden.contains(crate::key::slot_of_head(head)))
    }

    /// Returns true if the key with this head record is borrowed from another group.
    fn is_borrowed(&self, _head: &[u8]) -> bool {
        false
    }
}

/// A change of whole databases, by the numbers that clients select.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WideChange {
    FlushAll,
    Flush(u8),
    Swap(u8, u8),
    /// The new record with the definitions of the search indexes.
    Catalog(Bytes),
}

/// A range of a value, and the bytes that replace it.
#[derive(Debug, Clone)]
pub struct Splice {
    pub range: Range<usize>,
    pub bytes: SmallVec<u8, 16>,
}

/// Returns the length that a value of `len` bytes has after these splices.
pub fn spliced_len(len: usize, splices: &[Splice]) -> usize {
    splices.iter().fold(len, |len, splice| len + splice.bytes.len() - splice.range.len())
}

/// Passes the bytes that take the place of `old[within]` to `append`, piece by piece. The range covers all splices.
#[inline]
pub fn append_spliced(old: &[u8], within: Range<usize>, splices: &[Splice], mut append: impl FnMut(&[u8])) {
    let mut copied = within.start;
    for Splice { range, bytes } in splices {
        append(&old[copied..range.start]);
        append(bytes);
        copied = range.end;
    }
    append(&old[copied..within.end]);
}

/// Returns `value` with these splices, whose ranges are disjoint and ascending. It is copied only if it is shared.
pub fn spliced(value: Bytes, splices: &[Splice]) -> Bytes {
    let added: usize = splices.iter().map(|it| it.bytes.len().saturating_sub(it.range.len())).sum();
    let mut new = Vec::new();
    if value.is_unique() {
        new = value.into();
        new.reserve_exact(added);
    } else {
        new.reserve_exact(value.len() + added);
        new.extend_from_slice(&value);
    }
    for Splice { range, bytes } in splices.iter().rev() {
        if range.len() == bytes.len() {
            new[range.clone()].copy_from_slice(bytes);
        } else {
            new.splice(range.clone(), bytes.iter().copied());
        }
    }
    new.into()
}

/// Read and write access to an ordered key-value store. Later reads see the writes.
pub trait KvMut: Kv {
    /// Stores `value` under `key`.
    fn put(&mut self, key: Bytes, value: Bytes);

    /// Stores a value that was made by editing the one under `key`. A replicated store then logs only the difference.
    fn amend(&mut self, key: Bytes, value: Bytes) {
        self.put(key, value);
    }

    /// Stores the result of [`spliced`] for `old`, which is the value under `key`. A replicated store avoids copying it.
    fn splice(&mut self, key: Bytes, old: Bytes, splices: &[Splice]) {
        self.amend(key, spliced(old, splices));
    }

    /// Returns `bytes` as a value to store. A store that has them in the buffer of a request shares that buffer.
    fn share(&self, bytes: &[u8]) -> Bytes {
        Bytes::copy_from_slice(bytes)
    }

    /// Deletes `key`. Deleting a missing key is not an error.
    fn delete(&mut self, key: Bytes);

    /// Tells the store the length of the value that `key` has, or that it has none, just before the key is written.
    /// That saves a store which counts its bytes a lookup.
    fn note_length(&mut self, _key: &[u8], _length: Option<usize>) {}

    /// Tells the store that the command is about to fill this empty range, which no head record names yet.
    fn begin_collection(&mut self, _parts: Parts) {}

    /// Deletes every key-value pair with `from <= key < to`.
    fn delete_range(&mut self, from: Bytes, to: Bytes);

    /// Adds `delta` to the key count of `db` in `slot`. Pass [`crate::database::expiring_of`] to change the
    /// count of keys that have an expiry.
    fn add_key_count(&mut self, slot: Slot, db: u8, delta: i64);

    /// Sets the key count of `db` to zero in the inclusive range `slots`, where the counts totalled
    /// `removed`.
    fn clear_key_count(&mut self, slots: (u16, u16), db: u8, removed: u64);

    /// Exchanges the stored numbers of two of the clients' databases. Returns false if the store cannot do that now.
    fn swap_numbers(&mut self, _a: u8, _b: u8) -> bool {
        false
    }

    /// Makes a change to the keys of all other groups, if the command covers them. After a flush or swap, the command sees
    /// only the store's own keys. It then makes the change to those.
    fn change_borrowed(&mut self, _change: WideChange) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the newest format in which values may be written.
    fn format(&self) -> Format {
        Format::NEWEST
    }
}

/// A store with nested savepoints, so that a command inside a script can fail and be undone while the
/// script's earlier writes stay. Each savepoint is released or rolled back exactly once, the most recent
/// first.
pub trait Savepoints: KvMut {
    /// Creates a savepoint at the current state.
    fn savepoint(&mut self);

    /// Releases the most recent savepoint and keeps the writes made since then.
    fn release(&mut self);

    /// Undoes the writes made since the most recent savepoint, and releases the savepoint.
    fn roll_back(&mut self);

    /// Returns true if the writes since the most recent savepoint exceeded the size limit. Some of the writes
    /// were then dropped, and the caller must roll back.
    fn is_overfull(&self) -> bool {
        false
    }

    /// Returns the command's memory limit in bytes, if that is why the store is overfull.
    fn exceeded_memory(&self) -> Option<u64> {
        None
    }

    /// Returns true if the next command may wait for records that the store has to fetch.
    fn prepare_wait(&mut self) -> bool {
        false
    }

    /// Returns true if the command since a successful `prepare_wait` has lacked records that are now on their way. The caller
    /// must then roll it back, and repeat it later.
    fn begin_wait(&mut self) -> bool {
        false
    }

    /// Shows the store the strings in the reply of a command that was allowed to wait. Later keys may be derived from them.
    fn note_strings(&mut self, _strings: &mut dyn Iterator<Item = &[u8]>) {}
}
