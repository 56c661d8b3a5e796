//! The proxy that cluster clients are told is the master of each slot, from this proxy's point of view. This
//! is independent of which group stores the slot's keys; see [`super::routes`] for that.

use std::{collections::BTreeSet, sync::Arc};

use topology::{ClusterState, Proxy, ProxyId, Slot, SlotSet, view::View};

use super::{Masters, digest};

/// The announced master of each slot in one topology version, as one proxy sees it.
#[derive(Debug, Default)]
pub struct Announced {
    /// The slots that are assigned to any cluster node that this proxy knows.
    known: SlotSet,
    /// The slots that this proxy is the master of.
    own: Arc<SlotSet>,
    /// The slots that this proxy serves reads for: its own, or its master's if it is announced as a replica.
    readable: Arc<SlotSet>,
    masters: Vec<Master>,
    /// The masters that a client has to ask for all keys.
    to_ask: Masters,
    /// This proxy, if it is announced as a replica.
    as_replica: Option<Masters>,
    layout: u64,
    has_one_master: bool,
    is_near_keys: bool,
}

#[derive(Debug)]
struct Master {
    slots: SlotSet,
    /// The announced address, as host:port.
    address: Arc<str>,
    relation: Relation,
}

/// The relation between this proxy and the announced master of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    Myself,
    /// This proxy is announced as a replica of that master.
    MyMaster,
    Other,
    /// This proxy has not met that master (CLUSTER MEET), or the master has forgotten this proxy.
    Unmet,
}

impl Announced {
    /// The [layout](Self::layout) for a client that gets all keys from one proxy.
    pub const UNDIVIDED: u64 = 0;

    pub fn of(state: &ClusterState, me: &ProxyId) -> Self {
        let unlisted = Proxy::default();
        let realm = state.proxies.get(me).unwrap_or(&unlisted).realm;
        let known = state.realm_slots(realm);
        let view = View::new(state, me, &unlisted);
        let my_master = view.myself().master;
        let relation = |node: &topology::view::Node<'_>| match node {
            node if node.myself => Relation::Myself,
            node if Some(node.id) == my_master => Relation::MyMaster,
            _ => Relation::Other,
        };
        let nodes = view.nodes().iter().filter(|node| !node.slots.is_empty());
        let mut masters: Vec<Master> = nodes
            .clone()
            .map(|node| Master {
                slots: node.slots.clone(),
                address: address(node.host, node.port),
                relation: relation(node),
            })
            .collect();
        if known != SlotSet::all() {
            masters.extend(unmet_masters(state, realm));
        }
        let own = Arc::new(view.myself().slots.clone());
        let readable = if my_master.is_some() { Arc::new(view.my_slots().clone()) } else { own.clone() };
        let has_one_master = state.announces_one_master() && known == SlotSet::all();
        let to_ask = match has_one_master {
            true => Masters::default(),
            false if known.is_empty() => Masters::of([me]),
            false => Masters::of(nodes.map(|node| node.id)),
        };
        let shares = Vec::from_iter(masters.iter().map(|master| master.slots.to_bytes()));
        let layout = digest(shares.iter().map(|share| &share[..]));
        Self {
            to_ask,
            as_replica: my_master.map(|_| Masters::of([me])),
            layout,
            known,
            own,
            readable,
            masters,
            has_one_master,
            is_near_keys: state.spread_in_force().is_some(),
        }
    }

    /// Returns true if slots are announced near their keys.
    pub fn is_near_keys(&self) -> bool {
        self.is_near_keys
    }

    /// Returns true if one master is announced for all slots, so that this proxy serves the whole keyspace.
    pub fn has_one_master(&self) -> bool {
        self.has_one_master
    }

    /// Returns the masters that a client has to ask for all keys.
    pub fn masters(&self) -> &Masters {
        &self.to_ask
    }

    /// Returns true if a client that asks the masters `known`, or only this proxy if there are none, gets each key once.
    pub fn suits(&self, known: &Masters) -> bool {
        let repeats_its_master = self.as_replica.as_ref().is_some_and(|me| known.includes(me));
        !known.are_several() && *self.readable == SlotSet::all()
            || self.to_ask.suit(known) && !repeats_its_master
    }

    /// Returns a digest of the way in which the slots are divided among the masters.
    pub fn layout(&self) -> u64 {
        self.layout
    }

    /// Returns true if every slot is assigned to a cluster node that this proxy knows.
    pub fn covers_all_slots(&self) -> bool {
        self.known == SlotSet::all()
    }

    /// Returns true if no slot is assigned to a cluster node that this proxy knows.
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Returns the slots that are assigned to any cluster node that this proxy knows.
    pub fn known(&self) -> &SlotSet {
        &self.known
    }

    /// Returns the slots that a cluster client's whole-database command covers on this proxy: the proxy's own
    /// slots, except that a read on a replica covers its master's slots.
    pub fn visible_slots(&self, writes: bool) -> &Arc<SlotSet> {
        if writes { &self.own } else { &self.readable }
    }

    /// Returns this proxy's relation to the master of `slot`, and that master's address.
    pub fn master(&self, slot: Slot) -> Option<(Relation, &Arc<str>)> {
        self.masters.iter().find(|m| m.slots.contains(slot)).map(|m| (m.relation, &m.address))
    }
}

/// Returns the masters of all realms other than `realm`, that is, those that this proxy has not met.
fn unmet_masters(state: &ClusterState, realm: u64) -> impl Iterator<Item = Master> {
    let realms: BTreeSet<u64> = state.proxies.values().map(|proxy| proxy.realm).collect();
    let roles = realms
        .into_iter()
        .filter(move |other| *other != realm)
        .flat_map(|other| state.announced(other, None));
    roles.filter(|(_, role)| !role.slots.is_empty()).filter_map(|(id, role)| {
        let proxy = state.proxies.get(&id)?;
        let address = address(&proxy.announce_host, proxy.announce_port);
        Some(Master { slots: role.slots, address, relation: Relation::Unmet })
    })
}

fn address(host: &str, port: u16) -> Arc<str> {
    format!("{host}:{port}").into()
}
