//! Routes one worker's commands: picks their group, batches them, picks the storage node, and retries after
//! failures. This module is pure: time, randomness, topologies and replies are its inputs; replies for
//! clients, stores to wake and batches to send are its outputs. [`super::driver`] does the I/O.
//!
//! Exactly once: each batch with a write has a sequence number, contiguous per session and group. The batch
//! is resent under the same number until it is answered; if it was executed before a failure, the storage
//! node replies from its session table. A batch that is refused because its slots moved is *withdrawn*: an
//! empty batch consumes its number, and its commands are rerouted only after that is confirmed, so no earlier
//! attempt can still be executed.
//!
//! Order: the commands of one connection for one route take effect in the order of submission (ADR 65). The `backlog`
//! keeps that order across retries, and `placement` across changes of the routes. With several groups, and beside
//! long commands, the [`Sequencer`] in front of the router keeps it instead.

mod activity;
mod backlog;
mod batch;
mod busy;
mod carriers;
mod contact;
mod deadlines;
mod jobs;
mod legs;
mod limits;
mod placement;
mod queue;
mod replies;
mod runs;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use bytes::Bytes;
use commands::Random;
use proto::v1::{Aside, Batch, DeniedCall, LeaderHint, WaitingBatch};
use smallvec::SmallVec;
use topology::{AcrossGroups, GroupId, StoreId};

use self::{
    backlog::BatchKind,
    batch::{Entry, Payload},
    carriers::Carriers,
    legs::Legs,
    placement::Held,
    queue::{MessageBuilder, Queue, queue_of},
};
pub use self::{
    limits::Limits,
    runs::{Numbered, Sequencer},
};
use crate::{
    backend_api::{ClientId, Delay, Outgoing},
    routing::{RouteError, Routes},
};

/// The interval, in milliseconds, at which command deadlines are checked.
const SWEEP_MS: u64 = 50;
/// The index of the queue that holds commands submitted before the first topology arrived.
const UNROUTED: usize = 0;

/// The id of one attempt to send a batch, unique on its stream. The reply carries the same id.
pub type BatchId = u64;
/// The random id of a session, under which a group records the write batches that it has executed.
pub type SessionId = u64;
/// The sequence number of a write batch within its session, counted from 1. Read-only batches have 0.
pub type Seq = u64;
/// A list of command results, each with its recipient.
type Replies<S> = Vec<(S, Result<Bytes, RouteError>)>;

/// The destination of one command's reply, as far as the router needs to know it.
pub trait Recipient {
    /// Returns the id of the client connection. Commands with the same id keep their order.
    fn client(&self) -> ClientId;

    /// Accepts the reply for some of the slots of a whole-database command, before the result for the last ones.
    fn reply_in_part(&self, _reply: Bytes) {}

    /// Returns true if a reply of this size is logged, so that its command must be reported like a slow one.
    fn is_large(&self, _reply_bytes: usize) -> bool {
        false
    }

    /// Reports that the command was slow, just before its reply is delivered. `command` is its wire encoding.
    fn report_slow(&self, _command: &[u8]) {}

    /// Adds to the time that leaders have spent on the command.
    fn add_execution(&mut self, _ns: u64) {}

    /// Returns true if the command gets BUSY instead of waiting for a long script.
    fn takes_busy(&self) -> bool {
        true
    }

    /// Returns true if the reply may come in pieces.
    fn takes_pieces(&self) -> bool {
        false
    }

    /// Returns true if the client will not read the reply.
    fn is_gone(&self) -> bool {
        false
    }
}

