//! Pub/sub on a storage node. Publishers and subscribers meet at the leader of the channel's group: proxies
//! subscribe and publish there for their clients. A message is sent to every proxy stream that subscribes to
//! its channel or to a matching pattern.
//!
//! Nothing here is durable or replicated. Invariants:
//!
//! - A group's subscriptions exist only while the local replica leads. When it stops leading they are dropped
//!   and their streams are notified, so that proxies subscribe at the next leader.
//! - Events reach a stream in the order in which they took effect.
//! - The messages of scripts and transactions are delivered in the order of their ordinals.
//! - A stream whose proxy does not read its events is closed; it never delays another stream.

mod changed_keys;
mod keyspace;
mod outbox;
mod sequencer;
mod subscriptions;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use daemon::memory::Quota;
use parking_lot::Mutex;
use proto::v1::{
    Event, EventChanged, EventMessage, EventQuestion, EventTold, Ordinal, Publication, event,
    event_question::About,
};
use tokio::{sync::Notify, time::Instant};

pub use changed_keys::ChangedKeys;
pub use keyspace::KeyspaceEvent;
pub use outbox::Outbox;
pub use sequencer::{Deliver, Sequencer};
use subscriptions::Subscriptions;
pub use subscriptions::{Full, Kind, channel_kind};
use topology::GroupId;

/// The id of the proxy that published a message and the id that this proxy gave it, or else the message's ordinal.
#[derive(Debug, Clone, Copy, Default)]
pub struct MessageId {
    pub publisher: u64,
    pub id: u64,
}

/// An event or message that a leader publishes once the entry of its command is committed.
pub enum Announcement {
    Event(KeyspaceEvent),
    /// A message from a script or transaction, for a channel of the leader's own group.
    Message(Ordinal, Box<Publication>),
}

struct State {
    subscriptions: Subscriptions,
    streams: BTreeMap<u64, Arc<Outbox>>,
    last_stream: u64,
}

/// The pub/sub broker of a storage node: holds the subscriptions of all groups that the node leads, and
/// delivers messages.
pub struct Hub {
    quota: Quota,
    /// The subscriptions and streams. The lock is held briefly and never across an await.
    state: Mutex<State>,
    /// The messages that wait for earlier ones. This lock is taken before that of `state`.
    sequencer: Mutex<Sequencer>,
    /// Wakes the task that watches leadership when the first subscription is added, or a message has to wait.
    pub in_use: Notify,
    /// True while any stream subscribes to a key prefix (broadcast client tracking).
    broadcasts: AtomicBool,
}

impl Hub {
    pub fn new(quota: Quota) -> Self {
        let subscriptions = Subscriptions::new(quota.clone());
        Self {
            state: Mutex::new(State { subscriptions, streams: BTreeMap::new(), last_stream: 0 }),
            sequencer: Mutex::new(Sequencer::new(&quota)),
            in_use: Notify::new(),
            broadcasts: false.into(),
            quota,
        }
    }

    /// Registers a new proxy stream. Returns its id and the queue of events to send on it.
    pub fn join(&self) -> (u64, Arc<Outbox>) {
        let mut state = self.state.lock();
        state.last_stream += 1;
        let number = state.last_stream;
        let outbox = Arc::new(Outbox::new(&self.quota));
        state.streams.insert(number, outbox.clone());
        (number, outbox)
    }

    pub fn leave(&self, stream: u64) {
        let mut state = self.state.lock();
        state.streams.remove(&stream);
        state.subscriptions.drop_stream(stream);
        self.broadcasts.store(state.subscriptions.has_prefixes(), Relaxed);
    }

    /// Returns true if the group lacks this topic, and the memory for further ones.
    pub fn lacks_memory_for(&self, group: GroupId, kind: Kind, name: &[u8]) -> bool {
        self.state.lock().subscriptions.lacks_memory_for(group, kind, name)
    }

    /// Sets the number of clients on the proxy stream `stream` that subscribe to a topic. Zero unsubscribes
    /// the stream.
    pub fn subscribe(
        &self,
        stream: u64,
        group: GroupId,
        kind: Kind,
        name: &[u8],
        subscribers: u64,
    ) -> Result<(), Full> {
        let mut state = self.state.lock();
        let was_in_use = !state.subscriptions.is_empty();
        state.subscriptions.subscribe(stream, group, kind, name, subscribers)?;
        if kind == Kind::Prefix {
            self.broadcasts.store(state.subscriptions.has_prefixes(), Relaxed);
        }
        if !was_in_use {
            self.in_use.notify_one();
        }
        Ok(())
    }

