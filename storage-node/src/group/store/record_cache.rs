//! The node's cache of the records that RocksDB holds, filled by reads and flushes (ADR 71).
//!
//! Invariant: a valid cached record equals RocksDB's, unless the layer that is being flushed hides it. A read adds only keys
//! that no layer hides, so it never races with the flush, which updates the cache on its own thread.
//!
//! A fetch does race with the flush. So its records are kept apart until their first use, and are valid only until the next
//! flush.

use std::sync::{
    Arc,
    atomic::{
        AtomicU32, AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
    },
};

use bytes::Bytes;
use datatypes::{System, key};
use foldhash::quality::RandomState;
use quick_cache::{Equivalent, OptionsBuilder, Weighter, sync::Cache};
use topology::SLOT_COUNT;

use super::memory::{Key, Layer, Value};
use crate::engine::Keep;

/// The estimated memory, in bytes, that a record takes in addition to its key and value.
const RECORD_BYTES: usize = 192;
/// The longest record that is cached, in bytes.
const RECORD_BYTES_MAX: usize = 128 << 10;
/// The size of a shard in bytes. A shard is locked while its table grows.
const SHARD_BYTES: usize = 8 << 20;
/// The number of deletion counters that all collections of a group share.
const COLLECTION_COUNTERS: usize = 4096;

/// A key in one table. Each opened database has a table of its records, and one of its fetched records.
#[derive(Hash, PartialEq, Eq)]
struct Name<K>(u32, K);

impl Equivalent<Name<Key>> for Name<&[u8]> {
    fn equivalent(&self, other: &Name<Key>) -> bool {
        self.0 == other.0 && self.1 == &other.1[..]
    }
}

#[derive(Clone)]
struct Record {
    value: Value,
    /// The result of [`CachedRecords::deletions`] when the record was added, or the number of flushes before it was
    /// fetched. The record is valid while that number stays the same.
    version: u64,
}

#[derive(Clone)]
struct ByMemory;

impl Weighter<Name<Key>, Record> for ByMemory {
    fn weight(&self, name: &Name<Key>, record: &Record) -> u64 {
        // The allocator rounds sizes up by an eighth on average.
        (RECORD_BYTES + (name.1.len() + record.value.len()) * 9 / 8) as u64
    }
}

/// The cache that all groups of a node share. A record that is used once does not displace those that are used repeatedly.
pub struct RecordCache {
    records: Cache<Name<Key>, Record, ByMemory, RandomState>,
    record_bytes_max: usize,
    tables: AtomicU32,
}

impl RecordCache {
    pub fn new(bytes: usize) -> Arc<Self> {
        let options = OptionsBuilder::new()
            .weight_capacity(bytes as u64)
            .shards(bytes / SHARD_BYTES + 1)
            .hot_allocation(0.9)
            .build();
        let options = options.expect("the capacity is set");
        Arc::new(Self {
            records: Cache::with_options(options, ByMemory, RandomState::default(), Default::default()),
            record_bytes_max: RECORD_BYTES_MAX.min(bytes / 32),
            tables: AtomicU32::new(0),
        })
    }

    /// Changes the size of the cache, and evicts the records that no longer fit.
    pub fn resize(&self, bytes: usize) {
        self.records.set_capacity(bytes as u64);
    }

    /// Returns an empty part of the cache for a database that was just opened.
    pub fn open(self: &Arc<Self>) -> Arc<CachedRecords> {
        let counters = |count| (0..count).map(|_| AtomicU32::new(0)).collect();
        Arc::new(CachedRecords {
            cache: self.clone(),
            table: self.tables.fetch_add(1, Relaxed),
            fetched_table: self.tables.fetch_add(1, Relaxed),
            flushes: AtomicU64::new(0),
            begun_flushes: AtomicU64::new(0),
            by_slot: counters(usize::from(SLOT_COUNT) + 1),
            by_collection: counters(COLLECTION_COUNTERS),
        })
    }
}

