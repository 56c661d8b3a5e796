//! The configuration options of a storage node.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use archive::{Location, Recipients};
use daemon::{config::Inspection, meta_client, tls::Role};
pub use raft_rocks::Durability;
use raft_rocks::RaftTimings;
use serde::{Deserialize, Serialize};

/// The default of `election_max_ms`. It exceeds the longest lease of a leader of version 0.1, which is 524 ms.
const ELECTION_MAX_MS: u64 = 550;

/// The way in which a leader checks that it still leads before it answers a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reads {
    /// Relies on a lease that followers renew with every acknowledgement. Assumes that clock rates differ by
    /// less than a third.
    Lease,
    /// Sends a round of heartbeats for each batch of reads. Assumes nothing about clocks.
    Quorum,
}

daemon::server_options! {
    /// Configuration of `miraft-storage`.
    pub struct Options("miraft-storage", "storage", check = check, inspect = inspect) {
        /// Directory for the Raft log and the data of all groups. A missing directory is created when the
        /// node joins.
        pub data_dir: PathBuf = PathBuf::from("miraft-storage"),
        /// host:port of the gRPC listener; port 0 picks a free one.
        pub listen: String = "127.0.0.1:7400".to_owned(),
        /// host:port that other processes connect to; empty means the bound address.
        pub advertise: String = String::new(),
        /// Stable name of the node; empty means the advertised address. If a node of this name had data, a
        /// different data directory is accepted only once the cluster no longer needs the old one.
        pub name: String = String::new(),
        /// Addresses of the meta nodes, each as host:port.
        pub meta: Vec<String> = vec!["127.0.0.1:7300".to_owned()],
        /// host:port of the HTTP listener for the console, health checks and metrics; disabled if not set.
        pub http_listen: Option<String> = None,
        /// Survey the stored keys, and report to meta what the console shows of this node.
        #[advanced]
        pub report_activity: bool = true,
        /// Durability of acknowledged writes. `fsync`: a majority has synced the write to disk; `os`: a
        /// majority has passed it to the operating system.
        pub durability: Durability = Durability::Fsync,
        /// Leadership check before reads. `lease`: the leader reads while it holds a lease; `quorum`: it asks
        /// its followers before each round of reads.
        #[advanced]
        pub reads: Reads = Reads::Lease,
        /// Raft heartbeat interval, ms.
        #[advanced]
        pub heartbeat_ms: u64 = 200,
        /// Shortest election timeout, ms.
        #[advanced]
        pub election_min_ms: u64 = 400,
        /// Longest election timeout, ms. An election starts when the leader has been silent for this time plus a
        /// random election timeout. If its connection has closed, it starts after this time alone, or after 7/16 of it on a
        /// local network. Leases depend on it, so use the same value on all storage nodes, and change it node by node in steps
        /// of at most a quarter.
        #[advanced]
        pub election_max_ms: u64 = ELECTION_MAX_MS,
        /// Size of the caches of records and RocksDB blocks that all groups share, bytes. Unset: a fifth of the memory budget.
        pub block_cache_bytes: Option<usize> = None,
        /// Memory in which all groups together buffer changes before writing them to RocksDB, bytes. The most
        /// recently written changes stay there as a read cache. Unset: 128 MiB, or less within a small
        /// memory budget.
        #[advanced]
        pub delta_bytes: Option<usize> = None,
        /// RocksDB memtable size per group, bytes. Unset: 32 MiB, or less within a small memory budget.
        #[advanced]
        pub memtable_bytes: Option<usize> = None,
        /// Amount of log that one group writes before its state is flushed so that its log can be purged,
        /// bytes. The log of all groups together may grow to eight times this size.
        #[advanced]
        pub checkpoint_log_bytes: u64 = 256 << 20,
        /// Size of a preallocated log segment, bytes.
        #[advanced]
        pub log_segment_bytes: u64 = 64 << 20,
        /// Number of entries that a group keeps in the log before its last checkpoint, within the log's size
        /// limit, so that a follower needs no snapshot after a short absence.
        #[advanced]
        pub log_keep_entries: u64 = 20_000,
        /// Idle time after which a proxy's session is dropped, seconds. The count restarts when the leader
        /// changes.
        #[advanced]
        pub session_idle_s: u64 = 3600,
        /// Most processor time that a script or function may use, ms. After that it is aborted and its writes
        /// are discarded.
        #[advanced]
        pub script_limit_ms: u64 = 60_000,
        /// Most memory that one command may use, bytes; a command that needs more is refused. 0 means a
        /// quarter of the memory budget.
        #[advanced]
        pub command_memory_bytes: usize = 0,
        /// Reads and writes of records after which a command runs as a job on another thread, if 2 ms have not
        /// passed before. Each KiB counts as one more if it is read, and as two if it is written. A job writes 64 times as many bytes in each log entry.
        #[advanced]
        pub short_work: u64 = 8192,
        /// Free disk space below which writes are refused, bytes. Data that is not flushed yet counts as used
        /// space.
        #[advanced]
        pub disk_reserve_bytes: u64 = topology::DISK_RESERVE_BYTES,
        /// Compression of values on disk: `none`, `lz4` or `zstd`.
        #[advanced]
        pub compression: String = "lz4".to_owned(),
        /// Most threads on which groups execute commands. Further ones are used only under load, and only with several
        /// groups. Default: one for each core and GiB of memory, and at most 8.
        pub workers: Option<usize> = None,
        /// Load of a thread, in percent of a core, from which on groups leave it for another.
        #[advanced]
        pub worker_busy_percent: u32 = 50,
        /// Name of the rack, room or availability zone of this node. A group's replicas keep to different hosts, and then to
        /// different zones.
        pub zone: String = String::new(),
        /// Most data that a group copies for a move of slots, bytes per second; 0 means no limit. Changes during the move
        /// come on top.
        #[advanced]
        pub move_rate: u64 = 32 << 20,
        /// Most data that this node reads in the background to find damage, bytes per second; 0 means no limit.
        #[advanced]
        pub scrub_rate: u64 = 4 << 20,
        /// Place for backups, the same on all storage nodes: an existing directory that they all see, or
        /// `s3://bucket/prefix`, optionally with `?endpoint=URL&region=NAME`. Empty means no backups.
        pub archive: String = String::new(),
        /// Public keys (`age1…`) for which backups are encrypted; any one of their secret keys can restore.
        /// Empty means no encryption.
        pub archive_recipients: Vec<String> = Vec::new(),
        /// Most data that this node reads for a backup's copy, bytes per second; 0 means no limit.
        #[advanced]
        pub archive_rate: u64 = 32 << 20,
        /// Time for which a copy repeats a request that S3 fails or does not answer, milliseconds. The copy
        /// then begins again, and fails after three attempts.
        #[advanced]
        pub archive_retry_ms: u64 = 600_000,
    }
}

