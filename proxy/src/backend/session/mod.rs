//! Routes one worker's commands: picks their group, batches them, picks the storage node, and retries after
//! failures. This module is pure: time, randomness, topologies and replies are its inputs; replies for
//! clients, stores to wake and batches to send are its outputs. [`super::node`] does the I/O.
//!
//! Exactly once: each batch with a write has a sequence number, contiguous per session and group. The batch
//! is resent under the same number until it is answered; if it was executed before a failure, the storage
//! node replies from its session table. A batch that is refused because its slots moved is *withdrawn*: an
//! empty batch consumes its number, and its commands are rerouted only after that is confirmed, so no earlier
//! attempt can still be executed.
//!
//! Order: the commands of one connection for one slot are executed in the order of submission, across retries
//! and slot moves (`Barrier`). There are two exceptions, both within one client's pipeline, where an observer
//! sees the commands as concurrent. A read that is resent after a failure may see a later write, because
//! reads are not recorded in the session table. And a request that arrives after its stream broke may be
//! executed between two of the empty batches that withdraw it and its neighbours.

mod backoff;
mod batch;
mod deadlines;
mod queue;
mod refusals;
mod routing;
mod silence;
#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use commands::wire;
use proto::v1::{Aside, Batch, BatchReply, DeniedCall, LeaderHint, Refusal};
use topology::{GroupId, Slot, StoreId, Version};

pub use self::silence::Heard;
use self::{
    backoff::Rng,
    batch::{Closed, Entry, Flight, Payload},
    queue::{Collect, Moving, Queue},
    routing::{Barrier, Place},
};
use super::routes::Routes;
use crate::backend_api::{Outgoing, RouteError};

/// The interval, in milliseconds, at which command deadlines are checked.
const SWEEP_MS: u64 = 50;
/// The time in milliseconds for which deadlines are suspended after a group reports a running script. It is
/// long enough for a new leader to restart the script and report it again.
const BUSY_MS: u64 = 5000;
/// The index of the queue that holds commands submitted before the first topology arrived.
const NOWHERE: usize = 0;
/// The number of low bits of a batch id that hold the index of the batch's queue.
const QUEUE_BITS: u32 = 16;

/// The destination of one command's reply, as far as the router needs to know it.
pub trait Origin {
    /// Returns the id of the client connection. Commands with the same id keep their order.
    fn origin(&self) -> u64;

    /// Reports that the command was slow, just before its reply is delivered. `command` is its wire encoding.
    fn late(&self, _command: &[u8]) {}
}

/// The limits on the size, number and age of the commands and batches that one worker queues.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The maximum number of write batches in flight per group; further commands accumulate in larger
    /// batches. A leader delays its next log entry until the clients it just answered send again, and they do
    /// so one by one, so this limit must allow for most of them.
    pub write_batches_in_flight_max: usize,
    /// The maximum number of read-only batches in flight per group.
    pub read_batches_in_flight_max: usize,
    /// The size in bytes at which a batch accepts no further command.
    pub batch_bytes_max: usize,
    /// The size in bytes at which a message accepts no further batch.
    pub message_bytes_max: usize,
    /// The number of queued bytes at which the proxy stops reading from clients that already wait for
    /// replies.
    pub waiting_bytes_congested: usize,
    /// The number of queued bytes at which new commands are refused.
    pub waiting_bytes_max: usize,
    /// The time in milliseconds after which an unanswered command fails.
    pub deadline_ms: u64,
    /// The latency in microseconds from which a command is reported as slow; negative disables the reports.
    pub late_us: Arc<AtomicI64>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            write_batches_in_flight_max: 64,
            read_batches_in_flight_max: 4,
            batch_bytes_max: 1 << 20,
            message_bytes_max: 4 << 20,
            waiting_bytes_congested: 64 << 20,
            waiting_bytes_max: 256 << 20,
            deadline_ms: 10_000,
            late_us: Arc::new(AtomicI64::new(-1)),
        }
    }
}

