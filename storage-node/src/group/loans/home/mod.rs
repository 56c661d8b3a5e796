//! The home's side of loans: its open requests, the keys that it holds, and the keys for which its blocked commands wait.

mod heads;
mod held;
mod jobs;
mod lenders_use;
mod of_job;
mod returns;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use datatypes::key;
use proto::v1::{
    LoanAwait, LoanLend, LoanName, LoanRecall, LoanRequest, LoanReturn, MemoryUse, loan_message::Body,
};
use tokio::time::Instant;
use topology::GroupId;

pub use self::{
    heads::{Detail, HEAD_BYTES, SHORT_BYTES, head_range},
    held::{Gap, KEYS_MIN, Lookup},
};
use self::{
    held::{Held, Owner},
    jobs::JobLoan,
    returns::StoredReturn,
};
use super::{
    Directory, Ids, Outbox, REPEAT_AFTER, Ticket, WaitQueue, changed::Changed, changes::Written,
    group_named_by, handling_time,
};

/// The interval at which a lender is reminded of a key that blocked commands wait for.
const AWAIT_EVERY: Duration = Duration::from_secs(1);

/// An open request.
struct Request {
    id: u64,
    /// The group that was asked; `None` if no other group is known to serve the key.
    lender: Option<GroupId>,
    /// The oldest ticket with which the request was sent, and the oldest with which its loan was recalled.
    ticket: Ticket,
    recalled: Ticket,
    /// The number of times that the key was declined.
    declines: usize,
    /// The most bytes of values that the loan may carry.
    bytes_max: u32,
    sent_at: Instant,
    held: Option<Box<Held>>,
}

impl Request {
    fn send(&mut self, name: &Bytes, outbox: &mut Outbox, now: Instant) {
        self.sent_at = now;
        let request = LoanRequest {
            key: name.clone(),
            id: self.id,
            ticket: self.ticket.encode(),
            bytes_max: self.bytes_max,
        };
        outbox.at_once.extend(self.lender.map(|lender| (lender, Body::Request(request))));
    }
}

/// The loans that one leader has asked for or holds, and the returns of its group.
#[derive(Default)]
pub struct Home {
    requests: BTreeMap<Bytes, Request>,
    pub(super) changed: Changed,
    /// The held keys that may go back once the pending entry is sealed.
    kept: Vec<Bytes>,
    /// The bytes that are charged for all held keys, and the most that one command may borrow.
    bytes: usize,
    pub bytes_max: usize,
    /// The number of charged head records of whole groups.
    charged_heads: usize,
    /// The owner of each borrowed large value, by the prefix of its parts.
    owners: BTreeMap<[u8; key::PART_PREFIX], Owner>,
    pub written: Written,
    /// The use of `maxmemory` that each lender has last reported, less the keys that were deleted here since.
    lenders_use: BTreeMap<GroupId, MemoryUse>,
    /// The stored returns that their lenders have not confirmed, by number.
    returns: BTreeMap<u64, StoredReturn>,
    /// The loans that jobs have, by their ids.
    job_loans: BTreeMap<u64, JobLoan>,
    /// The ids of the loans of stored returns and of jobs, which no recall ends.
    returning: BTreeSet<u64>,
    /// True if this is the home of a job, whose records have not all fitted into its memory.
    has_overflowed: bool,
    /// The numbers of the confirmed returns that are still stored.
    confirmed: Vec<u64>,
    /// The head record that blocked commands have last seen of each other group's key, and when its lender was told.
    awaited: BTreeMap<Bytes, (Option<Bytes>, Instant)>,
}

/// Returns the group to ask for a key. While the key's slot moves, its two groups take turns.
fn lender_of(name: &[u8], declines: usize, (own, directory): (GroupId, &Directory)) -> Option<GroupId> {
    let Some(slot) = key::slot_of_stored(name) else { return group_named_by(name) };
    let count = directory.candidates(slot, own).count();
    directory.candidates(slot, own).nth(declines % count.max(1))
}

