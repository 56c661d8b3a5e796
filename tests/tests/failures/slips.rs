//! Tests operator mistakes: missing or wrong data directories, changed addresses and wrong clocks. Each
//! scenario writes keys, makes the mistake, applies the remedy that the messages suggest, and then expects
//! every key that any directory still contained.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    fs,
    panic::{AssertUnwindSafe, resume_unwind},
    path::PathBuf,
    time::Duration,
};

use daemon::env::Env;
use futures::FutureExt as _;
use local_cluster::{Config, Listener, MemberId, Role};
use miraft_tests::{
    clock::Clock,
    cluster::{TestCluster, metrics},
    copy_directory, formats,
    hosts::{Hosts, text},
    keys::Keys,
    resp::Connection,
    wait,
};
use parking_lot::Mutex;
use test_kit::TIMEOUT;
use tokio::time::{Instant, timeout};
use topology::StoreId;

const REVIVE_INTERVAL: Duration = Duration::from_secs(2);
const META: MemberId = MemberId::meta(1);
const STORAGE: [MemberId; 3] = [MemberId::storage(1), MemberId::storage(2), MemberId::storage(3)];
const HOUR_S: i64 = 3600;
/// The TTL of the expiring test keys, in seconds.
const LIFE_S: i64 = HOUR_S / 2;

#[derive(Debug, Clone, Copy)]
enum Scenario {
    /// Storage nodes start with something other than their own data directories.
    Directory(Found, Whose, Start, Remedy),
    /// Processes restart with different addresses.
    Address(Moved),
    /// The clock of a storage node is ahead by the given number of seconds.
    Clock(Whose, i64),
    /// The clocks of all storage nodes are ahead by the given number of seconds, one after another.
    ClocksInTurn(i64),
}

/// The content that a storage node finds in place of its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    /// The path does not exist, because the disk is not mounted or the path is wrong.
    Nothing,
    /// An empty mount point, because the disk is not mounted.
    Empty,
    /// A copy of the node's own directory that lacks the latest writes.
    OlderCopy,
    /// The data directory of the next affected node.
    Another,
    /// A copy of a data directory that another node still uses.
    CopyOfAnother,
    /// A data directory of a different cluster.
    OtherCluster,
}

#[derive(Debug, Clone, Copy)]
enum Whose {
    Leader,
    Follower,
    /// The leader and one follower, so that the unaffected nodes are not a majority.
    Two,
    All,
}

/// The processes that are stopped together with the affected storage nodes, and their restart order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    /// The affected nodes restart while all others keep running.
    Beside,
    /// All storage nodes are stopped, and the affected ones start first.
    First,
    /// All storage nodes and meta are stopped, and meta starts last.
    BeforeMeta,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    /// The cluster recovers without intervention.
    None,
    /// The operator puts the correct directories back.
    PutBack,
    /// The operator runs `miraft cluster storage accept`, because no newer copy of these nodes' directories
    /// exists.
    Accept,
}

#[derive(Debug, Clone, Copy)]
enum Moved {
    OneStorageNode,
    AllStorageNodes,
    Meta,
    Everybody,
}

static SCENARIOS: [Scenario; 36] = {
    use Found::*;
    use Moved::*;
    use Remedy::*;
    use Scenario::*;
    use Start::*;
    use Whose::*;
    [
        Directory(Nothing, Follower, Beside, None),
        Directory(Nothing, Leader, Beside, PutBack),
        Directory(Nothing, Two, Beside, PutBack),
        Directory(Nothing, Two, First, PutBack),
        Directory(Nothing, Two, BeforeMeta, PutBack),
        Directory(Nothing, All, Beside, PutBack),
        Directory(Nothing, All, BeforeMeta, PutBack),
        Directory(Empty, Leader, Beside, None),
        Directory(Empty, Follower, First, PutBack),
        Directory(Empty, Two, Beside, PutBack),
        Directory(Empty, All, Beside, PutBack),
        Directory(OlderCopy, Follower, Beside, None),
        Directory(OlderCopy, Leader, Beside, PutBack),
        Directory(OlderCopy, Follower, BeforeMeta, None),
        Directory(OlderCopy, Two, Beside, PutBack),
        Directory(OlderCopy, Two, First, Accept),
        Directory(OlderCopy, Two, BeforeMeta, PutBack),
        Directory(OlderCopy, All, Beside, PutBack),
        Directory(OlderCopy, All, Beside, Accept),
        Directory(Another, Two, Beside, None),
        Directory(Another, All, Beside, None),
        Directory(Another, All, BeforeMeta, None),
        Directory(CopyOfAnother, Follower, Beside, PutBack),
        Directory(CopyOfAnother, Two, First, PutBack),
        Directory(CopyOfAnother, All, Beside, PutBack),
        Directory(OtherCluster, Leader, Beside, PutBack),
        Directory(OtherCluster, All, Beside, PutBack),
        Address(OneStorageNode),
        Address(AllStorageNodes),
        Address(Meta),
        Address(Everybody),
        Clock(Leader, HOUR_S),
        Clock(Leader, -HOUR_S),
        Clock(Follower, HOUR_S),
        Clock(Follower, -HOUR_S),
        ClocksInTurn(50),
    ]
};

