//! Key counts per database and per slot, so that DBSIZE, INFO, COUNTKEYSINSLOT and RANDOMKEY need not scan
//! keys.
//!
//! The leader knows which keys a command creates and removes, so log entries contain the count changes and
//! applying them needs no lookups:
//!
//! ```text
//! change := slot:u16le          db:u8  delta:varint (zigzag)         the count changes by `delta`
//!         | first:u16le + 8000  db:u8  last:u16le  removed:varint   no key is left in these slots
//! ```
//!
//! The database number may have the flags described in [`database`]. The totals per database are part of
//! the applied record. The counts per slot are kept in [pages](SlotCounts), and a flush writes the changed
//! pages to RocksDB:
//!
//! ```text
//! FF 06  db:u8  page:u8  →  256 × keys:u32le                       stored unless all are zero
//! ```
//!
//! Entries of format 0 contain only the totals. After such an entry the slots are *uncounted*: each count is
//! off by an unknown constant, and queries about some of the slots scan keys. Each replica then finds these
//! constants in the background: [`recount`].

pub mod recount;

use std::ops::{Deref, DerefMut};

use commands::wire::{put_varint, take_varint};
use datatypes::{
    System,
    database::{self, DATABASES_MAX},
};
use serde::{Deserialize, Serialize};
use topology::{SLOT_COUNT, Slot};

use super::effects::{Malformed, put_signed, take_signed};
use crate::engine::{EngineError, GroupDb};

/// The number of databases in one block of counters. A block has the keys of each of its databases, then their
/// namespace shards, and then both again for keys with an expiry. Formats before 4 have only the first block.
const BLOCK_DATABASES: usize = 16;
const ALL_KEYS: usize = 2 * BLOCK_DATABASES;
const BLOCK: usize = 2 * ALL_KEYS;
const COUNTERS: usize = BLOCK * (DATABASES_MAX as usize / BLOCK_DATABASES);

/// An array with one value for each kind of database, indexed by [`index_of`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByDatabase<T>([T; COUNTERS]);

impl<T: Copy + Default> Default for ByDatabase<T> {
    fn default() -> Self {
        Self([T::default(); COUNTERS])
    }
}

impl<T> Deref for ByDatabase<T> {
    type Target = [T; COUNTERS];

    fn deref(&self) -> &[T; COUNTERS] {
        &self.0
    }
}

impl<T> DerefMut for ByDatabase<T> {
    fn deref_mut(&mut self) -> &mut [T; COUNTERS] {
        &mut self.0
    }
}

/// Returns the index of a database in [`ByDatabase`].
#[inline]
pub fn index_of(db: u8) -> usize {
    let shards = usize::from(database::is_shards(db)) * BLOCK_DATABASES;
    let expiring = usize::from(database::is_expiring(db)) * ALL_KEYS;
    let number = usize::from(db % DATABASES_MAX);
    number / BLOCK_DATABASES * BLOCK + number % BLOCK_DATABASES + shards + expiring
}

/// Returns the database that has this index in [`ByDatabase`].
pub fn database_at(index: usize) -> u8 {
    let is_odd = |stride: usize| !(index / stride).is_multiple_of(2);
    let db = (index / BLOCK * BLOCK_DATABASES + index % BLOCK_DATABASES) as u8;
    let db = if is_odd(BLOCK_DATABASES) { database::shards_of(db) } else { db };
    if is_odd(ALL_KEYS) { database::expiring_of(db) } else { db }
}

/// The number of keys in each database. It is stored as a list, to which later builds may append.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<u64>", into = "Vec<u64>")]
pub struct KeyCounts(ByDatabase<u64>);

impl From<Vec<u64>> for KeyCounts {
    fn from(list: Vec<u64>) -> Self {
        let mut counts = Self::default();
        counts.0.iter_mut().zip(list).for_each(|(count, stored)| *count = stored);
        counts
    }
}

impl From<KeyCounts> for Vec<u64> {
    fn from(counts: KeyCounts) -> Self {
        let used = counts.0.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        counts.0[..used.max(BLOCK)].to_vec()
    }
}

