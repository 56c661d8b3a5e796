//! The lender's side of loans: the keys that the group has lent, and the requests that wait for a key.
//!
//! ```text
//! FF 0F name  →  home:u64le  request:u64le  id:u64le  [01]
//! ```
//!
//! The last byte marks a loan whose return may be partly written.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use bytes::Bytes;
use datatypes::System;
use proto::v1::{LoanName, LoanRecall, LoanRequest, LoanReturn, loan_message::Body};
use smallvec::SmallVec;
use tokio::time::Instant;
use topology::GroupId;

use super::{
    Bookings, Directory, Ids, Outbox, REPEAT_AFTER, Ticket, Timeouts, WaitQueue, all_keys_of,
    changed::Changed, group_named_by, handling_time,
};
use crate::{
    engine::EngineError,
    group::store::{Span, effects::EffectsBuilder, memory::Layer, state::GroupState},
};

struct Loan {
    home: GroupId,
    request: u64,
    id: u64,
    /// The limit of the request on the bytes that the loan carries; 0 if there is none.
    bytes_max: u32,
    since: Instant,
    /// The older ticket that waited for all keys when the loan was made, if one did.
    overtook: Option<Ticket>,
    /// The oldest ticket with which the loan was recalled.
    recalled: Ticket,
    /// The time of the last recall, or `since`.
    recalled_at: Instant,
}

impl Loan {
    fn new(home: GroupId, request: u64, id: u64, now: Instant) -> Self {
        Self {
            home,
            request,
            id,
            bytes_max: 0,
            since: now,
            overtook: None,
            recalled: Ticket::YOUNGEST,
            recalled_at: now,
        }
    }

    fn is_stuck(&self, timeouts: Timeouts, now: Instant) -> bool {
        now >= self.since + timeouts.stuck()
    }

    fn encode(&self) -> [[u8; 8]; 3] {
        [self.home.0, self.request, self.id].map(u64::to_le_bytes)
    }

    fn name(&self, key: &Bytes) -> LoanName {
        LoanName { key: key.clone(), request: self.request, id: self.id }
    }
}

#[derive(Clone, Copy)]
struct WaitingRequest {
    home: GroupId,
    id: u64,
    ticket: Ticket,
    bytes_max: u32,
    heard_at: Instant,
}

/// The loans of one group, as of the end of its log, and the requests that its leader has not answered.
#[derive(Default)]
pub struct Lender {
    loans: BTreeMap<Bytes, Loan>,
    /// The lent keys whose returns may be partly written.
    changing: BTreeSet<Bytes>,
    /// The requests for each key. No list is empty.
    requests: BTreeMap<Bytes, SmallVec<WaitingRequest, 1>>,
    pub(super) changed: Changed,
    /// The booked keys count as lent.
    pub bookings: Bookings,
    /// The requested keys that were found booked since a booking last ended.
    found_booked: BTreeSet<Bytes>,
    /// The time until which nothing is lent.
    paused_until: Option<Instant>,
    pub(super) timeouts: Timeouts,
}

fn record_key(name: &[u8]) -> Vec<u8> {
    [&System::Loan.prefix()[..], name].concat()
}

impl Lender {
    /// Reads the loans from the state, which must have applied the whole log.
    pub fn load(&mut self, state: &GroupState, now: Instant) -> Result<(), EngineError> {
        let range = System::Loan.range();
        let mut loans = BTreeMap::new();
        let mut changing = BTreeSet::new();
        state.scan(
            &Layer::<()>::default(),
            Span::forward(&range.from, &range.to),
            &mut |stored, value| {
                if let (&[home, request, id], mark) = value.as_chunks() {
                    let [home, request, id] = [home, request, id].map(u64::from_le_bytes);
                    let loan = Loan::new(GroupId(home), request, id, now);
                    let name = Bytes::copy_from_slice(&stored[range.from.len()..]);
                    changing.extend(mark.first().map(|_| name.clone()));
                    loans.insert(name, loan);
                }
                ControlFlow::Continue(())
            },
        )?;
        (self.loans, self.changing) = (loans, changing);
        Ok(())
    }

    pub fn is_idle(&self) -> bool {
        self.loans.is_empty() && self.requests.is_empty()
    }

