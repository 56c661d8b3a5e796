//! The beginning and the end of a *pass*, in which a leader handles its messages and tries its runs, and what lasts between passes.

use std::time::Duration;

use datatypes::key;
use planted::Bug;
use proto::v1::loan_message::Body;
use tokio::time::Instant;
use topology::{GroupId, SlotSet};

use super::{Bookings, Directory, Loans, Misses, Timeouts, Verdicts, handling_time};
use crate::{
    engine::EngineError,
    group::store::{effects::EffectsBuilder, state::GroupState},
};

impl Loans {
    /// Reads the loans, stored returns, bookings and verdicts from a state that has applied the whole log. They date from `since`.
    pub fn load(&mut self, state: &GroupState, since: Instant) -> Result<(), EngineError> {
        self.lender.load(state, since)?;
        self.lender.bookings = Bookings::load(state, since)?;
        self.verdicts = Verdicts::load(state, since)?;
        if !self.planted.has(Bug::ReturnOnlyInMemory) {
            self.home.load(state, since)?;
        }
        self.is_due |= !self.is_idle();
        self.is_repeat_due = true;
        Ok(())
    }

    /// Returns true if a run may have become executable, or a message may have to be sent.
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    pub fn set_due(&mut self, is_due: bool) {
        self.is_due = is_due;
    }

    /// Makes the next pass repeat the messages that have had no effect.
    pub fn tick(&mut self) {
        if !self.is_idle() {
            self.is_due = true;
            self.is_repeat_due = true;
        }
    }

    /// Begins a pass of a group with these slots. `latency` is the usual time of a commit and a round trip between groups.
    /// Returns true if the pass is to [repeat](Self::repeat) messages.
    pub fn begin_pass(&mut self, served: &SlotSet, latency: Duration, now: Instant) -> bool {
        let repeats = std::mem::take(&mut self.is_repeat_due) && self.begin_repeats(now);
        self.follow_slots(served);
        self.follow_latency(latency);
        self.end_reservations(now);
        self.drain.take_if(|drain| !drain.contains(&now));
        repeats
    }

    pub(super) fn follow_latency(&mut self, latency: Duration) {
        self.timeouts = Timeouts { latency };
        self.lender.timeouts = self.timeouts;
    }

    /// Returns true if this pass may repeat messages, and then lets it look at all keys. The more there are, and the longer an
    /// answer takes, the rarer that is.
    fn begin_repeats(&mut self, now: Instant) -> bool {
        let is_due = self.repeats_at.is_none_or(|at| now >= at);
        if is_due {
            let keys = self.wait_queue.claimed().len() + self.lender.loans().len();
            self.repeats_at = Some(now + self.timeouts.between_repeats() + handling_time(keys) / 8);
            self.wait_queue.changed.is_all = true;
        }
        is_due
    }

    /// Repeats what has had no effect, and forgets what has run out. Returns the returns that the removal of their homes stands for.
    pub fn repeat(
        &mut self,
        directory: &Directory,
        is_blocked_on: impl Fn(&[u8]) -> bool,
        effects: &mut EffectsBuilder,
        (time_ms, now): (u64, Instant),
    ) -> Vec<(GroupId, Body)> {
        self.wait_queue.end_rests();
        self.home.repeat((self.group, directory), (&mut self.ids, &mut self.outbox), now);
        self.home.delete_confirmed(effects);
        let served = &self.served;
        for head in
            self.home.end_awaiting(|head| !is_blocked_on(head) || served.contains(key::slot_of_head(head)))
        {
            if is_blocked_on(&head) {
                self.wake(head, Misses::default(), directory, time_ms);
            }
        }
        self.lender.tick(directory, now)
    }

    /// Ends a pass, which is due again unless it `is_complete`. Returns the number of runs that have left the wait queue since
    /// the last one, and the sum of their times there.
    pub fn end_pass(&mut self, is_complete: bool) -> (u64, Duration) {
        self.is_due = !is_complete;
        self.advanced_before.take_if(|_| is_complete);
        std::mem::take(&mut self.ended)
    }

    /// Adds the returns of changed keys to an entry that is about to be sealed. Returns true if there were any.
    pub fn store_returns(&mut self, directory: &Directory, effects: &mut EffectsBuilder) -> bool {
        self.home.delete_confirmed(effects);
        let has_changes = self.home.has_changes();
        if has_changes {
            let now = Instant::now();
            self.home.store_returns(effects, (&mut self.ids, &mut self.outbox), now);
            effects.borrowed_bytes = 0;
            self.borrow(directory, now);
            // A job may have waited for this.
            self.is_due |= !self.wait_queue.is_empty();
        }
        has_changes
    }
}