impl KeyCounts {
    pub fn of(&self, db: u8) -> u64 {
        self.0[index_of(db)]
    }

    /// Returns the number of keys in all databases, including shards of namespaces.
    pub fn sum(&self) -> u64 {
        self.0.chunks(BLOCK).flat_map(|block| &block[..ALL_KEYS]).sum()
    }

    pub fn add(&mut self, change: &CountChange) {
        let count = &mut self.0[index_of(change.db)];
        *count = count.saturating_add_signed(change.delta());
    }
}

/// A change of the number of keys in one database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CountChange {
    pub db: u8,
    pub kind: ChangeKind,
}

/// The slots and the amount of a key count change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// The number of keys in the slot changes by this amount.
    InSlot(Slot, i64),
    /// All keys in this inclusive range of slots were deleted; the second field is their number.
    Cleared((u16, u16), u64),
    /// The number of keys changes by this amount in unknown slots. Occurs only in entries of format 0.
    Total(i64),
}

/// The bit in the encoded first slot that marks a [`ChangeKind::Cleared`] change.
const CLEARED: u16 = 0x8000;

impl CountChange {
    /// Returns the amount by which the database's number of keys changes.
    pub fn delta(&self) -> i64 {
        match self.kind {
            ChangeKind::InSlot(_, delta) | ChangeKind::Total(delta) => delta,
            ChangeKind::Cleared(_, removed) => removed.cast_signed().saturating_neg(),
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self.kind {
            ChangeKind::InSlot(slot, delta) => {
                out.extend_from_slice(&slot.number().to_le_bytes());
                out.push(self.db);
                put_signed(out, delta);
            }
            ChangeKind::Cleared((first, last), removed) => {
                out.extend_from_slice(&(first | CLEARED).to_le_bytes());
                out.push(self.db);
                out.extend_from_slice(&last.to_le_bytes());
                put_varint(out, removed as usize);
            }
            ChangeKind::Total(_) => unreachable!("changes without slots are only decoded, never encoded"),
        }
    }

    fn take(rest: &mut &[u8]) -> Result<Self, Malformed> {
        const TRUNCATED: Malformed = Malformed("truncated");
        let (&[low, high, db], tail) = rest.split_first_chunk().ok_or(TRUNCATED)?;
        let number = u16::from_le_bytes([low, high]);
        *rest = tail;
        let kind = if number & CLEARED == 0 {
            let delta = take_signed(rest)?;
            ChangeKind::InSlot(Slot::new(number).ok_or(Malformed("slot"))?, delta)
        } else {
            let (&last, tail) = rest.split_first_chunk().ok_or(TRUNCATED)?;
            *rest = tail;
            let range = (number & !CLEARED, u16::from_le_bytes(last));
            if range.0 > range.1 || range.1 >= SLOT_COUNT {
                return Err(Malformed("slots"));
            }
            ChangeKind::Cleared(range, take_varint(rest).map_err(|_| TRUNCATED)? as u64)
        };
        Ok(Self { db, kind })
    }

    /// Applies the change to `counts`, which has the number of keys of the database in each slot from `start` on.
    pub fn apply(&self, start: u16, counts: &mut [u32]) {
        let len = counts.len();
        let index = |slot: u16| usize::from(slot.saturating_sub(start)).min(len);
        match self.kind {
            ChangeKind::InSlot(slot, delta) => {
                for count in &mut counts[index(slot.number())..index(slot.number() + 1)] {
                    *count = count.wrapping_add(delta as u32);
                }
            }
            ChangeKind::Cleared((first, last), _) => counts[index(first)..index(last + 1)].fill(0),
            ChangeKind::Total(_) => {}
        }
    }
}

/// Returns an iterator that decodes count changes and ends after the first error.
pub fn changes(mut rest: &[u8]) -> impl Iterator<Item = Result<CountChange, Malformed>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let change = CountChange::take(&mut rest);
        if change.is_err() {
            rest = &[];
        }
        Some(change)
    })
}

