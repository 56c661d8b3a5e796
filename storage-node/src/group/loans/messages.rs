//! The messages that a group receives from others, and those that it has to send.

use datatypes::key;
use proto::v1::{
    LoanAwait, LoanLend, LoanName, LoanRead, LoanRecall, LoanRecords, LoanRequest, LoanReturn, LoanScript,
    loan_message::Body,
};
use tokio::time::Instant;
use topology::GroupId;

use super::{Directory, Loans, Misses, Outbox, Ticket, group_named_by};
use crate::group::store::effects::EffectsBuilder;

/// The circumstances in which a message arrives.
#[derive(Clone, Copy)]
pub struct Arrival<'a> {
    pub from: GroupId,
    /// False if the sender's time is far ahead of this node's clock.
    pub is_timely: bool,
    pub directory: &'a Directory,
    /// The group time, in milliseconds.
    pub time_ms: u64,
    pub now: Instant,
}

/// The part of a message's work that needs the group's records or streams, and so is left to the evaluator.
pub enum Task {
    /// The home has asked again for a key that is lent to it.
    HandOver(LoanName),
    Read(LoanRead),
    TakeBack(LoanReturn),
    Await(LoanAwait),
    Relay(LoanScript),
    /// The records answer this request of a job.
    Supply(u64, LoanRead, LoanRecords),
    /// A job must begin again, because it has lost a key, or a move needs that.
    Restart(u64),
}

/// Returns the request that a loan answers.
fn request_of(LoanName { key, request, .. }: LoanName) -> LoanRequest {
    LoanRequest { key, id: request, ..LoanRequest::default() }
}

impl Loans {
    pub fn receive(
        &mut self,
        body: Option<Body>,
        arrival: Arrival<'_>,
        effects: &mut EffectsBuilder,
    ) -> Option<Task> {
        let Arrival { from, is_timely, directory, time_ms, now } = arrival;
        let groups = (self.group, directory);
        self.statuses.note(from, body.as_ref(), now);
        match body? {
            Body::Request(request)
                if key::parse_head(&request.key).is_some() || group_named_by(&request.key).is_some() =>
            {
                return self.lender.add_request(from, request, now).map(Task::HandOver);
            }
            Body::Read(read) if read.loan.as_ref().is_some_and(|loan| self.lender.has(loan)) => {
                return Some(Task::Read(read));
            }
            Body::Read(read) => self.send(from, Body::Decline(request_of(read.loan?))),
            Body::GiveBack(returned) => return Some(Task::TakeBack(returned)),
            Body::AwaitChange(awaited)
                if key::parse_head(&awaited.key).is_some_and(|it| self.served.contains(it.slot)) =>
            {
                return Some(Task::Await(awaited));
            }
            Body::Script(script) => return Some(Task::Relay(script)),
            // The lender sets a wrong time back by itself. Until then its keys are not used.
            Body::Lend(LoanLend { loan: Some(loan), .. }) if !is_timely => {
                self.home.declined(&request_of(loan), groups, (&mut self.ids, &mut self.outbox), now)
            }
            Body::Lend(mut lend) => {
                let awaited = std::mem::take(&mut lend.awaited);
                let is_reserved = lend.is_reserved;
                self.home.lent(from, lend, &mut self.outbox);
                self.note_awaited(awaited, is_reserved, time_ms);
            }
            Body::Decline(request) if let Some(job) = self.home.job_with(&request.key, request.id) => {
                return Some(Task::Restart(job));
            }
            Body::Recall(LoanRecall { loan: Some(loan), ticket })
                if Ticket::decode(ticket) == Ticket::OLDEST
                    && let Some(job) = self.home.job_with(&loan.key, loan.request) =>
            {
                return Some(Task::Restart(job));
            }
            Body::Records(records) if let Some((job, read)) = self.home.take_read_of_job(&records) => {
                return Some(Task::Supply(job, read, records));
            }
            Body::Decline(request) => {
                self.home.declined(&request, groups, (&mut self.ids, &mut self.outbox), now)
            }
            Body::Records(records) => {
                self.home.add_records(&records.loan.unwrap_or_default(), records.fetched_ranges)
            }
            Body::Recall(recall) => self.home.recalled(from, recall, &mut self.outbox),
            Body::Report(mut report) => {
                if !is_timely {
                    // A verdict would precede the booking in that group's time, so the bundles count as late.
                    report.bookings.iter_mut().for_each(|booking| booking.deadline_ms = 0);
                }
                self.verdicts.receive(from, report, now);
            }
            Body::Verdicts(verdicts) => self.lender.bookings.receive(from, verdicts, effects),
            Body::Done(number) => self.home.confirm(number),
            // The key is borrowed even if nobody waits any more, because that ends its reservation.
            Body::Wake(head) if key::parse_head(&head).is_some() => {
                self.home.woken(&head);
                self.wake(head, Misses::default(), directory, time_ms)
            }
            _ => {}
        }
        None
    }

    /// Takes the records for which the suspended script waits.
    pub fn receive_awaited(&mut self, records: Vec<LoanRecords>) {
        records.into_iter().for_each(|records| self.home.add_awaited(records));
    }

    /// Records that the changes of a return are about to be written in several entries.
    pub fn begin_changes(&mut self, returned: &LoanReturn, effects: &mut EffectsBuilder) {
        returned.loans.iter().for_each(|loan| self.lender.begin_changes(loan, effects));
    }

    /// Ends the loans of a return whose changes are in the pending entry.
    pub fn take_back(&mut self, returned: &LoanReturn, effects: &mut EffectsBuilder) {
        returned.loans.iter().for_each(|loan| self.lender.end(loan, effects));
    }

    /// Queues a message. One that grants or confirms waits until all that was evaluated before it is applied.
    pub fn send(&mut self, to: GroupId, body: Body) {
        match body {
            Body::Lend(_) | Body::Done(_) => self.outbox.when_applied.push((to, body)),
            _ => self.outbox.at_once.push((to, body)),
        }
    }

    pub fn take_outbox(&mut self) -> Outbox {
        std::mem::take(&mut self.outbox)
    }
}
