//! Records which slots a client has written to, so that WAIT knows which groups to ask.

use std::cell::Cell;

use topology::{GroupId, SLOT_COUNT, Slot};

use crate::backend_api::{Submit, Target};

/// The number of consecutive slots that share one bit.
const SLOTS_PER_BIT: u16 = SLOT_COUNT / u64::BITS as u16;

/// A 64-bit map of the slot ranges that a client has written to. Groups serve few, long ranges, so the coarse
/// map rarely includes a group wrongly.
#[derive(Debug, Clone, Default)]
pub struct WrittenSlots(Cell<u64>);

impl WrittenSlots {
    /// Records that a command that may write is sent to `target`.
    pub fn record(&self, target: Target) {
        let bits = match target {
            Target::Slot(slot) => 1 << (slot.number() / SLOTS_PER_BIT),
            Target::Group(_) => u64::MAX,
        };
        self.0.set(self.0.get() | bits);
    }

    /// Returns the groups that serve the slots written to, without duplicates; all groups if there are none.
    pub fn groups(&self, backend: &dyn Submit) -> Vec<GroupId> {
        let mut groups = Vec::new();
        if self.0.get() != 0 {
            let is_written = |slot: &u16| self.0.get() & 1 << (slot / SLOTS_PER_BIT) != 0;
            for slot in (0..SLOT_COUNT).filter(is_written).filter_map(Slot::new) {
                let group = backend.group_of(slot).filter(|group| !groups.contains(group));
                groups.extend(group);
            }
        }
        if groups.is_empty() { backend.groups() } else { groups }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend_api::{Outgoing, Sink};

    /// A fake backend in which two groups serve half of the slots each, except for the last 1000, which are
    /// unserved.
    struct Halves;

    impl Submit for Halves {
        fn submit(&self, _: Outgoing<'_>, _: Sink) {}

        fn group_of(&self, slot: Slot) -> Option<GroupId> {
            let n = slot.number();
            (n < 15_384).then_some(GroupId(u64::from(n / 8192) + 1))
        }

        fn groups(&self) -> Vec<GroupId> {
            vec![GroupId(1), GroupId(2)]
        }
    }

    #[test]
    fn groups_written_to_are_known() {
        let written = WrittenSlots::default();
        assert_eq!(written.groups(&Halves), [GroupId(1), GroupId(2)], "nothing was written");
        written.record(Target::Slot(Slot::new(8192).unwrap()));
        assert_eq!(written.groups(&Halves), [GroupId(2)]);
        written.record(Target::Slot(Slot::new(8191).unwrap()));
        assert_eq!(written.groups(&Halves), [GroupId(1), GroupId(2)]);
        let nowhere = WrittenSlots::default();
        nowhere.record(Target::Slot(Slot::new(16_383).unwrap()));
        assert_eq!(nowhere.groups(&Halves), [GroupId(1), GroupId(2)], "nobody serves it");
        let edge = WrittenSlots::default();
        edge.record(Target::Slot(Slot::new(15_400).unwrap()));
        assert_eq!(edge.groups(&Halves), [GroupId(2)], "a run that a group has a part of");
        let all = WrittenSlots::default();
        all.record(Target::Group(GroupId(2)));
        assert_eq!(all.groups(&Halves).len(), 2);
    }
}
