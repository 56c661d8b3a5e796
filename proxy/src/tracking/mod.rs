//! Client-side caching (CLIENT TRACKING): sends invalidation messages to the clients of all workers.
//!
//! ```text
//! read ─► leader records the stream ─► reply lists the keys ─► table (key → clients)
//! client ◄── message queue ◄── table ◄── the same stream ◄── leader: the key has changed
//! BCAST:  client ◄── message queue ◄── table (prefixes) ◄── stream of events ◄── every leader
//! ```
//!
//! Invariants:
//!
//! - A key is recorded for a client after the read's reply arrives and before the client gets it. Changes
//!   arrive later on the same stream, so no invalidation is missed or sent too early.
//! - A client whose key is removed from the table gets an invalidation, unless it made the change itself and
//!   uses NOLOOP. If tracking state is lost (a stream broke, a leader stepped down, a reply was replayed),
//!   the client's whole cache is invalidated.
//! - Invalidations are queued with the table locked, so a client that has stopped tracking gets none.
//! - The table is bounded; an evicted key is invalidated.

mod options;
mod table;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use daemon::memory::Quota;
use parking_lot::Mutex;
use proto::v1::{Changed, EventChanged};
use resp::{Protocol, Reply, encode};

use self::table::{Invalidation, Table};
pub use self::{
    options::TrackingOptions,
    table::{TableSizes, TrackingClient},
};
use crate::{
    backend_api::TrackingEvents,
    clients::{Clients, Frame, Pushed, Subscriber},
    pubsub::{Acknowledgement, Hub, PrefixEvent},
    settings::{Number, Settings},
    stats::Uptime,
};

/// The Pub/Sub channel on which RESP2 clients receive invalidations.
const CHANNEL: &str = "__redis__:invalidate";

/// The process-wide state of client-side caching: which clients have read which keys or follow which
/// prefixes.
pub struct Tracking {
    /// The tracking table. The lock is held briefly, never across an await, and is taken before the Pub/Sub
    /// hub's lock.
    table: Mutex<Table>,
    clients: Arc<Clients>,
    settings: Arc<Settings>,
    pubsub: Arc<Hub>,
    uptime: Uptime,
}

impl Tracking {
    pub fn new(clients: Arc<Clients>, settings: Arc<Settings>, pubsub: Arc<Hub>, uptime: Uptime) -> Self {
        Self { table: Mutex::new(Table::new(&Quota::default())), clients, settings, pubsub, uptime }
    }

    /// Counts the table in the quota of the process. It must be called before the first client is served.
    pub fn count_in(&self, quota: &Quota) {
        *self.table.lock() = Table::new(quota);
    }

    /// Turns tracking on for a client, or changes its options. With prefixes, returns a future that resolves
    /// once the leaders report changes for them.
    pub fn enable(&self, member: TrackingClient, prefixes: &[Bytes]) -> Option<Acknowledgement> {
        let mut table = self.table.lock();
        table.join(member, prefixes);
        let has_prefixes = !prefixes.is_empty();
        has_prefixes.then(|| self.pubsub.follow_prefixes(self.uptime.now_ms(), prefixes, true))
    }

    /// Turns tracking off for a client.
    pub fn disable(&self, client: u64) {
        let mut table = self.table.lock();
        let unused = table.leave(client);
        if !unused.is_empty() {
            drop(self.pubsub.follow_prefixes(self.uptime.now_ms(), &unused, false));
        }
    }

    /// Invalidates a client's whole cache, because changes of the keys that it has read may have been missed.
    pub fn invalidate_all(&self, client: u64) {
        let mut table = self.table.lock();
        self.send_all(table.invalidate_client(client));
    }

    /// Discards the queued messages of a client that must not receive any more.
    pub fn discard_messages(&self, subscriber: &Subscriber) {
        // Taking the lock waits for any invalidation that is being queued for the client.
        let _table = self.table.lock();
        subscriber.clear();
    }

    /// Evicts and invalidates keys until the table fits `tracking-table-max-keys`.
    pub fn trim(&self) {
        let mut table = self.table.lock();
        self.send_all(table.trim(self.settings.limit(Number::TrackingTableKeys)));
    }

