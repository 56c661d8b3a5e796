//! Admission of batches: each write batch of a session is executed exactly once, in sequence order.

use std::{collections::HashMap, time::Duration};

use planted::Bug;
use proto::v1::{Batch, BatchReply, Refusal};

use super::{Evaluator, proposals::HeldReply};
use crate::group::{queues::Incoming, store::state::GroupState};

/// The most batches that are withdrawn at once, which is far more than a proxy has in flight.
const WITHDRAWN_MAX: u64 = 4096;

/// The sequence numbers that decide which batch of each session is next.
#[derive(Default)]
pub struct SessionSeqs {
    /// The last evaluated number of each session that is ahead of the replicated session table.
    ahead: HashMap<u64, u64>,
    /// The number of each session's batch that was cut, until its proxy acknowledges that.
    cuts: HashMap<u64, u64>,
}

impl SessionSeqs {
    pub fn cut(&mut self, session: u64, seq: u64) {
        self.cuts.insert(session, seq);
    }

    /// Returns true if the commands of a batch would overtake those that were cut from an earlier one.
    fn overtakes_cut(&mut self, batch: &Batch) -> bool {
        let Some(&cut) = self.cuts.get(&batch.session) else { return false };
        if batch.acked_seq >= cut {
            self.cuts.remove(&batch.session);
        }
        batch.acked_seq < cut && !batch.commands.is_empty()
    }

    pub fn get(&self, session: u64) -> Option<u64> {
        self.ahead.get(&session).copied()
    }

    pub fn set(&mut self, session: u64, seq: u64) {
        self.ahead.insert(session, seq);
    }

    pub fn remove(&mut self, session: u64) {
        self.ahead.remove(&session);
    }

    /// Forgets a session if the replicated session table, which is at `committed_seq`, has caught up with it.
    pub fn forget_if_committed(&mut self, session: u64, committed_seq: u64) {
        if self.get(session) == Some(committed_seq) {
            self.remove(session);
        }
    }
}

impl Evaluator {
    /// Executes a batch if it only reads or is the next of its session. Otherwise sends its stored reply or a
    /// refusal.
    pub(super) fn admit(&mut self, state: &GroupState, incoming: Incoming) {
        // Skip batches of a closed stream: the reply cannot be delivered, and a live proxy will retry.
        if incoming.sink.is_closed() {
            return;
        }
        if self.shared.must_stop() {
            return incoming.refuse(Refusal::NotLeader, 0, 0);
        }
        let session = incoming.batch.session;
        let seq = incoming.batch.seq;
        if incoming.batch.instant.is_some() {
            // Such a step sees lent keys, and so must not write.
            return match seq {
                0 => self.take_instant_step(state, incoming),
                _ => incoming.refuse(self.as_leader(Refusal::OutOfOrder), 0, 0),
            };
        }
        if seq == 0 {
            if self.answer_for_job(&incoming) || self.postpones_kill(&incoming) {
                return;
            }
            // Never refuse a batch that is partly answered, because the proxy would resend it from its first
            // command.
            if incoming.done == 0 && incoming.sink.is_backlogged() && !incoming.is_urgent() {
                return incoming.refuse(Refusal::Overloaded, 0, 0);
            }
            return self.evaluate(state, incoming);
        }
        if self.meets_booking(&incoming.batch) {
            return self.attach_to_booking(incoming);
        }
        self.make_room_for(&incoming.batch);
        let committed = state.sessions.get(session);
        let last_committed = committed.map_or(0, |s| s.last_seq);
        // An earlier leader may have answered the acknowledged batches without logging them.
        let acked = committed.map_or(0, |_| incoming.batch.acked_seq);
        let last = self.session_seqs.get(session).unwrap_or(0).max(last_committed).max(acked);
        if last == 0 && self.may_have_dropped_session(&incoming.batch) {
            incoming.refuse(self.as_leader(Refusal::SessionExpired), 0, 0);
        } else if seq == last + 1 && self.leaves_to_successor(&incoming.batch) {
            incoming.refuse(Refusal::NotLeader, 0, 0);
        } else if seq == last + 1 && self.session_seqs.overtakes_cut(&incoming.batch) {
            incoming.refuse(self.as_leader(Refusal::OutOfOrder), 0, 0);
        } else if seq == last + 1 && self.spares_log(&incoming.batch) {
            incoming.refuse(self.as_leader(Refusal::DiskFull), 0, 0);
        } else if seq == last + 1 {
            let withdrawn = seq + 1..=incoming.batch.withdraws_through.min(seq + WITHDRAWN_MAX);
            let is_withdrawal = incoming.batch.commands.is_empty();
            self.session_seqs.set(session, seq);
            if incoming.batch.leg.is_some() {
                return self.book(state, incoming);
            }
            self.evaluate(state, incoming);
            withdrawn.filter(|_| is_withdrawal).for_each(|seq| self.consume(session, seq));
        } else if seq > last {
            incoming.refuse(self.as_leader(Refusal::OutOfOrder), 0, 0);
        } else if self.shared.settings.planted.has(Bug::LostSession) {
            self.evaluate(state, incoming);
        } else if seq <= last_committed {
            match committed.and_then(|s| s.replies_of(seq)) {
                Some(replies) => {
                    let id = incoming.batch.id;
                    incoming.sink.push(BatchReply { id, replies, ..BatchReply::default() });
                }
                None => incoming.refuse(self.as_leader(Refusal::SessionExpired), 0, 0),
            }
        } else {
            self.log_unlogged(session, 0);
            if !self.proposals.attach_retry(&incoming) {
                incoming.refuse(self.as_leader(Refusal::OutOfOrder), 0, 0);
            }
        }
    }

    /// Returns true if the unknown session of a batch has existed, or may have been idle for long enough to be dropped.
    fn may_have_dropped_session(&self, batch: &Batch) -> bool {
        batch.acked_seq > 0 || Duration::from_millis(batch.in_doubt_ms) > self.shared.settings.session_idle
    }

    /// Records the next batch of a session as empty, before it arrives.
    fn consume(&mut self, session: u64, seq: u64) {
        self.session_seqs.set(session, seq);
        self.pending.effects().session(session, seq, 0, b"");
        self.proposals.hold(HeldReply { session, seq, ..HeldReply::default() });
    }
}
