//! The topology changes that CLUSTER commands request, each made on behalf of one proxy.
//!
//! They change which proxy is announced as a slot's master, never where its keys are stored: a slot keeps its
//! keys when it moves to another node or is unassigned for a while.
//!
//! A slot has at most one master in the whole state, even among proxies that have not met each other. So
//! CLUSTER MEET never finds two masters of one slot. A proxy that knows no other is called an *island*.

mod slots;

use serde::{Deserialize, Serialize};

use crate::{ClusterState, Proxy, ProxyId, Refused, SlotSet, Version};

/// The maximum number of forgotten node ids to remember, so that a repeated FORGET succeeds and a returning
/// node must be met again.
const TOMBSTONES_MAX: usize = 4096;

/// One topology change requested by a CLUSTER command, serialised as JSON (`{"change": "replicate", "master":
/// "…"}`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum Change {
    /// CLUSTER MEET: merges the realms of this proxy and `node`, so that all their proxies know each other.
    Meet {
        node: ProxyId,
    },
    /// CLUSTER FORGET: isolates `node` from all other proxies. Its slots go to a live proxy that knew it, or
    /// else to the requesting one.
    Forget {
        node: String,
    },
    AddSlots {
        slots: SlotSet,
    },
    /// CLUSTER DELSLOTS: unassigns the slots, whichever proxy owns them.
    DelSlots {
        slots: SlotSet,
    },
    /// CLUSTER FLUSHSLOTS: unassigns all slots of the requesting proxy.
    FlushSlots,
    SetSlot {
        slot: u16,
        to: SlotMark,
    },
    /// Makes `node` the master of these slots, all of which must already be assigned.
    MoveSlots {
        slots: SlotSet,
        node: String,
    },
    Replicate {
        master: String,
    },
    /// CLUSTER REPLICATE NO ONE: a replica proxy becomes a master without slots.
    StopReplicating,
    /// CLUSTER RESET: the proxy drops its slots and its master, and leaves its realm. With `hard`, it also
    /// gets a new node id.
    Reset {
        hard: bool,
    },
    SetConfigEpoch {
        epoch: u64,
    },
    BumpEpoch,
    /// CLUSTER FAILOVER: a replica proxy swaps roles with its master.
    Failover {
        /// True to fail over even if the master is dead (FORCE or TAKEOVER).
        force: bool,
    },
}

/// The action of CLUSTER SETSLOT, with node ids as the client wrote them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "as", content = "node", rename_all = "snake_case")]
pub enum SlotMark {
    Migrating(String),
    Importing(String),
    Stable,
    /// SETSLOT NODE: the given node becomes the slot's master.
    Owner(String),
}

/// The text of the status reply to a successful topology change, such as `OK`.
pub type ReplyText = String;

const OK: &str = "OK";

impl ClusterState {
    /// Applies `change` on behalf of proxy `at`. A refusal may leave the state partly changed, so call this
    /// on a copy.
    pub(crate) fn change(&mut self, at: &ProxyId, change: &Change) -> Result<ReplyText, Refused> {
        self.proxy(at)?;
        match change {
            Change::Meet { node } => self.meet(at, node),
            Change::Forget { node } => self.forget(at, node),
            Change::AddSlots { slots } => self.add_slots(at, slots),
            Change::DelSlots { slots } => self.del_slots(at, slots),
            Change::FlushSlots => {
                self.unassign(&self.own_slots(at));
                Ok(())
            }
            Change::SetSlot { slot, to } => self.set_slot(at, *slot, to),
            Change::MoveSlots { slots, node } => self.move_slots(at, slots, node),
            Change::Replicate { master } => self.replicate(at, master),
            Change::StopReplicating => self.stop_replicating(at),
            Change::Reset { hard } => self.reset(at, *hard),
            Change::SetConfigEpoch { epoch } => self.set_config_epoch(at, *epoch),
            Change::BumpEpoch => return self.bump_epoch(at),
            Change::Failover { force } => self.failover(at, *force),
        }?;
        Ok(OK.to_owned())
    }

