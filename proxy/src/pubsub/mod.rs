//! Publish and subscribe, shared by all workers of the process.
//!
//! ```text
//! SUBSCRIBE ─► Hub ─► registry (who subscribes here) ─► lanes (pure) ─► stream ─► leaders
//! PUBLISH ───► Hub ─► lanes ─► stream ─► the leader of the channel's slot
//! messages ◄── subscribers' feeds ◄── registry ◄── stream ◄── leaders
//! ```
//!
//! Proxies do not know one another. Messages pass through the leader of the channel's group, and each proxy
//! tells that leader how many of its clients subscribe. Invariants:
//!
//! - A subscription is confirmed once every leader that must know of it has acknowledged it.
//! - From then on, while no leader changes, each message is delivered once, and a channel's messages arrive
//!   in the order in which its leader accepted them.
//! - A message that is resent after a leader change is also delivered only once: its publisher and id
//!   identify duplicates.
//! - The messages queued for a client that does not read are bounded; at the limit the client is closed.

mod census;
mod lane;
mod lanes;
mod mailbox;
mod registry;
mod stream;
#[cfg(test)]
pub mod tests;
mod topic;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use commands::glob;
use parking_lot::{Mutex, MutexGuard};
use proto::v1::{Event, EventChanged, EventMessage, EventReply, EventTold, TopicKind, event};
use tokio::sync::{Notify, oneshot};
use topology::{StoreId, notifications};

pub use self::{
    census::Census,
    mailbox::{Mailbox, Publications},
    stream::run,
    topic::{Kind, Topic},
};
use self::{
    lanes::Lanes,
    registry::{Message, Registry},
    stream::Writer,
};
use crate::{
    backend_api::RouteError,
    clients::{OutputLimits, Subscriber, SubscriptionCounts},
};

/// The maximum number of (publisher, group) pairs whose last message id is kept for deduplication. Beyond it,
/// the table is cleared.
const SEEN_MAX: usize = 4096;

/// An event about the keys with a subscribed prefix, for CLIENT TRACKING BCAST.
pub enum KeyNews {
    Changed(EventChanged),
    /// A leader has started to report changes for this prefix; earlier changes may have been missed.
    Renewed(Bytes),
}

/// The receiver of the result of a request to a leader.
enum Waiter {
    /// A pending subscribe or unsubscribe command, identified by its ticket number.
    Ticket(u64),
    /// A client's PUBLISH, whose result goes into its worker's mailbox under this number.
    Mail(Arc<Mailbox>, u64),
    /// A task that awaits the number of clients that a message was sent to.
    Once(oneshot::Sender<lanes::Outcome>),
    /// A task that awaits the answer to a PUBSUB query.
    Question(oneshot::Sender<Result<Option<EventTold>, RouteError>>),
}

/// A subscribe or unsubscribe command that is waiting for leaders to acknowledge it.
struct Ticket {
    /// The number of acknowledgements still outstanding.
    left: usize,
    client: u64,
    topics: Vec<Topic>,
    subscribes: bool,
    failed: Option<RouteError>,
    done: oneshot::Sender<Result<(), RouteError>>,
}

/// A receiver that resolves when the leaders have acknowledged a subscription change, or when it has failed.
pub type Settled = oneshot::Receiver<Result<(), RouteError>>;

struct State {
    registry: Registry,
    lanes: Lanes<Waiter>,
    tickets: BTreeMap<u64, Ticket>,
    last_ticket: u64,
    /// The id of the last message delivered, for each (publisher, group). Used to drop duplicates.
    seen: BTreeMap<(u64, u64), u64>,
    /// The senders of the streams that are open or being opened, by store.
    writers: BTreeMap<StoreId, Arc<Writer>>,
    /// The stores to which a stream must be opened.
    wanted: BTreeSet<StoreId>,
}

/// The pub/sub counters of the process.
#[derive(Debug, Default)]
pub struct Figures {
    /// The number of clients that were closed because they did not read their messages.
    pub cut_off: AtomicU64,
    /// The number of messages received from leaders.
    pub messages: AtomicU64,
}

/// The pub/sub state of the process: its subscribers, and the requests pending for group leaders.
pub struct Hub {
    /// The state that all workers and streams share. The lock is held briefly, and never across an await.
    state: Mutex<State>,
    /// Notified when the stream task must open a stream or recompute its timer.
    changed: Notify,
    publisher: u64,
    pub figures: Figures,
}

