//! The slots whose keys were used together: by one command that cannot be split, one transaction or one script. A split
//! leaves them in their group (ADR 58).
//!
//! ```text
//! FF 0B  →  ( week:u32be  bitmap:2048 bytes )*          the slots of the current week and of the two before
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use datatypes::{KvMut, StoreError, System, key};
use topology::{SLOT_COUNT, Slot, SlotSet};

pub const KEY: &[u8] = &System::Together.prefix();
const WEEK_MS: u64 = 7 * 24 * 3_600_000;
/// The number of earlier weeks whose slots count.
const WEEKS_KEPT: u32 = 2;
const BITMAP_BYTES: usize = SLOT_COUNT as usize / 8;
const WEEK_BYTES: usize = 4 + BITMAP_BYTES;
/// The seconds for which a mark is new, and the fewest without a new one after which marking has stopped.
const NEW_FOR_S: u64 = 3600;
const QUIET_MIN_S: u64 = 30;
/// The number of new slots that shows generated names: at once, or spread over some different seconds.
const BURST_SLOTS: usize = 256;
const TRICKLE_SLOTS: usize = 16;
const TRICKLE_SECONDS: usize = 3;

/// The slots that a leader has seen in use together this week.
#[derive(Default)]
pub struct Together {
    /// The slot of the first key of the command that is watched; `Some(None)` until there is one.
    first: Option<Option<Slot>>,
    week: u32,
    /// The bitmap of the slots; empty if there are none.
    seen: Vec<u8>,
    /// True if `seen` has slots that are not stored.
    has_news: bool,
}

fn week_of(time_ms: u64) -> u32 {
    (time_ms / WEEK_MS) as u32
}

fn slots_of(bitmap: &[u8]) -> impl Iterator<Item = Slot> + '_ {
    let used = (0..).zip(bitmap).filter(|(_, byte)| **byte != 0);
    used.flat_map(|(at, byte)| {
        (0..8).filter(move |bit| byte >> bit & 1 != 0).filter_map(move |bit| Slot::new(at * 8 + bit))
    })
}

/// Sets the bit of a slot. Returns true if it was not set.
fn set(bitmap: &mut [u8], slot: Slot) -> bool {
    let (byte, bit) = (&mut bitmap[usize::from(slot.number() / 8)], 1 << (slot.number() % 8));
    std::mem::replace(byte, *byte | bit) & bit == 0
}

/// Returns the weeks of a stored record that still count, each with its bitmap.
fn weeks(stored: &[u8], time_ms: u64) -> impl Iterator<Item = (u32, &[u8])> {
    let all = stored.as_chunks::<WEEK_BYTES>().0.iter().filter_map(|week| week.split_first_chunk());
    let weeks = all.map(|(week, bitmap)| (u32::from_be_bytes(*week), bitmap));
    weeks.filter(move |(week, _)| week.abs_diff(week_of(time_ms)) <= WEEKS_KEPT)
}

/// Returns the slots of a stored record.
pub fn decode(stored: Option<Bytes>, time_ms: u64) -> SlotSet {
    SlotSet::from_slots(weeks(&stored.unwrap_or_default(), time_ms).flat_map(|(_, bitmap)| slots_of(bitmap)))
}

/// Adds slots to the current week of the stored record. Returns the number of those that no week had.
pub fn add(kv: &mut dyn KvMut, slots: &SlotSet, time_ms: u64) -> Result<usize, StoreError> {
    let (stored, now) = (kv.get(KEY)?.unwrap_or_default(), week_of(time_ms));
    let (mut record, mut current) = (Vec::new(), vec![0; BITMAP_BYTES]);
    for (week, bitmap) in weeks(&stored, time_ms) {
        match week == now {
            true => current.copy_from_slice(bitmap),
            false => record.extend(week.to_be_bytes().iter().chain(bitmap)),
        }
    }
    if slots.iter().filter(|&slot| set(&mut current, slot)).count() > 0 {
        record.extend(now.to_be_bytes().iter().chain(&current));
        kv.put(Bytes::from_static(KEY), record.into());
    }
    Ok(slots.difference(&decode(Some(stored), time_ms)).len())
}

