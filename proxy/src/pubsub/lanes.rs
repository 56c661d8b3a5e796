//! Routes subscription changes, messages and queries to the lanes of all groups. This module is pure: it has
//! no I/O and no clock.
//!
//! A topic belongs to the lane of the group that serves its slot. A topic that can match messages from any
//! group, such as a pattern, belongs to every lane. When the topology changes, topics and unsent items move
//! to their new lanes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use daemon::memory::{Holder, Purpose, Quota};
use proto::v1::{EventAnswer, EventItem, EventQuestion, EventTold, LeaderHint, Ordinal, Refusal};
use topology::{GroupId, Slot, StoreId, slot_of};

use super::{
    lane::{Action, Item, Lane, Outcome, Retry, set_count},
    topic::{Kind, Topic},
};
use crate::{
    routing::{Relation, RouteError, RoutedGroup, Routes},
    transport::{Contact, Pending, hinted_leader},
};

/// The maximum number of bytes queued in all lanes together. Once they are full, new messages and subscriptions are
/// refused.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The approximate maximum size of one request message on an event stream, in bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// The longest interval between two checks of deadlines, in milliseconds.
const TICK_MS: u64 = 100;

/// The actions that the caller must carry out after an event in the lanes.
#[derive(Debug)]
pub struct Effects<W> {
    /// The stores for which items are ready to be sent.
    pub wake: BTreeSet<StoreId>,
    /// The results of subscription changes and messages, and the errors of queries, each with its waiter.
    pub results: Vec<(W, Outcome)>,
    /// The answers to queries, each with its waiter.
    pub answers: Vec<(W, EventTold)>,
    /// True if `tick` is due earlier than `next_delay_ms` last said.
    pub reset_timer: bool,
}

impl<W> Default for Effects<W> {
    fn default() -> Self {
        Self { wake: BTreeSet::new(), results: Vec::new(), answers: Vec::new(), reset_timer: false }
    }
}

/// The lanes of all groups, and the routing of items to them. `W` identifies the receiver of an item's
/// result.
pub struct Lanes<W> {
    routes: Arc<Routes>,
    leaders: BTreeMap<GroupId, LeaderHint>,
    lanes: BTreeMap<GroupId, Lane<W>>,
    /// The last known contact with each group.
    contacts: BTreeMap<GroupId, Contact>,
    /// The number of local subscribers of every topic that has any.
    topics: BTreeMap<Topic, u64>,
    last_id: u64,
    /// The total weight of the items in all lanes.
    memory: Holder,
    deadline_ms: u64,
    effects: Effects<W>,
    /// True if the timer is running, so that `tick` will be called without a further request.
    is_timer_running: bool,
}

impl<W> Lanes<W> {
    pub fn new(deadline_ms: u64) -> Self {
        Self {
            routes: Arc::new(Routes::empty()),
            leaders: BTreeMap::new(),
            lanes: BTreeMap::new(),
            contacts: BTreeMap::new(),
            topics: BTreeMap::new(),
            last_id: 0,
            memory: Quota::default().holder(Purpose::Publishing, QUEUED_BYTES_MAX),
            deadline_ms,
            effects: Effects::default(),
            is_timer_running: false,
        }
    }

    /// Counts the lanes in the quota of their process.
    pub fn count_in(&mut self, quota: &Quota) {
        let earlier =
            std::mem::replace(&mut self.memory, quota.holder(Purpose::Publishing, QUEUED_BYTES_MAX));
        self.memory.set(earlier.bytes());
    }

    pub fn has_effects(&self) -> bool {
        let Effects { wake, results, answers, reset_timer } = &self.effects;
        *reset_timer || !(wake.is_empty() && results.is_empty() && answers.is_empty())
    }

    pub fn take_effects(&mut self) -> Effects<W> {
        std::mem::take(&mut self.effects)
    }