    fn meet(&mut self, at: &ProxyId, node: &ProxyId) -> Result<(), Refused> {
        let mine = self.proxy(at)?.realm;
        let theirs = self.proxy(node)?;
        if !theirs.live {
            return Err(Refused::ProxyNotLive(node.clone()));
        }
        let theirs = theirs.realm;
        let merged = mine.min(theirs);
        for (id, proxy) in &mut self.proxies {
            if proxy.realm == mine || proxy.realm == theirs {
                proxy.realm = merged;
                self.forgotten.remove(proxy.alias.as_ref().unwrap_or(id));
            }
        }
        Ok(())
    }

    fn forget(&mut self, at: &ProxyId, node: &str) -> Result<(), Refused> {
        let known = match self.find(at, node).or_else(|unknown| self.find_orphan(node).ok_or(unknown)) {
            Ok(known) => known,
            Err(_) if self.already_forgotten(at, node) => return Ok(()),
            Err(unknown) => return Err(unknown),
        };
        if known == *at {
            return Err(Refused::ForgetMyself);
        }
        if self.proxy(at)?.master_id.as_ref() == Some(&known) {
            return Err(Refused::ForgetMyMaster);
        }
        self.hand_over(&known);
        if !self.has_no_slots(&known) {
            // No live proxy could take the slots, so the requesting proxy takes them: it is evidently
            // running.
            self.promote_successor(&known, at)?;
        }
        self.isolate(&known)?;
        if !self.proxy(&known)?.live {
            self.proxies.remove(&known);
            // If the dead proxy returns, it has the id derived from its address, so remember that id too.
            self.note_forgotten(known);
        }
        Ok(())
    }

    /// Returns true if `at` or the node `shown` has already been forgotten, so that a FORGET between them has
    /// nothing to do.
    fn already_forgotten(&self, at: &ProxyId, shown: &str) -> bool {
        let me = self.proxies.get(at).and_then(|me| me.alias.as_ref()).unwrap_or(at);
        let am_forgotten = self.forgotten.contains(me) && self.by_shown_id(shown).is_some();
        am_forgotten || ProxyId::parse(shown).is_some_and(|id| self.forgotten.contains(&id))
    }

    /// Returns the node with id `shown` if its whole realm is dead. Any proxy may forget such a node, and
    /// takes over its slots.
    fn find_orphan(&self, shown: &str) -> Option<ProxyId> {
        let (id, proxy) = self.by_shown_id(shown)?;
        let is_known = self.live_proxies().any(|(_, other)| other.realm == proxy.realm);
        (!is_known).then(|| id.clone())
    }

    /// Moves proxy `id` into a realm of its own, and clears its slots, its master and all references to it.
    fn isolate(&mut self, id: &ProxyId) -> Result<(), Refused> {
        self.first_cancel_moves(id);
        for other in self.proxies.values_mut() {
            other.master_id = other.master_id.take().filter(|master| master != id);
            other.migrating.retain(|_, target| target != id);
            other.importing.retain(|_, source| source != id);
        }
        let realm = self.proxy(id)?.realm;
        let alone = !self.proxies.iter().any(|(other, p)| other != id && p.realm == realm);
        let realm = if alone { realm } else { self.allocate_id() };
        let proxy = self.proxy_mut(id)?;
        let shown = proxy.alias.clone().unwrap_or_else(|| id.clone());
        proxy.realm = realm;
        proxy.master_id = None;
        proxy.pinned = false;
        proxy.fronts.clear();
        proxy.slots = SlotSet::default();
        proxy.migrating.clear();
        proxy.importing.clear();
        self.note_forgotten(shown);
        Ok(())
    }

    fn note_forgotten(&mut self, id: ProxyId) {
        self.forgotten.insert(id);
        if self.forgotten.len() > TOMBSTONES_MAX {
            self.forgotten.pop_first();
        }
    }