    /// Returns true if a key is lent or booked.
    #[inline]
    pub fn has_loans(&self) -> bool {
        !self.loans.is_empty() || self.bookings.has_keys()
    }

    /// Returns each lent key with its home and the time since which this leader knows the loan.
    pub fn loans(&self) -> impl ExactSizeIterator<Item = (&Bytes, GroupId, Instant)> {
        self.loans.iter().map(|(name, loan)| (name, loan.home, loan.since))
    }

    /// Returns the keys that are lent, and those that are asked for.
    pub fn names(&self) -> impl Iterator<Item = &Bytes> {
        self.loans.keys().chain(self.requests.keys())
    }

    fn loan_of_all(&self) -> Option<&Loan> {
        self.loans.last_key_value().filter(|(name, _)| group_named_by(name).is_some()).map(|(_, loan)| loan)
    }

    pub fn has_lent_all(&self) -> bool {
        self.loan_of_all().is_some()
    }

    /// Returns the group to which one of this group's keys is lent. For the name of all keys, that is the oldest loan's.
    pub fn borrower_of(&self, name: &[u8]) -> Option<GroupId> {
        match group_named_by(name) {
            Some(_) => self.loans.values().min_by_key(|loan| loan.since),
            None => self.loans.get(name).or_else(|| self.loan_of_all()),
        }
        .map(|loan| loan.home)
    }

    /// Returns the group to which one of this group's keys is lent, or for which it is booked.
    pub fn home_of(&self, name: &[u8]) -> Option<GroupId> {
        self.borrower_of(name).or_else(|| self.bookings.home_of(name))
    }

    pub(super) fn is_lent_or_requested(&self, name: &[u8]) -> bool {
        self.loans.contains_key(name) || self.requests.contains_key(name)
    }

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Makes the next pass look at the requests that have waited for bookings.
    pub(super) fn retry_booked(&mut self) {
        std::mem::take(&mut self.found_booked).iter().for_each(|name| self.changed.note(name));
    }

    pub fn has(&self, name: &LoanName) -> bool {
        self.has_loan(&name.key, name.id)
    }

    pub fn has_loan(&self, key: &[u8], id: u64) -> bool {
        self.loans.get(key).is_some_and(|loan| loan.id == id)
    }

    /// Returns the groups to which keys are lent, or for which some are booked.
    pub fn homes(&self) -> BTreeSet<GroupId> {
        self.loans
            .values()
            .map(|loan| loan.home)
            .chain(self.bookings.waiting().map(|(home, _)| home))
            .collect()
    }

    /// Returns the most bytes of values that the loan of a key may carry.
    pub fn bytes_max(&self, name: &[u8]) -> usize {
        self.loans
            .get(name)
            .filter(|loan| loan.bytes_max > 0)
            .map_or(usize::MAX, |loan| loan.bytes_max as usize)
    }

    pub fn pause_until(&mut self, until: Instant) {
        self.paused_until = Some(until);
    }

    /// Lets a request wait. Returns the loan instead if that request has been granted.
    pub fn add_request(&mut self, home: GroupId, request: LoanRequest, now: Instant) -> Option<LoanName> {
        if let Some(loan) =
            self.loans.get_mut(&request.key).filter(|loan| (loan.home, loan.request) == (home, request.id))
        {
            loan.bytes_max = request.bytes_max;
            return Some(loan.name(&request.key));
        }
        self.changed.note(&request.key);
        let ticket = Ticket::decode(request.ticket);
        let waiting = self.requests.entry(request.key).or_default();
        match waiting.iter_mut().find(|it| (it.home, it.id) == (home, request.id)) {
            Some(known) => (known.ticket, known.heard_at) = (known.ticket.min(ticket), now),
            None => waiting.push(WaitingRequest {
                home,
                id: request.id,
                ticket,
                bytes_max: request.bytes_max,
                heard_at: now,
            }),
        }
        None
    }

    /// Returns the keys that may have to be declined, lent or recalled.
    pub fn take_changed(&mut self, group: GroupId, wait_queue: &WaitQueue, now: Instant) -> Vec<Bytes> {
        let all = all_keys_of(group);
        self.changed.is_all |= self.paused_until.is_some()
            || self.requests.contains_key(&all)
            || self.loans.contains_key(&all)
            || wait_queue.oldest(&all) != Ticket::YOUNGEST;
        self.paused_until.take_if(|until| now >= *until);
        self.changed.take(self.requests.keys().chain(self.loans.keys()))
    }

