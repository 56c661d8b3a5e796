//! State changes for storage nodes: registration, detection of outdated directory copies, draining and
//! removal.
//!
//! A store is one data directory. When another directory appears under the name of a store that a group may
//! need, the newcomer waits, so that the old store can come back. The old one is given up by an operator, or
//! by meta when its groups can do without it ([`reconcile`](crate::reconcile)).

use crate::{ClusterState, Feature, Refused, Start, StorageNode, StoreId, StorePhase, host_of};

/// The free bytes below which a storage node refuses writes, unless it is configured otherwise.
pub const DISK_RESERVE_BYTES: u64 = 256 << 20;

type Done = Result<(), Refused>;

impl ClusterState {
    /// Registers a store under `name`. Only a new store can replace the one that had the name. A known store
    /// just takes the name, because names may derive from addresses that nodes swap; the previous holder is
    /// renamed until it registers again.
    pub(crate) fn register_store(&mut self, store: StoreId, name: &str, rpc_addr: &str) -> Done {
        let known = self.stores.get(&store).cloned();
        known.as_ref().map_or(Ok(()), |node| refuse_gone(store, node))?;
        let has_name =
            |(id, node): &(&StoreId, &StorageNode)| **id != store && node.is_member() && node.name == name;
        let namesake = self.stores.iter().find(has_name).map(|(&id, _)| id);
        let owns_data = known.as_ref().is_some_and(|known| known.waits_for.is_none());
        let mut waits_for = None;
        if let Some(other) = namesake {
            if owns_data {
                self.store_mut(other)?.name = format!("{name}#{other}");
            } else if self.allows(Feature::StoreLifeCycle) && self.holds_replicas(other) {
                waits_for = Some(other);
                // Drop any earlier store that waited for the same place: it never held data.
                self.stores.retain(|id, node| *id == store || node.waits_for != waits_for);
            } else {
                self.store_mut(other)?.gone = true;
            }
        }
        // This store has come back, so drop the empty stores that waited to replace it.
        self.stores.retain(|_, node| node.waits_for != Some(store));
        let name = if waits_for.is_some() { format!("{name}#{store}") } else { name.to_owned() };
        let node =
            StorageNode { name, rpc_addr: rpc_addr.to_owned(), waits_for, ..known.unwrap_or_default() };
        self.stores.insert(store, node);
        Ok(())
    }

    /// Records a store's start, or refuses it as coming from an outdated directory. A start is accepted if it
    /// is the first, a repeat, the successor of the last, or so far ahead that meta's own state must be
    /// older.
    pub(crate) fn store_started(&mut self, store: StoreId, start: Start) -> Done {
        if !self.allows(Feature::StoreLifeCycle) {
            return Ok(());
        }
        let node = self.store_mut(store)?;
        refuse_gone(store, node)?;
        let Some(last) = node.start else {
            node.start = Some(start);
            return Ok(());
        };
        if start.id == last.id {
            return Ok(());
        }
        let is_accepted = last.id == 0;
        if !is_accepted && start.previous != last.id && start.number <= last.number + 1 {
            return Err(Refused::StoreOutdated(store));
        }
        // After accepting an older copy, skip one start number, so that the newer directory is refused if it
        // reappears.
        let number = start.number.max(last.number + if is_accepted { 2 } else { 1 });
        node.start = Some(Start { number, ..start });
        Ok(())
    }

    pub(crate) fn accept_store(&mut self, store: StoreId) -> Done {
        let node = self.store_mut(store)?;
        refuse_gone(store, node)?;
        if let Some(last) = &mut node.start {
            last.id = 0;
        }
        Ok(())
    }

    pub(crate) fn give_up_store(&mut self, store: StoreId) -> Done {
        if !self.allows(Feature::StoreLifeCycle) {
            return Err(Refused::EarlierFormat);
        }
        self.mark_gone(store)
    }

    pub(crate) fn remove_store(&mut self, store: StoreId) -> Done {
        self.mark_gone(store)?;
        if self.allows(Feature::StoreLifeCycle) {
            self.store_mut(store)?.removed = true;
        }
        Ok(())
    }

    /// Marks a store as gone. A store that waited to replace it takes over its name.
    fn mark_gone(&mut self, store: StoreId) -> Done {
        let lost = self.store_mut(store)?;
        lost.gone = true;
        lost.draining = false;
        lost.waits_for = None;
        let name = lost.name.clone();
        for node in self.stores.values_mut().filter(|node| node.waits_for == Some(store)) {
            node.waits_for = None;
            node.name.clone_from(&name);
        }
        for group in self.groups.values_mut() {
            group.leaving.retain(|replica| replica.store != store);
            group.left.retain(|replica| replica.store != store);
        }
        self.moves.forget_removed(|replica| replica.store == store);
        Ok(())
    }

    pub(crate) fn drain_store(&mut self, store: StoreId, drain: bool) -> Done {
        if !self.allows(Feature::StoreLifeCycle) {
            return Err(Refused::EarlierFormat);
        }
        let node = self.store_mut(store)?;
        refuse_gone(store, node)?;
        node.draining = drain;
        Ok(())
    }

    /// Returns true if the store is a desired replica of any group.
    pub fn holds_replicas(&self, store: StoreId) -> bool {
        self.groups.values().any(|group| group.replicas.iter().any(|replica| replica.store == store))
    }

    /// Returns the numbers of `others` that share a store's host, and its zone. The lower, the safer a replica is there.
    pub fn closeness(&self, store: StoreId, others: impl Iterator<Item = StoreId>) -> (usize, usize) {
        let Some(node) = self.stores.get(&store) else { return (0, 0) };
        others.filter_map(|other| self.stores.get(&other)).fold((0, 0), |(hosts, zones), other| {
            let shares_host = host_of(&other.rpc_addr) == host_of(&node.rpc_addr);
            (
                hosts + usize::from(shares_host),
                zones + usize::from(!node.zone.is_empty() && node.zone == other.zone),
            )
        })
    }

    pub(crate) fn store_mut(&mut self, store: StoreId) -> Result<&mut StorageNode, Refused> {
        self.stores.get_mut(&store).ok_or(Refused::UnknownStore(store))
    }
}

fn refuse_gone(store: StoreId, node: &StorageNode) -> Done {
    match node.phase() {
        StorePhase::Waiting(_) | StorePhase::Active | StorePhase::Draining => Ok(()),
        StorePhase::GivenUp => Err(Refused::StoreGone(store)),
        StorePhase::Removed => Err(Refused::StoreRemoved(store)),
    }
}
