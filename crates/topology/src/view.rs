//! Renders the topology for Redis clients: each live proxy is a master or replica node of a Redis Cluster.
//!
//! The rendering is a pure function of a [`ClusterState`] and the viewing proxy. Clients compare the output
//! of different nodes, so it is the same on every proxy except for the flag `myself`. Dead
//! proxies are left out. There is no cluster bus: nothing listens on the bus port shown, and its counters are
//! zero.

#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeSet, fmt::Write};

use sha1::{Digest, Sha1};

use crate::{Announced, ClusterState, GroupId, Proxy, ProxyId, SLOT_COUNT, SlotSet, Version};

/// The offset from a node's client port to its cluster bus port, by Redis's convention.
const BUS_PORT_OFFSET: u32 = 10_000;

/// A proxy as it is shown to clients in CLUSTER NODES, SLOTS and SHARDS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node<'a> {
    pub id: &'a ProxyId,
    pub host: &'a str,
    pub port: u16,
    /// The announced host name; empty if there is none.
    pub hostname: &'a str,
    /// The id of the node's master, if the node is a replica.
    pub master: Option<&'a ProxyId>,
    /// The node's config epoch. A replica shows that of its master.
    pub epoch: u64,
    /// The slots that the node is the master of; empty for a replica.
    pub slots: SlotSet,
    pub myself: bool,
    /// The node's migrating and importing slots as CLUSTER NODES prints them. Only a node's own line has
    /// them.
    pub marks: Vec<String>,
}

/// One item of CLUSTER SLOTS: a maximal range of slots that have the same master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotRange<'v, 'a> {
    pub first: u16,
    pub last: u16,
    /// The range's master, followed by its replicas sorted by id.
    pub nodes: Vec<&'v Node<'a>>,
}

/// One item of CLUSTER SHARDS: a master with its slots and replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard<'v, 'a> {
    pub slots: &'v SlotSet,
    /// The shard's master, followed by its replicas sorted by id.
    pub nodes: Vec<&'v Node<'a>>,
}

/// The error of a CLUSTER subcommand that names an unknown or unsuitable node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    #[error("Unknown node {0}")]
    Unknown(String),
    #[error("The specified node is not a master")]
    NotMaster,
}

impl ClusterState {
    /// Returns the slots that cannot be served, because their groups have not formed or are among the
    /// `silent` (unreachable) ones.
    pub fn unserved_slots(&self, silent: &BTreeSet<GroupId>) -> SlotSet {
        if self.groups.is_empty() {
            return SlotSet::all();
        }
        let unserved = self.groups.iter().filter(|(id, group)| !group.formed || silent.contains(id));
        SlotSet::union_of(unserved.map(|(_, group)| &group.slots))
    }
}

/// The announced cluster as one proxy shows it to its clients.
#[derive(Debug)]
pub struct View<'a> {
    state: &'a ClusterState,
    /// The announced nodes: this proxy first, then the others sorted by id.
    nodes: Vec<Node<'a>>,
    realm: u64,
}

impl<'a> View<'a> {
    /// Builds the view of proxy `id`. `myself` describes that proxy if the state does not list it yet.
    pub fn new(state: &'a ClusterState, id: &'a ProxyId, myself: &'a Proxy) -> Self {
        let realm = state.proxies.get(id).unwrap_or(myself).realm;
        let roles = state.announced(realm, Some(id));
        let shown = state.proxies.iter().filter_map(|(p, proxy)| Some((p, proxy, roles.get(p)?.clone())));
        let mut nodes: Vec<_> = shown.map(|(p, proxy, role)| node(state, p, proxy, role, p == id)).collect();
        if !state.proxies.contains_key(id) {
            nodes.push(node(state, id, myself, Announced::default(), true));
        }
        nodes.sort_by(|a, b| (!a.myself, a.id).cmp(&(!b.myself, b.id)));
        Self { state, nodes, realm }
    }

    pub fn nodes(&self) -> &[Node<'a>] {
        &self.nodes
    }