impl Hub {
    /// Creates a hub. `publisher` identifies this process; a request fails if no leader accepts it within
    /// `deadline_ms`.
    pub fn new(publisher: u64, deadline_ms: u64) -> Self {
        let state = State {
            registry: Registry::default(),
            lanes: Lanes::new(deadline_ms),
            tickets: BTreeMap::new(),
            last_ticket: 0,
            seen: BTreeMap::new(),
            writers: BTreeMap::new(),
            wanted: BTreeSet::new(),
        };
        Self {
            state: Mutex::new(state),
            changed: Notify::new(),
            publisher: publisher.max(1),
            figures: Figures::default(),
        }
    }

    /// Subscribes a client to `topics`. Returns its subscription count after each topic, and a receiver that
    /// resolves when all leaders have acknowledged; messages are delivered from then on. If that fails, the
    /// subscriptions are undone.
    pub fn subscribe(
        &self,
        now_ms: u64,
        subscriber: &Arc<Subscriber>,
        topics: &[Topic],
    ) -> Result<(Vec<usize>, Settled), RouteError> {
        let mut state = self.state.lock();
        state.lanes.can_tell(topics)?;
        let client = subscriber.info.id;
        let mut added = Vec::new();
        let mut shown = Vec::with_capacity(topics.len());
        for topic in topics {
            if let Some(count) = state.registry.add(subscriber, topic) {
                added.push((topic.clone(), count));
            }
            shown.push(state.registry.counts(client).shown(topic.kind));
        }
        let settled = state.tell(now_ms, client, added, true);
        self.settle(state, now_ms);
        Ok((shown, settled))
    }

    /// Unsubscribes a client from `topics`, which stops their messages at once. Returns its subscription
    /// count after each topic, and a receiver that resolves when the leaders have acknowledged.
    pub fn unsubscribe(
        &self,
        now_ms: u64,
        subscriber: &Subscriber,
        topics: &[Topic],
    ) -> (Vec<usize>, Settled) {
        let mut state = self.state.lock();
        let client = subscriber.info.id;
        let mut removed = Vec::new();
        let mut shown = Vec::with_capacity(topics.len());
        for topic in topics {
            removed.extend(state.registry.remove(client, topic).map(|left| (topic.clone(), left)));
            shown.push(state.registry.counts(client).shown(topic.kind));
        }
        let settled = state.tell(now_ms, client, removed, false);
        self.settle(state, now_ms);
        (shown, settled)
    }

    /// Asks all leaders to start (`follow`) or stop reporting changes of keys with these prefixes. The result
    /// resolves when they have acknowledged.
    pub fn follow_prefixes(&self, now_ms: u64, prefixes: &[Bytes], follow: bool) -> Settled {
        let mut state = self.state.lock();
        let topic = |prefix: &Bytes| (Topic { kind: Kind::Prefix, name: prefix.clone() }, u64::from(follow));
        let settled = state.tell(now_ms, 0, prefixes.iter().map(topic).collect(), false);
        self.settle(state, now_ms);
        settled
    }

    /// Checks that a subscription could be sent to the leaders now: a topology is known and the queues are
    /// not full.
    pub fn knows_leaders(&self) -> Result<(), RouteError> {
        let anywhere = Topic { kind: Kind::Prefix, name: Bytes::new() };
        self.state.lock().lanes.can_tell(&[anywhere])
    }

    /// Returns the id that identifies this process as a publisher.
    pub fn publisher(&self) -> u64 {
        self.publisher
    }

    /// Returns the topics of one kind that a client subscribes to.
    pub fn topics_of(&self, client: u64, kind: Kind) -> Vec<Topic> {
        self.state.lock().registry.topics_of(client, kind)
    }

    pub fn counts(&self, client: u64) -> SubscriptionCounts {
        self.state.lock().registry.counts(client)
    }

    /// Ends all subscriptions of a client that has disconnected or is being reset.
    pub fn leave(&self, now_ms: u64, subscriber: &Subscriber) {
        let mut state = self.state.lock();
        for (topic, left) in state.registry.leave(subscriber.info.id) {
            state.lanes.subscribers(now_ms, &topic, left, || None);
        }
        self.settle(state, now_ms);
    }

