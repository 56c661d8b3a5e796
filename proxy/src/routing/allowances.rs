//! Divides `maxmemory` among the groups, by the bytes that their replies report (ADR 50).
//!
//! Invariant: no key counts twice. A group's figure counts only while the newest topology gives it the very slots that
//! it has counted, and the group counts as empty otherwise.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use proto::v1::{Allowance, Batch, MemoryUse};
use tokio::time::Instant;
use topology::{ClusterState, GroupId, Version};

/// The time after a home's reply in which a lender may still count the keys that the home has deleted.
const RETURN_TIME: Duration = Duration::from_millis(200);

/// The last known use of `maxmemory` by each group. All workers of a proxy share it.
#[derive(Debug, Default)]
pub struct Allowances(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    version: Version,
    maxmemory: u64,
    /// The groups that have slots, each with its number of slots.
    groups: BTreeMap<GroupId, (u64, MemoryUse)>,
    /// The time at which a home has last reported the figure of each lender.
    relayed_at: BTreeMap<GroupId, Instant>,
}

impl Allowances {
    /// Follows a topology, unless it is older than the last one.
    pub fn follow(&self, state: &ClusterState) {
        let mut table = self.0.lock();
        if state.version <= table.version {
            return;
        }
        let version = state.version;
        let maxmemory = state.settings.maxmemory;
        let serving = state.groups.iter().filter(|(_, group)| maxmemory > 0 && !group.slots.is_empty());
        let groups = serving.map(|(&id, group)| {
            let empty = MemoryUse { slots: group.slots.fingerprint(), ..MemoryUse::default() };
            let known = table.groups.get(&id).filter(|(_, known)| known.slots == empty.slots);
            (id, known.copied().unwrap_or((group.slots.len() as u64, empty)))
        });
        *table = Table { version, maxmemory, groups: groups.collect(), relayed_at: BTreeMap::new() };
    }

    /// Records a group's own figure, unless a home has just reported one that knows more about the lent keys.
    pub fn record(&self, used: MemoryUse, now: Instant) {
        let Table { groups, relayed_at, .. } = &mut *self.0.lock();
        if let Some((group, (_, known))) = groups.iter_mut().find(|(_, (_, known))| known.slots == used.slots)
            && !(used.has_loans && relayed_at.get(group).is_some_and(|at| now < *at + RETURN_TIME))
        {
            *known = used;
        }
    }

    /// Records the figure of a lender, as a home has reported it.
    pub fn record_of_lender(&self, used: MemoryUse, now: Instant) {
        let Table { groups, relayed_at, .. } = &mut *self.0.lock();
        if let Some((group, (_, known))) = groups.iter_mut().find(|(_, (_, known))| known.slots == used.slots)
        {
            *known = used;
            relayed_at.insert(*group, now);
        }
    }

    /// Makes a group count as empty, because its figure can no longer be kept current.
    pub fn forget(&self, group: GroupId) {
        self.0.lock().groups.entry(group).and_modify(|(_, known)| known.bytes = 0);
    }

    /// Gives each batch the allowance of its group.
    pub fn attach(&self, batches: &mut [Batch]) {
        let table = self.0.lock();
        batches.iter_mut().for_each(|batch| batch.allowance = table.allowance(GroupId(batch.group)));
    }
}

impl Table {
    /// Returns the max-min fair share of a group that wants to grow. Another group keeps its bytes if it cannot evict or
    /// is below its share. The rest is divided by the number of slots.
    fn allowance(&self, group: GroupId) -> Option<Allowance> {
        let &(own_slots, MemoryUse { slots, .. }) = self.groups.get(&group)?;
        let others = || self.groups.iter().filter(|(id, _)| **id != group).map(|(_, other)| *other);
        let fixed = others()
            .filter(|(_, used)| !used.can_evict)
            .fold(0, |sum, (_, used)| used.bytes.saturating_add(sum));
        let refuses_above = self.maxmemory.saturating_sub(fixed);
        let mut rivals: Vec<_> = others().filter(|(_, used)| used.can_evict).collect();
        let mut left = refuses_above;
        loop {
            let all_slots = own_slots + rivals.iter().map(|(slots, _)| slots).sum::<u64>();
            let share =
                move |slots: u64| (u128::from(left) * u128::from(slots) / u128::from(all_slots)) as u64;
            let content = rivals.extract_if(.., |(slots, used)| used.bytes <= share(*slots));
            match content.map(|(_, used)| used.bytes).reduce(u64::saturating_add) {
                Some(bytes) => left -= bytes,
                None => {
                    return Some(Allowance {
                        maxmemory: self.maxmemory,
                        slots,
                        evicts_above: share(own_slots),
                        refuses_above,
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use topology::{Group, SlotSet};

    use super::*;

    /// Returns a topology with a bound of 900 bytes, in which group 1, 2 and 3 have these slots.
    fn state(version: u64, slots: [u16; 3]) -> ClusterState {
        let groups =
            (1..).map(GroupId).zip(slots.map(|slot| Group::of(SlotSet::from_ranges([(slot, slot)]))));
        let mut state =
            ClusterState { version: Version(version), groups: groups.collect(), ..ClusterState::default() };
        state.settings.maxmemory = 900;
        state
    }

    fn used(slot: u16, (bytes, can_evict): (u64, bool)) -> MemoryUse {
        MemoryUse {
            slots: SlotSet::from_ranges([(slot, slot)]).fingerprint(),
            bytes,
            can_evict,
            has_loans: false,
        }
    }

    fn of_first(allowances: &Allowances) -> (u64, u64) {
        let allowance = allowances.0.lock().allowance(GroupId(1)).unwrap();
        (allowance.evicts_above, allowance.refuses_above)
    }

    #[test]
    fn a_group_gets_what_the_others_leave_or_its_fair_share() {
        let allowances = Allowances::default();
        allowances.follow(&state(1, [1, 2, 3]));
        for (second, third, expected) in [
            ((10, true), (20, true), (870, 900)),
            ((100, true), (800, true), (400, 900)),
            ((700, true), (800, true), (300, 900)),
            ((700, false), (800, true), (100, 200)),
            ((700, false), (800, false), (0, 0)),
        ] {
            [used(2, second), used(3, third)]
                .into_iter()
                .for_each(|used| allowances.record(used, Instant::now()));
            assert_eq!(of_first(&allowances), expected, "{second:?} {third:?}");
        }
    }

    #[test]
    fn a_lender_does_not_bring_back_what_a_home_has_just_deleted() {
        let (allowances, now) = (Allowances::default(), Instant::now());
        allowances.follow(&state(1, [1, 2, 3]));
        let lending = MemoryUse { has_loans: true, ..used(2, (600, false)) };
        allowances.record_of_lender(used(2, (100, false)), now);
        for (figure, at, left) in
            [(lending, now, 800), (used(2, (200, false)), now, 700), (lending, now + RETURN_TIME, 300)]
        {
            allowances.record(figure, at);
            assert_eq!(of_first(&allowances), (left, left));
        }
    }

    #[test]
    fn the_keys_of_a_moved_slot_count_once() {
        let allowances = Allowances::default();
        allowances.follow(&state(1, [1, 2, 3]));
        [used(2, (600, false)), used(3, (50, false))]
            .into_iter()
            .for_each(|used| allowances.record(used, Instant::now()));
        allowances.follow(&state(2, [2, 4, 3]));
        assert_eq!(of_first(&allowances), (850, 850));
    }
}
