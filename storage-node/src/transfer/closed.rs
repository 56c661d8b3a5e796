//! Reads groups whose state no longer changes and is all in RocksDB. Everything here blocks its thread.

use bytes::Bytes;
use commands::wire;
use datatypes::{
    DatabaseMap, Kv, Slot, StoreError,
    kv::Visit,
    rdb::export::{Exporter, Needs, Survey},
};
use scripting::Library;
use search::Catalog;

use crate::{
    engine::{EngineError, Reader, StoredPairs},
    group::{Applied, stored_libraries},
};

/// The database of one group, and its applied record.
#[derive(Clone, Copy)]
pub struct ClosedGroup<'a> {
    pub db: Reader<'a>,
    pub applied: &'a Applied,
}

/// One group, or several groups as a single store whose scans must each stay within a slot, as those of namespaces
/// do.
#[derive(Clone, Copy)]
pub struct Closed<'a> {
    pub groups: &'a [ClosedGroup<'a>],
    /// Returns true once the result is no longer wanted. Reads then fail.
    pub is_stopped: &'a dyn Fn() -> bool,
}

impl<'a> Closed<'a> {
    /// Returns the exporter of the first group's keys as of `now_ms`.
    pub fn exporter(self, now_ms: u64) -> Exporter<'a, Self> {
        Exporter { kv: self, slots: &self.groups[0].applied.slots, now_ms, is_wanted: &|_, _| true }
    }

    /// Returns what the start of an RDB file depends on. Reads the keys only if it `searches`.
    pub fn survey(mut self, now_ms: u64, searches: bool) -> Result<Survey, StoreError> {
        let needs = if searches { self.exporter(now_ms).needs()? } else { Needs::default() };
        let encoded = stored_libraries::encoded(&mut self)?;
        let mut rest = &encoded[..];
        let mut libraries = Vec::new();
        while !rest.is_empty() {
            let library = wire::take_bytes(&mut rest).and_then(Library::decode);
            libraries.push(library.map_err(|_| StoreError::Corrupt("function library"))?.code);
        }
        let record = self.get(Catalog::KEY)?.unwrap_or_default();
        let libraries_version = stored_libraries::version(&mut self)?;
        let catalog = Catalog::decode(&record)?;
        let indexes = if catalog.indexes().is_empty() { Bytes::new() } else { record };
        Ok(Survey { libraries_version, libraries, indexes_version: catalog.version, indexes, needs })
    }

    fn owner(self, key: &[u8]) -> Result<Reader<'a>, StoreError> {
        self.check_wanted()?;
        Ok(self.group_of(datatypes::key::slot_of_stored(key)).db)
    }

    fn group_of(self, slot: Option<Slot>) -> &'a ClosedGroup<'a> {
        let owner =
            self.groups.iter().find(|group| slot.is_some_and(|slot| group.applied.slots.contains(slot)));
        owner.unwrap_or(&self.groups[0])
    }

    fn check_wanted(self) -> Result<(), StoreError> {
        if (self.is_stopped)() { Err(StoreError::Engine("the reader was stopped".into())) } else { Ok(()) }
    }

    /// Visits the pairs from the iterator's position on, and moves it with `advance`.
    fn visit(
        self,
        mut pairs: StoredPairs<'a>,
        advance: fn(&mut StoredPairs<'a>),
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        while pairs.item().is_some_and(|(key, value)| visit(key, value).is_continue()) {
            self.check_wanted()?;
            advance(&mut pairs);
        }
        // An iterator that failed looks like one that has ended, so check its status.
        pairs.status().map_err(store_error)
    }
}

impl Kv for Closed<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.owner(key)?.get(key).map_err(store_error)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.visit(self.owner(from)?.range(from, to), StoredPairs::next, visit)
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.visit(self.owner(from)?.range_back(from, to), StoredPairs::prev, visit)
    }

    fn databases(&self) -> DatabaseMap<'_> {
        self.groups[0].applied.databases()
    }

    fn databases_in(&self, slot: Slot) -> DatabaseMap<'_> {
        self.group_of(Some(slot)).applied.databases()
    }

    fn key_count(&self, db: u8) -> u64 {
        self.groups.iter().map(|group| group.applied.key_counts.of(db)).sum()
    }

    fn key_counts_in(&self, _db: u8, _slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        None
    }
}

fn store_error(error: EngineError) -> StoreError {
    StoreError::Engine(error.into())
}
