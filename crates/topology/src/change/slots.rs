//! Applies CLUSTER ADDSLOTS, DELSLOTS, FLUSHSLOTS and SETSLOT, which change the proxy announced as a slot's
//! master.

use crate::{ClusterState, ProxyId, Refused, Slot, SlotMark, SlotSet};

impl ClusterState {
    pub(super) fn add_slots(&mut self, at: &ProxyId, slots: &SlotSet) -> Result<(), Refused> {
        if self.is_first_format() {
            return self.first_add_slots(at, slots);
        }
        if self.is_replica(at)? {
            return Err(Refused::AddSlotsToReplica);
        }
        let taken = SlotSet::union_of(self.proxies.values().map(|proxy| &proxy.slots));
        if let Some(busy) = slots.iter().find(|&slot| taken.contains(slot)) {
            return Err(Refused::SlotBusy(busy.number()));
        }
        if self.groups.is_empty() {
            // Meta has not created the groups yet because it is waiting for more storage nodes, so create one
            // now.
            self.new_group(SlotSet::all())?;
        }
        self.assign(slots, at)?;
        let is_added = |slot: &u16| Slot::new(*slot).is_some_and(|slot| slots.contains(slot));
        self.proxy_mut(at)?.importing.retain(|slot, _| !is_added(slot));
        Ok(())
    }

    /// Applies CLUSTER DELSLOTS. An unassigned slot is an error only on a lone node: tools send DELSLOTS to
    /// every node, and here the first call changes it for all.
    pub(super) fn del_slots(&mut self, at: &ProxyId, slots: &SlotSet) -> Result<(), Refused> {
        let realm = self.proxy(at)?.realm;
        let owned = self.realm_slots(realm);
        let is_alone = self.proxies.values().filter(|proxy| proxy.realm == realm).count() == 1;
        if is_alone && let Some(free) = slots.iter().find(|&slot| !owned.contains(slot)) {
            return Err(Refused::SlotUnassigned(free.number()));
        }
        self.unassign(&slots.intersection(&owned));
        Ok(())
    }

    /// Removes the slots from their masters. Their keys stay in their groups.
    pub(super) fn unassign(&mut self, slots: &SlotSet) {
        if self.is_first_format() {
            return self.first_unassign(slots);
        }
        for proxy in self.proxies.values_mut().filter(|proxy| proxy.slots.intersects(slots)) {
            proxy.slots = proxy.slots.difference(slots);
            self.slots_by_hand = true;
        }
    }

    pub(super) fn set_slot(&mut self, at: &ProxyId, slot: u16, to: &SlotMark) -> Result<(), Refused> {
        let slot = Slot::new(slot).ok_or(Refused::SlotRange)?;
        if self.is_replica(at)? {
            return Err(Refused::SetSlotOnReplica);
        }
        let mine = self.own_slots(at).contains(slot);
        let number = slot.number();
        match to {
            SlotMark::Stable => {
                let me = self.proxy_mut(at)?;
                me.migrating.remove(&number);
                me.importing.remove(&number);
                Ok(())
            }
            SlotMark::Migrating(_) if !mine => Err(Refused::NotSlotOwner(number)),
            SlotMark::Importing(_) if mine => Err(Refused::AlreadySlotOwner(number)),
            SlotMark::Migrating(node) => {
                let target = self.find_master(at, node, Refused::DontKnow)?;
                self.proxy_mut(at)?.migrating.insert(number, target);
                Ok(())
            }
            SlotMark::Importing(node) => {
                let source = self.find_master(at, node, Refused::DontKnow)?;
                self.proxy_mut(at)?.importing.insert(number, source);
                Ok(())
            }
            SlotMark::Owner(node) => {
                let owner = self.find_master(at, node, Refused::UnknownNode)?;
                if self.is_first_format() {
                    return self.first_set_owner(slot, &owner);
                }
                self.move_to(&SlotSet::from_slots([slot]), &owner)
            }
        }
    }

    pub(super) fn move_slots(&mut self, at: &ProxyId, slots: &SlotSet, node: &str) -> Result<(), Refused> {
        let owner = self.find_master(at, node, Refused::UnknownNode)?;
        let owned = self.realm_slots(self.proxy(at)?.realm);
        if let Some(free) = slots.iter().find(|&slot| !owned.contains(slot)) {
            return Err(Refused::SlotUnassigned(free.number()));
        }
        self.move_to(slots, &owner)
    }

    /// Makes `owner` the master of `slots`, and clears their migrating and importing marks.
    fn move_to(&mut self, slots: &SlotSet, owner: &ProxyId) -> Result<(), Refused> {
        if !slots.is_subset(&self.own_slots(owner)) {
            self.assign(slots, owner)?;
            self.bump_config_epoch(owner)?;
        }
        self.close_slots(slots);
        Ok(())
    }

    /// Assigns `slots` to `owner`. If `owner` is a replica standing in for its dead master, it first replaces
    /// that master permanently.
    fn assign(&mut self, slots: &SlotSet, owner: &ProxyId) -> Result<(), Refused> {
        if let Some(away) = self.proxy(owner)?.master_id.clone() {
            self.promote_successor(&away, owner)?;
        }
        self.unassign(slots);
        let proxy = self.proxy_mut(owner)?;
        proxy.slots = proxy.slots.union(slots);
        self.slots_by_hand = true;
        Ok(())
    }

    /// Clears the migrating and importing marks of `slots` on all proxies.
    pub(crate) fn close_slots(&mut self, slots: &SlotSet) {
        let is_closed = |number: &u16| Slot::new(*number).is_some_and(|slot| slots.contains(slot));
        for proxy in self.proxies.values_mut() {
            proxy.migrating.retain(|slot, _| !is_closed(slot));
            proxy.importing.retain(|slot, _| !is_closed(slot));
        }
    }
}
