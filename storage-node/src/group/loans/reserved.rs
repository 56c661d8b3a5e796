//! Keeps a changed key for the commands that are blocked on it in other groups, until they have seen it (ADR 89).
//!
//! A reservation only decides who gets a key next, so it is not logged, and may end at any time. Invariants:
//!
//! - A reservation stops no blocked command that is tried again, so reservations never wait for each other.
//! - A reservation overtakes only its writer and the runs within its head start, so no run starves.
//! - A key is lent only to a home that asks for it, so a dead home delays it once, until the reservation times out.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::v1::LoanName;
use tokio::time::Instant;
use topology::GroupId;

use super::{Access, Directory, Loans, Misses, Ticket, group_named_by, is_of};

struct Reservation {
    ticket: Ticket,
    /// The run that has changed the key. The rest of its commands wait, however old it is.
    writer: Option<Ticket>,
    /// The time until which the key waits for each home. A borrowed key names this group, and waits for its own return.
    homes: BTreeMap<GroupId, Instant>,
}

/// The reserved keys of one leader, both its own and borrowed ones.
#[derive(Default)]
pub struct Reserved {
    keys: BTreeMap<Bytes, Reservation>,
    /// The runs that have missed a reserved key. Others are tried in spite of reservations, because they may only add.
    stopped: BTreeSet<Ticket>,
    /// The held keys for which commands are blocked in other groups.
    awaited: BTreeSet<Bytes>,
    /// The held keys that were written since the observers were last told, with those of void attempts. Each has its place
    /// in the order of first writes.
    pub(super) written: BTreeMap<Bytes, usize>,
    /// True during a handler that only adds to its key.
    is_adding: bool,
    /// True while a blocked command is tried again.
    pub(super) is_retrying: bool,
}

impl Reserved {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn has(&self, name: &[u8]) -> bool {
        self.keys.contains_key(name)
    }

    /// Returns true if a key, or any key for the name of a group, is kept from this ticket.
    fn keeps_from(&self, name: &[u8], ticket: Ticket) -> bool {
        let precedes = |it: &Reservation| it.ticket < ticket || it.writer == Some(ticket);
        match group_named_by(name) {
            Some(_) => self.keys.values().any(precedes),
            None => self.keys.get(name).is_some_and(precedes),
        }
    }

    /// Returns true if a reservation forbids the current command to use a key, or all keys of a group.
    pub(super) fn forbids(&self, name: &[u8], access: Access) -> bool {
        match access {
            _ if self.is_adding || self.is_retrying => false,
            Access::Ordinary => self.keeps_from(name, Ticket::YOUNGEST),
            Access::WaitQueue(ticket) => self.keeps_from(name, ticket),
            Access::Unchecked | Access::Instant | Access::Scout => false,
        }
    }

    /// Returns true if no reservation forbids the use of a key, and otherwise remembers the run.
    pub(super) fn admit(&mut self, name: &[u8], access: Access) -> bool {
        let is_forbidden = self.forbids(name, access);
        if is_forbidden && let Access::WaitQueue(ticket) = access {
            self.stopped.insert(ticket);
        }
        !is_forbidden
    }

    /// Returns true if a run with this claim is not worth an attempt before a reservation ends.
    pub(super) fn delays(&self, name: &[u8], ticket: Ticket) -> bool {
        (self.stopped.contains(&ticket) || group_named_by(name).is_some()) && self.keeps_from(name, ticket)
    }

    /// Ends a home's part in the reservations of the keys of a new loan.
    pub(super) fn note_loan(&mut self, home: GroupId, loan: &LoanName) {
        let goes_on = |it: &mut Reservation| {
            it.homes.remove(&home);
            !it.homes.is_empty()
        };
        if group_named_by(&loan.key).is_some() {
            self.keys.retain(|_, it| goes_on(it));
        } else if self.keys.get_mut(&loan.key).map(goes_on) == Some(false) {
            self.keys.remove(&loan.key);
        }
    }
}

impl Loans {
    /// Begins the writes of a batch. Returns true if they must be observed, because commands of other groups are blocked on a held key.
    #[inline]
    pub fn begin_batch(&mut self) -> bool {
        self.reserved.written.clear();
        !self.reserved.awaited.is_empty()
    }

    /// Notes a write to a held key. Repeated ones take no memory, because a script may make millions.
    pub fn note_written(&mut self, name: &Bytes) {
        let place = self.reserved.written.len();
        self.reserved.written.entry(name.clone()).or_insert(place);
    }

