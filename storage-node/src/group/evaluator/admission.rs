//! Admission of batches: each write batch of a session is executed exactly once, in sequence order.

use proto::v1::{BatchReply, Refusal};

use super::{Evaluator, Waiting};
use crate::group::{inbox::Incoming, state::GroupState};

impl Evaluator {
    /// Executes a batch if it only reads or is the next of its session. Otherwise sends its stored reply or a
    /// refusal.
    pub(super) fn admit(&mut self, state: &GroupState, incoming: Incoming) {
        // Skip batches of a closed stream: the reply cannot be delivered, and a live proxy will retry.
        if incoming.sink.is_closed() {
            return;
        }
        let (session, seq) = (incoming.batch.session, incoming.batch.seq);
        if seq == 0 {
            // Never refuse a batch that is partly answered, because the proxy would resend it from its first
            // command.
            if incoming.done == 0 && incoming.sink.is_crowded() {
                return incoming.refuse(Refusal::Overloaded, 0, 0);
            }
            return self.evaluate(state, incoming);
        }
        let committed = state.sessions.get(session);
        let last_committed = committed.map_or(0, |s| s.last_seq);
        let last = self.evaluated_seq.get(&session).copied().unwrap_or(0).max(last_committed);
        if seq == last + 1 {
            self.evaluated_seq.insert(session, seq);
            self.evaluate(state, incoming);
        } else if seq > last {
            // If the proxy has acknowledged an earlier batch, the session existed and has been dropped since.
            let expired = last == 0 && incoming.batch.acked_seq > 0;
            let refusal = if expired { Refusal::SessionExpired } else { Refusal::OutOfOrder };
            incoming.refuse(self.as_leader(refusal), 0, 0);
        } else if self.shared.faults.lost_session {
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
            self.join_in_flight(incoming);
        }
    }

    /// Attaches a retried batch to its first copy, which is not committed yet, so that it gets the same
    /// reply.
    fn join_in_flight(&mut self, incoming: Incoming) {
        let (session, seq) = (incoming.batch.session, incoming.batch.seq);
        for waiting in self.all_waiting() {
            if let Some(first) = waiting.iter_mut().find(|w| w.session == session && w.seq == seq) {
                let (sink, id) = (Some(incoming.sink), incoming.batch.id);
                if first.sink.is_none() {
                    (first.sink, first.id, first.reads) = (sink, id, None);
                } else {
                    let (replies, aside) = (first.replies.clone(), first.aside.clone());
                    waiting.push(Waiting {
                        sink,
                        id,
                        session,
                        seq,
                        replies,
                        reads: None,
                        aside,
                        more: false,
                    });
                }
                return;
            }
        }
        incoming.refuse(self.as_leader(Refusal::OutOfOrder), 0, 0);
    }
}
