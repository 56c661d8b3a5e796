//! An in-memory layer of key-value changes that are not in RocksDB yet: single keys (points) and deleted
//! ranges.
//!
//! A layer hides the lower layers for every key that it contains. Its points are divided among [tables](Table) by ranges
//! of slots. Each grows and is sorted by itself, so neither stalls the group for longer in a large layer.

mod cleared;
mod key;
mod pool;
mod prefetch;
mod table;
mod value;

use std::ops::{Bound, Range};

use bytes::Bytes;
pub use cleared::Ranges as ClearedRanges;
use datatypes::System;
pub use key::Key;
pub use pool::{Pool, Share};
pub use prefetch::Prefetch;
use topology::SLOT_COUNT;
pub use value::Value;

use self::table::{Table, Tagged};
use super::patch::Patch;

/// The number of tables for the keys of slots, one for each first byte.
const SLOT_TABLES: usize = SLOT_COUNT as usize >> 8;
/// The internal keys have three more tables: before, among and after the records of search indexes. Those are too many
/// to be sorted for each scan of the expiry index, which comes ten times a second.
const TABLES: usize = SLOT_TABLES + 3;
const SEARCH_KEYS: datatypes::key::Range<2> = System::Index.range();
/// The estimated memory, in bytes, that a point takes in addition to its key and value.
const POINT_BYTES: usize = 64;

/// A layer of changes, each with a tag: the entry that wrote it, or `()`.
pub struct Layer<T> {
    /// The tables in the order of their keys. There are none before the first point.
    tables: Vec<Table<T>>,
    len: usize,
    /// The most points that one table has had.
    table_len_max: usize,
    cleared: ClearedRanges<T>,
    bytes: usize,
}

/// The points and ranges that a range deletion removed from a layer, kept for undoing it.
pub struct Hidden<T> {
    points: Vec<Tagged<T>>,
    ranges: Vec<(Bytes, Bytes, T)>,
}

impl<T: Copy> Hidden<T> {
    /// Removes the points and ranges whose tag matches the predicate.
    pub fn forget(&mut self, forget: impl Fn(T) -> bool) {
        self.points.retain(|(_, (_, tag))| !forget(*tag));
        self.ranges.retain(|(_, _, tag)| !forget(*tag));
    }
}

impl<T> Default for Layer<T> {
    fn default() -> Self {
        Self { tables: Vec::new(), len: 0, table_len_max: 0, cleared: ClearedRanges::default(), bytes: 0 }
    }
}

impl<T: Copy> Clone for Layer<T> {
    fn clone(&self) -> Self {
        Self { tables: self.tables.clone(), cleared: self.cleared.clone(), ..*self }
    }
}

/// Returns the index of the table for a key. A higher key has no lower index.
#[inline]
fn table_of(key: &[u8]) -> usize {
    match key.first().map_or(0, |&first| usize::from(first)) {
        first @ ..SLOT_TABLES => first,
        _ => {
            SLOT_TABLES + usize::from(key >= &SEARCH_KEYS.from[..]) + usize::from(key >= &SEARCH_KEYS.to[..])
        }
    }
}

/// Returns true if a range of store keys covers a sixteenth of all slots or more.
fn spans_many_slots(from: &[u8], to: &[u8]) -> bool {
    let slot = |key: &[u8]| key.first_chunk().map_or(0, |slot| u16::from_be_bytes(*slot)).min(SLOT_COUNT);
    slot(to).saturating_sub(slot(from)) >= SLOT_COUNT / 16
}

/// A key in a layer with its value; `None` means that the key is deleted.
pub type Point<'a> = (&'a Key, Option<&'a [u8]>);

/// The result of looking up a key in one layer.
#[derive(Debug, PartialEq, Eq)]
pub enum Found<T> {
    /// The layer has a value for the key (`Some`) or deletes it (`None`).
    Here(Option<Bytes>, T),
    /// The layer does not contain the key, so the next lower layer decides.
    Below,
}

impl<T: Copy> Layer<T> {
    /// Returns an empty layer with room for as many points as this one has.
    pub fn successor(&self) -> Self {
        let tables = self.tables.iter().map(|table| Table::with_capacity(table.points().len())).collect();
        Self { tables, ..Self::default() }
    }

    /// Returns the indexes of the tables that may have keys `from <= key < to`.
    fn tables_of(&self, from: &[u8], to: &[u8]) -> Range<usize> {
        let last = table_of(to) - usize::from(to == SEARCH_KEYS.from || to == SEARCH_KEYS.to);
        if self.tables.is_empty() { 0..0 } else { table_of(from).min(last)..last + 1 }
    }

