//! A lane: the ordered queue of subscription changes, messages and queries for the leader of one group.
//!
//! Invariants: `queue[..sent]` is in flight to the presumed leader in the current attempt, and the rest is
//! unsent. Replies arrive in queue order. The ids of messages ascend along the queue. `held` contains the
//! subscriptions that a leader has acknowledged; they are sent to a new leader before anything else.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proto::v1::{EventItem, EventQuestion, event_item};
use smallvec::SmallVec;
use topology::{GroupId, Slot, StoreId, slot_of};

use super::topic::Topic;
use crate::backend::{RoutedGroup, replica_after};

/// The base of the delay between attempts to find the leader, in milliseconds. It doubles up to
/// `PAUSE_MAX_MS`.
const PAUSE_MIN_MS: u64 = 10;
const PAUSE_MAX_MS: u64 = 200;

/// The request that an item makes of a group's leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Sets the number of this process's clients that subscribe to the topic.
    Subscribers(u64),
    Publish(Bytes),
    /// Queries the subscriptions in the group that serves this slot.
    Tell(Slot, EventQuestion),
}

/// One request in a lane: a subscription change, a message or a query.
#[derive(Debug)]
pub struct Item<W> {
    pub id: u64,
    pub topic: Topic,
    pub action: Action,
    /// The receiver of the item's result, if any is still waiting.
    pub waiter: Option<W>,
    /// The time, in milliseconds, at which the waiter gets a timeout error.
    pub deadline_ms: u64,
    /// True if the item is dropped instead of resent when the lane restarts, as for one that restores a
    /// subscription at a new leader.
    pub restores: bool,
    /// True if the item was in flight when an attempt ended without a reply, so that it may have been
    /// executed.
    pub in_doubt: bool,
}

impl<W> Item<W> {
    /// Creates an item. Its id and deadline are assigned when it is queued.
    pub fn new(topic: Topic, action: Action, waiter: Option<W>) -> Self {
        Self { id: 0, topic, action, waiter, deadline_ms: u64::MAX, restores: false, in_doubt: false }
    }

    pub fn is_message(&self) -> bool {
        matches!(self.action, Action::Publish(_))
    }

    /// Returns true if the item changes a subscriber count. Such an item must be sent even if it has no
    /// waiter.
    pub fn is_subscription(&self) -> bool {
        matches!(self.action, Action::Subscribers(_))
    }

    /// Returns the slot whose leader must receive this message or query.
    pub fn slot(&self) -> Slot {
        match self.action {
            Action::Tell(slot, _) => slot,
            Action::Publish(_) | Action::Subscribers(_) => slot_of(&self.topic.name),
        }
    }

    /// Returns true if the item sets a subscriber count above zero.
    pub fn begins(&self) -> bool {
        matches!(self.action, Action::Subscribers(1..))
    }

    /// Returns the approximate memory use of the item, in bytes.
    pub fn weight(&self) -> usize {
        let content = match &self.action {
            Action::Publish(payload) => payload.len(),
            Action::Tell(_, question) => question.from.len(),
            Action::Subscribers(_) => 0,
        };
        size_of::<Self>() + self.topic.name.len() + content
    }

    fn to_proto(&self, group: GroupId, attempt: u64) -> EventItem {
        let action = match &self.action {
            Action::Subscribers(count) => event_item::Action::Subscribers(*count),
            Action::Publish(payload) => event_item::Action::Payload(payload.clone()),
            Action::Tell(_, question) => event_item::Action::Question(question.clone()),
        };
        EventItem {
            id: self.id,
            group: group.0,
            attempt,
            kind: self.topic.kind.to_proto().into(),
            name: self.topic.name.clone(),
            action: Some(action),
        }
    }
}

/// The store to try next after an attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// This store, which a refusal or meta named as the leader.
    Store(StoreId),
    /// The next replica, because the leader is unknown.
    Another,
    /// The same store: it is the leader, but does not serve the slot yet.
    Same,
}

/// The ordered queue of requests for one group's leader, with the state of sending and resending them.
#[derive(Debug)]
pub struct Lane<W> {
    group: GroupId,
    pub replicas: SmallVec<[StoreId; 4]>,
    /// The store that is presumed to lead the group.
    pub target: Option<StoreId>,
    attempt: u64,
    /// The number of failed attempts since the last accepted item.
    failures: u32,
    /// The end of the backoff delay, in milliseconds; nothing is sent before it.
    pub not_before_ms: u64,
    /// The subscriber count that was last queued for each topic.
    pub known: BTreeMap<Topic, u64>,
    held: BTreeMap<Topic, u64>,
    pub queue: VecDeque<Item<W>>,
    sent: usize,
}

impl<W> Lane<W> {
    pub fn new(group: &RoutedGroup, leader: Option<StoreId>) -> Self {
        let leader = leader.filter(|store| group.replicas.contains(store));
        Self {
            group: group.id,
            replicas: group.replicas.clone(),
            target: leader.or(group.replicas.first().copied()),
            attempt: 1,
            failures: 0,
            not_before_ms: 0,
            known: BTreeMap::new(),
            held: BTreeMap::new(),
            queue: VecDeque::new(),
            sent: 0,
        }
    }

    pub fn push(&mut self, item: Item<W>) {
        if let Action::Subscribers(count) = item.action {
            match count {
                0 => self.known.remove(&item.topic),
                _ => self.known.insert(item.topic.clone(), count),
            };
        }
        self.queue.push_back(item);
    }

    /// Returns the approximate memory use of all queued items, in bytes.
    pub fn weight(&self) -> usize {
        self.queue.iter().map(Item::weight).sum()
    }