    /// Checks that new subscriptions to `topics` can be queued: their slots are served, the proxy is not cut off
    /// and the lanes are not full. Unsubscribing needs no such check, because there is at most one for each
    /// subscription.
    pub fn check_subscribable(&self, topics: &[Topic]) -> Result<(), RouteError> {
        for topic in topics {
            if self.groups_of(topic)?.into_iter().any(|group| self.is_cut_off(group)) {
                return Err(RouteError::CUT_OFF);
            }
        }
        if self.is_full() { Err(RouteError::Overloaded) } else { Ok(()) }
    }

    fn is_cut_off(&self, group: GroupId) -> bool {
        matches!(self.contacts.get(&group), Some(Contact::CutOff { .. }))
    }

    fn is_full(&self) -> bool {
        self.memory.is_full()
    }

    /// Returns the groups whose leaders must know the topic's subscribers, or an error if its slot is not
    /// served.
    fn groups_of(&self, topic: &Topic) -> Result<Vec<GroupId>, RouteError> {
        if !self.routes.is_known() {
            return Err(RouteError::NO_CLUSTER);
        }
        match topic.slot() {
            Some(slot) => Some(self.routes.groups_with_channels(slot))
                .filter(|groups| !groups.is_empty())
                .ok_or(RouteError::SLOT_NOT_SERVED),
            None => Ok(self.routes.active().map(|group| group.id).collect()),
        }
    }

    /// Queues the new subscriber count of a topic for every leader that must know it. Calls `waiter` once for
    /// each of these leaders that is within reach, and returns their number.
    pub fn set_subscribers(
        &mut self,
        now_ms: u64,
        topic: &Topic,
        count: u64,
        waiter: impl Fn() -> Option<W>,
    ) -> usize {
        set_count(&mut self.topics, topic, count);
        let groups = self.groups_of(topic).unwrap_or_default();
        let mut awaited = 0;
        for group in groups {
            let is_awaited = !self.is_cut_off(group);
            awaited += usize::from(is_awaited);
            let waiter = if is_awaited { waiter() } else { None };
            self.enqueue(now_ms, group, topic.clone(), Action::Subscribers(count), waiter);
        }
        awaited
    }

    /// Queues a message for the leader of its channel. The result appears later in the effects.
    pub fn publish(
        &mut self,
        now_ms: u64,
        topic: Topic,
        payload: Bytes,
        ordinal: Option<Ordinal>,
        waiter: W,
    ) {
        let item = Item { ordinal, ..Item::new(topic, Action::Publish(payload), Some(waiter)) };
        self.route(now_ms, Pending::new(item));
    }

    /// Queues a query for the leader of the group that serves `slot`. The answer appears later in the
    /// effects.
    pub fn query(&mut self, now_ms: u64, slot: Slot, topic: Topic, question: EventQuestion, waiter: W) {
        self.route(now_ms, Pending::new(Item::new(topic, Action::Query(slot, question), Some(waiter))));
    }

    /// Returns one slot of each group that serves slots.
    pub fn one_slot_per_group(&self) -> Result<Vec<Slot>, RouteError> {
        if !self.routes.is_known() {
            return Err(RouteError::NO_CLUSTER);
        }
        let groups = self.routes.state.groups.values();
        Ok(groups.filter_map(|group| group.slots.iter().next()).collect())
    }

    /// Queues a message or a query for the group that currently serves its slot, or fails it.
    fn route(&mut self, now_ms: u64, mut message: Pending<Item<W>>) {
        let group = self.routes.group_of(message.slot());
        let error = match group {
            _ if !self.routes.is_known() => RouteError::NO_CLUSTER,
            None => RouteError::SLOT_NOT_SERVED,
            Some(group) if self.is_cut_off(group) => RouteError::CUT_OFF,
            Some(_) if self.is_full() => RouteError::Overloaded,
            Some(group) => return self.push(now_ms, group, message),
        };
        let error = if message.is_in_doubt() && message.is_message() { RouteError::Unknown } else { error };
        self.effects.results.extend(message.waiter.take().map(|waiter| (waiter, Err(error))));
    }

    fn enqueue(&mut self, now_ms: u64, group: GroupId, topic: Topic, action: Action, waiter: Option<W>) {
        self.push(now_ms, group, Pending::new(Item::new(topic, action, waiter)));
    }

