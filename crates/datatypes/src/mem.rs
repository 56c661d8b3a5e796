//! An in-memory key-value store for benchmarks and for the tests of this and other crates.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

use bytes::Bytes;

use crate::event::Event;
use crate::kv::{Kv, KvMut, Savepoints, StoreError, Visit};
use crate::view::{Accesses, Events, Journal, ScanContext, WriteRules};
use topology::{SLOT_COUNT, Slot, SlotSet};

/// A database number and a slot number.
type Place = (u8, u16);

/// An in-memory sorted map that can undo the writes of a failed command.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct MemKv {
    map: BTreeMap<Bytes, Bytes>,
    /// The key count of each database and slot. Counts of zero are omitted.
    counts: BTreeMap<Place, u64>,
    undo: Option<Undo>,
    /// The open savepoints of the current transaction, oldest first.
    savepoints: Vec<Savepoint>,
    /// The collected keyspace events, or `None` while events are not being collected.
    events: Option<Vec<RecordedEvent>>,
    /// The slots that database-wide commands apply to; `None` means all slots.
    pub scope: Option<SlotSet>,
    /// The format in which values are written; `None` means the newest.
    pub format: Option<topology::Format>,
}

/// A keyspace event together with the database and key that it concerns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedEvent {
    pub db: u8,
    pub key: Bytes,
    pub event: Event,
}

/// The undo log of a transaction: the previous values and key counts, in the order in which they were
/// changed.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Undo {
    changes: Vec<(Bytes, Option<Bytes>)>,
    counts: Vec<(Place, u64)>,
}

/// A savepoint: the lengths that the undo log had when the savepoint was created.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Savepoint {
    changes: usize,
    counts: usize,
}

impl MemKv {
    fn range(&self, from: &[u8], to: &[u8]) -> btree_map::Range<'_, Bytes, Bytes> {
        self.map.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to.max(from))))
    }

    /// Runs `work` as a transaction: if `work` fails, its writes and events are undone.
    pub fn transact<T, E>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, E>) -> Result<T, E> {
        self.undo = Some(Undo::default());
        let collected = self.events.as_ref().map_or(0, Vec::len);
        let result = work(self);
        let undo = self.undo.take();
        self.savepoints.clear();
        if let (Err(_), Some(undo)) = (&result, undo) {
            self.undo(undo);
            self.events.iter_mut().for_each(|events| events.truncate(collected));
        }
        result
    }

    /// Starts collecting keyspace events.
    pub fn collect_events(&mut self) {
        self.events.get_or_insert_default();
    }

    /// Returns and clears the keyspace events collected since the last call.
    pub fn take_events(&mut self) -> Vec<RecordedEvent> {
        self.events.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Returns the number of stored key-value pairs of all kinds.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Returns all stored key-value pairs in key order.
    pub fn pairs(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.map.iter()
    }

    pub(crate) fn counts(&self) -> &BTreeMap<Place, u64> {
        &self.counts
    }

    fn undo(&mut self, undo: Undo) {
        for (key, value) in undo.changes.into_iter().rev() {
            match value {
                Some(value) => self.map.insert(key, value),
                None => self.map.remove(&key),
            };
        }
        for (place, count) in undo.counts.into_iter().rev() {
            self.set_count(place, count);
        }
    }

    /// Sets the key count of a database and slot, and returns the previous count.
    fn set_count(&mut self, place: Place, count: u64) -> u64 {
        let before = if count == 0 { self.counts.remove(&place) } else { self.counts.insert(place, count) };
        before.unwrap_or_default()
    }

    fn counts_of(&self, db: u8, (first, last): (u16, u16)) -> btree_map::Range<'_, Place, u64> {
        self.counts.range((db, first)..=(db, last))
    }

    fn remember(&mut self, key: Bytes, old: Option<Bytes>) {
        if let Some(undo) = &mut self.undo {
            undo.changes.push((key, old));
        }
    }
}

impl Kv for MemKv {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.map.get(key).cloned())
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let _ = self.range(from, to).try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let _ = self.range(from, to).rev().try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    fn key_count(&self, db: u8) -> u64 {
        self.counts_of(db, (0, SLOT_COUNT)).map(|(_, count)| count).sum()
    }

    fn key_counts_in(&self, db: u8, slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        let mut counts = vec![0; slots.len()];
        let within =
            self.counts_of(db, (slots.start, slots.end)).filter(|((_, slot), _)| slots.contains(slot));
        within.for_each(|((_, slot), &count)| {
            counts[usize::from(slot - slots.start)] = count as u32;
        });
        Some(counts)
    }
}

impl ScanContext for MemKv {
    fn scope(&self) -> SlotSet {
        self.scope.clone().unwrap_or_else(SlotSet::all)
    }
}

impl Accesses for MemKv {}

