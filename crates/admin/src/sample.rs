//! A healthy sample cluster for tests, with three each of meta nodes, storage nodes, groups and proxies.

use topology::{
    ClusterState, FORMAT, Group, GroupId, Proxy, ProxyId, Replica, ReplicaId, SlotSet, StorageNode, StoreId,
    Version,
};

use crate::{
    Health, Member, Members, MetaNodeReply, Overview, ProcessInfo, ProxyHealth, ReplicaReport, Snapshot,
    StoreHealth,
};

const NODES: u64 = 3;

pub fn proxy_id(number: u16) -> ProxyId {
    ProxyId::of_address(&format!("10.0.0.{}", number + 1), 7000 + number)
}

/// Returns the healthy sample cluster, in which storage node N leads group N.
pub fn seen() -> Overview {
    let state = state();
    let health = health(&state);
    let leaders = state.groups.keys().map(|&id| (id, StoreId(id.0))).collect();
    let metas = (1..=NODES).map(|id| MetaNodeReply { address: meta_address(id), answer: Ok(members()) });
    Overview {
        snapshot: Snapshot { state, leaders },
        health: Some(health),
        members: members(),
        metas: metas.collect(),
    }
}

/// Marks a storage node as disconnected, with its last heartbeat a minute ago.
pub fn silence(health: Option<&mut Health>, store: u64) {
    let store = health.and_then(|health| health.stores.get_mut(&StoreId(store))).unwrap();
    (store.connected, store.heard_ms_ago) = (false, Some(60_000));
}

/// Adds an empty storage node to the sample cluster.
pub fn add_store(snapshot: &mut Snapshot, health: Option<&mut Health>, id: u64) {
    snapshot.state.stores.insert(StoreId(id), store(id));
    if let Some(health) = health {
        health.stores.insert(StoreId(id), store_health(Vec::new()));
    }
}

/// Simulates restarting a storage node with a new data directory: the old store goes down, and a new one
/// waits for its place.
pub fn replace_directory(snapshot: &mut Snapshot, health: Option<&mut Health>, store: u64) {
    let old = StoreId(store);
    let new = StoreId(100 + store);
    let waiting = StorageNode {
        name: format!("storage-{store}#{new}"),
        waits_for: Some(old),
        ..snapshot.state.stores[&old].clone()
    };
    snapshot.state.stores.insert(new, waiting);
    silence(health, store);
}

fn meta_address(id: u64) -> String {
    format!("10.0.0.{id}:7300")
}

fn members() -> Members {
    let member = |id| Member {
        id,
        address: meta_address(id),
        voter: true,
        matched_index: 10_000,
        ..Member::default()
    };
    Members {
        members: (1..=NODES).map(member).collect(),
        leader: Some(1),
        term: 2,
        process: process(),
        ..Members::default()
    }
}

fn process() -> Option<ProcessInfo> {
    Some(ProcessInfo { version: "0.2.0".to_owned(), commit: "abc1234".to_owned(), certificates: Vec::new() })
}

fn store(id: u64) -> StorageNode {
    let name = format!("storage-{id}");
    let rpc_addr = format!("10.0.0.{id}:7400");
    StorageNode { name, rpc_addr, ..StorageNode::default() }
}

fn state() -> ClusterState {
    let replica =
        |group: u64, store: u64| Replica { id: ReplicaId(10 * group + store), store: StoreId(store) };
    let group = |id: u64| {
        let replicas = (1..=NODES).map(|store| replica(id, store)).collect();
        let slots = SlotSet::share(id as usize - 1, NODES as usize);
        (GroupId(id), Group { slots, replicas, formed: true, ..Group::default() })
    };
    let proxy = |number: u16| {
        let proxy = Proxy {
            announce_host: format!("10.0.0.{}", number + 1),
            announce_port: 7000 + number,
            slots: SlotSet::share(usize::from(number), 3),
            live: true,
            ..Proxy::default()
        };
        (proxy_id(number), proxy)
    };
    ClusterState {
        version: Version(9),
        cluster_id: "c".to_owned(),
        format: FORMAT,
        next_id: 100,
        replication: 3,
        stores: (1..=NODES).map(|id| (StoreId(id), store(id))).collect(),
        groups: (1..=NODES).map(group).collect(),
        proxies: (0..3).map(proxy).collect(),
        ..ClusterState::default()
    }
}

fn health(state: &ClusterState) -> Health {
    let report = |store: StoreId, (&id, group): (&GroupId, &Group)| ReplicaReport {
        group: id,
        replica: group.replicas.iter().find(|replica| replica.store == store).unwrap().id,
        leads: id.0 == store.0,
        last_index: 50,
        applied_index: 50,
        voters: group.replicas.iter().map(|replica| replica.id).collect(),
        ..ReplicaReport::default()
    };
    let store =
        |&id: &StoreId| (id, store_health(state.groups.iter().map(|group| report(id, group)).collect()));
    let proxy = |id: &ProxyId| {
        let health = ProxyHealth {
            connected: true,
            heard_ms_ago: Some(100),
            acked_version: state.version.0,
            process: process(),
            ..ProxyHealth::default()
        };
        (id.clone(), health)
    };
    Health {
        checks: Default::default(),
        damage: Default::default(),
        stores: state.stores.keys().map(store).collect(),
        proxies: state.proxies.keys().map(proxy).collect(),
        behind_format: Vec::new(),
        leads_for_ms: 60_000,
    }
}

fn store_health(replicas: Vec<ReplicaReport>) -> StoreHealth {
    StoreHealth {
        connected: true,
        heard_ms_ago: Some(100),
        disk_free_bytes: 60 << 30,
        disk_total_bytes: 100 << 30,
        replicas,
        process: process(),
        ..StoreHealth::default()
    }
}
