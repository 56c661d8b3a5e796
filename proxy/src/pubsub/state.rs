//! The locked state of the hub: connects the registry and the lanes, matches results to their waiters, and
//! drops duplicate messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::v1::{EventMessage, EventTold, TopicKind};
use tokio::sync::oneshot;
use topology::{StoreId, notifications};

use super::{
    Acknowledgement, Kind, Mailbox, Topic,
    lane::Outcome,
    lanes::Lanes,
    registry::{Message, Registry},
};
use crate::{backend_api::ClientId, clients::OutputLimits, routing::RouteError, transport::SendSignal};

/// The maximum number of (publisher, group) pairs whose last message id is kept for deduplication. Beyond it,
/// the table is cleared.
const PUBLISHERS_MAX: usize = 4096;

/// The receiver of the result of a request to a leader.
pub enum Waiter {
    /// A pending subscribe or unsubscribe command, identified by its ticket number.
    Ticket(u64),
    /// A client's PUBLISH, whose result goes into its worker's mailbox under this number.
    Mailbox(Arc<Mailbox>, u64),
    /// A task that awaits the number of clients that a message was sent to.
    Once(oneshot::Sender<Outcome>),
    /// A task that awaits the answer to a PUBSUB query.
    Query(oneshot::Sender<Result<EventTold, RouteError>>),
}

/// A subscribe or unsubscribe command that is waiting for leaders to acknowledge it.
struct Ticket {
    /// The number of acknowledgements still outstanding.
    left: usize,
    client: ClientId,
    topics: Vec<Topic>,
    /// True for a subscribe command, whose subscriptions must be activated or undone at the end.
    subscribes: bool,
    /// The first error that a leader returned.
    failed: Option<RouteError>,
    done: oneshot::Sender<Result<(), RouteError>>,
}

/// The part of the hub that its lock protects.
pub struct State {
    pub registry: Registry,
    pub lanes: Lanes<Waiter>,
    tickets: BTreeMap<u64, Ticket>,
    last_ticket: u64,
    /// The id of the last message delivered, for each (publisher, group). Used to drop duplicates.
    last_delivered: BTreeMap<(u64, u64), u64>,
    /// The senders of the streams that are open or being opened, by store.
    pub streams: BTreeMap<StoreId, Arc<SendSignal>>,
    /// The stores to which a stream must be opened.
    pub streams_to_open: BTreeSet<StoreId>,
}

/// A result that is delivered to its waiter after the lock has been released.
pub struct Completion(Waiter, Outcome);

impl Completion {
    pub fn deliver(self) {
        match self {
            Self(Waiter::Mailbox(mailbox, number), outcome) => mailbox.put(number, outcome),
            // The receiver may have been dropped.
            Self(Waiter::Once(done), outcome) => drop(done.send(outcome)),
            Self(Waiter::Query(done), outcome) => drop(done.send(outcome.map(|_| EventTold::default()))),
            Self(Waiter::Ticket(_), _) => {}
        }
    }
}

impl State {
    pub fn new(deadline_ms: u64) -> Self {
        Self {
            registry: Registry::default(),
            lanes: Lanes::new(deadline_ms),
            tickets: BTreeMap::new(),
            last_ticket: 0,
            last_delivered: BTreeMap::new(),
            streams: BTreeMap::new(),
            streams_to_open: BTreeSet::new(),
        }
    }

    /// Queues the changed subscriber counts of one command for the leaders, and creates a ticket that waits
    /// for their acknowledgements.
    pub fn queue_counts(
        &mut self,
        now_ms: u64,
        client: ClientId,
        changed: Vec<(Topic, u64)>,
        subscribes: bool,
    ) -> Acknowledgement {
        let (done, acknowledgement) = oneshot::channel();
        self.last_ticket += 1;
        let number = self.last_ticket;
        let mut left = 0;
        for (topic, count) in &changed {
            left += self.lanes.set_subscribers(now_ms, topic, *count, || Some(Waiter::Ticket(number)));
        }
        let topics = changed.into_iter().map(|(topic, _)| topic).collect();
        let ticket = Ticket { left, client, topics, subscribes, failed: None, done };
        match left {
            0 => self.complete(now_ms, ticket),
            _ => drop(self.tickets.insert(number, ticket)),
        }
        acknowledgement
    }

    /// Takes the effects of the lanes: completes tickets and queries, and adds the other results to
    /// `completions`. Returns the stores to wake, and whether the timer must be recomputed.
    pub fn take_effects(
        &mut self,
        now_ms: u64,
        completions: &mut Vec<Completion>,
    ) -> (BTreeSet<StoreId>, bool) {
        let mut wake = BTreeSet::new();
        let mut reset_timer = false;
        while self.lanes.has_effects() {
            let effects = self.lanes.take_effects();
            wake.extend(effects.wake);
            reset_timer |= effects.reset_timer;
            for (waiter, answer) in effects.answers {
                if let Waiter::Query(done) = waiter {
                    // The receiver may have been dropped.
                    let _ = done.send(Ok(answer));
                }
            }
            for (waiter, outcome) in effects.results {
                match waiter {
                    Waiter::Ticket(number) => self.answered(now_ms, number, outcome),
                    waiter => completions.push(Completion(waiter, outcome)),
                }
            }
        }
        (wake, reset_timer)
    }

    /// Counts one acknowledgement or error for a ticket, and completes the ticket if it was the last.
    fn answered(&mut self, now_ms: u64, number: u64, outcome: Outcome) {
        let Some(ticket) = self.tickets.get_mut(&number) else { return };
        ticket.left -= 1;
        ticket.failed = ticket.failed.take().or(outcome.err());
        if ticket.left == 0
            && let Some(ticket) = self.tickets.remove(&number)
        {
            self.complete(now_ms, ticket);
        }
    }

    /// Activates the subscriptions of a ticket, or undoes them if a leader failed, and notifies the client.
    fn complete(&mut self, now_ms: u64, ticket: Ticket) {
        let Ticket { client, topics, subscribes, failed, done, .. } = ticket;
        for topic in topics.iter().filter(|_| subscribes) {
            match failed {
                None => self.registry.activate(client, topic),
                Some(_) => {
                    if let Some(left) = self.registry.remove(client, topic) {
                        self.lanes.set_subscribers(now_ms, topic, left, || None);
                    }
                }
            }
        }
        // The client may have disconnected.
        let _ = done.send(failed.map_or(Ok(()), Err));
    }

    /// Delivers a message to the local subscribers unless it is a duplicate. Returns the number of clients
    /// that were closed for exceeding their output limit.
    pub fn deliver(&mut self, message: EventMessage, limits: OutputLimits, now_ms: u64) -> u64 {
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
        if self.last_delivered.len() >= PUBLISHERS_MAX && !self.last_delivered.contains_key(&from) {
            self.last_delivered.clear();
        }
        let last = self.last_delivered.entry(from).or_insert(0);
        let is_new = message.id > *last;
        *last = (*last).max(message.id);
        is_new
    }
}
