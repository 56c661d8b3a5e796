//! Reacts to a command's writes: invalidates WATCH tokens and client caches, and serves blocked commands in
//! the order in which they blocked.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use commands::{
    CommandError, Spec,
    wire::{self, WireCommand},
};
use datatypes::{key, kv::Kv, record};
use proto::v1::Batch;
use resp::Reply;

use super::{Execution, protocol, reply_of};
use crate::group::{
    inbox::ReplyQueue,
    view::{EntryId, View},
    waiters::Place,
};

/// A blocked command that has been served. Its reply is sent once the pending entry is settled.
pub struct Served {
    pub sink: Arc<ReplyQueue>,
    /// The id of the command's batch.
    pub id: u64,
    pub session: u64,
    /// The batch's sequence number; 0 if the command only reads.
    pub seq: u64,
    pub replies: Bytes,
}

/// The result of one attempt to serve a blocked command.
enum Attempt {
    Served,
    /// The command stays blocked, but other commands blocked on the key may be served.
    NotThis,
    /// The command stays blocked and the key does not exist, so only XREADGROUP commands still need an
    /// attempt.
    Nothing,
}

impl Execution<'_> {
    /// Notifies watchers, client caches and blocked commands of the keys written after the first `before`
    /// keys.
    pub(super) fn tell(&mut self, before: usize) {
        let changed = self.note_changes(before);
        self.serve(changed);
    }

    /// Retries the commands that are blocked on the changed keys.
    pub fn serve(&mut self, mut changed: VecDeque<Bytes>) {
        while let Some(head) = changed.pop_front() {
            let (mut from, mut is_gone) = (0, false);
            while let Some(place) = self.clients.waiters.next(&head, from, is_gone) {
                from = place + 1;
                let before = self.written.keys.len();
                match self.attempt(place, &head) {
                    Attempt::Served => changed.extend(self.note_changes(before)),
                    Attempt::NotThis => {}
                    Attempt::Nothing => is_gone = true,
                }
            }
        }
    }

    /// Invalidates watches and client caches for the keys written after the first `before` keys. Returns,
    /// without duplicates, the changed keys that commands are blocked on.
    fn note_changes(&mut self, before: usize) -> VecDeque<Bytes> {
        let changes = self.written.changes_since(before);
        self.note_for_caches(&changes);
        if changes.flushed {
            // The flush may have covered only one database, so check which watched keys are really gone.
            for head in self.clients.watches.existing() {
                if !self.is_stored(&head) {
                    self.clients.watches.changed(&head);
                }
            }
        }
        let mut known = HashSet::new();
        let mut waited_for = VecDeque::new();
        if changes.flushed {
            // Retry all blocked commands, so that XREADGROUP fails if its stream was flushed.
            let mut heads = self.clients.waiters.heads();
            heads.sort_unstable();
            known.extend(heads.iter().cloned());
            waited_for.extend(heads);
        }
        for (at, head) in changes.heads.into_iter().enumerate() {
            self.clients.watches.changed(&head);
            let may_serve = at < changes.written && self.clients.waiters.waits_for(&head);
            if may_serve && known.insert(head.clone()) {
                waited_for.push_back(head);
            }
        }
        waited_for
    }

    fn attempt(&mut self, place: Place, head: &[u8]) -> Attempt {
        let Some(waiter) = self.clients.waiters.get(place) else { return Attempt::NotThis };
        let encoded = waiter.batch.commands.clone();
        let Some(Ok(command)) = wire::commands(&encoded).next() else { return Attempt::NotThis };
        let Some(spec) = commands::by_id(command.id) else { return Attempt::NotThis };
        self.writer = command.writer;
        let (result, _) = self.call(spec, &command);
        match result {
            Err(CommandError::WouldBlock(_)) if !self.is_stored(head) => return Attempt::Nothing,
            Err(CommandError::WouldBlock(_)) => return Attempt::NotThis,
            Err(CommandError::WrongType) if self.is_of_another_type(spec, head) => return Attempt::NotThis,
            _ => {}
        }
        self.finish(place, &reply_of(result), protocol(&command));
        Attempt::Served
    }

    fn finish(&mut self, place: Place, reply: &Reply, protocol: resp::Protocol) {
        let Some(waiter) = self.clients.waiters.remove(place) else { return };
        let mut encoded = Vec::new();
        resp::encode(reply, protocol, &mut encoded);
        let mut replies = Vec::with_capacity(encoded.len() + 5);
        wire::put_bytes(&mut replies, &encoded);
        let (Batch { id, session, seq, .. }, replies) = (waiter.batch, Bytes::from(replies));
        match seq {
            // The reply to a read is not stored in the entry, so it does not count towards the entry's size.
            0 => self.effects.forget_reply(replies.len()),
            _ => self.effects.session(session, seq, 0, &replies),
        }
        self.served.push(Served { sink: waiter.sink, id, session, seq, replies });
    }

    fn is_stored(&mut self, head: &[u8]) -> bool {
        self.stored(head).is_some()
    }

    /// Returns true if a blocking command that failed with `error` should block. A wrong type also blocks it,
    /// because its first attempt found no key of a wrong type.
    pub(super) fn may_wait(&mut self, error: &CommandError, command: &WireCommand<'_>) -> bool {
        match (error, commands::by_id(command.id)) {
            (CommandError::WouldBlock(_), _) => true,
            (CommandError::WrongType, Some(spec)) => {
                let mut awaited = spec.awaited_positions(&command.args);
                awaited.any(|at| self.is_of_another_type(spec, &key::head(command.db, command.args[at])))
            }
            _ => false,
        }
    }

    /// Returns true if the key has a different type than the command waits for, so the command stays blocked
    /// until the type is right. Always false for XREADGROUP, which fails instead.
    fn is_of_another_type(&mut self, spec: &Spec, head: &[u8]) -> bool {
        let found = self.stored(head).and_then(|stored| Some(record::peek(&stored).ok()?.0));
        !spec.on_nokey && found != spec.awaits
    }

    fn stored(&mut self, head: &[u8]) -> Option<Bytes> {
        let mut view = View::new(self.state, self.overlay, self.effects, self.written, self.eid);
        let stored = view.get(head).ok().flatten();
        let _: EntryId = view.discard();
        stored
    }
}
