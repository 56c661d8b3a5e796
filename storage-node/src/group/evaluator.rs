//! The evaluator: the task that executes a group's commands, like a single-threaded Redis, and replicates
//! their effects through Raft.
//!
//! It takes batches in order, executes their commands against the committed state plus the overlay of
//! uncommitted writes, and collects the effects of all waiting batches into one log entry, the *pending*
//! entry. An entry that was handed to Raft is *in flight*; it is *settled* once the evaluator knows that it
//! is applied. Invariants:
//!
//! - The evaluator serves only between applying the first entry of its own term and losing leadership.
//! - An entry is proposed only under the leadership in which it was evaluated.
//! - A reply is sent only after every write that its command made or read is committed and applied.
//! - A batch is executed only if it is the next one of its session, counting the batches in flight.
//! - While a write batch is partly executed, no other batch is executed.

mod admission;
mod leadership;
mod namespaces;
mod past;
mod slots;
mod suspended;
#[cfg(test)]
mod tests;
mod ticks;
mod time;
mod tracking_clients;

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use proto::v1::{Aside, Batch, BatchReply, Refusal};
use raft_rocks::{CommittedLeaderId, Payload, Raft, WatchReceiver as _};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use topology::{Namespaces, SlotSet};

use self::{
    namespaces::Search,
    past::Past,
    slots::{Proposed, in_force},
    suspended::{Suspended, breathe},
    time::Time,
};
use super::{
    Shared,
    effects::EffectsBuilder,
    execute::{self, Clients, Executed, Execution, Served},
    inbox::{Incoming, ReplyQueue, refused},
    machine::StateMachine,
    state::GroupState,
    tracking,
    view::{EntryId, Overlay, Written},
};

/// The size of the pending entry, in bytes, at which the evaluator stops adding batches to it.
const ENTRY_BYTES_MAX: usize = 4 << 20;
const TICK: Duration = Duration::from_millis(100);
/// The pause before a proposal is retried that Raft refused because the lease had expired.
const LEASE_PAUSE: Duration = Duration::from_millis(20);
/// The tick interval of an idle evaluator, which only checks that it has not missed a change of leadership.
const IDLE_TICK: Duration = Duration::from_millis(500);

/// The leadership phase of this replica.
enum Role {
    Follower,
    /// The replica was elected, but has not applied the first entry of its term yet.
    CatchingUp(CommittedLeaderId),
    Serving(CommittedLeaderId),
}

/// A reply that is held back until the log entry that it depends on is settled.
struct Waiting {
    /// The stream to send the reply to; `None` once the proxy has been asked to retry.
    sink: Option<Arc<ReplyQueue>>,
    id: u64,
    session: u64,
    seq: u64,
    replies: Bytes,
    /// The keys read for clients that use CLIENT TRACKING; `None` in the reply to a retried batch.
    reads: Option<Bytes>,
    aside: Option<Box<Aside>>,
    /// True if the replies to further commands of the batch follow.
    more: bool,
}

impl Waiting {
    fn answer(self) {
        let Self { id, replies, reads, more, .. } = self;
        if let Some(sink) = self.sink {
            let aside = self.aside.map(|aside| *aside);
            sink.push(BatchReply { id, replies, reads, aside, more, ..BatchReply::default() });
        }
    }

    fn refuse(&mut self, refusal: Refusal, hint: u64) {
        if let Some(sink) = self.sink.take() {
            sink.push(refused(self.id, refusal, hint, 0));
        }
    }
}

/// A log entry that was proposed to Raft, or is queued behind the entry that was.
struct InFlight {
    /// The entry's sequence number. Its writes are tagged with this number, or with a lower one that is above
    /// the previous entry's.
    eid: EntryId,
    /// The future that proposes the entry. It is polled only once all earlier entries are settled.
    proposal: BoxFuture<'static, Outcome>,
    /// The number of commands in the entry's write batches.
    commands: u64,
    written: Written,
    waiting: Vec<Waiting>,
}

/// The result of a proposal: the time at which the now applied entry was proposed, or `None` if this replica
/// cannot know whether the entry will be committed.
type Outcome = Option<Instant>;