    /// Publishes a client's message. The result is put into its worker's mailbox under `number`.
    pub fn publish(&self, now_ms: u64, topic: Topic, payload: Bytes, (mailbox, number): (Arc<Mailbox>, u64)) {
        let mut state = self.state.lock();
        state.lanes.publish(now_ms, topic, payload, Waiter::Mail(mailbox, number));
        self.settle(state, now_ms);
    }

    /// Publishes a message. The returned receiver resolves to the number of clients that it was sent to.
    pub fn publish_once(
        &self,
        now_ms: u64,
        topic: Topic,
        payload: Bytes,
    ) -> oneshot::Receiver<lanes::Outcome> {
        let (done, outcome) = oneshot::channel();
        let mut state = self.state.lock();
        state.lanes.publish(now_ms, topic, payload, Waiter::Once(done));
        self.settle(state, now_ms);
        outcome
    }

    /// Returns the sorted names of the topics that match `pattern` and have subscribers in this process.
    pub fn names(&self, kind: Kind, pattern: &[u8]) -> BTreeSet<Bytes> {
        let state = self.state.lock();
        state.registry.names(kind).filter(|name| glob::matches(pattern, name)).cloned().collect()
    }

    /// Returns the number of topics of one kind that have subscribers in this process.
    pub fn topics(&self, kind: Kind) -> u64 {
        self.state.lock().registry.names(kind).len() as u64
    }

    /// Returns the number of clients of this process that subscribe to a topic.
    pub fn subscribers(&self, kind: Kind, name: &[u8]) -> u64 {
        self.state.lock().registry.subscribers(kind, name) as u64
    }

    /// Returns the number of clients of this process that have any subscription.
    pub fn clients(&self) -> usize {
        self.state.lock().registry.clients()
    }

    /// Handles a message from the event stream of `store`. Returns the events in it that concern client
    /// tracking.
    fn received(&self, now_ms: u64, limits: OutputLimits, store: StoreId, reply: EventReply) -> Vec<KeyNews> {
        let mut state = self.state.lock();
        let (mut told, mut news) = (Vec::new(), Vec::new());
        for event in reply.events.into_iter().filter_map(|Event { event }| event) {
            match event {
                event::Event::Answer(answer) => {
                    let renewed = state.lanes.answered(now_ms, store, &answer);
                    news.extend(renewed.map(|topic| KeyNews::Renewed(topic.name)));
                    // Activate subscriptions right away, so that they receive the messages that follow in
                    // this reply.
                    state.tell_waiters(now_ms, &mut told);
                }
                event::Event::ClosedGroup(group) => {
                    state.lanes.closed(now_ms, store, topology::GroupId(group));
                }
                event::Event::Changed(changed) => news.push(KeyNews::Changed(changed)),
                event::Event::Message(message) => {
                    self.figures.messages.fetch_add(1, Relaxed);
                    let cut_off = state.deliver(message, limits, now_ms);
                    self.figures.cut_off.fetch_add(cut_off, Relaxed);
                }
            }
        }
        self.finish(state, now_ms, told);
        news
    }

    /// Carries out the pending effects of the lanes, and releases the lock.
    fn settle(&self, state: MutexGuard<'_, State>, now_ms: u64) {
        if state.lanes.has_effects() {
            self.finish(state, now_ms, Vec::new());
        }
    }

    fn finish(&self, mut state: MutexGuard<'_, State>, now_ms: u64, mut told: Vec<Told>) {
        let (wake, rearm) = state.tell_waiters(now_ms, &mut told);
        let mut to_wake = Vec::new();
        let mut is_wanted = rearm;
        for store in wake {
            match state.writers.get(&store) {
                Some(writer) => to_wake.push(writer.clone()),
                None => is_wanted |= state.wanted.insert(store),
            }
        }
        drop(state);
        if is_wanted {
            self.changed.notify_one();
        }
        to_wake.iter().for_each(|writer| writer.wake());
        told.into_iter().for_each(Told::deliver);
    }
}

/// A result that is delivered to its waiter after the lock has been released.
struct Told(Waiter, lanes::Outcome);

impl Told {
    fn deliver(self) {
        match self {
            Self(Waiter::Mail(mailbox, number), outcome) => mailbox.put(number, outcome),
            // The receiver may have been dropped.
            Self(Waiter::Once(done), outcome) => drop(done.send(outcome)),
            Self(Waiter::Question(done), outcome) => drop(done.send(outcome.map(|_| None))),
            Self(Waiter::Ticket(_), _) => {}
        }
    }
}

