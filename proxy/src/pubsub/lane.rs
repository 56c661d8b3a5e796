//! A lane: the ordered queue of subscription changes, messages and queries for the leader of one group.
//!
//! Invariants: the items in flight are a prefix of the window, and their replies arrive in that order. The
//! ids of messages ascend along the window. The subscriptions that a leader has acknowledged are sent to a
//! new leader before anything else.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::v1::{EventItem, EventQuestion, Ordinal, event_item};
use topology::{GroupId, Slot, StoreId, slot_of};

use super::topic::Topic;
use crate::{
    routing::{RouteError, RoutedGroup},
    transport::{DelayRange, LeaderTracker, Pending, Window},
};

/// The delays between attempts to find the leader.
const RETRY_DELAYS: DelayRange = DelayRange { first_ms: 20, max_ms: 200 };

/// The result of an item. For a published message, the number is how many clients it was sent to.
pub type Outcome = Result<u64, RouteError>;

/// The request that an item makes of a group's leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Sets the number of this process's clients that subscribe to the topic.
    Subscribers(u64),
    Publish(Bytes),
    /// Queries the subscriptions in the group that serves this slot.
    Query(Slot, EventQuestion),
}

/// One request in a lane: a subscription change, a message or a query.
#[derive(Debug)]
pub struct Item<W> {
    pub id: u64,
    pub topic: Topic,
    pub action: Action,
    /// The ordinal of a message from a script or transaction.
    pub ordinal: Option<Ordinal>,
    /// The receiver of the item's result, if any is still waiting.
    pub waiter: Option<W>,
    /// The time, in milliseconds, at which the waiter gets a timeout error.
    pub deadline_ms: u64,
    /// True if the item is dropped instead of resent when the lane restarts, as for one that restores a
    /// subscription at a new leader.
    pub drop_on_restart: bool,
}

impl<W> Item<W> {
    /// Creates an item. Its id and deadline are assigned when it is queued.
    pub fn new(topic: Topic, action: Action, waiter: Option<W>) -> Self {
        Self { id: 0, topic, action, ordinal: None, waiter, deadline_ms: u64::MAX, drop_on_restart: false }
    }

    pub fn is_message(&self) -> bool {
        matches!(self.action, Action::Publish(_))
    }

    /// Returns true if the item changes a subscriber count. Such an item must be sent even if it has no
    /// waiter.
    pub fn is_subscription(&self) -> bool {
        matches!(self.action, Action::Subscribers(_))
    }

    /// Returns true if the item is a message or query whose waiter has timed out, so that it need not be
    /// sent.
    fn is_abandoned(&self) -> bool {
        !self.is_subscription() && self.waiter.is_none()
    }

    /// Returns the slot whose leader must receive this message or query.
    pub fn slot(&self) -> Slot {
        match self.action {
            Action::Query(slot, _) => slot,
            Action::Publish(_) | Action::Subscribers(_) => slot_of(&self.topic.name),
        }
    }

    /// Returns true if the item sets a subscriber count above zero.
    pub fn has_subscribers(&self) -> bool {
        matches!(self.action, Action::Subscribers(1..))
    }

    /// Returns the approximate memory use of the item, in bytes.
    pub fn weight(&self) -> usize {
        let content = match &self.action {
            Action::Publish(payload) => payload.len(),
            Action::Query(_, question) => question.from.len(),
            Action::Subscribers(_) => 0,
        };
        size_of::<Self>() + self.topic.name.len() + content
    }

    fn to_proto(&self, group: GroupId, attempt: u64) -> EventItem {
        let action = match &self.action {
            Action::Subscribers(count) => event_item::Action::Subscribers(*count),
            Action::Publish(payload) => event_item::Action::Payload(payload.clone()),
            Action::Query(_, question) => event_item::Action::Question(question.clone()),
        };
        EventItem {
            is_renewal: self.has_subscribers() && self.waiter.is_none(),
            id: self.id,
            group: group.0,
            attempt,
            kind: self.topic.kind.into(),
            name: self.topic.name.clone(),
            action: Some(action),
            ordinal: self.ordinal,
        }
    }
}

