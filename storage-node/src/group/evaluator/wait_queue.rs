//! The pass over the wait queue: executes the runs whose keys are at hand, and borrows and lends for the others (ADR 76).

use std::{collections::VecDeque, sync::atomic::Ordering::Relaxed, time::Duration};

use proto::v1::Refusal;
use tokio::time::Instant;

use super::Evaluator;
use crate::group::{
    loans::{Failure, Step, Ticket, Work},
    queues::{Incoming, Lap, Mode},
    schedule::{ENTRY_BYTES_MAX, Wait},
    store::state::GroupState,
    view::{Cause, Limits},
};

/// The most runs that are scouted at once, and the number of scoutings from which on a run asks for no further one.
const SCOUTED_MAX: usize = 64;
const SCOUTINGS_MAX: u32 = 3;

impl Evaluator {
    /// Handles the loan messages that have arrived, and makes a pass over the wait queue if anything has changed.
    pub(super) async fn advance_wait_queue(&mut self) {
        if !self.pending.loans().is_due() && self.shared.mailbox.is_empty() {
            return;
        }
        if self.is_serving() && !self.join() {
            return;
        }
        self.pending.loans().set_due(false);
        let (messages, _) = self.shared.mailbox.take();
        if !self.is_serving() {
            return;
        }
        self.advance_time();
        if !self.leads_now().await || self.shared.must_stop() {
            return;
        }
        let shared = self.shared.clone();
        let state = shared.state.lock();
        let served = self.assignment.in_force(&state.applied).slots;
        let repeats = self.pending.loans().begin_pass(served, shared.node.post.latency(), Instant::now());
        messages.into_iter().for_each(|message| self.receive(&state, message));
        if repeats {
            self.repeat_loan_messages(&state);
        }
        let mut is_complete = self.execute_wait_queue(&state);
        // Bundles come second, because a stream of them could fill every entry.
        is_complete &= self.suspended.is_none() && self.advance_bundles(&state, repeats);
        if self.suspended.is_none() {
            self.pending.loans().borrow(&self.leadership.facts().directory, Instant::now());
            self.lend(&state, repeats);
            let last_room = self.executor.room.is_last.then_some(self.executor.room.bytes);
            self.pending.loans().send_statuses(last_room, Instant::now());
        }
        let (runs, waited) = self.pending.loans().end_pass(is_complete);
        shared.stats.wait_queue_runs.fetch_add(runs, Relaxed);
        shared.stats.wait_queue_us.fetch_add(waited.as_micros() as u64, Relaxed);
        shared.stats.runs_in_wait_queue.store(self.pending.loans().wait_queue().len() as u64, Relaxed);
        self.send_read_notifications();
    }

    /// Tries the runs that are due, oldest first. Returns false if it has had to stop before the last one.
    fn execute_wait_queue(&mut self, state: &GroupState) -> bool {
        let now = Instant::now();
        let facts = self.leadership.facts().clone();
        let silent = self.shared.node.post.silent(now);
        let bytes_max = self.shared.settings.command_bytes;
        let mut last = None;
        let mut has_void_script = false;
        // Only the oldest run may read on while the borrowed records of all take the memory of a whole command.
        let mut may_read = self.pending.loans().home().bytes() as u64 <= bytes_max;
        let mut is_first = true;
        while let Some(ticket) = self.pending.loans().next_run(last) {
            let is_full = self.pending.effects().len_with(0) >= ENTRY_BYTES_MAX;
            if self.suspended.is_some() || is_full || self.progress.is_round_over() {
                return false;
            }
            last = Some(ticket);
            if self.pending.loans().should_divide(ticket, bytes_max) {
                self.take_turn(state, ticket, Some(Failure::Deferred));
                continue;
            }
            match self.pending.loans().step(ticket, (&facts.directory, &silent), bytes_max, now) {
                Step::Wait => {}
                Step::Try if !may_read && !is_first && self.pending.loans().has_borrowed(ticket) => {}
                Step::Try => has_void_script |= self.take_turn(state, ticket, None),
                Step::Fail(failure) => {
                    self.take_turn(state, ticket, Some(failure));
                    may_read = true;
                }
            }
            is_first = is_first && (may_read || !self.pending.loans().has_borrowed(ticket));
        }
        if has_void_script && self.suspended.is_none() {
            self.scout(state);
        }
        self.suspended.is_none()
    }

