//! The state of one client that other connections and threads can read.
//!
//! It is written by the connection's own task. Its atomics are relaxed, so a reader may see slightly stale
//! values.

use std::{
    fmt::Write as _,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::Waker,
};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::v1::UserFigures;
use topology::AcrossGroups;

use super::{
    SubscriptionCounts, activity::Activity, frame::Holders, login::Login, subscriber::MessageQueue,
    tracking_status::TrackingStatus,
};
use crate::{backend_api::Delay, routing::Masters};

/// The listener that a client connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// The cluster listener: the proxy acts as a Redis Cluster node.
    Cluster,
    /// The plain listener: the proxy acts as one standalone Redis with the whole keyspace.
    Plain,
    /// The Sentinel listener: the proxy acts as a Redis Sentinel, and serves no keys.
    Sentinel,
}

impl ListenerKind {
    /// Returns the mode that HELLO and INFO show.
    pub fn mode(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Plain => "standalone",
            Self::Sentinel => "sentinel",
        }
    }
}

/// The keys that a client sees, and the rules under which it uses them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keyspace {
    /// All keys in all databases, in any combination: on the plain listener, and on the cluster listener while one
    /// master is announced.
    Whole,
    /// Database 0 under the rules of a Redis Cluster. Commands on a whole database cover this proxy's slots.
    Announced,
}

/// The names that a client sets with CLIENT SETNAME and CLIENT SETINFO.
#[derive(Debug, Default, Clone)]
pub struct ClientNames {
    pub name: Bytes,
    pub lib_name: Bytes,
    pub lib_ver: Bytes,
}

/// The on/off modes of a client, most of which CLIENT LIST shows.
#[derive(Debug, Default)]
pub struct Flags {
    pub monitor: AtomicBool,
    pub no_evict: AtomicBool,
    pub no_touch: AtomicBool,
    pub readonly: AtomicBool,
    /// True once the client was found to route by the one master that the cluster no longer announces.
    pub redirected: AtomicBool,
}

impl Flags {
    pub fn reset(&self) {
        for flag in [&self.monitor, &self.no_evict, &self.no_touch, &self.readonly, &self.redirected] {
            flag.store(false, Relaxed);
        }
    }
}

/// The form of the push message MOVING that a client has asked for with CLIENT MAINT_NOTIFICATIONS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MovingNotice {
    WithAddress,
    WithoutAddress,
}

/// The traffic of one client since it connected.
#[derive(Debug, Default)]
pub struct Traffic {
    pub input_bytes: AtomicU64,
    pub output_bytes: AtomicU64,
    pub commands: AtomicU64,
    /// The number of commands that the client's scripts have called.
    pub script_calls: AtomicU64,
    pub reads: AtomicU64,
    /// The time that leaders have spent on the client's commands, in nanoseconds.
    pub leader_ns: AtomicU64,
    /// The part of this traffic that counts for a user already.
    pub(super) counted: Mutex<UserFigures>,
}

/// The fill levels of a client's buffers and queues.
#[derive(Debug, Default)]
pub struct BufferSizes {
    /// The number of bytes received from the client and not yet executed.
    pub query_bytes: AtomicUsize,
    /// The number of reply bytes not yet written to the socket.
    pub output_bytes: AtomicUsize,
    /// The number of bytes of Pub/Sub and invalidation messages not yet moved to the output buffer.
    pub message_bytes: AtomicUsize,
    /// The memory in bytes of the queue of those messages, without the messages themselves.
    pub message_queue_bytes: AtomicUsize,
    /// The number of bytes of the output that are in shared frames.
    pub frame_bytes: AtomicUsize,
    /// The holders of one of those frames, which stand for the holders of all.
    pub frame_holders: Mutex<Holders>,
    /// The number of commands in the reply queue.
    pub pending: AtomicUsize,
    /// The bytes of the commands that are queued in a transaction.
    pub transaction_bytes: AtomicUsize,
    /// The number of keys under WATCH.
    pub watched: AtomicUsize,
    /// The bytes with which the client counts towards the limit of all clients.
    pub charged_bytes: AtomicUsize,
    /// True while the client's commands are held back because it does not read its replies.
    pub is_stalled: AtomicBool,
}

