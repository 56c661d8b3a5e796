//! A bounded map that forgets the entries that have not been used for the longest time.

use std::collections::BTreeMap;

/// The number of entries in each of the two generations.
pub const GENERATION_MAX: usize = 4096;

pub struct Recent<K, V> {
    young: BTreeMap<K, V>,
    old: BTreeMap<K, V>,
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self { young: BTreeMap::new(), old: BTreeMap::new() }
    }
}

impl<K: Ord + Copy, V> Recent<K, V> {
    /// Returns an entry, which thereby counts as used.
    pub fn get(&mut self, key: K) -> Option<&mut V> {
        if let Some(value) = self.old.remove(&key) {
            self.insert(key, value);
        }
        self.young.get_mut(&key)
    }

    pub fn insert(&mut self, key: K, value: V) {
        self.remove(key);
        if self.young.len() >= GENERATION_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, value);
    }

    pub fn remove(&mut self, key: K) {
        self.young.remove(&key);
        self.old.remove(&key);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.old.iter().chain(&self.young)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_in_use_outlasts_a_flood_of_others() {
        let mut recent = Recent::default();
        for key in 0..5 * GENERATION_MAX {
            recent.insert(key, ());
            assert!(recent.get(0).is_some());
        }
        assert!(recent.get(1).is_none() && recent.iter().count() <= 2 * GENERATION_MAX);
    }
}
