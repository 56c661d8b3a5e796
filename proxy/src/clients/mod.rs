//! The registry of all clients of the process, used by CLIENT LIST, CLIENT KILL, INFO and `maxclients`.
//!
//! A [`ClientInfo`] is written by the connection's own task and read by any worker. Its atomics are relaxed,
//! so a reader may see slightly stale values.

pub mod blocked_keys;
pub mod monitor;
pub mod pause;
pub mod subscriber;

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::Waker,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::subscriber::{Feed, OutputLimits, Pushed, Subscriber, SubscriptionCounts};
use crate::{clients::blocked_keys::Awaited, tracking::Shown, users::Account};

tokio::task_local! {
    /// The id of the client that the current task works for; unset in the proxy's own background tasks.
    pub static CLIENT: u64;
}

/// The listener that a client connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The cluster listener: the proxy acts as a Redis Cluster node, with one database and its share of the
    /// slots.
    Cluster,
    /// The plain listener: the proxy acts as one standalone Redis with the whole keyspace.
    Plain,
}

/// The names that a client sets with CLIENT SETNAME and CLIENT SETINFO.
#[derive(Debug, Default, Clone)]
pub struct Names {
    pub name: Bytes,
    pub lib_name: Bytes,
    pub lib_ver: Bytes,
}

/// The way in which CLIENT UNBLOCK ends a blocked command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unblocked {
    /// The command returns as if it had timed out.
    Timeout,
    Error,
}

/// The state of one client that other connections and threads can read.
pub struct ClientInfo {
    pub id: u64,
    pub peer: SocketAddr,
    /// The proxy's own address on this connection.
    pub local: SocketAddr,
    pub side: Side,
    /// The time of connecting, in milliseconds since the process started.
    pub created_ms: u64,
    /// The time of the last socket read or write, in milliseconds since the process started.
    pub active_ms: AtomicU64,
    pub db: AtomicUsize,
    pub resp3: AtomicBool,
    pub monitor: AtomicBool,
    /// The number of channels subscribed to; the next two fields count patterns and shard channels.
    channels: AtomicUsize,
    patterns: AtomicUsize,
    shards: AtomicUsize,
    pub no_evict: AtomicBool,
    pub no_touch: AtomicBool,
    pub readonly: AtomicBool,
    /// The number of commands queued in the open transaction; -1 outside MULTI.
    pub queued: AtomicI64,
    /// The number of keys under WATCH.
    pub watched: AtomicUsize,
    /// The number of bytes received from the client and not yet executed.
    pub query_bytes: AtomicUsize,
    /// The number of reply bytes not yet written to the socket.
    pub output_bytes: AtomicUsize,
    /// The number of bytes of Pub/Sub and invalidation messages not yet moved to the output buffer.
    pub message_bytes: AtomicUsize,
    /// The number of commands in the reply queue.
    pub pending: AtomicUsize,
    pub names: Mutex<Names>,
    /// The ACL user that the client is logged in as.
    account: Mutex<Arc<Account>>,
    /// True if the client logged in while this proxy was cut off from meta, so against possibly outdated
    /// users.
    doubtful: AtomicBool,
    /// True while the client runs a command that changes users; it must get the reply even if the change
    /// disconnects it.
    edits_users: AtomicBool,
    /// The full name of the client's most recent command, such as `client|list`.
    pub last_command: Mutex<&'static str>,
    /// True during the first attempt of a blocking command, before it is known whether the client will block.
    trying: AtomicBool,
    /// True while the client is blocked in a command such as BLPOP.
    blocked: AtomicBool,
    /// True while CLIENT PAUSE holds the client's next command back.
    paused: AtomicBool,
    unblock: Mutex<Option<Unblocked>>,
    /// Notified when CLIENT UNBLOCK sets `unblock`.
    unblocking: Notify,
    /// Notified when `trying` or `blocked` becomes false.
    released: Notify,
    killed: AtomicBool,
    dismissed: AtomicBool,
    /// The waker of the connection's task.
    waker: Mutex<Waker>,
    /// The queue of push messages for this client; created on first use.
    feed: OnceLock<Arc<Feed>>,
    pub tracking: Shown,
}

