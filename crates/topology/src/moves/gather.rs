//! Plans the moves that gather hot slots in the group that keeps borrowing their keys (ADR 76). They only add speed.

use std::{cmp::Reverse, collections::BTreeMap};

use super::plan::{BUSY_PERCENT, Facts, Plan, Wish, plan};
use crate::{ClusterState, GroupId, Slot, SlotSet};

/// The most slots that one group may have gathered lately.
const GATHERED_MAX: usize = 256;
/// The size above which a slot stays where it is.
const SLOT_BYTES_MAX: u64 = 1 << 30;

/// A slot of which another group borrows keys all the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HotSlot {
    pub slot: Slot,
    pub home: GroupId,
    pub loans_per_s: u32,
}

/// Returns the home that borrows the most, with the plan that moves its hot slots there. Only one home is served at a time,
/// so that two groups do not swap slots. The slots that were `gathered` lately stay in those homes.
pub fn gather(
    state: &ClusterState,
    facts: &Facts,
    gathered: &BTreeMap<Slot, GroupId>,
) -> Option<(GroupId, Plan)> {
    let mut by_home = BTreeMap::<GroupId, Vec<HotSlot>>::new();
    for (&lender, group) in &facts.groups {
        let Some(served) = state.groups.get(&lender).map(|it| &it.slots) else { continue };
        let may_leave = |hot: &&HotSlot| {
            served.contains(hot.slot)
                && served.len() > group.hot_slots.len()
                && gathered.get(&hot.slot) != Some(&lender)
                && facts.bytes_of(state, lender, &SlotSet::from_slots([hot.slot])) <= SLOT_BYTES_MAX
        };
        group
            .hot_slots
            .iter()
            .filter(may_leave)
            .for_each(|hot| by_home.entry(hot.home).or_default().push(*hot));
    }
    let mut homes = Vec::from_iter(by_home);
    homes.retain(|(home, _)| facts.groups.get(home).is_some_and(|it| it.thread_percent < BUSY_PERCENT));
    homes.sort_by_key(|(_, slots)| Reverse(slots.iter().map(|hot| u64::from(hot.loans_per_s)).sum::<u64>()));
    homes.into_iter().find_map(|(home, mut slots)| {
        slots.sort_by_key(|hot| Reverse(hot.loans_per_s));
        slots.truncate(GATHERED_MAX.saturating_sub(gathered.values().filter(|it| **it == home).count()));
        let wish = Wish::Move(SlotSet::from_slots(slots.iter().map(|hot| hot.slot)), home);
        plan(state, facts, &wish).ok().filter(|it| !it.request.moves.is_empty()).map(|it| (home, it))
    })
}
