//! The stored bytes of each slot, for `maxmemory` and INFO (ADR 50).
//!
//! The leader knows the old and the new size of what a command writes, so log entries contain the differences:
//!
//! ```text
//! change := slot:u16le  delta:varint (zigzag)         the slot grows by `delta` bytes
//!         | first:u16le + 8000  last:u16le            these slots are empty
//!         | first:u16le + 8000  last:u16le + 8000     these slots are unmeasured
//! ```
//!
//! A slot is *unmeasured* after a deletion that was too large to read, and after an entry of a format before 4.
//! Its size then starts again from 0, so that it is never too high, and each replica finds the missing bytes in
//! the background: [`Measurement`].
//!
//! A flush writes the changed pages to RocksDB. An older build leaves them behind, which their index shows.
//!
//! ```text
//! FF 08  page:u8  →  256 × ( bytes:i64le  unmeasured:u8 )     stored unless all are zero
//! FF 08  FF       →  applied index:u64le
//! ```

use datatypes::{System, key, size::pair_bytes};
use topology::{SLOT_COUNT, Slot, SlotSet};

use super::{
    effects::{Malformed, put_signed, take_signed},
    garbage::Garbage,
};
use crate::engine::{EngineError, GroupDb, StoredPairs};

const PREFIX: [u8; 2] = System::SlotSizes.prefix();
const INDEX_KEY: [u8; 3] = System::SlotSizes.key(u8::MAX);
const PAGE_SLOTS: usize = 256;
const SLOT_BYTES: usize = 9;
const FLAG: u16 = 0x8000;
/// The number of runs into which evenly filled slots are divided for meta.
const RUNS: u64 = 128;
/// The number of pairs that are measured between two checks for cancellation.
const PAIRS_PER_CHECK: usize = 1 << 12;

/// Returns true if `key` is the RocksDB key of a record of sizes.
pub fn is_size_record(key: &[u8]) -> bool {
    key.starts_with(&PREFIX)
}

/// A change of the sizes of slots. Ranges of slots are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SizeChange {
    Grown(Slot, i64),
    Emptied(u16, u16),
    Unmeasured(u16, u16),
}

impl SizeChange {
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        let (first, last) = match self {
            Self::Grown(slot, delta) => {
                out.extend_from_slice(&slot.number().to_le_bytes());
                return put_signed(out, delta);
            }
            Self::Emptied(first, last) => (first | FLAG, last),
            Self::Unmeasured(first, last) => (first | FLAG, last | FLAG),
        };
        out.extend([first, last].into_iter().flat_map(u16::to_le_bytes));
    }

    pub fn take(rest: &mut &[u8]) -> Result<Self, Malformed> {
        let first = take_u16(rest)?;
        if let Some(slot) = Slot::new(first) {
            return Ok(Self::Grown(slot, take_signed(rest)?));
        }
        let last = take_u16(rest)?;
        match (first ^ FLAG, last & !FLAG) {
            (from, to) if from > to || to >= SLOT_COUNT => Err(Malformed("slots")),
            (from, to) if last & FLAG == 0 => Ok(Self::Emptied(from, to)),
            (from, to) => Ok(Self::Unmeasured(from, to)),
        }
    }
}

fn take_u16(rest: &mut &[u8]) -> Result<u16, Malformed> {
    let (&number, tail) = rest.split_first_chunk().ok_or(Malformed("truncated"))?;
    *rest = tail;
    Ok(u16::from_le_bytes(number))
}

/// The knowledge about one slot's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Exact,
    Unmeasured,
    /// The slot is unmeasured, and the result of the running measurement will be valid for it.
    Measuring,
}

/// The size of each slot of a group.
#[derive(Clone)]
pub struct SlotSizes {
    bytes: Vec<i64>,
    standings: Vec<Standing>,
    total: i64,
    /// The number of slots that are not exact.
    unmeasured: usize,
    /// A bit mask of the pages that have changed since the last flush.
    dirty: u64,
    /// The bytes by which the slots have shrunk.
    pub garbage: Garbage,
}

