//! The test cluster of [`sample`](admin::sample), in the form in which the doctor collects it.

use std::collections::BTreeMap;

use admin::{Overview, StoreHealth, names, sample};
use topology::{ClusterState, GroupId, Proxy, SlotSet, StoreId, view::View};

use crate::{
    collect::{Collected, Probe},
    nodes_text::parse,
    probe::{NodeReplies, ProbeResult},
};
pub(super) use admin::sample::proxy_id;

/// Returns the test cluster's state, for a test to modify.
pub(super) fn state(seen: &mut Collected) -> &mut ClusterState {
    &mut seen.snapshot.as_mut().unwrap().state
}

pub(super) fn proxy(seen: &mut Collected, number: u16) -> &mut Proxy {
    state(seen).proxies.get_mut(&proxy_id(number)).unwrap()
}

pub(super) fn store(seen: &mut Collected, id: u64) -> &mut StoreHealth {
    seen.health.as_mut().unwrap().stores.get_mut(&StoreId(id)).unwrap()
}

/// Makes a storage node of the test cluster unreachable and stops its heartbeats.
pub(super) fn kill(seen: &mut Collected, id: u64) {
    sample::silence(seen.health.as_mut(), id);
    seen.stores.insert(StoreId(id), Err("connection refused".to_owned()));
}

/// Adds an empty storage node to the test cluster.
pub(super) fn add_store(seen: &mut Collected, id: u64) {
    sample::add_store(seen.snapshot.as_mut().unwrap(), seen.health.as_mut(), id);
    seen.stores.insert(StoreId(id), Ok(()));
}

/// Simulates restarting a storage node with a new, empty data directory.
pub(super) fn replace_directory(seen: &mut Collected, id: u64) {
    sample::replace_directory(seen.snapshot.as_mut().unwrap(), seen.health.as_mut(), id);
}

pub(super) fn healthy() -> Collected {
    let Overview { snapshot, health, metas, .. } = sample::seen();
    let state = &snapshot.state;
    let probes = (0..3).map(|number| probe(state, number)).collect();
    let stores = state.stores.keys().map(|&id| (id, Ok(()))).collect();
    Collected {
        metas,
        health,
        probes,
        stores,
        snapshot: Some(snapshot),
        samples: Some(Vec::new()),
        recent: Some(Default::default()),
        ..Collected::default()
    }
}

/// Returns a test cluster in which only one of three meta nodes replies, and the proxies' addresses come from
/// the local manifest.
pub(super) fn without_quorum() -> Collected {
    let mut seen = healthy();
    seen.metas[0].answer.as_mut().unwrap().leader = None;
    for node in &mut seen.metas[1..] {
        node.answer = Err("connection refused".to_owned());
    }
    for probe in &mut seen.probes {
        probe.proxy = None;
        if let ProbeResult::Node(replies) = &mut probe.reached {
            replies.nodes = Err("no answer within 2 s".to_owned());
            replies.serves = None;
        }
    }
    Collected { snapshot: None, health: None, stores: BTreeMap::new(), ..seen }
}

/// Returns a test cluster with many different faults at once.
pub(super) fn sick() -> Collected {
    let mut seen = healthy();
    seen.metas[1].answer = Err("connection refused".to_owned());
    seen.snapshot.as_mut().unwrap().leaders.remove(&GroupId(2));
    proxy(&mut seen, 0).slots = SlotSet::default();
    state(&mut seen).stores.get_mut(&StoreId(3)).unwrap().gone = true;
    proxy(&mut seen, 0).realm = 4;
    proxy(&mut seen, 1).live = false;
    proxy(&mut seen, 2).announce_host = "127.0.0.1".to_owned();
    seen.probes[2].reached = ProbeResult::Http;
    let health = seen.health.as_mut().unwrap();
    health.stores.values_mut().for_each(|store| store.disk_free_bytes = 0);
    health.proxies.values_mut().for_each(|proxy| proxy.clock_skew_ms = -9_000);
    health.stores.remove(&StoreId(1));
    seen
}

fn probe(state: &ClusterState, number: u16) -> Probe {
    let id = proxy_id(number);
    let proxy = &state.proxies[&id];
    let nodes = parse(&View::new(state, &id, proxy).nodes_text());
    let reached = ProbeResult::Node(NodeReplies { my_id: id.to_string(), nodes, serves: Some(true) });
    Probe { proxy: Some(id.clone()), address: names::address(proxy), reached }
}