impl ClientInfo {
    pub fn new(id: u64, peer: SocketAddr, local: SocketAddr, side: Side, now_ms: u64) -> Self {
        Self {
            id,
            peer,
            local,
            side,
            created_ms: now_ms,
            active_ms: AtomicU64::new(now_ms),
            db: AtomicUsize::new(0),
            resp3: AtomicBool::new(false),
            monitor: AtomicBool::new(false),
            channels: AtomicUsize::new(0),
            patterns: AtomicUsize::new(0),
            shards: AtomicUsize::new(0),
            no_evict: AtomicBool::new(false),
            no_touch: AtomicBool::new(false),
            readonly: AtomicBool::new(false),
            queued: AtomicI64::new(-1),
            watched: AtomicUsize::new(0),
            query_bytes: AtomicUsize::new(0),
            output_bytes: AtomicUsize::new(0),
            message_bytes: AtomicUsize::new(0),
            pending: AtomicUsize::new(0),
            names: Mutex::new(Names::default()),
            account: Mutex::new(Account::anyone()),
            doubtful: AtomicBool::new(false),
            edits_users: AtomicBool::new(false),
            last_command: Mutex::new("NULL"),
            trying: AtomicBool::new(false),
            blocked: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            unblock: Mutex::new(None),
            unblocking: Notify::new(),
            released: Notify::new(),
            killed: AtomicBool::new(false),
            dismissed: AtomicBool::new(false),
            waker: Mutex::new(Waker::noop().clone()),
            feed: OnceLock::new(),
            tracking: Shown::default(),
        }
    }

    /// Closes the connection without waiting for pending replies. Can be called from any thread.
    pub fn kill(&self) {
        self.killed.store(true, Relaxed);
        self.wake();
    }

    pub fn is_killed(&self) -> bool {
        self.killed.load(Relaxed)
    }

    pub fn account(&self) -> Arc<Account> {
        self.account.lock().clone()
    }

    pub fn set_account(&self, account: Arc<Account>) {
        *self.account.lock() = account;
    }

    pub fn set_doubtful(&self, doubtful: bool) {
        self.doubtful.store(doubtful, Relaxed);
    }

    pub fn is_doubtful(&self) -> bool {
        self.doubtful.load(Relaxed)
    }

    /// Returns the client's user and whether its login was unverified, and clears that mark. Both are read
    /// under one lock, because the connection's task checks the mark before it replaces the user.
    pub fn take_doubt(&self) -> (Arc<Account>, bool) {
        let account = self.account.lock();
        (account.clone(), self.doubtful.swap(false, Relaxed))
    }

    pub fn set_edits_users(&self, edits: bool) {
        self.edits_users.store(edits, Relaxed);
    }

    pub fn edits_users(&self) -> bool {
        self.edits_users.load(Relaxed)
    }

    /// Closes the connection after its pending replies have been written.
    pub fn dismiss(&self) {
        self.dismissed.store(true, Relaxed);
        self.wake();
    }

    pub fn is_dismissed(&self) -> bool {
        self.dismissed.load(Relaxed)
    }

    pub fn set_blocked(&self, blocked: bool) {
        // Discard an earlier CLIENT UNBLOCK under the lock, so that it cannot end a later blocking command.
        let mut unblock = self.unblock.lock();
        *unblock = None;
        self.blocked.store(blocked, Relaxed);
        drop(unblock);
        self.set_trying(false);
    }

    pub fn set_trying(&self, trying: bool) {
        self.trying.store(trying, Relaxed);
        if !trying {
            self.released.notify_waiters();
        }
    }

    /// Resolves when the first attempt of a blocking command has ended, so that it is known whether the
    /// client is blocked.
    pub async fn until_tried(&self) {
        self.until_off(&self.trying).await;
    }

    /// Resolves when the client is not blocked.
    pub async fn until_unblocked(&self) {
        self.until_off(&self.blocked).await;
    }

    /// Resolves when the flag `state` is false. `released` must be notified whenever that flag is cleared.
    async fn until_off(&self, state: &AtomicBool) {
        loop {
            let released = self.released.notified();
            if !state.load(Relaxed) {
                return;
            }
            released.await;
        }
    }

    pub fn is_blocked(&self) -> bool {
        self.blocked.load(Relaxed)
    }

    pub fn set_paused(&self, paused: bool) {
        self.paused.store(paused, Relaxed);
    }

