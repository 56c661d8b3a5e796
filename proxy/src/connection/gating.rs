//! Takes a client's command through the gate of its user and its group (ADR 110).

use commands::{Id, Kind, Spec, flags::flag};
use topology::slot_of;

use super::{ClientContext, long_request::LONG_BYTES};
use crate::gates::{Arrival, HORIZON_US};

impl ClientContext {
    /// Returns false if the command must wait at its gate. The connection is then held, and its task is woken when it may try
    /// again. A command that `is_repeated` has passed before, and does not wait a second time.
    #[inline]
    pub fn pass_gate(&self, spec: &Spec, args: &[&[u8]], is_repeated: bool) -> bool {
        let transaction = self.session.transaction.as_ref();
        let goes_to_leader = transaction.map_or(!matches!(spec.kind, Kind::Local), |_| spec.id == Id::Exec);
        let first_slot = || match transaction.and_then(|transaction| transaction.slots.first()) {
            Some(&slot) => slot,
            None => slot_of(spec.key_positions(args).next().map_or(b"", |at| args[at])),
        };
        let Some(group) = goes_to_leader.then(|| self.worker.backend.storing_group(&first_slot)).flatten()
        else {
            return true;
        };
        let gate = self.worker.gates.of(group, self.session.access.account().id);
        let queued_bytes = transaction.map_or(0, |transaction| transaction.commands.len());
        let arrival = Arrival {
            command: spec.id as u16,
            is_fast: spec.flags.has(flag::FAST),
            bytes: self.request_bytes + queued_bytes,
            unread_bytes: self.unread_bytes + queued_bytes,
        };
        let conn = &self.conn;
        // Long requests have taken turns to arrive, and must make room for the next.
        if !gate.admits(&conn.flow) && !is_repeated && self.request_bytes < LONG_BYTES {
            let oldest_us = conn.output.borrow().oldest_started_us();
            if self.worker.shared.clients.are_short_of_memory() {
                // Waiting clients keep what was read from them. The backend's limit on bytes stops the reading instead.
                gate.empty_queue();
            } else if oldest_us.is_some_and(|since_us| self.worker.shared.now_us() > since_us + HORIZON_US) {
                // Further commands would only wait behind that one.
                conn.flow.await_reply();
                return false;
            } else if oldest_us.is_some()
                || self.unread_bytes > self.request_bytes
                || !gate.admits_lone(arrival)
            {
                self.worker.gates.queue(&gate, &conn.flow, arrival, conn.waker.borrow().clone());
                return false;
            }
        }
        let pass = gate.pass(&conn.flow, arrival);
        // A blocked command costs its leader nothing while it waits.
        if spec.timeout.is_none() {
            self.pass.set(Some(pass));
        }
        true
    }
}
