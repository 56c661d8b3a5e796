//! Lists the cluster's meta nodes, storage nodes and proxies.

use serde::Serialize;
use topology::{Announced, ClusterState, GroupId, ProxyId, StorageNode, StoreId, StorePhase};

use crate::{Member, Overview, announcements, names};

/// The list of all nodes, as `--json` prints it. Values that meta does not report are null.
#[derive(Debug, Serialize)]
pub struct Report {
    pub meta: Vec<MetaNode>,
    pub storage: Vec<StorageRow>,
    pub proxies: Vec<ProxyRow>,
}

/// A member of meta's Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MetaNode {
    pub id: u64,
    pub addr: String,
    pub voter: bool,
    pub leader: bool,
    /// True if the meta node replied to a direct query.
    pub reachable: bool,
    pub matched_index: u64,
    /// The number of log entries that the meta node lags behind the leader.
    pub lag: Option<u64>,
}

#[derive(Debug, Serialize)]
pub struct StorageRow {
    /// The store id as a decimal string, because JSON parsers may not handle 64-bit integers.
    pub id: String,
    pub name: String,
    pub addr: String,
    /// The node's zone; empty if it names none.
    pub zone: String,
    /// True if the storage node was removed or its data was given up.
    pub gone: bool,
    pub removed: bool,
    /// True while the node's replicas are being moved to other nodes.
    pub draining: bool,
    /// The name of the storage node that this one is waiting to replace, if it started with a different data
    /// directory.
    pub waits_for: Option<String>,
    pub replicas: usize,
    pub leads: usize,
    pub connected: Option<bool>,
    #[serde(skip)]
    pub phase: StorePhase,
    #[serde(skip)]
    pub is_up: Option<bool>,
    pub heard_ms_ago: Option<u64>,
    pub clock_skew_ms: Option<i64>,
    pub disk_free_bytes: Option<u64>,
    pub disk_total_bytes: Option<u64>,
    pub disk_used_bytes: Option<u64>,
}

#[derive(Debug, Serialize)]
pub struct ProxyRow {
    /// The proxy's node id, as cluster clients see it.
    pub id: ProxyId,
    pub addr: String,
    pub hostname: String,
    /// The proxy's announced replication role: `master`, `replica`, or `idle` if it has neither slots nor a master.
    pub role: &'static str,
    /// The node id of the proxy's master, if the proxy is a replica.
    pub master: Option<ProxyId>,
    /// The number of slots that the proxy is announced as the master of.
    pub slots: usize,
    /// The groups that store the keys of the proxy's slots.
    pub fronts: Vec<GroupId>,
    /// The proxy's realm. Proxies in the same realm know each other.
    pub realm: u64,
    pub live: bool,
    pub connected: Option<bool>,
    pub heard_ms_ago: Option<u64>,
    pub clock_skew_ms: Option<i64>,
    pub acked_version: Option<u64>,
    /// The number of cluster state versions that the proxy has not acknowledged yet.
    pub lag: Option<u64>,
}

impl Report {
    pub fn of(seen: &Overview) -> Self {
        let state = &seen.snapshot.state;
        Self {
            meta: MetaNode::all(seen),
            storage: state.stores.iter().map(|(&id, store)| StorageRow::of(seen, id, store)).collect(),
            proxies: announcements::all(state)
                .into_iter()
                .map(|(id, announced)| ProxyRow::of(seen, &id, announced))
                .collect(),
        }
    }
}

impl MetaNode {
    pub fn all(seen: &Overview) -> Vec<Self> {
        let members = &seen.members;
        let node = |member: &Member| Self {
            id: member.id,
            addr: member.address.clone(),
            voter: member.voter,
            leader: members.leader == Some(member.id),
            reachable: seen.reached(&member.address),
            matched_index: member.matched_index,
            lag: members.lag(member),
        };
        members.members.iter().map(node).collect()
    }

    pub fn role(&self) -> &'static str {
        match (self.voter, self.leader) {
            (_, true) => "leader",
            (true, false) => "voter",
            (false, false) => "learner",
        }
    }
}

impl StorageRow {
    fn of(seen: &Overview, id: StoreId, store: &StorageNode) -> Self {
        let state = &seen.snapshot.state;
        let hosts = |group: &&topology::Group| group.replicas.iter().any(|replica| replica.store == id);
        let health = seen.health.as_ref().and_then(|health| health.stores.get(&id));
        let with_disk = health.filter(|health| health.disk_total_bytes > 0);
        Self {
            zone: store.zone.clone(),
            id: id.to_string(),
            name: store.name.clone(),
            addr: store.rpc_addr.clone(),
            gone: store.gone,
            removed: store.removed,
            draining: store.draining,
            waits_for: store.waits_for.map(|other| names::store(state, other)),
            replicas: state.groups.values().filter(hosts).count(),
            leads: seen.snapshot.leaders.values().filter(|&&leader| leader == id).count(),
            connected: health.map(|health| health.connected),
            phase: store.phase(),
            is_up: seen.is_up(id),
            heard_ms_ago: health.and_then(|health| health.heard_ms_ago),
            clock_skew_ms: health.map(|health| health.clock_skew_ms),
            disk_free_bytes: with_disk.map(|health| health.disk_free_bytes),
            disk_total_bytes: with_disk.map(|health| health.disk_total_bytes),
            disk_used_bytes: with_disk.map(|health| health.disk_used_bytes).filter(|&bytes| bytes > 0),
        }
    }
}

impl ProxyRow {
    fn of(seen: &Overview, id: &ProxyId, announced: Announced) -> Self {
        let state = &seen.snapshot.state;
        let proxy = &state.proxies[id];
        let health = seen.health.as_ref().and_then(|health| health.proxies.get(id));
        let acked_version =
            health.filter(|health| health.acked_version > 0).map(|health| health.acked_version);
        Self {
            id: names::shown(id, proxy).clone(),
            addr: names::address(proxy),
            hostname: proxy.announce_hostname.clone(),
            role: role(&announced),
            master: announced.master.as_ref().map(|master| shown_of(state, master)),
            slots: announced.slots.len(),
            fronts: state.groups_of(&announced.slots),
            realm: proxy.realm,
            live: proxy.live,
            connected: health.map(|health| health.connected),
            heard_ms_ago: health.and_then(|health| health.heard_ms_ago),
            clock_skew_ms: health.map(|health| health.clock_skew_ms),
            acked_version,
            lag: acked_version.map(|acked| state.version.0.saturating_sub(acked)),
        }
    }
}

fn role(announced: &Announced) -> &'static str {
    match (announced.slots.is_empty(), &announced.master) {
        (_, Some(_)) => "replica",
        (true, None) => "idle",
        (false, None) => "master",
    }
}

fn shown_of(state: &ClusterState, id: &ProxyId) -> ProxyId {
    state.proxies.get(id).map_or(id, |proxy| names::shown(id, proxy)).clone()
}