/// Runs all scenarios of operator mistakes, distributed over two clusters.
// covers: R8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_put_right_is_there() {
    let left = Mutex::new(SCENARIOS.iter());
    let next = || left.lock().next().copied();
    let play_all = async || {
        let mut site = Site::start().await;
        while let Some(scenario) = next() {
            named(scenario, site.play(scenario)).await;
        }
    };
    tokio::join!(play_all(), play_all());
}

/// Runs a scenario and prints its name, so that a failure can be attributed.
async fn named(scenario: impl Debug, playing: impl Future<Output = ()>) {
    let begun = Instant::now();
    if let Err(panic) = AssertUnwindSafe(playing).catch_unwind().await {
        eprintln!("failed: {scenario:?}");
        resume_unwind(panic);
    }
    eprintln!("{scenario:?}: {} ms", begun.elapsed().as_millis());
}

/// A test cluster with the clocks and expected keys that the scenarios manipulate.
struct Site {
    cluster: TestCluster,
    /// The wall clocks of the three storage nodes.
    clocks: [Clock; 3],
    keys: Keys,
}

impl Site {
    async fn start() -> Self {
        let mut clocks = None;
        let cluster = TestCluster::start_separate(|config| {
            let dir = config.dir.with_extension("clocks");
            fs::create_dir_all(&dir).unwrap();
            let clocks = clocks.insert(STORAGE.map(|id| Clock::new(&dir, &id.to_string())));
            let variables = STORAGE.iter().zip(clocks).flat_map(|(&id, clock)| {
                clock.variables().into_iter().map(move |(name, value)| (id, name, value))
            });
            Config { variables: variables.collect(), ..config }
                .option(Role::Meta, "store_silence_ms", 1_000)
                .option(Role::Meta, "rebuild_after_s", 5)
                .option(Role::Storage, "log_segment_bytes", 4 << 20)
        })
        .await;
        Self { cluster, clocks: clocks.unwrap(), keys: Keys::default() }
    }

    async fn play(&mut self, scenario: Scenario) {
        self.write().await;
        match scenario {
            Scenario::Directory(found, whose, start, remedy) => {
                self.directory(found, whose, start, remedy).await;
            }
            Scenario::Address(moved) => self.address(moved).await,
            Scenario::Clock(whose, ahead_s) => self.clock(whose, ahead_s).await,
            Scenario::ClocksInTurn(ahead_s) => self.clocks_in_turn(ahead_s).await,
        }
        self.write().await;
        self.keys.assert_there(&self.cluster.plain()).await;
        self.wait_until_whole().await;
    }

    /// Restarts the processes that have exited, as a service manager would.
    fn revive(&mut self) {
        for (id, _) in self.cluster.take_dead() {
            self.cluster.restart(id).unwrap();
        }
    }

    async fn wait_until_whole(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        while timeout(REVIVE_INTERVAL, self.cluster.wait_replicated(TIMEOUT)).await.is_err() {
            self.revive();
            if Instant::now() >= deadline {
                // Check once more without waiting, to panic with a message that says what is missing.
                return self.cluster.wait_replicated(Duration::ZERO).await;
            }
        }
    }

    async fn write(&mut self) {
        self.keys.write(&self.cluster.plain()).await;
    }