    fn push(&mut self, now_ms: u64, group: GroupId, mut item: Pending<Item<W>>) {
        self.last_id += 1;
        item.id = self.last_id;
        item.deadline_ms = now_ms + self.deadline_ms;
        if !self.lanes.contains_key(&group) {
            let Some(routed) = self.routes.group(group) else { return };
            let leader = match self.contacts.get(&group) {
                Some(Contact::Led { leader, .. }) => Some(*leader),
                _ => self.leaders.get(&group).map(|hint| StoreId(hint.store_id)),
            };
            self.lanes.insert(group, Lane::new(routed, leader, self.last_id));
        }
        let Some(lane) = self.lanes.get_mut(&group) else { return };
        self.memory.grow(item.weight());
        lane.push(item);
        self.effects.wake.extend(lane.ready_target(now_ms));
        self.effects.reset_timer |= !self.is_timer_running;
        self.is_timer_running = true;
    }

    /// Returns the items to send to `store` now, and marks them as in flight.
    pub fn collect(&mut self, now_ms: u64, store: StoreId) -> Vec<EventItem> {
        let mut items = Vec::new();
        let mut room = MESSAGE_BYTES;
        for lane in self.lanes.values_mut() {
            if lane.ready_target(now_ms) == Some(store) {
                room = room.saturating_sub(lane.collect(room, &mut items));
            }
        }
        items
    }

    pub fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// Returns true if the key's slot is announced for another cluster node than this proxy or its master.
    pub fn is_elsewhere(&self, key: &[u8]) -> bool {
        let master = self.routes.announced().master(slot_of(key));
        master.is_some_and(|(relation, _)| matches!(relation, Relation::Other | Relation::Unmet))
    }

    /// Handles a leader's reply to one item. If the item (re)established a key prefix subscription without a
    /// waiter, returns that prefix, because earlier changes of its keys may have been missed.
    pub fn answered(&mut self, now_ms: u64, store: StoreId, answer: &EventAnswer) -> Option<Topic> {
        let group = GroupId(answer.group);
        let lane = self.lanes.get_mut(&group)?;
        if lane.leader.target() != Some(store) || !lane.expects(answer.id, answer.attempt) {
            return None;
        }
        let retry = match answer.refusal() {
            Refusal::None | Refusal::Overloaded => {
                let executed = answer.refusal() == Refusal::None;
                let item = lane.answered(executed)?;
                if item.waiter.is_some() {
                    lane.renewed_deadline_ms = now_ms + self.deadline_ms;
                }
                self.memory.set(self.memory.bytes().saturating_sub(item.weight()));
                let is_renewed = executed && item.waiter.is_none() && item.has_subscribers();
                if let (true, Action::Query(..)) = (executed, &item.action) {
                    self.effects
                        .answers
                        .extend(item.waiter.map(|waiter| (waiter, answer.told.clone().unwrap_or_default())));
                    return None;
                }
                let outcome = if executed { Ok(answer.receivers) } else { Err(RouteError::Overloaded) };
                self.effects.results.extend(item.waiter.map(|waiter| (waiter, outcome)));
                return (is_renewed && item.topic.kind == Kind::Prefix).then_some(item.topic);
            }
            Refusal::WrongGroup => Retry::SameStore,
            _ => Retry::Redirect(hinted_leader(answer.leader_hint)),
        };
        lane.window.mark_all_refused();
        self.restart(now_ms, group, retry);
        if retry == Retry::SameStore {
            self.move_messages(now_ms);
        }
        None
    }

    /// Handles a store's notice that it no longer leads `group` and has dropped its subscriptions.
    pub fn group_closed(&mut self, now_ms: u64, store: StoreId, group: GroupId) {
        if self.lanes.get(&group).is_some_and(|lane| lane.leader.target() == Some(store)) {
            self.restart(now_ms, group, Retry::Redirect(None));
        }
    }