/// The cached records of one database. A hash table cannot find the keys of a range, so deleted ranges are only counted.
pub struct CachedRecords {
    cache: Arc<RecordCache>,
    table: u32,
    fetched_table: u32,
    flushes: AtomicU64,
    begun_flushes: AtomicU64,
    /// The deleted ranges that were wider than a collection, for each slot and then for the system keys.
    by_slot: Box<[AtomicU32]>,
    /// The deleted ranges within a collection, by the low bits of its id.
    by_collection: Box<[AtomicU32]>,
}

/// The cached records as a snapshot reads them. They are of no use to it once a later flush has begun.
#[derive(Clone)]
pub struct SnapshotRecords {
    records: Arc<CachedRecords>,
    begun_flushes: u64,
}

impl SnapshotRecords {
    /// Returns the record of a key that no layer of the snapshot hides.
    pub fn get(&self, stored: &[u8]) -> Option<Bytes> {
        let is_current = || self.records.begun_flushes.load(Acquire) == self.begun_flushes;
        is_current().then(|| self.records.get(stored))?.filter(|_| is_current())
    }
}

fn slot_index(stored: &[u8]) -> usize {
    let byte = |at: usize| stored.get(at).copied().unwrap_or(0);
    u16::from_be_bytes([byte(0), byte(1)]).min(SLOT_COUNT).into()
}

impl CachedRecords {
    pub fn get(&self, stored: &[u8]) -> Option<Bytes> {
        let record = self.cache.records.get(&Name(self.table, stored))?;
        (record.version == self.deletions(stored)).then(|| record.value.into_bytes())?
    }

    pub fn for_snapshot(self: &Arc<Self>) -> SnapshotRecords {
        SnapshotRecords { records: self.clone(), begun_flushes: self.begun_flushes.load(Acquire) }
    }

    /// Notes that further changes are about to reach RocksDB, and so this cache.
    pub fn begin_flush(&self) {
        self.begun_flushes.fetch_add(1, Release);
    }

    /// Records the value that RocksDB has for a key.
    pub fn set(&self, stored: &Key, value: &Value) {
        // The expiry index, postings and the records of bundles are only scanned, and one of the journal or a job is read once.
        if stored.starts_with(&System::Expiry.prefix())
            || search::is_posting(stored)
            || stored.starts_with(&System::Journal.key(1))
            || stored.starts_with(&System::Bundle.prefix())
            || stored.starts_with(&System::Job.prefix())
        {
            return;
        }
        if value.get().is_some_and(|value| stored.len() + value.len() < self.cache.record_bytes_max) {
            let record = Record { value: value.clone(), version: self.deletions(stored) };
            self.cache.records.insert(Name(self.table, stored.clone()), record);
        } else {
            self.cache.records.remove(&Name(self.table, &stored[..]));
        }
    }

    /// Returns the function that keeps the records of a fetch that is about to begin.
    pub fn keep_fetched(self: Arc<Self>) -> Keep {
        let version = self.flushes.load(Acquire);
        Box::new(move |stored, value| {
            if stored.len() + value.map_or(0, <[u8]>::len) < self.cache.record_bytes_max {
                let record = Record { value: value.map_or(Value::DELETED, Value::copy_of), version };
                self.cache.records.insert(Name(self.fetched_table, stored.into()), record);
            }
        })
    }

    /// Returns what a fetch has found for a key that no layer hides. It does not count as a use.
    pub fn peek_fetched(&self, stored: &[u8]) -> Option<Option<Bytes>> {
        self.if_current(self.cache.records.peek(&Name(self.fetched_table, stored))?)
    }

    /// Returns the same as [`peek_fetched`](Self::peek_fetched), and forgets it.
    pub fn take_fetched(&self, stored: &[u8]) -> Option<Option<Bytes>> {
        let name = Name(self.fetched_table, stored);
        // Most keys were not fetched, and only the removal takes a lock that excludes other readers.
        self.cache.records.peek(&name)?;
        self.if_current(self.cache.records.remove(&name)?.1)
    }

    fn if_current(&self, fetched: Record) -> Option<Option<Bytes>> {
        (fetched.version == self.flushes.load(Acquire)).then(|| fetched.value.into_bytes())
    }

