//! The configuration options of a meta node, their validation, and the settings derived from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use daemon::{
    config::Inspection,
    meta_client::{dial_problem, listen_problems},
    tls::Role,
};
use raft_rocks::{Durability, Member, RaftTimings};
use serde::{Deserialize, Serialize};
use topology::reconcile::Policy;

/// The way in which slots are assigned to the proxies that are announced as masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Bootstrap {
    /// Meta assigns the slots: all proxies know each other from the start, and the live ones share the slots.
    Auto,
    /// Operators assign the slots with CLUSTER commands: every proxy starts alone and without slots.
    Manual,
}

/// The masters that a new cluster announces when meta assigns the slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Announce {
    /// Every proxy is a master with an even share of the slots.
    AllMasters,
    /// The proxy next to the leader has all slots, and the others are its replicas.
    OneMaster,
}

daemon::server_options! {
    /// Options of a meta node.
    pub struct Options("miraft-meta", "meta", check = problems, inspect = inspect) {
        /// Id of this node, which must be unique among the peers and never change. 0 makes the node pick one
        /// at its first start.
        pub id: u64 = 1,
        /// Directory for the Raft log and checkpoints.
        pub data_dir: PathBuf = "data/meta".into(),
        /// host:port of the gRPC listener; port 0 picks a free one.
        pub listen: String = "127.0.0.1:7300".to_owned(),
        /// host:port that other processes connect to; empty means the bound address.
        pub advertise: String = String::new(),
        /// All meta nodes of the initial group, including this one, as id=host:port. Use the same list on
        /// each node; empty means a single node. After the first start the group keeps its own list of
        /// members. Nodes that pick their own ids are listed as host:port, and join the group by themselves
        /// if they start late or lose their directory.
        pub peers: Vec<String> = Vec::new(),
        /// Wait to be added to a running meta group instead of forming one, regardless of `peers`.
        pub join: bool = false,
        /// host:port of the HTTP listener for the console, health checks and metrics; disabled if not set.
        pub http_listen: Option<String> = None,
        /// Assignment of slots to proxies. `auto`: proxies know each other, and the live ones share the
        /// slots. `manual`: each proxy starts alone and without slots, for `redis-cli --cluster create`.
        pub bootstrap: Bootstrap = Bootstrap::Auto,
        /// Masters that a new cluster announces with `bootstrap = "auto"`. `all-masters`: the proxies share the
        /// slots. `one-master`: one has them all, and every cluster listener also serves clients that know nothing
        /// of clusters; this is the default of `miraft server`. `miraft cluster announce` changes it later.
        pub announce: Announce = Announce::AllMasters,
        /// Number of storage nodes that must register before the first groups are created.
        pub expected_nodes: u32 = 3,
        /// Number of replicas of each group, if there are enough storage nodes.
        pub replication: u32 = 3,
        /// Number of groups to create for a new cluster; 0 means one per storage node.
        pub groups: u32 = 1,
        /// Split a group that exceeds `auto_split_bytes`, or that keeps a thread busy for minutes while a storage node is
        /// idle. Applies only to a cluster that has several groups.
        pub auto_split: bool = false,
        /// Size of a group above which `auto_split` splits it, bytes.
        #[advanced]
        pub auto_split_bytes: u64 = 50_000_000_000,
        /// Time after a move or an election in meta during which `auto_split` does nothing, seconds.
        #[advanced]
        pub auto_split_pause_s: u64 = 600,
        /// Move a slot to the group that keeps borrowing its keys.
        #[advanced]
        pub gather: bool = true,
        /// Time after a move during which `gather` does nothing, seconds.
        #[advanced]
        pub gather_pause_s: u64 = 60,
        /// Time after a heartbeat during which a proxy may answer topology queries from its cache, ms.
        #[advanced]
        pub proxy_lease_ms: u64 = 3_000,
        /// Time without a heartbeat after which a storage node gets no new replicas, ms.
        #[advanced]
        pub store_silence_ms: u64 = 2_000,
        /// Time without a heartbeat after which a storage node's replicas are rebuilt on other nodes that
        /// have room, seconds. 0 means never.
        #[advanced]
        pub rebuild_after_s: u64 = 600,
        /// Time for which a group that a merge has emptied still answers resent commands before it is removed, seconds.
        #[advanced]
        pub retired_group_s: u64 = 60,
        /// Time between two comparisons of all replicas in the background, seconds; 0 means never.
        #[advanced]
        pub verify_interval_s: u64 = 86_400,
        /// Disk space of each of the five classes of audit records, in bytes. Beyond it, the oldest are deleted.
        #[advanced]
        pub audit_bytes: u64 = 16 << 20,
        /// Longest wait for a change to be committed and to take effect everywhere, ms, unless the caller
        /// sets a timeout.
        #[advanced]
        pub apply_timeout_ms: u64 = 4_000,
        /// Raft heartbeat interval, ms.
        #[advanced]
        pub heartbeat_ms: u64 = 250,
        /// Shortest election timeout, ms.
        #[advanced]
        pub election_min_ms: u64 = 350,
        /// Longest election timeout, ms. An election starts when the leader has been silent for this time
        /// plus a random election timeout.
        #[advanced]
        pub election_max_ms: u64 = 600,
        /// Durability of committed changes. `fsync`: a majority has synced the change to disk; `os`: a
        /// majority has passed it to the operating system.
        #[advanced]
        pub durability: Durability = Durability::Fsync,
    }
}