    /// Returns true if no other group than `home` asks for all keys of this `group`.
    pub fn is_wanted_only_by(&self, group: GroupId, home: Option<GroupId>) -> bool {
        self.requests.get(&all_keys_of(group)).into_iter().flatten().all(|request| Some(request.home) == home)
    }

    /// Declines the requests for these keys.
    pub fn decline<'a>(&mut self, names: impl Iterator<Item = &'a Bytes>, outbox: &mut Outbox) {
        for (key, waiting) in names.filter_map(|name| self.requests.remove_entry(name)) {
            let declined = |request: WaitingRequest| {
                (
                    request.home,
                    Body::Decline(LoanRequest { key: key.clone(), id: request.id, ..LoanRequest::default() }),
                )
            };
            outbox.at_once.extend(waiting.into_iter().map(declined));
        }
    }

    /// Returns true if the return of any loan may be partly written.
    #[inline]
    pub fn has_changing(&self) -> bool {
        !self.changing.is_empty()
    }

    pub fn is_changing(&self, name: &[u8]) -> bool {
        self.changing.contains(name)
    }

    pub(super) fn begin_changes(&mut self, name: &LoanName, effects: &mut EffectsBuilder) {
        if let Some(loan) = self.loans.get(&name.key) {
            effects.put(&record_key(&name.key), &[loan.encode().as_flattened(), &[1]].concat());
            self.changing.insert(name.key.clone());
        }
    }

    /// Ends a loan, if it is the named one.
    pub fn end(&mut self, name: &LoanName, effects: &mut EffectsBuilder) {
        if self.has(name) {
            self.loans.remove(&name.key);
            self.changing.remove(&name.key);
            self.changed.note(&name.key);
            effects.delete(&record_key(&name.key));
        }
    }

    fn oldest_request(&self, name: &[u8]) -> Option<WaitingRequest> {
        self.requests.get(name)?.iter().copied().min_by_key(|request| request.ticket)
    }

    pub fn is_asked_by(&self, name: &[u8], home: GroupId) -> bool {
        self.requests.get(name).is_some_and(|requests| requests.iter().any(|request| request.home == home))
    }

    /// Returns the ticket of the oldest request for a key.
    pub(super) fn oldest_ticket(&self, name: &[u8]) -> Ticket {
        self.oldest_request(name).map_or(Ticket::YOUNGEST, |request| request.ticket)
    }

    /// Makes a home's latest request for a key at least as old as `ticket`.
    pub(super) fn promote(&mut self, name: &[u8], home: GroupId, ticket: Ticket) {
        if let Some(request) = self
            .requests
            .get_mut(name)
            .and_then(|requests| requests.iter_mut().rfind(|request| request.home == home))
        {
            request.ticket = request.ticket.min(ticket);
        }
    }

    /// Returns the oldest ticket that waits for all loans to end.
    fn wish_for_all(&self, group: GroupId, wait_queue: &WaitQueue) -> Ticket {
        let all = all_keys_of(group);
        let asked = self.oldest_request(&all).map_or(Ticket::YOUNGEST, |request| request.ticket);
        if self.paused_until.is_some() { Ticket::OLDEST } else { asked.min(wait_queue.oldest(&all)) }
    }

    /// Returns the wish for all keys, or nobody's while a loan is stuck, so that a dead home does not stop the other loans.
    /// A loan that has overtaken the wish does not count, or overlapping jobs would starve that.
    fn unless_stuck(&self, wish: Ticket, now: Instant) -> Ticket {
        let is_stuck = || {
            self.loans.values().any(|loan| loan.is_stuck(self.timeouts, now) && loan.overtook != Some(wish))
                || self.bookings.oldest().is_some_and(|(_, since)| now >= since + self.timeouts.stuck())
        };
        if wish == Ticket::YOUNGEST || is_stuck() { Ticket::YOUNGEST } else { wish }
    }

    /// Lends each of these keys to its oldest request, if it is free and no older run wants it. Returns the new loans
    /// with their homes.
    pub fn lend(
        &mut self,
        names: &[Bytes],
        (group, wait_queue, ids): (GroupId, &WaitQueue, &mut Ids),
        effects: &mut EffectsBuilder,
        now: Instant,
    ) -> Vec<(GroupId, LoanName)> {
        if self.requests.is_empty() || self.loan_of_all().is_some() {
            return Vec::new();
        }
        let wish = self.wish_for_all(group, wait_queue);
        let for_all = self.unless_stuck(wish, now);

        let mut lent = Vec::new();
        // The name of all keys comes last, so it is not lent beside an older request for a single key.
        for name in names {
            let Some(request) = self.oldest_request(name) else { continue };
            if self.bookings.home_of(name).is_some() {
                self.found_booked.insert(name.clone());
                continue;
            }
            let is_free = match group_named_by(name) {
                Some(_) => self.loans.is_empty() && request.ticket < wait_queue.oldest_of_all(),
                None => !self.loans.contains_key(name) && request.ticket < wait_queue.oldest(name),
            };
            if !is_free || for_all < request.ticket {
                continue;
            }
            let waiting = self.requests.get_mut(name).expect("the key has a request");
            waiting.retain(|other| (other.home, other.id) != (request.home, request.id));
            if waiting.is_empty() {
                self.requests.remove(name);
            }
            // A move ends jobs, and has no ticket of its own.
            let overtook = (wish < request.ticket && wish != Ticket::OLDEST).then_some(wish);
            let loan = Loan {
                bytes_max: request.bytes_max,
                overtook,
                ..Loan::new(request.home, request.id, ids.next(), now)
            };
            effects.put(&record_key(name), loan.encode().as_flattened());
            lent.push((loan.home, loan.name(name)));
            assert!(self.loan_of_all().is_none(), "no key is lent beside its whole group");
            let earlier = self.loans.insert(name.clone(), loan);
            assert!(earlier.is_none(), "a key has one loan at a time");
        }
        lent
    }

    /// Recalls each of these keys for which an older ticket than before waits. If it `repeats`, it also recalls every old loan.
    pub fn recall(
        &mut self,
        names: &[Bytes],
        (group, wait_queue): (GroupId, &WaitQueue),
        repeats: bool,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        if self.loans.is_empty() {
            return;
        }
        let wish = self.wish_for_all(group, wait_queue);
        let for_young = self.unless_stuck(wish, now);
        let old = REPEAT_AFTER + handling_time(self.loans.len());
        for name in names {
            let Some(loan) = self.loans.get_mut(name) else { continue };
            // A home that asks again has already given the key up.
            let waiting = match group_named_by(name) {
                Some(_) => self
                    .requests
                    .values()
                    .flatten()
                    .map(|request| request.ticket)
                    .chain([wait_queue.oldest_of_all()])
                    .min(),
                None => {
                    let requests = self
                        .requests
                        .get(name)
                        .into_iter()
                        .flatten()
                        .filter(|request| request.home != loan.home);
                    requests.map(|request| request.ticket).chain([wait_queue.oldest(name)]).min()
                }
            };
            // An old loan may only be in constant use, and then comes back for an older ticket.
            let for_all = if loan.is_stuck(self.timeouts, now) { wish } else { for_young };
            let ticket = waiting.map_or(for_all, |ticket| ticket.min(for_all));
            if ticket < loan.recalled || repeats && now >= loan.recalled_at + old {
                (loan.recalled, loan.recalled_at) = (loan.recalled.min(ticket), now);
                let recall = LoanRecall { loan: Some(loan.name(name)), ticket: ticket.encode() };
                outbox.at_once.push((loan.home, Body::Recall(recall)));
            }
        }
    }

    /// Forgets the requests that were not repeated. Returns the returns that the removal of their homes stands for.
    pub fn tick(&mut self, directory: &Directory, now: Instant) -> Vec<(GroupId, Body)> {
        let lasts = self.timeouts.request() + 2 * handling_time(self.requests.len());
        self.requests.retain(|_, waiting| {
            waiting.retain(|request| now < request.heard_at + lasts);
            !waiting.is_empty()
        });
        let orphans = self.loans.iter().filter(|(_, loan)| directory.is_removed(loan.home));
        let given_back = |(name, loan): (&Bytes, &Loan)| {
            (loan.home, Body::GiveBack(LoanReturn { loans: vec![loan.name(name)], ..LoanReturn::default() }))
        };
        orphans.map(given_back).collect()
    }
}
