//! The state that all workers of a proxy process share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use daemon::env::Env;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    clients::{Clients, monitor::Monitors, pause::Pause},
    cluster::{Moves, health::Health},
    options::{Moved, Options},
    pubsub::Hub,
    settings::{Settings, file::SettingsFile},
    stats::{
        Stats,
        latency::Latency,
        leaders::AtReset,
        memory::allocated_bytes,
        rates::{Rates, Totals},
        slowlog::Slowlog,
    },
    tracking::Tracking,
    users::Accounts,
    worker::busy_scripts::Running,
};

/// One worker's traffic counters since start-up or CONFIG RESETSTAT. Only that worker increments them.
#[derive(Debug, Default)]
pub struct Counters {
    pub commands: AtomicU64,
    pub connections: AtomicU64,
    pub rejected_connections: AtomicU64,
    pub input_bytes: AtomicU64,
    pub output_bytes: AtomicU64,
    pub protocol_errors: AtomicU64,
}

impl Counters {
    /// Adds to a counter without an atomic read-modify-write, so only the owning worker may call it.
    pub fn add(counter: &AtomicU64, count: u64) {
        counter.store(counter.load(Relaxed) + count, Relaxed);
    }

    fn reset(&self) {
        for counter in [
            &self.commands,
            &self.connections,
            &self.rejected_connections,
            &self.input_bytes,
            &self.output_bytes,
            &self.protocol_errors,
        ] {
            counter.store(0, Relaxed);
        }
    }
}

/// The state that all workers of a proxy process share.
pub struct Shared {
    pub env: Env,
    pub settings: Settings,
    pub accounts: Accounts,
    /// The file that CONFIG REWRITE writes; `None` if none is configured.
    pub settings_file: Option<SettingsFile>,
    /// The path of the file that ACL LOAD reads and ACL SAVE writes.
    pub acl_file: Option<String>,
    pub clients: Clients,
    pub pause: Pause,
    pub monitors: Monitors,
    pub pubsub: Hub,
    pub tracking: Tracking,
    pub running: Running,
    /// The set of groups that do not respond.
    pub health: Health,
    pub slowlog: Mutex<Slowlog>,
    pub latency: Mutex<Latency>,
    pub rates: Mutex<Rates>,
    /// The slot migrations from or to this proxy that clients have started.
    pub moves: Mutex<Moves>,
    /// The counters of the group leaders at the last CONFIG RESETSTAT, which INFO subtracts.
    pub at_reset: Mutex<AtReset>,
    /// The traffic counters of each worker.
    pub counters: Vec<Counters>,
    /// The command statistics of each worker.
    pub stats: Vec<Stats>,
    pub moved: Moved,
    /// The random id of this run of the process: 40 hex digits.
    pub run_id: Bytes,
    /// The number of bytes allocated at start-up.
    pub startup_bytes: u64,
    started: Instant,
}

impl Shared {
    pub fn new(options: &Options, env: Env) -> Self {
        let digits: String = (0..3).map(|_| format!("{:016x}", env.entropy.next_u64())).collect();
        Self {
            settings: Settings::new(options),
            accounts: Accounts::default(),
            moved: options.moved,
            settings_file: options.settings_file.as_deref().map(SettingsFile::new),
            acl_file: options.aclfile.clone(),
            clients: Clients::new(env.entropy.next_u64()),
            pause: Pause::default(),
            monitors: Monitors::default(),
            pubsub: Hub::new(env.entropy.next_u64(), options.deadline_ms),
            tracking: Tracking::default(),
            running: Running::default(),
            health: Health::default(),
            slowlog: Mutex::default(),
            latency: Mutex::default(),
            rates: Mutex::default(),
            moves: Mutex::default(),
            at_reset: Mutex::default(),
            counters: std::iter::repeat_with(Counters::default).take(options.workers.max(1)).collect(),
            stats: std::iter::repeat_with(Stats::default).take(options.workers.max(1)).collect(),
            run_id: Bytes::copy_from_slice(&digits.as_bytes()[..40]),
            startup_bytes: allocated_bytes(),
            started: Instant::now(),
            env,
        }
    }

    /// Returns the monotonic time in microseconds since the process started.
    pub fn now_us(&self) -> u64 {
        self.us_at(Instant::now())
    }

    /// Converts an instant to microseconds since the process started.
    pub fn us_at(&self, moment: Instant) -> u64 {
        moment.duration_since(self.started).as_micros() as u64
    }

    /// Returns the monotonic time in milliseconds since the process started.
    pub fn now_ms(&self) -> u64 {
        self.now_us() / 1000
    }

    /// Returns the sum of one counter over all workers.
    pub fn total(&self, counter: impl Fn(&Counters) -> &AtomicU64) -> u64 {
        self.counters.iter().map(|c| counter(c).load(Relaxed)).sum()
    }

    /// Samples the counters for INFO's per-second rates. Must be called every
    /// [`rates::EVERY`](crate::stats::rates::EVERY).
    pub fn look_at_rates(&self) {
        let totals = Totals {
            commands: self.total(|c| &c.commands),
            input_bytes: self.total(|c| &c.input_bytes),
            output_bytes: self.total(|c| &c.output_bytes),
        };
        self.rates.lock().look(self.now_ms(), totals);
    }

    pub fn reset_counters(&self) {
        self.counters.iter().for_each(Counters::reset);
        self.stats.iter().for_each(Stats::reset);
    }

    /// Wakes the task of every connection, so that it re-checks its state.
    pub fn wake_all(&self) {
        self.clients.all().iter().for_each(|client| client.wake());
    }
}
