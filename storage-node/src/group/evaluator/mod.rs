//! The evaluator: the task that executes a group's commands, like a single-threaded Redis, and replicates
//! their effects through Raft.
//!
//! It takes batches in order, executes their commands against the committed state plus the overlay of
//! uncommitted writes, and collects the effects of all waiting batches into one log entry, the *pending*
//! entry. An entry that was handed to Raft is *in flight*; it is *settled* once the evaluator knows that it
//! is applied. Invariants:
//!
//! - The evaluator serves only between applying the first entry of its own term and losing leadership.
//! - It serves only by facts that meta or the log has told, and logs a format before it writes in it.
//! - An entry is proposed only under the leadership in which it was evaluated.
//! - A reply is sent only after every write that its command made or read is committed and applied.
//! - A batch is executed only if it is the next one of its session, counting the batches in flight.
//! - No command is executed behind a cut batch of its session, until the proxy has acknowledged that batch.
//! - While a write batch is partly executed, no other batch is executed.

mod admission;
mod adoption;
mod batches;
mod bundles;
mod conversion;
mod direct;
mod expiry;
mod hold;
mod idle_sessions;
mod indexing;
mod instants;
mod job_entries;
mod job_ticks;
mod jobs;
mod leadership;
mod loads;
mod loan_messages;
mod notifications;
mod parked;
mod progress;
mod proposals;
mod returns;
mod room;
mod script_notices;
mod suspended;
#[cfg(test)]
mod tests;
mod ticks;
mod time;
mod unlogged;
mod wait;
mod wait_queue;

use std::{collections::VecDeque, pin::Pin, sync::Arc, time::Duration};

use daemon::memory::{Holder, Purpose};
use proto::v1::Refusal;
use raft_rocks::{CommittedLeaderId, Raft};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::CancellationToken;
use topology::moves::MoveStage;

use self::{
    admission::SessionSeqs,
    conversion::Conversion,
    direct::EvaluatorCell,
    expiry::ExpirySchedule,
    hold::Hold,
    idle_sessions::IdleSessions,
    jobs::Jobs,
    loads::HeldAnswer,
    loan_messages::LoanMessages,
    parked::Parked,
    proposals::{Outcome, Proposals},
    script_notices::ScriptNotices,
    suspended::{Suspended, yield_between_slices},
    time::GroupTime,
    unlogged::Unlogged,
    wait::{Event, Sources},
};
use super::{
    assignment::{Assignment, Facts},
    execution::Executor,
    loans::Loans,
    machine::StateMachine,
    observers::Observers,
    queues::{LongCommand, ReplyQueue, Request},
    schedule::{Action, Barriers, Progress, Rest, Slice, State, Table, Wait},
    shared::{Phase, Shared},
    view::{EntryHeader, Pending},
};

/// The interval of the leader's periodic work.
const TICK: Duration = Duration::from_millis(100);

/// The leadership phase of this replica.
enum Leadership {
    Follower,
    /// The replica was elected, but has not applied the first entry of its term yet, or knows no facts.
    CatchingUp(CommittedLeaderId),
    /// The replica executes commands, by these facts.
    Serving(CommittedLeaderId, Arc<Facts>),
}

/// The task that executes the batches of one group while this replica leads. Its state is reset with each
/// leadership.
pub struct Evaluator {
    shared: Arc<Shared>,
    raft: Raft<StateMachine>,
    machine: StateMachine,
    leadership: Leadership,
    serving_since: Instant,
    /// The facts at the end of the log.
    logged_facts: Option<Arc<Facts>>,
    time: GroupTime,
    table: Table,
    progress: Progress,
    parked: Parked,
    suspended: Option<Suspended>,
    jobs: Jobs,
    barriers: Barriers,
    /// The command that has recently held the group for the longest time.
    long_command: Option<LongCommand>,
    /// The last job that has held keys.
    long_write: Option<LongCommand>,
    session_seqs: SessionSeqs,
    unlogged: hashbrown::HashMap<u64, Unlogged>,
    executor: Executor,
    pending: Pending,
    proposals: Proposals,
    /// The memory of the pending entry and of those in flight.
    entries_memory: Holder,
    /// The stream of the work that belongs to no batch.
    no_stream: Arc<ReplyQueue>,
    /// The hold of an export, during which the pending entry is not proposed.
    hold: Option<Hold>,
    /// The answers to loads that wait for their entries, oldest first.
    held_answers: VecDeque<HeldAnswer>,
    loan_messages: LoanMessages,
    script_notices: ScriptNotices,
    /// The start and the stage of the group's latest move, as of the end of the log.
    move_stage: (u64, MoveStage),
    observers: Observers,
    assignment: Assignment,
    expiry: ExpirySchedule,
    conversion: Conversion,
    /// The end of the pause after a slice of indexing has failed.
    indexing_paused_until: Option<Instant>,

