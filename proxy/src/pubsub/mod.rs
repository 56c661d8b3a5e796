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

mod lane;
mod lanes;
mod mailbox;
mod query;
mod registry;
mod sentinel;
mod state;
mod stream;
#[cfg(test)]
pub mod tests;
mod topic;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use commands::glob;
use daemon::{env::Env, memory::Quota};
use parking_lot::{Mutex, MutexGuard};
use proto::v1::{Event, EventChanged, EventReply, Ordinal, event};
use tokio::sync::{Notify, oneshot};
use topology::{GroupId, StoreId};

use self::{
    lane::Outcome,
    registry::Registry,
    state::{Completion, State, Waiter},
};
pub use self::{
    mailbox::{Mailbox, Publications},
    query::Introspection,
    stream::run,
    topic::{Kind, Topic},
};
use crate::{
    backend_api::ClientId,
    clients::{HeldBytes, ListenerKind, OutputLimits, Subscriber, SubscriptionCounts},
    routing::{RouteError, Topology},
    transport::{Contact, SendSignal},
};

/// The process that a hub runs in, as far as the event streams and PUBSUB queries need it.
pub trait Host: Send + Sync + 'static {
    fn hub(&self) -> &Hub;

    fn env(&self) -> &Env;

    /// Returns the monotonic time in milliseconds, from the clock that all callers of the hub use.
    fn now_ms(&self) -> u64;

    /// Returns the current limits on the bytes queued for one subscriber.
    fn output_limits(&self) -> OutputLimits;

    /// Keeps the memory of all clients within its limit, after messages were queued for some.
    fn on_messages_queued(&self);

    /// Passes an event about the keys with a subscribed prefix to client tracking.
    fn on_prefix_event(&self, event: PrefixEvent);
}

/// An event about the keys with a subscribed prefix, for CLIENT TRACKING BCAST.
pub enum PrefixEvent {
    Changed(EventChanged),
    /// A leader has started to report changes for this prefix; earlier changes may have been missed.
    Resubscribed(Bytes),
}

/// A receiver that resolves when the leaders have acknowledged a subscription change, or when it has failed.
pub type Acknowledgement = oneshot::Receiver<Result<(), RouteError>>;

/// The pub/sub counters of the process.
#[derive(Debug, Default)]
pub struct Counters {
    /// The number of clients that were closed because they did not read their messages.
    pub cut_off: AtomicU64,
    /// The number of messages received from leaders.
    pub messages: AtomicU64,
}

/// The pub/sub state of the process: its subscribers, and the requests pending for group leaders.
pub struct Hub {
    /// The state that all workers and streams share. The lock is held briefly, and never across an await.
    state: Mutex<State>,
    /// The subscriptions of clients of the Sentinel listener, of which no leader knows.
    sentinel: Mutex<Registry>,
    /// Notified when the stream task must open a stream or recompute its timer.
    changed: Notify,
    publisher: u64,
    pub counters: Counters,
}

impl Hub {
    /// Creates a hub. `publisher` identifies this process; a request fails if no leader accepts it within
    /// `deadline_ms`.
    pub fn new(publisher: u64, deadline_ms: u64) -> Self {
        Self {
            state: Mutex::new(State::new(deadline_ms)),
            sentinel: Mutex::default(),
            changed: Notify::new(),
            publisher: publisher.max(1),
            counters: Counters::default(),
        }
    }

    /// Makes the hub charge the messages that it delivers to `held`.
    pub fn charging(mut self, held: &HeldBytes) -> Self {
        self.state.get_mut().registry.held = held.clone();
        self.sentinel.get_mut().held = held.clone();
        self
    }

    /// Counts the requests that wait for leaders in the quota of the process.
    pub fn count_in(&self, quota: &Quota) {
        self.state.lock().lanes.count_in(quota);
    }

    /// Subscribes a client to `topics`. Returns its subscription count after each topic, and a receiver that
    /// resolves when all leaders have acknowledged; messages are delivered from then on. If that fails, the
    /// subscriptions are undone.
    pub fn subscribe(
        &self,
        now_ms: u64,
        subscriber: &Arc<Subscriber>,
        topics: &[Topic],
    ) -> Result<(Vec<usize>, Acknowledgement), RouteError> {
        if subscriber.info.listener == ListenerKind::Sentinel {
            return self.subscribe_to_sentinel(subscriber, topics);
        }
        let mut state = self.state.lock();
        state.lanes.check_subscribable(topics)?;
        let client = subscriber.info.id;
        let mut added = Vec::new();
        let mut shown = Vec::with_capacity(topics.len());
        for topic in topics {
            if let Some(count) = state.registry.add(subscriber, topic) {
                added.push((topic.clone(), count));
            }
            shown.push(state.registry.counts(client).shown(topic.kind));
        }
        let acknowledgement = state.queue_counts(now_ms, client, added, true);
        self.apply_effects(state, now_ms);
        Ok((shown, acknowledgement))
    }

