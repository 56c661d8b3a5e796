//! An estimate of the deleted bytes that RocksDB's files still hold, for deciding where to compact.
//!
//! Each replica keeps its own, in memory. What a restart forgets is left to RocksDB's own compactions.

use std::ops::Range;

use topology::SLOT_COUNT;

/// The number of slots that are counted together.
pub const BUCKET_SLOTS: usize = 16;

/// The bytes that were deleted in each bucket of slots since it was last compacted.
#[derive(Clone)]
pub struct Garbage(Vec<i64>);

impl Default for Garbage {
    fn default() -> Self {
        Self(vec![0; usize::from(SLOT_COUNT) / BUCKET_SLOTS])
    }
}

impl Garbage {
    /// Adds deleted bytes of a slot, or takes some back.
    #[inline]
    pub fn add(&mut self, slot: usize, bytes: i64) {
        let bucket = &mut self.0[slot / BUCKET_SLOTS];
        *bucket = bucket.saturating_add(bytes);
    }

    /// Returns the deleted bytes of a range of whole buckets, given as slots.
    pub fn of(&self, slots: Range<usize>) -> u64 {
        self.0[buckets(slots)]
            .iter()
            .fold(0, |sum, bytes| sum.saturating_add((*bytes).max(0).cast_unsigned()))
    }

    /// Forgets what `earlier` had counted in a range of whole buckets, which were compacted since.
    pub fn remove(&mut self, earlier: &Self, slots: Range<usize>) {
        buckets(slots).for_each(|at| self.0[at] = self.0[at].saturating_sub(earlier.0[at]).max(0));
    }
}

fn buckets(slots: Range<usize>) -> Range<usize> {
    slots.start / BUCKET_SLOTS..slots.end / BUCKET_SLOTS
}
