//! The statistics behind INFO, SLOWLOG, LATENCY, the console and the Prometheus metrics.

mod counters;
mod errors;
mod histogram;
pub mod hot_keys;
pub mod key_rates;
pub mod latency;
pub mod leaders;
pub mod memory;
mod per_command;
mod percentiles;
pub mod rates;
pub mod redact;
mod slowest;
pub mod slowlog;
mod uptime;
pub mod waits;

use std::{
    iter::repeat_with,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use commands::Spec;

use parking_lot::Mutex;

pub use self::{
    counters::Counters,
    errors::own_code,
    histogram::Durations,
    per_command::{CommandStats, Total, error_in, error_of},
    percentiles::{Percentiles, shown as percent_shown},
    uptime::Uptime,
};
use self::{
    errors::Counts as ErrorCounts,
    hot_keys::HotKeys,
    key_rates::KeyRates,
    latency::Latency,
    leaders::LeaderBaselines,
    rates::{Rates, Totals},
    slowest::Slowest,
    slowlog::{Log, Slowlog},
};

/// All statistics of a proxy process. Each worker writes only its own counters, and readers sum them.
pub struct Statistics {
    /// The traffic counters of each worker.
    counters: Vec<Counters>,
    /// The command statistics of each worker.
    commands: Vec<CommandStats>,
    logs: [Mutex<Slowlog>; 3],
    pub hot_keys: HotKeys,
    pub key_rates: KeyRates,
    pub slowest: Slowest,
    /// The longest duration of a command that entered the slow log.
    pub slowest_us: AtomicU64,
    pub latency: Mutex<Latency>,
    pub rates: Mutex<Rates>,
    /// The counters of the group leaders at the last CONFIG RESETSTAT, which INFO subtracts.
    pub leader_baselines: Mutex<LeaderBaselines>,
    /// The number of bytes allocated at start-up.
    pub startup_bytes: u64,
    /// The stored bytes of the cluster as INFO last fetched them, and the most that it has shown.
    pub used_bytes: AtomicU64,
    pub used_bytes_peak: AtomicU64,
}

impl Statistics {
    pub fn new(workers: usize, samples_keys: bool) -> Self {
        Self {
            counters: repeat_with(Counters::default).take(workers).collect(),
            commands: repeat_with(CommandStats::default).take(workers).collect(),
            logs: Default::default(),
            hot_keys: HotKeys::default(),
            key_rates: KeyRates::new(samples_keys),
            slowest: Slowest::default(),
            slowest_us: AtomicU64::default(),
            latency: Mutex::default(),
            rates: Mutex::default(),
            leader_baselines: Mutex::default(),
            startup_bytes: memory::allocated_bytes(),
            used_bytes: AtomicU64::default(),
            used_bytes_peak: AtomicU64::default(),
        }
    }

    pub fn log(&self, log: Log) -> &Mutex<Slowlog> {
        &self.logs[log as usize]
    }

    /// Returns the traffic counters of one worker.
    pub fn counters(&self, worker: usize) -> &Counters {
        &self.counters[worker]
    }

    /// Returns the command statistics of one worker.
    pub fn commands(&self, worker: usize) -> &CommandStats {
        &self.commands[worker]
    }

    /// Returns the sum of one traffic counter over all workers.
    pub fn total(&self, counter: impl Fn(&Counters) -> &AtomicU64) -> u64 {
        self.counters.iter().map(|counters| counter(counters).load(Relaxed)).sum()
    }

    /// Returns a command's counters, summed over all workers.
    pub fn command_total(&self, spec: &Spec) -> Total {
        per_command::total(&self.commands, spec)
    }

    /// Returns a command's duration histogram over all workers, or `None` if no duration was recorded.
    pub fn durations(&self, spec: &Spec) -> Option<Durations> {
        per_command::durations(&self.commands, spec)
    }

    /// Returns the counts of error replies, summed over all workers.
    pub fn errors(&self) -> ErrorCounts {
        per_command::errors(&self.commands)
    }

    /// Samples the counters for INFO's per-second rates. Must be called every [`rates::SAMPLE_INTERVAL`].
    pub fn sample_rates(&self, now_ms: u64) {
        let totals = Totals {
            commands: self.total(|c| &c.commands),
            input_bytes: self.total(|c| &c.input_bytes),
            output_bytes: self.total(|c| &c.output_bytes),
        };
        self.rates.lock().sample(now_ms, totals);
    }

    /// Resets the traffic counters and command statistics of all workers, for CONFIG RESETSTAT.
    pub fn reset(&self) {
        self.counters.iter().for_each(Counters::reset);
        self.slowest_us.store(0, Relaxed);
        self.commands.iter().for_each(CommandStats::reset);
    }
}