    pub fn get(&self, key: &[u8]) -> Found<T> {
        if let Some((value, tag)) = self.peek(key) {
            return Found::Here(value.to_bytes(), *tag);
        }
        match self.clearing(key) {
            Some(tag) => Found::Here(None, tag),
            None => Found::Below,
        }
    }

    /// Sets or deletes a key. Returns the key's previous value and tag in this layer.
    pub fn set(&mut self, key: &[u8], value: Value, tag: T) -> Option<(Value, T)> {
        self.set_as(key, || Key::from(key), value, tag)
    }

    /// Sets or deletes a key like [`set`](Self::set), but clones the given [`Key`] instead of copying its
    /// bytes.
    pub fn set_shared(&mut self, key: &Key, value: Value, tag: T) -> Option<(Value, T)> {
        self.set_as(key, || key.clone(), value, tag)
    }

    fn set_as(
        &mut self,
        key: &[u8],
        owned: impl FnOnce() -> Key,
        value: Value,
        tag: T,
    ) -> Option<(Value, T)> {
        if self.tables.is_empty() {
            self.tables.resize_with(TABLES, || Table::with_capacity(0));
        }
        self.bytes += value.len();
        let table = &mut self.tables[table_of(key)];
        let old = table.set(key, owned, (value, tag));
        match &old {
            Some((old, _)) => self.bytes = self.bytes.saturating_sub(old.len()),
            None => {
                (self.len, self.bytes) = (self.len + 1, self.bytes + key.len() + POINT_BYTES);
                self.table_len_max = self.table_len_max.max(table.points().len());
            }
        }
        old
    }

    /// Applies a patch to a value in this layer. Does nothing if the value is missing or has the wrong
    /// length.
    pub fn patch(&mut self, key: &[u8], patch: &Patch<'_>) {
        let known = self.tables.get_mut(table_of(key)).and_then(|table| table.get_mut(key));
        let Some((value, _)) = known.filter(|(value, _)| value.len() == patch.before) else { return };
        let before = std::mem::replace(value, Value::DELETED).into_bytes().unwrap_or_default();
        self.bytes = self.bytes.saturating_sub(before.len());
        *value = patch.apply(before).into();
        self.bytes += value.len();
    }

    /// Undoes a [`set`](Self::set), given the previous value that it returned.
    pub fn restore(&mut self, key: &[u8], previous: Option<(Value, T)>) {
        match previous {
            Some((value, tag)) => drop(self.set(key, value, tag)),
            None => self.forget(key, |_| true),
        }
    }

    /// Deletes `from <= key < to` in this layer and hides that range in the lower layers. Returns the removed
    /// contents, for undoing.
    pub fn clear_range(&mut self, from: Bytes, to: Bytes, tag: T) -> Hidden<T> {
        if from >= to {
            return Hidden { points: Vec::new(), ranges: Vec::new() };
        }
        let mut points = Vec::new();
        let are_many = from[..] <= [0, 0][..] || spans_many_slots(&from, &to);
        for at in self.tables_of(&from, &to) {
            self.tables[at].remove_range(&from, &to, are_many, &mut points);
        }
        points.iter().for_each(|(key, (value, _))| self.count_removed(key, value));
        self.bytes += from.len() + to.len() + POINT_BYTES;
        Hidden { points, ranges: self.cleared.insert(from, to, tag) }
    }

    fn count_removed(&mut self, key: &[u8], value: &Value) {
        self.len -= 1;
        self.bytes = self.bytes.saturating_sub(key.len() + value.len() + POINT_BYTES);
    }

    /// Undoes a [`clear_range`](Self::clear_range), given the contents that it returned. All later changes
    /// must be undone first.
    pub fn restore_range(&mut self, from: &Bytes, to: &Bytes, hidden: Hidden<T>) {
        if from >= to {
            return;
        }
        self.cleared.restore(from, to, hidden.ranges);
        for (key, (value, tag)) in hidden.points {
            self.set(&key, value, tag);
        }
    }

    /// Removes a point, so that the lower layers decide again.
    pub fn remove(&mut self, key: &[u8]) {
        if let Some(value) = self.tables.get_mut(table_of(key)).and_then(|table| table.remove(key)) {
            self.count_removed(key, &value);
        }
    }

    /// Removes `key` from the layer if its tag matches the predicate.
    pub fn forget(&mut self, key: &[u8], forget: impl Fn(T) -> bool) {
        if let Some(value) = self.tables.get_mut(table_of(key)).and_then(|table| table.forget(key, forget)) {
            self.count_removed(key, &value);
        }
    }