    /// Returns true if the client is blocked in a command or held back by CLIENT PAUSE.
    fn is_waiting(&self) -> bool {
        self.is_blocked() || self.paused.load(Relaxed)
    }

    /// Unblocks the client for CLIENT UNBLOCK. Returns false if it was not blocked, or was unblocked already.
    pub fn unblock(&self, reason: Unblocked) -> bool {
        let mut unblock = self.unblock.lock();
        let is_blocked = self.is_blocked() && unblock.is_none();
        if is_blocked {
            *unblock = Some(reason);
            self.unblocking.notify_one();
        }
        is_blocked
    }

    /// Resolves when CLIENT UNBLOCK is called for this client.
    pub async fn unblocked(&self) -> Unblocked {
        loop {
            if let Some(reason) = *self.unblock.lock() {
                return reason;
            }
            self.unblocking.notified().await;
        }
    }

    /// Returns the milliseconds since the client's last activity, for the idle timeout. Returns 0 while it
    /// has pending commands, is blocked or paused, subscribes or monitors.
    pub fn idle_ms(&self, now_ms: u64) -> u64 {
        let only_listens = self.monitor.load(Relaxed) || self.is_subscribed();
        if only_listens || self.is_waiting() || self.pending.load(Relaxed) > 0 {
            return 0;
        }
        now_ms.saturating_sub(self.active_ms.load(Relaxed))
    }

    pub fn set_subscriptions(&self, counts: SubscriptionCounts) {
        self.channels.store(counts.channels, Relaxed);
        self.patterns.store(counts.patterns, Relaxed);
        self.shards.store(counts.shards, Relaxed);
    }

    /// Returns true if the client subscribes to any channel, pattern or shard channel.
    pub fn is_subscribed(&self) -> bool {
        [&self.channels, &self.patterns, &self.shards].iter().any(|count| count.load(Relaxed) > 0)
    }

    /// Wakes the connection's task, so that it re-checks its state.
    pub fn wake(&self) {
        self.waker.lock().wake_by_ref();
    }

    pub fn set_waker(&self, waker: &Waker) {
        self.waker.lock().clone_from(waker);
    }

    /// Returns the client's queue of push messages, creating it on first use.
    pub fn feed(&self) -> Arc<Feed> {
        self.feed.get_or_init(Arc::default).clone()
    }

    /// Returns true if the client's queue of push messages has been created.
    pub fn has_feed(&self) -> bool {
        self.feed.get().is_some()
    }

    /// Returns true if push messages are queued for the client.
    pub fn has_messages(&self) -> bool {
        self.feed.get().is_some_and(|feed| !feed.is_empty())
    }

    /// Returns the client's approximate memory use in bytes: this struct and the contents of its buffers.
    pub fn memory_bytes(&self) -> usize {
        let buffers = [&self.query_bytes, &self.output_bytes, &self.message_bytes];
        size_of::<Self>() + buffers.iter().map(|bytes| bytes.load(Relaxed)).sum::<usize>()
    }

    /// Formats the client as a line of CLIENT LIST, without the newline.
    pub fn describe(&self, now_ms: u64) -> String {
        let names = self.names.lock().clone();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let seconds = |since: u64| now_ms.saturating_sub(since) / 1000;
        let output = self.output_bytes.load(Relaxed) + self.message_bytes.load(Relaxed);
        let query = self.query_bytes.load(Relaxed);
        let mut line = String::with_capacity(400);
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} \
             qbuf={query} qbuf-free=0 argv-mem=0 multi-mem=0 rbs={output} rbp={output} obl={output} oll=0 \
             omem={output} tot-mem={} events={} cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
            self.id,
            self.peer,
            self.local,
            text(&names.name),
            seconds(self.created_ms),
            seconds(self.active_ms.load(Relaxed)),
            self.flags(),
            self.db.load(Relaxed),
            self.channels.load(Relaxed),
            self.patterns.load(Relaxed),
            self.shards.load(Relaxed),
            self.queued.load(Relaxed),
            self.memory_bytes(),
            if output > 0 { "rw" } else { "r" },
            *self.last_command.lock(),
            text(&self.account.lock().name),
            self.tracking.redirect(),
            if self.resp3.load(Relaxed) { 3 } else { 2 },
            text(&names.lib_name),
            text(&names.lib_ver),
        );
        line
    }

    fn flags(&self) -> String {
        let set = |flag: &AtomicBool| flag.load(Relaxed);
        let known = [
            (set(&self.monitor), 'O'),
            (self.is_subscribed(), 'P'),
            (self.queued.load(Relaxed) >= 0, 'x'),
            (self.is_waiting(), 'b'),
            (self.tracking.is_on(), 't'),
            (self.tracking.is_broken(), 'R'),
            (self.tracking.broadcasts(), 'B'),
            (set(&self.readonly), 'r'),
            (set(&self.no_evict), 'e'),
            (set(&self.no_touch), 'T'),
        ];
        let flags: String = known.iter().filter(|(set, _)| *set).map(|(_, c)| c).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }
}

