//! Turns an operator's wish into moves: chooses the slots and the stores of new groups, or says why it cannot be done.
//!
//! Keys are spread over the slots by a hash, so groups are divided by their number of slots. A wish that listed moves
//! are already carrying out gives these moves.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{Destination, Move, MovePhase, MoveRefused, MovesRequest, RequestedMove, gather::HotSlot};
use crate::{ClusterState, GroupId, MoveId, SLOT_COUNT, SlotSet, StoreId, host_of};

/// The most groups that growing makes.
const GROUPS_MAX: usize = 1024;
/// The load of a thread, in percent of a core, from which on its groups need more room.
pub const BUSY_PERCENT: u32 = 70;

/// A change of the groups that an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wish {
    /// Moves half of a group's slots into a new group.
    Split(GroupId),
    /// Moves all slots of the group with the higher id into the other.
    Merge(GroupId, GroupId),
    Move(SlotSet, GroupId),
    /// Splits groups until there are this many; by default one for each host.
    Grow(Option<usize>),
    /// Merges groups into those with the lowest ids, until there are this many.
    Shrink(usize),
}

/// The facts from heartbeats that a plan needs.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The groups that have a leader.
    pub groups: BTreeMap<GroupId, GroupFacts>,
    /// The bytes that each store that is up has room for.
    pub room: BTreeMap<StoreId, u64>,
}

/// The report of one group's leader.
#[derive(Debug, Clone, Default)]
pub struct GroupFacts {
    pub leader: StoreId,
    pub bytes: u64,
    /// The number of slots and the bytes of consecutive runs of the group's slots.
    pub runs: Vec<[u64; 2]>,
    /// The slots of which another group borrows keys all the time.
    pub hot_slots: Vec<HotSlot>,
    pub is_loading: bool,
    pub is_importing: bool,
    /// The load of the group, and that of its thread, in percent of a core.
    pub load_percent: u32,
    pub thread_percent: u32,
    /// True if the thread's load has been at least [`BUSY_PERCENT`] for minutes.
    pub is_long_busy: bool,
}

/// The moves that fulfil a wish.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    pub request: MovesRequest,
    /// The listed moves that already work towards the wish.
    pub listed: Vec<MoveId>,
}

impl Facts {
    /// Returns the bytes of some slots of a group. The slots of one run count as equally full.
    pub fn bytes_of(&self, state: &ClusterState, group: GroupId, slots: &SlotSet) -> u64 {
        let (Some(all), Some(facts)) = (state.groups.get(&group), self.groups.get(&group)) else { return 0 };
        let whole = [[all.slots.len() as u64, facts.bytes]];
        let mut all = all.slots.iter();
        let part = |&[count, bytes]: &[u64; 2]| {
            let meant = all.by_ref().take(count as usize).filter(|&slot| slots.contains(slot)).count();
            (u128::from(bytes) * meant as u128 / u128::from(count.max(1))) as u64
        };
        if facts.runs.is_empty() { &whole[..] } else { &facts.runs }
            .iter()
            .map(part)
            .fold(0, u64::saturating_add)
    }
}

/// Plans a wish.
pub fn plan(state: &ClusterState, facts: &Facts, wish: &Wish) -> Result<Plan, MoveRefused> {
    state.check_movable()?;
    if facts.groups.values().any(|group| group.is_loading) {
        return Err(MoveRefused::Restoring);
    }
    if facts.groups.values().any(|group| group.is_importing) {
        return Err(MoveRefused::Importing);
    }
    let mut planner = Planner { state, facts, plan: Plan::default() };
    match wish {
        Wish::Split(group) => planner.split(*group),
        Wish::Merge(one, other) => planner.merge(*one.max(other), *one.min(other)),
        Wish::Move(slots, target) => planner.move_to(slots, *target),
        Wish::Grow(groups) => planner.grow(*groups),
        Wish::Shrink(groups) => planner.shrink(*groups),
    }?;
    planner.check_room()?;
    Ok(planner.plan)
}

