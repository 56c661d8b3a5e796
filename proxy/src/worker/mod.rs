//! A worker: one thread that serves connections, with its own backend.

pub mod busy_scripts;
pub mod shared;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{Arc, atomic::AtomicU64},
    task::{Context, Waker},
};

use commands::{Spec, flags::flag};
use tokio::{sync::Notify, time::Instant};

pub use self::shared::Shared;
use crate::{
    backend::Backend,
    backend_api::Submit,
    clients::ClientInfo,
    cluster::Cluster,
    connection::Call,
    pubsub::Publications,
    requests::script_cache::Scripts,
    settings::Number,
    stats::{
        Stats,
        latency::Sample,
        slowlog::{Entry, Words},
    },
    users::Access,
    worker::shared::Counters,
};

/// The maximum number of bytes read from a socket at once.
const SCRATCH_BYTES: usize = 64 * 1024;

/// The state that all connections of one worker thread share.
pub struct Worker {
    pub shared: Arc<Shared>,
    pub backend: Rc<dyn Submit>,
    pub cluster: Cluster,
    /// The messages published on this worker whose delivery has not been confirmed yet.
    pub publications: Rc<Publications>,
    /// The cache of which groups store which scripts.
    pub scripts: Scripts,
    /// The index of this worker in the process.
    pub number: usize,
    /// The read buffer shared by all connections; a connection copies only the bytes that it cannot process
    /// yet.
    scratch: Cell<Vec<u8>>,
    /// The wakers of connections that stopped reading because the backend is congested.
    congested: RefCell<Vec<Waker>>,
    /// Notified when a waker is added to `congested`.
    is_awaited: Notify,
}

impl Worker {
    pub fn new(shared: Arc<Shared>, backend: Rc<dyn Submit>, cluster: Cluster, number: usize) -> Rc<Self> {
        Rc::new(Self {
            shared,
            backend,
            cluster,
            publications: Rc::default(),
            scripts: Scripts::default(),
            number,
            scratch: Cell::default(),
            congested: RefCell::default(),
            is_awaited: Notify::new(),
        })
    }

    pub fn counters(&self) -> &Counters {
        &self.shared.counters[self.number]
    }

    pub fn stats(&self) -> &Stats {
        &self.shared.stats[self.number]
    }

    /// Returns the time in microseconds since the process started. While a batch of replies is delivered,
    /// returns its arrival time, which saves a clock read per reply.
    pub fn now_us(&self) -> u64 {
        self.shared.us_at(self.backend.replies_came_at().unwrap_or_else(Instant::now))
    }

    /// Records a finished command in the statistics. `error` is the text of its reply, if that is an error.
    pub fn executed(&self, spec: &Spec, duration_us: u64, error: Option<&[u8]>) {
        let is_tracked = self.shared.settings.number(Number::LatencyTracking) != 0;
        self.stats().executed(spec, duration_us, error.is_some(), is_tracked);
        if let Some(text) = error {
            self.stats().error(text);
        }
    }

    /// Returns the initial access rights of a new client and publishes its user in `info`. The link to meta
    /// is checked before the users are read, so the users are never older than that check.
    pub fn let_in(&self, info: &ClientInfo) -> Access {
        let is_doubtful = self.cluster.is_cut_off();
        let access = Access::new(&self.shared.accounts);
        info.set_account(access.account().clone());
        // A client that still has to log in has no login that could be unverified.
        info.set_doubtful(is_doubtful && !access.needs_login());
        access
    }

    /// Takes the worker's read buffer, which must be given back with `put_scratch`.
    pub fn take_scratch(&self) -> Vec<u8> {
        let mut scratch = self.scratch.take();
        scratch.resize(SCRATCH_BYTES, 0);
        scratch
    }

    pub fn put_scratch(&self, scratch: Vec<u8>) {
        self.scratch.set(scratch);
    }

    /// Returns true if the backend is too congested to read from a client, and then arranges to wake the task
    /// when the congestion ends. `waits` is true if the client has pending replies.
    pub fn wait_for_relief(&self, waits: bool, cx: &Context<'_>) -> bool {
        if !self.backend.is_congested(waits) {
            return false;
        }
        self.congested.borrow_mut().push(cx.waker().clone());
        self.is_awaited.notify_one();
        true
    }

    /// Wakes the connections that stopped reading, each time the backend's congestion ends.
    pub async fn spread_relief(self: Rc<Self>, backend: Backend) {
        loop {
            self.is_awaited.notified().await;
            backend.relief().await;
            let waiting = std::mem::take(&mut *self.congested.borrow_mut());
            waiting.into_iter().for_each(Waker::wake);
        }
    }

    /// Returns true if a duration reaches the threshold of SLOWLOG or of LATENCY.
    pub fn is_slow(&self, duration_us: u64) -> bool {
        let settings = &self.shared.settings;
        let reaches = |limit: i64| u64::try_from(limit).is_ok_and(|limit| duration_us >= limit);
        let latency_ms = settings.number(Number::LatencyThresholdMs);
        reaches(settings.number(Number::SlowlogSlowerUs))
            || latency_ms > 0 && reaches(latency_ms.saturating_mul(1000))
    }

    /// Records a slow command in SLOWLOG and LATENCY, in each only if it reaches that log's threshold.
    pub fn note_slow(
        &self,
        client: &ClientInfo,
        Call { spec, in_capitals, .. }: Call,
        duration_us: u64,
        args: impl FnOnce() -> Option<Words>,
    ) {
        let settings = &self.shared.settings;
        let time_s = self.shared.env.clock.now_ms() / 1000;
        let (latency_ms, threshold_ms) = (duration_us / 1000, settings.number(Number::LatencyThresholdMs));
        if threshold_ms > 0 && latency_ms >= threshold_ms as u64 {
            let event = if spec.flags.has(flag::FAST) { "fast-command" } else { "command" };
            self.shared.latency.lock().push(event, Sample { time_s, latency_ms });
        }
        let slower_us = settings.number(Number::SlowlogSlowerUs);
        let is_slow = u64::try_from(slower_us).is_ok_and(|limit| duration_us >= limit);
        if is_slow && !spec.flags.has(flag::SKIP_SLOWLOG) {
            let entry = Entry {
                id: 0,
                time_s,
                duration_us,
                spec,
                in_capitals,
                args: args(),
                client: client.peer,
                client_name: client.names.lock().name.clone(),
            };
            self.shared.slowlog.lock().push(entry, settings.limit(Number::SlowlogLen));
        }
    }

    /// Increments one of this worker's counters.
    pub fn count(&self, counter: impl Fn(&Counters) -> &AtomicU64) {
        Counters::add(counter(self.counters()), 1);
    }
}