    idle_sessions: IdleSessions,
}

impl Evaluator {
    pub fn new(shared: Arc<Shared>, raft: Raft<StateMachine>, machine: StateMachine) -> Self {
        let mut pending = Pending::default();
        *pending.loans() = Loans::new(shared.group, shared.node.entropy.next_u64(), shared.settings.planted);
        pending.loans().limit(shared.settings.command_bytes as usize, shared.settings.script_limit);
        pending.indexing_mut().planted = shared.settings.planted;
        Self {
            leadership: Leadership::Follower,
            serving_since: Instant::now(),
            logged_facts: None,
            time: GroupTime::new(0, Instant::now()),
            table: Table::default(),
            progress: Progress::new(Instant::now()),
            parked: Parked::default(),
            suspended: None,
            jobs: Jobs::default(),
            barriers: Barriers::default(),
            long_command: None,
            long_write: None,
            session_seqs: SessionSeqs::default(),
            unlogged: Default::default(),
            executor: Executor::new(shared.clone(), raft.clone()),
            pending,
            proposals: Proposals::default(),
            entries_memory: shared.node.quota.holder(Purpose::Entries, usize::MAX),
            no_stream: Arc::default(),
            hold: None,
            held_answers: VecDeque::new(),
            loan_messages: LoanMessages::default(),
            script_notices: ScriptNotices::default(),
            move_stage: Default::default(),
            observers: Observers::new(shared.node.entropy.next_u64(), &shared.node.quota),
            assignment: Assignment::default(),
            expiry: ExpirySchedule::default(),
            conversion: Conversion::default(),
            indexing_paused_until: None,

            idle_sessions: IdleSessions::new(shared.settings.session_idle),
            shared,
            raft,
            machine,
        }
    }

    /// Runs the evaluator until `stop` is cancelled or the group's Raft has shut down.
    pub async fn run(mut self: Box<Self>, stop: CancellationToken) {
        let mut sources =
            Sources::new(self.shared.clone(), stop.clone(), raft_rocks::RoleWatch::new(&self.raft));
        let mut delay_timer = std::pin::pin!(tokio::time::sleep(TICK));
        self.follow_leadership();
        let _guard = ExitGuard { shared: self.shared.clone(), stop };
        let cell = EvaluatorCell::of(&self.shared);
        loop {
            let pause = self.progress.end_round();
            if let Some(time) = pause {
                self.pause(time).await;
            }
            let rest = self.state().rest();
            let event;
            if pause.is_some() {
                // The long round may have left work undone.
                event = sources.next(rest, async { Event::Work }).await;
            } else if rest.is_lent {
                let mut proposal = self.proposals.take_first();
                let outcome = async { Event::Proposal(proposal.as_mut().await) };
                (self, event) = cell.lend(self, sources.next(rest, outcome)).await;
                self.proposals.put_first(proposal);
            } else {
                event = sources.next(rest, self.own_event(rest, delay_timer.as_mut())).await;
            }
            match event {
                Event::Stop => return self.step_down(),
                Event::Leadership => {
                    self.follow_leadership();
                    sources.tick_in(TICK);
                }
                Event::Proposal(outcome) => self.on_outcome(outcome),
                Event::HoldEnded(release) => self.end_hold(release).await,
                Event::Applied => self.serve_if_caught_up(),
                Event::Request(Request::Adopt) => {
                    self.serve_if_caught_up();
                    self.adopt();
                }
                Event::Request(Request::Hold(request)) => self.begin_hold(request),
                Event::Request(Request::Load(request)) => self.load(request).await,
                Event::Request(Request::Jobs) => self.jobs.is_due = !self.jobs.is_empty(),
                Event::Work | Event::Request(Request::LoanMessages | Request::Messages) => {}
                Event::Tick => {
                    self.on_tick();
                    sources.tick_in(self.tick_interval());
                    // After a long slice a tick is always due, and has cut the pause before the next one short.
                    if self.state().rest().only_yields {
                        yield_between_slices().await;
                    }
                }
            }
            self.work().await;
            if sources.ticks_slowly() && self.tick_interval() <= TICK {
                sources.tick_in(TICK);
            }
            if self.suspended.is_none() && self.shared.place.follow() {
                tokio::task::yield_now().await;
                // A timer of another runtime would wake that runtime's thread whenever it is set.
                delay_timer.set(tokio::time::sleep(TICK));
            }
        }
    }