impl SlotSizes {
    /// Loads the sizes from a RocksDB that holds the state of `applied_index`.
    pub fn load(db: &GroupDb, applied_index: u64) -> Result<Self, EngineError> {
        let slots = usize::from(SLOT_COUNT);
        let bytes = vec![0; slots];
        let standings = vec![Standing::Exact; slots];
        let mut sizes =
            Self { bytes, standings, total: 0, unmeasured: 0, dirty: 0, garbage: Garbage::default() };
        let mut pages = db.reader().range(&PREFIX, &INDEX_KEY);
        while let Some((&[_, _, page], value)) = pages.item() {
            let slots = (usize::from(page) * PAGE_SLOTS..slots).take(PAGE_SLOTS);
            for (slot, &[bytes @ .., unmeasured]) in slots.zip(value.as_chunks::<SLOT_BYTES>().0) {
                let standing = if unmeasured == 0 { Standing::Exact } else { Standing::Unmeasured };
                sizes.set(slot, i64::from_le_bytes(bytes), standing);
            }
            pages.next();
        }
        pages.status()?;
        sizes.dirty = 0;
        if applied_index > 0 && db.get(&INDEX_KEY)?.as_deref() != Some(&applied_index.to_le_bytes()) {
            sizes.apply(SizeChange::Unmeasured(0, SLOT_COUNT - 1));
        }
        Ok(sizes)
    }

    /// Returns the bytes of all slots.
    pub fn total(&self) -> i64 {
        self.total
    }

    /// Returns the bytes of an inclusive range of slots.
    pub fn of(&self, first: u16, last: u16) -> i64 {
        self.bytes[first.into()..=last.into()].iter().fold(0, |sum, bytes| sum.wrapping_add(*bytes))
    }

    pub fn of_slots(&self, slots: &SlotSet) -> u64 {
        slots.ranges().iter().map(|&(first, last)| self.of(first, last)).sum::<i64>().max(0).cast_unsigned()
    }

    /// Divides `slots` into consecutive runs, and returns the number of slots and the bytes of each. A run of several slots
    /// has only a small part of all bytes.
    pub fn runs(&self, slots: &SlotSet) -> Vec<[u64; 2]> {
        let run_bytes_max = self.of_slots(slots) / RUNS;
        let mut runs = Vec::<[u64; 2]>::new();
        let ranges = slots.ranges().iter().map(|&(first, last)| &self.bytes[first.into()..=last.into()]);
        for bytes in ranges.flatten().map(|bytes| (*bytes).max(0).cast_unsigned()) {
            match runs.last_mut() {
                Some([count, sum]) if *sum + bytes <= run_bytes_max => {
                    (*count, *sum) = (*count + 1, *sum + bytes)
                }
                _ => runs.push([1, bytes]),
            }
        }
        runs
    }

    pub fn is_exact(&self) -> bool {
        self.unmeasured == 0
    }

    #[inline]
    pub fn apply(&mut self, change: SizeChange) {
        let (first, last, standing) = match change {
            SizeChange::Grown(slot, delta) => {
                let slot = usize::from(slot.number());
                return self.set(slot, self.bytes[slot].wrapping_add(delta), self.standings[slot]);
            }
            SizeChange::Emptied(first, last) => (first, last, Standing::Exact),
            SizeChange::Unmeasured(first, last) => (first, last, Standing::Unmeasured),
        };
        (first..=last).for_each(|slot| self.set(slot.into(), 0, standing));
    }

    /// Makes all slots unmeasured, after an entry that wrote without saying how much.
    pub fn forget(&mut self) {
        let is_forgotten = self.unmeasured == self.bytes.len() && self.total == 0;
        if !is_forgotten || self.standings[0] == Standing::Measuring {
            self.apply(SizeChange::Unmeasured(0, SLOT_COUNT - 1));
        }
    }

    #[inline]
    fn set(&mut self, slot: usize, bytes: i64, standing: Standing) {
        let before = (self.bytes[slot], self.standings[slot]);
        if before == (bytes, standing) {
            return;
        }
        (self.bytes[slot], self.standings[slot]) = (bytes, standing);
        self.total = self.total.wrapping_add(bytes.wrapping_sub(before.0));
        if bytes < before.0 {
            self.garbage.add(slot, before.0.saturating_sub(bytes));
        }
        self.unmeasured += usize::from(standing != Standing::Exact);
        self.unmeasured -= usize::from(before.1 != Standing::Exact);
        self.dirty |= 1 << (slot / PAGE_SLOTS);
    }