const PREFIX: [u8; 2] = System::SlotCounts.prefix();
const PREFIX_END: [u8; 2] = System::SlotCounts.range().to;
const PAGE_SLOTS: usize = 256;
const PAGES: usize = SLOT_COUNT as usize / PAGE_SLOTS;

type Page = [u32; PAGE_SLOTS];

/// The pages of per-slot key counts of one database. A missing page counts as all zeros.
#[derive(Clone)]
struct Database {
    pages: [Option<Box<Page>>; PAGES],
    /// A bit mask of the pages that have changed since the last flush.
    dirty: u64,
}

/// The number of keys in each database and slot. The counts wrap around, because an [uncounted](self) slot
/// may have any value.
#[derive(Clone)]
pub struct SlotCounts(Vec<Database>);

impl Default for SlotCounts {
    fn default() -> Self {
        let database = || Database { pages: [const { None }; PAGES], dirty: 0 };
        Self(std::iter::repeat_with(database).take(COUNTERS).collect())
    }
}

impl SlotCounts {
    /// Loads the counts from RocksDB.
    pub fn load(db: &GroupDb) -> Result<Self, EngineError> {
        let mut counts = Self::default();
        let mut stored = db.reader().range(&PREFIX, &PREFIX_END);
        while let Some((key, value)) = stored.item() {
            if let &[_, _, db, page] = key
                && let Some(page) = counts.0[index_of(db)].pages.get_mut(usize::from(page))
            {
                let numbers = value.as_chunks().0.iter().map(|number| u32::from_le_bytes(*number));
                let page = page.get_or_insert_with(|| Box::new([0; PAGE_SLOTS]));
                page.iter_mut().zip(numbers).for_each(|(count, stored)| *count = stored);
            }
            stored.next();
        }
        stored.status()?;
        Ok(counts)
    }

    /// Returns the number of keys of `db` in each of these slots.
    pub fn of(&self, db: u8, slots: std::ops::Range<u16>) -> Vec<u32> {
        let mut counts = Vec::with_capacity(slots.len());
        while counts.len() < slots.len() {
            let slot = usize::from(slots.start) + counts.len();
            let page = self.0[index_of(db)].pages[slot / PAGE_SLOTS].as_deref().unwrap_or(&[0; PAGE_SLOTS]);
            let rest = &page[slot % PAGE_SLOTS..];
            counts.extend_from_slice(&rest[..rest.len().min(slots.len() - counts.len())]);
        }
        counts
    }

    #[inline]
    fn add(&mut self, db: u8, slot: Slot, delta: u32) {
        let page = usize::from(slot.number()) / PAGE_SLOTS;
        let at = usize::from(slot.number()) % PAGE_SLOTS;
        let Database { pages, dirty } = &mut self.0[index_of(db)];
        let count = &mut pages[page].get_or_insert_with(|| Box::new([0; PAGE_SLOTS]))[at];
        *count = count.wrapping_add(delta);
        *dirty |= 1 << page;
    }

    pub fn apply(&mut self, change: &CountChange) {
        match change.kind {
            ChangeKind::InSlot(slot, delta) => self.add(change.db, slot, delta as u32),
            ChangeKind::Cleared((first, last), _) => self.clear(change.db, first.into(), last.into()),
            ChangeKind::Total(_) => {}
        }
    }

    fn clear(&mut self, db: u8, first: usize, last: usize) {
        let Database { pages, dirty } = &mut self.0[index_of(db)];
        for (number, page) in pages.iter_mut().enumerate() {
            let Some(page) = page else { continue };
            let begin = number * PAGE_SLOTS;
            let from = first.max(begin);
            let to = last.min(begin + PAGE_SLOTS - 1);
            if from <= to {
                page[from - begin..=to - begin].fill(0);
                *dirty |= 1 << number;
            }
        }
    }

    /// Sets all counts to zero.
    pub fn clear_all(&mut self) {
        (0..COUNTERS).for_each(|index| self.clear(database_at(index), 0, usize::from(SLOT_COUNT) - 1));
    }