/// The mask for the random first client id: a multiple of 2^32 below 2^52, so that JavaScript clients can
/// represent every id.
const FIRST_ID_MASK: u64 = 0xF_FFFF << 32;

/// The registry of connected clients.
pub struct Clients {
    next_id: AtomicU64,
    count: AtomicUsize,
    by_id: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    pub awaited: Awaited,
}

impl Clients {
    /// Creates an empty registry whose ids start at a random offset. Thus an id from another proxy, sent here
    /// through a load balancer, matches no client rather than the wrong one.
    pub fn new(random: u64) -> Self {
        Self {
            next_id: AtomicU64::new(random & FIRST_ID_MASK),
            count: AtomicUsize::new(0),
            by_id: Mutex::default(),
            awaited: Awaited::default(),
        }
    }

    /// Reserves a place for a new client and returns its id, or `None` if `max` clients are connected
    /// already.
    pub fn admit(&self, max: usize) -> Option<u64> {
        let admitted = self.count.try_update(Relaxed, Relaxed, |n| (n < max).then_some(n + 1));
        admitted.is_ok().then(|| self.next_id.fetch_add(1, Relaxed) + 1)
    }

    pub fn insert(&self, client: Arc<ClientInfo>) {
        self.by_id.lock().insert(client.id, client);
    }

    /// Removes a client and frees its place. Must be called exactly once for each admitted client.
    pub fn remove(&self, id: u64) {
        self.by_id.lock().remove(&id);
        self.count.fetch_sub(1, Relaxed);
    }

    pub fn len(&self) -> usize {
        self.count.load(Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of clients that are blocked in a command or held back by CLIENT PAUSE.
    pub fn blocked(&self) -> usize {
        let paused = |client: &&Arc<ClientInfo>| client.is_waiting() && !client.is_blocked();
        self.awaited.counts().clients + self.by_id.lock().values().filter(paused).count()
    }

    pub fn get(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.by_id.lock().get(&id).cloned()
    }

    /// Returns all clients in order of id, except those that were killed.
    pub fn all(&self) -> Vec<Arc<ClientInfo>> {
        self.by_id.lock().values().filter(|client| !client.is_killed()).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_than_the_limit_are_admitted() {
        let clients = Clients::new(0);
        assert_eq!((clients.admit(2), clients.admit(2), clients.admit(2)), (Some(1), Some(2), None));
        clients.remove(1);
        assert_eq!(clients.admit(2), Some(3));
    }

    #[test]
    fn proxies_give_different_ids_that_every_client_can_count() {
        let first_id = |random| Clients::new(random).admit(1).unwrap();
        assert_ne!(first_id(1 << 32), first_id(2 << 32));
        assert!(first_id(u64::MAX) < 1 << 52);
    }

    #[test]
    fn a_line_has_the_fields_that_clients_parse() {
        let addr = "127.0.0.1:5000".parse().unwrap();
        let info = ClientInfo::new(7, addr, addr, Side::Plain, 1_000);
        info.names.lock().name = Bytes::from_static(b"me");
        let line = info.describe(4_500);
        for field in
            ["id=7 ", "addr=127.0.0.1:5000 ", " name=me ", " age=3 ", " flags=N ", " resp=2 ", " cmd=NULL "]
        {
            assert!(line.contains(field), "{field} in {line}");
        }
        info.queued.store(0, Relaxed);
        info.set_blocked(true);
        assert!(info.describe(0).contains(" flags=xb "));
    }
}
