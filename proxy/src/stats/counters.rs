//! Counters of connections, commands and network traffic.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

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

    pub fn reset(&self) {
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