    /// Resolves when the work in progress can go on.
    async fn own_event(&mut self, rest: Rest, mut delay_timer: Pin<&mut Sleep>) -> Event {
        let lingers_until = self.lingers_until();
        let lapses_at = self.barriers.next_lapse();
        let commit_delay = &self.shared.node.commit_delay;
        let may_propose = async {
            if let Some(until) = lingers_until {
                delay_timer.as_mut().reset(until);
                delay_timer.as_mut().await;
            }
            commit_delay.opened(delay_timer).await;
        };
        tokio::select! {
            biased;
            outcome = self.proposals.first_outcome(), if !self.is_held() => Event::Proposal(outcome),
            release = hold::ended(&mut self.hold) => Event::HoldEnded(release),
            () = self.shared.applied.notified(), if matches!(self.leadership, Leadership::CatchingUp(_)) => Event::Applied,
            () = may_propose, if rest.awaits_commit_delay => Event::Work,
            () = self.parked.fetched.notified(), if !self.parked.is_empty() => Event::Work,
            () = instants::lapse(lapses_at), if rest.awaits_lapse => Event::Work,
            () = throttle(), if rest.polls => Event::Request(Request::Jobs),
            () = yield_between_slices(), if rest.only_yields => Event::Work,
        }
    }

    /// Returns the facts that decide what this evaluator may do now.
    #[inline]
    fn state(&self) -> State {
        let barrier = self.barrier();
        State {
            barrier,
            has_due_barrier: self.due_barriers(barrier).next().is_some(),
            is_serving: self.is_serving(),
            must_stop: self.shared.must_stop(),
            has_hold: self.hold.is_some(),
            slice: match self.suspended {
                None => Slice::None,
                Some(_) if self.pending.awaits_records() => Slice::AwaitsRecords,
                Some(_) => Slice::Ready,
            },
            has_backlog: !self.table.backlog.is_empty(),
            has_parked: !self.parked.is_empty(),
            has_partial_read: self.has_partial_read(),
            has_throttled: !self.table.throttled.is_empty(),
            has_effects: !self.pending.is_empty(),
            pending_bytes: self.pending.len(),
            entries_in_flight: self.proposals.len(),
            is_indexing: self.is_indexing(),
            has_marks: self.has_marks(),
            has_due_job: self.jobs.is_due,
            has_throttled_job: self.jobs.is_throttled,
            is_expiry_overdue: self.expiry.is_overdue(&self.pending),
            has_maxmemory: matches!(&self.leadership, Leadership::Serving(_, facts) if facts.settings.maxmemory > 0),
        }
    }

    fn is_serving(&self) -> bool {
        matches!(self.leadership, Leadership::Serving(..))
    }