    /// Sends a message to all subscribers of its channel and returns the number of receiving clients.
    pub fn publish(
        &self,
        group: GroupId,
        kind: Kind,
        channel: Bytes,
        payload: Bytes,
        from: MessageId,
    ) -> u64 {
        let state = self.state.lock();
        let recipients = state.subscriptions.recipients(group, kind, &channel);
        for stream in &recipients.streams {
            let Some(outbox) = state.streams.get(stream) else { continue };
            outbox.push(event::Event::Message(EventMessage {
                group: group.0,
                kind: kind.into(),
                channel: channel.clone(),
                payload: payload.clone(),
                publisher: from.publisher,
                id: from.id,
            }));
        }
        recipients.receivers
    }

    /// Sends a message to all subscribers of its channel after the messages before its ordinal.
    pub fn publish_in_order(&self, group: GroupId, ordinal: Ordinal, message: Publication) {
        if self
            .with_sequencer(|sequencer, now, deliver| sequencer.accept(group, ordinal, message, now, deliver))
        {
            self.in_use.notify_one();
        }
    }

    /// Runs `work` on the waiting messages. Returns true if any still wait afterwards.
    pub fn with_sequencer(&self, work: impl FnOnce(&mut Sequencer, Instant, &mut Deliver<'_>)) -> bool {
        let mut sequencer = self.sequencer.lock();
        work(&mut sequencer, Instant::now(), &mut |group, ordinal, message| {
            let id = MessageId { publisher: ordinal.sequence, id: ordinal.number };
            self.publish(group, channel_kind(message.shard), message.channel, message.payload, id);
        });
        sequencer.has_waiting()
    }

    /// Notes that this node has begun to lead a group, whose subscribers are about to arrive.
    pub fn open(&self, group: GroupId) {
        self.sequencer.lock().open(group, Instant::now());
    }

    /// Counts the clients that would receive a message on `channel`, from this node's subscriptions only. The
    /// leader of every group knows all patterns, but only the leader of a channel's slot knows that channel's
    /// subscribers.
    pub fn receivers(&self, group: GroupId, kind: Kind, channel: &[u8]) -> u64 {
        self.state.lock().subscriptions.receivers(group, kind, channel)
    }

    /// Answers a `PUBSUB` query about the subscriptions of `group`. Returns `None` for an unknown query from
    /// a newer proxy.
    pub fn query(
        &self,
        group: GroupId,
        kind: Kind,
        name: &[u8],
        question: &EventQuestion,
    ) -> Option<EventTold> {
        let about = About::try_from(question.about).ok()?;
        let subscriptions = &self.state.lock().subscriptions;
        let counted = |count| EventTold { count, ..EventTold::default() };
        Some(match about {
            About::Subscribers => counted(subscriptions.subscribers(group, kind, name)),
            About::Count => counted(subscriptions.count(group, kind) as u64),
            About::Names => {
                let (names, next) = subscriptions.names(group, kind, name, &question.from);
                EventTold { names, next: next.unwrap_or_default(), ..EventTold::default() }
            }
        })
    }

    /// Publishes the keyspace notifications and messages of `group` to their subscribers.
    pub fn announce(&self, group: GroupId, announcements: Vec<Announcement>) {
        let has_subscribers = self.state.lock().subscriptions.has_group(group);
        for announcement in announcements {
            match announcement {
                Announcement::Message(ordinal, message) => self.publish_in_order(group, ordinal, *message),
                Announcement::Event(event) if has_subscribers => {
                    for (channel, payload) in event.messages() {
                        self.publish(group, Kind::Channel, channel, payload, MessageId::default());
                    }
                }
                Announcement::Event(_) => {}
            }
        }
    }

    /// Returns true if any stream subscribes to a key prefix (broadcast client tracking).
    pub fn broadcasts(&self) -> bool {
        self.broadcasts.load(Relaxed)
    }

    /// Sends invalidations for the keys that one log entry changed: one event for each subscribed key prefix
    /// that matches.
    pub fn announce_changes(&self, group: GroupId, changed: &ChangedKeys) {
        let state = self.state.lock();
        let mut flushed = BTreeSet::new();
        for (prefix, streams) in state.subscriptions.prefixes(group) {
            let event = changed.event(group, prefix);
            for stream in streams {
                let Some(outbox) = state.streams.get(&stream) else { continue };
                if changed.flushed && flushed.insert(stream) {
                    let everything =
                        EventChanged { group: group.0, everything: true, ..EventChanged::default() };
                    outbox.push(event::Event::Changed(everything));
                }
                if let Some(event) = &event {
                    outbox.push(event::Event::Changed(event.clone()));
                }
            }
        }
    }

    /// Drops all subscriptions of a group that this node no longer leads, and notifies their streams.
    pub fn close(&self, group: GroupId) {
        let mut state = self.state.lock();
        let streams = state.subscriptions.drop_group(group);
        self.broadcasts.store(state.subscriptions.has_prefixes(), Relaxed);
        for stream in streams {
            if let Some(outbox) = state.streams.get(&stream) {
                outbox.push(event::Event::ClosedGroup(group.0));
            }
        }
    }

    /// Returns the ids of the groups that have at least one subscription.
    pub fn groups(&self) -> Vec<GroupId> {
        self.state.lock().subscriptions.groups().collect()
    }
}

/// Returns the approximate memory size of a queued event, in bytes.
fn memory_bytes(event: &event::Event) -> usize {
    let content = match event {
        event::Event::Message(message) => message.channel.len() + message.payload.len(),
        event::Event::Changed(changed) => changed_keys::memory_bytes(changed),
        event::Event::Answer(answer) => {
            let names = answer.told.iter().flat_map(|told| &told.names);
            names.map(|name| name.len() + size_of::<Bytes>()).sum()
        }
        event::Event::ClosedGroup(_) => 0,
    };
    content + size_of::<Event>()
}

#[cfg(test)]
mod tests {
    use futures::task::noop_waker;
    use proto::v1::EventAnswer;

    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn drained(outbox: &Outbox) -> Vec<event::Event> {
        let waker = noop_waker();
        let mut cx = std::task::Context::from_waker(&waker);
        match outbox.poll_message(&mut cx) {
            std::task::Poll::Ready(Some(reply)) => reply.events.into_iter().filter_map(|e| e.event).collect(),
            _ => Vec::new(),
        }
    }

