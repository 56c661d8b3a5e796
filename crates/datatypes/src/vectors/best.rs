//! Keeps the nearest of the items that it is offered.

use std::collections::BTreeMap;

use crate::number::sortable;

/// The items with the least distances so far. Their keys break ties.
pub struct Best<K, V> {
    count: usize,
    items: BTreeMap<(u64, K), (f64, V)>,
}

impl<K: Ord, V> Best<K, V> {
    pub fn new(count: usize) -> Self {
        Self { count, items: BTreeMap::new() }
    }

    pub fn is_full(&self) -> bool {
        self.items.len() >= self.count
    }

    /// Returns the distance beyond which an item is not kept.
    pub fn limit(&self) -> f64 {
        match self.items.last_key_value() {
            _ if !self.is_full() => f64::INFINITY,
            Some((_, (distance, _))) => *distance,
            None => f64::NEG_INFINITY,
        }
    }

    pub fn offer(&mut self, distance: f64, key: K, value: V) {
        if distance > self.limit() {
            return;
        }
        self.items.insert((u64::from_be_bytes(sortable(distance)), key), (distance, value));
        if self.items.len() > self.count {
            self.items.pop_last();
        }
    }

    /// Returns the items from the nearest on.
    pub fn into_sorted(self) -> impl Iterator<Item = (f64, K, V)> {
        self.items.into_iter().map(|((_, key), (distance, value))| (distance, key, value))
    }
}
