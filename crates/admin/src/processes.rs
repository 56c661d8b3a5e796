//! Lists every process of a cluster with what it reports about itself, for the doctor and for `status`.

use topology::ClusterState;

use crate::{Health, MetaNodeReply, ProcessInfo, names, reports::best_view};

/// A meta node, storage node or live proxy.
pub struct Process<'a> {
    pub role: &'static str,
    pub name: String,
    pub is_up: bool,
    /// The process's report; `None` if it is down, or if it or meta's leader is older than 0.2.0.
    pub info: Option<&'a ProcessInfo>,
}

/// Returns the meta nodes, then the storage nodes, then the proxies, each sorted by name.
pub fn all<'a>(
    metas: &'a [MetaNodeReply],
    state: Option<&ClusterState>,
    health: Option<&'a Health>,
) -> Vec<Process<'a>> {
    let mut processes = Vec::new();
    let mut add = |role, name, heard: Option<&'a Option<ProcessInfo>>| {
        processes.push(Process { role, name, is_up: heard.is_some(), info: heard.and_then(Option::as_ref) });
    };
    for member in best_view(metas).iter().flat_map(|view| &view.members) {
        let node = metas.iter().find(|node| node.address == member.address);
        add("meta", member.address.clone(), node.and_then(|node| Some(&node.answer.as_ref().ok()?.process)));
    }
    if let Some(state) = state {
        for id in state.present_stores() {
            let heard = health.and_then(|health| health.stores.get(&id)).filter(|store| store.is_up());
            add("storage", names::store(state, id), heard.map(|store| &store.process));
        }
        for (id, proxy) in state.live_proxies() {
            let heard = health.and_then(|health| health.proxies.get(id)).filter(|proxy| proxy.connected);
            add("proxy", names::address(proxy), heard.map(|proxy| &proxy.process));
        }
    }
    for same in processes.chunk_by_mut(|one, other| one.role == other.role) {
        same.sort_by(|one, other| one.name.cmp(&other.name));
    }
    processes
}
