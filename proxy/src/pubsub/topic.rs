//! Topics: the channels, patterns, shard channels and key prefixes that can be subscribed to.

use bytes::Bytes;
use proto::v1::TopicKind;
use topology::{Slot, notifications::announces_events, slot_of};

/// The kind of a topic. Patterns match channels but not shard channels. Prefixes are key prefixes, for CLIENT
/// TRACKING BCAST.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Channel,
    Pattern,
    Shard,
    Prefix,
}

impl Kind {
    pub fn to_proto(self) -> TopicKind {
        match self {
            Self::Channel => TopicKind::Channel,
            Self::Pattern => TopicKind::Pattern,
            Self::Shard => TopicKind::Shard,
            Self::Prefix => TopicKind::Prefix,
        }
    }

    /// Returns the first element of the push message that subscribers of this kind receive.
    pub fn message(self) -> &'static str {
        match self {
            Self::Channel => "message",
            Self::Pattern => "pmessage",
            Self::Shard => "smessage",
            // Not used for delivery: client tracking builds its invalidation messages itself.
            Self::Prefix => "invalidate",
        }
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
