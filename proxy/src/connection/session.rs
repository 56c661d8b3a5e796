//! The per-connection state that a client sets with commands such as SELECT, HELLO, AUTH and MULTI.

use std::sync::Arc;

use commands::{Spec, wire};
use resp::Protocol;

use crate::{
    clients::{Side, Subscriber, monitor::Monitor},
    local::{Transaction, Watching},
    requests::written_slots::Written,
    tracking::Tracks,
    users::Access,
};

/// The mode set by CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Replies {
    #[default]
    On,
    Off,
    /// The reply of the next command will be suppressed.
    SkipNext,
    /// The reply of the current command is suppressed.
    Skip,
}

/// The state of a connection that commands read and change.
pub struct Session {
    pub side: Side,
    pub protocol: Protocol,
    pub db: u8,
    pub access: Access,
    pub replies: Replies,
    /// The client's MONITOR registration, while it monitors.
    pub monitor: Option<Arc<Monitor>>,
    /// The client's subscriptions and message queue, once it has needed them.
    pub subscriber: Option<Arc<Subscriber>>,
    /// The open transaction, between MULTI and EXEC.
    pub transaction: Option<Transaction>,
    /// The keys under WATCH.
    pub watching: Watching,
    /// The slots that the client has written to, for WAIT.
    pub written: Written,
    /// The `commands::wire` flags for the current command, apart from the protocol version.
    pub wire_flags: u8,
    /// The CLIENT TRACKING options, while tracking is on.
    pub tracking: Option<Box<Tracks>>,
    /// The writer id that identifies the client's own changes under CLIENT TRACKING NOLOOP; otherwise 0.
    pub writer: u64,
    /// True if no further command is read and the connection closes once its replies are written.
    pub closing: bool,
}

impl Session {
    pub fn new(side: Side, access: Access) -> Self {
        Self {
            side,
            protocol: Protocol::Resp2,
            db: 0,
            access,
            replies: Replies::On,
            monitor: None,
            subscriber: None,
            transaction: None,
            watching: Watching::default(),
            written: Written::default(),
            wire_flags: 0,
            tracking: None,
            writer: 0,
            closing: false,
        }
    }

    /// Returns true if CLIENT REPLY suppresses the reply of the current command.
    pub fn is_silent(&self) -> bool {
        matches!(self.replies, Replies::Off | Replies::Skip)
    }

    /// Sets the wire flag for tracked reads if the client's tracking options apply to this command.
    pub fn track(&mut self, spec: &Spec) {
        if self.tracking.as_ref().is_some_and(|tracking| tracking.remembers(spec)) {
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
        self.replies = match self.replies {
            Replies::SkipNext => Replies::Skip,
            Replies::Skip => Replies::On,
            other => other,
        };
    }
}