    /// Executes a run, or lets it fail. Returns true if it begins with a script that has missed keys.
    fn take_turn(&mut self, state: &GroupState, ticket: Ticket, failure: Option<Failure>) -> bool {
        let time = Duration::from_millis(self.time.now_ms());
        match self.pending.loans().begin_turn(ticket, failure, time) {
            Some(Work::Batch(batch)) => {
                let mut incoming = self.table.take(Wait::Keys, batch.session).expect("a run is in the table");
                let (waited, now) = incoming.stopwatch.lap(Lap::WaitQueue);
                if let Some(job) = self.long_write.filter(|job| now - job.ended < waited) {
                    incoming.stopwatch.blame(job, false);
                }
                incoming.mode = Mode::Run;
                self.admit(state, incoming);
            }
            Some(Work::Wake(head)) => {
                self.without_batch(state, |mut execution| execution.retry_blocked(VecDeque::from([head])));
            }
            None => {}
        }
        if self.suspended.is_some() {
            return false;
        }
        let loans = self.pending.loans();
        let stays = loans.wait_queue().run(ticket).begins_with_script();
        loans.end_turn();
        stays
    }

    /// Puts a batch into the wait queue, or back after its attempt has missed keys.
    pub(super) fn enter_wait_queue(&mut self, mut incoming: Incoming) {
        // As with a blocked batch, the sequence number is used up only by the execution.
        self.session_seqs.remove(incoming.batch.session);
        let loans = self.pending.loans();
        let is_fresh = incoming.mode.rules().is_fresh;
        let memory = &self.shared.wait_queue_memory;
        if is_fresh && self.table.get(Wait::Keys, incoming.batch.session).is_some() {
            // A resent batch takes the place of its first attempt, and so needs no further room.
            incoming.charge(memory);
        } else if is_fresh
            && (loans.wait_queue().is_full() || !incoming.try_charge(memory, |reserves| &reserves.wait_queue))
        {
            loans.forget_misses();
            return incoming.refuse(Refusal::Overloaded, 0, 0);
        }
        if is_fresh && incoming.batch.seq > 0 {
            self.shared.node.commit_delay.arrived(incoming.batch.follows.len() as u64, Instant::now());
        }
        loans.enter(&incoming.batch, &self.leadership.facts().directory, self.time.now_ms(), Instant::now());
        self.table.put(Wait::Keys, incoming.batch.session, incoming);
    }

    /// Tries the waiting scripts on top of each other's writes, only to claim the keys that they will need when their turn
    /// comes. Otherwise each would learn them only after the one before it has ended.
    fn scout(&mut self, state: &GroupState) {
        let runs = self.pending.loans().wait_queue().runs();
        let scripts =
            runs.filter(|(_, run)| run.begins_with_script() && !run.is_aside() && !run.claims_groups());
        let scripts = Vec::from_iter(scripts.take(SCOUTED_MAX).map(|(ticket, run)| (ticket, run.scoutings)));
        let fresh = scripts.iter().filter(|(_, scoutings)| *scoutings < SCOUTINGS_MAX).count();
        if scripts.len() < 2 || 2 * fresh < scripts.len() {
            return;
        }
        let lookups = self.pending.lookups();
        self.pending.begin_transaction(state, Cause::Command { limits: Limits::default(), no_touch: false });
        for (ticket, _) in scripts {
            let session = self.pending.loans().wait_queue().run(ticket).batch().map(|batch| batch.session);
            if let Some(incoming) = session.and_then(|session| self.table.take(Wait::Keys, session)) {
                self.execution(state, &incoming).scout(ticket.seed());
                self.table.put(Wait::Keys, incoming.batch.session, incoming);
            }
            self.pending.loans().claim_scouted(ticket);
        }
        self.pending.end_transaction(state).discard();
        self.pending.restore_lookups(lookups);
    }
}
