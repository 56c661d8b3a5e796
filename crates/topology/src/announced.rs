//! Computes which live proxy is announced to clients as the master of which slots.
//!
//! The replicated state assigns each slot to a proxy ([`Proxy::slots`]). A dead proxy keeps its slots, but
//! one of its replicas, or else the master with the fewest slots, is announced for them until it returns.
//! This follows from the state alone, so all proxies compute the same roles without a state change.
//!
//! Unless slots are assigned by hand, the live masters share them evenly or near their keys (ADR 84), or one master has
//! them all (ADR 47).

use std::collections::BTreeMap;

use crate::{ClusterState, Proxy, ProxyId, Refused, SlotSet, StoreId};

/// The role of a proxy in the announced cluster: its slots, or its master.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Announced {
    /// The slots that the proxy is announced for, including those it serves in place of a dead proxy.
    pub slots: SlotSet,
    /// The master that the proxy replicates, if it is announced as a replica.
    pub master: Option<ProxyId>,
}

impl ClusterState {
    /// Returns what is announced of the live proxies of `realm`. The proxy `asked` counts as live even
    /// without a lease.
    pub fn announced(&self, realm: u64, asked: Option<&ProxyId>) -> BTreeMap<ProxyId, Announced> {
        let is_there = |id: &ProxyId, proxy: &Proxy| proxy.live || Some(id) == asked;
        let members = || self.proxies.iter().filter(|(_, proxy)| proxy.realm == realm);
        let is_member = |id: &ProxyId| self.proxies.get(id).is_some_and(|proxy| proxy.realm == realm);
        let mut roles: BTreeMap<ProxyId, Announced> = members()
            .filter(|(id, proxy)| is_there(id, proxy))
            .map(|(id, proxy)| {
                let master = proxy.master_id.clone().filter(|master| is_member(master));
                (id.clone(), Announced { slots: self.assigned_slots(proxy), master })
            })
            .collect();
        let mut without_replica = Vec::new();
        for (away, proxy) in members().filter(|(id, proxy)| !is_there(id, proxy)) {
            let slots = self.assigned_slots(proxy);
            let followers = roles.iter().filter(|(_, role)| role.master.as_ref() == Some(away));
            let followers: Vec<ProxyId> = followers.map(|(id, _)| id.clone()).collect();
            let Some(successor) = followers.first() else {
                without_replica.push(slots);
                continue;
            };
            for follower in &followers {
                let role = match follower == successor {
                    true => Announced { slots: slots.clone(), master: None },
                    false => Announced { slots: SlotSet::default(), master: Some(successor.clone()) },
                };
                roles.insert(follower.clone(), role);
            }
        }
        for slots in without_replica.into_iter().filter(|slots| !slots.is_empty()) {
            let masters = roles.values_mut().filter(|role| role.master.is_none());
            if let Some(stand_in) = masters.min_by_key(|role| role.slots.len()) {
                stand_in.slots = stand_in.slots.union(&slots);
            }
        }
        roles
    }

    /// Returns the slots that `proxy` is currently announced as the master of; none while it is dead.
    pub fn announced_slots(&self, proxy: &ProxyId) -> SlotSet {
        self.slots_seen_by(proxy, None)
    }

    /// Returns the slots that `proxy` shows as its own. A proxy always counts itself as live, even after its
    /// lease has expired.
    pub(crate) fn own_slots(&self, proxy: &ProxyId) -> SlotSet {
        self.slots_seen_by(proxy, Some(proxy))
    }

    fn slots_seen_by(&self, proxy: &ProxyId, asked: Option<&ProxyId>) -> SlotSet {
        let Some(known) = self.proxies.get(proxy) else { return SlotSet::default() };
        if self.is_first_format() {
            return self.assigned_slots(known);
        }
        self.announced(known.realm, asked).remove(proxy).unwrap_or_default().slots
    }

    /// Returns all slots that are assigned to the proxies of a realm, live or dead.
    pub fn realm_slots(&self, realm: u64) -> SlotSet {
        if self.is_first_format() {
            return self.first_realm_slots(realm);
        }
        let members = self.proxies.values().filter(|proxy| proxy.realm == realm);
        SlotSet::union_of(members.map(|proxy| &proxy.slots))
    }

    /// Returns the slots that are assigned to a proxy, live or dead.
    pub(crate) fn assigned_slots(&self, proxy: &Proxy) -> SlotSet {
        if self.is_first_format() { self.fronted_slots(proxy) } else { proxy.slots.clone() }
    }

