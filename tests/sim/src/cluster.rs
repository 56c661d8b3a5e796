//! Starts the processes of the simulated cluster, and manages their disks.

use std::{
    cell::{Cell, RefCell},
    fs, io,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use daemon::{checked_file, config::Options, http::Parts, service::Service as _, tls};
use miraft_tests::cluster::metrics;
use planted::Planted;
use raft_rocks::{InlineExecutor, SimDisk};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use storage_node::{Blocking, TestSwitches};
use tokio::task::spawn_local;
use tokio_util::sync::CancellationToken;
use topology::StoreId;
use turmoil::Sim;

use super::{
    env::{self, Skew},
    in_memory::{InMemory, Observer},
    rng::Rng,
    trace::Trace,
};

const META_PORT: u16 = 7300;
pub const STORE_PORT: u16 = 7400;
/// The port of a proxy's cluster listener, which answers CLUSTER commands.
pub const CLUSTER_PORT: u16 = 6379;
/// The port of a proxy's plain listener, which the simulated clients use.
pub const PLAIN_PORT: u16 = 6380;

const STORES: usize = 3;
const PROXIES: usize = 2;
const GROUPS: u32 = 2;

/// The amount of log between checkpoints, kept small so that a short run exercises checkpoints, log purging
/// and snapshots.
const CHECKPOINT_LOG_BYTES: u64 = 64 << 10;
const LOG_SEGMENT_BYTES: u64 = 64 << 10;
const LOG_KEEP_ENTRIES: u64 = 50;
/// The proxy's deadline for a command, which is shorter than the client's timeout.
const PROXY_DEADLINE_MS: u64 = 3_000;
/// The delay before meta rebuilds the replicas of a silent storage node. No fault keeps a node down that
/// long.
const REBUILD_AFTER_S: u64 = 10;
const RETIRED_GROUP_S: u64 = 10;

/// The way in which the roles are spread over processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// Every meta node, storage node and proxy is a process of its own.
    Parts,
    /// Three processes each have all roles, as `miraft server` does.
    Servers,
}

impl Layout {
    /// Returns the layout that a seed has unless another is asked for.
    pub fn of_seed(seed: u64) -> Self {
        if seed.is_multiple_of(3) { Self::Servers } else { Self::Parts }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Meta,
    Store,
    Proxy,
    /// All three roles in one process.
    Server,
}

/// A simulated server, with the machine state (disk and clock offset) that survives its restarts.
pub struct Process {
    pub name: String,
    role: Role,
    pub skew: Skew,
    number: usize,
    dir: PathBuf,
    /// The simulated disk that holds the Raft log. All other files are in `dir`.
    disk: RefCell<SimDisk>,
    /// The disk for the log of a server's meta node, which only a power loss affects.
    meta_disk: SimDisk,
    /// The copy of the log disk that was taken together with the last copy of `dir`.
    older: RefCell<Option<SimDisk>>,
    starts: Cell<u64>,
    stop: RefCell<CancellationToken>,
    /// The roles of the latest start, which have the metrics.
    parts: RefCell<Parts>,
}

impl Process {
    fn new(role: Role, number: usize, root: &Path) -> Rc<Self> {
        let name = match role {
            Role::Meta => format!("meta-{number}"),
            Role::Store => format!("store-{number}"),
            Role::Proxy => format!("proxy-{number}"),
            Role::Server => format!("server-{number}"),
        };
        Rc::new(Self {
            dir: root.join(&name),
            name,
            role,
            number,
            skew: Skew::default(),
            disk: RefCell::default(),
            meta_disk: SimDisk::default(),
            older: RefCell::default(),
            starts: Cell::new(0),
            stop: RefCell::default(),
            parts: RefCell::default(),
        })
    }