/// The task that executes the batches of one group while this replica leads. Its state is reset with each
/// leadership.
pub struct Evaluator {
    shared: Arc<Shared>,
    raft: Raft<StateMachine>,
    role: Role,
    overlay: Overlay,
    /// The effects of the pending entry.
    effects: EffectsBuilder,
    written: Written,
    waiting: Vec<Waiting>,
    /// The number of commands in the pending entry's write batches.
    commands: u64,
    /// The current sequence number of the pending entry.
    eid: EntryId,
    /// The newest format that the cluster was known to write when the last entry was proposed.
    log_format: u32,
    /// The sequence number of the last settled entry.
    settled: EntryId,
    in_flight: VecDeque<InFlight>,
    /// The last evaluated sequence number of each session that is ahead of the replicated session table.
    evaluated_seq: HashMap<u64, u64>,
    /// The group time of the last evaluation, in milliseconds.
    time_ms: u64,
    time: Time,
    /// Batches that were taken from the inbox and are not evaluated yet.
    backlog: VecDeque<Incoming>,
    /// The random seed for the next command.
    seed: u64,
    clients: Clients,
    /// The number of consecutive ticks without a lease.
    doubtful_ticks: u32,
    /// Blocked commands that the pending entry serves.
    served: Vec<Served>,
    slots_proposed: Proposed<SlotSet>,
    namespaces_proposed: Proposed<Namespaces>,
    /// The version of the libraries that this leader has proposed or found in the state, and the unsettled
    /// entry that stores them.
    libraries: (u64, Option<EntryId>),
    /// The running search for keys that conflict with a changing namespace rule.
    search: Option<Search>,
    suspended: Option<Suspended>,
    /// The recent history of group time, from which idle sessions are found.
    past: Past,
    /// An entry number and a group time: no key expires before that time unless that entry or a later one
    /// writes.
    no_expiry: (EntryId, u64),
    /// The entry that reached the limit of deletions while more keys had expired; 0 if there is none.
    overdue: EntryId,
}

impl Evaluator {
    pub fn new(shared: Arc<Shared>, raft: Raft<StateMachine>) -> Self {
        Self {
            seed: shared.entropy.next_u64(),
            clients: Clients::new(shared.entropy.next_u64()),
            past: Past::new(shared.session_idle),
            shared,
            raft,
            role: Role::Follower,
            overlay: Overlay::default(),
            effects: EffectsBuilder::default(),
            written: Written::default(),
            waiting: Vec::new(),
            commands: 0,
            eid: 1,
            log_format: 0,
            settled: 0,
            in_flight: VecDeque::new(),
            evaluated_seq: HashMap::new(),
            time_ms: 0,
            time: Time::new(0, Instant::now()),
            backlog: VecDeque::new(),
            doubtful_ticks: 0,
            served: Vec::new(),
            slots_proposed: None,
            namespaces_proposed: None,
            libraries: (0, None),
            search: None,
            suspended: None,
            no_expiry: (0, 0),
            overdue: 0,
        }
    }

