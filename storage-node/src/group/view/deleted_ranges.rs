//! A cache of key ranges that are known to contain only deleted keys.
//!
//! A scan must skip deleted keys until RocksDB has compacted them. If the first key of a range is deleted
//! again and again, as in a queue in a sorted set or in the expiry index, each scan would skip all earlier
//! deletions. So a scan that skipped many keys records the empty range here, and later scans start at its
//! end.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

/// The most cached ranges. The cache is cleared when it is full.
const RANGES_MAX: usize = 4096;

/// A map from the start to the exclusive end of each empty key range. The ranges neither overlap nor touch.
#[derive(Default)]
pub struct DeletedRanges(BTreeMap<Bytes, Bytes>);

impl DeletedRanges {
    /// Returns the end of the empty range that contains `key`, if there is one.
    pub fn end(&self, key: &[u8]) -> Option<Bytes> {
        let (_, end) = self.last_from(key)?;
        (key < &end[..]).then(|| end.clone())
    }

    /// Returns the last empty range that starts at or before `key`.
    fn last_from(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        if self.0.is_empty() {
            return None;
        }
        self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }

    /// Records that `from <= key < to` is empty, merging it with adjacent ranges.
    pub fn add(&mut self, from: &[u8], to: Bytes) {
        if self.0.len() >= RANGES_MAX {
            self.0.clear();
        }
        let touched = self.last_from(from).filter(|(_, end)| from <= &end[..]);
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
    pub fn exclude(&mut self, key: &[u8]) {
        let Some((begin, end)) = self.last_from(key).filter(|(_, end)| key < &end[..]) else { return };
        let (begin, end) = (begin.clone(), end.clone());
        let successor = successor(key);
        if &begin[..] < key {
            self.0.insert(begin, Bytes::copy_from_slice(key));
        } else {
            self.0.remove(&begin);
        }
        if successor < end {
            self.0.insert(successor, end);
        }
    }

    /// Extends an empty range that ends at `key` past that key, which was just deleted.
    pub fn extend_over(&mut self, key: &[u8]) {
        if self.last_from(key).is_some_and(|(_, end)| &end[..] == key) {
            self.add(key, successor(key));
        }
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// Returns the smallest key that is greater than `key`.
fn successor(key: &[u8]) -> Bytes {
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
        Scan(u8, u8),
    }

    proptest! {
        #[test]
        fn a_deleted_range_contains_no_stored_key(steps in prop::collection::vec(prop_oneof![
            2 => any::<u8>().prop_map(Step::Put),
            3 => any::<u8>().prop_map(Step::Delete),
            3 => (any::<u8>(), any::<u8>()).prop_map(|(from, to)| Step::Scan(from.min(to), from.max(to))),
        ], 0..200)) {
            let mut deleted_ranges = DeletedRanges::default();
            let mut stored: BTreeSet<u8> = (0..=255).collect();
            for step in steps {
                match step {
                    Step::Put(key) => {
                        stored.insert(key);
                        deleted_ranges.exclude(&[key]);
                    }
                    Step::Delete(key) => {
                        stored.remove(&key);
                        deleted_ranges.extend_over(&[key]);
                    }
                    Step::Scan(from, to) => {
                        let first = stored.range(from..to).next().copied().unwrap_or(to);
                        if from < first {
                            deleted_ranges.add(&[from], Bytes::copy_from_slice(&[first]));
                            prop_assert!(deleted_ranges.end(&[from]).unwrap() >= Bytes::copy_from_slice(&[first]));
                        }
                    }
                }
                prop_assert!(stored.iter().all(|&key| deleted_ranges.end(&[key]).is_none()));
                let ends = deleted_ranges.0.values().zip(deleted_ranges.0.keys().skip(1));
                prop_assert!(deleted_ranges.0.iter().all(|(begin, end)| begin < end) && ends.into_iter().all(|(a, b)| a < b));
            }
        }
    }
}