    pub fn has(&self, role: Role) -> bool {
        self.role == role || self.role == Role::Server
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the id of the store on the disk, if it has one.
    pub fn store_id(&self) -> Option<StoreId> {
        let identity: Option<Value> = checked_file::load(&self.dir.join("identity.json")).ok()?;
        identity?["store_id"].as_u64().map(StoreId)
    }

    /// Simulates a power loss: discards unsynced log data, except for the first `kept_bytes` of it in each
    /// file.
    pub fn lose_power(&self, kept_bytes: usize) {
        self.disk.borrow().power_loss_keeping(kept_bytes);
        self.meta_disk.power_loss_keeping(kept_bytes);
    }

    /// Replaces the disk of a stopped process with an empty one.
    pub fn lose_disk(&self) -> io::Result<()> {
        self.disk.take();
        remove(&self.dir)
    }

    /// Takes a backup of the disk of a stopped process, if it has any data. Replaces the previous backup.
    pub fn copy_disk(&self) -> io::Result<()> {
        remove(&self.copy())?;
        let has_one = self.dir.exists();
        if has_one {
            copy_directory(&self.dir, &self.copy())?;
        }
        self.older.replace(has_one.then(|| self.disk.borrow().copy()));
        Ok(())
    }

    pub fn has_copy(&self) -> bool {
        self.older.borrow().is_some()
    }

    /// Restores the disk of a stopped process from its backup, if there is one.
    pub fn roll_back(&self) -> io::Result<()> {
        let Some(disk) = self.older.take() else { return Ok(()) };
        self.disk.replace(disk);
        remove(&self.dir)?;
        fs::rename(self.copy(), &self.dir)
    }

    /// Swaps the disks of two stopped processes, including their backups.
    pub fn swap_disks(&self, other: &Self) -> io::Result<()> {
        self.disk.swap(&other.disk);
        self.older.swap(&other.older);
        for (own, others) in [(&self.dir, &other.dir), (&self.copy(), &other.copy())] {
            let aside = own.with_extension("aside");
            for (from, to) in [(own, &aside), (others, own), (&aside, others)] {
                match fs::rename(from, to) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn copy(&self) -> PathBuf {
        self.dir.with_extension("older")
    }

    /// Requests a graceful shutdown of the process.
    pub fn stop(&self) {
        self.stop.borrow().cancel();
    }
}

fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_directory(&entry.path(), &to)?,
            false => fs::copy(entry.path(), to).map(drop)?,
        }
    }
    Ok(())
}

/// The settings shared by all simulated processes.
struct Common {
    seed: u64,
    trace: Trace,
    planted: Planted,
    bundle_commands: u16,
    short_work: u64,
    /// The host:port of each meta node.
    metas: Vec<String>,
    observer: Observer,
}

pub struct Cluster {
    pub processes: Vec<Rc<Process>>,
    common: Rc<Common>,
}

impl Cluster {
    /// Adds the cluster's processes to `sim` as hosts, which start in its first step.
    pub fn start(
        sim: &mut Sim<'_>,
        seed: u64,
        layout: Layout,
        planted: Planted,
        (bundle_commands, short_work): (u16, u64),
        trace: &Trace,
        root: &Path,
    ) -> Self {
        let metas = if Rng::new(seed, "metas").one_in(3) { 3 } else { 1 };
        let counts = match layout {
            Layout::Parts => vec![(Role::Meta, metas), (Role::Store, STORES), (Role::Proxy, PROXIES)],
            Layout::Servers => vec![(Role::Server, STORES)],
        };
        let of_role = |(role, count)| (1..=count).map(move |number| Process::new(role, number, root));
        let processes: Vec<Rc<Process>> = counts.into_iter().flat_map(of_role).collect();
        let metas = processes.iter().filter(|process| process.has(Role::Meta));
        let metas = metas.map(|process| format!("{}:{META_PORT}", process.name)).collect();
        let observer = Observer { counts: Default::default(), trace: trace.clone() };
        let common = Rc::new(Common {
            seed,
            trace: trace.clone(),
            planted,
            bundle_commands,
            short_work,
            metas,
            observer,
        });
        for process in processes.iter().cloned() {
            let common = common.clone();
            sim.host(process.name.clone(), move || live(process.clone(), common.clone()));
        }
        Self { processes, common }
    }

    pub fn of(&self, role: Role) -> impl Iterator<Item = &Rc<Process>> {
        self.processes.iter().filter(move |process| process.has(role))
    }

    /// Returns the host:port of each meta node.
    pub fn meta_addrs(&self) -> Vec<String> {
        self.common.metas.clone()
    }

    pub fn in_memory(&self) -> InMemory {
        *self.common.observer.counts.lock()
    }

    /// Returns the number of commands that the running replicas have executed in bundles since their start.
    pub fn bundled_commands(&self) -> u64 {
        let texts =
            self.processes.iter().filter_map(|process| process.parts.borrow().metrics(tls::Role::Storage));
        texts.map(|text| metrics::bundled_commands(&text)).sum()
    }

