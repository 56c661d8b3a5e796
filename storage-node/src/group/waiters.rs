//! The commands that are blocked on keys, such as BLPOP. They are kept in the leader's memory for one
//! leadership.
//!
//! A blocking command is alone in its batch, which has its own session and the sequence number 1, or 0 if it
//! only reads. Nothing is logged for it until a write serves it; its reply is then part of that write's
//! entry. When leadership ends, the batch is refused and the proxy resends it to the next leader under the
//! same session, so a command that was already served gets its reply from the session table.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use bytes::Bytes;
use proto::v1::{Batch, Refusal};

use super::inbox::{Incoming, ReplyQueue};

/// The most commands that may be blocked in one group.
const WAITERS_MAX: usize = 100_000;
/// The number of blocked commands that one tick checks for a closed stream.
const LOOKS: usize = 1000;

/// The position of a command in the order in which commands blocked.
pub type Place = u64;

/// A blocked command.
pub struct Waiter {
    pub batch: Batch,
    pub sink: Arc<ReplyQueue>,
    /// The storage keys of the head records that the command is blocked on.
    heads: Vec<Bytes>,
}

impl Waiter {
    /// Returns true if the command is XREADGROUP, which must also be woken when its stream is deleted.
    fn reads_for_group(&self) -> bool {
        let id = commands::wire::first_id(&self.batch.commands);
        id.and_then(commands::by_id).is_some_and(|spec| spec.on_nokey)
    }
}

/// The commands that are blocked on one key.
#[derive(Default)]
struct Queue {
    places: BTreeSet<Place>,
    /// The XREADGROUP commands among `places`.
    readers: BTreeSet<Place>,
}

/// All blocked commands of a group, indexed by key and by session.
#[derive(Default)]
pub struct Waiters {
    begun: Place,
    waiting: BTreeMap<Place, Waiter>,
    by_head: HashMap<Bytes, Queue>,
    by_session: HashMap<u64, Place>,
    /// The position at which the next check for closed streams continues.
    looked: Place,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Blocks a command on the given keys. A command that is resent keeps its position in the queue.
    pub fn wait(&mut self, incoming: Incoming, heads: Vec<Bytes>) {
        let Incoming { batch, sink, .. } = incoming;
        if let Some(waiter) = self.by_session.get(&batch.session).and_then(|at| self.waiting.get_mut(at)) {
            waiter.batch.id = batch.id;
            waiter.sink = sink;
            return;
        }
        if self.waiting.len() >= WAITERS_MAX {
            return Incoming::new(batch, sink).refuse(Refusal::Overloaded, 0, 0);
        }
        let place = self.begun;
        self.begun += 1;
        self.by_session.insert(batch.session, place);
        let waiter = Waiter { batch, sink, heads };
        for head in &waiter.heads {
            let queue = self.by_head.entry(head.clone()).or_default();
            queue.places.insert(place);
            queue.readers.extend(waiter.reads_for_group().then_some(place));
        }
        self.waiting.insert(place, waiter);
    }

    pub fn waits_for(&self, head: &[u8]) -> bool {
        self.by_head.contains_key(head)
    }

    /// Returns the head keys of all keys that commands are blocked on.
    pub fn heads(&self) -> Vec<Bytes> {
        self.by_head.keys().cloned().collect()
    }

    /// Returns the first command at or after position `from` that is blocked on a key. If the key `is_gone`,
    /// only XREADGROUP commands are considered.
    pub fn next(&self, head: &[u8], from: Place, is_gone: bool) -> Option<Place> {
        let queue = self.by_head.get(head)?;
        let places = if is_gone { &queue.readers } else { &queue.places };
        places.range(from..).next().copied()
    }

    /// Returns the blocked command at `place`. If its stream is closed, removes it and returns `None`.
    pub fn get(&mut self, place: Place) -> Option<&Waiter> {
        if self.waiting.get(&place)?.sink.is_closed() {
            self.remove(place);
            return None;
        }
        self.waiting.get(&place)
    }