    /// Returns true if there are unsent items and no backoff delay holds them back.
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.sent < self.queue.len() && now_ms >= self.not_before_ms
    }

    pub fn has_unsent(&self) -> bool {
        self.sent < self.queue.len()
    }

    /// Appends about `bytes` bytes of unsent items to `out` and marks them as in flight. Returns their
    /// weight.
    pub fn collect(&mut self, bytes: usize, out: &mut Vec<EventItem>) -> usize {
        let mut taken = 0;
        while taken < bytes
            && let Some(item) = self.queue.get(self.sent)
        {
            taken += item.weight();
            out.push(item.to_proto(self.group, self.attempt));
            self.sent += 1;
        }
        taken
    }

    /// Returns true if a reply with this id and attempt number belongs to the oldest item in flight.
    pub fn expects(&self, id: u64, attempt: u64) -> bool {
        attempt == self.attempt && self.sent > 0 && self.queue.front().is_some_and(|item| item.id == id)
    }

    /// Removes and returns the oldest item, which has been answered. `taken` is true if the leader executed
    /// it.
    pub fn answered(&mut self, taken: bool) -> Option<Item<W>> {
        let item = self.queue.pop_front()?;
        self.sent = self.sent.saturating_sub(1);
        self.failures = 0;
        if let (Action::Subscribers(count), true) = (&item.action, taken) {
            match count {
                0 => self.held.remove(&item.topic),
                count => self.held.insert(item.topic.clone(), *count),
            };
        }
        Some(item)
    }

    /// Marks all items in flight as unsent and not executed: after refusing one item, a leader refuses the
    /// rest of that attempt.
    pub fn refused(&mut self) {
        self.sent = 0;
    }

    /// Marks all items in flight as unsent and possibly executed, because their replies will not arrive.
    pub fn lose(&mut self) {
        self.queue.iter_mut().take(self.sent).for_each(|item| item.in_doubt = true);
        self.sent = 0;
    }

    /// Starts a new attempt, which restores the acknowledged subscriptions and then resends all unanswered
    /// items in order. Messages and queries without a waiter are dropped.
    pub fn restart(&mut self, now_ms: u64, next: Next, next_id: &mut u64) {
        self.lose();
        self.attempt += 1;
        self.failures += 1;
        self.queue.retain(|item| !item.restores && (item.waiter.is_some() || item.is_subscription()));
        for (topic, &count) in self.held.iter().rev() {
            *next_id += 1;
            let item = Item::new(topic.clone(), Action::Subscribers(count), None);
            self.queue.push_front(Item { id: *next_id, restores: true, ..item });
        }
        let hinted = match next {
            Next::Store(store) => Some(store).filter(|store| self.replicas.contains(store)),
            Next::Another | Next::Same => None,
        };
        if next != Next::Same {
            self.target = hinted.or_else(|| replica_after(&self.replicas, self.target));
        }
        let is_sure = hinted.is_some() && self.failures == 1;
        let pause_ms = (PAUSE_MIN_MS << self.failures.min(10)).min(PAUSE_MAX_MS);
        self.not_before_ms = if is_sure { 0 } else { now_ms + pause_ms };
    }

    /// Removes the waiters whose deadline has passed, and drops unsent messages and queries without a waiter.
    /// Returns the waiters, each with a flag that is true if its message may have been delivered, and the
    /// bytes dropped.
    pub fn expire(&mut self, now_ms: u64) -> (Vec<(W, bool)>, usize) {
        let mut expired = Vec::new();
        for (at, item) in self.queue.iter_mut().enumerate() {
            if item.deadline_ms > now_ms {
                if item.restores || item.waiter.is_none() {
                    continue;
                }
                break;
            }
            let may_be_out = item.is_message() && (at < self.sent || item.in_doubt);
            expired.extend(item.waiter.take().map(|waiter| (waiter, may_be_out)));
        }
        if expired.is_empty() {
            return (expired, 0);
        }
        let (mut at, sent, mut dropped) = (0, self.sent, 0);
        self.queue.retain(|item| {
            let is_over = at >= sent && !item.is_subscription() && item.waiter.is_none();
            dropped += if is_over { item.weight() } else { 0 };
            at += 1;
            !is_over
        });
        (expired, dropped)
    }

    /// Removes and returns the unsent items for which `is_elsewhere` returns true.
    pub fn extract(&mut self, is_elsewhere: impl Fn(&Item<W>) -> bool) -> Vec<Item<W>> {
        let mut extracted = Vec::new();
        let mut at = self.sent;
        while at < self.queue.len() {
            match is_elsewhere(&self.queue[at]) {
                true => extracted.extend(self.queue.remove(at)),
                false => at += 1,
            }
        }
        extracted
    }

    /// Removes the subscription to a topic that has moved to another group. Returns the waiters of its
    /// pending changes, and the bytes dropped.
    pub fn forget(&mut self, topic: &Topic) -> (Vec<W>, usize) {
        self.held.remove(topic);
        self.known.remove(topic);
        let (mut waiters, mut dropped, mut at) = (Vec::new(), 0, 0);
        let sent = self.sent;
        self.queue.retain_mut(|item| {
            let concerned = item.is_subscription() && item.topic == *topic;
            let is_dropped = concerned && at >= sent;
            if concerned {
                waiters.extend(item.waiter.take());
                // An item in flight stays queued for its reply, but must not be resent.
                item.restores = true;
            }
            dropped += if is_dropped { item.weight() } else { 0 };
            at += 1;
            !is_dropped
        });
        (waiters, dropped)
    }

    /// Returns the deadline of the first item that has a waiter, in milliseconds.
    pub fn first_deadline_ms(&self) -> Option<u64> {
        self.queue.iter().find(|item| item.waiter.is_some()).map(|item| item.deadline_ms)
    }
}