    /// Returns the memory that the subscriptions of this process would take with further ones to `topics`.
    pub fn bytes_with(&self, topics: &[Topic]) -> u64 {
        self.state.lock().registry.bytes_with(topics)
    }

    /// Unsubscribes a client from `topics`, which stops their messages at once. Returns its subscription
    /// count after each topic, and a receiver that resolves when the leaders have acknowledged.
    pub fn unsubscribe(
        &self,
        now_ms: u64,
        subscriber: &Subscriber,
        topics: &[Topic],
    ) -> (Vec<usize>, Acknowledgement) {
        if subscriber.info.listener == ListenerKind::Sentinel {
            return self.unsubscribe_from_sentinel(subscriber, topics);
        }
        let mut state = self.state.lock();
        let client = subscriber.info.id;
        let mut removed = Vec::new();
        let mut shown = Vec::with_capacity(topics.len());
        for topic in topics {
            removed.extend(state.registry.remove(client, topic).map(|left| (topic.clone(), left)));
            shown.push(state.registry.counts(client).shown(topic.kind));
        }
        let acknowledgement = state.queue_counts(now_ms, client, removed, false);
        self.apply_effects(state, now_ms);
        (shown, acknowledgement)
    }

    /// Asks all leaders to start (`follow`) or stop reporting changes of keys with these prefixes. The result
    /// resolves when they have acknowledged.
    pub fn follow_prefixes(&self, now_ms: u64, prefixes: &[Bytes], follow: bool) -> Acknowledgement {
        let mut state = self.state.lock();
        let topic = |prefix: &Bytes| (Topic { kind: Kind::Prefix, name: prefix.clone() }, u64::from(follow));
        let acknowledgement = state.queue_counts(now_ms, 0, prefixes.iter().map(topic).collect(), false);
        self.apply_effects(state, now_ms);
        acknowledgement
    }

    /// Checks that a subscription could be sent to the leaders now: a topology is known and the queues are
    /// not full.
    pub fn check_available(&self) -> Result<(), RouteError> {
        let anywhere = Topic { kind: Kind::Prefix, name: Bytes::new() };
        self.state.lock().lanes.check_subscribable(&[anywhere])
    }

    /// Returns the id that identifies this process as a publisher.
    pub fn publisher(&self) -> u64 {
        self.publisher
    }

    /// Returns the topics of one kind that a client subscribes to.
    pub fn topics_of(&self, client: ClientId, kind: Kind) -> Vec<Topic> {
        let topics = self.state.lock().registry.topics_of(client, kind);
        if topics.is_empty() { self.sentinel.lock().topics_of(client, kind) } else { topics }
    }

    pub fn counts(&self, client: ClientId) -> SubscriptionCounts {
        let counts = self.state.lock().registry.counts(client);
        if counts == SubscriptionCounts::default() { self.sentinel.lock().counts(client) } else { counts }
    }

    /// Ends all subscriptions of a client that has disconnected or is being reset.
    pub fn leave(&self, now_ms: u64, subscriber: &Subscriber) {
        self.sentinel.lock().leave(subscriber.info.id);
        let mut state = self.state.lock();
        for (topic, left) in state.registry.leave(subscriber.info.id) {
            state.lanes.set_subscribers(now_ms, &topic, left, || None);
        }
        self.apply_effects(state, now_ms);
    }

    /// Publishes a client's message. The result is put into its worker's mailbox under `number`.
    pub fn publish(&self, now_ms: u64, topic: Topic, payload: Bytes, (mailbox, number): (Arc<Mailbox>, u64)) {
        let mut state = self.state.lock();
        state.lanes.publish(now_ms, topic, payload, None, Waiter::Mailbox(mailbox, number));
        self.apply_effects(state, now_ms);
    }

    /// Publishes a message. The returned receiver resolves to the number of clients that it was sent to.
    pub fn publish_once(&self, now_ms: u64, topic: Topic, payload: Bytes) -> oneshot::Receiver<Outcome> {
        self.publish_in_order(now_ms, topic, payload, None)
    }

