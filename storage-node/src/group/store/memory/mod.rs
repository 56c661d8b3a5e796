//! An in-memory layer of key-value changes that are not in RocksDB yet: single keys (points) and deleted
//! ranges.
//!
//! A layer hides the lower layers for every key that it contains. Points are in a hash map, so a lookup
//! touches one key. A sorted index for scans is updated only when a scan needs it, so writes that are never
//! scanned cost no sorting.

mod budget;
mod cleared;
mod key;
mod value;

use std::{collections::BTreeSet, ops::Bound};

pub use budget::{Budget, Share};
use bytes::Bytes;
pub use cleared::Ranges as ClearedRanges;
use datatypes::System;
use foldhash::quality::RandomState;
use hashbrown::{HashMap, hash_map::EntryRef};
pub use key::Key;
use parking_lot::{Mutex, MutexGuard};
use topology::SLOT_COUNT;
pub use value::Value;

use super::patch::Patch;

/// The first byte of internal keys. They are indexed apart, because the expiry index among them is scanned ten times a second.
const SYSTEM_KEYS: u8 = System::MARK;
/// The records of search indexes, which are too many to be sorted for each such scan.
const SEARCH_KEYS: datatypes::key::Range<2> = System::Index.range();
/// The estimated memory, in bytes, that a point takes in addition to its key and value.
const POINT_BYTES: usize = 64;
/// The number of removed keys that may stay in the sorted index, beyond twice the number of live keys.
const STALE_MAX: usize = 1024;

/// A layer of changes, each with a tag: the entry that wrote it, or `()`.
pub struct Layer<T> {
    points: HashMap<Key, (Value, T), RandomState>,
    order: Mutex<SortedIndex>,
    cleared: ClearedRanges<T>,
    bytes: usize,
}

/// The points and ranges that a range deletion removed from a layer, kept for undoing it.
pub struct Hidden<T> {
    points: Vec<(Key, (Value, T))>,
    ranges: Vec<(Bytes, Bytes, T)>,
}

impl<T: Copy> Hidden<T> {
    /// Removes the points and ranges whose tag matches the predicate.
    pub fn forget(&mut self, forget: impl Fn(T) -> bool) {
        self.points.retain(|(_, (_, tag))| !forget(*tag));
        self.ranges.retain(|(_, _, tag)| !forget(*tag));
    }
}

/// The sorted index of a layer's keys, which may also contain keys that were removed. User keys are indexed
/// only from the first scan over them on.
#[derive(Default)]
pub struct SortedIndex {
    sorted: BTreeSet<Key>,
    /// The user keys, the records of search indexes and the other internal keys that were added since their last scan, unsorted.
    recent: Vec<Key>,
    recent_search: Vec<Key>,
    recent_internal: Vec<Key>,
    indexes_user_keys: bool,
}

impl SortedIndex {
    fn add(&mut self, key: &Key) {
        match key.first() {
            Some(&SYSTEM_KEYS) if key.starts_with(&SEARCH_KEYS.from) => self.recent_search.push(key.clone()),
            Some(&SYSTEM_KEYS) => self.recent_internal.push(key.clone()),
            _ if self.indexes_user_keys => self.recent.push(key.clone()),
            _ => {}
        }
    }

    /// Adds each of the keys to the index.
    fn add_all<'a>(&mut self, keys: impl Iterator<Item = &'a Key>) {
        keys.for_each(|key| self.add(key));
    }

    /// Prepares the index for a scan of `from <= key < to`. The first scan of user keys adds all of `points`.
    fn complete<V>(&mut self, from: &[u8], to: &[u8], points: &HashMap<Key, V, RandomState>) {
        self.sorted.extend(self.recent_internal.drain(..).filter(|key| points.contains_key(&key[..])));
        if from < &SEARCH_KEYS.to[..] && &SEARCH_KEYS.from[..] < to {
            self.sorted.extend(self.recent_search.drain(..).filter(|key| points.contains_key(&key[..])));
        }
        if from.first() == Some(&SYSTEM_KEYS) {
            return;
        }
        if std::mem::replace(&mut self.indexes_user_keys, true) {
            self.sorted.extend(self.recent.drain(..).filter(|key| points.contains_key(&key[..])));
        } else {
            // Building a set from sorted keys is much faster than inserting each key.
            self.sorted = key::sorted(points.iter()).map(|(key, _)| key.clone()).collect();
        }
    }

    fn clear(&mut self) {
        self.sorted.clear();
        self.recent.clear();
        self.recent_search.clear();
        self.recent_internal.clear();
    }

    fn len(&self) -> usize {
        self.sorted.len() + self.recent.len() + self.recent_search.len() + self.recent_internal.len()
    }

    fn range<'a>(&'a self, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = &'a Key> + use<'a> {
        self.sorted.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)))
    }
}