    fn publish(hub: &Hub, channel: &'static [u8], text: &'static [u8]) -> u64 {
        let (channel, text) = (Bytes::from_static(channel), Bytes::from_static(text));
        hub.publish(GROUP, Kind::Channel, channel, text, MessageId::default())
    }

    fn texts(outbox: &Outbox) -> Vec<Bytes> {
        let events = drained(outbox).into_iter();
        let text = |event| match event {
            event::Event::Message(message) => Some(message.payload),
            _ => None,
        };
        events.filter_map(text).collect()
    }

    #[test]
    fn a_message_reaches_each_stream_once_and_counts_every_client() {
        let hub = Hub::new(Quota::default());
        let ((one, first), (two, second)) = (hub.join(), hub.join());
        hub.subscribe(one, GROUP, Kind::Channel, b"news", 2).unwrap();
        hub.subscribe(one, GROUP, Kind::Pattern, b"n*", 1).unwrap();
        hub.subscribe(two, GROUP, Kind::Pattern, b"*s", 3).unwrap();
        assert_eq!(publish(&hub, b"news", b"a"), 6);
        assert_eq!(publish(&hub, b"nothing", b"b"), 1);
        assert_eq!(publish(&hub, b"other", b"c"), 0);
        assert_eq!(texts(&first), ["a", "b"]);
        assert_eq!(texts(&second), ["a"]);
    }

    #[test]
    fn an_unsubscribed_stream_gets_nothing_and_is_not_counted() {
        let hub = Hub::new(Quota::default());
        let (one, first) = hub.join();
        hub.subscribe(one, GROUP, Kind::Channel, b"news", 1).unwrap();
        hub.subscribe(one, GROUP, Kind::Channel, b"news", 0).unwrap();
        assert_eq!(publish(&hub, b"news", b"a"), 0);
        hub.subscribe(one, GROUP, Kind::Channel, b"news", 1).unwrap();
        hub.leave(one);
        assert_eq!(publish(&hub, b"news", b"a"), 0);
        assert!(texts(&first).is_empty() && hub.groups().is_empty());
    }