    fn replicate(&mut self, at: &ProxyId, master: &str) -> Result<(), Refused> {
        let master = self.find(at, master)?;
        if master == *at {
            return Err(Refused::ReplicateMyself);
        }
        if self.proxy(&master)?.master_id.is_some() {
            return Err(Refused::ReplicateReplica);
        }
        if !self.own_slots(at).is_empty() {
            return Err(Refused::NotEmpty);
        }
        for other in self.proxies.values_mut().filter(|p| p.master_id.as_ref() == Some(at)) {
            other.master_id = Some(master.clone());
        }
        let me = self.proxy_mut(at)?;
        me.fronts.clear();
        me.master_id = Some(master);
        me.pinned = true;
        Ok(())
    }

    fn stop_replicating(&mut self, at: &ProxyId) -> Result<(), Refused> {
        let me = self.proxy_mut(at)?;
        me.pinned |= me.master_id.take().is_some();
        Ok(())
    }

    fn reset(&mut self, at: &ProxyId, hard: bool) -> Result<(), Refused> {
        // Unassign only the proxy's own slots, not those that it serves in place of a dead master.
        self.unassign(&self.assigned_slots(self.proxy(at)?));
        self.isolate(at)?;
        let next = self.next_version();
        let me = self.proxy_mut(at)?;
        if hard {
            me.config_epoch = 0;
            me.alias = Some(ProxyId::renewed(&me.announce_host, me.announce_port, next.0));
        }
        Ok(())
    }

    fn set_config_epoch(&mut self, at: &ProxyId, epoch: u64) -> Result<(), Refused> {
        let me = self.proxy(at)?;
        if self.proxies.iter().any(|(id, other)| id != at && other.realm == me.realm) {
            return Err(Refused::EpochNotAlone);
        }
        if me.config_epoch != 0 {
            return Err(Refused::EpochSet);
        }
        self.proxy_mut(at)?.config_epoch = epoch;
        self.current_epoch = self.current_epoch.max(epoch);
        Ok(())
    }

    fn bump_epoch(&mut self, at: &ProxyId) -> Result<ReplyText, Refused> {
        let epoch = self.proxy(at)?.config_epoch;
        if epoch != 0 && epoch == self.current_epoch {
            return Ok(format!("STILL {epoch}"));
        }
        self.bump_config_epoch(at)?;
        Ok(format!("BUMPED {}", self.current_epoch))
    }

    fn failover(&mut self, at: &ProxyId, force: bool) -> Result<(), Refused> {
        let master = self.proxy(at)?.master_id.clone().ok_or(Refused::FailoverOfMaster)?;
        if !self.proxy(&master)?.live && !force {
            return Err(Refused::MasterDown);
        }
        self.promote_successor(&master, at)
    }

    /// Returns true if the proxy is dead and still has slots or live replicas.
    pub(crate) fn needs_successor(&self, id: &ProxyId) -> bool {
        let Some(left) = self.proxies.get(id).filter(|proxy| !proxy.live) else { return false };
        let follows = |other: &Proxy| other.master_id.as_ref() == Some(id) && other.realm == left.realm;
        !self.has_no_slots(id) || self.live_proxies().any(|(_, other)| follows(other))
    }

    fn has_no_slots(&self, id: &ProxyId) -> bool {
        self.proxies.get(id).is_none_or(|proxy| proxy.fronts.is_empty() && proxy.slots.is_empty())
    }

    /// Passes the slots of `id` to a live proxy of its realm: one of its replicas, or else the master with
    /// the fewest slots. Does nothing if there is none.
    pub(crate) fn hand_over(&mut self, id: &ProxyId) {
        let Some(left) = self.proxies.get(id) else { return };
        let realm = left.realm;
        let others = || self.proxies.iter().filter(|(other, p)| *other != id && p.live && p.realm == realm);
        let replica = others().find(|(_, p)| p.master_id.as_ref() == Some(id));
        let master = others()
            .filter(|(_, p)| p.master_id.is_none())
            .min_by_key(|(_, p)| (p.fronts.len(), p.slots.len()));
        let successor = replica.or(master).or_else(|| others().next()).map(|(id, _)| id.clone());
        if let Some(successor) = successor {
            // This cannot fail, because both proxies exist.
            let _ = self.promote_successor(id, &successor);
        }
    }