    /// Restarts every lane that was sending to `store`, because the stream to it has ended.
    pub fn disconnected(&mut self, now_ms: u64, store: StoreId) {
        let is_target = |(_, lane): &(&GroupId, &Lane<W>)| lane.leader.target() == Some(store);
        let groups: Vec<GroupId> = self.lanes.iter().filter(is_target).map(|(group, _)| *group).collect();
        for group in groups {
            self.restart(now_ms, group, Retry::Redirect(None));
        }
    }

    fn restart(&mut self, now_ms: u64, group: GroupId, retry: Retry) {
        let Some(lane) = self.lanes.get_mut(&group) else { return };
        let before = lane.weight();
        lane.restart(now_ms, retry, &mut self.last_id);
        self.memory.set((self.memory.bytes() + lane.weight()).saturating_sub(before));
        self.effects.wake.extend(lane.ready_target(now_ms));
        self.effects.reset_timer = true;
        self.is_timer_running = true;
    }

    /// Applies the leader hints that meta sent.
    pub fn leaders_reported(&mut self, now_ms: u64, hints: &[LeaderHint]) {
        for hint in hints {
            let group = GroupId(hint.group);
            let store = StoreId(hint.store_id);
            if self.leaders.get(&group).is_some_and(|known| known.term >= hint.term) {
                continue;
            }
            self.leaders.insert(group, *hint);
            let is_new_leader =
                |lane: &Lane<W>| lane.leader.target() != Some(store) && lane.leader.is_replica(store);
            if self.lanes.get(&group).is_some_and(is_new_leader) {
                self.restart(now_ms, group, Retry::Redirect(Some(store)));
            }
        }
    }

    /// Records the process's contact with `group`, and moves its lane to the leader that has answered a probe.
    pub fn contact_changed(&mut self, now_ms: u64, group: GroupId, contact: &Contact) {
        self.contacts.insert(group, contact.clone());
        let (&Contact::Led { leader, .. }, Some(lane)) = (contact, self.lanes.get(&group)) else { return };
        if !lane.leader.is_replica(leader) {
            return;
        }
        if lane.leader.target() != Some(leader) {
            self.restart(now_ms, group, Retry::Redirect(Some(leader)));
        }
        if let Some(lane) = self.lanes.get_mut(&group) {
            lane.leader.switch_to(leader);
            self.effects.wake.extend(lane.ready_target(now_ms));
        }
    }

    /// Switches to a new routing table, and moves topics and unsent items to their new lanes.
    pub fn routes_changed(&mut self, now_ms: u64, routes: Arc<Routes>) {
        if routes.version == self.routes.version {
            return;
        }
        let moved = !self.routes.moved_slots(&routes).is_empty()
            || !self.routes.state.moves.started().eq(routes.state.moves.started());
        self.routes = routes;
        let mut changed = moved;
        let serving: BTreeMap<GroupId, RoutedGroup> =
            self.routes.active().map(|g| (g.id, g.clone())).collect();
        changed |= !serving.keys().all(|group| self.lanes.contains_key(group));
        let known: Vec<GroupId> = self.lanes.keys().copied().collect();
        for group in known {
            match serving.get(&group) {
                Some(routed) => self.update_replicas(now_ms, routed),
                None => {
                    changed = true;
                    self.remove_lane(now_ms, group);
                }
            }
        }
        if changed {
            self.move_topics(now_ms);
            self.move_messages(now_ms);
        }
    }

    /// Updates the replicas of a lane, and restarts it if its target is no longer one of them.
    fn update_replicas(&mut self, now_ms: u64, routed: &RoutedGroup) {
        let Some(lane) = self.lanes.get_mut(&routed.id) else { return };
        lane.leader.set_replicas(&routed.replicas);
        if !lane.leader.targets_replica() {
            self.restart(now_ms, routed.id, Retry::Redirect(None));
        }
    }

