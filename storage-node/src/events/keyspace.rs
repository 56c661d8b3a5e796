//! Keyspace notifications: the pub/sub messages that report an event on a key.

use bytes::Bytes;
use datatypes::{Event, database};
use topology::{Classes, notifications};

/// One keyspace notification: the key, the event, and the kinds of channel (keyspace, keyevent) to publish it
/// on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyspaceEvent {
    db: u8,
    key: Bytes,
    event: &'static str,
    /// The hash fields that the event concerns, if a kind of channel names them.
    fields: Vec<Bytes>,
    channels: Classes,
}

impl KeyspaceEvent {
    /// Creates a notification. Returns `None` if the event's class is not enabled in `wanted`, or if the key
    /// is a shard of a namespace, because an event on one shard is not an event on the namespace.
    pub fn new(wanted: Classes, db: u8, key: &[u8], event: Event) -> Option<Self> {
        let is_wanted = wanted.contains(event.class) && !database::is_shards(db);
        let announced = || Self {
            db,
            key: Bytes::copy_from_slice(key),
            event: event.name,
            fields: Vec::new(),
            channels: wanted,
        };
        is_wanted.then(announced)
    }

    /// Returns the channel and payload of each message to publish, in the order that Redis uses.
    pub fn messages(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let messages = notifications::messages(self.channels, self.db, &self.key, self.event, &self.fields);
        messages.into_iter().map(|[channel, payload]| (channel.into(), payload.into()))
    }

    /// Adds the hash fields that the event concerns, if they are published.
    pub fn with_fields(mut self, fields: &mut dyn Iterator<Item = &[u8]>) -> Self {
        if self.channels.announces_fields() {
            self.fields = fields.map(Bytes::copy_from_slice).collect();
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_published_on_the_enabled_channels() {
        let told = |classes: &[u8]| {
            let wanted = Classes::parse(classes).unwrap();
            let announced = KeyspaceEvent::new(wanted, 3, b"k", Event::list("lpush"));
            announced.iter().flat_map(|event| event.messages().collect::<Vec<_>>()).collect::<Vec<_>>()
        };
        let by_key = (Bytes::from("__keyspace@3__:k"), Bytes::from("lpush"));
        let by_event = (Bytes::from("__keyevent@3__:lpush"), Bytes::from("k"));
        assert_eq!(told(b"KEA"), [by_key.clone(), by_event.clone()]);
        assert_eq!(told(b"El"), [by_event]);
        assert_eq!(told(b"Kl"), [by_key]);
        assert_eq!(told(b"KEg"), []);
        let wanted = Classes::parse(b"KEA").unwrap();
        assert_eq!(KeyspaceEvent::new(wanted, database::shards_of(3), b"{000}k", Event::list("lpush")), None);
    }
}
