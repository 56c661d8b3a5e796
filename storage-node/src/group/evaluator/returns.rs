//! Takes back the keys that another group has borrowed, with its changes. Many changes are written in slices.
//!
//! The keys stay lent until the last slice, so no command sees a part. The home repeats its return until then, and a new leader
//! begins again with the first slice, which is harmless.

use proto::v1::{LoanReturn, loan_message::Body};
use tokio::time::Instant;
use topology::{Feature, GroupId};

use super::{
    Evaluator,
    jobs::{Remainder, Remains},
};
use crate::group::{loans::changes::Slices, schedule::ENTRY_BYTES_MAX, store::state::GroupState};

/// A return of which slices are left.
pub(super) struct LongReturn {
    home: GroupId,
    returned: LoanReturn,
    slices: Slices,
}

impl Evaluator {
    pub(super) fn take_back(
        &mut self,
        state: &GroupState,
        home: GroupId,
        returned: LoanReturn,
        now: Instant,
    ) {
        // A home whose log was set back returns its keys unchanged, which must not leave a value half written.
        let is_being_written = |it: &Remainder| match &it.remains {
            Remains::Return(long) => long.returned.loans.iter().any(|loan| returned.loans.contains(loan)),
            _ => false,
        };
        if self.jobs.remainders.iter().any(is_being_written) || !self.has_room_to_take(&returned) {
            return;
        }
        if let Some(slices) = self.slices_of(&returned) {
            let (loans, effects) = self.pending.loans_and_effects();
            loans.begin_changes(&returned, effects);
            // A search that has just become a job takes its snapshot after the pending entry.
            let (job, after) = (returned.number, self.pending.latest_entry());
            let remains = Remains::Return(Box::new(LongReturn { home, returned, slices }));
            return self.jobs.remainders.push_back(Remainder { job, after, remains });
        }
        let lender = self.pending.loans().lender();
        if returned.number == 0
            && returned.loans.iter().any(|loan| lender.has(loan) && lender.is_changing(&loan.key))
        {
            tracing::error!(group = %self.shared.group, %home, "a group has lost changes of which this one has written a part: restore the keys of its last long command from a backup");
        }
        self.linger(now);
        self.observers.awaited.writer = Some(home);
        let taken = self.without_batch(state, |mut execution| execution.take_back(&returned));
        self.observers.awaited.writer = None;
        if returned.number != 0 {
            self.answer(home, taken.map(|()| Body::Done(returned.number)));
        }
    }

    fn has_loans_of(&mut self, returned: &LoanReturn) -> bool {
        let lender = self.pending.loans().lender();
        returned.loans.iter().all(|loan| lender.has(loan))
    }

    fn slices_of(&mut self, returned: &LoanReturn) -> Option<Slices> {
        let slices = Slices::of(&returned.changes, self.shared.settings.slice_records(), ENTRY_BYTES_MAX)?;
        let may_slice = self.leadership.facts().format.allows(Feature::Jobs) && !self.executor.room.is_last;
        (may_slice && self.has_loans_of(returned)).then_some(slices)
    }

    /// Writes the next slice of a return. Returns the rest, unless the home has to repeat it after an error.
    pub(super) fn take_slice(&mut self, state: &GroupState, long: LongReturn) -> Option<Remains> {
        let LongReturn { home, returned, slices } = long;
        if !self.has_loans_of(&returned) {
            return None;
        }
        self.observers.awaited.writer = Some(home);
        let left = self.without_batch(state, |mut execution| execution.take_slice(&returned, slices));
        self.observers.awaited.writer = None;
        // Each slice needs an entry to wait for.
        self.need_entry();
        self.pending.loans().note_long_round();
        match left {
            Ok(slices) if !slices.is_empty() => {
                return Some(Remains::Return(Box::new(LongReturn { home, returned, slices })));
            }
            ended => self.answer(home, ended.map(|_| Body::Done(returned.number))),
        }
        self.pending.loans().set_due(true);
        None
    }
}
