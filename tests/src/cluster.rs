//! Runs a test cluster in a temporary directory, with each server as a child process.
//!
//! A cluster consists of `miraft server` processes, as the README recommends. Only a test that stops, wipes or reaches
//! one role apart from the others starts the separate programs.
//!
//! A cluster has long timeouts, so that a busy machine causes neither an election nor a missed deadline. It has the
//! product's own in a test about failures or time, and in the slow tier.

pub mod metrics;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::{Deref, DerefMut},
    time::Duration,
};

use anyhow::Context as _;
use local_cluster::{Bootstrap, Config, Listener, LocalCluster, MemberId, Mode, Role};
use proto::v1::{GetStateRequest, MembersRequest};
use tempfile::TempDir;
use test_kit::TIMEOUT;
use topology::{GroupId, StoreId};

use crate::{hosts::text, resp::Connection, wait};

/// A running test cluster. Dropping it kills every server and deletes the data directory, unless the test
/// failed: then the directory is kept for its logs.
pub struct TestCluster {
    cluster: LocalCluster,
    dir: Option<TempDir>,
}

impl TestCluster {
    /// Starts three servers, and waits until they are ready.
    pub async fn start() -> Self {
        Self::start_with(|config| config).await
    }

    /// Starts three servers, or what `change` makes of that configuration, and waits until they are ready.
    pub async fn start_with(change: impl FnOnce(Config) -> Config) -> Self {
        let timeouts = test_kit::by_tier::<fn(Config) -> Config>(long_timeouts, std::convert::identity);
        Self::start_for_faults(|config| timeouts(change(config))).await
    }

    /// Starts a cluster like [`Self::start_with`], but with the product's timeouts.
    pub async fn start_for_faults(change: impl FnOnce(Config) -> Config) -> Self {
        Self::start_prepared(change, |_| ()).await
    }

    /// Starts one meta node, three storage nodes and one proxy as separate programs with the product's timeouts,
    /// configured by `change`.
    pub async fn start_separate(change: impl FnOnce(Config) -> Config) -> Self {
        Self::start_for_faults(|config| change(Config { meta: 1, proxies: 1, ..separate(config) })).await
    }

    /// Starts a cluster configured by `change`, and calls `prepare` after launching it but before waiting for
    /// it to be ready.
    pub async fn start_prepared(
        change: impl FnOnce(Config) -> Config,
        prepare: impl FnOnce(&LocalCluster),
    ) -> Self {
        crate::stall::report_with_failures();
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let mode = Mode::Processes { binaries: crate::binary("miraft").with_file_name("") };
        let config = Config { mode, ..Config::on_free_ports(dir.path().join("cluster")) };
        // A stored cluster has fixed ports, which another test may hold until it ends.
        let port_timeout = Duration::from_secs(300);
        let config = Config { start_timeout: TIMEOUT, port_timeout, ..change(config.with_servers(3)) };
        let has_equal_roles = config.meta == config.nodes && config.nodes == config.proxies;
        assert!(
            !config.servers || has_equal_roles,
            "each server has all roles: use `with_servers` or `separate`"
        );
        let prints_ready =
            config.servers && config.bootstrap == Bootstrap::Auto && config.mode != Mode::Threads;
        let kept = dir.path().to_owned();
        let ready = async {
            let mut cluster = LocalCluster::launch(config).await?;
            prepare(&cluster);
            cluster.wait_ready(|_| ()).await?;
            // Until a server has printed this line, it sends commands to its own proxy, which a test would see.
            for id in cluster.processes().into_iter().filter(|_| prints_ready) {
                let is_ready = async || text(&cluster.log(id)).contains("ready: redis-cli");
                wait::until_true("the server says that it is ready", TIMEOUT, is_ready).await;
            }
            anyhow::Ok(cluster)
        };
        match ready.await {
            Ok(cluster) => Self { cluster, dir: Some(dir) },
            Err(error) => {
                let _kept_for_its_logs = dir.keep();
                panic!("the cluster does not start: {error:#}; see {}", kept.display())
            }
        }
    }

