//! Writes changes to a group's database, all or none.

use std::sync::atomic::Ordering::Relaxed;

use rocksdb::{
    WriteOptions,
    perf::{PerfMetric, PerfStatsLevel, set_perf_stats},
};

use super::{
    COUNTERS, EngineError, GroupDb,
    long_keys::{digested_key, digested_value, get_digested, get_plain, is_long, run_end, run_start},
};

/// The size from which a batch may be flushed at once.
const LONG_BYTES: usize = 1 << 20;

/// The changes for one write. It looks up the forms of [long keys](super::long_keys), so no other write may come in between.
pub struct WriteBatch<'a> {
    db: &'a GroupDb,
    raw: rocksdb::WriteBatch,
    /// The outcome of those lookups.
    read: Result<(), EngineError>,
}

impl GroupDb {
    /// Returns an empty batch that has room for this many bytes.
    pub fn batch(&self, bytes: usize) -> WriteBatch<'_> {
        WriteBatch { db: self, raw: rocksdb::WriteBatch::with_capacity_bytes(bytes), read: Ok(()) }
    }
}

impl WriteBatch<'_> {
    #[inline]
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.db.longest.note(key.as_ref(), value.as_ref());
        match key.as_ref() {
            key if is_long(key) => self.try_to(|batch| batch.change_long(key, Some(value.as_ref()))),
            key => self.raw.put(key, value),
        }
    }

    #[inline]
    pub fn delete(&mut self, key: impl AsRef<[u8]>) {
        match key.as_ref() {
            key if is_long(key) => self.try_to(|batch| batch.change_long(key, None)),
            key => self.raw.delete(key),
        }
    }

    /// Deletes the keys in `from <= key < to`. A range with a long bound must precede the batch's puts.
    pub fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        // RocksDB's range has whole runs only. The keys before and after it are deleted one by one.
        let start = if is_long(from) { run_end(from) } else { Some(from.to_vec()) };
        let end = if is_long(to) { run_start(to) } else { to.to_vec() };
        let Some(start) = start.filter(|start| *start < end) else {
            return self.try_to(|batch| batch.delete_each(from, to));
        };
        self.raw.delete_range(&start, &end);
        self.try_to(|batch| batch.delete_each(from, &start).and_then(|()| batch.delete_each(&end, to)));
    }

    pub fn bytes(&self) -> usize {
        self.raw.size_in_bytes()
    }

    /// Writes the batch to the memtable. It is durable after the next [`flush`](GroupDb::flush).
    ///
    /// A long batch is flushed at once if it exceeds the memory of all memtables, or other databases have used that up. RocksDB
    /// would keep it until the next write to this database. Any batch waits for its flush once the others have twice that memory,
    /// because RocksDB would let each database fill all its memtables.
    pub fn write(self) -> Result<(), EngineError> {
        let Self { db, raw, read } = self;
        read?;
        let bytes = raw.size_in_bytes();
        let is_oversized = db.memtables.as_ref().is_some_and(|all| {
            let bytes_max = all.get_buffer_size().saturating_mul(if bytes >= LONG_BYTES { 1 } else { 2 });
            let excess = all.get_usage().saturating_sub(bytes_max);
            bytes > bytes_max || excess > 0 && excess > db.memtable_bytes() as usize
        });
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        COUNTERS.with(|counters| {
            let before_ns = counters.metric(PerfMetric::WriteDelayTime);
            set_perf_stats(PerfStatsLevel::EnableTimeExceptForMutex);
            let written = db.db.write_opt(raw, &options);
            set_perf_stats(PerfStatsLevel::EnableCount);
            db.write_delay_ns.fetch_add(counters.metric(PerfMetric::WriteDelayTime) - before_ns, Relaxed);
            written
        })?;
        if is_oversized { db.flush() } else { Ok(()) }
    }

    fn try_to(&mut self, change: impl FnOnce(&mut Self) -> Result<(), EngineError>) {
        if self.read.is_ok() {
            self.read = change(self);
        }
    }

    fn change_long(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), EngineError> {
        let (GroupDb { db, may_digest, .. }, options) = (self.db, &*super::WITHOUT_FILLING);
        let digested = digested_key(key);
        if !may_digest.load(Relaxed) && get_digested(db, &digested, options)?.is_none() {
            match value {
                Some(value) => self.raw.put(key, value),
                None => self.raw.delete(key),
            }
            return Ok(());
        }
        // A deletion is stored under its key too, so there is none without need.
        if get_plain(db, key, options)?.is_some() {
            self.raw.delete(key);
        }
        match value {
            Some(value) => self.raw.put(digested, digested_value(key, value)),
            None => self.raw.delete(digested),
        }
        Ok(())
    }

    fn delete_each(&mut self, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        if from >= to {
            return Ok(());
        }
        let mut pairs = self.db.reader().once().range(from, to);
        while let Some(stored) = pairs.stored_key() {
            self.raw.delete(stored);
            pairs.next();
        }
        pairs.status()
    }
}