impl<T> Default for Layer<T> {
    fn default() -> Self {
        Self {
            points: HashMap::default(),
            order: Mutex::default(),
            cleared: ClearedRanges::default(),
            bytes: 0,
        }
    }
}

impl<T: Copy> Clone for Layer<T> {
    fn clone(&self) -> Self {
        let (points, cleared) = (self.points.clone(), self.cleared.clone());
        let mut order = SortedIndex::default();
        order.add_all(points.keys());
        Self { points, cleared, order: Mutex::new(order), bytes: self.bytes }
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
    pub fn with_capacity(points: usize) -> Self {
        Self { points: HashMap::with_capacity_and_hasher(points, RandomState::default()), ..Self::default() }
    }

    pub fn get(&self, key: &[u8]) -> Found<T> {
        if let Some((value, tag)) = self.points.get(key) {
            return Found::Here(value.to_bytes(), *tag);
        }
        match self.clearing(key) {
            Some(tag) => Found::Here(None, tag),
            None => Found::Below,
        }
    }

    /// Prefetches a key's hash table entry into the CPU cache. The cache misses of many prefetches overlap,
    /// unlike those of dependent lookups.
    pub fn prefetch(&self, key: &[u8]) {
        std::hint::black_box(self.points.get(key).map(|(value, _)| value.len()));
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
        self.bytes += value.len();
        match self.points.entry_ref(key) {
            EntryRef::Occupied(mut point) => {
                let old = point.insert((value, tag));
                self.bytes = self.bytes.saturating_sub(old.0.len());
                Some(old)
            }
            EntryRef::Vacant(vacant) => {
                self.bytes += key.len() + POINT_BYTES;
                let key = owned();
                self.order.get_mut().add(&key);
                vacant.insert_with_key(key, (value, tag));
                self.trim_order();
                None
            }
        }
    }

    /// Applies a patch to a value in this layer. Does nothing if the value is missing or has the wrong
    /// length.
    pub fn patch(&mut self, key: &[u8], patch: &Patch<'_>) {
        let known = self.points.get_mut(key).filter(|(value, _)| value.len() == patch.before);
        let Some((value, _)) = known else { return };
        let before = std::mem::replace(value, Value::DELETED).into_bytes().unwrap_or_default();
        self.bytes = self.bytes.saturating_sub(before.len());
        *value = patch.apply(before).into();
        self.bytes += value.len();
    }

    /// Rebuilds the sorted index if it contains too many removed keys.
    fn trim_order(&mut self) {
        let order = self.order.get_mut();
        if order.len() > 2 * self.points.len() + STALE_MAX {
            order.clear();
            order.add_all(self.points.keys());
        }
    }

    /// Undoes a [`set`](Self::set), given the previous value that it returned.
    pub fn restore(&mut self, key: &[u8], previous: Option<(Value, T)>) {
        match previous {
            Some((value, tag)) => drop(self.set(key, value, tag)),
            None => drop(self.points.remove(key)),
        }
    }

    /// Deletes `from <= key < to` in this layer and hides that range in the lower layers. Returns the removed
    /// contents, for undoing.
    pub fn clear_range(&mut self, from: Bytes, to: Bytes, tag: T) -> Hidden<T> {
        if from >= to {
            return Hidden { points: Vec::new(), ranges: Vec::new() };
        }
        let order = self.order.get_mut();
        let points: Vec<_> = if from[..] <= [0, 0][..] || spans_many_slots(&from, &to) {
            // A flush or a move removes many points, which is not worth sorting them for.
            let points = self.points.extract_if(|key, _| from[..] <= key[..] && key[..] < to[..]).collect();
            *order = SortedIndex::default();
            order.add_all(self.points.keys());
            points
        } else {
            order.complete(&from, &to, &self.points);
            let range = Key::from(&from[..])..Key::from(&to[..]);
            order
                .sorted
                .extract_if(range, |_| true)
                .filter_map(|key| self.points.remove_entry(&key[..]))
                .collect()
        };
        for (key, (value, _)) in &points {
            self.bytes = self.bytes.saturating_sub(key.len() + value.len() + POINT_BYTES);
        }
        self.bytes += from.len() + to.len() + POINT_BYTES;
        Hidden { points, ranges: self.cleared.insert(from, to, tag) }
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
        if let Some((value, _)) = self.points.remove(key) {
            self.bytes = self.bytes.saturating_sub(key.len() + value.len() + POINT_BYTES);
            self.order.get_mut().sorted.remove(key);
        }
    }

    /// Removes `key` from the layer if its tag matches the predicate.
    pub fn forget(&mut self, key: &[u8], forget: impl Fn(T) -> bool) {
        if let EntryRef::Occupied(point) = self.points.entry_ref(key)
            && forget(point.get().1)
        {
            point.remove();
        }
        if self.points.is_empty() {
            let order = self.order.get_mut();
            order.clear();
            order.indexes_user_keys = false;
        }
    }

    /// Removes the deleted ranges whose tag matches the predicate.
    pub fn forget_cleared(&mut self, forget: impl Fn(T) -> bool) {
        self.cleared.forget(forget);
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

    /// Locks the sorted index, which [`scan`](Self::scan) needs for a scan of `from <= key < to`.
    pub fn order(&self, from: &[u8], to: &[u8]) -> MutexGuard<'_, SortedIndex> {
        let mut order = self.order.lock();
        order.complete(from, to, &self.points);
        order
    }

    /// Returns the points in `from <= key < to`, in key order.
    pub fn scan<'a>(
        &'a self,
        order: &'a SortedIndex,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = Point<'a>> + use<'a, T> {
        let live =
            |key: &Key| self.points.get_key_value(&key[..]).map(|(key, (value, _))| (key, value.get()));
        order.range(from, to).filter_map(live)
    }