    /// Returns the unmeasured slots, and expects a [`Measurement`] of them on a state that is at least as new as
    /// this one.
    pub fn begin_measuring(&mut self) -> SlotSet {
        let unmeasured = (0..SLOT_COUNT).zip(&mut self.standings).filter(|(_, at)| **at != Standing::Exact);
        SlotSet::from_slots(unmeasured.filter_map(|(slot, standing)| {
            *standing = Standing::Measuring;
            Slot::new(slot)
        }))
    }

    /// Adds the bytes that a measurement found missing, except to slots that have started again from 0 since.
    pub fn correct(&mut self, missing: &[(Slot, i64)]) {
        for &(slot, bytes) in missing {
            let slot = usize::from(slot.number());
            if self.standings[slot] == Standing::Measuring {
                self.set(slot, self.bytes[slot].wrapping_add(bytes), Standing::Exact);
                // These bytes were counted as deleted when the slot started again from 0.
                self.garbage.add(slot, -bytes.max(0));
            }
        }
    }

    /// Returns the records to write with the state of `applied_index`. `None` marks a page to delete.
    pub fn take_changes(&mut self, applied_index: u64) -> Vec<([u8; 3], Option<Vec<u8>>)> {
        let mut changes = vec![(INDEX_KEY, Some(applied_index.to_le_bytes().to_vec()))];
        let dirty = std::mem::take(&mut self.dirty);
        let pages = self.bytes.chunks(PAGE_SLOTS).zip(self.standings.chunks(PAGE_SLOTS));
        for (number, (bytes, standings)) in (0u8..).zip(pages).filter(|(number, _)| dirty >> number & 1 == 1)
        {
            let mut page = Vec::with_capacity(PAGE_SLOTS * SLOT_BYTES);
            for (bytes, standing) in bytes.iter().zip(standings) {
                page.extend_from_slice(&bytes.to_le_bytes());
                page.push(u8::from(*standing != Standing::Exact));
            }
            let is_used = page.iter().any(|byte| *byte != 0);
            changes.push(([PREFIX[0], PREFIX[1], number], is_used.then_some(page)));
        }
        changes
    }
}

/// A scan that measures slots as RocksDB held them when the scan was created.
pub struct Measurement<'a> {
    pairs: StoredPairs<'a>,
    stored: SlotSizes,
}

impl<'a> Measurement<'a> {
    /// Begins to measure a RocksDB that holds the state of `applied_index`.
    pub fn begin(db: &'a GroupDb, applied_index: u64) -> Result<Self, EngineError> {
        let all = key::all_slots();
        Ok(Self {
            pairs: db.reader().once().range(&all.from, &all.to),
            stored: SlotSizes::load(db, applied_index)?,
        })
    }

    /// Returns the actual size minus the stored one for each of `slots`, or nothing if it was stopped. Blocks the
    /// thread until their pairs are read.
    pub fn run(
        mut self,
        slots: &SlotSet,
        is_stopped: impl Fn() -> bool,
    ) -> Result<Vec<(Slot, i64)>, EngineError> {
        let mut actual = vec![0; SLOT_COUNT.into()];
        let mut scanned = 0usize;
        for &(first, last) in slots.ranges() {
            // A seek passes all deletions up to the next live key, so the iterator must never go back.
            if self.pairs.key().is_some_and(|stored| stored < &first.to_be_bytes()[..]) {
                self.pairs.seek(first.to_be_bytes());
            }
            while let Some((stored, value)) = self.pairs.item() {
                let Some(slot) = key::slot_of_stored(stored).filter(|slot| slot.number() <= last) else {
                    break;
                };
                actual[usize::from(slot.number())] += pair_bytes(stored, value.len());
                scanned += 1;
                if scanned.is_multiple_of(PAIRS_PER_CHECK) && is_stopped() {
                    return Ok(Vec::new());
                }
                self.pairs.next();
            }
            self.pairs.status()?;
        }
        let missing = |at: usize| actual[at] - self.stored.bytes[at];
        Ok(slots.iter().map(|slot| (slot, missing(slot.number().into()))).collect())
    }
}
