//! An in-memory store that counts reads and writes, so that this crate's tests can check the cost of an
//! operation.

use bytes::Bytes;
use topology::Slot;

use crate::kv::{Kv, KvMut, StoreError, Visit};
use crate::mem::MemKv;
use crate::view::{Accesses, Events, Journal, ScanContext, WriteRules};

#[derive(Default)]
pub(crate) struct Counting {
    pub kv: MemKv,
    /// The number of point lookups and scans.
    pub reads: usize,
    /// The number of key-value pairs that lookups and scans have read.
    pub pairs: usize,
    pub writes: usize,
}

impl Kv for Counting {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.reads += 1;
        self.pairs += 1;
        self.kv.get(key)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.reads += 1;
        self.kv.scan(from, to, &mut |key, value| {
            self.pairs += 1;
            visit(key, value)
        })
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.reads += 1;
        self.kv.scan_back(from, to, &mut |key, value| {
            self.pairs += 1;
            visit(key, value)
        })
    }

    fn key_count(&self, db: u8) -> u64 {
        self.kv.key_count(db)
    }

    fn key_counts_in(&self, db: u8, slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        self.kv.key_counts_in(db, slots)
    }
}

impl KvMut for Counting {
    fn put(&mut self, key: Bytes, value: Bytes) {
        self.writes += 1;
        self.kv.put(key, value);
    }

    fn delete(&mut self, key: Bytes) {
        self.writes += 1;
        self.kv.delete(key);
    }

    fn delete_range(&mut self, from: Bytes, to: Bytes) {
        self.writes += 1;
        self.kv.delete_range(from, to);
    }

    fn add_key_count(&mut self, slot: Slot, db: u8, delta: i64) {
        self.kv.add_key_count(slot, db, delta);
    }

    fn clear_key_count(&mut self, slots: (u16, u16), db: u8, removed: u64) {
        self.kv.clear_key_count(slots, db, removed);
    }
}

impl Accesses for Counting {}

impl Journal for Counting {
    fn write_rules(&self) -> WriteRules {
        WriteRules::default()
    }
}

impl Events for Counting {}

impl ScanContext for Counting {}
