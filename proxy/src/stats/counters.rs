//! Counters of connections, commands and network traffic.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// One worker's traffic counters since start-up or CONFIG RESETSTAT. Only that worker increments them.
#[derive(Debug, Default)]
pub struct Counters {
    pub commands: AtomicU64,
    pub cluster_listener_commands: AtomicU64,
    /// The number of times that one or more commands of a client were executed in one go.
    pub pipelines: AtomicU64,
    pub connections: AtomicU64,
    pub rejected_connections: AtomicU64,
    pub input_bytes: AtomicU64,
    pub output_bytes: AtomicU64,
    pub protocol_errors: AtomicU64,
    /// The numbers of clients that were closed for exceeding the limit of a buffer.
    pub closed_for_input: AtomicU64,
    pub closed_for_output: AtomicU64,
    /// The number of commands that entered the slow log, and the sum of their durations.
    pub slow_commands: AtomicU64,
    pub slow_us: AtomicU64,
    /// The sums of the backend's [`RunCounts`](crate::backend_api::RunCounts).
    pub across_groups: AtomicU64,
    pub piped_across_groups: AtomicU64,
    pub deferred: AtomicU64,
}

impl Counters {
    /// Adds to a counter without an atomic read-modify-write, so only the owning worker may call it.
    pub fn add(counter: &AtomicU64, count: u64) {
        counter.store(counter.load(Relaxed) + count, Relaxed);
    }

    pub fn reset(&self) {
        for counter in [
            &self.commands,
            &self.cluster_listener_commands,
            &self.pipelines,
            &self.connections,
            &self.rejected_connections,
            &self.input_bytes,
            &self.output_bytes,
            &self.protocol_errors,
            &self.closed_for_input,
            &self.closed_for_output,
            &self.slow_commands,
            &self.slow_us,
            &self.across_groups,
            &self.piped_across_groups,
            &self.deferred,
        ] {
            counter.store(0, Relaxed);
        }
    }
}