impl Options {
    /// Returns the longest election timeout. A configuration that only raises `election_min_ms` past the default
    /// gets the default of version 0.1, with which it was valid.
    fn election_max_ms(&self) -> u64 {
        let is_outgrown = self.election_max_ms == ELECTION_MAX_MS && self.election_min_ms >= ELECTION_MAX_MS;
        if is_outgrown { 700 } else { self.election_max_ms }
    }

    /// Returns the length of a leader's read lease, counted from sending a request that a quorum has
    /// acknowledged. Followers elect no other leader for `election_max_ms`; the difference covers clock drift.
    pub(crate) fn lease(&self) -> Duration {
        raft_rocks::lease_within(Duration::from_millis(self.election_max_ms()))
    }

    /// Returns the time for which followers elect no other leader while the lease is short.
    pub(crate) fn short_promise(&self) -> Duration {
        Duration::from_millis(self.election_max_ms() * 7 / 16)
    }

    pub(crate) fn timings(&self) -> RaftTimings {
        RaftTimings {
            heartbeat: Duration::from_millis(self.heartbeat_ms),
            election_min: Duration::from_millis(self.election_min_ms),
            election_max: Duration::from_millis(self.election_max_ms()),
            log_keep_entries: self.log_keep_entries,
        }
    }
}

/// Reports what would stop the start of a storage node, and an archive directory that it could not use.
fn inspect(options: &Options, inspection: &mut Inspection) {
    options.security().inspect(Role::Storage, inspection);
    options.security().inspect_listener(&options.listen, inspection);
    inspection.directory("data_dir", &options.data_dir);
    inspection
        .listeners(&[("listen", Some(&options.listen)), ("http_listen", options.http_listen.as_deref())]);
    inspection.advertised(&options.listen, &options.advertise);
    // A node starts without its archive, and must not wait for a network file system that hangs.
    let archive = options.archive.parse::<Location>().ok().filter(|_| inspection.is_check());
    match archive.as_ref().and_then(Location::directory) {
        Some(dir) if dir.exists() => inspection.directory("archive", dir),
        Some(dir) => {
            inspection.report("archive", format!("{} does not exist: mount or create it", dir.display()))
        }
        None => {}
    }
}

fn check(options: &Options) -> Vec<(&'static str, String)> {
    let mut problems = meta_client::problems_of(&options.meta);
    problems.extend(meta_client::listen_problems(&[
        ("listen", Some(&options.listen)),
        ("http_listen", options.http_listen.as_deref()),
    ]));
    problems.extend(options.security().problems());
    if !options.advertise.is_empty()
        && let Some(problem) = meta_client::dial_problem(&options.advertise)
    {
        problems.push(("advertise", problem));
    }
    if options.workers.is_some_and(|workers| !(1..=1024).contains(&workers)) {
        problems.push(("workers", "must be from 1 to 1024".to_owned()));
    }
    if options.heartbeat_ms == 0 {
        problems.push(("heartbeat_ms", "must be at least 1".to_owned()));
    }
    if options.election_min_ms < 2 * options.heartbeat_ms {
        problems.push(("election_min_ms", "must be at least twice heartbeat_ms".to_owned()));
    }
    if options.election_max_ms() <= options.election_min_ms {
        problems.push(("election_max_ms", "must be greater than election_min_ms".to_owned()));
    }
    if !["none", "lz4", "zstd"].contains(&options.compression.as_str()) {
        problems.push(("compression", "must be none, lz4 or zstd".to_owned()));
    }
    match (!options.archive.is_empty()).then(|| options.archive.parse::<Location>()) {
        Some(Err(problem)) => problems.push(("archive", problem.to_owned())),
        // Other nodes and the command line would find a relative path elsewhere.
        Some(Ok(location)) if location.directory().is_some_and(Path::is_relative) => {
            problems.push(("archive", "must be an absolute path or s3://bucket/prefix".to_owned()));
        }
        _ => {}
    }
    if let Err(problem) = Recipients::parse(&options.archive_recipients) {
        problems.push(("archive_recipients", problem.to_owned()));
    }
    problems
}
