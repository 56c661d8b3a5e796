//! Finds the slot of the key that has a given rank in the order of slots, for the commands that sample keys.

use topology::{Slot, SlotSet};

/// The number of slots whose keys are added up, so that a search takes no step for each slot.
const BLOCK_SLOTS: usize = 128;

/// The numbers of keys in some slots.
pub struct KeyRanks<'a> {
    counts: &'a [u32],
    /// The first slot of each block, with the number of keys in all earlier blocks.
    blocks: Vec<(usize, u64)>,
    total: u64,
}

impl<'a> KeyRanks<'a> {
    /// Ranks the keys of `slots`, given the number of keys in every slot.
    pub fn new(counts: &'a [u32], slots: &SlotSet) -> Self {
        let mut ranks = Self { counts, blocks: Vec::new(), total: 0 };
        for &(first, last) in slots.ranges() {
            let blocks = counts[first.into()..=last.into()].chunks(BLOCK_SLOTS);
            for (start, block) in (first.into()..).step_by(BLOCK_SLOTS).zip(blocks) {
                ranks.blocks.push((start, ranks.total));
                ranks.total += block.iter().copied().map(u64::from).sum::<u64>();
            }
        }
        ranks
    }

    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the slot of the key with this rank, which must be below the total.
    pub fn slot_of(&self, rank: u64) -> Slot {
        let (start, mut passed) = self.blocks[self.blocks.partition_point(|&(_, before)| before <= rank) - 1];
        let offset = self.counts[start..].iter().position(|&keys| {
            passed += u64::from(keys);
            passed > rank
        });
        offset.and_then(|offset| Slot::new((start + offset) as u16)).expect("the rank is below the total")
    }
}

#[cfg(test)]
mod tests {
    use topology::SLOT_COUNT;

    use super::*;

    #[test]
    fn each_key_of_the_given_slots_has_one_rank() {
        let counts = Vec::from_iter((0..u32::from(SLOT_COUNT)).map(|slot| slot / 300 % 2 * (slot % 3)));
        let slots = SlotSet::from_ranges([(5, 700), (1000, 1000), (16_000, SLOT_COUNT - 1)]);
        let ranks = KeyRanks::new(&counts, &slots);
        let keys_of = |slot: Slot| std::iter::repeat_n(slot, counts[usize::from(slot.number())] as usize);
        assert!((0..ranks.total()).map(|rank| ranks.slot_of(rank)).eq(slots.iter().flat_map(keys_of)));
    }
}