    /// Returns the node of the proxy whose view this is.
    pub fn myself(&self) -> &Node<'a> {
        &self.nodes[0]
    }

    /// Finds a node by its id, ignoring letter case.
    pub fn node(&self, id: &[u8]) -> Result<&Node<'a>, NodeError> {
        let found = self.nodes.iter().find(|n| n.id.as_str().as_bytes().eq_ignore_ascii_case(id));
        found.ok_or_else(|| NodeError::Unknown(String::from_utf8_lossy(id).into_owned()))
    }

    /// Returns the text of CLUSTER INFO; `silent` are the groups that this proxy cannot reach.
    pub fn info_text(&self, silent: &BTreeSet<GroupId>) -> String {
        let owned = self.state.realm_slots(self.realm);
        let served = owned.difference(&self.state.unserved_slots(silent));
        let size = self.nodes.iter().filter(|n| !n.slots.is_empty()).count();
        let mut out = String::new();
        let mut line = |name: &str, value: &dyn std::fmt::Display| {
            let _ = write!(out, "{name}:{value}\r\n");
        };
        line("cluster_state", &if served == SlotSet::all() { "ok" } else { "fail" });
        line("cluster_slots_assigned", &owned.len());
        line("cluster_slots_ok", &served.len());
        line("cluster_slots_pfail", &0);
        line("cluster_slots_fail", &(owned.len() - served.len()));
        line("cluster_known_nodes", &self.nodes.len());
        line("cluster_size", &size);
        line("cluster_current_epoch", &self.state.current_epoch);
        line("cluster_my_epoch", &self.myself().epoch);
        line("cluster_stats_messages_sent", &0);
        line("cluster_stats_messages_received", &0);
        line("total_cluster_links_buffer_limit_exceeded", &0);
        out
    }

    /// Returns the text of CLUSTER NODES, with one newline-terminated line for each node, sorted by id.
    pub fn nodes_text(&self) -> String {
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        nodes.sort_by_key(|n| n.id);
        nodes.iter().map(|n| n.line() + "\n").collect()
    }

    /// Returns the slot ranges of CLUSTER SLOTS, in ascending order.
    pub fn slot_ranges(&self) -> Vec<SlotRange<'_, 'a>> {
        let mut ranges: Vec<_> = self
            .masters()
            .flat_map(|master| master.slots.ranges().iter().map(move |&range| (range, master)))
            .map(|((first, last), master)| SlotRange { first, last, nodes: self.members(master) })
            .collect();
        ranges.sort_by_key(|r| r.first);
        ranges
    }

    /// Returns the shards of CLUSTER SHARDS, sorted by first slot. Masters without slots come last, sorted by
    /// id.
    pub fn shards(&self) -> Vec<Shard<'_, 'a>> {
        let mut shards: Vec<_> = self
            .masters()
            .map(|master| Shard { slots: &master.slots, nodes: self.members(master) })
            .collect();
        shards.sort_by_key(|s| (s.slots.ranges().first().map_or(SLOT_COUNT, |r| r.0), s.nodes[0].id));
        shards
    }

    /// Returns the reply of CLUSTER REPLICAS: the CLUSTER NODES line of each replica of master `id`.
    pub fn replicas_of(&self, id: &[u8]) -> Result<Vec<String>, NodeError> {
        let master = self.node(id)?;
        if master.master.is_some() {
            return Err(NodeError::NotMaster);
        }
        Ok(self.members(master)[1..].iter().map(|n| n.line()).collect())
    }

    /// Returns the id of CLUSTER MYSHARDID, which a master shares with its replicas.
    pub fn my_shard_id(&self) -> String {
        let myself = self.myself();
        let digest = Sha1::digest(format!("miraft-shard/{}", myself.master.unwrap_or(myself.id)));
        digest.iter().map(|b| format!("{b:02x}")).collect()
    }

    /// Returns this proxy's master, if the proxy is a replica.
    pub fn my_master(&self) -> Option<&Node<'a>> {
        self.nodes.iter().find(|n| Some(n.id) == self.myself().master)
    }

    /// Returns this proxy's replicas, sorted by id.
    pub fn my_replicas(&self) -> Vec<&Node<'a>> {
        self.members(self.myself()).split_off(1)
    }

    /// Returns the slots of this proxy, or of its master if it is a replica.
    pub fn my_slots(&self) -> &SlotSet {
        &self.my_master().unwrap_or(self.myself()).slots
    }

    /// Returns the state's version, which is shown as the replication offset of every node.
    pub fn version(&self) -> Version {
        self.state.version
    }

    fn masters(&self) -> impl Iterator<Item = &Node<'a>> {
        self.nodes.iter().filter(|n| n.master.is_none())
    }

    /// Returns `master` followed by its replicas sorted by id.
    fn members<'v>(&'v self, master: &'v Node<'a>) -> Vec<&'v Node<'a>> {
        let mut members: Vec<_> =
            self.nodes.iter().filter(|n| n.id == master.id || n.master == Some(master.id)).collect();
        members.sort_by_key(|n| (Reverse(n.id == master.id), n.id));
        members
    }
}

fn node<'a>(
    state: &'a ClusterState,
    id: &'a ProxyId,
    proxy: &'a Proxy,
    role: Announced,
    myself: bool,
) -> Node<'a> {
    let master = role.master.and_then(|master| state.proxies.get_key_value(&master));
    let epoch = master.map_or(proxy, |(_, master)| master).config_epoch;
    let shown = |id: &'a ProxyId| state.proxies.get(id).and_then(|p| p.alias.as_ref()).unwrap_or(id);
    let mark = |arrow: &str, (slot, other): (&u16, &'a ProxyId)| format!("[{slot}-{arrow}-{}]", shown(other));
    let migrating = proxy.migrating.iter().map(|open| mark(">", open));
    let importing = proxy.importing.iter().map(|open| mark("<", open));
    Node {
        id: shown(id),
        marks: if myself { migrating.chain(importing).collect() } else { Vec::new() },
        host: &proxy.announce_host,
        port: proxy.announce_port,
        hostname: &proxy.announce_hostname,
        master: master.map(|(id, _)| shown(id)),
        epoch,
        slots: role.slots,
        myself,
    }
}

impl Node<'_> {
    pub fn is_master(&self) -> bool {
        self.master.is_none()
    }

    /// Formats the node's line of CLUSTER NODES: `<id> <host>:<port>@<bus port>[,hostname] <flags> <master|->
    /// <ping> <pong> <epoch> <link> <slot>…`.
    pub fn line(&self) -> String {
        let Self { id, host, port, epoch, .. } = self;
        let bus_port = u32::from(*port) + BUS_PORT_OFFSET;
        let mut line = format!("{id} {host}:{port}@{bus_port}");
        if !self.hostname.is_empty() {
            let _ = write!(line, ",{}", self.hostname);
        }
        let myself = if self.myself { "myself," } else { "" };
        let _ = match self.master {
            None => write!(line, " {myself}master - 0 0 {epoch} connected"),
            Some(master) => write!(line, " {myself}slave {master} 0 0 {epoch} connected"),
        };
        for &(first, last) in self.slots.ranges() {
            let _ = match first == last {
                true => write!(line, " {first}"),
                false => write!(line, " {first}-{last}"),
            };
        }
        for mark in &self.marks {
            line.push(' ');
            line.push_str(mark);
        }
        line
    }
}
