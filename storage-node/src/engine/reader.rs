//! Reads a group's database or a checkpoint of it.

use bytes::Bytes;
use rocksdb::{DB, ReadOptions, ReadTier, Snapshot};

use super::{Direction, EngineError, StoredPairs, long_keys};

/// Read access to a RocksDB database.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    db: &'a DB,
    scans: Scans,
    snapshot: Option<&'a Snapshot<'a>>,
}

/// The use that scans make of the block cache.
#[derive(Clone, Copy)]
enum Scans {
    Fill,
    Bypass,
    CachedOnly,
}

impl<'a> Reader<'a> {
    pub(super) fn of(db: &'a DB) -> Self {
        Self { db, scans: Scans::Fill, snapshot: None }
    }

    /// Returns a reader that sees no write after the snapshot, if there is one.
    pub(super) fn at(self, snapshot: Option<&'a Snapshot<'a>>) -> Self {
        Self { snapshot, ..self }
    }

    fn options(self) -> ReadOptions {
        let mut options = ReadOptions::default();
        if let Some(snapshot) = self.snapshot {
            options.set_snapshot(snapshot);
        }
        options
    }

    /// Returns a reader whose scans do not displace other blocks from the cache.
    pub fn once(self) -> Self {
        Self { scans: Scans::Bypass, ..self }
    }

    /// Returns a reader whose scans fail at the first block that is not in memory.
    pub fn cached_only(self) -> Self {
        Self { scans: Scans::CachedOnly, ..self }
    }

    pub fn get(self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(long_keys::get(self.db, key, &self.options())?.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Returns an iterator over the keys in `from <= key < to`, positioned at the first key.
    pub fn range(self, from: &[u8], to: &[u8]) -> StoredPairs<'a> {
        self.iterator(from, to, Direction::Forward)
    }

    /// Returns an iterator over the keys in `from <= key < to`, positioned at the last key.
    pub fn range_back(self, from: &[u8], to: &[u8]) -> StoredPairs<'a> {
        self.iterator(from, to, Direction::Backward)
    }

    fn iterator(self, from: &[u8], to: &[u8], direction: Direction) -> StoredPairs<'a> {
        let mut options = self.options();
        match self.scans {
            Scans::Fill => {}
            Scans::Bypass => options.fill_cache(false),
            Scans::CachedOnly => options.set_read_tier(ReadTier::BlockCache),
        }
        StoredPairs::new(self.db, options, (from, to), direction)
    }
}