    /// Runs the evaluator until `stop` is cancelled or the group's Raft has shut down.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut server = self.raft.server_metrics();
        let mut tick = std::pin::pin!(tokio::time::sleep(TICK));
        let mut pace = std::pin::pin!(tokio::time::sleep(TICK));
        let mut dozes = false;
        self.follow_leadership();
        let _ending = Ending { shared: self.shared.clone(), stop: stop.clone() };
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                // This branch precedes proposal outcomes, so that repeated refusals cannot hide a change of
                // leader.
                changed = server.changed() => {
                    if changed.is_err() {
                        break;
                    }
                    self.follow_leadership();
                    tick.as_mut().reset(Instant::now() + TICK);
                }
                outcome = first_outcome(&mut self.in_flight) => self.on_outcome(outcome),
                () = self.shared.assigned.notified() => {
                    if matches!(self.role, Role::Serving(_)) {
                        self.adopt();
                    }
                }
                () = self.shared.applied.notified(), if matches!(self.role, Role::CatchingUp(_)) => {
                    self.serve_if_caught_up();
                }
                () = self.shared.inbox.ready(), if self.has_room() => {}
                () = self.shared.pacer.opened(pace.as_mut()), if self.has_entry() => {}
                () = breathe(), if self.suspended.is_some() || self.goes_on() => {}
                () = &mut tick => {
                    self.on_tick();
                    let pause = self.pause();
                    dozes = pause > TICK;
                    tick.as_mut().reset(Instant::now() + pause);
                }
            }
            self.work().await;
            if dozes && self.pause() <= TICK {
                dozes = false;
                tick.as_mut().reset(Instant::now() + TICK);
            }
        }
        self.step_down();
    }

    fn has_room(&self) -> bool {
        self.backlog.is_empty() && self.effects.len() < ENTRY_BYTES_MAX && self.may_evaluate()
    }

    /// Evaluates the waiting batches and proposes the pending entry.
    async fn work(&mut self) {
        if self.suspended.is_some() {
            self.go_on().await;
        }
        self.evaluate_backlog().await;
        self.expire_overdue();
        if self.may_propose() {
            // Yield first, so that batches about to arrive join this entry and replies are sent before the
            // disk gets busy.
            tokio::task::yield_now().await;
            self.evaluate_backlog().await;
            self.propose();
        }
        self.shared.publish(matches!(self.role, Role::Serving(_)));
    }

    async fn evaluate_backlog(&mut self) {
        if self.has_room() {
            self.backlog.extend(self.shared.inbox.take());
        }
        if !self.backlog.is_empty() && self.may_evaluate() {
            self.drain_backlog().await;
        }
    }

    /// Returns true if batches may be evaluated: no batch is suspended, and no entry is queued behind the one
    /// in flight.
    fn may_evaluate(&self) -> bool {
        self.suspended.is_none() && self.in_flight.len() <= 1
    }

    /// Returns true if the next batch is partly executed. The node's other tasks run before it continues.
    fn is_in_a_batch(&self) -> bool {
        self.backlog.front().is_some_and(|incoming| incoming.done > 0)
    }

    /// Returns true if a partly executed read batch can continue now.
    fn goes_on(&self) -> bool {
        self.is_in_a_batch() && self.effects.len() < ENTRY_BYTES_MAX && self.may_evaluate()
    }

    /// Returns true if the pending entry has effects and no entry is in flight. With one entry in flight at a
    /// time, entries grow with the load: batches that arrive meanwhile join the next entry.
    fn has_entry(&self) -> bool {
        !self.effects.is_empty() && self.suspended.is_none() && self.in_flight.is_empty()
    }

    fn may_propose(&self) -> bool {
        self.has_entry() && self.shared.pacer.is_open(Instant::now())
    }

    async fn drain_backlog(&mut self) {
        if !matches!(self.role, Role::Serving(_)) {
            let hint = self.shared.leader_hint(&self.raft);
            let version = self.shared.slots_version();
            for incoming in self.backlog.drain(..) {
                incoming.refuse(Refusal::NotLeader, hint, version);
            }
            return;
        }
        // Read the clock before confirming leadership, so that anything a newer leader does happens after
        // this time.
        self.advance_time();
        if !self.may_read().await {
            // Leadership cannot be confirmed, so the proxy must retry these batches with the current leader.
            for incoming in self.backlog.drain(..) {
                incoming.refuse(Refusal::NotLeader, 0, 0);
            }
            return;
        }
        let shared = self.shared.clone();
        let state = shared.state.lock();
        while self.effects.len() < ENTRY_BYTES_MAX && self.suspended.is_none() {
            let Some(incoming) = self.backlog.pop_front() else { break };
            self.admit(&state, incoming);
            if self.is_in_a_batch() {
                break;
            }
        }
        self.tell_what_reads_did();
    }

    /// Sends the keyspace events and invalidations caused by commands that wrote nothing. If an entry is in
    /// flight they are sent after it, because replies that must precede them may be waiting for that entry.
    fn tell_what_reads_did(&mut self) {
        if !self.effects.is_empty() || self.suspended.is_some() {
            return;
        }
        let Written { events, told, .. } = &mut self.written;
        if let Some(entry) = self.in_flight.back_mut() {
            entry.written.events.append(events);
            entry.written.told.append(told);
            return;
        }
        if !events.is_empty() {
            self.shared.events.announce(self.shared.group, &std::mem::take(events));
        }
        tracking::tell(self.shared.group, std::mem::take(told));
    }

    fn evaluate(&mut self, state: &GroupState, incoming: Incoming) {
        let front = self.front();
        match self.execute(state, &incoming, None) {
            Executed::Suspended(batch) => self.suspend(incoming, *batch, &front),
            executed => self.conclude(state, incoming, executed),
        }
    }

    /// Executes a new batch, or resumes a suspended one.
    fn execute(
        &mut self,
        state: &GroupState,
        incoming: &Incoming,
        suspended: Option<execute::Suspended>,
    ) -> Executed {
        let execution = self.execution(state, incoming);
        match suspended {
            None => execution.run(&incoming.batch, incoming.done),
            Some(suspended) => execution.resume(&incoming.batch, suspended),
        }
    }

    fn execution<'a>(&'a mut self, state: &'a GroupState, incoming: &'a Incoming) -> Execution<'a> {
        let batch = &incoming.batch;
        let desired = self.shared.desired.load();
        let applied = &state.applied;
        let (_, slots) = in_force(&self.slots_proposed, (applied.slots_version, &applied.slots));
        let (namespaces_version, namespaces) =
            in_force(&self.namespaces_proposed, (applied.namespaces_version, &applied.namespaces));
        self.overlay.announced = desired.notifications;
        self.overlay.command_bytes = self.shared.command_bytes;
        Execution {
            state,
            overlay: &mut self.overlay,
            effects: &mut self.effects,
            written: &mut self.written,
            clients: &mut self.clients,
            served: &mut self.served,
            eid: self.eid,
            time_ms: self.time_ms,
            seed: &mut self.seed,
            slots,
            namespaces,
            namespaces_version,
            asked_version: batch.topology_version,
            announced: batch.announced.as_ref(),
            routed_right: desired.version > 0
                && batch.topology_version == desired.version
                && *slots == desired.slots
                && *namespaces == desired.namespaces,
            limits: commands::limits::from_numbers(&batch.limits),
            room: self.shared.room.bytes(),
            raft: &self.raft,
            durable: self.shared.durable,
            stream: &incoming.sink,
            broadcasts: self.shared.events.broadcasts(),
            reads: None,
            reader: None,
            writer: 0,
            script_limit: self.shared.script_limit,
            shows_calls: batch.shows_calls,
            stats: &self.shared.stats,
            group: self.shared.group,
            events: &self.shared.events,
            aside: Aside::default(),
        }
    }

    /// Sends the reply to an executed batch, or holds it back until the entry that it depends on is settled.
    fn conclude(&mut self, state: &GroupState, incoming: Incoming, executed: Executed) {
        let Incoming { batch, sink, due, .. } = incoming;
        let (replies, seen, reads, aside, left) = match executed {
            Executed::Done { replies, seen, commands, reads, aside, more } => {
                if batch.seq > 0 {
                    self.commands += commands;
                    self.shared.pacer.arrived(commands, Instant::now());
                }
                let aside = (aside != Aside::default()).then(|| Box::new(aside));
                (Bytes::from(replies), seen, reads.map(Bytes::from), aside, more.then_some(commands))
            }
            Executed::Waits(heads) => {
                // A blocked batch uses up its sequence number only when it is served.
                self.evaluated_seq.remove(&batch.session);
                return self.clients.waiters.wait(Incoming::new(batch, sink), heads);
            }
            Executed::Refused(refusal) => {
                if batch.seq > 0 {
                    // No command ran, so the session may use this sequence number again.
                    self.evaluated_seq.insert(batch.session, batch.seq - 1);
                    let committed = state.sessions.get(batch.session).map_or(0, |session| session.last_seq);
                    self.table_has(batch.session, committed);
                }
                let version = state.applied.slots_version.max(self.shared.desired.load().version);
                let refusal = if batch.seq > 0 { self.as_leader(refusal) } else { refusal };
                sink.push(refused(batch.id, refusal, 0, version));
                return;
            }
            Executed::Suspended(_) => unreachable!("a suspended batch is resumed, not concluded"),
        };
        // A part of a batch's reply must not overtake the earlier parts.
        let mut due = seen.max(due);
        if batch.seq > 0 {
            self.effects.session(batch.session, batch.seq, batch.acked_seq, &replies);
            batch.finished_sessions.iter().for_each(|&id| self.effects.drop_session(id));
            due = self.eid;
        }
        if due == self.eid && self.effects.is_empty() {
            // The batch read an expired key. Delete expired keys now, so that there is an entry for the reply
            // to wait for.
            self.expire(state);
        }
        if self.effects.is_empty() {
            // The batch's writes were rolled back, so its reply need not wait for the pending entry.
            due = due.min(self.eid - 1);
        }
        self.answer_served();
        let Batch { id, session, seq, .. } = batch;
        let waiting = Waiting {
            sink: Some(sink.clone()),
            id,
            session,
            seq,
            replies,
            reads,
            aside,
            more: left.is_some(),
        };
        if let Some(done) = left {
            self.backlog.push_front(Incoming { batch, sink, done, due });
        }
        if due <= self.settled || self.shared.faults.early_reply {
            return waiting.answer();
        }
        match self.in_flight.iter_mut().find(|entry| entry.eid >= due) {
            Some(entry) => entry.waiting.push(waiting),
            None => self.waiting.push(waiting),
        }
    }

    /// Holds back the replies to served blocked commands until the pending entry, which served them, is
    /// settled.
    fn answer_served(&mut self) {
        for Served { sink, id, session, seq, replies } in self.served.drain(..) {
            if seq > 0 {
                self.evaluated_seq.insert(session, seq);
            }
            let sink = Some(sink);
            let (reads, aside, more) = (None, None, false);
            self.waiting.push(Waiting { sink, id, session, seq, replies, reads, aside, more });
        }
    }

    /// Returns the held replies of each entry in flight, and then those of the pending entry.
    fn all_waiting(&mut self) -> impl Iterator<Item = &mut Vec<Waiting>> {
        let in_flight = self.in_flight.iter_mut().map(|entry| &mut entry.waiting);
        in_flight.chain(std::iter::once(&mut self.waiting))
    }

    /// Forgets a session's last evaluated sequence number if the replicated session table has reached it.
    fn table_has(&mut self, session: u64, seq: u64) {
        if self.evaluated_seq.get(&session) == Some(&seq) {
            self.evaluated_seq.remove(&session);
        }
    }

    /// Proposes the pending entry, if it has effects and no entry is in flight.
    fn propose(&mut self) {
        let Role::Serving(leader) = self.role else { return };
        if !self.has_entry() {
            return;
        }
        let mut effects = std::mem::take(&mut self.effects);
        let written = std::mem::take(&mut self.written);
        self.send(leader, self.eid, &mut effects, written);
        // Reuse the builder, which keeps its buffers.
        self.effects = effects;
        self.eid += 1;
    }

    /// Returns the newest format that the cluster is known to write.
    fn format(&self) -> u32 {
        self.log_format.max(self.shared.desired.load().format)
    }

    /// Encodes an entry and queues it for proposal, together with the replies that wait for it.
    fn send(
        &mut self,
        leader: CommittedLeaderId,
        eid: EntryId,
        effects: &mut EffectsBuilder,
        written: Written,
    ) {
        self.overlay.send(eid, effects.counts());
        self.log_format = self.format();
        effects.in_first_format = self.log_format == 0;
        let effects = effects.finish(leader.term, self.time_ms);
        self.in_flight.push_back(InFlight {
            eid,
            proposal: Box::pin(propose(self.raft.clone(), Payload(effects), leader)),
            commands: std::mem::take(&mut self.commands),
            written,
            waiting: std::mem::take(&mut self.waiting),
        });
    }

    fn on_outcome(&mut self, outcome: Outcome) {
        let Some(proposed_at) = outcome else {
            // Raft may still consider this replica the leader. Only the next tick checks that, so that a
            // leader whose proposals are refused does not spin.
            return self.step_down();
        };
        let Some(entry) = self.in_flight.pop_front() else { return };
        let eid = entry.eid;
        self.overlay.settle(eid, &entry.written);
        self.settled = eid;
        self.suspended.iter_mut().for_each(|suspended| suspended.settle(eid));
        self.shared.pacer.answered(entry.commands, proposed_at, Instant::now());
        if !entry.written.events.is_empty() {
            self.shared.events.announce(self.shared.group, &entry.written.events);
        }
        self.announce_changes(&entry.written.changed);
        entry.waiting.iter().for_each(|waiting| self.table_has(waiting.session, waiting.seq));
        entry.waiting.into_iter().for_each(Waiting::answer);
        // Send invalidations after the replies, because some replies contain the values from before the
        // change.
        tracking::tell(self.shared.group, entry.written.told);
        self.report_libraries(eid);
        self.shed_proposed();
    }
}

