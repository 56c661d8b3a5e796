//! A cache of key ranges that are known to contain only deleted keys.
//!
//! A scan must skip deleted keys until RocksDB has compacted them. If the first key of a range is deleted
//! again and again, as in a queue in a sorted set or in the expiry index, each scan would skip all earlier
//! deletions. So a scan that skipped many keys records the empty range here, and later scans start at its
//! end.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

/// The number of deleted keys that a scan must skip before its empty range is worth caching.
pub const PASSED_MIN: u64 = if cfg!(test) { 1 } else { 64 };
/// The most cached ranges. The cache is cleared when it is full.
const VOIDS_MAX: usize = 4096;

/// A map from the start to the exclusive end of each empty key range. The ranges neither overlap nor touch.
#[derive(Default)]
pub struct Voids(BTreeMap<Bytes, Bytes>);

impl Voids {
    /// Returns the end of the empty range that contains `key`, if there is one.
    pub fn end(&self, key: &[u8]) -> Option<Bytes> {
        let (_, end) = self.until(key)?;
        (key < &end[..]).then(|| end.clone())
    }

    /// Returns the last empty range that starts at or before `key`.
    fn until(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        if self.0.is_empty() {
            return None;
        }
        self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }

    /// Records that `from <= key < to` is empty, merging it with adjacent ranges.
    pub fn add(&mut self, from: &[u8], to: Bytes) {
        if self.0.len() >= VOIDS_MAX {
            self.0.clear();
        }
        let touched = self.until(from).filter(|(_, end)| from <= &end[..]);
        let begin = touched.map_or_else(|| Bytes::copy_from_slice(from), |(begin, _)| begin.clone());
        let mut end = to;
        while let Some((next, reach)) = self.0.range::<Bytes, _>(&begin..=&end).next() {
            let next = next.clone();
            end = end.max(reach.clone());
            self.0.remove(&next);
        }
        self.0.insert(begin, end);
    }

    /// Removes `key` from the empty range that contains it, because the key may now exist.
    pub fn fill(&mut self, key: &[u8]) {
        let Some((begin, end)) = self.until(key).filter(|(_, end)| key < &end[..]) else { return };
        let (begin, end) = (begin.clone(), end.clone());
        let behind = behind(key);
        if &begin[..] < key {
            self.0.insert(begin, Bytes::copy_from_slice(key));
        } else {
            self.0.remove(&begin);
        }
        if behind < end {
            self.0.insert(behind, end);
        }
    }

    /// Extends an empty range that ends at `key` past that key, which was just deleted.
    pub fn vacate(&mut self, key: &[u8]) {
        if self.until(key).is_some_and(|(_, end)| &end[..] == key) {
            self.add(key, behind(key));
        }
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// Returns the smallest key that is greater than `key`.
fn behind(key: &[u8]) -> Bytes {
    Bytes::from([key, &[0]].concat())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Step {
        Put(u8),
        Delete(u8),
        /// Scans from the first key towards the second, and records the empty range that it skipped.
        Walk(u8, u8),
    }

    proptest! {
        #[test]
        fn nothing_is_stored_in_a_void(steps in prop::collection::vec(prop_oneof![
            2 => any::<u8>().prop_map(Step::Put),
            3 => any::<u8>().prop_map(Step::Delete),
            3 => (any::<u8>(), any::<u8>()).prop_map(|(from, to)| Step::Walk(from.min(to), from.max(to))),
        ], 0..200)) {
            let mut voids = Voids::default();
            let mut stored: BTreeSet<u8> = (0..=255).collect();
            for step in steps {
                match step {
                    Step::Put(key) => {
                        stored.insert(key);
                        voids.fill(&[key]);
                    }
                    Step::Delete(key) => {
                        stored.remove(&key);
                        voids.vacate(&[key]);
                    }
                    Step::Walk(from, to) => {
                        let first = stored.range(from..to).next().copied().unwrap_or(to);
                        if from < first {
                            voids.add(&[from], Bytes::copy_from_slice(&[first]));
                            prop_assert!(voids.end(&[from]).unwrap() >= Bytes::copy_from_slice(&[first]));
                        }
                    }
                }
                prop_assert!(stored.iter().all(|&key| voids.end(&[key]).is_none()));
                let ends = voids.0.values().zip(voids.0.keys().skip(1));
                prop_assert!(voids.0.iter().all(|(begin, end)| begin < end) && ends.into_iter().all(|(a, b)| a < b));
            }
        }
    }
}
