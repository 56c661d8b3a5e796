//! The stamps by which a proxy learns that keys have not changed between the two halves of a double read (ADR 76).
//!
//! They are in the leader's memory. A stamp of another leadership is never current.

use topology::{SLOT_COUNT, Slot};

/// The last stamp that was issued before each slot was written or lent.
#[derive(Default)]
pub struct ReadStamps {
    /// Empty until the first stamp is issued.
    by_slot: Vec<u64>,
    last: u64,
    /// The last stamp that was issued before a change of all slots.
    of_all: u64,
}

impl ReadStamps {
    /// Returns a new stamp. `random` chooses the first one.
    pub fn issue(&mut self, random: u64) -> u64 {
        if self.by_slot.is_empty() {
            (self.by_slot, self.last, self.of_all) = (vec![0; SLOT_COUNT.into()], random >> 1, random >> 1);
        }
        self.last += 1;
        self.last
    }

    /// Records a change of a head record or part.
    #[inline]
    pub fn note(&mut self, stored: &[u8]) {
        if !self.by_slot.is_empty()
            && let Some(slot) = datatypes::key::slot_of_stored(stored)
        {
            self.by_slot[usize::from(slot.number())] = self.last;
        }
    }

    pub fn note_all(&mut self) {
        self.of_all = self.last;
    }

    /// Returns true if the slot has not changed since the stamp was issued.
    pub fn is_current(&self, slot: Slot, stamp: u64) -> bool {
        (self.of_all + 1..=self.last).contains(&stamp) && self.by_slot[usize::from(slot.number())] < stamp
    }
}
