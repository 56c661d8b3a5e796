//! Client-side caching (CLIENT TRACKING): sends invalidation messages to the clients of all workers.
//!
//! ```text
//! read ─► leader: remembers the stream ─► reply with the keys ─► table (who has read them)
//! client ◄── feed ◄── table ◄── the same stream ◄── leader: the key has changed
//! BCAST:  client ◄── feed ◄── table (prefixes) ◄── stream of events ◄── every leader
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

mod mode;
mod table;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::v1::{Changed, EventChanged};
use resp::{Protocol, Reply, encode};

use self::table::{Notice, Table};
pub use self::{
    mode::{Shown, Tracks},
    table::{Figures, Member},
};
use crate::{
    backend_api::Caches,
    clients::{Pushed, Subscriber},
    pubsub::{KeyNews, Settled},
    settings::Number,
    worker::Shared,
};

/// The Pub/Sub channel on which RESP2 clients receive invalidations.
const CHANNEL: &str = "__redis__:invalidate";

/// The process-wide state of client-side caching: which clients have read which keys or follow which
/// prefixes.
#[derive(Default)]
pub struct Tracking {
    /// The tracking table. The lock is held briefly, never across an await, and is taken before the Pub/Sub
    /// hub's lock.
    table: Mutex<Table>,
}

impl Tracking {
    /// Turns tracking on for a client, or changes its options. With prefixes, returns a future that resolves
    /// once the leaders report changes for them.
    pub fn join(&self, shared: &Shared, member: Member, prefixes: &[Bytes]) -> Option<Settled> {
        let mut table = self.table.lock();
        table.join(member, prefixes);
        let are_told = !prefixes.is_empty();
        are_told.then(|| shared.pubsub.follow_prefixes(shared.now_ms(), prefixes, true))
    }

    /// Turns tracking off for a client.
    pub fn leave(&self, shared: &Shared, client: u64) {
        let mut table = self.table.lock();
        let unused = table.leave(client);
        if !unused.is_empty() {
            drop(shared.pubsub.follow_prefixes(shared.now_ms(), &unused, false));
        }
    }

    /// Invalidates a client's whole cache, because changes of the keys that it has read may have been missed.
    pub fn doubt(&self, shared: &Shared, client: u64) {
        let mut table = self.table.lock();
        tell(shared, table.doubt(client));
    }

    /// Discards the queued messages of a client that must not receive any more.
    pub fn silence(&self, subscriber: &Subscriber) {
        // Taking the lock waits for any invalidation that is being queued for the client.
        let _table = self.table.lock();
        subscriber.clear();
    }

    /// Evicts and invalidates keys until the table fits `tracking-table-max-keys`.
    pub fn trim(&self, shared: &Shared) {
        let mut table = self.table.lock();
        tell(shared, table.trim(shared.settings.limit(Number::TrackingTableKeys)));
    }

    /// Sends invalidations to BCAST clients for a leader's report of changed keys.
    pub fn heard(&self, shared: &Shared, news: KeyNews) {
        let table = self.table.lock();
        let notices = match news {
            KeyNews::Changed(EventChanged { everything: true, .. }) => table.all_broadcast(),
            KeyNews::Changed(changed) => table.broadcast(&changed.prefix, &changed.keys, &changed.writers),
            KeyNews::Renewed(prefix) => table.renewed(&prefix),
        };
        tell(shared, notices);
    }

    pub fn figures(&self) -> Figures {
        self.table.lock().figures()
    }
}

/// Feeds the reads and key changes that one worker's backend reports into the tracking table.
pub struct Reader {
    pub shared: Arc<Shared>,
    pub worker: usize,
}

impl Caches for Reader {
    fn has_read(&self, client: u64, key: &[u8]) {
        let keys_max = self.shared.settings.limit(Number::TrackingTableKeys);
        let mut table = self.shared.tracking.table.lock();
        tell(&self.shared, table.has_read(client, key, keys_max));
    }

    fn is_unsure(&self, client: u64) {
        self.shared.tracking.doubt(&self.shared, client);
    }

    fn changed(&self, changed: Changed) {
        let mut table = self.shared.tracking.table.lock();
        let notices = match changed.everything {
            true => table.everything(self.worker),
            false => table.changed(self.worker, &changed.keys, &changed.writers),
        };
        tell(&self.shared, notices);
    }

    fn stream_lost(&self) {
        let mut table = self.shared.tracking.table.lock();
        tell(&self.shared, table.everything(self.worker));
    }
}

fn tell(shared: &Shared, notices: impl IntoIterator<Item = Notice>) {
    notices.into_iter().for_each(|notice| tell_one(shared, notice));
}

/// Sends one invalidation to the tracking client, or to its REDIRECT target.
fn tell_one(shared: &Shared, Notice { to, redirect, keys }: Notice) {
    if redirect == 0 {
        if to.is_resp3() {
            push(shared, &to, &invalidate(keys), Protocol::Resp3);
        }
        return;
    }
    let Some(target) = shared.clients.get(redirect).filter(|target| !target.is_killed()) else {
        to.info.tracking.set_broken();
        if to.is_resp3() {
            let broken = [Reply::bulk("tracking-redir-broken"), Reply::Int(redirect as i64)];
            push(shared, &to, &Reply::Push(broken.into()), Protocol::Resp3);
        }
        return;
    };
    if target.resp3.load(Relaxed) {
        push(shared, &Subscriber::new(target), &invalidate(keys), Protocol::Resp3);
    } else if target.is_subscribed() {
        let message = [Reply::bulk("message"), Reply::bulk(CHANNEL), names(keys)];
        push(shared, &Subscriber::new(target), &Reply::Push(message.into()), Protocol::Resp2);
    }
}

fn invalidate(keys: Option<Vec<Bytes>>) -> Reply {
    Reply::Push(vec![Reply::bulk("invalidate"), names(keys)])
}

/// Encodes the key list of an invalidation; a null reply means all keys.
fn names(keys: Option<Vec<Bytes>>) -> Reply {
    keys.map_or(Reply::Null, |keys| Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
}

fn push(shared: &Shared, to: &Subscriber, reply: &Reply, protocol: Protocol) {
    let mut message = Vec::new();
    encode(reply, protocol, &mut message);
    if to.push(&message.into(), shared.settings.pubsub_limits(), shared.now_ms()) == Pushed::CutOff {
        shared.pubsub.figures.cut_off.fetch_add(1, Relaxed);
    }
}