    /// Removes the deleted ranges whose tag matches the predicate.
    pub fn forget_cleared(&mut self, forget: impl Fn(T) -> bool) {
        self.cleared.forget(forget);
    }

    /// Adds the changes of a later layer.
    pub fn absorb(&mut self, later: Self) {
        for (from, to) in later.cleared() {
            let tag = later.clearing(from).expect("a deleted range has its first key");
            self.clear_range(from.clone(), to.clone(), tag);
        }
        for (key, (value, tag)) in later.tables.into_iter().flat_map(Table::into_points) {
            self.set_shared(&key, value, tag);
        }
    }

    /// Returns true if the layer sets or deletes the key.
    pub fn hides(&self, key: &[u8]) -> bool {
        self.peek(key).is_some() || self.clearing(key).is_some()
    }

    /// Returns the number of keys that a scan of this range would have to sort first.
    pub fn unsorted(&self, from: &[u8], to: &[u8]) -> usize {
        self.tables_of(from, to).map(|at| self.tables[at].unsorted()).sum()
    }

    /// Returns the number of points.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn clearing(&self, key: &[u8]) -> Option<T> {
        self.cleared.of(key)
    }

    /// Returns the bounds of the deleted range that contains `key`.
    pub fn cleared_around(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        self.cleared.around(key).map(|(from, to, _)| (from, to))
    }

    /// Returns the deleted ranges, which are disjoint, in key order.
    pub fn cleared(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.cleared.iter()
    }

    /// Returns the points in `from <= key < to`, in key order. A table is sorted only when the scan reaches it.
    pub fn scan<'a, 'k>(
        &'a self,
        from: &'k [u8],
        to: &'k [u8],
    ) -> impl DoubleEndedIterator<Item = Point<'a>> + use<'a, 'k, T> {
        let tables = self.tables[self.tables_of(from, to)].iter();
        tables.filter(|table| !table.points().is_empty()).flat_map(move |table| {
            let keys = table.sorted().range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
            keys.filter_map(|key| Some((key, table.points().get(&key[..])?.0.get())))
        })
    }

    /// Returns all points in any order.
    pub fn points(&self) -> impl Iterator<Item = (&Key, &Value)> {
        self.tables.iter().flat_map(Table::points).map(|(key, (value, _))| (key, value))
    }

    /// Returns the value of a point without copying it.
    #[inline]
    pub fn peek(&self, key: &[u8]) -> Option<&(Value, T)> {
        self.tables.get(table_of(key))?.points().get(key)
    }

    /// Edits a value with its tag, if it is a long one.
    pub fn edit_long(&mut self, key: &[u8], edit: impl FnOnce(&mut Bytes, T)) {
        let point = self.tables.get_mut(table_of(key)).and_then(|table| table.get_mut(key));
        if let Some((Value::Long(value), tag)) = point {
            self.bytes = self.bytes.saturating_sub(value.len());
            edit(value, *tag);
            self.bytes += value.len();
        }
    }

    /// Returns all points in key order.
    pub fn sorted(&self) -> impl Iterator<Item = Point<'_>> {
        self.tables
            .iter()
            .flat_map(|table| key::sorted(table.points().iter().map(|(key, (value, _))| (key, value.get()))))
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0 && self.cleared.is_empty()
    }

    /// Returns the most points that one table has had.
    pub fn table_len_max(&self) -> usize {
        self.table_len_max
    }

    /// Returns an upper estimate of the layer's memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn b(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn v(text: &'static str) -> Value {
        Value::from(b(text))
    }

    #[test]
    fn a_cleared_range_hides_what_is_below_and_points_set_later_show() {
        let mut layer = Layer::default();
        layer.set(b"b", v("1"), 1u64);
        layer.clear_range(b("a"), b("c"), 2);
        layer.set(b"bb", v("2"), 3);
        assert_eq!(layer.get(b"b"), Found::Here(None, 2));
        assert_eq!(layer.get(b"bb"), Found::Here(Some(b("2")), 3));
        assert_eq!(layer.get(b"c"), Found::Below);
        assert_eq!(layer.clearing(b"aa"), Some(2));
        assert_eq!(layer.clearing(b"z"), None);
        let scanned: Vec<_> = layer.scan(b"a", b"zz").collect();
        assert_eq!(scanned, [(&Key::from(&b"bb"[..]), Some(&b"2"[..]))]);
    }

    #[test]
    fn scans_see_exactly_the_points_however_writes_and_scans_alternate() {
        let key = |n: u32| Bytes::from(n.wrapping_mul(2_654_435_761).to_be_bytes().to_vec());
        let scan = |layer: &Layer<u64>, from: &[u8], to: &[u8]| {
            layer.scan(from, to).map(|(key, _)| key.clone()).collect::<Vec<_>>()
        };
        let (mut layer, mut model) = (Layer::default(), BTreeSet::new());
        for n in 0..20_000u32 {
            layer.set(&key(n), v("v"), u64::from(n));
            model.insert(Key::from(&key(n)[..]));
            if n >= 100 {
                layer.forget(&key(n - 100), |_| true);
                model.remove(&key(n - 100)[..]);
            }
            if n % 1777 == 0 {
                let (from, to) = (&[0x20][..], &[0xFE][..]);
                let inside = model.iter().filter(|key| key[..] >= *from && key[..] < *to);
                assert_eq!(scan(&layer, from, to), inside.cloned().collect::<Vec<_>>());
                let system = model.iter().filter(|key| key[0] == System::MARK);
                assert_eq!(scan(&layer, &[0xFF], &[0xFF; 5]), system.cloned().collect::<Vec<_>>());
            }
        }
        assert_eq!(layer.len, model.len());
        assert_eq!(scan(&layer.clone(), &[], &[0xFF; 5]), model.into_iter().collect::<Vec<_>>());
    }

    #[test]
    fn a_scan_crosses_the_tables_in_both_directions() {
        let (from, to) = (SEARCH_KEYS.from, SEARCH_KEYS.to);
        let keys: [&[u8]; 11] = [
            &[],
            &[0],
            &[0, 9],
            &[1],
            &[63, 255],
            &[64],
            &[from[0]],
            &from,
            &[from[0], from[1], 0],
            &to,
            &[255; 3],
        ];
        let mut layer = Layer::default();
        keys.iter().for_each(|key| _ = layer.set(key, v("v"), ()));
        assert!(layer.sorted().map(|(key, _)| &key[..]).eq(keys));
        for (first, end) in (0..keys.len()).flat_map(|end| (0..=end).map(move |first| (first, end))) {
            let scan = || layer.scan(keys[first], keys[end]).map(|(key, _)| &key[..]);
            assert!(scan().eq(keys[first..end].iter().copied()), "{first} to {end}");
            assert!(scan().rev().eq(keys[first..end].iter().rev().copied()), "{end} to {first}");
            let mut cleared = layer.clone();
            cleared.clear_range(Bytes::copy_from_slice(keys[first]), Bytes::copy_from_slice(keys[end]), ());
            assert_eq!(cleared.points().count(), keys.len() - (end - first));
        }
    }

    #[test]
    fn restoring_a_range_undoes_clearing_it() {
        let mut layer = Layer::default();
        layer.set(b"b", v("1"), 1u64);
        layer.set(b"d", v("2"), 1);
        layer.clear_range(b("c"), b("f"), 2);
        layer.set(b"e", v("3"), 3);
        let state = |layer: &Layer<u64>| {
            let points: Vec<_> = layer.sorted().map(|(key, _)| key.clone()).collect();
            let tags: Vec<_> =
                ["a", "b", "c", "d", "e", "f"].map(|key| layer.clearing(key.as_bytes())).into();
            (points, tags, layer.bytes())
        };
        let before = state(&layer);
        let hidden = layer.clear_range(b("a"), b("d"), 4);
        assert_eq!(layer.get(b"b"), Found::Here(None, 4));
        assert_eq!((layer.clearing(b"c"), layer.clearing(b"d")), (Some(4), Some(2)));
        layer.restore_range(&b("a"), &b("d"), hidden);
        let after = state(&layer);
        assert_eq!((&after.0, &after.1), (&before.0, &before.1));
        let inner = layer.clear_range(b("d"), b("e"), 5);
        assert_eq!(
            [layer.clearing(b"c"), layer.clearing(b"d"), layer.clearing(b"e")],
            [Some(2), Some(5), Some(2)]
        );
        layer.restore_range(&b("d"), &b("e"), inner);
        assert_eq!(state(&layer).1, before.1);
        // Deleting and restoring an empty range changes nothing.
        let nothing = layer.clear_range(b("c"), b("b"), 6);
        layer.restore_range(&b("c"), &b("b"), nothing);
        assert_eq!(state(&layer).1, before.1);
    }

    #[test]
    fn restore_undoes_set() {
        let mut layer = Layer::default();
        layer.set(b"k", v("1"), 1u64);
        let before = layer.set(b"k", Value::DELETED, 2);
        layer.restore(b"k", before);
        assert_eq!(layer.get(b"k"), Found::Here(Some(b("1")), 1));
    }
}
