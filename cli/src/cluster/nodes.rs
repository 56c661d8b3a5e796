//! `miraft cluster nodes`: lists the cluster's meta nodes, storage nodes and proxies.

use serde::Serialize;
use topology::{Announced, ClusterState, GroupId, ProxyId, StorageNode, StoreId, StorePhase};

use super::{Outcome, Overview, Target, names, roles};
use crate::{
    styles,
    table::{Cell, Table},
};

pub(super) async fn run(target: &Target) -> anyhow::Result<Outcome> {
    let report = Report::of(&Overview::ask(target).await?);
    super::print(target, &report, || report.text())?;
    Ok(Outcome::Fine)
}

/// The list of all nodes, as `--json` prints it. Values that meta does not report are null.
#[derive(Debug, Serialize)]
struct Report {
    meta: Vec<MetaNode>,
    storage: Vec<StorageRow>,
    proxies: Vec<ProxyRow>,
}

/// A member of meta's Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct MetaNode {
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
struct StorageRow {
    /// The store id as a decimal string, because JSON parsers may not handle 64-bit integers.
    id: String,
    name: String,
    addr: String,
    /// True if the storage node was removed or its data was given up.
    gone: bool,
    removed: bool,
    /// True while the node's replicas are being moved to other nodes.
    draining: bool,
    /// The name of the storage node that this one is waiting to replace, if it started with a different data
    /// directory.
    waits_for: Option<String>,
    replicas: usize,
    leads: usize,
    connected: Option<bool>,
    #[serde(skip)]
    phase: StorePhase,
    #[serde(skip)]
    is_up: Option<bool>,
    heard_ms_ago: Option<u64>,
    clock_skew_ms: Option<i64>,
    disk_free_bytes: Option<u64>,
    disk_total_bytes: Option<u64>,
}

#[derive(Debug, Serialize)]
struct ProxyRow {
    /// The proxy's node id, as cluster clients see it.
    id: ProxyId,
    addr: String,
    hostname: String,
    /// The proxy's role: `master`, `replica`, or `idle` if it has neither slots nor a master.
    role: &'static str,
    /// The node id of the proxy's master, if the proxy is a replica.
    master: Option<ProxyId>,
    /// The number of slots that the proxy is announced as the master of.
    slots: usize,
    /// The groups that store the keys of the proxy's slots.
    fronts: Vec<GroupId>,
    /// The proxy's realm. Proxies in the same realm know each other.
    realm: u64,
    live: bool,
    connected: Option<bool>,
    heard_ms_ago: Option<u64>,
    clock_skew_ms: Option<i64>,
    acked_version: Option<u64>,
    /// The number of cluster state versions that the proxy has not acknowledged yet.
    lag: Option<u64>,
}

impl Report {
    fn of(seen: &Overview) -> Self {
        let state = &seen.snapshot.state;
        Self {
            meta: MetaNode::all(seen),
            storage: state.stores.iter().map(|(&id, store)| StorageRow::of(seen, id, store)).collect(),
            proxies: roles::all(state).into_iter().map(|(id, role)| ProxyRow::of(seen, &id, role)).collect(),
        }
    }

    fn text(&self) -> String {
        let tables = [meta_table(&self.meta), self.storage(), self.proxies()];
        let waiting: String = self.storage.iter().filter_map(StorageRow::reason).collect();
        let [meta, storage, proxies] = tables.map(|table| table.render());
        [meta, storage + &waiting, proxies].join("\n")
    }

    fn storage(&self) -> Table {
        let header =
            ["STORAGE", "ADDRESS", "STATE", "LAST SEEN", "DISK FREE", "REPLICAS", "LEADS", "STORE ID"];
        let mut table = Table::new(header);
        // Nodes that are gone and hold no replicas appear only in the JSON output.
        for row in self.storage.iter().filter(|row| !row.gone || row.replicas > 0) {
            table.row([
                Cell::of(&row.name),
                Cell::of(&row.addr),
                row.state(),
                Cell::known(row.heard_ms_ago.map(names::duration)),
                Cell::known(row.disk_free_bytes.map(names::bytes)),
                Cell::of(row.replicas),
                Cell::of(row.leads),
                Cell::of(&row.id),
            ]);
        }
        table
    }

