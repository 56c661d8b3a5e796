//! Arranges the processes of a cluster by their machines, each with its present figures.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{NodeSample, Sample, node_sample::Node};
use serde::Serialize;
use topology::{StorePhase, host_of};

use crate::{
    Overview, names,
    rows::nodes::{MetaNode, ProxyRow, Report, StorageRow},
};

#[derive(Debug, Serialize)]
pub struct Machine {
    pub host: String,
    /// The versions of its storage nodes and proxies, each with its commit.
    pub versions: BTreeSet<String>,
    pub processes: Vec<Process>,
}

/// A meta node, a storage node or a proxy.
#[derive(Debug, Serialize)]
pub struct Process {
    pub role: &'static str,
    pub name: String,
    pub is_up: bool,
    /// The part that the process plays, such as `leads 1 of 3 groups`.
    pub duty: String,
    pub figures: Option<Sample>,
    pub disk: Option<Disk>,
}

/// The bytes of a storage node's databases and log, and the free and total bytes of their file system.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Disk {
    pub used_bytes: u64,
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl Machine {
    pub(super) fn all(seen: &Overview, samples: &[NodeSample]) -> Vec<Self> {
        let figures = |node: Node| samples.iter().find(|it| it.node.as_ref() == Some(&node))?.sample;
        let (Report { meta, storage, proxies }, state) = (Report::of(seen), &seen.snapshot.state);
        let mut by_host = BTreeMap::<String, Vec<Process>>::new();
        let mut add =
            |addr: &str, process| by_host.entry(host_of(addr).to_owned()).or_default().push(process);
        for row in storage.iter().filter(|row| !row.gone) {
            add(&row.addr, Process::of_store(row, row.id.parse().ok().map(Node::StoreId).and_then(figures)));
        }
        for row in &proxies {
            let id = state.proxies.iter().find(|(id, proxy)| *names::shown(id, proxy) == row.id);
            add(
                &row.addr,
                Process::of_proxy(row, id.and_then(|(id, _)| figures(Node::ProxyId(id.to_string())))),
            );
        }
        meta.iter().for_each(|node| add(&node.addr, Process::of_meta(node)));
        let machine = |(host, mut processes): (String, Vec<Process>)| {
            for same in processes.chunk_by_mut(|one, other| one.role == other.role) {
                same.sort_by(|one, other| one.name.cmp(&other.name));
            }
            Self { versions: versions_on(seen, &host), host, processes }
        };
        by_host.into_iter().map(machine).collect()
    }

    /// Returns the number of processes that are down.
    pub fn down(&self) -> usize {
        self.processes.iter().filter(|process| !process.is_up).count()
    }
}

fn versions_on(Overview { snapshot, health, .. }: &Overview, host: &str) -> BTreeSet<String> {
    let stores = snapshot.state.stores.iter().filter(|(_, node)| host_of(&node.rpc_addr) == host);
    let stores = stores.filter_map(|(id, _)| health.as_ref()?.stores.get(id)?.process.as_ref());
    let proxies = snapshot.state.proxies.iter().filter(|(_, proxy)| proxy.announce_host == host);
    let proxies = proxies.filter_map(|(id, _)| health.as_ref()?.proxies.get(id)?.process.as_ref());
    stores.chain(proxies).map(|process| format!("{} ({})", process.version, process.commit)).collect()
}

impl Process {
    fn of_meta(node: &MetaNode) -> Self {
        Self {
            role: "meta",
            name: node.addr.clone(),
            is_up: node.reachable,
            duty: node.role().to_owned(),
            figures: None,
            disk: None,
        }
    }

    fn of_store(row: &StorageRow, figures: Option<Sample>) -> Self {
        let leads = format!("leads {} of {}", row.leads, names::count(row.replicas, "group"));
        let duty = match row.phase {
            StorePhase::Waiting(_) => "waits for its data directory".to_owned(),
            StorePhase::Draining => format!("draining, {leads}"),
            _ if row.replicas == 0 => "spare".to_owned(),
            _ => leads,
        };
        let disk = row.disk_free_bytes.zip(row.disk_total_bytes).map(|(free_bytes, total_bytes)| Disk {
            used_bytes: row.disk_used_bytes.unwrap_or(0),
            free_bytes,
            total_bytes,
        });
        let is_up = row.is_up == Some(true);
        Self {
            role: "storage",
            name: row.name.clone(),
            is_up,
            duty,
            figures: figures.filter(|_| is_up),
            disk,
        }
    }

    fn of_proxy(row: &ProxyRow, figures: Option<Sample>) -> Self {
        let duty = if row.slots > 0 {
            format!("master of {}", names::count(row.slots, "slot"))
        } else {
            row.role.to_owned()
        };
        let is_up = row.connected == Some(true);
        Self {
            role: "proxy",
            name: row.addr.clone(),
            is_up,
            duty,
            figures: figures.filter(|_| is_up),
            disk: None,
        }
    }
}