impl Options {
    /// Returns the sorted peer addresses if this node picks its own id, and an empty list otherwise.
    pub(crate) fn unnumbered_peers(&self) -> Vec<String> {
        let mut peers = if self.id == 0 { self.peers.clone() } else { Vec::new() };
        peers.sort();
        peers.dedup();
        peers
    }

    /// Returns the host:port of every configured meta node, including this one.
    pub(crate) fn peer_addresses(&self) -> BTreeSet<String> {
        let address =
            |peer: &String| peer.split_once('=').map_or(peer.as_str(), |(_, addr)| addr.trim()).to_owned();
        self.peers.iter().map(address).collect()
    }

    /// Returns the initial members of the meta group, or `None` if this node is to join an existing group.
    pub(crate) fn initial_members(&self, bound: SocketAddr) -> anyhow::Result<Option<BTreeMap<u64, Member>>> {
        if self.join {
            return Ok(None);
        }
        if self.peers.is_empty() {
            let own_addr = daemon::env::advertised(&self.advertise, bound)?;
            return Ok(Some(BTreeMap::from([member(self.id, &own_addr)])));
        }
        let members: Option<BTreeMap<u64, Member>> = self.peers.iter().map(|text| parse_peer(text)).collect();
        let members = members.ok_or_else(|| anyhow::anyhow!("peers: id=host:port each"))?;
        anyhow::ensure!(members.contains_key(&self.id), "peers: this node, {}, is missing", self.id);
        Ok(Some(members))
    }

    /// Returns the time after which a silent member counts as unreachable, which is longer than any election
    /// takes.
    pub(crate) fn silence_max(&self) -> Duration {
        Duration::from_millis(self.election_max_ms) * 4
    }

    pub(crate) fn policy(&self) -> Policy {
        let one_master = self.announce == Announce::OneMaster && self.bootstrap == Bootstrap::Auto;
        Policy {
            expected_stores: self.expected_nodes,
            groups: self.groups,
            replication: self.replication,
            one_master,
        }
    }

    pub(crate) fn timings(&self) -> RaftTimings {
        RaftTimings {
            heartbeat: Duration::from_millis(self.heartbeat_ms),
            election_min: Duration::from_millis(self.election_min_ms),
            election_max: Duration::from_millis(self.election_max_ms),
            log_keep_entries: 1_000,
        }
    }
}

fn member(id: u64, addr: &str) -> (u64, Member) {
    (id, Member { store: id, addr: addr.to_owned() })
}

fn parse_peer(text: &str) -> Option<(u64, Member)> {
    let (id, addr) = text.split_once('=')?;
    addr.rsplit_once(':')?.1.parse::<u16>().ok()?;
    Some(member(id.trim().parse().ok()?, addr.trim()))
}

/// Reports what would stop the start of a meta node.
fn inspect(options: &Options, inspection: &mut Inspection) {
    options.security().inspect(Role::Meta, inspection);
    options.security().inspect_listener(&options.listen, inspection);
    inspection.directory("data_dir", &options.data_dir);
    inspection
        .listeners(&[("listen", Some(&options.listen)), ("http_listen", options.http_listen.as_deref())]);
    // A node with a configured id has its address in `peers`, or is given one when it is added.
    let has_address = options.id != 0 && (options.join || !options.peers.is_empty());
    if !has_address || !options.advertise.is_empty() {
        inspection.advertised(&options.listen, &options.advertise);
    }
}