impl Journal for MemKv {
    fn write_rules(&self) -> WriteRules {
        WriteRules::default()
    }
}

impl Events for MemKv {
    fn notify(&mut self, db: u8, key: &[u8], event: Event) {
        if let Some(events) = &mut self.events {
            events.push(RecordedEvent { db, key: Bytes::copy_from_slice(key), event });
        }
    }

    fn wants_events(&self) -> bool {
        self.events.is_some()
    }
}

impl KvMut for MemKv {
    fn format(&self) -> topology::Format {
        self.format.unwrap_or(topology::Format::NEWEST)
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        let old = self.map.insert(key.clone(), value);
        self.remember(key, old);
    }

    fn delete(&mut self, key: Bytes) {
        if let Some(old) = self.map.remove(&key) {
            self.remember(key, Some(old));
        }
    }

    fn note_length(&mut self, key: &[u8], length: Option<usize>) {
        assert_eq!(self.map.get(key).map(Bytes::len), length, "the length of a stored value");
    }

    fn delete_range(&mut self, from: Bytes, to: Bytes) {
        if from >= to {
            return;
        }
        let doomed: Vec<Bytes> = self.map.range(from..to).map(|(key, _)| key.clone()).collect();
        for key in doomed {
            self.delete(key);
        }
    }

    fn add_key_count(&mut self, slot: Slot, db: u8, delta: i64) {
        let place = (db, slot.number());
        let count = self.counts.get(&place).copied().unwrap_or_default();
        let changed = count.checked_add_signed(delta).expect("key count never goes below zero");
        self.set_count(place, changed);
        self.undo.iter_mut().for_each(|undo| undo.counts.push((place, count)));
    }

    fn clear_key_count(&mut self, slots: (u16, u16), db: u8, removed: u64) {
        let cleared: Vec<(Place, u64)> =
            self.counts_of(db, slots).map(|(&place, &count)| (place, count)).collect();
        assert_eq!(cleared.iter().map(|(_, count)| count).sum::<u64>(), removed);
        self.counts.retain(|&(of, slot), _| of != db || slot < slots.0 || slot > slots.1);
        self.undo.iter_mut().for_each(|undo| undo.counts.extend_from_slice(&cleared));
    }
}

/// Savepoints work only inside [`MemKv::transact`].
impl Savepoints for MemKv {
    fn savepoint(&mut self) {
        let undo = self.undo.as_ref().expect("savepoints are used only inside a transaction");
        self.savepoints.push(Savepoint { changes: undo.changes.len(), counts: undo.counts.len() });
    }

    fn release(&mut self) {
        self.savepoints.pop().expect("a savepoint exists");
    }

    fn roll_back(&mut self) {
        let mark = self.savepoints.pop().expect("a savepoint exists");
        let undo = self.undo.as_mut().expect("savepoints are used only inside a transaction");
        let changes = undo.changes.split_off(mark.changes);
        let counts = undo.counts.split_off(mark.counts);
        self.undo(Undo { changes, counts });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_command_leaves_no_trace() {
        let (mut kv, slot) = (MemKv::default(), Slot::new(3).unwrap());
        kv.put(Bytes::from("a"), Bytes::from("1"));
        kv.add_key_count(slot, 0, 1);
        let before = kv.clone();
        let failed: Result<(), ()> = kv.transact(|kv| {
            kv.put(Bytes::from("a"), Bytes::from("2"));
            kv.put(Bytes::from("a"), Bytes::from("3"));
            kv.put(Bytes::from("b"), Bytes::from("2"));
            kv.delete_range(Bytes::from("a"), Bytes::from("z"));
            kv.add_key_count(slot, 0, 5);
            kv.clear_key_count((0, 3), 0, 6);
            kv.add_key_count(slot, 1, 1);
            Err(())
        });
        assert!(failed.is_err());
        assert_eq!(kv, before);
    }

    #[test]
    fn rollback_undoes_the_writes_since_the_savepoint() {
        let (mut kv, slot) = (MemKv::default(), Slot::new(3).unwrap());
        let put = |kv: &mut MemKv, value: &'static str| kv.put(Bytes::from("a"), Bytes::from(value));
        let done: Result<(), ()> = kv.transact(|kv| {
            put(kv, "1");
            kv.savepoint();
            put(kv, "2");
            kv.add_key_count(slot, 0, 1);
            kv.savepoint();
            put(kv, "3");
            kv.delete(Bytes::from("a"));
            kv.roll_back();
            assert_eq!(kv.get(b"a").unwrap().unwrap(), "2");
            kv.roll_back();
            kv.savepoint();
            put(kv, "4");
            kv.release();
            Ok(())
        });
        assert!(done.is_ok());
        assert_eq!(kv.get(b"a").unwrap().unwrap(), "4");
        assert_eq!(kv.key_count(0), 0);
    }
}
