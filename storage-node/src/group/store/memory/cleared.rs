//! The key ranges that a layer has deleted. They are kept disjoint, so that one lookup finds the range that
//! contains a key.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

/// A map from the start of each deleted range to its exclusive end and the tag of its latest deletion.
#[derive(Clone)]
pub struct Ranges<T>(BTreeMap<Bytes, (Bytes, T)>);

impl<T> Default for Ranges<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Copy> Ranges<T> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the tag of the latest range deletion that covers `key`.
    pub fn of(&self, key: &[u8]) -> Option<T> {
        self.around(key).map(|(_, _, tag)| tag)
    }

    /// Returns the bounds and the tag of the deleted range that contains `key`.
    pub fn around(&self, key: &[u8]) -> Option<(&[u8], &[u8], T)> {
        if self.0.is_empty() {
            return None;
        }
        let (from, (to, tag)) =
            self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        (key < &to[..]).then_some((from, to, *tag))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.0.iter().map(|(from, (to, _))| (from, to))
    }

    /// Adds the deleted range `from <= key < to`. Returns the earlier ranges that it overlaps, for undoing.
    pub fn insert(&mut self, from: Bytes, to: Bytes, tag: T) -> Vec<(Bytes, Bytes, T)> {
        let before = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&from[..]))).next_back();
        let before = before.filter(|(_, (end, _))| *end > from).map(|(begin, _)| begin.clone());
        let inside = self.0.range::<[u8], _>((Bound::Included(&from[..]), Bound::Excluded(&to[..])));
        let begins: Vec<Bytes> = before.into_iter().chain(inside.map(|(begin, _)| begin.clone())).collect();
        let mut hidden = Vec::with_capacity(begins.len());
        for begin in begins {
            let Some((end, old)) = self.0.remove(&begin) else { continue };
            if begin < from {
                self.0.insert(begin.clone(), (from.clone(), old));
            }
            if end > to {
                self.0.insert(to.clone(), (end.clone(), old));
            }
            hidden.push((begin, end, old));
        }
        self.0.insert(from, (to, tag));
        hidden
    }

    /// Undoes an [`insert`](Self::insert); several must be undone latest first. Ranges that were forgotten
    /// meanwhile must have been removed from `hidden` too.
    pub fn restore(&mut self, from: &Bytes, to: &Bytes, hidden: Vec<(Bytes, Bytes, T)>) {
        self.0.remove(from);
        for (begin, end, tag) in hidden {
            if end > *to {
                self.0.remove(to);
            }
            self.0.insert(begin, (end, tag));
        }
    }

    /// Removes the ranges whose tag matches the predicate.
    pub fn forget(&mut self, forget: impl Fn(T) -> bool) {
        self.0.retain(|_, (_, tag)| !forget(*tag));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(at: u8) -> Bytes {
        Bytes::copy_from_slice(&[at])
    }

    fn tags(ranges: &Ranges<usize>) -> Vec<Option<usize>> {
        (0..16).map(|at| ranges.of(&key(at))).collect()
    }

    proptest! {
        #[test]
        fn the_latest_range_covers_a_key_and_all_can_be_undone(
            steps in prop::collection::vec((0..16u8, 1..8u8), 1..20),
            settled in 0..20usize,
        ) {
            let (mut ranges, mut model) = (Ranges::default(), vec![vec![None; 16]]);
            let mut done = Vec::new();
            for (tag, &(from, len)) in steps.iter().enumerate() {
                let to = (from + len).min(16);
                let mut next = model.last().unwrap().clone();
                next[usize::from(from)..usize::from(to)].fill(Some(tag));
                done.push((key(from), key(to), ranges.insert(key(from), key(to), tag)));
                prop_assert_eq!(&tags(&ranges), &next);
                model.push(next);
            }
            // Forget the settled ranges both in the table and in the undo records.
            ranges.forget(|tag| tag < settled);
            for (_, _, hidden) in &mut done {
                hidden.retain(|(_, _, tag)| *tag >= settled);
            }
            while let Some((from, to, hidden)) = done.pop().filter(|_| done.len() >= settled) {
                model.pop();
                ranges.restore(&from, &to, hidden);
                let expected: Vec<_> =
                    model.last().unwrap().iter().map(|tag| tag.filter(|tag| *tag >= settled)).collect();
                prop_assert_eq!(tags(&ranges), expected);
            }
        }
    }
}