    /// Adds the counts of `other` to this table, or subtracts them if `subtracts` is true.
    pub fn add_all(&mut self, other: &Self, subtracts: bool) {
        for (index, database) in other.0.iter().enumerate() {
            for (page, counts) in database.pages.iter().enumerate() {
                for (at, &count) in counts.iter().flat_map(|counts| counts.iter().enumerate()) {
                    let slot = Slot::new((page * PAGE_SLOTS + at) as u16).filter(|_| count != 0);
                    let delta = if subtracts { count.wrapping_neg() } else { count };
                    slot.into_iter().for_each(|slot| self.add(database_at(index), slot, delta));
                }
            }
        }
    }

    /// Returns the storage key and encoded value of each page that changed since the last call. `None` marks
    /// a page to delete because it is all zeros.
    pub fn take_changes(&mut self) -> Vec<([u8; 4], Option<Vec<u8>>)> {
        let mut changes = Vec::new();
        for (index, Database { pages, dirty }) in self.0.iter_mut().enumerate() {
            let dirty = std::mem::take(dirty);
            for (number, page) in pages.iter_mut().enumerate().filter(|(number, _)| dirty >> number & 1 == 1)
            {
                page.take_if(|page| page.iter().all(|&count| count == 0));
                let value =
                    page.as_ref().map(|page| page.iter().flat_map(|count| count.to_le_bytes()).collect());
                changes.push(([PREFIX[0], PREFIX[1], database_at(index), number as u8], value));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn change() -> impl Strategy<Value = CountChange> {
        let slot = 0..SLOT_COUNT;
        let kind = prop_oneof![
            4 => (slot.clone(), prop_oneof![-3..3i64, any::<i32>().prop_map(i64::from)])
                .prop_map(|(slot, delta)| ChangeKind::InSlot(Slot::new(slot).unwrap(), delta)),
            1 => (slot.clone(), slot, any::<u32>()).prop_map(|(a, b, n)| ChangeKind::Cleared((a.min(b), a.max(b)), n.into())),
        ];
        (0..COUNTERS, kind).prop_map(|(index, kind)| CountChange { db: database_at(index), kind })
    }

    proptest! {
        #[test]
        fn changes_survive_the_round_trip(list in prop::collection::vec(change(), 0..20)) {
            let mut encoded = Vec::new();
            list.iter().for_each(|change| change.encode(&mut encoded));
            let decoded: Result<Vec<_>, _> = changes(&encoded).collect();
            prop_assert_eq!(decoded.unwrap(), list);
        }

        #[test]
        fn a_table_and_a_list_of_slots_change_alike(
            list in prop::collection::vec(change(), 0..30),
            slots in prop_oneof![Just(0..SLOT_COUNT), (0..8000u16, 0..8000u16).prop_map(|(first, len)| first..first + len)],
        ) {
            let mut table = SlotCounts::default();
            let mut lists = vec![vec![0; slots.len()]; COUNTERS];
            for change in &list {
                table.apply(change);
                change.apply(slots.start, &mut lists[index_of(change.db)]);
            }
            let mut twice = SlotCounts::default();
            twice.add_all(&table, false);
            twice.add_all(&table, false);
            twice.add_all(&table, true);
            for (index, list) in lists.iter().enumerate() {
                prop_assert_eq!(&table.of(database_at(index), slots.clone()), list);
                prop_assert_eq!(&twice.of(database_at(index), slots.clone()), list);
            }
        }

        #[test]
        fn damaged_changes_never_panic(bytes in any::<Vec<u8>>()) {
            let mut counts = vec![0; SLOT_COUNT.into()];
            changes(&bytes).flatten().for_each(|change| change.apply(0, &mut counts));
        }
    }

    #[test]
    fn every_database_has_its_own_index() {
        assert!((0..COUNTERS).all(|index| index_of(database_at(index)) == index));
    }

    #[test]
    fn one_more_key_takes_four_bytes() {
        for delta in [1, -1] {
            let mut encoded = Vec::new();
            CountChange {
                db: database::expiring_of(15),
                kind: ChangeKind::InSlot(Slot::new(16_383).unwrap(), delta),
            }
            .encode(&mut encoded);
            assert_eq!(encoded.len(), 4);
        }
    }
}