    /// Makes `successor` the master of the slots of `id`, and makes `id` and its replicas replicas of
    /// `successor`.
    pub(super) fn promote_successor(&mut self, id: &ProxyId, successor: &ProxyId) -> Result<(), Refused> {
        let groups = std::mem::take(&mut self.proxy_mut(id)?.fronts);
        let slots = std::mem::take(&mut self.proxy_mut(id)?.slots);
        let migrating = std::mem::take(&mut self.proxy_mut(id)?.migrating);
        let next = self.proxy_mut(successor)?;
        let realm = next.realm;
        next.master_id = None;
        next.pinned = false;
        next.fronts.extend(groups);
        next.fronts.sort_unstable();
        next.slots = next.slots.union(&slots);
        next.migrating.extend(migrating.into_iter().filter(|(_, target)| target != successor));
        for (other, proxy) in self.proxies.iter_mut().filter(|(_, proxy)| proxy.realm == realm) {
            if other != successor && (other == id || proxy.master_id.as_ref() == Some(id)) {
                proxy.master_id = Some(successor.clone());
            }
        }
        self.bump_config_epoch(successor)
    }

    /// Gives the proxy a new, highest config epoch, as Redis does for a node that takes over slots.
    pub(crate) fn bump_config_epoch(&mut self, id: &ProxyId) -> Result<(), Refused> {
        self.current_epoch += 1;
        self.proxy_mut(id)?.config_epoch = self.current_epoch;
        Ok(())
    }

    /// Returns the version that the state will have if the current command changes it.
    pub(crate) fn next_version(&self) -> Version {
        Version(self.version.0 + 1)
    }

    pub(crate) fn proxy(&self, id: &ProxyId) -> Result<&Proxy, Refused> {
        self.proxies.get(id).ok_or_else(|| Refused::UnknownNode(id.to_string()))
    }

    pub(crate) fn proxy_mut(&mut self, id: &ProxyId) -> Result<&mut Proxy, Refused> {
        self.proxies.get_mut(id).ok_or_else(|| Refused::UnknownNode(id.to_string()))
    }

    /// Finds a proxy in the realm of `at` by the node id that clients see.
    fn find(&self, at: &ProxyId, shown: &str) -> Result<ProxyId, Refused> {
        let realm = self.proxy(at)?.realm;
        let known = self.by_shown_id(shown).filter(|(_, proxy)| proxy.realm == realm);
        known.map(|(id, _)| id.clone()).ok_or_else(|| Refused::UnknownNode(shown.to_owned()))
    }

    fn find_master(
        &self,
        at: &ProxyId,
        shown: &str,
        unknown: fn(String) -> Refused,
    ) -> Result<ProxyId, Refused> {
        let id = self.find(at, shown).map_err(|_| unknown(shown.to_owned()))?;
        if self.is_replica(&id)? { Err(Refused::TargetNotMaster) } else { Ok(id) }
    }

    /// Returns true if the proxy is announced as a replica, which it is not while it stands in for its dead
    /// master.
    fn is_replica(&self, id: &ProxyId) -> Result<bool, Refused> {
        let proxy = self.proxy(id)?;
        if self.is_first_format() || proxy.master_id.is_none() {
            return Ok(proxy.master_id.is_some());
        }
        Ok(self.announced(proxy.realm, Some(id)).get(id).is_some_and(|role| role.master.is_some()))
    }

    /// Finds a proxy by the node id that clients see, ignoring letter case.
    pub fn by_shown_id(&self, shown: &str) -> Option<(&ProxyId, &Proxy)> {
        let is = |id: &ProxyId| id.as_str().eq_ignore_ascii_case(shown);
        self.proxies.iter().find(|(id, proxy)| is(proxy.alias.as_ref().unwrap_or(id)))
    }
}