    /// Records the changes of a layer that RocksDB has just received.
    pub fn apply(&self, layer: &Layer<()>) {
        self.flushes.fetch_add(1, Release);
        for (from, to) in layer.cleared() {
            let counters = match key::collection_of_range(from, to) {
                Some(id) => std::slice::from_ref(self.of_collection(id)),
                None => &self.by_slot[slot_index(from)..=slot_index(to)],
            };
            counters.iter().for_each(|counter| _ = counter.fetch_add(1, Relaxed));
        }
        layer.points().for_each(|(stored, value)| self.set(stored, value));
    }

    /// Returns the number of deleted ranges that may have contained a key.
    fn deletions(&self, stored: &[u8]) -> u64 {
        let narrow = key::parse_part(stored).map_or(0, |part| self.of_collection(part.id).load(Relaxed));
        u64::from(self.by_slot[slot_index(stored)].load(Relaxed)) + u64::from(narrow)
    }

    fn of_collection(&self, id: u64) -> &AtomicU32 {
        &self.by_collection[id as usize % COLLECTION_COUNTERS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a key as the state does, and returns true if it was cached.
    fn read(records: &CachedRecords, stored: &[u8]) -> bool {
        let is_cached = records.get(stored).is_some();
        if !is_cached {
            records.set(&stored.into(), &Value::copy_of(&[7; 100]));
        }
        is_cached
    }

    #[test]
    fn a_scan_of_cold_keys_leaves_the_hot_ones_cached() {
        let records = RecordCache::new(1 << 20).open();
        let hits = |numbers: std::ops::Range<u32>| {
            numbers.filter(|number| read(&records, &number.to_le_bytes())).count()
        };
        hits(10_000..20_000);
        (0..4).for_each(|_| _ = hits(0..200));
        assert_eq!(hits(20_000..100_000), 0);
        assert_eq!(hits(0..200), 200);
        assert!(records.cache.records.weight() <= 1 << 20);
    }

    #[test]
    fn a_fetched_record_is_used_once_and_only_before_the_next_flush() {
        let records = RecordCache::new(1 << 20).open();
        let keep = records.clone().keep_fetched();
        keep(b"found", Some(b"old"));
        keep(b"missing", None);
        keep(b"unused", Some(b"old"));
        assert_eq!(records.peek_fetched(b"found"), Some(Some("old".into())));
        assert_eq!(records.take_fetched(b"found"), Some(Some("old".into())));
        assert_eq!(records.take_fetched(b"found"), None);
        assert_eq!(records.take_fetched(b"missing"), Some(None));
        records.apply(&Layer::default());
        // This value was read before the flush, and arrives after it.
        keep(b"late", Some(b"old"));
        assert_eq!([records.take_fetched(b"unused"), records.take_fetched(b"late")], [None, None]);
    }

    #[test]
    fn a_snapshot_reads_the_cache_only_until_the_next_flush_begins() {
        let records = RecordCache::new(1 << 20).open();
        read(&records, b"key");
        let snapshot = records.for_snapshot();
        assert!(snapshot.get(b"key").is_some());
        records.begin_flush();
        assert!(snapshot.get(b"key").is_none() && records.for_snapshot().get(b"key").is_some());
    }

    #[test]
    fn a_deleted_range_invalidates_its_records() {
        let cache = RecordCache::new(1 << 20);
        let (records, head) = (cache.open(), key::head(0, b"k"));
        let [first, second] = [1, 2].map(|id| key::parts(&head, id));
        let keys = [&head[..], &first.from, &second.from, &System::Script.key(1)];
        let cached_after = |from: &[u8], to: &[u8]| {
            keys.iter().for_each(|stored| _ = read(&records, stored));
            let mut layer = Layer::default();
            layer.clear_range(Bytes::copy_from_slice(from), Bytes::copy_from_slice(to), ());
            records.apply(&layer);
            keys.map(|stored| records.get(stored).is_some())
        };
        assert_eq!(cached_after(&first.from, &first.to), [true, false, true, true]);
        assert_eq!(cached_after(&head[..2], &second.to), [false, false, false, true]);
        assert_eq!(cached_after(&[0xFF], &[0xFF, 0xFF]), [true, true, true, false]);
        assert_eq!(cache.open().get(&head), None);
    }
}
