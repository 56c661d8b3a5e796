//! The services that all workers of a proxy process share.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    rc::Rc,
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use bytes::Bytes;
use daemon::{
    env::{BoxIo, Env},
    memory::Budget,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Threads, Worker, busy_scripts::BusyScripts};
use crate::{
    clients::Clients,
    cluster::{MigrationHistory, health::Health},
    cursors::Cursors,
    options::Options,
    pubsub::Hub,
    readings::Readings,
    routing::Allowances,
    settings::Settings,
    stats::{Statistics, Uptime},
    tracking::Tracking,
    transport::Contacts,
    users::UserStore,
};

/// A function that connects a task of the proxy to the proxy itself, as a client of the plain listener with this user, or else
/// as the standby.
pub type ConnectOwn = fn(&Rc<Worker>, Option<&str>) -> Option<BoxIo>;

/// The services that all workers of a proxy process share. Each of them owns its state and its locks.
pub struct Shared {
    pub env: Env,
    pub uptime: Uptime,
    /// The random id of this run of the process: 40 hex digits.
    pub run_id: Bytes,
    pub settings: Arc<Settings>,
    pub stats: Statistics,
    pub threads: Threads,
    pub users: UserStore,
    pub clients: Arc<Clients>,
    pub pubsub: Arc<Hub>,
    pub tracking: Arc<Tracking>,
    pub busy_scripts: BusyScripts,
    pub cursors: Cursors,
    pub readings: Readings,
    pub audit: audit::Recorder,
    /// The set of groups that do not respond.
    pub health: Health,
    /// The contact with the leader of each group.
    pub contacts: Contacts,
    pub allowances: Arc<Allowances>,
    /// The recent slot migrations that clients of this proxy have requested.
    pub migrations: Mutex<MigrationHistory>,
    /// The addresses of `replicas`, as meta is told them.
    pub reported_replicas: watch::Sender<Vec<String>>,
    /// True once a client has sent the command SENTINEL.
    pub is_sentinel: AtomicBool,
    /// The clients that follow the cluster as replicas, by id, each with its address and the offset that it has acknowledged.
    pub replicas: Mutex<BTreeMap<u64, (String, Option<u64>)>>,
    pub connect_own: OnceLock<ConnectOwn>,
    /// The marker as this proxy has last read it, which decides the role that it shows.
    pub last_marker: Mutex<Option<Arc<proto::v1::MarkerState>>>,
    /// The bound addresses of the plain listener, without and with TLS.
    pub plain_addresses: OnceLock<[Option<SocketAddr>; 2]>,
    /// The place of the dump file of a Redis that this server has replaced, if the file was there at the start.
    pub redis_dump: Option<PathBuf>,
}

impl Shared {
    pub fn new(options: &Options, env: Env) -> Self {
        let digits: String = (0..3).map(|_| format!("{:016x}", env.entropy.next_u64())).collect();
        let uptime = Uptime::start();
        let settings = Arc::new(Settings::new(options));
        let clients_bytes = options.clients_memory_bytes.unwrap_or(Budget::of_process().clients);
        let clients = Arc::new(Clients::new(env.entropy.next_u64()).within(clients_bytes));
        let pubsub = Arc::new(Hub::new(env.entropy.next_u64(), options.deadline_ms).charging(clients.held()));
        let tracking = Arc::new(Tracking::new(clients.clone(), settings.clone(), pubsub.clone(), uptime));
        let workers = options.workers.unwrap_or(env.cores).max(1);
        Self {
            env,
            uptime,
            allowances: Arc::default(),
            run_id: Bytes::copy_from_slice(&digits.as_bytes()[..40]),
            settings,
            stats: Statistics::new(workers, options.report_activity),
            threads: Threads::new(workers, options),
            users: UserStore::default(),
            clients,
            pubsub,
            tracking,
            busy_scripts: BusyScripts::default(),
            cursors: Cursors::new(clients_bytes / 2),
            readings: Readings::default(),
            audit: audit::Recorder::default(),
            health: Health::default(),
            contacts: Contacts::default(),
            migrations: Mutex::default(),
            reported_replicas: watch::Sender::default(),
            is_sentinel: AtomicBool::default(),
            replicas: Mutex::default(),
            connect_own: OnceLock::new(),
            last_marker: Mutex::default(),
            plain_addresses: OnceLock::new(),
            redis_dump: None,
        }
    }

    /// Returns the monotonic time in microseconds since the process started.
    pub fn now_us(&self) -> u64 {
        self.uptime.now_us()
    }

    /// Returns the monotonic time in milliseconds since the process started.
    pub fn now_ms(&self) -> u64 {
        self.uptime.now_ms()
    }
}
