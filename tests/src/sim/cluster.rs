//! Starts the meta nodes, storage nodes and proxies of the simulated cluster, and manages their disks.

use std::{
    cell::{Cell, RefCell},
    fs, io,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use daemon::service::Service as _;
use raft_rocks::{InlineExecutor, SimDisk};
use storage_node::{Blocking, Faults, TestSwitches};
use tokio_util::sync::CancellationToken;
use turmoil::Sim;

use super::{
    env::{self, Skew},
    rng::Rng,
    trace::Trace,
};

const META_PORT: u16 = 7300;
pub const STORE_PORT: u16 = 7400;
/// The port of a proxy's cluster listener, which answers CLUSTER commands.
pub const CLUSTER_PORT: u16 = 6379;
/// The port of a proxy's plain listener, which the simulated clients use.
pub const PLAIN_PORT: u16 = 6380;

pub const STORES: usize = 3;
pub const PROXIES: usize = 2;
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Meta,
    Store,
    Proxy,
}

/// A simulated server, with the machine state (disk and clock offset) that survives its restarts.
pub struct Process {
    pub name: String,
    pub role: Role,
    pub skew: Skew,
    number: usize,
    dir: PathBuf,
    /// The simulated disk that holds the Raft log. All other files are in `dir`.
    disk: RefCell<SimDisk>,
    /// The copy of the log disk that was taken together with the last copy of `dir`.
    older: RefCell<Option<SimDisk>>,
    starts: Cell<u64>,
    stop: RefCell<CancellationToken>,
}

impl Process {
    fn new(role: Role, number: usize, root: &Path) -> Rc<Self> {
        let name = match role {
            Role::Meta => format!("meta-{number}"),
            Role::Store => format!("store-{number}"),
            Role::Proxy => format!("proxy-{number}"),
        };
        Rc::new(Self {
            dir: root.join(&name),
            name,
            role,
            number,
            skew: Skew::default(),
            disk: RefCell::default(),
            older: RefCell::default(),
            starts: Cell::new(0),
            stop: RefCell::default(),
        })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Simulates a power loss: discards unsynced log data, except for the first `kept_bytes` of it in each
    /// file.
    pub fn lose_power(&self, kept_bytes: usize) {
        self.disk.borrow().power_loss_keeping(kept_bytes);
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
    faults: Faults,
    metas: usize,
}

impl Common {
    fn meta_addrs(&self) -> Vec<String> {
        meta_addrs(self.metas)
    }
}

/// Returns the host:port of each of `count` meta nodes.
pub fn meta_addrs(count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("meta-{number}:{META_PORT}")).collect()
}

pub struct Cluster {
    pub processes: Vec<Rc<Process>>,
}

impl Cluster {
    /// Adds the cluster's processes to `sim` as hosts, which start in its first step.
    pub fn start(
        sim: &mut Sim<'_>,
        seed: u64,
        metas: usize,
        faults: Faults,
        trace: &Trace,
        root: &Path,
    ) -> Self {
        let common = Rc::new(Common { seed, trace: trace.clone(), faults, metas });
        let counts = [(Role::Meta, metas), (Role::Store, STORES), (Role::Proxy, PROXIES)];
        let mut processes = Vec::new();
        for (role, count) in counts {
            for number in 1..=count {
                let process = Process::new(role, number, root);
                processes.push(process.clone());
                let common = common.clone();
                sim.host(process.name.clone(), move || live(process.clone(), common.clone()));
            }
        }
        Self { processes }
    }

    pub fn of(&self, role: Role) -> impl Iterator<Item = &Rc<Process>> {
        self.processes.iter().filter(move |process| process.role == role)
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
    let mut rng = Rng::new(common.seed, &format!("{}/{start}/disk", process.name));
    let disk = process.disk.borrow().clone();
    let log_disk = Some((disk, InlineExecutor::new(move || disk_delays(&mut rng))));
    let ended = match process.role {
        Role::Meta => {
            let options = meta_options(&process, &common);
            options.run(env, log_disk, Box::new(|_| ()), stop.clone()).await
        }
        Role::Store => {
            let options = store_options(&process, &common);
            let switches = TestSwitches { faults: common.faults, blocking: Blocking::Inline, log_disk };
            options.run(env, switches, Box::new(|_| ()), stop.clone()).await
        }
        Role::Proxy => proxy_options(&process, &common).serve(env, stop.clone()).await,
    };
    match ended {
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

fn meta_options(process: &Process, common: &Common) -> meta::Options {
    let peers = (1..=common.metas).map(|number| format!("{number}=meta-{number}:{META_PORT}"));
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
        ..meta::Options::default()
    }
}

fn store_options(process: &Process, common: &Common) -> storage_node::Options {
    storage_node::Options {
        data_dir: process.dir.clone(),
        listen: format!("0.0.0.0:{STORE_PORT}"),
        advertise: format!("{}:{STORE_PORT}", process.name),
        name: process.name.clone(),
        meta: common.meta_addrs(),
        block_cache_bytes: 8 << 20,
        memtable_bytes: 1 << 20,
        checkpoint_log_bytes: CHECKPOINT_LOG_BYTES,
        log_segment_bytes: LOG_SEGMENT_BYTES,
        log_keep_entries: LOG_KEEP_ENTRIES,
        compression: "none".to_owned(),
        ..storage_node::Options::default()
    }
}

fn proxy_options(process: &Process, common: &Common) -> proxy::Options {
    proxy::Options {
        listen: format!("0.0.0.0:{CLUSTER_PORT}"),
        plain_listen: Some(format!("0.0.0.0:{PLAIN_PORT}")),
        announce_host: process.name.clone(),
        announce_port: CLUSTER_PORT,
        meta: common.meta_addrs(),
        protected_mode: false,
        deadline_ms: PROXY_DEADLINE_MS,
        ..proxy::Options::default()
    }
}
