//! A leader's part in the reads that see all groups at one instant (docs/internals/instants.md).
//!
//! Invariants:
//! - A read is executed only under the lease, and behind a barrier that has stood since this leader has reported its returns.
//! - Its reply waits until those returns are committed, because other groups have shown them to the same read.
//! - The snapshot of its job has no write that has followed the barrier.

use std::time::Duration;

use commands::wire::{self, Outcome};
use planted::Bug;
use proto::v1::{Batch, BatchReply, RaisedBarrier, Refusal, instant_step::Kind};
use tokio::time::{Instant, sleep_until};

use super::{Evaluator, time::AHEAD_MAX_MS};
use crate::group::{
    queues::Incoming,
    schedule::{Age, Barrier, Wait},
    store::state::GroupState,
};

/// The longest time for which a proxy may let writes wait.
const LIMIT_MAX: Duration = Duration::from_secs(2);

fn age_of(batch: &Batch) -> Age {
    (batch.instant.as_ref().map_or(0, |step| step.time_ms), batch.session)
}

fn end_with(incoming: &Incoming, outcome: &Outcome) {
    let (mut encoded, mut replies) = (Vec::new(), Vec::new());
    outcome.encode(0, &mut encoded);
    wire::put_bytes(&mut replies, &encoded);
    incoming.sink.push(BatchReply {
        id: incoming.batch.id,
        replies: replies.into(),
        ..BatchReply::default()
    });
}

