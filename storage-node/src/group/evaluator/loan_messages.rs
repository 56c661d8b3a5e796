//! Receives and sends the messages about loans (ADR 76).
//!
//! Invariants:
//! - A message that grants, returns or confirms is decided under the lease, and leaves once all that was evaluated before it
//!   is applied.
//! - An evaluator joins in only after an entry of its own is applied, because an earlier one of the same term may have
//!   proposed an entry that is still on its way.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use datatypes::{StoreError, database, key};
use proto::v1::{ImportPhase, LoanLend, LoanMessage, LoanName, RunningScript, loan_message::Body};
use tokio::time::Instant;
use topology::GroupId;

use super::{Evaluator, time::AHEAD_MAX_MS};
use crate::{
    engine::EngineError,
    group::{
        EntrySeq,
        loans::{Arrival, Outbox, Task, group_named_by},
        schedule::Wait,
        store::state::GroupState,
    },
};

/// The time for which an entry with only returns waits for the next request, which a lone client causes right after its reply.
const LINGER: Duration = Duration::from_millis(2);

/// An evaluator's progress in joining the exchange of messages.
#[derive(Default, Clone, Copy)]
enum Joining {
    #[default]
    NotBegun,
    /// The evaluator waits until this entry is settled.
    Begun(EntrySeq),
    Done,
}

/// The messages that an evaluator holds back.
#[derive(Default)]
pub(super) struct LoanMessages {
    joining: Joining,
    /// The messages that wait until an entry is settled, oldest first.
    held: VecDeque<(EntrySeq, GroupId, Body)>,
    /// The last entry that began with a return, and the time until which it waits for more.
    lingering: Option<(EntrySeq, Instant)>,
}

impl Evaluator {
    /// Reads the loans, stored returns, bookings and verdicts from a state that has applied the whole log. They date from the
    /// start of the leadership, also when they are read again, so that a search which has arrived since waits for them.
    pub(super) fn load_loans(&mut self, state: &GroupState) -> Result<(), EngineError> {
        self.pending.loans().load(state, self.serving_since)?;
        if self.pending.loans().lender().bookings.has_keys() {
            // A booking of an earlier evaluator may have been applied since the first half of a double read.
            self.pending.read_stamps().note_all();
        }
        Ok(())
    }

    /// Begins to join, unless that has begun. Returns true once it is done.
    pub(super) fn join(&mut self) -> bool {
        match self.loan_messages.joining {
            Joining::NotBegun => {
                self.need_entry();
                self.loan_messages.joining = Joining::Begun(self.pending.entry_seq());
            }
            Joining::Begun(entry_seq) if self.proposals.is_settled(entry_seq) => {
                let shared = self.shared.clone();
                let state = shared.state.lock();
                match self.load_loans(&state) {
                    Ok(()) => self.loan_messages.joining = Joining::Done,
                    Err(_) => state.note_disk_failure(),
                }
            }
            Joining::Begun(_) | Joining::Done => {}
        }
        self.has_joined()
    }

    pub(super) fn has_joined(&self) -> bool {
        matches!(self.loan_messages.joining, Joining::Done)
    }

    /// Makes sure that the pending entry will be proposed, although it may change nothing but the group's time.
    pub(super) fn need_entry(&mut self) {
        if self.pending.is_empty() {
            self.pending.effects().force_entry();
        }
    }