impl State {
    /// Queues the changed subscriber counts of one command for the leaders, and creates a ticket that waits
    /// for their acknowledgements.
    fn tell(&mut self, now_ms: u64, client: u64, changed: Vec<(Topic, u64)>, subscribes: bool) -> Settled {
        let (done, settled) = oneshot::channel();
        self.last_ticket += 1;
        let number = self.last_ticket;
        let mut left = 0;
        for (topic, count) in &changed {
            left += self.lanes.subscribers(now_ms, topic, *count, || Some(Waiter::Ticket(number)));
        }
        let topics = changed.into_iter().map(|(topic, _)| topic).collect();
        let ticket = Ticket { left, client, topics, subscribes, failed: None, done };
        match left {
            0 => self.conclude(now_ms, ticket),
            _ => drop(self.tickets.insert(number, ticket)),
        }
        settled
    }

    /// Takes the effects of the lanes: completes tickets and queries, and adds the other results to `told`.
    /// Returns the stores to wake, and whether the timer must be recomputed.
    fn tell_waiters(&mut self, now_ms: u64, told: &mut Vec<Told>) -> (BTreeSet<StoreId>, bool) {
        let (mut wake, mut rearm) = (BTreeSet::new(), false);
        while self.lanes.has_effects() {
            let effects = self.lanes.take_effects();
            wake.extend(effects.wake);
            rearm |= effects.rearm;
            for (waiter, answer) in effects.told {
                if let Waiter::Question(done) = waiter {
                    // The receiver may have been dropped.
                    let _ = done.send(Ok(answer));
                }
            }
            for (waiter, outcome) in effects.done {
                match waiter {
                    Waiter::Ticket(number) => self.answered(now_ms, number, outcome),
                    waiter => told.push(Told(waiter, outcome)),
                }
            }
        }
        (wake, rearm)
    }

    fn answered(&mut self, now_ms: u64, number: u64, outcome: lanes::Outcome) {
        let Some(ticket) = self.tickets.get_mut(&number) else { return };
        ticket.left -= 1;
        ticket.failed = ticket.failed.take().or(outcome.err());
        if ticket.left == 0
            && let Some(ticket) = self.tickets.remove(&number)
        {
            self.conclude(now_ms, ticket);
        }
    }

    fn conclude(&mut self, now_ms: u64, ticket: Ticket) {
        let Ticket { client, topics, subscribes, failed, done, .. } = ticket;
        for topic in topics.iter().filter(|_| subscribes) {
            match failed {
                None => self.registry.activate(client, topic),
                Some(_) => {
                    if let Some(left) = self.registry.remove(client, topic) {
                        self.lanes.subscribers(now_ms, topic, left, || None);
                    }
                }
            }
        }
        // The client may have disconnected.
        let _ = done.send(failed.map_or(Ok(()), Err));
    }

    fn deliver(&mut self, message: EventMessage, limits: OutputLimits, now_ms: u64) -> u64 {
        if message.publisher != 0 && !self.is_new(&message) {
            return 0;
        }
        let kind = match message.kind() {
            TopicKind::Shard => Kind::Shard,
            TopicKind::Channel | TopicKind::Pattern | TopicKind::Prefix => Kind::Channel,
        };
        let EventMessage { channel, payload, publisher, .. } = message;
        // A Redis cluster node sends keyspace notifications only for its own keys, but messages that clients
        // publish reach all nodes.
        let key = notifications::key_of(&channel, &payload).filter(|_| publisher == 0);
        let is_elsewhere = key.is_some_and(|key| self.lanes.is_elsewhere(key));
        self.registry.deliver(&Message { kind, channel, payload, is_elsewhere }, limits, now_ms)
    }

    /// Records a message's id, and returns true unless the message is a duplicate of one already delivered.
    fn is_new(&mut self, message: &EventMessage) -> bool {
        let from = (message.publisher, message.group);
        if self.seen.len() >= SEEN_MAX && !self.seen.contains_key(&from) {
            self.seen.clear();
        }
        let last = self.seen.entry(from).or_insert(0);
        let is_new = message.id > *last;
        *last = (*last).max(message.id);
        is_new
    }
}