    pub fn names(&self) -> Vec<&str> {
        self.processes.iter().map(|process| process.name.as_str()).collect()
    }
}

/// Runs a process from one start until it stops or crashes.
async fn live(process: Rc<Process>, common: Rc<Common>) -> turmoil::Result {
    let start = process.starts.get() + 1;
    process.starts.set(start);
    let stop = CancellationToken::new();
    process.stop.replace(stop.clone());
    let env = env::env(common.seed, &process.name, start, process.skew.clone(), common.trace.clone());
    process.parts.replace(env.parts.clone());
    let log_disk = |disk: &SimDisk, name: &str| {
        let mut rng = Rng::new(common.seed, &format!("{}/{start}/{name}", process.name));
        Some((disk.clone(), InlineExecutor::new(move || disk_delays(&mut rng))))
    };
    let own_disk = log_disk(&process.disk.borrow(), "disk");
    let storage = |log_disk| TestSwitches { planted: common.planted, blocking: Blocking::Inline, log_disk };
    let serving = match process.role {
        Role::Meta => meta_options(&process, &common).run(env, own_disk, Box::new(drop), stop.clone()),
        Role::Store => {
            store_options(&process, &common).run(env, storage(own_disk), Box::new(drop), stop.clone())
        }
        Role::Proxy => proxy_options(&process, &common).serve(env, stop.clone()),
        Role::Server => {
            let address = store_options(&process, &common).advertise;
            spawn_local(common.observer.clone().observe(env.local.clone(), address));
            let switches = server::Switches {
                start_anew: None,
                single_thread: true,
                meta: log_disk(&process.meta_disk, "meta disk"),
                storage: storage(own_disk),
            };
            server_config(&process, &common)?.run(env, switches, Box::new(drop), stop.clone())
        }
    };
    match serving.await {
        Ok(()) if stop.is_cancelled() => Ok(()),
        Ok(()) => Err(format!("{} ended by itself", process.name).into()),
        Err(error) => Err(format!("{} failed: {error:#}", process.name).into()),
    }
}

/// Draws random latencies for a disk operation: usually a few milliseconds, occasionally much more.
fn disk_delays(rng: &mut Rng) -> (Duration, Duration) {
    let busy = if rng.one_in(200) { 60 } else { 3 };
    (Duration::from_millis(rng.range(0, busy)), Duration::from_millis(rng.range(0, 2)))
}

/// Loads the configuration of a server whose roles have the options of the separate processes. Its storage node has
/// the directory that faults affect.
fn server_config(process: &Process, common: &Common) -> turmoil::Result<server::Config> {
    let data_dir = process.dir.with_extension("server");
    let meta = meta::Options { data_dir: data_dir.join("meta"), ..meta_options(process, common) };
    let mut variables = vec![("MIRAFT_META_ID".to_owned(), meta.id.to_string())];
    variables.extend(variables_of(&meta));
    variables.extend(variables_of(&store_options(process, common)));
    variables.extend(variables_of(&proxy_options(process, common)));
    let flags = [
        format!("--join={}", common.metas.join(",")),
        format!("--advertise={}", process.name),
        format!("--data-dir={}", data_dir.display()),
    ];
    Ok(server::Config::load(flags, variables)?)
}

/// Returns the environment variables for those options that differ from their defaults.
fn variables_of<T: Options>(options: &T) -> Vec<(String, String)> {
    fn text(value: &Value) -> String {
        match value {
            Value::String(text) => text.clone(),
            Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
            other => other.to_string(),
        }
    }
    let values = json!(options);
    let defaults = json!(T::default());
    let changed = T::FIELDS.iter().filter(|field| values[field.name] != defaults[field.name]);
    changed.map(|field| (field.variable(T::SECTION), text(&values[field.name]))).collect()
}

fn meta_options(process: &Process, common: &Common) -> meta::Options {
    let peers = common.metas.iter().zip(1..).map(|(address, number)| format!("{number}={address}"));
    meta::Options {
        id: process.number as u64,
        data_dir: process.dir.clone(),
        listen: format!("0.0.0.0:{META_PORT}"),
        advertise: format!("{}:{META_PORT}", process.name),
        peers: peers.collect(),
        expected_nodes: STORES as u32,
        replication: STORES as u32,
        groups: GROUPS,
        rebuild_after_s: REBUILD_AFTER_S,
        retired_group_s: RETIRED_GROUP_S,
        ..meta::Options::default()
    }
}

fn store_options(process: &Process, common: &Common) -> storage_node::Options {
    storage_node::Options {
        data_dir: process.dir.clone(),
        listen: format!("0.0.0.0:{STORE_PORT}"),
        advertise: format!("{}:{STORE_PORT}", process.name),
        name: process.name.clone(),
        meta: common.metas.clone(),
        block_cache_bytes: Some(8 << 20),
        memtable_bytes: Some(1 << 20),
        checkpoint_log_bytes: CHECKPOINT_LOG_BYTES,
        log_segment_bytes: LOG_SEGMENT_BYTES,
        log_keep_entries: LOG_KEEP_ENTRIES,
        short_work: common.short_work,
        compression: "none".to_owned(),
        report_activity: false,
        ..storage_node::Options::default()
    }
}

fn proxy_options(process: &Process, common: &Common) -> proxy::Options {
    proxy::Options {
        listen: format!("0.0.0.0:{CLUSTER_PORT}"),
        plain_listen: Some(format!("0.0.0.0:{PLAIN_PORT}")),
        announce_host: process.name.clone(),
        announce_port: CLUSTER_PORT,
        meta: common.metas.clone(),
        protected_mode: false,
        deadline_ms: PROXY_DEADLINE_MS,
        bundle_commands: common.bundle_commands.into(),
        report_activity: false,
        ..proxy::Options::default()
    }
}
