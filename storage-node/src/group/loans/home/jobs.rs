//! The loans that a home has handed to its jobs (docs/internals/jobs.md).
//!
//! Such a loan is no request any more. So another run that needs the key asks the lender for it, and waits there. Invariants:
//!
//! - The loan of a job goes back only when that job has committed, or has ended without effect.
//! - A job waits for no further key, so it is part of no deadlock.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::v1::{LoanLend, LoanName, LoanRead, LoanRecords, LoanReturn, loan_message::Body};
use tokio::time::Instant;
use topology::GroupId;

use super::{
    Home,
    held::{is_answer, repeat_after},
    unchanged,
};
use crate::group::{
    loans::{Ids, Outbox, all_keys_of},
    store::effects::EffectsBuilder,
};

/// A request of a job for further records, which is not answered.
struct OpenRead {
    read: LoanRead,
    since: Instant,
    sent_at: Instant,
}

pub(super) struct JobLoan {
    job: u64,
    lender: GroupId,
    name: LoanName,
    /// The loan as the job gets it, with the key's head record.
    lend: LoanLend,
    open: Option<OpenRead>,
}

impl Home {
    /// Returns true if a job has borrowed keys.
    pub fn has_job_loans(&self) -> bool {
        !self.job_loans.is_empty()
    }

    /// Gives a job the loans of these keys, which must be held.
    pub fn hand_to_job(&mut self, job: u64, keys: &[Bytes]) {
        for key in keys {
            let lend = self.held(key).expect("the key of a job is held").with_head(key);
            let (lender, name) = self.close(key).expect("the key of a job is held");
            self.changed.note(key);
            self.returning.insert(name.id);
            let lend = LoanLend { loan: Some(name.clone()), ..lend };
            self.job_loans.insert(name.id, JobLoan { job, lender, name, lend, open: None });
        }
    }

    /// Returns the loans of a job, each with its lender.
    pub fn loans_of_job(&self, job: u64) -> impl Iterator<Item = (GroupId, LoanLend)> {
        self.job_loans.values().filter(move |it| it.job == job).map(|it| (it.lender, it.lend.clone()))
    }

    /// Returns the names of a job's borrowed keys, and those of all keys of their groups.
    pub fn names_kept_by(&self, job: u64) -> Vec<Bytes> {
        let loans = self.job_loans.values().filter(|it| it.job == job);
        Vec::from_iter(BTreeSet::from_iter(
            loans.flat_map(|it| [it.name.key.clone(), all_keys_of(it.lender)]),
        ))
    }

    /// Returns the job that has got a key by this request.
    pub fn job_with(&self, key: &[u8], request: u64) -> Option<u64> {
        self.job_loans.values().find(|it| it.name.request == request && it.name.key == key).map(|it| it.job)
    }

    pub fn read_for_job(&mut self, read: LoanRead, outbox: &mut Outbox, now: Instant) {
        if let Some(loan) = read.loan.as_ref().and_then(|name| self.job_loans.get_mut(&name.id)) {
            outbox.at_once.push((loan.lender, Body::Read(read.clone())));
            loan.open = Some(OpenRead { read, since: now, sent_at: now });
        }
    }

    /// Returns the job that waits for these records, with its request.
    pub fn take_read_of_job(&mut self, records: &LoanRecords) -> Option<(u64, LoanRead)> {
        let loan = self.job_loans.get_mut(&records.loan.as_ref()?.id)?;
        let open = loan.open.take_if(|open| is_answer(&open.read, &records.fetched_ranges))?;
        Some((loan.job, open.read))
    }

    /// Returns the lender for which a job waits, and the time since which it does.
    pub fn awaited_by_job(&self, job: u64) -> Option<(GroupId, Instant)> {
        let mut loans = self.job_loans.values().filter(|it| it.job == job);
        loans.find_map(|it| Some((it.lender, it.open.as_ref()?.since)))
    }

    pub(super) fn repeat_reads_of_jobs(&mut self, outbox: &mut Outbox, now: Instant) {
        for JobLoan { lender, open, .. } in self.job_loans.values_mut() {
            if let Some(open) = open.as_mut().filter(|it| now >= it.sent_at + repeat_after(it.read.bytes)) {
                open.sent_at = now;
                outbox.at_once.push((*lender, Body::Read(open.read.clone())));
            }
        }
    }

    /// Adds the returns of a job that commits to the pending entry.
    pub fn store_returns_of_job(
        &mut self,
        returns: Vec<(GroupId, LoanReturn)>,
        effects: &mut EffectsBuilder,
        (ids, outbox): (&mut Ids, &mut Outbox),
        now: Instant,
    ) {
        for (lender, returned) in returns {
            let has_all = returned.loans.iter().all(|loan| self.job_loans.remove(&loan.id).is_some());
            assert!(has_all, "a job commits only while it has its loans");
            self.store_return(lender, LoanReturn { number: ids.next(), ..returned }, effects, outbox, now);
        }
    }

    /// Returns the keys that a job still has, unchanged.
    pub fn end_job(&mut self, job: u64, outbox: &mut Outbox) {
        let mut by_lender = BTreeMap::<GroupId, Vec<LoanName>>::new();
        for (id, loan) in self.job_loans.extract_if(.., |_, it| it.job == job) {
            self.returning.remove(&id);
            by_lender.entry(loan.lender).or_default().push(loan.name);
        }
        outbox.when_applied.extend(by_lender.into_iter().map(|(lender, loans)| (lender, unchanged(loans))));
    }
}