/// The actions that the router's caller must carry out after an event.
#[derive(Debug)]
pub struct Effects<S> {
    /// The side effects of scripts, to be reported before the scripts' replies.
    pub asides: Vec<Aside>,
    /// The calls in scripts that ACL rules denied, each with the id of the client that ran the script.
    pub denied: Vec<(u64, DeniedCall)>,
    /// The results to deliver to clients, in arrival order.
    pub replies: Vec<(S, Result<Bytes, RouteError>)>,
    /// The keys that the storage node now tracks for these replies, each with the id of the client that read
    /// it.
    pub reads: Vec<(u64, Bytes)>,
    /// The ids of tracking clients whose reads the storage node did not record.
    pub unsure: Vec<u64>,
    /// The stores for which `collect` now has batches to send.
    pub wake: Vec<StoreId>,
    /// True if `next_timer_ms` may now return an earlier time than before.
    pub rearm: bool,
}

impl<S> Default for Effects<S> {
    fn default() -> Self {
        Self {
            asides: Vec::new(),
            denied: Vec::new(),
            replies: Vec::new(),
            reads: Vec::new(),
            unsure: Vec::new(),
            wake: Vec::new(),
            rearm: false,
        }
    }
}

/// The state machine that routes, batches and retries the commands of one worker.
#[derive(Debug)]
pub struct Session<S> {
    limits: Limits,
    rng: Rng,
    routes: Arc<Routes>,
    /// The queues: first the one for commands submitted before any topology, then one for each group ever
    /// seen.
    queues: Vec<Queue<S>>,
    by_group: HashMap<GroupId, usize>,
    /// The index into `queues` for each group, in the order of `routes.groups()`.
    by_route: Vec<usize>,
    barriers: Vec<Barrier>,
    next_batch: u64,
    /// The total weight, in bytes, of all commands that are queued or in flight.
    waiting_bytes: usize,
    effects: Effects<S>,
}