/// The numbers of channels, patterns and shard channels that a client subscribes to, readable by any thread.
#[derive(Debug, Default)]
struct Subscriptions {
    channels: AtomicUsize,
    patterns: AtomicUsize,
    shards: AtomicUsize,
}

/// The stages of closing a connection from outside. A connection only ever advances to a later stage.
#[derive(Debug, Clone, Copy)]
enum Lifecycle {
    Open,
    /// The connection closes once its pending replies have been written.
    Closing,
    /// The connection closes immediately.
    Killed,
}

/// The reading of the slots that an open connection keeps from lapsing, because its client names no library.
#[derive(Default)]
pub enum KeptReading {
    #[default]
    None,
    /// The connection was opened around the time at which its client read the slots on another.
    OfClient,
    /// The connection has read these masters itself, or was opened right after a look at them.
    Own(Masters),
}

/// The state of one client that other connections and threads can read.
pub struct ClientInfo {
    pub id: u64,
    pub peer: SocketAddr,
    /// The proxy's own address on this connection.
    pub local: SocketAddr,
    pub listener: ListenerKind,
    /// The number of the client's audit records that are not stored yet. It gets no output until there is none.
    pub unstored_records: AtomicUsize,
    /// The time of connecting, in milliseconds since the process started.
    pub created_ms: u64,
    /// The time of the last socket read or write, in milliseconds since the process started.
    pub active_ms: AtomicU64,
    pub db: AtomicUsize,
    pub resp3: AtomicBool,
    /// True once the client has completed a TLS handshake.
    pub uses_tls: AtomicBool,
    /// True once the client has asked SENTINEL for the master.
    pub seeks_master: AtomicBool,
    /// The number of commands queued in the open transaction; -1 outside MULTI.
    pub queued: AtomicI64,
    pub names: Mutex<ClientNames>,
    /// The full name of the client's most recent command, such as `client|list`.
    pub last_command: Mutex<&'static str>,
    pub flags: Flags,
    pub buffers: BufferSizes,
    pub traffic: Traffic,
    /// True after CLIENT CAPA REDIRECT. It is only shown, because every proxy serves every command.
    pub follows_redirects: AtomicBool,
    /// The message that the client is due before this proxy stops.
    pub moving_notice: Mutex<Option<MovingNotice>>,
    /// The explanation of the client's last slow batch, and the time of its reply in microseconds since the start.
    pub delay: Mutex<Option<(u64, Delay)>>,
    /// The client's own promise across groups; `None` if that of the cluster applies.
    pub promise: Mutex<Option<AcrossGroups>>,
    /// The masters under which the client has subscribed to keyspace notifications at the cluster listener.
    pub event_masters: Mutex<Option<Masters>>,
    pub kept_reading: Mutex<KeptReading>,
    pub login: Login,
    pub activity: Activity,
    pub tracking: TrackingStatus,
    subscriptions: Subscriptions,
    /// The queue of push messages for this client; created on first use.
    messages: OnceLock<Arc<MessageQueue>>,
    /// The connection's [`Lifecycle`] stage.
    lifecycle: AtomicU8,
    /// The waker of the connection's task.
    waker: Mutex<Waker>,
}

impl ClientInfo {
    pub fn new(id: u64, peer: SocketAddr, local: SocketAddr, listener: ListenerKind, now_ms: u64) -> Self {
        Self {
            id,
            peer,
            local,
            listener,
            unstored_records: AtomicUsize::new(0),
            created_ms: now_ms,
            active_ms: AtomicU64::new(now_ms),
            db: AtomicUsize::new(0),
            resp3: AtomicBool::new(false),
            uses_tls: AtomicBool::new(false),
            seeks_master: AtomicBool::new(false),
            queued: AtomicI64::new(-1),
            names: Mutex::default(),
            last_command: Mutex::new("NULL"),
            flags: Flags::default(),
            buffers: BufferSizes::default(),
            traffic: Traffic::default(),
            follows_redirects: AtomicBool::new(false),
            moving_notice: Mutex::default(),
            delay: Mutex::default(),
            promise: Mutex::default(),
            kept_reading: Mutex::default(),
            event_masters: Mutex::default(),
            login: Login::default(),
            activity: Activity::default(),
            tracking: TrackingStatus::default(),
            subscriptions: Subscriptions::default(),
            messages: OnceLock::new(),
            lifecycle: AtomicU8::new(Lifecycle::Open as u8),
            waker: Mutex::new(Waker::noop().clone()),
        }
    }

