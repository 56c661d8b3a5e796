//! The storage interface that commands run against: an ordered map from byte keys to byte values.
//!
//! The in-memory store of the tests implements the interface, and so does the storage node's view of
//! committed state plus uncommitted writes. If a command returns an error, the owner of the view discards the
//! command's writes.
//!
//! The interface knows nothing of groups or Raft, so a view could span several groups.

use std::ops::ControlFlow;

use bytes::Bytes;
use topology::{Slot, SlotSet};

use crate::event::Event;

/// The number of databases that a client can SELECT.
pub const DATABASES: u8 = 16;

/// A flag in a database number that selects the hidden database which stores the shards of the namespaces.
/// Commands over all keys of a database (KEYS, SCAN, DBSIZE) do not see that hidden database.
pub const SHARDS: u8 = 0x80;

/// A flag in a database number that selects the count of keys with an expiry instead of the count of all
/// keys.
pub const EXPIRING: u8 = 0x40;

/// Returns the number of every database, each followed by the number of its hidden shard database.
pub fn databases() -> impl Iterator<Item = u8> {
    (0..DATABASES).flat_map(|db| [db, db | SHARDS])
}

/// A read from the store failed or returned corrupt data. The command fails and changes nothing.
#[derive(Debug, thiserror::Error)]
#[error("storage error: {0}")]
pub struct StoreError(pub String);

/// The callback of a scan, called with the key and value of each pair. Returns `Break` to stop the scan.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Read access to an ordered key-value store.
pub trait Kv {
    /// Returns the value stored under `key`.
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits the key-value pairs with `from <= key < to` in ascending key order until `visit` breaks.
    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Visits the key-value pairs with `from <= key < to` in descending key order until `visit` breaks.
    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Hints that many scans within `from <= key < to` will follow, so the store may want to cache that
    /// range.
    fn expect_walk(&mut self, from: &[u8], to: &[u8]) -> Result<(), StoreError> {
        let _ = (from, to);
        Ok(())
    }

    /// Returns the exact number of keys in database `db`, including expired keys that are not yet deleted.
    /// With the [`EXPIRING`] flag, counts only keys that have an expiry.
    fn key_count(&self, db: u8) -> u64;

    /// Returns the number of keys of database `db` in each slot, indexed by slot number, or `None` if the
    /// store has not counted its slots yet.
    fn key_counts(&self, db: u8) -> Option<Vec<u32>>;

    /// Returns the slots that a database-wide command (such as KEYS or FLUSHDB) applies to.
    fn scope(&self) -> SlotSet {
        SlotSet::all()
    }

    /// Records a keyspace event. Subscribed clients are notified once the command's writes are committed.
    fn announce(&mut self, db: u8, key: &[u8], event: Event) {
        let _ = (db, key, event);
    }

    /// Records `now_ms` as the last access time of the key whose head record is stored under `head`.
    fn touch(&mut self, head: &[u8], now_ms: u64) {
        let _ = (head, now_ms);
    }

    /// Counts a read lookup of a key as a keyspace hit (`found`) or miss.
    fn looked_up(&mut self, found: bool) {
        let _ = found;
    }

    /// Reports that a read met an expired key or field, which stays in the store until its deletion is
    /// written.
    fn lapsed(&mut self) {}

    /// Returns the milliseconds since the last known access to the key whose head record is stored under
    /// `head`.
    fn idle_ms(&self, head: &[u8], now_ms: u64) -> u64 {
        let _ = (head, now_ms);
        0
    }

    /// Remembers that a SCAN resumes at `key`. The next SCAN call looks the key up by `number`, derived from
    /// the key.
    fn bookmark(&mut self, number: u64, key: &[u8]) {
        let _ = (number, key);
    }

    /// Returns the key at which a SCAN resumes, saved under `number`, unless the bookmark was evicted.
    fn bookmarked(&self, number: u64) -> Option<Bytes> {
        let _ = number;
        None
    }

    /// Returns true if keyspace events are being collected, so that callers can skip work needed only for
    /// events.
    fn announces(&self) -> bool {
        false
    }
}

/// Read and write access to an ordered key-value store. Later reads of the same view see the writes.
pub trait KvMut: Kv {
    /// Stores `value` under `key`.
    fn put(&mut self, key: Bytes, value: Bytes);

    /// Deletes `key`. Deleting a missing key is not an error.
    fn delete(&mut self, key: Bytes);

    /// Deletes every key-value pair with `from <= key < to`.
    fn delete_range(&mut self, from: Bytes, to: Bytes);

    /// Tells clients that WATCH a key that the key changed although its head record, stored under `head`, was
    /// not rewritten. A write of the head record itself needs no such call.
    fn modified(&mut self, head: &[u8]) {
        let _ = head;
    }

    /// Adds `delta` to the key count of `db` in `slot`. With the [`EXPIRING`] flag, changes the count of keys
    /// that have an expiry.
    fn add_key_count(&mut self, slot: Slot, db: u8, delta: i64);

    /// Sets the key count of `db` to zero in the slots `first..=last`, which held `removed` keys in total.
    /// With the [`EXPIRING`] flag, clears the count of keys that have an expiry.
    fn clear_key_count(&mut self, slots: (u16, u16), db: u8, removed: u64);

    /// Returns this view as a read-only store.
    fn as_kv(&mut self) -> &mut dyn Kv;
}

/// A store with nested savepoints, so that a command inside a script can fail and be undone while the
/// script's earlier writes stay. Each savepoint is kept or rolled back exactly once, the most recent first.
pub trait Savepoints: KvMut {
    /// Creates a savepoint at the current state.
    fn mark(&mut self);

    /// Releases the most recent savepoint and keeps the writes made since then.
    fn keep(&mut self);

    /// Undoes the writes made since the most recent savepoint, and releases the savepoint.
    fn roll_back(&mut self);

    /// Returns true if the writes since the most recent savepoint exceeded the size limit. Some of the writes
    /// were then dropped, and the caller must roll back.
    fn is_overfull(&self) -> bool {
        false
    }

    /// Returns this view as a plain writable store, without savepoints.
    fn as_kv_mut(&mut self) -> &mut dyn KvMut;
}
