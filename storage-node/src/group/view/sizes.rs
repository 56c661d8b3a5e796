//! Records by how many bytes a command's writes change the [sizes of slots](crate::group::store::sizes).

use std::{hash::BuildHasher, ops::ControlFlow};

use datatypes::{key, size::pair_bytes};
use foldhash::fast::RandomState;
use topology::SLOT_COUNT;

use super::View;
use crate::group::store::{Span, memory::Found, sizes::SizeChange};

const CELLS: usize = 256;
/// The most pairs that one command reads to measure the ranges that it deletes.
const MEASURED_PAIRS: usize = 1 << 10;
/// The corresponding limit under `maxmemory`, where a slot should not count as empty even for a moment.
const MEASURED_PAIRS_BOUNDED: usize = 1 << 18;
/// The bytes of a long pair whose reading costs as much as reading one more pair.
const BYTES_PER_PAIR: usize = 1 << 10;

/// The value lengths of recently read and written store keys, by hash. A command mostly writes what it has just
/// read, so the old size needs no second lookup.
pub struct KnownLengths {
    cells: Box<[(u64, Option<u32>); CELLS]>,
    hasher: RandomState,
}

impl Default for KnownLengths {
    fn default() -> Self {
        Self { cells: Box::new([(0, None); CELLS]), hasher: RandomState::default() }
    }
}

impl KnownLengths {
    /// Records the length of a key's value, `None` if it has none. Returns the length before, if that was known.
    #[inline]
    pub fn replace(&mut self, key: &[u8], length: Option<usize>) -> Option<Option<usize>> {
        let hash = self.hasher.hash_one(key);
        let cell = &mut self.cells[hash as usize % CELLS];
        let (known, before) = std::mem::replace(cell, (hash, length.map(|length| length as u32)));
        (known == hash).then(|| before.map(|length| length as usize))
    }

    /// Returns true if the key is known to have no value.
    pub fn is_absent(&self, key: &[u8]) -> bool {
        let hash = self.hasher.hash_one(key);
        self.cells[hash as usize % CELLS] == (hash, None)
    }

    pub fn clear(&mut self) {
        self.cells.fill((0, None));
    }
}

impl View<'_> {
    /// Records the change of size for a key that is about to get a value of `length` bytes, or none.
    #[inline]
    pub(super) fn resize(&mut self, stored: &[u8], length: Option<usize>) {
        let Some(slot) = key::slot_of_stored(stored) else { return };
        let before = match self.overlay.lengths.replace(stored, length) {
            _ if self.overlay.job.is_some() => return,
            Some(known) => Ok(known),
            None => match self.overlay.layer.get(stored) {
                Found::Here(held, tag) => Ok(held.map(|held| tag.length_of(&held))),
                Found::Below => self.state.length_of(stored),
            },
        };
        let bytes = |length: Option<usize>| length.map_or(0, |length| pair_bytes(stored, length));
        match before.map(|before| bytes(length) - bytes(before)) {
            Ok(0) => {}
            Ok(growth) => self.effects.resize(SizeChange::Grown(slot, growth), growth),
            Err(_) => self.reset(slot.number(), slot.number(), SizeChange::Unmeasured),
        }
    }

    /// Records the change of size for a range of keys that is about to be deleted.
    pub(super) fn resize_range(&mut self, from: &[u8], to: &[u8]) {
        self.overlay.lengths.clear();
        let Some(slot) = key::slot_of_stored(from).filter(|_| self.overlay.job.is_none()) else { return };
        let first = slot.number();
        let end = key::slot_of_stored(to).map_or(SLOT_COUNT, |slot| slot.number());
        if from.len() == 2 && to.len() == 2 {
            return self.reset(first, end - 1, SizeChange::Emptied);
        }
        match (first == end).then(|| self.measure(from, to)).flatten() {
            Some(0) => {}
            Some(bytes) => self.effects.resize(SizeChange::Grown(slot, -bytes), -bytes),
            None => self.reset(first, end.clamp(first, SLOT_COUNT - 1), SizeChange::Unmeasured),
        }
    }

    /// Returns the bytes in a range, or `None` if the command may not read that much.
    fn measure(&mut self, from: &[u8], to: &[u8]) -> Option<i64> {
        let most = match self.overlay.facts.cluster.is_bounded {
            true => MEASURED_PAIRS_BOUNDED,
            false if self.is_slow_to_sort(from, to) => return None,
            false => MEASURED_PAIRS,
        };
        let measured = &mut self.measured_pairs;
        let mut bytes = 0;
        if *measured < most {
            let mut visit = |stored: &[u8], value: &[u8]| {
                bytes += pair_bytes(stored, value.len());
                *measured += 1 + (stored.len() + value.len()) / BYTES_PER_PAIR;
                if *measured < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            self.overlay.scan(self.state, Span::forward(from, to), &mut visit).ok()?;
        }
        (*measured < most).then_some(bytes)
    }

    /// Records that the sizes of some slots start again from 0.
    fn reset(&mut self, first: u16, last: u16, change: fn(u16, u16) -> SizeChange) {
        // Uncommitted growth is known only for the whole group. For fewer slots the total is exact again once the
        // entry is applied.
        let bytes = match (first, last + 1) {
            (0, SLOT_COUNT) => self.overlay.stored_bytes(self.state) + self.effects.growth(),
            _ => self.state.sizes.of(first, last),
        };
        self.effects.resize(change(first, last), -bytes);
    }
}
