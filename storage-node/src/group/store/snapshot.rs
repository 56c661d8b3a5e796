//! Lets the logic of search read a state that no longer changes and is all in RocksDB. Everything here blocks its thread.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{Accesses, DatabaseMap, Events, Kv, ScanContext, StoreError, kv::Visit};

use super::state::{Applied, applied_in};
use crate::engine::{EngineError, Reader, StoredPairs};

/// The state of a group as of one entry.
pub struct Snapshot<'a> {
    reader: Reader<'a>,
    pub applied: Applied,
}

impl<'a> Snapshot<'a> {
    pub fn of(reader: Reader<'a>) -> Result<Self, StoreError> {
        Ok(Self { reader, applied: applied_in(reader).map_err(|error| StoreError::Engine(error.into()))? })
    }
}

fn unreadable(error: EngineError) -> StoreError {
    StoreError::Engine(error.into())
}

fn visit_pairs<'a>(
    mut pairs: StoredPairs<'a>,
    advance: fn(&mut StoredPairs<'a>),
    visit: &mut Visit<'_>,
) -> Result<(), StoreError> {
    while pairs.item().is_some_and(|(key, value)| visit(key, value) == ControlFlow::Continue(())) {
        datatypes::memory::check(0)?;
        advance(&mut pairs);
    }
    pairs.status().map_err(unreadable)
}

impl Kv for Snapshot<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        datatypes::memory::check(0)?;
        self.reader.get(key).map_err(unreadable)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        visit_pairs(self.reader.range(from, to), StoredPairs::next, visit)
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        visit_pairs(self.reader.range_back(from, to), StoredPairs::prev, visit)
    }

    fn key_count(&self, db: u8) -> u64 {
        self.applied.key_counts.of(db)
    }

    fn key_counts_in(&self, _db: u8, _slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        None
    }

    fn databases(&self) -> DatabaseMap<'_> {
        self.applied.databases()
    }
}

impl Events for Snapshot<'_> {}
impl Accesses for Snapshot<'_> {}
impl ScanContext for Snapshot<'_> {}