/// The store to try next after an attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// Try the store that a refusal or meta named as the leader, or else the next replica.
    Redirect(Option<StoreId>),
    /// Try the same store again: it is the leader, but does not serve the slot yet.
    SameStore,
}

/// The ordered queue of requests for one group's leader, with the state of sending and resending them.
#[derive(Debug)]
pub struct Lane<W> {
    group: GroupId,
    pub leader: LeaderTracker,
    pub window: Window<Item<W>>,
    /// The number of the current attempt. After refusing one item, a leader refuses the rest of that attempt, and all with
    /// lower numbers. So the numbers ascend over all lanes that the group has had.
    attempt: u64,
    /// The subscriber count that was last queued for each topic.
    pub queued_counts: BTreeMap<Topic, u64>,
    /// The subscriber count that a leader last acknowledged for each topic.
    acknowledged_counts: BTreeMap<Topic, u64>,
    /// The deadline that the last awaited answer has given all items.
    pub renewed_deadline_ms: u64,
}

impl<W> Lane<W> {
    /// Creates a lane that first sends to `reported_leader` if that is a replica, else to the first replica.
    pub fn new(group: &RoutedGroup, reported_leader: Option<StoreId>, attempt: u64) -> Self {
        let mut leader = LeaderTracker::new(RETRY_DELAYS);
        leader.set_replicas(&group.replicas);
        leader.redirect(reported_leader.filter(|store| group.replicas.contains(store)));
        Self {
            group: group.id,
            leader,
            window: Window::default(),
            renewed_deadline_ms: 0,
            attempt,
            queued_counts: BTreeMap::new(),
            acknowledged_counts: BTreeMap::new(),
        }
    }

    pub fn push(&mut self, item: Pending<Item<W>>) {
        if let Action::Subscribers(count) = item.action {
            set_count(&mut self.queued_counts, &item.topic, count);
        }
        self.window.push_back(item);
    }

    /// Returns the approximate memory use of all queued items, in bytes.
    pub fn weight(&self) -> usize {
        self.window.iter().map(|item| item.weight()).sum()
    }

    /// Returns the store to send to, if there are unsent items and no backoff delay holds them back.
    pub fn ready_target(&self, now_ms: u64) -> Option<StoreId> {
        self.leader.target().filter(|_| self.window.has_unsent() && !self.leader.is_backing_off(now_ms))
    }

    /// Appends about `bytes` bytes of unsent items to `out` and marks them as in flight. Returns their
    /// weight.
    pub fn collect(&mut self, bytes: usize, out: &mut Vec<EventItem>) -> usize {
        let mut taken = 0;
        while taken < bytes && self.window.has_unsent() {
            let item = self.window.mark_sent(self.window.in_flight());
            taken += item.weight();
            out.push(item.to_proto(self.group, self.attempt));
        }
        taken
    }

    /// Returns true if a reply with this id and attempt number belongs to the oldest item in flight.
    pub fn expects(&self, id: u64, attempt: u64) -> bool {
        attempt == self.attempt && self.window.in_flight() > 0 && self.window[0].id == id
    }

    /// Removes and returns the oldest item, which has been answered. `executed` is false if the leader was
    /// overloaded.
    pub fn answered(&mut self, executed: bool) -> Option<Item<W>> {
        let item = self.window.remove(0)?.into_message();
        self.leader.succeeded();
        if let (Action::Subscribers(count), true) = (&item.action, executed && !item.drop_on_restart) {
            set_count(&mut self.acknowledged_counts, &item.topic, *count);
        }
        Some(item)
    }

