//! The state that commands run against: [`Shared`] for the whole process, and [`Worker`] for each thread.

mod busy_scripts;
mod reading;
mod recorder;
mod shared;
mod threads;

use std::{rc::Rc, sync::Arc};

use tokio::time::Instant;

use self::{
    reading::{Backpressure, ReadBuffer},
    recorder::Recorder,
};
pub use self::{
    recorder::Call,
    shared::Shared,
    threads::{Arrival, Departures, Threads},
};
use crate::{
    backend_api::Submit, clients::ClientInfo, cluster::Cluster, gates::Gates, pubsub::Publications,
    requests::script_cache::ScriptCache, users::Access,
};

/// The state that all connections of one worker thread share.
pub struct Worker {
    pub shared: Arc<Shared>,
    /// The index of this worker in the process.
    pub number: usize,
    pub backend: Rc<dyn Submit>,
    pub gates: Rc<Gates>,
    pub cluster: Cluster,
    /// The messages published on this worker whose delivery has not been confirmed yet.
    pub publications: Rc<Publications>,
    /// The cache of which groups store which scripts.
    pub scripts: ScriptCache,
    pub recorder: Recorder,
    pub read_buffer: ReadBuffer,
    pub backpressure: Backpressure,
    pub departures: Departures,
}

impl Worker {
    pub fn new(
        shared: Arc<Shared>,
        backend: Rc<dyn Submit>,
        gates: Rc<Gates>,
        cluster: Cluster,
        number: usize,
    ) -> Rc<Self> {
        Rc::new(Self {
            recorder: Recorder::new(shared.clone(), number),
            shared,
            number,
            backend,
            gates,
            cluster,
            publications: Rc::default(),
            scripts: ScriptCache::default(),
            read_buffer: ReadBuffer::default(),
            backpressure: Backpressure::default(),
            departures: Departures::default(),
        })
    }

    /// Returns the time in microseconds since the process started. While a batch of replies is delivered,
    /// returns its arrival time, which saves a clock read per reply.
    pub fn now_us(&self) -> u64 {
        self.shared.uptime.us_at(self.backend.replies_arrived_at().unwrap_or_else(Instant::now))
    }

    /// Returns the initial access rights of a new client and publishes its user in `info`. The link to meta
    /// is checked before the users are read, so the users are never older than that check.
    pub fn initial_access(&self, info: &ClientInfo) -> Access {
        let is_unverified = self.cluster.is_cut_off();
        let access = Access::new(&self.shared.users);
        self.shared.clients.usage.count(info);
        info.login.set_account(access.account().clone());
        // A client that still has to log in has no login that could be unverified.
        info.login.set_unverified(is_unverified && !access.needs_login());
        access
    }
}