    async fn nodes(&self, whose: Whose) -> Vec<MemberId> {
        let leader = self.cluster.a_leader().await;
        let mut nodes = vec![leader];
        nodes.extend(STORAGE.iter().filter(|id| **id != leader));
        match whose {
            Whose::Leader => nodes.truncate(1),
            Whose::Follower => nodes = vec![nodes[1]],
            Whose::Two => nodes.truncate(2),
            Whose::All => {}
        }
        nodes
    }

    fn place(&self, id: MemberId) -> PathBuf {
        self.cluster.data_dir(id).unwrap()
    }

    /// Returns the path to which a node's correct data directory is moved during a scenario.
    fn aside(&self, id: MemberId) -> PathBuf {
        self.place(id).with_extension("aside")
    }

    fn older_copy(&self, id: MemberId) -> PathBuf {
        self.place(id).with_extension("older")
    }

    fn kill(&mut self, ids: &[MemberId]) {
        ids.iter().for_each(|&id| self.cluster.kill(id).unwrap());
    }

    fn restart(&mut self, ids: &[MemberId]) {
        ids.iter().for_each(|&id| self.cluster.restart(id).unwrap());
    }

    async fn directory(&mut self, found: Found, whose: Whose, start: Start, remedy: Remedy) {
        let nodes = self.nodes(whose).await;
        let copied = self.keys.now();
        if found == Found::OlderCopy {
            self.copy(&nodes).await;
        }
        let (stopped, others) = match start {
            Start::Beside => (nodes.clone(), Vec::new()),
            _ => (STORAGE.to_vec(), STORAGE.into_iter().filter(|id| !nodes.contains(id)).collect()),
        };
        let known = self.stores().await.unwrap();
        if start == Start::BeforeMeta {
            self.kill(&[META]);
        }
        self.kill(&stopped);
        let wrong = self.misplace(found, &nodes);

        let mut logs = self.log_lengths();
        self.restart(&nodes);
        if start == Start::BeforeMeta {
            self.restart(&others);
            self.wait_for_replicas(&stopped).await;
            logs = self.log_lengths();
            self.restart(&[META]);
        }
        self.wait_until_noticed(found, &wrong, &known, &logs).await;
        if start == Start::First {
            self.restart(&others);
        }

        match remedy {
            Remedy::None => {}
            Remedy::PutBack => {
                if nodes.len() == 1 {
                    self.write().await;
                }
                self.kill(&wrong);
                for &id in &wrong {
                    let _it_may_be_missing = fs::remove_dir_all(self.place(id));
                    fs::rename(self.aside(id), self.place(id)).unwrap();
                }
                self.restart(&wrong);
            }
            Remedy::Accept => {
                // Accepting one node is enough if the third node still has its own, newer directory.
                let nothing_newer = nodes.len() == STORAGE.len();
                for id in &nodes[..if nothing_newer { 3 } else { 1 }] {
                    self.cluster.miraft(&format!("cluster storage accept {id}")).unwrap();
                }
                if nothing_newer {
                    self.keys.forget_since(copied);
                }
            }
        }
        self.keys.assert_there(&self.cluster.plain()).await;
        for id in STORAGE {
            let _there_may_be_none = fs::remove_dir_all(self.aside(id));
        }
    }

    /// Stops the nodes, copies their data directories, restarts them and writes more keys.
    async fn copy(&mut self, nodes: &[MemberId]) {
        self.kill(nodes);
        for &id in nodes {
            copy_directory(&self.place(id), &self.older_copy(id));
        }
        self.restart(nodes);
        self.write().await;
        self.cluster.wait_replicated(TIMEOUT).await;
    }