    /// Starts a new attempt, which restores the acknowledged subscriptions and then resends all unanswered
    /// items in order. Messages and queries without a waiter are dropped.
    pub fn restart(&mut self, now_ms: u64, retry: Retry, last_id: &mut u64) {
        self.window.mark_all_lost();
        self.window.drop_unsent(|item| item.drop_on_restart || item.is_abandoned(), Item::weight);
        *last_id += 1;
        self.attempt = *last_id;
        for (topic, &count) in self.acknowledged_counts.iter().rev() {
            *last_id += 1;
            let item = Item::new(topic.clone(), Action::Subscribers(count), None);
            self.window.push_front(Item { id: *last_id, drop_on_restart: true, ..item });
        }
        self.leader.failed(now_ms, None);
        if let Retry::Redirect(hint) = retry {
            self.leader.redirect(hint.filter(|&store| self.leader.is_replica(store)));
        }
    }

    /// Adds an error to `results` for each waiter whose deadline has passed, and drops unsent messages and
    /// queries without a waiter. Returns the bytes dropped.
    pub fn expire(&mut self, now_ms: u64, results: &mut Vec<(W, Outcome)>) -> usize {
        let before = results.len();
        for item in self.window.iter_mut() {
            if item.deadline_ms.max(self.renewed_deadline_ms) > now_ms {
                if item.drop_on_restart || item.waiter.is_none() {
                    continue;
                }
                break;
            }
            let may_be_delivered = item.is_message() && item.may_have_arrived();
            let error = if may_be_delivered { RouteError::Unknown } else { RouteError::Timeout };
            results.extend(item.waiter.take().map(|waiter| (waiter, Err(error))));
        }
        if results.len() == before { 0 } else { self.window.drop_unsent(Item::is_abandoned, Item::weight) }
    }

    /// Removes and returns the unsent items for which `has_moved` returns true.
    pub fn extract(&mut self, has_moved: impl Fn(&Item<W>) -> bool) -> Vec<Pending<Item<W>>> {
        let mut extracted = Vec::new();
        let mut at = self.window.in_flight();
        while at < self.window.len() {
            match has_moved(&self.window[at]) {
                true => extracted.extend(self.window.remove(at)),
                false => at += 1,
            }
        }
        extracted
    }

    /// Returns the topics for which the lane may yet send a subscriber, also if their last one has already left.
    pub fn subscribed_topics(&self) -> BTreeSet<Topic> {
        let pending = self.window.iter().filter(|item| item.has_subscribers()).map(|item| &item.topic);
        pending.chain(self.acknowledged_counts.keys()).chain(self.queued_counts.keys()).cloned().collect()
    }

    /// Removes the subscription to a topic that has moved to another group. Returns the waiters of its
    /// pending changes, and the bytes dropped.
    pub fn forget(&mut self, topic: &Topic) -> (Vec<W>, usize) {
        self.acknowledged_counts.remove(topic);
        self.queued_counts.remove(topic);
        let is_for_topic = |item: &Item<W>| item.is_subscription() && item.topic == *topic;
        let mut waiters = Vec::new();
        for item in self.window.iter_mut().filter(|item| is_for_topic(item)) {
            waiters.extend(item.waiter.take());
            // An item in flight stays queued for its reply, but must not be resent.
            item.drop_on_restart = true;
        }
        (waiters, self.window.drop_unsent(is_for_topic, Item::weight))
    }

    /// Returns the time in milliseconds at which the backoff delay of unsent items ends or the first waiter
    /// times out, whichever comes first.
    pub fn next_timer_ms(&self, now_ms: u64) -> Option<u64> {
        let is_delayed = self.window.has_unsent() && self.leader.is_backing_off(now_ms);
        let deadline_ms = self
            .window
            .iter()
            .find(|item| item.waiter.is_some())
            .map(|item| item.deadline_ms.max(self.renewed_deadline_ms));
        is_delayed.then(|| self.leader.not_before_ms()).into_iter().chain(deadline_ms).min()
    }
}

/// Stores a topic's subscriber count in `counts`, or removes the topic if the count is 0.
pub fn set_count(counts: &mut BTreeMap<Topic, u64>, topic: &Topic, count: u64) {
    match count {
        0 => counts.remove(topic),
        _ => counts.insert(topic.clone(), count),
    };
}