impl Home {
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty()
            && self.returns.is_empty()
            && self.job_loans.is_empty()
            && self.confirmed.is_empty()
            && self.awaited.is_empty()
    }

    /// Returns the group that is or would be asked for a key.
    pub fn lender(&self, name: &[u8], groups: (GroupId, &Directory)) -> Option<GroupId> {
        self.requests.get(name).map_or_else(|| lender_of(name, 0, groups), |request| request.lender)
    }

    /// Returns the keys that may have to be released or asked for.
    pub fn take_changed(&mut self, wait_queue: &WaitQueue) -> Vec<Bytes> {
        if self.written.is_empty() {
            self.kept.drain(..).for_each(|name| self.changed.note(&name));
        }
        self.changed.take(self.requests.keys().chain(wait_queue.claimed()))
    }

    /// Asks for each of these keys that a run claims and the group `lacks`, and again if an older run has come to claim it.
    pub fn request_keys(
        &mut self,
        (names, wait_queue, lacks): (&[Bytes], &WaitQueue, impl Fn(&[u8]) -> bool),
        groups: (GroupId, &Directory),
        (ids, outbox): (&mut Ids, &mut Outbox),
        now: Instant,
    ) {
        let open = self.requests.len() + names.len();
        for name in names {
            let ticket = wait_queue.oldest(name);
            if ticket == Ticket::YOUNGEST || !lacks(name) || self.loan_of(name).is_some() {
                continue;
            }
            let request = self.requests.entry(name.clone()).or_insert_with(|| Request {
                id: ids.next(),
                lender: lender_of(name, 0, groups),
                ticket: Ticket::YOUNGEST,
                recalled: Ticket::YOUNGEST,
                declines: 0,
                bytes_max: wait_queue.run(ticket).charge.share(self.bytes_max, open),
                sent_at: now,
                held: None,
            });
            if ticket < request.ticket {
                request.ticket = ticket;
                request.send(name, outbox, now);
            }
        }
    }

    /// Keeps a lent key if its request is open, and otherwise answers as for a recall.
    pub fn lent(&mut self, lender: GroupId, lend: LoanLend, outbox: &mut Outbox) {
        let Some(loan) = lend.loan.clone() else { return };
        match self.requests.get_mut(&loan.key).filter(|request| request.id == loan.request) {
            Some(Request { held: held @ None, .. }) => {
                *held = Some(Box::new(Held::new(&lend)));
                match lend.memory_use {
                    Some(used) => self.lenders_use.insert(lender, used),
                    None => self.lenders_use.remove(&lender),
                };
                self.changed.note(&loan.key);
                self.add_records(&loan, lend.fetched_ranges);
            }
            Some(_) => {}
            None => self.recalled(lender, LoanRecall { loan: Some(loan), ticket: None }, outbox),
        }
    }

    /// Notes the ticket of a recall if its request is open. Otherwise returns the key unchanged, unless a job or a stored return has it.
    pub fn recalled(&mut self, lender: GroupId, recall: LoanRecall, outbox: &mut Outbox) {
        let Some(loan) = recall.loan else { return };
        if let Some(request) = self.requests.get_mut(&loan.key).filter(|request| request.id == loan.request) {
            request.recalled = request.recalled.min(Ticket::decode(recall.ticket));
            self.changed.note(&loan.key);
        } else if !self.returning.contains(&loan.id) {
            match outbox.when_applied.last_mut() {
                Some((to, Body::GiveBack(last))) if *to == lender && last.number == 0 => {
                    last.loans.push(loan)
                }
                _ => outbox.when_applied.push((lender, unchanged(vec![loan]))),
            }
        }
    }

    /// Closes a request that its lender cannot grant, and opens the next. Only the first is sent before the next tick.
    pub fn declined(
        &mut self,
        declined: &LoanRequest,
        groups: (GroupId, &Directory),
        (ids, outbox): (&mut Ids, &mut Outbox),
        now: Instant,
    ) {
        let is_open = |request: &&Request| {
            request.id == declined.id && (request.held.is_none() || self.written.is_empty())
        };
        let Some(&Request { ticket, declines, bytes_max, .. }) =
            self.requests.get(&declined.key).filter(is_open)
        else {
            return;
        };
        self.close(&declined.key);
        self.changed.note(&declined.key);
        let declines = declines + 1;
        let recalled = Ticket::YOUNGEST;
        let lender = lender_of(&declined.key, declines, groups);
        let mut request = Request {
            id: ids.next(),
            lender,
            ticket,
            recalled,
            declines,
            bytes_max,
            sent_at: now,
            held: None,
        };
        if declines == 1 {
            request.send(&declined.key, outbox, now);
        }
        self.requests.insert(declined.key.clone(), request);
    }

    /// Closes a request. Returns its lender and its loan if the key was held.
    fn close(&mut self, name: &Bytes) -> Option<(GroupId, LoanName)> {
        let request = self.requests.remove(name)?;
        let held = request.held?;
        assert!(self.written.is_empty(), "no loan ends while borrowed keys are changed");
        self.bytes = self.bytes.checked_sub(held.bytes).expect("the home counts the bytes of each loan");
        self.charged_heads -= held.heads.charged;
        assert!(self.bytes == 0 || !self.requests.is_empty(), "only loans are counted");
        self.changed.is_all |= group_named_by(name).is_some();
        held.large_values.iter().for_each(|prefix| _ = self.owners.remove(prefix));
        Some((request.lender?, LoanName { key: name.clone(), request: request.id, id: held.id }))
    }

    /// Closes the requests for those of these keys that no run claims, that an older ticket has recalled, or that the group no
    /// longer `lacks`. While borrowed keys are changed, all held ones stay until the entry is sealed.
    pub fn release(
        &mut self,
        (names, wait_queue, lacks): (&[Bytes], &WaitQueue, impl Fn(&[u8]) -> bool),
        outbox: &mut Outbox,
    ) {
        let mut by_lender = BTreeMap::<GroupId, Vec<LoanName>>::new();
        for name in names {
            let Some(request) = self.requests.get(name) else { continue };
            let claimed = wait_queue.oldest(name);
            let is_held = request.held.is_some();
            if claimed != Ticket::YOUNGEST && lacks(name) && !(is_held && request.recalled < claimed) {
                continue;
            }
            if is_held && self.has_changes() {
                self.kept.push(name.clone());
            } else if let Some((lender, loan)) = self.close(name) {
                by_lender.entry(lender).or_default().push(loan);
            }
        }
        outbox.when_applied.extend(by_lender.into_iter().map(|(lender, loans)| (lender, unchanged(loans))));
    }

    /// Repeats the messages that have had no effect.
    pub fn repeat(
        &mut self,
        groups: (GroupId, &Directory),
        (ids, outbox): (&mut Ids, &mut Outbox),
        now: Instant,
    ) {
        let old = REPEAT_AFTER / 2 + handling_time(self.requests.len());
        let backlog = (self.requests.len(), self.bytes);
        for (name, request) in &mut self.requests {
            if let Some(held) = &mut request.held {
                outbox.at_once.extend(request.lender.zip(held.repeated_read(backlog, now)));
            } else if now >= request.sent_at + old {
                let lender = lender_of(name, request.declines, groups);
                if lender != request.lender {
                    (request.id, request.lender, request.recalled) = (ids.next(), lender, Ticket::YOUNGEST);
                }
                request.send(name, outbox, now);
            }
        }
        for (name, (head, told_at)) in
            self.awaited.iter_mut().filter(|(_, (_, told_at))| now >= *told_at + AWAIT_EVERY)
        {
            *told_at = now;
            send_await(name, head, groups, outbox);
        }
        self.repeat_reads_of_jobs(outbox, now);
        self.repeat_returns(groups.1, outbox, now);
    }

    /// Asks the lender of a held key, for which commands stay blocked, to report its next change. Returns true if earlier
    /// commands were blocked at another value.
    pub fn await_change(
        &mut self,
        name: &Bytes,
        groups: (GroupId, &Directory),
        outbox: &mut Outbox,
        now: Instant,
    ) -> bool {
        let head = match self.get(name) {
            Lookup::Known(head) => head,
            Lookup::Gap(_) | Lookup::NotHeld => None,
        };
        if self.awaited.get(name).is_some_and(|(seen, _)| *seen == head) {
            return false;
        }
        send_await(name, &head, groups, outbox);
        self.awaited.insert(name.clone(), (head, now)).is_some()
    }

    /// Forgets an awaited key that has changed.
    pub fn woken(&mut self, name: &[u8]) {
        self.awaited.remove(name);
    }

    /// Forgets and returns the awaited keys that no longer are.
    pub fn end_awaiting(&mut self, is_over: impl Fn(&Bytes) -> bool) -> Vec<Bytes> {
        self.awaited.extract_if(.., |name, _| is_over(name)).map(|(name, _)| name).collect()
    }
}

fn send_await(
    name: &Bytes,
    head: &Option<Bytes>,
    (own, directory): (GroupId, &Directory),
    outbox: &mut Outbox,
) {
    let message = Body::AwaitChange(LoanAwait { key: name.clone(), head: head.clone() });
    outbox
        .when_applied
        .extend(directory.candidates(key::slot_of_head(name), own).map(|lender| (lender, message.clone())));
}

/// Returns the message that ends loans whose keys were not changed.
fn unchanged(loans: Vec<LoanName>) -> Body {
    Body::GiveBack(LoanReturn { loans, ..LoanReturn::default() })
}