    /// Moves the nodes' data directories away and puts `found` in their place. Returns the nodes that now
    /// have a wrong directory.
    fn misplace(&mut self, found: Found, nodes: &[MemberId]) -> Vec<MemberId> {
        let mut wrong = nodes.to_vec();
        // Choose the node whose directory is copied to the others.
        let source = (found == Found::CopyOfAnother).then(|| match nodes.len() {
            1 => *STORAGE.iter().find(|id| !nodes.contains(id)).unwrap(),
            _ => wrong.remove(0),
        });
        for &id in &wrong {
            fs::rename(self.place(id), self.aside(id)).unwrap();
        }
        if let Some(source) = source {
            let runs = self.cluster.pid(source).is_some();
            // Pause the process while copying, like the snapshot of a running machine.
            if runs {
                self.cluster.pause(source).unwrap();
            }
            wrong.iter().for_each(|&id| copy_directory(&self.place(source), &self.place(id)));
            if runs {
                self.cluster.resume(source).unwrap();
            }
        }
        let other_cluster = self.cluster.dir().join("other");
        if found == Found::OtherCluster {
            formats::unpack("0/0c22d61/three", &other_cluster);
        }
        for (at, &id) in nodes.iter().enumerate() {
            let place = self.place(id);
            match found {
                Found::Nothing | Found::CopyOfAnother => {}
                Found::Empty => fs::create_dir(place).unwrap(),
                Found::OlderCopy => fs::rename(self.older_copy(id), place).unwrap(),
                Found::Another => {
                    fs::rename(self.aside(nodes[(at + 1) % nodes.len()]), place).unwrap();
                }
                Found::OtherCluster => {
                    fs::rename(other_cluster.join(id.to_string()), place).unwrap();
                }
            }
        }
        if found == Found::OtherCluster {
            fs::remove_dir_all(other_cluster).unwrap();
        }
        wrong
    }

    /// Waits until the nodes that have a data directory have started their replicas without meta.
    async fn wait_for_replicas(&self, nodes: &[MemberId]) {
        for &id in nodes.iter().filter(|id| self.place(**id).join("identity.json").exists()) {
            let member = self.cluster.members().iter().find(|member| member.id == id).unwrap();
            let address = member.address(Listener::Http).unwrap();
            wait::until("a storage node starts without meta", TIMEOUT, async || {
                let replicas = metrics::replicas(&address).await?;
                anyhow::ensure!(!replicas.is_empty(), "{id} has no replicas");
                anyhow::Ok(())
            })
            .await;
        }
    }

    /// Returns the id of every store with the address from which it last registered.
    async fn stores(&self) -> anyhow::Result<BTreeSet<(StoreId, String)>> {
        let stores = self.cluster.state().await?.stores;
        Ok(stores.into_iter().map(|(store, node)| (store, node.rpc_addr)).collect())
    }

    fn log_lengths(&self) -> [usize; 3] {
        STORAGE.map(|id| text(&self.cluster.log(id)).len())
    }

    /// Waits until each of the nodes has either registered as a new store or logged the problem.
    async fn wait_until_noticed(
        &mut self,
        found: Found,
        wrong: &[MemberId],
        known: &BTreeSet<(StoreId, String)>,
        logs: &[usize; 3],
    ) {
        let is_foreign = matches!(found, Found::CopyOfAnother | Found::OtherCluster);
        for &id in wrong {
            let member = self.cluster.members().iter().find(|member| member.id == id).unwrap();
            let address = member.address(Listener::Rpc).unwrap();
            wait::until(&format!("the directory of {id} is noticed"), TIMEOUT, async || {
                self.revive();
                let log = text(&self.cluster.log(id));
                let log = log.get(logs[id.number as usize - 1]..).unwrap_or_default();
                let warns = [" WARN ", " ERROR "].iter().any(|level| log.contains(level));
                let is_another = self.stores().await?.difference(known).any(|(_, at)| *at == address);
                anyhow::ensure!(is_another || is_foreign && warns, "{log}");
                anyhow::Ok(())
            })
            .await;
        }
        // A waiting node must not write to the mount point, where the disk may be mounted later.
        if wrong.len() > 1 && matches!(found, Found::Nothing | Found::Empty) {
            for &id in wrong {
                let content = fs::read_dir(self.place(id)).into_iter().flatten().count();
                assert_eq!(content, 0, "{id} wrote something before it was accepted");
            }
        }
    }

    async fn address(&mut self, moved: Moved) {
        let moved = match moved {
            Moved::OneStorageNode => self.nodes(Whose::Follower).await,
            Moved::AllStorageNodes => STORAGE.to_vec(),
            Moved::Meta => vec![META],
            Moved::Everybody => [META].into_iter().chain(STORAGE).collect(),
        };
        // If meta moves, all processes must restart, because its address is in their configuration.
        let stopped: Vec<MemberId> = match moved.contains(&META) {
            true => self.cluster.members().iter().map(|member| member.id).collect(),
            false => moved.clone(),
        };
        self.kill(&stopped);
        moved.iter().for_each(|&id| self.cluster.change_address(id).unwrap());
        self.restart(&stopped);
    }