    pub(super) fn receive(
        &mut self,
        state: &GroupState,
        LoanMessage { from, time_ms, stamp, body }: LoanMessage,
    ) {
        let from = GroupId(from);
        let now = Instant::now();
        let facts = self.leadership.facts().clone();
        let is_timely = time_ms <= self.shared.clock_ms() + AHEAD_MAX_MS;
        let hands_over =
            matches!(body, Some(Body::Lend(_) | Body::GiveBack(_) | Body::Report(_) | Body::Verdicts(_)));
        // A key that has expired in one group must not be alive in the other.
        if is_timely && hands_over {
            self.time.raise_to(time_ms);
        }
        if hands_over {
            self.pending.journal().raise(stamp);
        }
        let arrival =
            Arrival { from, is_timely, directory: &facts.directory, time_ms: self.time.now_ms(), now };
        let (loans, effects) = self.pending.loans_and_effects();
        match loans.receive(body, arrival, effects) {
            Some(Task::HandOver(loan)) => self.hand_over(state, vec![(from, loan)]),
            Some(Task::Read(read)) => {
                let records = self.without_batch(state, |mut execution| execution.read_lent(read));
                self.answer(from, records.map(Body::Records));
            }
            Some(Task::TakeBack(returned)) => self.take_back(state, from, returned, now),
            Some(Task::Await(awaited)) => {
                self.without_batch(state, |mut execution| execution.add_awaiting(from, &awaited));
            }
            Some(Task::Relay(script)) => self.relay_script(from, &script),
            Some(Task::Supply(id, read, records)) => {
                if let Some(job) = self.jobs.uncommitted.iter().find(|job| job.link.id == id) {
                    job.link.supply(read, records);
                }
            }
            Some(Task::Restart(id)) => self.restart_jobs(|job| job.link.id == id),
            None => {}
        }
    }

    /// Lets the pending entry wait for more if it begins with a return.
    pub(super) fn linger(&mut self, now: Instant) {
        if self.pending.is_empty() {
            self.loan_messages.lingering = Some((self.pending.entry_seq(), now + LINGER));
        }
    }

    /// Takes the records for which the suspended script waits. Returns true if it is to go on.
    pub(super) fn receive_records(&mut self) -> bool {
        let loans = self.pending.loans();
        loans.receive_awaited(self.shared.mailbox.take_records());
        // Only then does the script's proxy wait beyond its own deadline too.
        if self.script_notices.is_announced() {
            loans.extend_if_answered(Instant::now());
        }
        loans.end_wait(self.shared.settings.command_bytes, Instant::now())
    }

    /// Queues the lender's answer. After an error there is none, and the home asks again.
    pub(super) fn answer(&mut self, home: GroupId, answer: Result<Body, StoreError>) {
        match answer {
            Ok(answer) => self.pending.loans().send(home, answer),
            Err(error) => {
                tracing::warn!(group = self.shared.group.0, home = home.0, %error, "cannot answer about a lent key yet")
            }
        }
    }

    fn hand_over(&mut self, state: &GroupState, lent: Vec<(GroupId, LoanName)>) {
        if lent.is_empty() {
            return;
        }
        let answers = self.without_batch(state, |mut execution| {
            let memory_use = execution.own_use();
            Vec::from_iter(lent.into_iter().map(|(home, loan)| (home, execution.lend(loan, memory_use))))
        });
        for (home, lend) in answers {
            let lend = lend.map(|lend| Body::Lend(self.with_awaited_keys(home, lend)));
            self.answer(home, lend);
        }
    }

    /// Adds to a loan the keys for which commands are blocked outside its home.
    fn with_awaited_keys(&mut self, home: GroupId, lend: LoanLend) -> LoanLend {
        let Some(loan) = &lend.loan else { return lend };
        let is_reserved = self.pending.loans().reserved().has(&loan.key);
        let awaited = match group_named_by(&loan.key) {
            Some(_) => self.observers.awaited_outside(home),
            None if is_reserved || self.observers.is_awaited_outside(&loan.key, home) => {
                vec![loan.key.clone()]
            }
            None => Vec::new(),
        };
        LoanLend { awaited, is_reserved, ..lend }
    }

    /// Declines the requests that the group cannot grant, grants those for free keys, and recalls the loans that are wanted.
    pub(super) fn lend(&mut self, state: &GroupState, repeats: bool) {
        if self.pending.loans().lender().is_idle() {
            return;
        }
        let group = self.shared.group;
        let has_room = self.has_room_to_lend();
        // The group of slot 0 loads for as long as any other does. So its request is the import's, which changes indexes.
        let is_loading = self.pending.import_phase() == ImportPhase::ImportLoading;
        let importer = || self.leadership.facts().directory.owner(topology::slot_of(b""));
        let lends_all = !is_loading || self.pending.loans().lender().is_wanted_only_by(group, importer());
        let all_serve = self.executor.slot_states.all_serve();
        let in_force = self.assignment.in_force(&state.applied);
        // The home may not know a new namespace rule yet, whose search for conflicting keys this group has finished.
        let can_lend = |name: &[u8]| match key::parse_head(name) {
            Some(head) => {
                !is_loading
                    && in_force.slots.contains(head.slot)
                    && (database::is_shards(head.db) || in_force.namespaces.of(head.key).is_none())
            }
            None => {
                lends_all
                    && group_named_by(name) == Some(group)
                    && in_force.namespaces.changing().next().is_none()
            }
        };
        let (loans, effects) = self.pending.loans_and_effects();
        let now = Instant::now();
        let lent = loans.lend(effects, (|name: &[u8]| all_serve && can_lend(name), has_room), repeats, now);
        lent.iter().for_each(|(home, loan)| self.shared.lending.lock().count(&loan.key, *home, now));
        self.shared.stats.lent_keys.fetch_add(lent.len() as u64, Relaxed);
        self.hand_over(state, lent);
    }

