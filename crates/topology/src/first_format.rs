//! Slot handling of data format 0 (commit `0c22d61`), by which meta replays the logs of that format.
//!
//! In format 0 a proxy *fronted* groups and was announced as the master of exactly their slots. So a slot
//! could change its master only by changing its group: it was *detached* from the old group, which then
//! refused it, and was given to the new one once the old group's leader had found it empty.
//!
//! Each such command must change the state exactly as it did then. Nothing here is used after
//! [`ClusterState::leave_first_format`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterState, Feature, Fronting, Group, GroupId, Proxy, ProxyId, Refused, Slot, SlotSet, Version,
};

/// The slots that a group no longer serves but may still hold keys of (format 0 only).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DetachedSlots {
    #[serde(rename = "parked", default, skip_serializing_if = "SlotSet::is_empty")]
    slots: SlotSet,
    /// The state version at which slots were last detached from the group.
    #[serde(rename = "parked_at", default, skip_serializing_if = "is_zero")]
    since: Version,
    /// The value of `since` when the group's leader last checked the detached slots for keys.
    #[serde(default, skip_serializing_if = "is_zero")]
    checked_at: Version,
}

fn is_zero(version: &Version) -> bool {
    version.0 == 0
}

impl ClusterState {
    pub(crate) fn is_first_format(&self) -> bool {
        !self.allows(Feature::AnnouncedSlots)
    }

    /// Converts the state from format 0 to format 1: turns fronted groups into announced slots, and gives
    /// every slot a group.
    pub(crate) fn leave_first_format(&mut self) {
        let given: BTreeMap<ProxyId, SlotSet> =
            self.proxies.iter().map(|(id, proxy)| (id.clone(), self.fronted_slots(proxy))).collect();
        let apart = self.proxies.iter().any(|(id, proxy)| proxy.realm != 0 && !self.forgotten.contains(id));
        let is_partial = !self.groups.is_empty() && self.first_realm_slots(0) != SlotSet::all();
        self.slots_by_hand = apart || is_partial;
        for (id, slots) in given {
            let arriving = self.moving.iter().filter(|(_, to)| **to == id);
            let arriving = SlotSet::from_slots(arriving.filter_map(|(&number, _)| Slot::new(number)));
            let leaving = self.moving.iter().filter(|(_, to)| **to != id);
            let leaving = SlotSet::from_slots(leaving.filter_map(|(&number, _)| Slot::new(number)));
            if let Some(proxy) = self.proxies.get_mut(&id) {
                proxy.slots = slots.difference(&leaving).union(&arriving);
                proxy.fronts.clear();
                if !self.slots_by_hand && !proxy.pinned {
                    // The proxy was a replica only because format 0 had fewer groups than proxies, so make it
                    // a master.
                    proxy.master_id = None;
                }
            }
        }
        self.moving.clear();
        for group in self.groups.values_mut() {
            group.slots = group.slots.union(&std::mem::take(&mut group.detached).slots);
        }
        let unowned = SlotSet::all().difference(&SlotSet::union_of(self.groups.values().map(|g| &g.slots)));
        if let Some(group) = self.groups.values_mut().min_by_key(|group| group.slots.len()) {
            group.slots = group.slots.union(&unowned);
        }
        self.format = 1;
    }

    /// Returns the slots of the groups that the proxy fronts, including those that are moving to another
    /// proxy.
    pub(crate) fn fronted_slots(&self, proxy: &Proxy) -> SlotSet {
        self.slots_and_moving(proxy.fronts.iter().filter_map(|group| self.groups.get(group)))
    }

    /// Returns the slots of a realm in format 0. Groups that no proxy fronts yet count for realm 0.
    pub(crate) fn first_realm_slots(&self, realm: u64) -> SlotSet {
        let elsewhere: BTreeSet<GroupId> = self
            .proxies
            .values()
            .filter(|proxy| proxy.realm != realm)
            .flat_map(|proxy| proxy.fronts.iter().copied())
            .collect();
        if realm == 0 {
            let groups = self.groups.iter().filter(|(id, _)| !elsewhere.contains(id));
            return self.slots_and_moving(groups.map(|(_, group)| group));
        }
        let here = self.proxies.values().filter(|proxy| proxy.realm == realm);
        self.slots_and_moving(here.flat_map(|proxy| &proxy.fronts).filter_map(|g| self.groups.get(g)))
    }