fn problems(options: &Options) -> Vec<(&'static str, String)> {
    let mut problems = listen_problems(&[
        ("listen", Some(&options.listen)),
        ("http_listen", options.http_listen.as_deref()),
    ]);
    problems.extend(options.security().problems());
    if options.audit_bytes < 64 << 10 {
        problems.push(("audit_bytes", "give at least 65536".to_owned()));
    }
    if !options.advertise.is_empty() {
        problems.extend(dial_problem(&options.advertise).map(|problem| ("advertise", problem)));
    }
    let is_numbered = options.id != 0;
    if !is_numbered && (options.peers.is_empty() || options.join) {
        problems.push(("id", "0 is for a node with `peers`, and without `join`".to_owned()));
    }
    for peer in &options.peers {
        let problem = match (is_numbered, parse_peer(peer)) {
            (true, None) => Some(format!("`{peer}` is not of the form id=host:port")),
            (true, Some((_, member))) => dial_problem(&member.addr),
            (false, _) => dial_problem(peer),
        };
        problems.extend(problem.map(|problem| ("peers", problem)));
    }
    let ids: Vec<u64> = options.peers.iter().filter_map(|peer| parse_peer(peer)).map(|(id, _)| id).collect();
    if is_numbered && !options.join && !ids.is_empty() && !ids.contains(&options.id) {
        problems.push(("peers", format!("this node, id {}, is not among them", options.id)));
    }
    if ids.iter().any(|id| ids.iter().filter(|other| *other == id).count() > 1) {
        problems.push(("peers", "an id is named twice".to_owned()));
    }
    if options.replication == 0 {
        problems.push(("replication", "must be at least 1".to_owned()));
    }
    if options.proxy_lease_ms < 500 || u32::try_from(options.proxy_lease_ms).is_err() {
        problems.push(("proxy_lease_ms", "must be at least 500, and fit 32 bits".to_owned()));
    }
    let heartbeat = options.heartbeat_ms;
    let min = options.election_min_ms;
    let max = options.election_max_ms;
    if heartbeat == 0 || min <= heartbeat || max <= min {
        let text = "0 < heartbeat_ms < election_min_ms < election_max_ms must hold";
        problems.push(("election_max_ms", text.to_owned()));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_sound_and_alone() {
        let options = Options::default();
        assert_eq!(problems(&options), []);
        let alone = Some(BTreeMap::from([member(1, "10.0.0.1:1")]));
        assert_eq!(options.initial_members("10.0.0.1:1".parse().unwrap()).unwrap(), alone);
    }

    #[test]
    fn a_joining_node_has_no_initial_members() {
        let options = Options { id: 4, join: true, peers: vec!["1=a:1".into()], ..Options::default() };
        assert_eq!(problems(&options), []);
        assert_eq!(options.initial_members("0.0.0.0:1".parse().unwrap()).unwrap(), None);
    }

    #[test]
    fn a_node_that_picks_its_id_needs_peers_without_ids() {
        let options = |peers: &[&str]| Options {
            id: 0,
            peers: peers.iter().map(|&peer| peer.to_owned()).collect(),
            ..Options::default()
        };
        assert_eq!(problems(&options(&["b:1", "a:1"])), []);
        assert_eq!(options(&["b:1", "a:1", "b:1"]).unnumbered_peers(), ["a:1", "b:1"]);
        for wrong in [&[][..], &["1=a:1"], &["a"], &["a:x"], &[":1"]] {
            assert_eq!(problems(&options(wrong)).len(), 1, "{wrong:?}");
        }
    }

    #[test]
    fn addresses_are_checked() {
        let options = Options {
            listen: "7300".into(),
            http_listen: Some("http://127.0.0.1:7301".into()),
            advertise: "meta-1:0".into(),
            peers: vec!["1=meta-1:7300".into(), "2=meta-2:0".into()],
            ..Options::default()
        };
        let keys: Vec<&str> = problems(&options).into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["listen", "http_listen", "advertise", "peers"]);
        assert_eq!(options.peer_addresses(), ["meta-1:7300", "meta-2:0"].map(str::to_owned).into());
    }

    #[test]
    fn every_problem_is_found() {
        let options = Options {
            peers: vec!["2=a:1".into(), "x=b:2".into(), "2=c:3".into()],
            replication: 0,
            proxy_lease_ms: 1,
            heartbeat_ms: 900,
            ..Options::default()
        };
        assert_eq!(problems(&options).len(), 6);
    }
}