impl<S: Origin> Session<S> {
    /// Returns the time after which an unanswered command fails.
    pub fn deadline(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.limits.deadline_ms)
    }

    pub fn new(limits: Limits, seed: u64) -> Self {
        let mut session = Self {
            limits,
            rng: Rng::new(seed),
            routes: Arc::new(Routes::empty()),
            queues: vec![Queue::new(GroupId(u64::MAX), 0)],
            by_group: HashMap::new(),
            by_route: Vec::new(),
            barriers: Vec::new(),
            next_batch: 0,
            waiting_bytes: 0,
            effects: Effects::default(),
        };
        session.queues[NOWHERE].moving = Some(Moving { version: Version(1), retry_at_ms: u64::MAX });
        session
    }

    /// Moves the pending effects into `into`, which must be empty and whose buffers are reused.
    pub fn take_effects(&mut self, into: &mut Effects<S>) {
        std::mem::swap(&mut self.effects, into);
    }

    pub fn has_effects(&self) -> bool {
        !self.effects.asides.is_empty()
            || !self.effects.replies.is_empty()
            || !self.effects.wake.is_empty()
            || self.effects.rearm
    }

    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Returns true if the proxy should pause reading from a client. A client that `waits` for replies is
    /// paused earlier; other clients are read for longer, so that they can still send a command that ends the
    /// congestion.
    pub fn is_congested(&self, waits: bool) -> bool {
        let Limits { waiting_bytes_congested: first, waiting_bytes_max: most, .. } = self.limits;
        self.waiting_bytes >= if waits { first } else { first.midpoint(most) }
    }

    pub fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// Returns the group that serves `slot`, and the store that is presumed to lead it.
    pub fn leader_of(&self, slot: Slot) -> Option<(GroupId, StoreId)> {
        let index = self.routes.index_of(slot)?;
        let queue = &self.queues[self.by_route[index]];
        Some((queue.group, queue.target?))
    }

    /// Queues a command for its group. If it fails immediately, its error is added to the effects.
    pub fn submit(&mut self, now_ms: u64, command: &Outgoing<'_>, sink: S) {
        if self.waiting_bytes >= self.limits.waiting_bytes_max {
            return self.effects.replies.push((sink, Err(RouteError::Overloaded)));
        }
        let deadline_ms = now_ms + self.limits.deadline_ms;
        let Outgoing { target, write, announced, .. } = *command;
        let entry = Entry { sink: Some(sink), target, write, announced, deadline_ms };
        self.dispatch(now_ms, entry, &Payload::Command(command));
    }

    fn dispatch(&mut self, now_ms: u64, mut entry: Entry<S>, payload: &Payload<'_>) {
        match self.place(entry.target, payload) {
            Place::Queue(at) => {
                let queue = &mut self.queues[at];
                queue.asked_since_ms.get_or_insert(now_ms);
                self.waiting_bytes += queue.push(entry, payload, &self.limits);
                self.effects.wake.extend(queue.take_wake(now_ms, &self.limits));
            }
            Place::Nobody(why) => {
                let answer = entry.sink.take().map(|sink| (sink, Err(why)));
                self.effects.replies.extend(answer);
            }
        }
    }

    /// Returns the batches that can be sent to `store` now, and marks them as in flight.
    pub fn collect(&mut self, now_ms: u64, store: StoreId) -> Vec<Batch> {
        let mut out = Vec::new();
        let mut bytes = 0;
        for (at, queue) in self.queues.iter_mut().enumerate() {
            if queue.target != Some(store) || bytes >= self.limits.message_bytes_max {
                continue;
            }
            let next_batch = &mut self.next_batch;
            let mut next_id = || {
                *next_batch += 1;
                (*next_batch << QUEUE_BITS) | at as u64
            };
            let mut cx = Collect {
                now_ms,
                routes: &self.routes,
                limits: &self.limits,
                next_id: &mut next_id,
                out: &mut out,
                bytes,
            };
            queue.collect(&mut cx);
            bytes = cx.bytes;
        }
        out
    }

    /// Returns true if a batch is ready to be sent to `store`.
    pub fn wants(&self, now_ms: u64, store: StoreId) -> bool {
        self.queues.iter().any(|q| q.target == Some(store) && q.can_send(now_ms, &self.limits))
    }

    /// Handles a storage node's reply to one batch.
    pub fn reply(&mut self, now_ms: u64, reply: BatchReply) {
        let at = (reply.id & ((1 << QUEUE_BITS) - 1)) as usize;
        let position = self.queues.get(at).and_then(|queue| queue.position(reply.id));
        // Ignore the reply to an abandoned attempt: the resent batch gets its own.
        let Some(position) = position else { return };
        match Refusal::try_from(reply.refusal) {
            Ok(Refusal::None) => self.answered(now_ms, at, position, reply),
            Ok(refusal) => self.refused(now_ms, at, position, refusal, reply),
            Err(_) => self.refused(now_ms, at, position, Refusal::UnknownOutcome, reply),
        }
        self.settle(now_ms, at);
    }

    fn answered(&mut self, now_ms: u64, at: usize, position: usize, reply: BatchReply) {
        let BatchReply { replies, reads, aside, more, .. } = reply;
        let queue = &mut self.queues[at];
        let batch = &queue.unanswered[position];
        if batch.seq == 0 && queue.follows_refused_write(position) {
            queue.refuse(position, true);
            return;
        }
        if batch.withdraw && replies.is_empty() && batch.has_sink() {
            queue.unanswered[position].flight = Flight::Withdrawn;
            queue.count_in_flight();
            queue.reached(now_ms);
            return;
        }
        queue.reached(now_ms);
        queue.reroutes = 0;
        let batch = &mut queue.unanswered[position];
        let mut commands = std::mem::take(&mut batch.commands);
        if commands.has_tracked {
            let (from, known) = (batch.answered, std::mem::take(&mut batch.reads));
            // The first chunk of a reply lists the tracked keys of the whole batch.
            let reads = reads.map(|reads| if reads.is_empty() { known } else { reads });
            let to = if more { from + count(&replies) } else { commands.entries.len() };
            let left = self.note_reads(&commands, from..to, reads);
            self.queues[at].unanswered[position].reads = left;
        }
        if let Some(mut aside) = aside {
            let denied = std::mem::take(&mut aside.denied);
            let of_client = |call: DeniedCall| Some((commands.origin_of(call.command as usize)?, call));
            self.effects.denied.extend(denied.into_iter().filter_map(of_client));
            self.effects.asides.push(aside);
        }
        let answered = self.queues[at].unanswered[position].answered;
        let answered = self.deliver(now_ms, &mut commands, answered, &replies, more);
        let queue = &mut self.queues[at];
        if more {
            commands.allow_until(now_ms + self.limits.deadline_ms);
            let batch = &mut queue.unanswered[position];
            (batch.commands, batch.answered, batch.sent_at_ms) = (commands, answered, now_ms);
        } else {
            queue.take(position);
            self.waiting_bytes -= commands.weight();
        }
    }

    /// Reports the keys that the storage node tracks for the commands in `answered`. Returns the keys of
    /// later commands, which must wait for their replies: a client that got an invalidation before the reply
    /// would cache the stale reply.
    fn note_reads(&mut self, commands: &Closed<S>, answered: Range<usize>, reads: Option<Bytes>) -> Bytes {
        let client = |at: usize| commands.origin_of(at);
        let mut rest = Vec::new();
        match reads {
            Some(reads) => {
                for (at, key) in wire::reads(&reads) {
                    if at < answered.end {
                        let read = client(at).map(|client| (client, reads.slice_ref(key)));
                        self.effects.reads.extend(read);
                    } else {
                        wire::put_read(&mut rest, at, key);
                    }
                }
            }
            None => {
                let tracked = answered.filter(|&at| commands.is_tracked(at));
                self.effects.unsure.extend(tracked.filter_map(client));
                self.effects.unsure.dedup();
            }
        }
        rest.into()
    }

    /// Delivers `replies` to the commands from index `from` on. Returns the index of the first command still
    /// without a reply, which is the end of the batch unless `more` chunks follow.
    fn deliver(
        &mut self,
        now_ms: u64,
        commands: &mut Closed<S>,
        from: usize,
        replies: &Bytes,
        more: bool,
    ) -> usize {
        if self.is_late(now_ms, commands.deadline_min_ms) {
            self.tell_late(now_ms, commands, from);
        }
        let mut rest: &[u8] = replies;
        for (at, entry) in commands.entries.iter_mut().enumerate().skip(from) {
            if more && rest.is_empty() {
                return at;
            }
            let result = match wire::take_bytes(&mut rest) {
                Ok(b"+OK\r\n") => Ok(Bytes::from_static(b"+OK\r\n")),
                Ok(bytes) => Ok(replies.slice_ref(bytes)),
                Err(wire::Malformed) => Err(RouteError::Unknown),
            };
            self.effects.replies.extend(entry.sink.take().map(|sink| (sink, result)));
        }
        commands.entries.len()
    }

    /// Returns true if a command with this deadline has waited long enough to be reported as slow.
    fn is_late(&self, now_ms: u64, deadline_ms: u64) -> bool {
        // The slow log measures with another clock, so err on the side of reporting.
        const MARGIN_MS: u64 = 2;
        let waited_ms = (now_ms + self.limits.deadline_ms + MARGIN_MS).saturating_sub(deadline_ms);
        u64::try_from(self.limits.late_us.load(Relaxed)).is_ok_and(|limit| waited_ms * 1000 >= limit)
    }

    fn tell_late(&self, now_ms: u64, commands: &Closed<S>, from: usize) {
        for (at, entry) in commands.entries.iter().enumerate().skip(from) {
            if let Some(sink) = entry.sink.as_ref().filter(|_| self.is_late(now_ms, entry.deadline_ms)) {
                sink.late(commands.encoded(at));
            }
        }
    }

    /// Handles a broken or failed stream to `store`: its batches are resent to another replica.
    pub fn disconnected(&mut self, now_ms: u64, store: StoreId) {
        for at in 0..self.queues.len() {
            let queue = &mut self.queues[at];
            if queue.target != Some(store) {
                continue;
            }
            queue.lose_all();
            if queue.is_idle() {
                continue;
            }
            // If no replica accepts connections, every attempt ends here, and each must lengthen the backoff.
            queue.stop_draining();
            queue.recover(now_ms, &mut self.rng);
            queue.redirect(None, now_ms);
            self.effects.rearm = true;
            self.settle(now_ms, at);
        }
    }

    /// Applies the leader hints that meta sent.
    pub fn leaders(&mut self, now_ms: u64, leaders: &[LeaderHint]) {
        for hint in leaders {
            let Some(&at) = self.by_group.get(&GroupId(hint.group)) else { continue };
            self.queues[at].follow(StoreId(hint.store_id), hint.term, now_ms);
            self.settle(now_ms, at);
        }
    }

    /// Records that `group` is running a long script, which suspends the deadlines of its commands.
    pub fn is_busy(&mut self, now_ms: u64, group: GroupId) {
        if let Some(&at) = self.by_group.get(&group) {
            self.queues[at].busy_until_ms = now_ms + BUSY_MS;
        }
    }

    /// Returns true if the group that serves `slot` recently reported a running script.
    pub fn runs_script(&self, now_ms: u64, slot: Slot) -> bool {
        let index = self.routes.index_of(slot);
        index.is_some_and(|index| now_ms < self.queues[self.by_route[index]].busy_until_ms)
    }

    /// Returns the store that is presumed to lead `group`.
    pub fn target_of(&self, group: GroupId) -> Option<StoreId> {
        self.queues[*self.by_group.get(&group)?].target
    }

    /// Expires deadlines and ends backoff delays. Call this at the time that `next_timer_ms` returns.
    pub fn tick(&mut self, now_ms: u64) {
        for at in 0..self.queues.len() {
            if self.queues[at].is_idle() {
                continue;
            }
            if now_ms >= self.queues[at].busy_until_ms {
                if self.queues[at].give_up(now_ms, self.limits.deadline_ms) {
                    self.queues[at].recover(now_ms, &mut self.rng);
                }
                self.expire(now_ms, at);
            }
            self.settle(now_ms, at);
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
    fn settle(&mut self, now_ms: u64, at: usize) {
        let queue = &mut self.queues[at];
        queue.finish_drain(now_ms);
        self.waiting_bytes -= std::mem::take(&mut queue.freed_bytes);
        if queue.session_is_lost() {
            self.renew_session(at);
        }
        let queue = &mut self.queues[at];
        if let Some(moving) = queue.moving {
            let over = now_ms >= moving.retry_at_ms || self.routes.version >= moving.version;
            if over && queue.is_withdrawn() {
                self.reroute(now_ms, at);
            }
        }
        self.effects.wake.extend(self.queues[at].take_wake(now_ms, &self.limits));
    }

    fn renew_session(&mut self, at: usize) {
        let mut failed = Vec::new();
        let session = self.rng.next_u64();
        self.waiting_bytes -= self.queues[at].renew_session(session, &mut failed);
        self.effects.replies.extend(failed.into_iter().map(|(sink, error)| (sink, Err(error))));
    }
}

/// Returns the number of encoded replies in the buffer.
fn count(mut replies: &[u8]) -> usize {
    std::iter::from_fn(|| wire::take_bytes(&mut replies).ok()).count()
}