/// Plans the split that `auto_split` makes now: of a group with more than `bytes_max`, or of the busiest group of a
/// thread that has long been busy while a store is idle. A cluster with one group is never split.
pub fn automatic(state: &ClusterState, facts: &Facts, bytes_max: u64) -> Option<Plan> {
    if state.groups_of(&SlotSet::all()).len() < 2 || !state.moves.listed.is_empty() {
        return None;
    }
    let is_idle = |store: &StoreId| {
        facts.groups.values().all(|it| it.leader != *store || it.thread_percent < BUSY_PERCENT / 2)
    };
    let has_idle_store = facts.room.keys().any(is_idle);
    let mut due: Vec<_> = facts
        .groups
        .iter()
        .filter(|(_, it)| it.bytes > bytes_max || it.is_long_busy && has_idle_store)
        .collect();
    due.sort_by_key(|(_, it)| Reverse((it.bytes > bytes_max, it.load_percent)));
    // Moving other groups' leaders away relieves a thread more cheaply.
    let is_main_load = |it: &GroupFacts| {
        let beside = facts.groups.values().filter(|other| other.leader == it.leader && other.is_long_busy);
        2 * it.load_percent > beside.map(|other| other.load_percent).sum::<u32>()
    };
    due.retain(|(_, it)| it.bytes > bytes_max || is_main_load(it));
    due.into_iter().find_map(|(&id, it)| {
        let plan = plan(state, facts, &Wish::Split(id)).ok()?;
        let moved: u64 = plan.request.moves.iter().map(|part| facts.bytes_of(state, id, &part.slots)).sum();
        // A group whose size comes from one slot would be split again and again.
        let divides_data = moved.min(it.bytes.saturating_sub(moved)) >= it.bytes / 10;
        (divides_data || it.bytes <= bytes_max).then_some(plan)
    })
}

struct Planner<'a> {
    state: &'a ClusterState,
    facts: &'a Facts,
    plan: Plan,
}

type Planned = Result<(), MoveRefused>;

impl<'a> Planner<'a> {
    /// Adds the listed moves that match the predicate to the plan. Returns true if there are any.
    fn adopt(&mut self, is_meant: impl Fn(&Move) -> bool) -> bool {
        let meant = self.state.moves.listed.iter().filter(|(_, it)| it.cancel.is_none() && is_meant(it));
        self.plan.listed.extend(meant.map(|(&id, _)| id));
        !self.plan.listed.is_empty()
    }