    /// Removes the lane of a group that no longer serves any slot, and reroutes the items that have a waiter.
    fn remove_lane(&mut self, now_ms: u64, group: GroupId) {
        let Some(mut lane) = self.lanes.remove(&group) else { return };
        lane.window.mark_all_lost();
        for mut item in lane.window.take_all() {
            self.memory.set(self.memory.bytes().saturating_sub(item.weight()));
            if item.is_subscription() {
                if let Some(waiter) = item.waiter.take() {
                    self.move_waiter(now_ms, &item.topic, waiter);
                }
            } else if item.waiter.is_some() {
                self.route(now_ms, item);
            }
        }
    }

    /// Makes the waiter of a subscription change wait for the topic's new group instead.
    fn move_waiter(&mut self, now_ms: u64, topic: &Topic, waiter: W) {
        let count = self.topics.get(topic).copied().unwrap_or(0);
        match self.groups_of(topic).ok().and_then(|groups| groups.first().copied()) {
            Some(group) => {
                self.enqueue(now_ms, group, topic.clone(), Action::Subscribers(count), Some(waiter));
            }
            None => self.effects.results.push((waiter, Ok(0))),
        }
    }

    /// Unsubscribes each topic from the groups that it has left, and subscribes it at the groups that it now
    /// belongs to. A group refuses subscribers of a channel that has left it, which would hold up its lane for good.
    fn move_topics(&mut self, now_ms: u64) {
        let topics = self.topics.clone();
        let mut waiting = Vec::new();
        let lanes: Vec<GroupId> = self.lanes.keys().copied().collect();
        for group in lanes {
            for topic in self.lanes[&group].subscribed_topics() {
                if self.groups_of(&topic).is_ok_and(|groups| groups.contains(&group)) {
                    continue;
                }
                let forgotten = self.lanes.get_mut(&group).map(|lane| lane.forget(&topic));
                let (waiters, dropped) = forgotten.unwrap_or_default();
                self.memory.set(self.memory.bytes().saturating_sub(dropped));
                waiting.extend(waiters.into_iter().map(|waiter| (topic.clone(), waiter)));
                self.enqueue(now_ms, group, topic, Action::Subscribers(0), None);
            }
        }
        for (topic, count) in topics {
            for group in self.groups_of(&topic).unwrap_or_default() {
                let known = self.lanes.get(&group).and_then(|lane| lane.queued_counts.get(&topic));
                if known != Some(&count) {
                    self.enqueue(now_ms, group, topic.clone(), Action::Subscribers(count), None);
                }
            }
        }
        for (topic, waiter) in waiting {
            self.move_waiter(now_ms, &topic, waiter);
        }
    }

    /// Moves unsent messages and queries to the lane of the group that now serves their slot.
    fn move_messages(&mut self, now_ms: u64) {
        let mut moved = Vec::new();
        for (group, lane) in &mut self.lanes {
            let routes = &self.routes;
            let has_moved =
                |item: &Item<W>| !item.is_subscription() && routes.group_of(item.slot()) != Some(*group);
            moved.extend(lane.extract(has_moved));
        }
        for item in moved {
            self.memory.set(self.memory.bytes().saturating_sub(item.weight()));
            if item.waiter.is_some() {
                self.route(now_ms, item);
            }
        }
    }

    /// Fails the items whose deadline has passed, and wakes the streams of lanes whose backoff delay has
    /// ended.
    pub fn tick(&mut self, now_ms: u64) {
        for lane in self.lanes.values_mut() {
            let dropped = lane.expire(now_ms, &mut self.effects.results);
            self.memory.set(self.memory.bytes().saturating_sub(dropped));
            self.effects.wake.extend(lane.ready_target(now_ms));
        }
    }

    /// Returns the milliseconds until `tick` is due, or `None` if all lanes are empty.
    pub fn next_delay_ms(&mut self, now_ms: u64) -> Option<u64> {
        let busy = self.lanes.values().filter(|lane| !lane.window.is_empty());
        let next_ms =
            busy.map(|lane| lane.next_timer_ms(now_ms).unwrap_or(u64::MAX).min(now_ms + TICK_MS)).min();
        self.is_timer_running = next_ms.is_some();
        next_ms.map(|at| at.saturating_sub(now_ms))
    }

    /// Returns the total weight of the queued items, in bytes.
    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.memory.bytes()
    }
}