/// The actions that the router's caller must carry out after an event.
#[derive(Debug)]
pub struct Effects<S> {
    /// The side effects of scripts, to be reported before the scripts' replies.
    pub side_effects: Vec<Aside>,
    /// The calls in scripts that ACL rules denied, each with the id of the client that ran the script.
    pub denied: Vec<(ClientId, DeniedCall)>,
    /// The calls in scripts for the audit trail, each with the id of the client that ran the script, or 0.
    pub audited: Vec<(ClientId, proto::v1::AuditedCall)>,
    /// The clients that ran scripts, each with the number of commands that its script called.
    pub call_counts: Vec<(ClientId, u64)>,
    /// The clients with commands in slow batches, and the explanation of each batch.
    pub delays: Vec<(ClientId, Delay)>,
    /// The results to deliver to clients, in arrival order.
    pub replies: Replies<S>,
    /// The keys that the storage node now tracks for these replies, each with the id of the client that read
    /// it.
    pub tracked_reads: Vec<(ClientId, Bytes)>,
    /// The ids of tracking clients whose reads the storage node did not record.
    pub untracked_clients: Vec<ClientId>,
    /// The stores for which `collect` now has batches to send.
    pub wake: Vec<StoreId>,
    /// True if `next_timer_ms` may now return an earlier time than before.
    pub reset_timer: bool,
}

impl<S> Default for Effects<S> {
    fn default() -> Self {
        Self {
            side_effects: Vec::new(),
            denied: Vec::new(),
            audited: Vec::new(),
            call_counts: Vec::new(),
            delays: Vec::new(),
            replies: Vec::new(),
            tracked_reads: Vec::new(),
            untracked_clients: Vec::new(),
            wake: Vec::new(),
            reset_timer: false,
        }
    }
}

/// The state machine that routes, batches and retries the commands of one worker.
#[derive(Debug)]
pub struct BatchRouter<S> {
    limits: Limits,
    rng: Random,
    routes: Arc<Routes>,
    /// The queues: first the one for commands submitted before any topology, then one for each route or carrier. The place of a
    /// route that has ended is used again.
    queues: Vec<Queue<S>>,
    /// The index into `queues` for each route's id.
    by_group: HashMap<GroupId, usize>,
    /// The indexes of the queues of moves.
    moving: Vec<usize>,
    /// The index into `queues` for each group, in the order of `routes.groups()`.
    by_route: Vec<usize>,
    /// The clients whose earlier commands are in the queue of a route that has lost slots since.
    held: BTreeMap<ClientId, Held<S>>,
    carriers: Carriers,
    legs: Legs,
    /// The promise across groups, if there are several.
    across_groups: Option<AcrossGroups>,
    /// The time until which even the commands for a single group are sent in runs.
    runs_until_ms: Option<u64>,
    /// The commands from before there were runs that the sequencer must take over, with their encodings.
    unmarked: Vec<(Entry<S>, Vec<u8>)>,
    /// True if a held client or a carrier has been released since the sequencer last looked.
    has_released: bool,
    /// The time until which a group counts as held up by long scripts or loans of all its keys.
    held_up_until_ms: u64,
    /// The time for which a script may run before waiting commands get BUSY; 0 if they never do.
    pub busy_after_ms: u64,
    /// The number of batches sent so far, including resent ones.
    batch_count: u64,
    /// The total weight, in bytes, of all commands that are queued or in flight.
    queued_bytes: usize,
    effects: Effects<S>,
}