    /// Publishes a message like [`Self::publish_once`]. Its leader delivers it after the messages before `ordinal`.
    pub fn publish_in_order(
        &self,
        now_ms: u64,
        topic: Topic,
        payload: Bytes,
        ordinal: Option<Ordinal>,
    ) -> oneshot::Receiver<Outcome> {
        let (done, outcome) = oneshot::channel();
        let mut state = self.state.lock();
        state.lanes.publish(now_ms, topic, payload, ordinal, Waiter::Once(done));
        self.apply_effects(state, now_ms);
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

    /// Switches to a new topology and its leader hints.
    fn switch_topology(&self, now_ms: u64, topology: Topology) {
        let mut state = self.state.lock();
        state.lanes.routes_changed(now_ms, topology.routes);
        state.lanes.leaders_reported(now_ms, &topology.leaders);
        self.apply_effects(state, now_ms);
    }

    /// Handles a change of the process's contact with `group`.
    fn contact_changed(&self, now_ms: u64, group: GroupId, contact: &Contact) {
        let mut state = self.state.lock();
        state.lanes.contact_changed(now_ms, group, contact);
        self.apply_effects(state, now_ms);
    }

    /// Fails the items whose deadline has passed. Returns the time until the next tick, or `None` if nothing
    /// is pending.
    fn tick(&self, now_ms: u64) -> Option<Duration> {
        let mut state = self.state.lock();
        state.lanes.tick(now_ms);
        let delay = state.lanes.next_delay_ms(now_ms).map(Duration::from_millis);
        self.apply_effects(state, now_ms);
        delay
    }

    /// Registers a stream for each store that has items waiting and no stream yet. The caller must run them.
    fn take_streams_to_open(&self) -> Vec<(StoreId, Arc<SendSignal>)> {
        let mut state = self.state.lock();
        let stores = std::mem::take(&mut state.streams_to_open);
        let register = |store| {
            let signal = Arc::new(SendSignal::default());
            signal.wake();
            state.streams.insert(store, signal.clone());
            (store, signal)
        };
        stores.into_iter().map(register).collect()
    }

    /// Handles the end of the event stream to `store`.
    fn disconnected(&self, now_ms: u64, store: StoreId) {
        let mut state = self.state.lock();
        state.streams.remove(&store);
        state.lanes.disconnected(now_ms, store);
        self.apply_effects(state, now_ms);
    }

    /// Handles a message from the event stream of `store`. Returns the events in it that concern client
    /// tracking.
    fn received(
        &self,
        now_ms: u64,
        limits: OutputLimits,
        store: StoreId,
        reply: EventReply,
    ) -> Vec<PrefixEvent> {
        let mut state = self.state.lock();
        let mut completions = Vec::new();
        let mut prefix_events = Vec::new();
        for event in reply.events.into_iter().filter_map(|Event { event }| event) {
            match event {
                event::Event::Answer(answer) => {
                    let renewed = state.lanes.answered(now_ms, store, &answer);
                    prefix_events.extend(renewed.map(|topic| PrefixEvent::Resubscribed(topic.name)));
                    // Activate subscriptions right away, so that they receive the messages that follow in
                    // this reply.
                    state.take_effects(now_ms, &mut completions);
                }
                event::Event::ClosedGroup(group) => {
                    state.lanes.group_closed(now_ms, store, GroupId(group));
                }
                event::Event::Changed(changed) => prefix_events.push(PrefixEvent::Changed(changed)),
                event::Event::Message(message) => {
                    self.counters.messages.fetch_add(1, Relaxed);
                    let cut_off = state.deliver(message, limits, now_ms);
                    self.counters.cut_off.fetch_add(cut_off, Relaxed);
                }
            }
        }
        self.apply_effects_with(state, now_ms, completions);
        prefix_events
    }

    /// Carries out the pending effects of the lanes, and releases the lock.
    fn apply_effects(&self, state: MutexGuard<'_, State>, now_ms: u64) {
        if state.lanes.has_effects() {
            self.apply_effects_with(state, now_ms, Vec::new());
        }
    }

    /// Carries out the pending effects of the lanes, releases the lock, and then wakes streams and waiters.
    fn apply_effects_with(
        &self,
        mut state: MutexGuard<'_, State>,
        now_ms: u64,
        mut completions: Vec<Completion>,
    ) {
        let (wake, reset_timer) = state.take_effects(now_ms, &mut completions);
        let mut to_wake = Vec::new();
        let mut wakes_task = reset_timer;
        for store in wake {
            match state.streams.get(&store) {
                Some(signal) => to_wake.push(signal.clone()),
                None => wakes_task |= state.streams_to_open.insert(store),
            }
        }
        drop(state);
        if wakes_task {
            self.changed.notify_one();
        }
        to_wake.iter().for_each(|signal| signal.wake());
        completions.into_iter().for_each(Completion::deliver);
    }
}
