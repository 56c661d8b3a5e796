//! The recovery of a queue from refused batches, lost attempts and lost sessions.

use std::collections::VecDeque;

use topology::StoreId;

use super::{
    super::{
        Origin,
        backoff::{self, Rng},
        batch::{Filling, Flight, Payload, Unanswered},
    },
    Queue,
};
use crate::{backend::replica_after, backend_api::RouteError};

/// The time in milliseconds that a queue waits, after a refusal, for the replies to its other batches in
/// flight. Then they count as lost.
pub(super) const DRAIN_MS: u64 = 500;
/// A leader that replied within this many milliseconds is kept even if meta names another one.
const DEPOSED_AFTER_MS: u64 = 300;

impl<S: Origin> Queue<S> {
    pub(super) fn drained(&self, now_ms: u64) -> bool {
        !self.any_in_flight() || self.recovering_since_ms.is_some_and(|since| now_ms >= since + DRAIN_MS)
    }

    /// Ends the wait for batches in flight if all have been answered or the wait has timed out, and prepares
    /// them for resending. Returns true if the wait is over.
    pub fn finish_drain(&mut self, now_ms: u64) -> bool {
        let over = self.recovering_since_ms.is_some() && self.drained(now_ms);
        if over {
            self.lose_all();
        }
        over
    }

    /// Records a successful reply from the group, which resets the backoff.
    pub fn reached(&mut self, now_ms: u64) {
        self.attempts = 0;
        self.answered_at_ms = Some(now_ms);
        self.asked_since_ms = None;
    }

    /// Marks the batch at position `at` for resending, because its attempt was refused.
    pub fn refuse(&mut self, at: usize, outcome_known: bool) {
        let batch = &mut self.unanswered[at];
        batch.flight = Flight::Ready;
        batch.unknown |= !outcome_known;
        self.count_in_flight();
    }

    /// Leaves the recovery phase after the stream broke, so that the next [`recover`](Self::recover) starts a
    /// new and longer backoff delay.
    pub fn stop_draining(&mut self) {
        self.recovering_since_ms = None;
    }

    /// Starts recovery: after a backoff delay the failed batches are resent, before any new batch. Returns
    /// false if the queue is already recovering.
    pub fn recover(&mut self, now_ms: u64, rng: &mut Rng) -> bool {
        if self.recovering_since_ms.is_some() {
            return false;
        }
        self.recovering_since_ms = Some(now_ms);
        self.attempts += 1;
        self.not_before_ms = now_ms + backoff::delay_ms(self.attempts, rng);
        self.woken = false;
        true
    }

    /// Switches to the hinted leader, or else to the next replica. After the first failure, a hint is
    /// followed without delay.
    pub fn redirect(&mut self, hint: Option<StoreId>, now_ms: u64) {
        match hint {
            Some(leader) if Some(leader) != self.target => {
                self.target = Some(leader);
                if self.attempts <= 1 {
                    self.not_before_ms = now_ms;
                }
            }
            _ => self.target = replica_after(&self.replicas, self.target),
        }
        self.woken = false;
    }

    /// Returns the number of consecutive failed attempts.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    pub fn retry_at_once(&mut self, now_ms: u64) {
        if self.attempts <= 1 {
            self.not_before_ms = now_ms;
        }
    }

    /// Switches to the leader that meta reports, and treats the attempts in flight at the old one as lost.
    /// The report is ignored as outdated if the current target has just replied.
    pub fn follow(&mut self, leader: StoreId, term: u64, now_ms: u64) {
        let answers =
            self.any_in_flight() && self.answered_at_ms.is_some_and(|at| now_ms < at + DEPOSED_AFTER_MS);
        if term <= self.leader_term || !self.replicas.contains(&leader) || answers {
            return;
        }
        self.leader_term = term;
        if self.target == Some(leader) {
            return;
        }
        self.target = Some(leader);
        self.not_before_ms = now_ms;
        self.woken = false;
        self.lose_all();
    }

    /// Abandons the attempts that have been in flight for `patience_ms` or longer. Returns true if there were
    /// any.
    pub fn give_up(&mut self, now_ms: u64, patience_ms: u64) -> bool {
        let is_stale = |b: &Unanswered<S>| b.in_flight() && now_ms >= b.sent_at_ms + patience_ms;
        let stale: Vec<_> = (0..self.unanswered.len()).filter(|&at| is_stale(&self.unanswered[at])).collect();
        for &at in &stale {
            self.refuse(at, false);
        }
        !stale.is_empty()
    }

    /// Treats every attempt in flight as lost. Also forgets that the stream was woken, since that stream may
    /// be gone.
    pub fn lose_all(&mut self) {
        self.woken = false;
        self.unanswered.iter_mut().for_each(Unanswered::lose);
        self.count_in_flight();
        self.prepare_again();
    }

    /// Prepares the batches for resending, once none is in flight: drops unwanted reads, and withdraws
    /// batches that are unwanted or whose slots moved.
    fn prepare_again(&mut self) {
        // A read batch that no client waits for can be dropped; a write batch must still consume its sequence
        // number.
        let freed = &mut self.freed_bytes;
        self.unanswered.retain(|b| {
            let keep = b.seq > 0 || b.has_sink();
            *freed += if keep { 0 } else { b.commands.weight() };
            keep
        });
        for batch in self.unanswered.iter_mut().filter(|b| b.flight == Flight::Ready) {
            if self.moving.is_some() && batch.seq == 0 {
                batch.flight = Flight::Withdrawn;
            }
            batch.withdraw |= self.moving.is_some() || !batch.has_sink();
        }
    }

    pub fn lose_session(&mut self) {
        self.session_lost = true;
    }

    pub fn session_is_lost(&self) -> bool {
        self.session_lost && !self.any_in_flight()
    }

    /// Starts a new session. Writes that may have been executed in the old one fail and are added to
    /// `failed`; the other batches get new sequence numbers. Returns the weight freed, in bytes.
    pub fn renew_session(&mut self, session: u64, failed: &mut Vec<(S, RouteError)>) -> usize {
        self.session = session;
        self.session_lost = false;
        self.last_seq = 0;
        let mut freed = 0;
        let mut again = VecDeque::new();
        for batch in std::mem::take(&mut self.unanswered) {
            if batch.seq == 0 || batch.flight == Flight::Withdrawn {
                again.push_back(Unanswered { seq: 0, ..batch });
            } else if batch.unknown {
                freed += batch.commands.weight();
                let (reads, weight) = fail_writes(batch, failed);
                freed -= weight;
                again.extend(reads);
            } else if batch.withdraw {
                again.push_back(Unanswered { seq: 0, flight: Flight::Withdrawn, ..batch });
            } else {
                self.last_seq += 1;
                again.push_back(Unanswered { seq: self.last_seq, ..batch });
            }
        }
        self.unanswered = again;
        freed
    }
}

/// Fails the writes of a batch whose outcome is unknown. Returns its reads as a new batch, since they can
/// safely be repeated, and that batch's weight.
fn fail_writes<S: Origin>(
    batch: Unanswered<S>,
    failed: &mut Vec<(S, RouteError)>,
) -> (Option<Unanswered<S>>, usize) {
    let mut reads = Filling::default();
    let mut weight = 0;
    batch.commands.each(|mut entry, bytes| {
        if entry.write {
            failed.extend(entry.sink.take().map(|sink| (sink, RouteError::Unknown)));
        } else if entry.sink.is_some() {
            weight += reads.push(entry, &Payload::Encoded(bytes));
        }
    });
    let kept = (!reads.is_empty()).then(|| Unanswered::new(0, reads.close(), Flight::Ready));
    (kept, weight)
}
