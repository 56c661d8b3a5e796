//! The points of a layer in one range of keys.
//!
//! They are in a hash map, so a lookup touches one key. Their order is brought up to date only when a scan needs it, so
//! writes that are never scanned cost no sorting.

use std::{collections::BTreeSet, hash::BuildHasher, sync::OnceLock};

use foldhash::quality::RandomState;
use hashbrown::{HashMap, hash_map::EntryRef};
use parking_lot::Mutex;

use super::{Key, Value, key};

/// The number of removed keys that may stay in the order, beyond twice the number of live keys.
const STALE_MAX: usize = 64;

/// A key with its value and its tag.
pub type Tagged<T> = (Key, (Value, T));

pub struct Table<T> {
    points: HashMap<Key, (Value, T), RandomState>,
    /// The keys in order, from a scan until the next change. It may also have keys that were removed.
    sorted: OnceLock<BTreeSet<Key>>,
    /// The order at the last scan, if the keys have changed since. With `None`, the next scan sorts them all.
    outdated: Mutex<Option<Outdated>>,
}

struct Outdated {
    sorted: BTreeSet<Key>,
    added: Vec<Key>,
}

impl<T: Copy> Table<T> {
    pub fn with_capacity(points: usize) -> Self {
        Self::of(HashMap::with_capacity_and_hasher(points, RandomState::default()))
    }

    fn of(points: HashMap<Key, (Value, T), RandomState>) -> Self {
        Self { points, sorted: OnceLock::new(), outdated: Mutex::default() }
    }

    pub fn points(&self) -> &HashMap<Key, (Value, T), RandomState> {
        &self.points
    }

    pub fn into_points(self) -> impl Iterator<Item = Tagged<T>> {
        self.points.into_iter()
    }

    /// Returns the point that probably has this key, without reading it.
    #[inline]
    pub fn likely_point(&self, key: &[u8]) -> Option<(&Key, &(Value, T))> {
        self.points.raw_entry().from_hash(self.points.hasher().hash_one(key), |_| true)
    }

    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut (Value, T)> {
        self.points.get_mut(key)
    }

    /// Sets a point, and returns the earlier one. `owned` makes a new key.
    #[inline]
    pub fn set(&mut self, key: &[u8], owned: impl FnOnce() -> Key, point: (Value, T)) -> Option<(Value, T)> {
        match self.points.entry_ref(key) {
            EntryRef::Occupied(mut old) => return Some(old.insert(point)),
            EntryRef::Vacant(vacant) if self.sorted.get().is_none() && self.outdated.get_mut().is_none() => {
                vacant.insert_with_key(owned(), point);
            }
            EntryRef::Vacant(vacant) => {
                let key = owned();
                vacant.insert_with_key(key.clone(), point);
                self.add_to_order(key);
            }
        }
        None
    }

    fn add_to_order(&mut self, key: Key) {
        let outdated = self.outdated.get_mut();
        if let Some(sorted) = self.sorted.take() {
            *outdated = Some(Outdated { sorted, added: Vec::new() });
        }
        outdated.take_if(|order| order.sorted.len() + order.added.len() > 2 * self.points.len() + STALE_MAX);
        if let Some(order) = outdated {
            order.added.push(key);
        }
    }

    /// Removes a point if its tag matches the predicate, and returns its value. The key stays in the order for a while.
    #[inline]
    pub fn forget(&mut self, key: &[u8], forget: impl Fn(T) -> bool) -> Option<Value> {
        let EntryRef::Occupied(point) = self.points.entry_ref(key) else { return None };
        let (value, _) = forget(point.get().1).then(|| point.remove())?;
        if self.points.is_empty() {
            self.drop_order();
        }
        Some(value)
    }

    /// Removes a point, also from the order, and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<Value> {
        let (value, _) = self.points.remove(key)?;
        let outdated = self.outdated.get_mut().as_mut().map(|order| &mut order.sorted);
        if let Some(sorted) = self.sorted.get_mut().or(outdated) {
            sorted.remove(key);
        }
        Some(value)
    }

    /// Moves the points with `from <= key < to` into `removed`. With `are_many`, that is not worth sorting them for.
    pub fn remove_range(&mut self, from: &[u8], to: &[u8], are_many: bool, removed: &mut Vec<Tagged<T>>) {
        if are_many || self.points.is_empty() {
            removed.extend(self.points.extract_if(|key, _| from <= &key[..] && &key[..] < to));
            return self.drop_order();
        }
        self.sorted();
        let Some(sorted) = self.sorted.get_mut() else { return };
        let keys = sorted.extract_if(Key::from(from)..Key::from(to), |_| true);
        removed.extend(keys.filter_map(|key| self.points.remove_entry(&key[..])));
    }

    /// Returns the number of keys that [`Self::sorted`] would have to sort.
    pub fn unsorted(&self) -> usize {
        match self.sorted.get() {
            Some(_) => 0,
            None => self.outdated.lock().as_ref().map_or(self.points.len(), |order| order.added.len()),
        }
    }

    fn drop_order(&mut self) {
        self.sorted.take();
        self.outdated.get_mut().take();
    }

    /// Returns the keys in order, and perhaps some that were removed.
    pub fn sorted(&self) -> &BTreeSet<Key> {
        self.sorted.get_or_init(|| match self.outdated.lock().take() {
            Some(Outdated { mut sorted, added }) => {
                sorted.extend(added.into_iter().filter(|key| self.points.contains_key(&key[..])));
                sorted
            }
            // Building a set from sorted keys is much faster than inserting each key.
            None => key::sorted(self.points.iter()).map(|(key, _)| key.clone()).collect(),
        })
    }
}

impl<T: Copy> Clone for Table<T> {
    fn clone(&self) -> Self {
        Self::of(self.points.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_keys_do_not_pile_up_in_the_order() {
        let mut table = Table::with_capacity(0);
        for n in 0..20_000u32 {
            table.set(&n.to_be_bytes(), || Key::from(&n.to_be_bytes()[..]), (Value::DELETED, ()));
            table.forget(&n.wrapping_sub(100).to_be_bytes(), |()| true);
            assert!(table.sorted().len() <= 2 * 101 + STALE_MAX + 1);
        }
    }
}