    /// Repeats what has had no effect, and forgets what has run out.
    pub(super) fn repeat_loan_messages(&mut self, state: &GroupState) {
        let times = (self.time.now_ms(), Instant::now());
        let (loans, effects) = self.pending.loans_and_effects();
        let is_blocked_on = |head: &[u8]| self.observers.blocked.is_blocked_on(head);
        for (home, body) in loans.repeat(&self.leadership.facts().directory, is_blocked_on, effects, times) {
            self.receive(state, LoanMessage { from: home.0, time_ms: 0, stamp: 0, body: Some(body) });
        }
    }

    /// Adds the returns of changed keys to the pending entry, which is about to be sealed.
    pub(super) fn store_returns(&mut self) {
        let (loans, effects) = self.pending.loans_and_effects();
        if loans.store_returns(&self.leadership.facts().directory, effects) {
            self.send_loan_messages();
        }
    }

    /// Returns true if a command of another group waits for the pending entry, whose clients the commit delay would wait for in vain.
    pub(super) fn is_awaited_by_others(&mut self) -> bool {
        let entry_seq = self.pending.entry_seq();
        let mut held = self.loan_messages.held.iter().rev().take_while(|(due, ..)| *due == entry_seq);
        self.pending.loans().home().has_changes() || held.any(|(.., body)| !matches!(body, Body::Done(_)))
    }

    /// Returns the time until which the pending entry is not proposed, if it has returns and nothing waits for it.
    pub(super) fn lingers_until(&self) -> Option<Instant> {
        let (entry_seq, until) = self.loan_messages.lingering?;
        let lingers = entry_seq == self.pending.entry_seq() && !self.proposals.has_held();
        (lingers && Instant::now() < until).then_some(until)
    }

    /// Sends the messages that may leave, and holds the others back.
    pub(super) fn send_loan_messages(&mut self) {
        let stamp = self.pending.journal().head.clock;
        let due = self.pending.latest_entry();
        let Outbox { at_once, when_applied, extended } = self.pending.loans().take_outbox();
        for run in extended.into_iter().filter_map(|session| self.table.get(Wait::Keys, session)) {
            // This notice suspends the proxy's deadline too, and makes no client get BUSY.
            run.sink.push_running(RunningScript {
                group: self.shared.group.0,
                over: true,
                ..RunningScript::default()
            });
        }
        let held = &mut self.loan_messages.held;
        let woken = &mut self.observers.awaited.woken;
        if held.is_empty() && woken.is_empty() && at_once.is_empty() && when_applied.is_empty() {
            return;
        }
        held.extend(when_applied.into_iter().map(|(to, body)| (due, to, body)));
        let settled = std::iter::from_fn(|| held.pop_front_if(|(due, ..)| self.proposals.is_settled(*due)));
        let woken = woken.drain(..).map(|(home, head)| (home, Body::Wake(head)));
        let (from, time_ms, mut by_group) =
            (self.shared.group.0, self.time.now_ms(), BTreeMap::<_, Vec<_>>::new());
        for (to, body) in settled.map(|(_, to, body)| (to, body)).chain(at_once).chain(woken) {
            by_group.entry(to).or_default().push(LoanMessage { from, time_ms, stamp, body: Some(body) });
        }
        by_group.into_iter().for_each(|(to, messages)| self.shared.node.post.send(to, messages));
    }
}