    /// Sets a storage node's clock wrong, and checks that keys keep their correct expiry time whichever node
    /// leads.
    async fn clock(&mut self, whose: Whose, ahead_s: i64) {
        let node = self.nodes(whose).await[0];
        let clock = self.clocks[node.number as usize - 1].clone();
        let mut mortal = vec![self.set_mortal("before").await];
        clock.set_ahead(ahead_s);
        self.assert_mortal(&mortal).await;
        mortal.push(self.set_mortal("meanwhile").await);
        match whose {
            Whose::Leader => {
                wait::until_true("a node with the right time leads", TIMEOUT, async || {
                    self.cluster.a_leader().await != node
                })
                .await;
                self.assert_mortal(&mortal).await;
            }
            _ => {
                let leader = self.cluster.a_leader().await;
                self.kill(&[leader]);
                self.assert_mortal(&mortal).await;
                mortal.push(self.set_mortal("after").await);
                self.restart(&[leader]);
            }
        }
        clock.set_ahead(0);
        self.assert_mortal(&mortal).await;
        mortal.push(self.set_mortal("again").await);
        self.assert_mortal(&mortal).await;
    }

    /// Sets each storage node's clock ahead for a while, the leader's last, and checks all the time that a lock
    /// with a shorter life is still held.
    async fn clocks_in_turn(&mut self, ahead_s: i64) {
        let leader = self.cluster.a_leader().await;
        let mut nodes = STORAGE;
        nodes.sort_by_key(|node| *node == leader);
        assert_eq!(self.ask(&format!("SET lock mine EX {}", ahead_s - 5)).await, "OK");
        for node in nodes {
            let clock = &self.clocks[node.number as usize - 1];
            clock.set_ahead(ahead_s);
            let begun = Instant::now();
            while begun.elapsed() < Duration::from_secs(1) {
                assert_eq!(self.ask("SET lock yours NX GET").await, "mine", "the clock of {node} is ahead");
            }
            clock.set_ahead(0);
        }
    }

    /// Writes a key with a TTL. Returns the key and its expected expiry time, in seconds since the epoch.
    async fn set_mortal(&self, name: &str) -> (String, i64) {
        let key = format!("mortal:{name}");
        let expected = (Env::real().clock.now_ms() / 1000) as i64 + LIFE_S;
        assert_eq!(self.ask(&format!("SET {key} value EX {LIFE_S}")).await, "OK");
        (key, expected)
    }

    async fn assert_mortal(&self, keys: &[(String, i64)]) {
        for (key, expected) in keys {
            let expires: i64 = self.ask(&format!("EXPIRETIME {key}")).await.parse().unwrap();
            // The tolerance is far smaller than the clock error.
            assert!((expires - expected).abs() < 300, "{key} expires at {expires}, and not at {expected}");
        }
    }

    /// Retries a command until it succeeds, and returns the reply.
    async fn ask(&self, command: &str) -> String {
        wait::until(command, TIMEOUT, async || {
            let reply = Connection::open(&self.cluster.plain()).await?.run(command).await?;
            anyhow::ensure!(reply.error().is_none(), "{reply}");
            anyhow::Ok(reply.to_string())
        })
        .await
    }
}