    /// Returns all points in any order.
    pub fn points(&self) -> impl Iterator<Item = (&Key, &Value)> {
        self.points.iter().map(|(key, (value, _))| (key, value))
    }

    /// Returns the value of a point without copying it.
    pub fn peek(&self, key: &[u8]) -> Option<&(Value, T)> {
        self.points.get(key)
    }

    /// Returns all points in key order.
    pub fn sorted(&self) -> impl Iterator<Item = Point<'_>> {
        key::sorted(self.points.iter().map(|(key, (value, _))| (key, value.get())))
    }

    pub fn is_empty(&self) -> bool {
        self.points.is_empty() && self.cleared.is_empty()
    }

    pub fn len(&self) -> usize {
        self.points.len()
    }

    /// Returns an upper estimate of the layer's memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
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
        let order = layer.order(b"a", b"zz");
        let scanned: Vec<_> = layer.scan(&order, b"a", b"zz").collect();
        assert_eq!(scanned, [(&Key::from(&b"bb"[..]), Some(&b"2"[..]))]);
    }

    #[test]
    fn scans_see_exactly_the_points_however_writes_and_scans_alternate() {
        let key = |n: u32| Bytes::from(n.wrapping_mul(2_654_435_761).to_be_bytes().to_vec());
        let scan = |layer: &Layer<u64>, from: &[u8], to: &[u8]| {
            layer.scan(&layer.order(from, to), from, to).map(|(key, _)| key.clone()).collect::<Vec<_>>()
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
                let system = model.iter().filter(|key| key[0] == SYSTEM_KEYS);
                assert_eq!(scan(&layer, &[0xFF], &[0xFF; 5]), system.cloned().collect::<Vec<_>>());
            }
        }
        assert!(layer.order.get_mut().len() <= 2 * layer.len() + STALE_MAX);
        assert_eq!(scan(&layer.clone(), &[], &[0xFF; 5]), model.into_iter().collect::<Vec<_>>());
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