/// The slots that a leader has recently marked for the first time: their number for each second of group time.
#[derive(Default)]
pub struct NewMarks(BTreeMap<u64, usize>);

impl NewMarks {
    pub fn add(&mut self, slots: usize, time_ms: u64) {
        if slots > 0 {
            self.0.retain(|second, _| second.abs_diff(time_ms / 1000) < NEW_FOR_S);
            *self.0.entry(time_ms / 1000).or_default() += slots;
        }
    }

    /// Returns the number of the new slots if more are to be expected, and otherwise 0. An application with fixed names
    /// marks a few slots and stops. It counts as stopped once it has been quiet for as long as it had gone on.
    pub fn ongoing(&self, time_ms: u64) -> usize {
        let (Some(first), Some(last)) = (self.0.keys().next(), self.0.keys().next_back()) else { return 0 };
        let slots = self.0.values().sum();
        let are_many = slots >= BURST_SLOTS || slots >= TRICKLE_SLOTS && self.0.len() >= TRICKLE_SECONDS;
        if are_many && last.abs_diff(time_ms / 1000) < (last - first).max(QUIET_MIN_S) { slots } else { 0 }
    }
}

impl Together {
    /// Begins to watch a command, whose keys are in the `named` slots. It may read other keys, and need not read these.
    pub fn watch(&mut self, named: impl Iterator<Item = Slot>) {
        self.first = Some(None);
        named.for_each(|slot| self.note(slot));
    }

    #[inline]
    pub fn end_watching(&mut self) {
        self.first = None;
    }

    /// Notes that a record is read.
    #[inline]
    pub(super) fn read(&mut self, stored: &[u8]) {
        if self.first.is_some()
            && let Some(head) = key::parse_head(stored)
        {
            self.note(head.slot);
        }
    }

    fn note(&mut self, slot: Slot) {
        let Some(first) = self.first.as_mut().map(|first| *first.get_or_insert(slot)) else { return };
        if slot != first {
            self.seen.resize(BITMAP_BYTES, 0);
            self.has_news |= set(&mut self.seen, first) | set(&mut self.seen, slot);
        }
    }

    /// Returns this week's slots if some are not stored yet. The caller stores them.
    pub fn take_news(&mut self, time_ms: u64) -> Option<SlotSet> {
        let news = std::mem::take(&mut self.has_news).then(|| SlotSet::from_slots(slots_of(&self.seen)));
        if std::mem::replace(&mut self.week, week_of(time_ms)) != self.week {
            self.seen.clear();
        }
        news
    }
}

#[cfg(test)]
mod tests {
    use datatypes::{Kv, mem::MemKv};
    use topology::slot_of;

    use super::*;

    #[test]
    fn generated_names_are_told_from_fixed_ones() {
        let mut marks = NewMarks::default();
        marks.add(40, 0);
        marks.add(0, 1000);
        marks.add(2, 2000);
        assert_eq!(marks.ongoing(2000), 0);
        marks.add(6, 100_000);
        assert_eq!([100_000, 199_000, 200_000].map(|now_ms| marks.ongoing(now_ms)), [48, 48, 0]);
    }

    #[test]
    fn slots_that_one_command_reads_are_kept_for_two_weeks() {
        let (mut together, mut kv) = (Together::default(), MemKv::default());
        for (watches, keys) in [(false, ["x", "y"]), (true, ["{z}1", "{z}2"]), (true, ["a", "b"])] {
            if watches {
                together.watch(std::iter::empty());
            }
            keys.iter().for_each(|name| together.read(&key::head(0, name.as_bytes())));
        }
        let (now_ms, both) = (100 * WEEK_MS - 1, SlotSet::from_slots([slot_of(b"a"), slot_of(b"b")]));
        assert_eq!((together.take_news(now_ms), together.take_news(now_ms)), (Some(both.clone()), None));
        add(&mut kv, &both, now_ms).unwrap();
        assert_eq!(decode(kv.get(KEY).unwrap(), now_ms + 2 * WEEK_MS), both);
        assert!(decode(kv.get(KEY).unwrap(), now_ms + 3 * WEEK_MS).is_empty());
    }
}