    pub fn remove(&mut self, place: Place) -> Option<Waiter> {
        let waiter = self.waiting.remove(&place)?;
        self.by_session.remove(&waiter.batch.session);
        for head in &waiter.heads {
            if let Some(queue) = self.by_head.get_mut(head) {
                queue.readers.remove(&place);
                queue.places.remove(&place);
                if queue.places.is_empty() {
                    self.by_head.remove(head);
                }
            }
        }
        Some(waiter)
    }

    /// Removes the blocked command of a session without replying to it. The batch that cancelled it gets the
    /// reply.
    pub fn remove_session(&mut self, session: u64) {
        if let Some(&place) = self.by_session.get(&session) {
            self.remove(place);
        }
    }

    /// Removes and refuses each blocked command for whose keys `refusal` returns a reason.
    pub fn refuse_where(&mut self, refusal: impl Fn(&[Bytes]) -> Option<Refusal>, hint: u64, version: u64) {
        let doomed: Vec<_> = self
            .waiting
            .iter()
            .filter_map(|(&place, waiter)| refusal(&waiter.heads).map(|why| (place, why)))
            .collect();
        for (place, why) in doomed {
            if let Some(Waiter { batch, sink, .. }) = self.remove(place) {
                Incoming::new(batch, sink).refuse(why, hint, version);
            }
        }
    }

    /// Removes blocked commands whose stream is closed, checking a limited number in each call.
    pub fn forget_closed(&mut self) {
        let places: Vec<Place> = self.waiting.range(self.looked..).take(LOOKS).map(|(&at, _)| at).collect();
        self.looked = places.last().filter(|_| places.len() == LOOKS).map_or(0, |last| last + 1);
        for place in places {
            self.get(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incoming(session: u64, id: u64) -> Incoming {
        let batch = Batch { session, id, seq: 1, ..Batch::default() };
        Incoming::new(batch, Arc::default())
    }

    fn heads(names: &[&'static str]) -> Vec<Bytes> {
        names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect()
    }

    #[test]
    fn who_began_first_is_first_also_when_sent_again() {
        let mut waiters = Waiters::default();
        waiters.wait(incoming(1, 10), heads(&["a", "b"]));
        waiters.wait(incoming(2, 20), heads(&["a"]));
        waiters.wait(incoming(1, 11), heads(&["a", "b"]));
        let ids = [0, 1].map(|place| waiters.get(place).unwrap().batch.id);
        assert_eq!(ids, [11, 20]);
        let next = |from, is_gone| waiters.next(b"a", from, is_gone);
        assert_eq!(
            (next(0, false), next(1, false), next(2, false), next(0, true)),
            (Some(0), Some(1), None, None)
        );
        waiters.remove(0);
        assert!(!waiters.waits_for(b"b") && waiters.waits_for(b"a"));
        waiters.remove_session(2);
        assert!(waiters.is_empty() && waiters.by_head.is_empty() && waiters.by_session.is_empty());
    }

    #[test]
    fn those_whose_proxy_is_gone_are_forgotten() {
        let mut waiters = Waiters::default();
        let (gone, here) = (incoming(1, 1), incoming(2, 2));
        let sink = gone.sink.clone();
        waiters.wait(here, heads(&["b"]));
        for session in 3..2500 {
            waiters.wait(Incoming { sink: sink.clone(), ..incoming(session, 1) }, heads(&["c"]));
        }
        waiters.wait(gone, heads(&["a"]));
        sink.close();
        assert!(waiters.get(1).is_none());
        (0..3).for_each(|_| waiters.forget_closed());
        assert_eq!(waiters.len(), 1);
        waiters.forget_closed();
        assert!(waiters.waits_for(b"b"));
    }

    #[test]
    fn the_refused_leave() {
        let mut waiters = Waiters::default();
        let refused = incoming(1, 1);
        let sink = refused.sink.clone();
        waiters.wait(refused, heads(&["a"]));
        waiters.wait(incoming(2, 2), heads(&["b"]));
        waiters.refuse_where(|heads| (heads[0] == "a").then_some(Refusal::WrongGroup), 0, 3);
        assert_eq!(waiters.len(), 1);
        assert_eq!(sink.take()[0].topology_version, 3);
    }
}