    fn slots_and_moving<'a>(&self, groups: impl Iterator<Item = &'a Group>) -> SlotSet {
        let groups: Vec<&Group> = groups.collect();
        let moving = self.moving.keys().filter_map(|&number| Slot::new(number));
        let moving = SlotSet::from_slots(
            moving.filter(|&slot| groups.iter().any(|g| g.detached.slots.contains(slot))),
        );
        SlotSet::union_of(groups.iter().map(|group| &group.slots).chain([&moving]))
    }

    pub(crate) fn first_set_fronts(&mut self, roles: &BTreeMap<ProxyId, Fronting>) -> Result<(), Refused> {
        for (id, role) in roles {
            if let Some(&unknown) = role.fronts.iter().find(|g| !self.groups.contains_key(g)) {
                return Err(Refused::UnknownGroup(unknown));
            }
            let known = &self.proxy(id)?.fronts;
            if role.fronts.iter().any(|group| !known.contains(group)) {
                self.bump_config_epoch(id)?;
            }
            let proxy = self.proxy_mut(id)?;
            proxy.fronts.clone_from(&role.fronts);
            proxy.master_id.clone_from(&role.master);
        }
        Ok(())
    }

    pub(crate) fn first_add_slots(&mut self, at: &ProxyId, slots: &SlotSet) -> Result<(), Refused> {
        if self.proxy(at)?.master_id.is_some() {
            return Err(Refused::AddSlotsToReplica);
        }
        if let Some(busy) = slots.iter().find(|&slot| self.owner(slot).is_some() || self.is_moving(slot)) {
            return Err(Refused::SlotBusy(busy.number()));
        }
        let mut homes: Vec<(GroupId, SlotSet)> = Vec::new();
        let mut free = slots.clone();
        for (&id, group) in &self.groups {
            let here = group.detached.slots.intersection(slots);
            if here.is_empty() {
                continue;
            }
            if self.fronted_by(id).is_some_and(|front| front != at) {
                return Err(Refused::SlotBusy(here.ranges()[0].0));
            }
            free = free.difference(&here);
            homes.push((id, here));
        }
        for (group, slots) in homes {
            self.front(at, group)?;
            self.group_mut(group)?.take_back(&slots);
        }
        if !free.is_empty() {
            let group = self.primary_group(at)?;
            self.give(group, &free)?;
        }
        let is_added = |slot: &u16| Slot::new(*slot).is_some_and(|slot| slots.contains(slot));
        self.proxy_mut(at)?.importing.retain(|slot, _| !is_added(slot));
        Ok(())
    }

    /// Unassigns slots in format 0, by detaching them from their groups.
    pub(crate) fn first_unassign(&mut self, slots: &SlotSet) {
        let version = self.next_version();
        for slot in slots.iter() {
            self.moving.remove(&slot.number());
        }
        for group in self.groups.values_mut() {
            let lost = group.slots.intersection(slots);
            if !lost.is_empty() {
                group.detach(&lost, version);
            }
        }
    }

    /// Applies SETSLOT NODE in format 0. An unassigned slot is assigned at once; any other starts moving, and
    /// arrives once it is found empty.
    pub(crate) fn first_set_owner(&mut self, slot: Slot, owner: &ProxyId) -> Result<(), Refused> {
        if let Some(target) = self.moving.get(&slot.number()) {
            return if target == owner { Ok(()) } else { Err(Refused::SlotBusy(slot.number())) };
        }
        let Some(group) = self.owner(slot) else {
            return self.first_add_slots(owner, &SlotSet::from_slots([slot]));
        };
        if self.fronted_by(group) == Some(owner) {
            self.close_slots(&SlotSet::from_slots([slot]));
            return Ok(());
        }
        let version = self.next_version();
        self.group_mut(group)?.detach(&SlotSet::from_slots([slot]), version);
        self.moving.insert(slot.number(), owner.clone());
        Ok(())
    }

    /// Cancels the slot moves towards `target`, so that the slots' original groups serve them again.
    pub(crate) fn first_cancel_moves(&mut self, target: &ProxyId) {
        let coming = self.moving.iter().filter(|(_, to)| *to == target);
        let coming = SlotSet::from_slots(coming.filter_map(|(&number, _)| Slot::new(number)));
        self.moving.retain(|_, to| to != target);
        for group in self.groups.values_mut() {
            let here = group.detached.slots.intersection(&coming);
            if !here.is_empty() {
                group.take_back(&here);
            }
        }
    }

    /// Applies the report of group `id`'s leader, made at version `seen_at`, that of its detached slots only
    /// `in_use` hold keys. Empty slots complete their moves; the others' moves are cancelled.
    pub(crate) fn first_detached_checked(
        &mut self,
        id: GroupId,
        seen_at: Version,
        in_use: &SlotSet,
    ) -> Result<(), Refused> {
        let group = self.group_mut(id)?;
        let detached = &mut group.detached;
        if seen_at < detached.since {
            return Ok(());
        }
        let empty = detached.slots.difference(in_use);
        let held = detached.slots.intersection(in_use);
        detached.slots = held.clone();
        detached.checked_at = detached.since;
        for slot in empty.iter() {
            if let Some(target) = self.moving.remove(&slot.number()) {
                self.arrive(id, slot, &target)?;
            }
        }
        for slot in held.iter() {
            if self.moving.remove(&slot.number()).is_some() {
                self.group_mut(id)?.take_back(&SlotSet::from_slots([slot]));
            }
        }
        Ok(())
    }

    /// Completes the move of an empty slot to `target`, or returns the slot to group `from` if `target` is no
    /// longer a master.
    fn arrive(&mut self, from: GroupId, slot: Slot, target: &ProxyId) -> Result<(), Refused> {
        let slots = SlotSet::from_slots([slot]);
        if self.proxy(target).is_ok_and(|proxy| proxy.master_id.is_none()) {
            let group = self.primary_group(target)?;
            self.give(group, &slots)?;
            self.bump_config_epoch(target)?;
            self.close_slots(&slots);
        } else {
            self.give(from, &slots)?;
        }
        Ok(())
    }

    /// Returns the group that gets the new slots of proxy `at`: the first that it fronts, else an unused one,
    /// else a new one.
    fn primary_group(&mut self, at: &ProxyId) -> Result<GroupId, Refused> {
        if let Some(&first) = self.proxy(at)?.fronts.first() {
            return Ok(first);
        }
        let fronted: BTreeSet<GroupId> =
            self.proxies.values().flat_map(|p| p.fronts.iter().copied()).collect();
        let unused = |(id, group): &(&GroupId, &Group)| {
            !fronted.contains(id) && group.slots.is_empty() && group.detached.slots.is_empty()
        };
        let group = match self.groups.iter().find(unused) {
            Some((&id, _)) => id,
            None => self.new_group(SlotSet::default())?,
        };
        self.front(at, group)?;
        Ok(group)
    }

    fn give(&mut self, group: GroupId, slots: &SlotSet) -> Result<(), Refused> {
        let group = self.group_mut(group)?;
        group.slots = group.slots.union(slots);
        Ok(())
    }

    fn front(&mut self, at: &ProxyId, group: GroupId) -> Result<(), Refused> {
        let fronts = &mut self.proxy_mut(at)?.fronts;
        if let Err(position) = fronts.binary_search(&group) {
            fronts.insert(position, group);
        }
        Ok(())
    }

    fn fronted_by(&self, group: GroupId) -> Option<&ProxyId> {
        self.proxies.iter().find(|(_, proxy)| proxy.fronts.contains(&group)).map(|(id, _)| id)
    }

    fn is_moving(&self, slot: Slot) -> bool {
        self.moving.contains_key(&slot.number())
    }
}

impl Group {
    fn detach(&mut self, slots: &SlotSet, version: Version) {
        self.slots = self.slots.difference(slots);
        self.detached.slots = self.detached.slots.union(slots);
        self.detached.since = version;
    }

    fn take_back(&mut self, slots: &SlotSet) {
        self.detached.slots = self.detached.slots.difference(slots);
        self.slots = self.slots.union(slots);
    }
}