    #[inline]
    pub fn awaits_audit(&self) -> bool {
        self.unstored_records.load(Relaxed) > 0
    }

    pub fn selected_db(&self) -> u8 {
        self.db.load(Relaxed) as u8
    }

    /// Closes the connection without waiting for pending replies. Can be called from any thread.
    pub fn kill(&self) {
        self.advance_to(Lifecycle::Killed);
    }

    pub fn is_killed(&self) -> bool {
        self.has_reached(Lifecycle::Killed)
    }

    /// Closes the connection after its pending replies have been written. Can be called from any thread.
    pub fn close_gracefully(&self) {
        self.advance_to(Lifecycle::Closing);
    }

    pub fn is_closing(&self) -> bool {
        self.has_reached(Lifecycle::Closing)
    }

    fn advance_to(&self, stage: Lifecycle) {
        self.lifecycle.fetch_max(stage as u8, Relaxed);
        self.wake();
    }

    fn has_reached(&self, stage: Lifecycle) -> bool {
        self.lifecycle.load(Relaxed) >= stage as u8
    }

    /// Wakes the connection's task, so that it re-checks its state.
    pub fn wake(&self) {
        self.waker.lock().wake_by_ref();
    }

    pub fn set_waker(&self, waker: &Waker) {
        self.waker.lock().clone_from(waker);
    }

    /// Returns the milliseconds since the client's last activity, for the idle timeout. Returns 0 while it
    /// has pending commands, is blocked or paused, subscribes or monitors.
    pub fn idle_ms(&self, now_ms: u64) -> u64 {
        let only_listens = self.flags.monitor.load(Relaxed) || self.is_subscribed();
        if only_listens || self.activity.is_waiting() || self.buffers.pending.load(Relaxed) > 0 {
            return 0;
        }
        now_ms.saturating_sub(self.active_ms.load(Relaxed))
    }

    /// Returns the milliseconds for which the client's commands have been held back while it neither read nor sent.
    pub fn stalled_ms(&self, now_ms: u64) -> u64 {
        if self.buffers.is_stalled.load(Relaxed) {
            now_ms.saturating_sub(self.active_ms.load(Relaxed))
        } else {
            0
        }
    }

    /// Returns true if the client has neither read nor sent for so long that a full socket is no passing state.
    pub fn has_stopped_reading(&self, now_ms: u64) -> bool {
        const SILENT_MS: u64 = 60_000;
        now_ms.saturating_sub(self.active_ms.load(Relaxed)) > SILENT_MS
    }

    pub fn set_subscriptions(&self, counts: SubscriptionCounts) {
        self.subscriptions.channels.store(counts.channels, Relaxed);
        self.subscriptions.patterns.store(counts.patterns, Relaxed);
        self.subscriptions.shards.store(counts.shards, Relaxed);
    }

    /// Returns true if the client subscribes to any channel, pattern or shard channel.
    pub fn is_subscribed(&self) -> bool {
        let Subscriptions { channels, patterns, shards } = &self.subscriptions;
        [channels, patterns, shards].iter().any(|count| count.load(Relaxed) > 0)
    }

    /// Returns the client's queue of push messages, creating it on first use.
    pub(super) fn message_queue(&self) -> Arc<MessageQueue> {
        self.messages.get_or_init(Arc::default).clone()
    }

    /// Returns the client's queue of push messages, unless it has never had one.
    pub(super) fn existing_message_queue(&self) -> Option<&MessageQueue> {
        self.messages.get().map(|queue| &**queue)
    }

    /// Returns true if the client's queue of push messages has been created.
    pub fn has_message_queue(&self) -> bool {
        self.messages.get().is_some()
    }

    /// Returns true if push messages are queued for the client.
    pub fn has_messages(&self) -> bool {
        self.messages.get().is_some_and(|queue| !queue.is_empty())
    }

    /// Returns the client's approximate memory use in bytes: this struct and the contents of its buffers.
    pub fn memory_bytes(&self) -> usize {
        let BufferSizes { query_bytes, output_bytes, message_bytes, .. } = &self.buffers;
        let buffers = [query_bytes, output_bytes, message_bytes];
        size_of::<Self>() + buffers.iter().map(|bytes| bytes.load(Relaxed)).sum::<usize>()
    }