    /// Sets whether the current handler only adds to its key, and so passes reservations.
    #[inline]
    pub fn set_adding(&mut self, is_adding: bool) {
        self.reserved.is_adding = is_adding;
    }

    /// Begins a further attempt of a blocked command, with the keys that are at hand.
    pub fn begin_retry(&mut self) {
        self.access = self.checked_access();
        self.reserved.is_retrying = true;
    }

    /// Ends the attempt of a blocked command, and returns what it has missed.
    pub fn end_retry(&mut self) -> Misses {
        self.access = Access::Unchecked;
        self.reserved.is_retrying = false;
        std::mem::take(&mut self.misses)
    }

    /// Asks the lender of a held key to report its next change. Returns true if earlier commands saw another value.
    pub fn await_change(&mut self, head: &Bytes, directory: &Directory, now: Instant) -> bool {
        self.home.loan_of(head).is_some()
            && self.home.await_change(head, (self.group, directory), &mut self.outbox, now)
    }

    /// Returns the time for the ticket of a run that retries blocked commands. It precedes that of the current run.
    pub(super) fn wake_time_ms(&self, time_ms: u64) -> u64 {
        let early_ms = time_ms.saturating_sub(self.timeouts.head_start_ms());
        self.turn.as_ref().map_or(early_ms, |turn| early_ms.min(turn.ticket.time_ms.saturating_sub(1)))
    }

    /// Keeps one of the group's keys for a home that is being told of its change.
    pub fn reserve(&mut self, name: &Bytes, home: GroupId, time_ms: u64) {
        let time_ms = time_ms.saturating_sub(self.timeouts.head_start_ms());
        let ticket = Ticket { time_ms, id: self.ids.next() };
        let writer = self.turn.as_ref().map(|turn| turn.ticket);
        let mut homes = self.reserved.keys.remove(name).map(|it| it.homes).unwrap_or_default();
        homes.insert(home, Instant::now() + self.timeouts.reservation());
        self.reserved.keys.insert(name.clone(), Reservation { ticket, writer, homes });
        self.wait_queue.changed.note(name);
        self.is_due = true;
    }

    /// Notes the keys of an arrived loan for which other groups wait. They have yet to see a key that `is_reserved`.
    pub(super) fn note_awaited(&mut self, mut names: Vec<Bytes>, is_reserved: bool, time_ms: u64) {
        names.retain(|name| self.home.loan_of(name).is_some());
        for name in names {
            if self.reserved.awaited.insert(name.clone()) && is_reserved {
                self.reserve(&name, self.group, time_ms);
            }
        }
    }

    /// Returns the held keys that the last command has written, and reserves those for which other groups wait.
    pub fn take_written(&mut self, has_flushed: bool, time_ms: u64) -> Vec<Bytes> {
        let mut written = Vec::from_iter(std::mem::take(&mut self.reserved.written));
        written.sort_unstable_by_key(|(_, place)| *place);
        let mut names = Vec::from_iter(written.into_iter().map(|(name, _)| name));
        names.retain(|name| self.home.written.layer.peek(name).is_some());
        if has_flushed && self.home.written.is_wide() {
            names.extend(self.reserved.awaited.iter().cloned());
        }
        for name in &names {
            if self.reserved.awaited.contains(name) {
                self.reserve(name, self.group, time_ms);
            }
        }
        names
    }

    /// Ends the reservations whose time is over, and forgets the keys that have left. Call this before a loan can arrive.
    pub(super) fn end_reservations(&mut self, now: Instant) {
        let Reserved { keys, stopped, awaited, .. } = &mut self.reserved;
        awaited.retain(|name| self.home.loan_of(name).is_some());
        stopped.retain(|ticket| self.wait_queue.has(*ticket));
        keys.retain(|name, it| {
            it.homes.retain(|_, until| now < *until);
            !it.homes.is_empty() && (awaited.contains(name) || is_of(name, self.group, &self.served))
        });
    }

    /// Gives the requests for which a key is reserved the reservation's ticket. Returns true if the oldest request may
    /// be granted.
    pub(super) fn offer(&mut self, name: &[u8]) -> bool {
        if let Some(Reservation { ticket, homes, .. }) = self.reserved.keys.get(name) {
            homes.keys().for_each(|home| self.lender.promote(name, *home, *ticket));
        }
        !self.reserved.keeps_from(name, self.lender.oldest_ticket(name))
    }
}
