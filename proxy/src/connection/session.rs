//! The per-connection state that a client sets with commands such as SELECT, HELLO, AUTH and MULTI.

use std::sync::Arc;

use commands::{Spec, wire, wire::Flags};
use resp::Protocol;
use topology::AcrossGroups;

use super::{Transaction, WatchedKeys};
use crate::{
    clients::{Keyspace, ListenerKind, Subscriber, monitor::Monitor},
    requests::written_slots::WrittenSlots,
    routing::Masters,
    tracking::TrackingOptions,
    users::Access,
};

/// The mode set by CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// The reply of the next command will be suppressed.
    SkipNext,
    /// The reply of the current command is suppressed.
    Skip,
}

/// The progress of a client's wait for the proxy's first topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopologyWait {
    NotBegun,
    /// A command has waited. If the topology is still unknown, its deadline has passed.
    Begun,
    /// The topology is known.
    Over,
}

/// The masters that the client on a connection of the cluster listener is believed to ask for all keys.
#[derive(Debug, Clone)]
pub enum KnownMasters {
    Unknown,
    /// The masters at the time of the connection's first command, or of its last refusal. Its client may not have read them.
    Presumed(Masters),
    /// The masters that the client has read, here or on another connection.
    Confirmed(Masters),
}

/// The signs that a connection of the cluster listener belongs to a cluster client, and not to a plain one of the same library.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClusterSigns {
    /// The connection has sent no command on keys yet.
    #[default]
    New,
    /// All its keys were of this master, and in the first `count` of these slots. A plain client hardly uses a further one
    /// without a foreign key.
    OwnKeys { count: u8, slots: [topology::Slot; 8] },
    /// The connection has sent a key of another master.
    ForeignKey,
    /// The signs suffice, or its library needs none.
    Enough,
}

/// The state of asking a connection to repeat a command. After TRYAGAIN a cluster client does so at once, and a plain one does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repetition {
    NotAsked,
    Asked { command: commands::Id, at_ms: u64 },
    Seen,
}

/// The options that REPLCONF has set for a following SYNC.
#[derive(Debug, Clone, Copy, Default)]
pub struct SyncOptions {
    /// True if the client accepts a file that ends with a mark instead of starting with its length.
    pub reads_end_mark: bool,
    /// True if the client wants no commands after the file.
    pub rdb_only: bool,
    pub skips_keys: bool,
    pub skips_functions: bool,
    /// True if the client is a Valkey that reads RDB version 80, and so no recent version of Redis.
    pub is_recent_valkey: bool,
    /// True if the client is the import of another Miraft, which reads vector sets.
    pub is_miraft: bool,
    /// True if the client wants the digests of the keys instead of a file.
    pub wants_digests: bool,
    /// The port at which a replica listens; 0 if it has named none.
    pub listening_port: u16,
    /// True once the client has asked to follow the cluster.
    pub is_replica: bool,
}

/// The state of a connection that commands read and change.
pub struct ClientSession {
    /// The keys that the current command sees.
    pub keyspace: Keyspace,
    /// True if the client has used the cluster listener while one master was announced.
    pub has_seen_one_master: bool,
    pub known_masters: KnownMasters,
    pub cluster_signs: ClusterSigns,
    /// True if the connection has followed a reading of the slots closely, and has sent no key of another master since.
    pub has_claimed_reading: bool,
    pub repetition: Repetition,
    pub protocol: Protocol,
    pub db: u8,
    pub access: Access,
    /// The client's own promise across groups; `None` if that of the cluster applies.
    pub promise: Option<AcrossGroups>,
    /// The choice made with CLIENT ACROSS-GROUPS.
    pub chosen_promise: Option<AcrossGroups>,
    /// The generation of `across-groups-fast-users` by which `promise` was decided.
    pub fast_users_generation: u64,
    pub reply_mode: ReplyMode,
    /// The client's MONITOR registration, while it monitors.
    pub monitor: Option<Arc<Monitor>>,
    /// The client's subscriptions and message queue, once it has needed them.
    pub subscriber: Option<Arc<Subscriber>>,
    /// The open transaction, between MULTI and EXEC.
    pub transaction: Option<Transaction>,
    /// The keys under WATCH.
    pub watched: WatchedKeys,
    /// The slots that the client has written to, for WAIT.
    pub written: WrittenSlots,
    /// The `commands::wire` flags for the current command, apart from the protocol version.
    pub wire_flags: Flags,
    /// The CLIENT TRACKING options, while tracking is on.
    pub tracking: Option<Box<TrackingOptions>>,
    /// The writer id that identifies the client's own changes under CLIENT TRACKING NOLOOP; otherwise 0.
    pub writer: u64,
    pub sync: SyncOptions,
    pub topology_wait: TopologyWait,
    /// True if the current command flushes, and has waited for the moment before it.
    pub has_flush_moment: bool,
    /// True once the client has sent the data of an import.
    pub has_imported: bool,
    /// True if no further command is read and the connection closes once its replies are written.
    pub closing: bool,
}

impl ClientSession {
    pub fn new(listener: ListenerKind, access: Access) -> Self {
        Self {
            keyspace: if listener == ListenerKind::Cluster { Keyspace::Announced } else { Keyspace::Whole },
            has_seen_one_master: false,
            known_masters: KnownMasters::Unknown,
            cluster_signs: ClusterSigns::New,
            has_claimed_reading: false,
            repetition: Repetition::NotAsked,
            protocol: Protocol::Resp2,
            db: 0,
            access,
            promise: None,
            chosen_promise: None,
            fast_users_generation: 0,
            reply_mode: ReplyMode::On,
            monitor: None,
            subscriber: None,
            transaction: None,
            watched: WatchedKeys::default(),
            written: WrittenSlots::default(),
            wire_flags: 0,
            tracking: None,
            writer: 0,
            sync: SyncOptions::default(),
            topology_wait: TopologyWait::NotBegun,
            has_flush_moment: false,
            has_imported: false,
            closing: false,
        }
    }

    /// Returns true if CLIENT REPLY suppresses the reply of the current command.
    pub fn is_silent(&self) -> bool {
        matches!(self.reply_mode, ReplyMode::Off | ReplyMode::Skip)
    }

    /// Sets the wire flag for tracked reads if the client's tracking options apply to this command.
    pub fn track(&mut self, spec: &Spec) {
        if self.tracking.as_ref().is_some_and(|tracking| tracking.tracks_reads(spec)) {
            self.wire_flags |= wire::FLAG_TRACKED;
        }
    }

    /// Advances the CLIENT CACHING and CLIENT REPLY SKIP states after a command. `spec` is `None` for a
    /// refused command.
    pub fn command_ended(&mut self, spec: Option<&Spec>) {
        if let Some(tracking) = &mut self.tracking
            && self.transaction.is_none()
        {
            tracking.command_ended(spec);
        }
        self.has_flush_moment = false;
        self.wire_flags &= !wire::FLAG_NO_PART;
        self.reply_mode = match self.reply_mode {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            other => other,
        };
    }
}