    #[test]
    fn a_group_that_is_led_elsewhere_is_closed() {
        let hub = Hub::new(Quota::default());
        let ((one, first), (_, second)) = (hub.join(), hub.join());
        hub.subscribe(one, GROUP, Kind::Shard, b"news", 1).unwrap();
        hub.close(GROUP);
        assert_eq!(drained(&first), [event::Event::ClosedGroup(GROUP.0)]);
        assert!(drained(&second).is_empty(), "it did not subscribe there");
        assert!(hub.groups().is_empty());
    }

    #[test]
    fn changes_are_sent_once_per_prefix() {
        let hub = Hub::new(Quota::default());
        let ((one, first), (two, second)) = (hub.join(), hub.join());
        assert!(!hub.broadcasts());
        hub.subscribe(one, GROUP, Kind::Prefix, b"a:", 1).unwrap();
        hub.subscribe(one, GROUP, Kind::Prefix, b"b:", 1).unwrap();
        hub.subscribe(two, GROUP, Kind::Prefix, b"", 1).unwrap();
        assert!(hub.broadcasts());
        let mut changed = ChangedKeys::default();
        for (key, writer) in [("a:1", 7), ("c:1", 0), ("a:2", 0)] {
            changed.add(Bytes::from(key), writer);
        }
        hub.announce_changes(GROUP, &changed);
        hub.announce_changes(GroupId(GROUP.0 + 1), &changed);
        let told = |outbox: &Outbox| {
            let events = drained(outbox).into_iter().map(|event| match event {
                event::Event::Changed(changed) => (changed.prefix, changed.keys, changed.writers),
                other => panic!("{other:?}"),
            });
            events.collect::<Vec<_>>()
        };
        let keys = |names: &[&'static str]| names.iter().map(|name| Bytes::from(*name)).collect::<Vec<_>>();
        assert_eq!(told(&first), [(Bytes::from("a:"), keys(&["a:1", "a:2"]), vec![7, 0])]);
        assert_eq!(told(&second), [(Bytes::new(), keys(&["a:1", "a:2", "c:1"]), vec![7, 0, 0])]);
        let mut flushed = ChangedKeys::default();
        flushed.flushed = true;
        hub.announce_changes(GROUP, &flushed);
        let everything = |outbox: &Outbox| drained(outbox).len();
        assert_eq!((everything(&first), everything(&second)), (1, 1));
        hub.close(GROUP);
        assert!(!hub.broadcasts());
    }

    #[test]
    fn a_long_message_does_not_end_the_stream() {
        let hub = Hub::new(Quota::default());
        let (one, first) = hub.join();
        hub.subscribe(one, GROUP, Kind::Channel, b"news", 1).unwrap();
        let long = Bytes::from(vec![b'x'; 100 << 20]);
        for payload in [Bytes::from_static(b"a"), long, Bytes::from_static(b"b")] {
            hub.publish(GROUP, Kind::Channel, Bytes::from_static(b"news"), payload, MessageId::default());
            first.push(event::Event::Answer(EventAnswer::default()));
        }
        let messages = std::iter::from_fn(|| Some(texts(&first)).filter(|texts| !texts.is_empty()));
        assert_eq!(messages.flatten().map(|text| text.len()).collect::<Vec<_>>(), [1, 100 << 20, 1]);
    }

    #[test]
    fn a_stream_that_is_not_read_is_closed() {
        let hub = Hub::new(Quota::default());
        let (one, first) = hub.join();
        hub.subscribe(one, GROUP, Kind::Channel, b"news", 1).unwrap();
        let large = Bytes::from(vec![b'x'; 1 << 20]);
        let message = || {
            hub.publish(
                GROUP,
                Kind::Channel,
                Bytes::from_static(b"news"),
                large.clone(),
                MessageId::default(),
            )
        };
        while !first.is_overrun() {
            message();
        }
        let waker = noop_waker();
        let mut cx = std::task::Context::from_waker(&waker);
        assert_eq!(first.poll_message(&mut cx), std::task::Poll::Ready(None));
    }
}