/// A cluster with one storage node keeps working after a second node joins and disappears again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_outlives_its_guests() {
    let alone = |config| {
        Config { nodes: 1, ..config }.option(Role::Meta, "replication", 3).option(
            Role::Meta,
            "rebuild_after_s",
            3,
        )
    };
    let mut cluster = TestCluster::start_separate(alone).await;
    let mut keys = Keys::default();
    for stays_until_it_has_all in [false, true] {
        named(("guest", stays_until_it_has_all), async {
            keys.write(&cluster.plain()).await;
            let guest = cluster.add_storage().unwrap();
            wait::until("the guest joins", TIMEOUT, async || {
                let replicas = replicas_of(&cluster, guest).await?;
                let has_all = replicas == replicas_of(&cluster, STORAGE[0]).await?;
                anyhow::ensure!(has_all || !stays_until_it_has_all && !replicas.is_empty(), "{replicas:?}");
                anyhow::Ok(())
            })
            .await;
            cluster.kill(guest).unwrap();
            cluster.wipe(guest).unwrap();
            keys.write(&cluster.plain()).await;
            cluster.kill(STORAGE[0]).unwrap();
            cluster.restart(STORAGE[0]).unwrap();
            keys.assert_there(&cluster.plain()).await;
        })
        .await;
    }
    named("started in another directory", async {
        let place = cluster.data_dir(STORAGE[0]).unwrap();
        let aside = place.with_extension("aside");
        cluster.kill(STORAGE[0]).unwrap();
        fs::rename(&place, &aside).unwrap();
        cluster.restart(STORAGE[0]).unwrap();
        wait::until_true("the log says what to do", TIMEOUT, async || {
            text(&cluster.log(STORAGE[0])).contains("miraft cluster storage replace storage-1")
        })
        .await;
        cluster.kill(STORAGE[0]).unwrap();
        fs::rename(&aside, &place).unwrap();
        cluster.restart(STORAGE[0]).unwrap();
        keys.assert_there(&cluster.plain()).await;
    })
    .await;
}

/// Returns the groups of a storage node, each with its applied index.
async fn replicas_of(cluster: &TestCluster, id: MemberId) -> anyhow::Result<Vec<(u64, u64)>> {
    let member = cluster.members().iter().find(|member| member.id == id);
    let address = member.and_then(|member| member.address(Listener::Http)).unwrap_or_default();
    let replicas = metrics::replicas(&address).await?;
    Ok(replicas.into_iter().map(|(group, replica)| (group, replica.applied_index)).collect())
}

/// `miraft server` hosts regain their data once their directories are back, although meta also lost its
/// directory and may have started a new cluster meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_are_what_they_were_once_their_directories_are_back() {
    let mut hosts = Hosts::new(3);
    let mut keys = Keys::default();
    hosts.form().await;
    for missing in [&[3][..], &[1, 2], &[1, 2, 3]] {
        named(("servers without directories", missing), async {
            keys.write(&hosts.plain(1)).await;
            let stopped: &[u8] = if missing.len() == 1 { missing } else { &[1, 2, 3] };
            stopped.iter().for_each(|&host| hosts.kill(host));
            for &host in missing {
                fs::rename(hosts.data_dir(host), hosts.data_dir(host).with_extension("aside")).unwrap();
                hosts.start(host);
            }
            if missing.len() == 2 {
                // Two hosts cannot tell whether the third has data, and wait for it.
                let waits = format!("no answer from {}", hosts.meta(3));
                wait::until_true("they wait", TIMEOUT, async || text(&hosts.log(1)).contains(&waits)).await;
                assert!(missing.iter().all(|&host| !hosts.data_dir(host).exists()));
            } else {
                // The group lists the former voter at that address, so ask the new directory first.
                let identity = hosts.data_dir(missing[0]).join("meta/node.json");
                let has_joined = async || text(&identity).contains(r#""has_joined": true"#);
                wait::until_true("it has a new meta directory", TIMEOUT, has_joined).await;
                hosts.wait_for_vote(missing[0]).await;
            }
            if missing.len() > 1 {
                stopped.iter().filter(|host| !missing.contains(host)).for_each(|&host| hosts.start(host));
                for &host in missing {
                    hosts.kill(host);
                    let _it_may_be_missing = fs::remove_dir_all(hosts.data_dir(host));
                    fs::rename(hosts.data_dir(host).with_extension("aside"), hosts.data_dir(host)).unwrap();
                    hosts.start(host);
                }
            }
            keys.assert_there(&hosts.plain(1)).await;
            for &host in missing {
                let _it_may_be_back = fs::remove_dir_all(hosts.data_dir(host).with_extension("aside"));
            }
        })
        .await;
    }
    named("servers with other addresses", async {
        (1..=3).for_each(|host| hosts.kill(host));
        hosts.move_elsewhere();
        hosts.form().await;
        keys.write(&hosts.plain(1)).await;
        keys.assert_there(&hosts.plain(2)).await;
    })
    .await;
}
