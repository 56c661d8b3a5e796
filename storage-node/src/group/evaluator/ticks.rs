//! The evaluator's periodic work, and the interval at which it is done.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use super::{Evaluator, Leadership, TICK};
use crate::group::schedule::Wait;

/// The tick interval of an idle evaluator, which only checks that it has not missed a change of leadership.
const IDLE_TICK: Duration = Duration::from_millis(500);

impl Evaluator {
    /// Checks leadership and, on the leader, adopts meta's assignment and deletes expired keys and idle
    /// sessions.
    pub(super) fn on_tick(&mut self) {
        // RocksDB writes its memtables without notice.
        self.shared.status.publish(&self.shared.state.lock());
        self.follow_leadership();
        *self.shared.stats.waits.lock() = self.table.waits();
        self.remove_unused_spools();
        if !self.is_serving() {
            self.serve_if_caught_up();
            return;
        }
        self.stop_stale_tracking();
        if !self.is_at_rest() && !self.leadership.hears_quorum(&self.shared, &self.raft) {
            if self.has_lost_quorum() {
                self.release_stuck();
            }
            return;
        }
        // Lenders may forget the requests of a suspended leader, so its first pass afterwards repeats them.
        self.pending.loans().tick();
        if self.suspended.is_some() {
            return;
        }
        self.advance_time();
        self.adopt();
        self.tick_jobs();
        self.observers.blocked.remove_closed(&mut self.table);
        self.observers.awaited.forget_old(tokio::time::Instant::now());
        self.shared.lending.lock().note_oldest(self.pending.loans().lender());
        if self.measure_room().is_last {
            return;
        }
        self.expire_on_tick();
        self.claim_idle_entries();
        self.convert();
        let state = self.shared.state.lock();
        let (journal, effects) = self.pending.journal_and_effects();
        if let Err(error) = journal.trim(&state, self.time.now_ms(), effects) {
            tracing::error!(group = self.shared.group.0, %error, "cannot trim the journal; retrying");
        }
        self.pending.usage().reserve(state.applied.key_counts.sum());
        for session in self.idle_sessions.due(&state.sessions, self.time.now_ms()) {
            if self
                .unlogged
                .get(&session)
                .is_some_and(|it| !it.is_active_within(self.shared.settings.session_idle))
            {
                self.unlogged.remove(&session);
                self.session_seqs.remove(session);
            }
            if self.session_seqs.get(session).is_none() && self.table.get(Wait::Job, session).is_none() {
                self.pending.effects().drop_session(session);
            }
        }
    }

    /// Returns the time until the next tick.
    pub(super) fn tick_interval(&self) -> Duration {
        match self.leadership {
            Leadership::Follower => IDLE_TICK,
            Leadership::Serving(..)
                if self.is_at_rest() && self.observers.is_empty() && !self.is_converting() =>
            {
                let quiet_ms = self.expiry.quiet_for_ms(&self.pending, self.time.now_ms());
                quiet_ms.map_or(TICK, |ms| Duration::from_millis(ms).min(IDLE_TICK))
            }
            _ => TICK,
        }
    }

    /// Returns true if no entry is in flight, no batch is suspended or a job, no command is blocked and no key is lent or borrowed.
    fn is_at_rest(&self) -> bool {
        self.proposals.is_empty()
            && self.suspended.is_none()
            && self.jobs.is_empty()
            && self.observers.blocked.is_empty()
            && self.pending.has_no_loans()
    }

    /// Returns true if the lease is not merely late, as it often is with distant followers or between the long commands
    /// of a transaction.
    fn has_lost_quorum(&self) -> bool {
        let Leadership::Serving(leader, _) = &self.leadership else { return true };
        let is_late = self.suspended.as_ref().is_some_and(|batch| !batch.runs_script())
            || raft_rocks::holds_lease(&self.raft, leader, 2 * self.shared.settings.lease);
        !is_late || self.shared.status.has_handed_over(leader.term)
    }

    /// Refuses all waiting batches after the quorum was lost, so that proxies look for another leader. The
    /// entries in flight and the pending entry stay, and a retried write batch can still receive its reply
    /// from them.
    fn release_stuck(&mut self) {
        self.observers.blocked.refuse_all(&mut self.table);
        self.proposals.refuse_held(0);
        self.held_answers.clear();
        self.table.backlog.extend(self.shared.inbox.take());
        // The bookings stay, and a suspended batch goes on.
        self.cancel_jobs(|_| true);
        self.jobs.queued.clear();
        self.table.refuse(
            &[Wait::Disk, Wait::Order, Wait::Stream, Wait::Barrier, Wait::Keys, Wait::Job, Wait::Verdict],
            0,
            0,
        );
        self.parked.clear();
        self.pending.loans().withdraw_all();
        self.shared.stats.runs_in_wait_queue.store(0, Relaxed);
    }
}