    fn proxies(&self) -> Table {
        let mut table =
            Table::new(["PROXY", "STATE", "ROLE", "SLOTS", "GROUPS", "REALM", "LAST SEEN", "LAG", "NODE ID"]);
        for row in &self.proxies {
            let groups: Vec<String> = row.fronts.iter().map(GroupId::to_string).collect();
            table.row([
                Cell::of(&row.addr),
                row.state(),
                Cell::of(row.role),
                Cell::of(row.slots),
                Cell::of(groups.join(" ")),
                Cell::of(row.realm),
                Cell::known(row.heard_ms_ago.map(names::duration)),
                Cell::known(row.lag),
                Cell::of(&row.id),
            ]);
        }
        table
    }
}

pub(super) fn meta_table(nodes: &[MetaNode]) -> Table {
    let mut table = Table::new(["META", "ADDRESS", "ROLE", "STATE", "LAG"]);
    for node in nodes {
        let state = match node.reachable {
            true => Cell::styled(styles::GOOD, "up"),
            false => Cell::styled(styles::BAD, "down"),
        };
        table.row([
            Cell::of(node.id),
            Cell::of(&node.addr),
            Cell::of(node.role()),
            state,
            Cell::known(node.lag),
        ]);
    }
    table
}

impl MetaNode {
    pub fn all(seen: &Overview) -> Vec<Self> {
        let members = &seen.members;
        let node = |member: &crate::admin::Member| Self {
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

    fn role(&self) -> &'static str {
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
        }
    }

    fn state(&self) -> Cell {
        let holds_nothing = self.replicas == 0;
        let (style, text) = match (self.phase, self.is_up) {
            (StorePhase::Removed, _) => (styles::WARNING, "removed, replicas moving"),
            (StorePhase::GivenUp, _) => (styles::WARNING, "data lost, replicas rebuilding"),
            (StorePhase::Waiting(_), _) => (styles::BAD, "waiting"),
            (_, Some(false)) => (styles::BAD, "down"),
            (StorePhase::Draining, _) if holds_nothing => (styles::WARNING, "drained"),
            (StorePhase::Draining, _) => (styles::WARNING, "draining"),
            (StorePhase::Active, Some(true)) if holds_nothing => (styles::GOOD, "spare"),
            (StorePhase::Active, Some(true)) => (styles::GOOD, "connected"),
            (StorePhase::Active, None) => (styles::PLAIN, "unknown"),
        };
        Cell::styled(style, text)
    }

    /// Returns a note for a storage node that waits because of a wrong data directory, with advice.
    fn reason(&self) -> Option<String> {
        let other = self.waits_for.as_ref()?;
        let address = &self.addr;
        Some(format!(
            "{address} is waiting because its data directory is not the one that {other} had, and groups \
             may need the old data: mount the right disk, or run `miraft doctor`\n"
        ))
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

    fn state(&self) -> Cell {
        match self.live {
            true => Cell::styled(styles::GOOD, "live"),
            false => Cell::styled(styles::BAD, "dead"),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::sample;

    #[test]
    fn storage_nodes_show_their_state() {
        console::set_colors_enabled(false);
        let mut seen = sample::seen();
        sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 4);
        sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 5);
        let stores = &mut seen.snapshot.state.stores;
        stores.get_mut(&StoreId(1)).unwrap().draining = true;
        (stores.get_mut(&StoreId(5)).unwrap().gone, stores.get_mut(&StoreId(5)).unwrap().removed) =
            (true, true);
        sample::replace_directory(&mut seen.snapshot, seen.health.as_mut(), 3);
        let text = Report::of(&seen).text();
        for (name, state) in
            [("1", "draining"), ("2", "connected"), ("3", "down"), ("3#103", "waiting"), ("4", "spare")]
        {
            let row = text.lines().find(|line| line.starts_with(&format!("storage-{name} "))).unwrap();
            assert!(row.contains(state), "{row}");
        }
        assert!(text.contains("not the one that storage-3 had"), "{text}");
        assert!(!text.contains("storage-5"), "it has left: {text}");
    }
}