    /// Sends invalidations to BCAST clients for a leader's report of changed keys.
    pub fn on_prefix_event(&self, event: PrefixEvent) {
        let table = self.table.lock();
        let invalidations = match event {
            PrefixEvent::Changed(EventChanged { everything: true, .. }) => {
                table.invalidate_broadcast_clients()
            }
            PrefixEvent::Changed(changed) => {
                table.broadcast(&changed.prefix, &changed.keys, &changed.writers)
            }
            PrefixEvent::Resubscribed(prefix) => table.invalidate_prefix(&prefix),
        };
        self.send_all(invalidations);
    }

    pub fn sizes(&self) -> TableSizes {
        self.table.lock().sizes()
    }

    fn send_all(&self, invalidations: impl IntoIterator<Item = Invalidation>) {
        let mut last = None;
        invalidations.into_iter().for_each(|invalidation| self.send(invalidation, &mut last));
        if last.is_some() {
            self.clients.keep_within_limit(|| self.uptime.now_ms());
        }
    }

    /// Sends one invalidation to the tracking client, or to its REDIRECT target.
    fn send(&self, Invalidation { to, redirect, keys }: Invalidation, last: &mut Option<Frame>) {
        if redirect == 0 {
            if to.is_resp3() {
                self.push(&to, &invalidate(keys), Protocol::Resp3, last);
            }
            return;
        }
        let Some(target) = self.clients.get(redirect).filter(|target| !target.is_killed()) else {
            to.info.tracking.set_broken();
            if to.is_resp3() {
                let broken = [Reply::bulk("tracking-redir-broken"), Reply::Int(redirect as i64)];
                self.push(&to, &Reply::Push(broken.into()), Protocol::Resp3, last);
            }
            return;
        };
        if target.resp3.load(Relaxed) {
            self.push(&Subscriber::new(target), &invalidate(keys), Protocol::Resp3, last);
        } else if target.is_subscribed() {
            let message = [Reply::bulk("message"), Reply::bulk(CHANNEL), key_list(keys)];
            self.push(&Subscriber::new(target), &Reply::Push(message.into()), Protocol::Resp2, last);
        }
    }

    /// Queues `reply`, in the frame `last` of the previous client if that has got the same.
    fn push(&self, to: &Subscriber, reply: &Reply, protocol: Protocol, last: &mut Option<Frame>) {
        let mut message = Vec::new();
        encode(reply, protocol, &mut message);
        last.take_if(|frame| frame.head() != message);
        let frame = last.get_or_insert_with(|| self.clients.held().frame(message));
        if to.push(frame, self.settings.pubsub_limits(), self.uptime.now_ms()) == Pushed::CutOff {
            self.pubsub.counters.cut_off.fetch_add(1, Relaxed);
        }
    }
}

/// Feeds the reads and key changes that one worker's backend reports into the tracking table.
pub struct TrackingObserver {
    pub tracking: Arc<Tracking>,
    pub worker: usize,
}

impl TrackingEvents for TrackingObserver {
    fn key_read(&self, client: u64, key: &[u8]) {
        let keys_max = self.tracking.settings.limit(Number::TrackingTableKeys);
        let mut table = self.tracking.table.lock();
        self.tracking.send_all(table.record_read(client, key, keys_max));
    }

    fn read_untracked(&self, client: u64) {
        self.tracking.invalidate_all(client);
    }

    fn keys_changed(&self, changed: Changed) {
        let mut table = self.tracking.table.lock();
        let invalidations = match changed.everything {
            true => table.invalidate_worker(self.worker),
            false => table.changed(self.worker, &changed.keys, &changed.writers),
        };
        self.tracking.send_all(invalidations);
    }

    fn invalidations_lost(&self) {
        let mut table = self.tracking.table.lock();
        self.tracking.send_all(table.invalidate_worker(self.worker));
    }
}

fn invalidate(keys: Option<Vec<Bytes>>) -> Reply {
    Reply::Push(vec![Reply::bulk("invalidate"), key_list(keys)])
}

/// Encodes the key list of an invalidation; a null reply means all keys.
fn key_list(keys: Option<Vec<Bytes>>) -> Reply {
    keys.map_or(Reply::Null, |keys| Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
}