    /// Redistributes the slots if the live masters' shares are uneven or a slot is unassigned. Does nothing
    /// once slots have been assigned by hand.
    pub(crate) fn rebalance_if_needed(&mut self) {
        if self.is_first_format() || self.slots_by_hand {
            return;
        }
        if self.one_master || self.spread.is_some() {
            return self.assign_slots();
        }
        let realm = self.largest_realm();
        let masters = self.live_proxies().filter(|(_, p)| p.realm == realm && p.master_id.is_none());
        let sizes: Vec<usize> = masters.map(|(_, proxy)| proxy.slots.len()).collect();
        let is_even = sizes.iter().max().is_none_or(|most| sizes.iter().all(|size| most - size <= 1));
        if !is_even || self.realm_slots(realm) != SlotSet::all() {
            self.share_evenly();
        }
    }

    /// Returns true if one master is announced for all slots. Every cluster listener then serves all keys.
    pub fn announces_one_master(&self) -> bool {
        self.one_master && !self.slots_by_hand
    }

    /// Returns the proxy that should be the one master while the store `leader` leads, and true if it is.
    pub(crate) fn best_master(&self, leader: Option<StoreId>) -> Option<(&ProxyId, bool)> {
        let realm = self.largest_realm();
        let (id, proxy) = self.preferred_proxy(leader, |proxy| proxy.realm == realm)?;
        Some((id, !proxy.slots.is_empty()))
    }

    pub(crate) fn announce(&mut self, one_master: bool) {
        if self.one_master && !one_master {
            self.proxies.values_mut().filter(|proxy| !proxy.pinned).for_each(|proxy| proxy.master_id = None);
        }
        (self.one_master, self.slots_by_hand) = (one_master, false);
        self.assign_slots();
    }

    pub(crate) fn move_master(&mut self, id: &ProxyId) -> Result<(), Refused> {
        if self.proxy(id)?.is_available() && self.announces_one_master() {
            self.give_all_slots(id);
        }
        Ok(())
    }

    /// Assigns the slots automatically.
    pub(crate) fn assign_slots(&mut self) {
        if let Some(mut shares) = self.shares_near_keys(self.largest_realm()) {
            for (id, proxy) in &mut self.proxies {
                give_slots(proxy, shares.remove(id).unwrap_or_default(), &mut self.current_epoch);
            }
            return;
        }
        if !self.one_master {
            return self.share_evenly();
        }
        if let Some(master) = self.best_master(None).map(|(id, _)| id.clone()) {
            self.give_all_slots(&master);
        }
    }

    /// Makes `master` the master of all slots, and the other proxies of its realm its replicas.
    fn give_all_slots(&mut self, master: &ProxyId) {
        let realm = self.proxies[master].realm;
        for (id, proxy) in &mut self.proxies {
            let slots = if id == master { SlotSet::all() } else { SlotSet::default() };
            give_slots(proxy, slots, &mut self.current_epoch);
            proxy.master_id = (id != master && proxy.realm == realm).then(|| master.clone());
            proxy.pinned = false;
        }
    }

    /// Divides all slots evenly among the live masters, in the order of their addresses. Does nothing if
    /// there is no live master.
    pub(crate) fn share_evenly(&mut self) {
        let realm = self.largest_realm();
        let masters = self.live_proxies().filter(|(_, p)| p.realm == realm && p.master_id.is_none());
        let mut masters: Vec<(&ProxyId, &Proxy)> = masters.collect();
        masters.sort_by_key(|(id, proxy)| (&proxy.announce_host, proxy.announce_port, *id));
        let masters: Vec<ProxyId> = masters.into_iter().map(|(id, _)| id.clone()).collect();
        if masters.is_empty() {
            return;
        }
        let shares = masters.iter().enumerate().map(|(at, id)| (id, SlotSet::share(at, masters.len())));
        let mut shares: BTreeMap<&ProxyId, SlotSet> = shares.collect();
        for (id, proxy) in &mut self.proxies {
            give_slots(proxy, shares.remove(id).unwrap_or_default(), &mut self.current_epoch);
        }
    }

    /// Returns the realm with the most live proxies, the lowest on a tie. Other realms hold proxies that were
    /// forgotten.
    fn largest_realm(&self) -> u64 {
        let mut sizes: BTreeMap<u64, usize> = BTreeMap::new();
        self.live_proxies().for_each(|(_, proxy)| *sizes.entry(proxy.realm).or_default() += 1);
        let largest = sizes.into_iter().max_by_key(|&(realm, size)| (size, std::cmp::Reverse(realm)));
        largest.map_or(0, |(realm, _)| realm)
    }
}

/// Replaces the slots of a proxy. One that gains slots gets a new, highest config epoch, as after a failover in
/// Redis.
fn give_slots(proxy: &mut Proxy, slots: SlotSet, current_epoch: &mut u64) {
    if !slots.is_subset(&proxy.slots) {
        *current_epoch += 1;
        proxy.config_epoch = *current_epoch;
    }
    if proxy.slots != slots {
        proxy.migrating.clear();
        proxy.importing.clear();
    }
    proxy.slots = slots;
}