/// A guard that closes the inbox when the evaluator ends. Unless the evaluator was asked to stop, the guard
/// marks the replica as failed, so that the node restarts it.
struct Ending {
    shared: Arc<Shared>,
    stop: CancellationToken,
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.shared.publish(false);
        self.shared.failed.store(!self.stop.is_cancelled(), Ordering::Relaxed);
        for incoming in self.shared.inbox.close() {
            incoming.refuse(Refusal::NotLeader, 0, 0);
        }
    }
}

/// Proposes the oldest entry in flight and returns the outcome. Never resolves if no entry is in flight.
async fn first_outcome(in_flight: &mut VecDeque<InFlight>) -> Outcome {
    match in_flight.front_mut() {
        Some(entry) => entry.proposal.as_mut().await,
        None => std::future::pending().await,
    }
}

/// Proposes an entry and waits until it is applied. Raft refuses proposals while the lease is expired, which
/// a long command can cause. Such a refusal has no effect, so the proposal is retried until another replica
/// leads.
async fn propose(raft: Raft<StateMachine>, payload: Payload, leader: CommittedLeaderId) -> Outcome {
    let proposed_at = Instant::now();
    loop {
        let (responder, outcome) = raft_rocks::write_responder();
        let accepted = raft.write(payload.clone()).with_leader(leader).responder(responder).await;
        match accepted.ok().and(outcome.await.ok()) {
            Some(Err(error)) if raft_rocks::lacks_lease(&error) => tokio::time::sleep(LEASE_PAUSE).await,
            outcome => return matches!(outcome, Some(Ok(_))).then_some(proposed_at),
        }
    }
}