    /// Returns the address of the first proxy's plain listener.
    pub fn plain(&self) -> String {
        self.plain_addresses().swap_remove(0)
    }

    /// Returns the addresses of all client listeners, the plain listeners first.
    pub fn client_addresses(&self) -> Vec<String> {
        [self.plain_addresses(), self.cluster_addresses()].concat()
    }

    /// Returns the address of the given listener of proxy `number` (counted from 1).
    pub fn proxy_address(&self, number: u32, listener: Listener) -> String {
        self.addresses(Role::Proxy, listener).swap_remove(number as usize - 1)
    }

    /// Opens a connection to the first proxy's plain listener.
    pub async fn connect(&self) -> Connection {
        Connection::open(&self.plain()).await.expect("the proxy accepts connections")
    }

    /// Returns the leader of each group, according to meta.
    pub async fn leaders(&self) -> anyhow::Result<Vec<(GroupId, MemberId)>> {
        self.state_and_leaders().await.map(|(_, leaders)| leaders)
    }

    /// Returns the storage node that leads the group of `key`.
    pub async fn leader_of(&self, key: &str) -> MemberId {
        let slot = topology::slot_of(key.as_bytes());
        let ask = || async {
            let (state, leaders) = self.state_and_leaders().await?;
            let serves = |group: &GroupId| state.groups.get(group).is_some_and(|g| g.slots.contains(slot));
            let leader = leaders.iter().find(|(group, _)| serves(group));
            leader.map(|&(_, member)| member).context("no leader is known")
        };
        wait::until("the leader of a key", TIMEOUT, ask).await
    }

    /// Returns the leader of the group of `key`, and the plain listeners of the two servers that outlive it.
    pub async fn leader_and_others(&self, key: &str) -> (MemberId, [String; 2]) {
        let leader = self.leader_of(key).await;
        let mut others = self.plain_addresses();
        others.remove(leader.number as usize - 1);
        (leader, others.try_into().expect("there are three servers"))
    }

    /// Kills all processes with SIGKILL, and then starts them again.
    pub fn crash_and_restart(&mut self) {
        let processes = self.processes();
        processes.iter().for_each(|&id| self.kill(id).unwrap());
        processes.iter().for_each(|&id| self.restart(id).unwrap());
    }

    async fn state_and_leaders(&self) -> anyhow::Result<(topology::ClusterState, Vec<(GroupId, MemberId)>)> {
        let answer =
            self.meta_client().admin(async |mut admin| admin.get_state(GetStateRequest {}).await).await?;
        let state: topology::ClusterState = serde_json::from_slice(&answer.state)?;
        let member = |hint: &proto::v1::LeaderHint| {
            let store =
                state.stores.get(&StoreId(hint.store_id)).context("a leader that meta does not know")?;
            let found = self
                .members()
                .iter()
                .find(|member| member.address(Listener::Rpc).as_deref() == Some(store.rpc_addr.as_str()));
            Ok((GroupId(hint.group), found.context("a leader at an unknown address")?.id))
        };
        let leaders = answer.leaders.iter().map(member).collect::<anyhow::Result<_>>()?;
        Ok((state, leaders))
    }

    /// Returns any storage node that leads a group.
    pub async fn a_leader(&self) -> MemberId {
        let ask = || async {
            let leaders = self.leaders().await?;
            leaders.first().map(|&(_, member)| member).context("no leader is known")
        };
        wait::until("a leader of a group", TIMEOUT, ask).await
    }

    /// Returns the meta node that is the Raft leader, in a cluster of [`separate`] programs.
    pub async fn meta_leader(&self) -> MemberId {
        let ask = || async {
            let client = self.meta_client();
            let leader = client.admin(async |mut admin| admin.members(MembersRequest {}).await).await?.leader;
            anyhow::ensure!(leader > 0, "meta has no leader");
            anyhow::Ok(MemberId::meta(u32::try_from(leader)?))
        };
        wait::until("a meta leader", TIMEOUT, ask).await
    }