/// Waits until a barrier lapses. Never resolves if none can.
pub(super) async fn lapse(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

impl Evaluator {
    #[inline]
    pub(super) fn barrier(&self) -> Barrier {
        match self.bars_writes() {
            false => Barrier::None,
            true if self.barriers.are_over(self.pending.is_empty()) => Barrier::Over,
            true if self.has_barred_work() => Barrier::Awaited,
            true => Barrier::Unnoticed,
        }
    }

    fn has_barred_work(&self) -> bool {
        !self.table.barred.is_empty()
            || !self.parked.is_empty()
            || self.barriers.has_missed_tick
            || self.jobs.is_due
            || self.pending.are_loans_due()
            || !self.shared.mailbox.is_empty()
            || self.expiry.is_overdue(&self.pending)
    }

    /// Returns the sessions that get their barriers now.
    #[inline]
    pub(super) fn due_barriers(&self, barrier: Barrier) -> impl Iterator<Item = u64> {
        let is_open = matches!(barrier, Barrier::None | Barrier::Unnoticed);
        let ages = self.table.barrier_requests().map(|request| age_of(&request.batch));
        ages.filter(move |age| is_open || self.barriers.admit(*age)).map(|(_, session)| session)
    }

    /// Returns true if writes must wait behind a barrier.
    #[inline]
    pub(super) fn bars_writes(&self) -> bool {
        self.barriers.is_closed() && !self.shared.settings.planted.has(Bug::OpenBarrier)
    }

    /// Answers the requests for lent records, which change nothing. A home whose script waits for them cannot raise its barrier.
    async fn answer_homes(&mut self) {
        let reads = self.shared.mailbox.take_reads();
        if !reads.is_empty() && self.has_joined() && self.leads_now().await {
            let shared = self.shared.clone();
            let state = shared.state.lock();
            reads.into_iter().for_each(|read| self.receive(&state, read));
        }
    }

    pub(super) async fn lower_barriers(&mut self) {
        if self.barrier() == Barrier::Awaited {
            self.answer_homes().await;
        }
        self.barriers.lapse(Instant::now());
        if self.barriers.are_over(self.pending.is_empty()) {
            let has_missed_tick = self.barriers.has_missed_tick;
            self.barriers.open();
            self.table.unbar();
            if has_missed_tick && !self.executor.room.is_last {
                self.expire_on_tick();
            }
        }
    }

    pub(super) fn raise_barriers(&mut self) {
        self.advance_time();
        let now = Instant::now();
        let report = self.report_for_barrier();
        for session in Vec::from_iter(self.due_barriers(self.barrier())) {
            let incoming = self.table.take(Wait::Barrier, session).expect("a request is in the table");
            let Some(step) = &incoming.batch.instant else { continue };
            if step.drains || report.is_draining {
                self.pending.loans().drain(now);
            }
            if !report.is_draining {
                let limit = Duration::from_millis(step.limit_ms).min(LIMIT_MAX);
                self.barriers.raise(age_of(&incoming.batch), now + limit);
            }
            let barrier = Some(Box::new(report.clone()));
            incoming.sink.push(BatchReply { id: incoming.batch.id, barrier, ..BatchReply::default() });
        }
    }

    fn report_for_barrier(&mut self) -> RaisedBarrier {
        // An earlier evaluator of this term may have proposed a return that this one does not know yet.
        let has_joined = self.join();
        let shared = self.shared.clone();
        let slots = self.assignment.in_force(&shared.state.lock().applied).slots.to_bytes().into();
        let loans = self.pending.loans();
        let returns = loans.open_returns().filter(|_| has_joined);
        RaisedBarrier {
            slots,
            time_ms: self.time.now_ms(),
            is_draining: returns.is_none(),
            returns: returns.unwrap_or_default(),
            homes: loans.lender().homes().into_iter().map(|home| home.0).collect(),
        }
    }

    /// Handles a read batch that is a step of an instant.
    pub(super) fn take_instant_step(&mut self, state: &GroupState, incoming: Incoming) {
        let session = incoming.batch.session;
        match incoming.batch.instant.as_ref().map(|step| step.kind()) {
            Some(Kind::Raise) => return self.table.put(Wait::Barrier, session, incoming),
            Some(Kind::Read) => match self.barriers.remove(session) {
                Some(age) => self.read_at_instant(state, incoming, age),
                // A job that must begin again has met keys that are not at hand.
                None if incoming.batch.is_job => end_with(&incoming, &Outcome::Deferred),
                None => end_with(&incoming, &Outcome::Cancelled),
            },
            Some(Kind::Release) | None => {
                self.barriers.remove(session);
                self.table.take(Wait::Barrier, session);
                // Any batch ends the job of its session.
                self.evaluate(state, incoming);
            }
        }
        if self.barrier() == Barrier::Over && !self.has_barred_work() {
            self.barriers.open();
        }
    }

    fn read_at_instant(&mut self, state: &GroupState, mut incoming: Incoming, age: Age) {
        if incoming.sink.is_backlogged() {
            return incoming.refuse(Refusal::Overloaded, 0, 0);
        }
        let Some(step) = &mut incoming.batch.instant else { return };
        // No later write of any group may have an earlier time than the read.
        if step.time_ms <= self.shared.clock_ms() + AHEAD_MAX_MS {
            self.time.raise_to(step.time_ms);
        }
        let loans = self.pending.loans();
        loans.end_draining();
        let is_skipped = self.shared.settings.planted.has(Bug::InstantWithoutReturns);
        step.returns.retain(|open| loans.lender().has_loan(&open.key, open.loan) && !is_skipped);
        if loans.home().has_returns() || loans.home().has_changes() {
            incoming.due = self.pending.latest_entry();
        }
        let jobs_before = self.jobs.uncommitted.len();
        self.evaluate(state, incoming);
        if self.jobs.uncommitted.len() > jobs_before && !self.pending.is_empty() {
            self.barriers.keep_until_sealed(age);
        }
    }

    /// Makes a read that has proved to be long a job at once, since it could not come back to the same instant.
    pub(super) fn begin_job_at_instant(&mut self, state: &GroupState, mut incoming: Incoming) {
        incoming.batch.is_job = true;
        incoming.batch.queue_wait_ms = incoming.batch.instant.as_ref().map_or(0, |step| step.limit_ms);
        if let Some(declined) = self.begin_job(state, incoming) {
            end_with(&declined, &Outcome::Deferred);
        }
    }
}
