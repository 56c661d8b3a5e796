//! Keeps the audit records of a client's commands until their replies tell the outcomes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use audit::{Outcome, Record};
use bytes::Bytes;
use commands::{Id, Spec};
use resp::{Protocol, Reply, encode};

use super::{ClientContext, Connection};
use crate::auditing::{self, Noted};

#[derive(Default)]
pub(super) struct NotedCommands {
    /// The records of the command that is being dispatched.
    current: Cell<Option<Box<Noted>>>,
    /// The records of the commands that wait for their replies, by their tokens.
    waiting: RefCell<BTreeMap<u64, Box<Noted>>>,
}

impl ClientContext {
    /// Notes the command that is being dispatched, if it gets a record.
    #[cold]
    pub(super) fn note_for_audit(&mut self, spec: &Spec, args: &[&[u8]]) {
        let shared = &self.worker.shared;
        let info = &self.conn.info;
        let Some(record) = auditing::of_command(shared, info, self.session.db, spec, args) else { return };
        let is_data =
            spec.id == Id::MiraftImport && ["APPLY", "LOAD"].contains(&&record.details.to_uppercase()[..]);
        if is_data && std::mem::replace(&mut self.session.has_imported, true) {
            return;
        }
        // A replica's copy and an import go on for long.
        match is_data || matches!(spec.id, Id::Psync | Id::Sync) {
            true => shared.audit.record(Record { outcome: Outcome::Begun, ..record }),
            false => self.note_records(vec![(None, record)]),
        }
    }

    /// Notes the records of the command that is being dispatched, each with its position if the command is EXEC.
    pub fn note_records(&self, records: Vec<(Option<usize>, Record)>) {
        self.conn.noted.current.set(Noted::new(&self.worker.shared, records));
    }
}

impl Connection {
    /// Submits the records of the command that is being dispatched, which has got this reply.
    #[inline]
    pub(super) fn end_noted(&self, reply: &Reply) {
        if let Some(noted) = self.noted.current.take() {
            let mut encoded = Vec::new();
            encode(reply, Protocol::Resp2, &mut encoded);
            noted.end(&self.worker.shared, &self.info, &encoded.into());
        }
    }

    /// Lets the records of the command that is being dispatched wait for the reply of `token`.
    #[inline]
    pub(super) fn keep_noted(&self, token: u64) {
        if let Some(noted) = self.noted.current.take() {
            self.noted.waiting.borrow_mut().insert(token, noted);
        }
    }

    /// Submits the records that have waited for this reply.
    #[inline]
    pub(super) fn end_waiting_noted(&self, token: u64, reply: &Bytes) {
        let noted = self.noted.waiting.borrow_mut().remove(&token);
        if let Some(noted) = noted {
            noted.end(&self.worker.shared, &self.info, reply);
        }
    }
}