impl<S: Recipient> BatchRouter<S> {
    /// Returns the time after which an unanswered command fails.
    pub fn deadline(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.limits.deadline_ms)
    }

    pub fn new(limits: Limits, seed: u64) -> Self {
        Self {
            queues: vec![Queue::unrouted(&limits)],
            limits,
            rng: Random::new(seed),
            routes: Arc::new(Routes::empty()),
            by_group: HashMap::new(),
            moving: Vec::new(),
            by_route: Vec::new(),
            held: BTreeMap::new(),
            carriers: Carriers::default(),
            legs: Legs::default(),
            across_groups: None,
            runs_until_ms: None,
            unmarked: Vec::new(),
            has_released: false,
            held_up_until_ms: 0,
            busy_after_ms: 0,
            batch_count: 0,
            queued_bytes: 0,
            effects: Effects::default(),
        }
    }

    /// Moves the pending effects into `into`, which must be empty and whose buffers are reused.
    pub fn take_effects(&mut self, into: &mut Effects<S>) {
        std::mem::swap(&mut self.effects, into);
    }

    pub fn has_effects(&self) -> bool {
        !self.effects.side_effects.is_empty()
            || !self.effects.replies.is_empty()
            || !self.effects.wake.is_empty()
            || self.effects.reset_timer
    }

    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Returns true if the proxy should pause reading from a client. A client that `waits` for replies is
    /// paused earlier; other clients are read for longer, so that they can still send a command that ends the
    /// congestion.
    pub fn is_congested(&self, waits: bool) -> bool {
        let Limits { queued_bytes_congested: congested, queued_bytes_max: max, .. } = self.limits;
        self.queued_bytes >= if waits { congested } else { congested.midpoint(max) }
    }

    pub fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    pub fn across_groups(&self) -> Option<AcrossGroups> {
        self.across_groups
    }

    fn is_full(&self) -> bool {
        self.queued_bytes >= self.limits.queued_bytes_max
    }

    /// Queues a command for its group. If it fails immediately, its error is added to the effects.
    pub fn submit(&mut self, now_ms: u64, command: &Outgoing<'_>, sink: S) {
        if self.is_full() {
            return self.effects.replies.push((sink, Err(RouteError::Overloaded)));
        }
        let held = self.held.get_mut(&sink.client());
        let entry = Entry::new(command, sink, now_ms + self.limits.deadline_ms);
        match held {
            Some(held) => self.queued_bytes += held.commands.push(entry, &Payload::Command(command)),
            None => self.dispatch(now_ms, entry, &Payload::Command(command)),
        }
    }

    /// Appends a command to the queue that `place` chooses, or fails it.
    fn dispatch(&mut self, now_ms: u64, entry: Entry<S>, payload: &Payload<'_>) {
        if let (true, Payload::Encoded(encoded)) = (self.has_runs(), payload) {
            return self.unmarked.push((entry, encoded.to_vec()));
        }
        let reachable =
            |at: usize| if self.queues[at].is_cut_off { Err(RouteError::CUT_OFF) } else { Ok(at) };
        match self.place(entry.target, payload).and_then(reachable) {
            Ok(at) => {
                let queue = &mut self.queues[at];
                self.queued_bytes += queue.backlog.push(entry, payload);
                self.effects.wake.extend(queue.take_wake(now_ms, &self.limits));
            }
            Err(error) => self.effects.replies.extend(entry.sink.map(|sink| (sink, Err(error)))),
        }
    }

    /// Appends the commands that `fill` pushes to one batch of queue `at`.
    fn submit_run(
        &mut self,
        now_ms: u64,
        at: usize,
        writes: bool,
        fill: impl FnOnce(&mut dyn FnMut(Entry<S>, &[u8])),
    ) {
        let queue = &mut self.queues[at];
        let kind = if writes { BatchKind::Writes } else { BatchKind::Reads };
        fill(&mut |entry, encoded| self.queued_bytes += queue.backlog.push_of_run(kind, entry, encoded));
        self.effects.wake.extend(queue.take_wake(now_ms, &self.limits));
    }

    /// Returns the batches that can be sent to `store` now, and marks them as in flight.
    pub fn collect(&mut self, now_ms: u64, store: StoreId) -> Vec<Batch> {
        let mut message = MessageBuilder {
            now_ms,
            routes: &self.routes,
            limits: &self.limits,
            busy_after_ms: self.busy_after_ms,
            batch_count: &mut self.batch_count,
            queue: 0,
            batches: Vec::new(),
            bytes: 0,
        };
        for (at, queue) in self.queues.iter_mut().enumerate() {
            if queue.target() == Some(store) && !message.is_full() {
                message.queue = at;
                queue.collect(&mut message);
            }
        }
        message.batches
    }

    /// Returns true if a batch is ready to be sent to `store`.
    pub fn has_batches_for(&self, now_ms: u64, store: StoreId) -> bool {
        self.queues.iter().any(|q| q.target() == Some(store) && q.can_send(now_ms, &self.limits))
    }

    /// Handles a broken or failed stream to `store`: its batches are resent to another replica.
    pub fn disconnected(&mut self, now_ms: u64, store: StoreId) {
        for at in 0..self.queues.len() {
            let queue = &mut self.queues[at];
            if queue.target() == Some(store) && queue.disconnected(now_ms, &mut self.rng) {
                self.effects.reset_timer = true;
                self.advance(now_ms, at);
            }
        }
    }

    /// Applies the leader hints that meta sent.
    pub fn leaders_reported(&mut self, now_ms: u64, leaders: &[LeaderHint]) {
        for hint in leaders {
            for at in self.queues_to(GroupId(hint.group)) {
                self.queues[at].leader_reported(now_ms, StoreId(hint.store_id), hint.term);
                self.advance(now_ms, at);
            }
        }
    }

    /// Returns the indexes of the queues that send to `group`: its own, those of moves, and the carriers in use.
    fn queues_to(&self, group: GroupId) -> SmallVec<usize, 2> {
        let moving = self.moving.iter().filter(|&&at| self.queues[at].group == group);
        self.by_group
            .get(&group)
            .into_iter()
            .chain(moving)
            .copied()
            .chain(self.carriers.busy(group))
            .collect()
    }

    /// Handles a leader's notice that a batch waits there while the group advances. It may be a one-shot batch.
    pub fn batch_waits(&mut self, now_ms: u64, WaitingBatch { group, id }: WaitingBatch) {
        if let Some(&at) = self.by_group.get(&GroupId(group)) {
            self.queues[at].activity.noticed(now_ms);
        }
        if let Some(queue) = self.queues.get_mut(queue_of(id)).filter(|queue| queue.position(id).is_some()) {
            queue.activity.advanced(now_ms, self.limits.deadline_ms);
        }
    }

    /// Records that `group` is running a long script, which suspends the deadlines of its commands.
    pub fn script_running(&mut self, now_ms: u64, group: GroupId) {
        for at in self.queues_to(group) {
            self.queues[at].activity.script_running(now_ms);
        }
    }

    /// Returns true if `group` recently reported a running script.
    fn runs_script(&self, now_ms: u64, group: GroupId) -> bool {
        self.by_group.get(&group).is_some_and(|&at| self.queues[at].activity.runs_script(now_ms))
    }

    /// Returns the store that is presumed to lead `group`.
    pub fn target_of(&self, group: GroupId) -> Option<StoreId> {
        self.queues[*self.by_group.get(&group)?].target()
    }

    /// Expires deadlines and ends backoff delays. Call this at the time that `next_timer_ms` returns.
    pub fn tick(&mut self, now_ms: u64) {
        self.end_runs_if_due(now_ms);
        for at in 0..self.queues.len() {
            let queue = &mut self.queues[at];
            if queue.is_idle() {
                continue;
            }
            if now_ms >= queue.activity.deadline_min_ms() {
                queue.abandon_stale(now_ms, self.limits.deadline_ms, &mut self.rng);
                self.expire(now_ms, at);
            }
            self.advance(now_ms, at);
        }
    }

    /// Returns the time at which `tick` is next due, or `None` if no command is pending.
    pub fn next_timer_ms(&self, now_ms: u64) -> Option<u64> {
        let sweep = now_ms + SWEEP_MS;
        let busy = self.queues.iter().filter(|q| !q.is_idle());
        busy.map(|q| q.next_timer_ms().filter(|&t| t > now_ms).map_or(sweep, |t| t.min(sweep))).min()
    }

    /// Advances a queue after an event: finishes draining, renews a lost session, reroutes withdrawn
    /// commands, and wakes the stream if there is something to send.
    fn advance(&mut self, now_ms: u64, at: usize) {
        let queue = &mut self.queues[at];
        queue.finish_draining(now_ms);
        if queue.needs_new_session() {
            queue.start_session(self.rng.next_u64(), &mut self.effects.replies);
        }
        self.queued_bytes -= queue.take_freed_bytes();
        if queue.can_reroute(now_ms, &self.routes) {
            self.reroute(now_ms, at);
        }
        self.release_held(now_ms, at, Queue::has_commands_of);
        self.effects.wake.extend(self.queues[at].take_wake(now_ms, &self.limits));
        if self.queues[at].is_carrier() {
            self.release_carrier(at);
        }
    }
}