    /// Sends the answers that are due, and makes one round through the actions.
    async fn work(&mut self) {
        self.answer_hold();
        self.answer_loads();

        let mut last = None;
        while let Some(action) = self.state().next(last) {
            match action {
                Action::Resume => self.resume().await,
                Action::Lower => self.lower_barriers().await,
                Action::Raise => self.raise_barriers(),
                Action::Index => self.index(),
                Action::Jobs => self.advance_jobs(),
                Action::Loans | Action::NewLoans => self.advance_wait_queue().await,
                Action::Batches => self.evaluate_backlog().await,
                Action::Expire => self.expire_keys(),
                Action::Evict => self.evict_slice(),
                Action::Send => self.send_loan_messages(),
                Action::Propose => self.propose_unless_delayed().await,
            }
            last = Some(action);
        }
        self.supply_jobs();
        self.count_entries();
        assert_eq!(
            self.suspended.is_some(),
            self.table.get(Wait::Slice, 0).is_some(),
            "a suspended batch is in the table"
        );
        self.announce_progress();
        self.shared.set_phase(if self.is_serving() { Phase::Serving } else { Phase::NotServing });
    }

    async fn propose_unless_delayed(&mut self) {
        let is_due = self.is_awaited_by_others()
            || self.lingers_until().is_none() && self.shared.node.commit_delay.is_open(Instant::now());
        if !is_due {
            return;
        }
        if !self.proposals.is_lone() && !self.progress.is_round_over() {
            // Yield first, so that batches about to arrive join this entry and replies are sent before the
            // disk gets busy.
            tokio::task::yield_now().await;
            self.evaluate_backlog().await;
            if self.state().allows(Action::NewLoans) {
                self.advance_wait_queue().await;
            }
            self.send_loan_messages();
        }
        self.propose();
    }

    /// Proposes the pending entry, if it has effects and no entry is in flight.
    fn propose(&mut self) {
        let Leadership::Serving(leader, _) = self.leadership else { return };
        if self.state().allows(Action::Propose) {
            self.store_returns();
            let header = self.next_header(leader);
            self.proposals.push(self.pending.seal(&header), &self.shared, &self.raft, leader);
        }
    }

    /// Returns the header of the entry that is about to be proposed.
    fn next_header(&self, leader: CommittedLeaderId) -> EntryHeader {
        EntryHeader { term: leader.term, time_ms: self.time.now_ms() }
    }

    /// Settles the oldest entry in flight and sends its replies and notifications, or steps down if it
    /// failed.
    fn on_outcome(&mut self, outcome: Outcome) {
        let Some(proposed_at) = outcome else {
            // Raft may still consider this replica the leader. Only the next tick checks that, so that a
            // leader whose proposals are refused does not spin.
            return self.step_down();
        };
        assert!(!self.is_held(), "an entry was committed during a hold");
        let Some(entry) = self.proposals.settle_first() else { return };
        let entry_seq = entry.entry_seq;
        self.pending.settle(entry_seq, &entry.written);
        self.pending.loans().release_bookings(entry_seq);
        self.end_long_expiry();
        self.suspended.iter_mut().for_each(|suspended| suspended.settle(entry_seq));
        let now = Instant::now();
        self.shared.node.commit_delay.answered(entry.commands, proposed_at, now);
        self.shared.node.post.commit.record(now - proposed_at);
        self.note_commit(&entry, now - proposed_at, now);
        entry.held.iter().for_each(|reply| self.session_seqs.forget_if_committed(reply.session, reply.seq));
        self.send_settled(entry);
        self.on_assignment_settled(entry_seq);
        self.jobs.is_due = !self.jobs.is_empty();
        self.supply_jobs();
    }
}

/// Waits before a throttled batch is tried again. Unlike a bare `sleep`, it costs nothing unless it is polled.
async fn throttle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// A guard that closes the inbox when the evaluator ends. Unless the evaluator was asked to stop, the guard
/// marks the replica as failed, so that the node restarts it.
struct ExitGuard {
    shared: Arc<Shared>,
    stop: CancellationToken,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.shared.set_phase(if self.stop.is_cancelled() { Phase::NotServing } else { Phase::Failed });
        for incoming in self.shared.inbox.close() {
            incoming.refuse(Refusal::NotLeader, 0, 0);
        }
    }
}
