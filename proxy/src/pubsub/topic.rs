//! Topics: the channels, patterns, shard channels and key prefixes that can be subscribed to.

use bytes::Bytes;
pub use proto::v1::TopicKind as Kind;
use topology::{Slot, notifications::announces_events, slot_of};

/// Returns the first element of the push message that subscribers of this kind receive.
pub fn message_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Channel => "message",
        Kind::Pattern => "pmessage",
        Kind::Shard => "smessage",
        // Not used for delivery: client tracking builds its invalidation messages itself.
        Kind::Prefix => "invalidate",
    }
}

/// The kind and name of a channel, pattern, shard channel or key prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic {
    pub kind: Kind,
    pub name: Bytes,
}

impl Topic {
    /// Creates a topic with a copy of `name`, so that it does not keep a larger buffer alive.
    pub fn new(kind: Kind, name: &[u8]) -> Self {
        Self { kind, name: Bytes::copy_from_slice(name) }
    }

    /// Returns the slot whose leader must know the topic's subscribers. Returns `None` if every leader must
    /// know them, because messages from any group may match.
    pub fn slot(&self) -> Option<Slot> {
        match self.kind {
            Kind::Pattern | Kind::Prefix => None,
            Kind::Channel if announces_events(&self.name) => None,
            Kind::Channel | Kind::Shard => Some(slot_of(&self.name)),
        }
    }
}
