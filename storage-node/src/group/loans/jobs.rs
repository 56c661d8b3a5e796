//! The part of loans in the long commands that use keys of other groups (docs/internals/jobs.md).

use bytes::Bytes;
use proto::v1::{LoanLend, LoanRead, LoanRecords, LoanReturn};
use tokio::time::Instant;
use topology::GroupId;

use super::{Gap, Home, Loans, Ticket, group_named_by};
use crate::group::store::effects::EffectsBuilder;

/// The most keys that a job borrows. The leaders' work on further loans would take longer than their command.
pub const BORROWED_MAX: usize = 1024;

impl Loans {
    /// Returns true if a job could have the keys of other groups that a run claims. It gets only those that its command names.
    pub(super) fn suits_job(&self, ticket: Ticket) -> bool {
        let run = self.wait_queue.run(ticket);
        let borrowed = run.claims().filter(|name| !self.is_own(name)).take(BORROWED_MAX + 1).count();
        borrowed == 0
            || borrowed <= BORROWED_MAX
                && !run.claims_groups()
                && !(run.discoveries > 0 && run.begins_with_script())
    }

    /// Returns true if these keys of other groups, which are at hand, have loans of their own.
    pub fn are_lent_singly(&self, keys: &[Bytes]) -> bool {
        keys.iter().all(|key| self.home.loan_of(key).is_some_and(|loan| group_named_by(loan).is_none()))
    }

    /// Returns true if the loans of these keys can go to a job now. Otherwise a later pass finds them so.
    pub fn may_hand_over(&self, keys: &[Bytes]) -> bool {
        keys.is_empty() || !self.home.has_changes() && !keys.iter().any(|key| self.home.is_reading(key))
    }

    pub fn hand_to_job(&mut self, job: u64, keys: &[Bytes]) {
        self.home.hand_to_job(job, keys);
    }

    /// Returns the sessions of the runs that claim one of these sorted names.
    pub fn runs_that_claim(&self, names: &[Bytes]) -> Vec<u64> {
        let waiting = self
            .wait_queue
            .runs()
            .filter(|(_, run)| run.claims().any(|name| names.binary_search(name).is_ok()));
        waiting.filter_map(|(_, run)| Some(run.batch()?.session)).collect()
    }

    pub fn read_for_job(&mut self, read: LoanRead) {
        self.home.read_for_job(read, &mut self.outbox, Instant::now());
    }

    /// Ends the loans of a job. Its `returns` join the pending entry, and its other keys go back unchanged.
    pub fn end_job(&mut self, job: u64, returns: Vec<(GroupId, LoanReturn)>, effects: &mut EffectsBuilder) {
        self.home.store_returns_of_job(returns, effects, (&mut self.ids, &mut self.outbox), Instant::now());
        self.home.end_job(job, &mut self.outbox);
    }

    /// Makes these the loans of a job's own overlay.
    pub fn begin_job(&mut self, loans: impl Iterator<Item = (GroupId, LoanLend)>) {
        self.home = Home::of_job(loans, Instant::now());
        self.is_of_job = true;
    }

    /// Forgets and returns the gap that a job's last read has met, unless that job has missed a key too.
    #[inline]
    pub fn take_gap(&mut self) -> Option<Gap> {
        if self.is_of_job { self.misses.take_only_gap() } else { None }
    }

    /// Fills a gap of a job with what `fetch` gets for a request. Returns the change in memory, or `None` if it gets nothing.
    pub fn fill(
        &mut self,
        gap: &Gap,
        (bytes, kept_max): (usize, usize),
        fetch: impl FnOnce(LoanRead) -> Option<LoanRecords>,
    ) -> Option<isize> {
        let before = self.home.fetched_bytes();
        let LoanRecords { loan, fetched_ranges } = fetch(self.home.prepare_read(gap, bytes, kept_max))?;
        self.home.add_records(&loan?, fetched_ranges);
        self.home.fetched_bytes().checked_signed_diff(before)
    }
}