    /// Formats the client as a line of CLIENT LIST, without the newline.
    pub fn describe(&self, now_ms: u64) -> String {
        let names = self.names.lock().clone();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let seconds = |since: u64| now_ms.saturating_sub(since) / 1000;
        let output = self.buffers.output_bytes.load(Relaxed) + self.buffers.message_bytes.load(Relaxed);
        let query = self.buffers.query_bytes.load(Relaxed);
        let commands = self.traffic.commands.load(Relaxed);
        let reads = self.traffic.reads.load(Relaxed);
        let answered = commands.saturating_sub(self.buffers.pending.load(Relaxed) as u64);
        let executed = answered + self.traffic.script_calls.load(Relaxed);
        let mut line = String::with_capacity(400);
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} \
             watch={} qbuf={query} qbuf-free=0 argv-mem=0 multi-mem=0 rbs={output} rbp={output} obl={output} oll=0 \
             omem={output} omem-shared=0 omem-unshared={output} tot-mem={} events={} cmd={} user={} redir={} resp={} \
             lib-name={} lib-ver={} io-thread=0 tot-net-in={} tot-net-out={} tot-cmds={executed} read-events={reads} \
             avg-pipeline-len-sum={commands} avg-pipeline-len-cnt={reads} capa={}",
            self.id,
            self.peer,
            self.local,
            text(&names.name),
            seconds(self.created_ms),
            seconds(self.active_ms.load(Relaxed)),
            self.flag_letters(),
            self.db.load(Relaxed),
            self.subscriptions.channels.load(Relaxed),
            self.subscriptions.patterns.load(Relaxed),
            self.subscriptions.shards.load(Relaxed),
            self.queued.load(Relaxed),
            self.buffers.watched.load(Relaxed),
            self.memory_bytes(),
            if output > 0 { "rw" } else { "r" },
            *self.last_command.lock(),
            text(&self.login.account().name),
            self.tracking.redirect(),
            if self.resp3.load(Relaxed) { 3 } else { 2 },
            text(&names.lib_name),
            text(&names.lib_ver),
            self.traffic.input_bytes.load(Relaxed),
            self.traffic.output_bytes.load(Relaxed),
            if self.follows_redirects.load(Relaxed) { "r" } else { "" },
        );
        // Some libraries refuse a field that they do not know, so other clients do not have this one.
        if let Some(promise) = *self.promise.lock() {
            let _ = write!(line, " across-groups={}", promise.name());
        }
        line
    }

    /// Returns the milliseconds since the client was last active, even if it is blocked or subscribed.
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.active_ms.load(Relaxed))
    }

    pub fn flag_letters(&self) -> String {
        let set = |flag: &AtomicBool| flag.load(Relaxed);
        let known = [
            (set(&self.flags.monitor), 'O'),
            (self.is_subscribed(), 'P'),
            (self.queued.load(Relaxed) >= 0, 'x'),
            (self.activity.is_waiting(), 'b'),
            (self.tracking.is_on(), 't'),
            (self.tracking.is_broken(), 'R'),
            (self.tracking.broadcasts(), 'B'),
            (self.local == daemon::unix_socket::ADDRESS, 'U'),
            (set(&self.flags.readonly), 'r'),
            (set(&self.flags.no_evict), 'e'),
            (set(&self.flags.no_touch), 'T'),
        ];
        let flags: String = known.iter().filter(|(set, _)| *set).map(|(_, c)| c).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_fields_that_clients_parse() {
        let addr = "127.0.0.1:5000".parse().unwrap();
        let info = ClientInfo::new(7, addr, addr, ListenerKind::Plain, 1_000);
        info.names.lock().name = Bytes::from_static(b"me");
        let line = info.describe(4_500);
        for field in
            ["id=7 ", "addr=127.0.0.1:5000 ", " name=me ", " age=3 ", " flags=N ", " resp=2 ", " cmd=NULL "]
        {
            assert!(line.contains(field), "{field} in {line}");
        }
        info.queued.store(0, Relaxed);
        info.activity.set_blocked(true);
        assert!(info.describe(0).contains(" flags=xb "));
    }
}