    /// Waits until every group has its full number of voting replicas on running storage nodes, all at the
    /// same applied index. Nothing may be written during the wait.
    pub async fn wait_replicated(&self, patience: Duration) {
        wait::until("all replicas are level", patience, || async {
            let mut seen = BTreeMap::<u64, Vec<metrics::Replica>>::new();
            let running = self.members().iter().filter(|member| member.id.role == Role::Storage);
            let running: Vec<_> = running.filter(|member| self.pid(member.id).is_some()).collect();
            for node in &running {
                let address = node.address(Listener::Http).unwrap_or_default();
                for (group, replica) in metrics::replicas(&address).await? {
                    seen.entry(group).or_default().push(replica);
                }
            }
            let state = self.state().await?;
            let groups: BTreeSet<u64> = state.groups.keys().map(|group| group.0).collect();
            let count = running.len().min(state.replication as usize);
            let level = |replicas: &Vec<metrics::Replica>| {
                replicas.len() == count
                    && replicas.iter().all(|replica| replica.votes && *replica == replicas[0])
            };
            let all = seen.keys().copied().eq(groups) && seen.values().all(level);
            anyhow::ensure!(all, "{seen:?}");
            anyhow::Ok(())
        })
        .await;
    }

    /// Returns the number of commands that the storage nodes, which must all run, have executed in bundles.
    pub async fn bundled_commands(&self) -> u64 {
        let mut sum = 0;
        for address in self.addresses(Role::Storage, Listener::Http) {
            let read = async || metrics::http_get(&address, "/metrics").await;
            sum += metrics::bundled_commands(&wait::until("the metrics are read", TIMEOUT, read).await);
        }
        sum
    }

    /// Runs the `miraft` command line with the space-separated arguments `words` against this cluster's meta
    /// nodes.
    pub fn miraft(&self, words: &str) -> Result<String, String> {
        let meta = self.meta_addresses().join(",");
        crate::miraft(words.split(' ').chain(["--meta", &meta]))
    }
}

impl Deref for TestCluster {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.cluster
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.cluster
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking()
            && !test_kit::is_abandoned()
            && let Some(dir) = self.dir.take()
        {
            eprintln!("data and logs stay in {}", dir.keep().display());
        }
    }
}

/// Configures a cluster whose commands wait for a minute, and whose leaders outlast a stall of several seconds.
/// Options that the configuration already has stay in force.
fn long_timeouts(mut config: Config) -> Config {
    let given = std::mem::take(&mut config.options);
    for (role, voters) in [(Role::Meta, config.meta), (Role::Storage, config.nodes)] {
        // A lone voter stays the leader anyway, and would only start later.
        if voters > 1 {
            config = config.option(role, "election_min_ms", 2000).option(role, "election_max_ms", 2500);
        }
    }
    config = config.option(Role::Proxy, "deadline_ms", 60_000);
    config.options.extend(given);
    config
}

/// Configures long timeouts in the quick tier, whose unoptimised servers miss the product's own on a busy machine.
pub fn long_timeouts_if_quick(config: Config) -> Config {
    if test_kit::rounds(true, false, false) { long_timeouts(config) } else { config }
}

/// Configures a cluster to spread its keys over three groups instead of one.
pub fn three_groups(config: Config) -> Config {
    config.option(Role::Meta, "groups", 3)
}

/// Configures a cluster to announce every proxy as a master with a share of the slots, instead of one with all.
pub fn all_masters(config: Config) -> Config {
    config.option(Role::Meta, "announce", "all-masters")
}

/// Configures a cluster of one server.
pub fn one_server(config: Config) -> Config {
    config.with_servers(1)
}

/// Configures a cluster to run each role as a program of its own: `miraft-meta`, `miraft-storage` and `miraft-proxy`.
pub fn separate(config: Config) -> Config {
    Config { servers: false, ..config }
}

/// Runs `INFO` or `CLUSTER INFO` and returns the value of the field `name`.
pub async fn info_field(connection: &mut Connection, command: &str, name: &str) -> io::Result<String> {
    let text = connection.run(command).await?.text();
    let found = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    found.map(str::to_owned).ok_or_else(|| io::Error::other(format!("{command} has no {name}")))
}