    /// Returns the slots of a group that can take part in a move.
    fn slots_of(&self, id: GroupId) -> Result<&'a SlotSet, MoveRefused> {
        let slots = &self.state.movable(id)?.slots;
        self.facts.groups.get(&id).map(|_| slots).ok_or(MoveRefused::NoLeader(id))
    }

    fn add(&mut self, source: GroupId, target: Destination, slots: SlotSet) -> Planned {
        self.state.moves.check_free(&slots)?;
        self.plan.request.moves.push(RequestedMove { source, target, slots });
        Ok(())
    }

    fn split(&mut self, id: GroupId) -> Planned {
        let groups = &self.state.groups;
        let fills_new_group =
            |listed: &Move| groups.get(&listed.target).is_some_and(|it| it.slots.is_subset(&listed.slots));
        if self.adopt(|listed| listed.source == id && fills_new_group(listed)) {
            return Ok(());
        }
        let half = self.slots_of(id)?.len() / 2;
        if half == 0 {
            return Err(MoveRefused::TooFewSlots(id));
        }
        let slots = self.spare_slots(id, half)?;
        self.add_groups(1)?;
        self.add(id, Destination::New(0), slots)
    }

    fn merge(&mut self, source: GroupId, target: GroupId) -> Planned {
        if source == target {
            return Err(MoveRefused::SameGroup(source));
        }
        self.slots_of(target)?;
        let has_ended = self.state.moves.ended.iter().any(|ended| ended.source == source);
        let is_merged = self.state.groups.get(&source).map_or(has_ended, |group| group.retired);
        if is_merged {
            return Ok(());
        }
        let is_this_merge = |listed: &Move| (listed.source, listed.target) == (source, target);
        if self.state.moves.listed.values().any(|listed| listed.involves(source) && !is_this_merge(listed)) {
            return Err(MoveRefused::Moving);
        }
        match self.slots_of(source)? {
            slots if slots.is_empty() && !self.state.moves.involve(source) => {
                self.add(source, Destination::Group(target), SlotSet::default())
            }
            slots => {
                self.adopt(|listed| is_this_merge(listed) && listed.phase == MovePhase::Recorded);
                self.move_to(slots, target)
            }
        }
    }

    fn move_to(&mut self, slots: &SlotSet, target: GroupId) -> Planned {
        let mut left = slots.difference(self.slots_of(target)?);
        self.adopt(|listed| listed.target == target && listed.slots.intersects(slots));
        self.plan.listed.sort_unstable();
        self.plan.listed.dedup();
        for id in &self.plan.listed {
            left = left.difference(&self.state.moves.listed[id].slots);
        }
        for source in self.state.groups_of(&left) {
            self.add(source, Destination::Group(target), left.intersection(self.slots_of(source)?))?;
        }
        Ok(())
    }

    fn grow(&mut self, groups: Option<usize>) -> Planned {
        let hosts: BTreeSet<&str> = self.usable_stores().map(|store| self.host(store)).collect();
        let serving: Vec<GroupId> = self.state.groups_of(&SlotSet::all());
        let wanted = groups.unwrap_or(hosts.len() / self.state.replication.max(1) as usize);
        if wanted > GROUPS_MAX {
            return Err(MoveRefused::TooManyGroups(GROUPS_MAX));
        }
        let state = self.state;
        let is_merging = |id: GroupId, slots: &SlotSet| {
            state.moves.listed.values().any(|it| it.cancel.is_none() && it.source == id && it.slots == *slots)
        };
        let lasting = state.groups.iter().filter(|(id, it)| !it.retired && !is_merging(**id, &it.slots));
        if lasting.count() >= wanted && self.adopt(|_| true) {
            return Ok(());
        }
        self.state.moves.check_none()?;
        let new = wanted.saturating_sub(serving.len());
        if new == 0 {
            return Ok(());
        }
        let mut spare = Vec::new();
        for id in serving {
            let surplus = self.slots_of(id)?.len().saturating_sub(usize::from(SLOT_COUNT).div_ceil(wanted));
            spare.push((id, self.spare_slots(id, surplus)?));
        }
        let all: usize = spare.iter().map(|(_, slots)| slots.len()).sum();
        let new = new.min(all);
        self.add_groups(new)?;
        let mut dealt = 0;
        for (source, slots) in spare {
            let mut parts: BTreeMap<usize, Vec<_>> = BTreeMap::new();
            for slot in slots.iter() {
                parts.entry(dealt * new / all).or_default().push(slot);
                dealt += 1;
            }
            for (at, part) in parts {
                self.add(source, Destination::New(at), SlotSet::from_slots(part))?;
            }
        }
        Ok(())
    }

    fn shrink(&mut self, wanted: usize) -> Planned {
        let state = self.state;
        let mut kept = self.state.groups_of(&SlotSet::all());
        let surplus = kept.split_off(wanted.max(1).min(kept.len()));
        let is_emptied = |id: &GroupId| {
            state.moves.listed.values().any(|it| {
                it.cancel.is_none() && it.slots == state.groups[id].slots && kept.contains(&it.target)
            })
        };
        if surplus.iter().all(is_emptied) && self.adopt(|listed| kept.contains(&listed.target)) {
            return Ok(());
        }
        state.moves.check_none()?;
        let mut sizes = BTreeSet::new();
        for id in kept {
            sizes.insert((self.slots_of(id)?.len(), id));
        }
        for source in surplus {
            let (slots, (size, target)) =
                (self.slots_of(source)?, sizes.pop_first().expect("one group is kept"));
            sizes.insert((size + slots.len(), target));
            self.add(source, Destination::Group(target), slots.clone())?;
        }
        Ok(())
    }

    /// Chooses up to `count` slots that a group gives away: its highest.
    fn spare_slots(&self, id: GroupId, count: usize) -> Result<SlotSet, MoveRefused> {
        let all = self.slots_of(id)?;
        Ok(SlotSet::from_slots(all.iter().skip(all.len().saturating_sub(count))))
    }

    fn usable_stores(&self) -> impl Iterator<Item = StoreId> + use<'a> {
        let Self { state, facts, .. } = *self;
        state
            .present_stores()
            .filter(move |store| facts.room.contains_key(store) && !state.stores[store].draining)
    }

    fn host(&self, store: StoreId) -> &'a str {
        host_of(&self.state.stores[&store].rpc_addr)
    }

    /// Places new groups on the stores with the fewest replicas, on different hosts and zones where there are enough. Each is
    /// first led by the one of its stores that leads the fewest groups.
    fn add_groups(&mut self, count: usize) -> Planned {
        let mut replicas: BTreeMap<StoreId, usize> = self.usable_stores().map(|store| (store, 0)).collect();
        let needed = (self.state.replication as usize).min(self.state.present_stores().count());
        if replicas.len() < needed.max(1) {
            return Err(MoveRefused::TooFewStores { needed, up: replicas.len() });
        }
        let mut led = replicas.clone();
        for (id, group) in self.state.groups.iter().filter(|(_, group)| !group.retired) {
            group
                .replicas
                .iter()
                .for_each(|replica| _ = replicas.entry(replica.store).and_modify(|n| *n += 1));
            self.facts
                .groups
                .get(id)
                .iter()
                .for_each(|facts| _ = led.entry(facts.leader).and_modify(|n| *n += 1));
        }
        for _ in 0..count {
            let mut stores: Vec<StoreId> = Vec::new();
            while stores.len() < needed {
                let closeness = |store: StoreId| self.state.closeness(store, stores.iter().copied());
                let free = replicas.keys().copied().filter(|store| !stores.contains(store));
                let best = match stores.is_empty() {
                    true => free.min_by_key(|store| (led[store], replicas[store])),
                    false => {
                        free.min_by_key(|store| (closeness(*store), replicas[store], usize::MAX - led[store]))
                    }
                };
                stores.push(best.expect("there are enough stores"));
            }
            stores.iter().for_each(|&store| *replicas.entry(store).or_default() += 1);
            *led.entry(stores[0]).or_default() += 1;
            self.plan.request.groups.push(stores);
        }
        Ok(())
    }

    /// Refuses a plan that would fill a disk. The source's space does not count, because it is freed only afterwards.
    fn check_room(&self) -> Planned {
        let (request, mut arriving) = (&self.plan.request, BTreeMap::<StoreId, u64>::new());
        for RequestedMove { source, target, slots } in &request.moves {
            let stores = match *target {
                Destination::Group(id) => self.state.groups[&id].replicas.iter().map(|it| it.store).collect(),
                Destination::New(at) => request.groups[at].clone(),
            };
            for store in stores {
                *arriving.entry(store).or_default() += self.facts.bytes_of(self.state, *source, slots);
            }
        }
        for (store, needed) in arriving {
            if let Some(&room) = self.facts.room.get(&store).filter(|&&room| room < needed) {
                return Err(MoveRefused::DiskTooSmall {
                    store: self.state.stores[&store].name.clone(),
                    needed,
                    room,
                });
            }
        }
        Ok(())
    }
}
