//! Bundles: ordered pipelines whose commands go to their keys, while only their order goes through a home (ADR 90).
//!
//! Each group [books](bookings) its leg of a bundle, and reports that to the home. The home logs a [verdict](verdicts) for
//! each group, which then executes its leg. This module decides, and the evaluator executes and sends. Invariants:
//!
//! - A reported booking ends only by a verdict, and a verdict is never refused.
//! - A session has either the booking of a leg or its reply, so a bundle that is cancelled anywhere is never complete.
//! - A key is booked for one home at a time, and is never both booked and lent.
//! - A group executes the verdicts of one home in their order, each at the verdict's time.
//! - A key stays booked until the entry that executes its leg is applied.
//! - Booking never waits, and yields to all that waits for a key, except to a [`Waiter`]. So nothing starves.

mod bookings;
mod records;
#[cfg(test)]
mod tests;
mod verdicts;

use std::hash::BuildHasher as _;

use commands::wire::{self, bundle::run_of};
use datatypes::key;
use foldhash::quality::FixedState;
use planted::Bug;
use proto::v1::{Batch, Leg, loan_message::Body};
use tokio::time::Instant;
use topology::GroupId;

pub use self::{
    bookings::{Bookings, Waiter},
    verdicts::Verdicts,
};
use super::{Directory, Loans, Ticket, Use};
use crate::group::{EntrySeq, store::effects::EffectsBuilder};

/// The hash of the name of a key. Two keys with the same hash only wait for each other's bookings.
type KeyHash = u64;

fn hash_of(name: &[u8]) -> KeyHash {
    FixedState::default().hash_one(name)
}

/// Returns true if one of the sorted `cuts` is at this place, or before it in the same run.
fn is_cut(cuts: &[u32], place: u32) -> bool {
    cuts[..cuts.partition_point(|cut| *cut <= place)].last().is_some_and(|cut| run_of(*cut) == run_of(place))
}

/// The part of a leg that a group can book.
pub struct Selection {
    keys: Vec<KeyHash>,
    /// The place of the first command of each run that cannot be booked, in ascending order.
    cuts: Vec<u32>,
}

impl Selection {
    /// Cuts each run before its first command with a key that is not free. `is_free` gets the command's place and the key's name.
    /// Returns `None` unless the batch is a whole leg, as after its proxy has removed commands that were late.
    pub fn of(batch: &Batch, mut is_free: impl FnMut(u32, &[u8]) -> bool) -> Option<Self> {
        let places = &batch.leg.as_ref()?.places;
        if places.len() != batch.follows.len() || !places.is_sorted_by(|one, next| one < next) {
            return None;
        }
        let mut selection = Self { keys: Vec::with_capacity(places.len()), cuts: Vec::new() };
        let mut commands = wire::commands(&batch.commands);
        for &place in places {
            let command = commands.next()?.ok()?;
            if is_cut(&selection.cuts, place) {
                continue;
            }
            let keys_before = selection.keys.len();
            let mut is_booked = command.is_bookable();
            command.each_key(&mut |db, name| {
                let name = key::head_buf(db, name);
                is_booked = is_booked && is_free(place, &name);
                selection.keys.push(hash_of(&name));
            });
            if !is_booked {
                selection.keys.truncate(keys_before);
                selection.cuts.push(place);
            }
        }
        commands.next().is_none().then_some(selection)
    }
}

impl Loans {
    /// Returns true if the group has a part in a bundle, as a home or by a leg.
    pub fn has_bundles(&self) -> bool {
        !self.lender.bookings.is_idle() || !self.verdicts.is_idle()
    }

    /// Returns true if the applied state of some group may lack a bundle that this one has decided.
    pub fn has_open_verdicts(&self) -> bool {
        self.verdicts.oldest().is_some() || self.lender.bookings.has_unapplied(self.group)
    }

    /// Returns true if all keys of the group are lent, or something waits until all are free.
    pub fn is_whole_group_wanted(&self, now: Instant) -> bool {
        let all = self.own_name();
        self.lender.is_paused(now)
            || self.lender.is_lent_or_requested(&all)
            || self.wait_queue.stops_booking(&all)
    }

    /// Returns true if a booking for this home is overdue, so that further ones would only tie up more keys.
    pub fn has_stuck_booking(&self, home: GroupId, now: Instant) -> bool {
        self.lender.bookings.oldest_for(home).is_some_and(|since| now >= since + self.timeouts.stuck())
    }

    /// Returns true if no loan, run, reservation or other home keeps a key from being booked for `home`.
    pub fn may_book(&self, name: &[u8], home: GroupId) -> bool {
        !self.lender.is_lent_or_requested(name)
            && !self.wait_queue.stops_booking(name)
            && !self.reserved.has(name)
            && !self.holds.forbid_name(name, Use::Write)
            && self.lender.bookings.home_of(name).is_none_or(|other| other == home)
    }

    /// Returns true if the run is a waiter for this key, and all bookings of the key have come after it.
    pub(super) fn precedes_bookings(&self, name: &[u8], ticket: Ticket) -> bool {
        let precedes =
            |waiter: Waiter| waiter.is_for(name) && self.lender.bookings.time_for(waiter).is_some();
        // A blocked command that the waiter serves may use further keys.
        !self.reserved.is_retrying
            && self.wait_queue.run(ticket).waiter.is_some_and(precedes)
            && self.lender.borrower_of(name).is_none()
    }

    /// Returns the group time at which the current commands take effect, if they are a leg or precede one.
    #[inline]
    pub fn bundle_time_ms(&self) -> Option<u64> {
        let bookings = &self.lender.bookings;
        match &self.turn {
            Some(turn) => bookings.time_for(self.wait_queue.run(turn.ticket).waiter?),
            None => bookings.running_time_ms(),
        }
    }

    /// Books a leg at the group time `time_ms`.
    pub fn book(
        &mut self,
        leg: Batch,
        selection: Selection,
        effects: &mut EffectsBuilder,
        (time_ms, now): (u64, Instant),
    ) {
        let &Leg { bundle, home, .. } = leg.leg.as_deref().expect("the batch is a leg");
        self.lender.bookings.add(leg, selection, time_ms, now);
        // No other group relies on the home's booking before the verdict, with which it is logged.
        if home != self.group.0 && !self.planted.has(Bug::BookingOnlyInMemory) {
            self.lender.bookings.log(bundle, effects);
        }
    }

    /// Tells the home that it need not wait for this group's leg.
    pub fn decline(&mut self, leg: &Leg) {
        self.lender.bookings.decline(leg);
    }

    /// Repeats the reports and verdicts that have had no effect.
    pub fn repeat_bundles(&mut self, directory: &Directory, effects: &mut EffectsBuilder) {
        self.lender.bookings.repeat(directory);
        self.lender.bookings.forget_removed(directory, effects);
        self.verdicts.repeat(directory, effects);
    }

    /// Returns the next leg that has its verdict, with its bundle. It has no commands if that is cancelled.
    pub fn next_decided(&mut self, effects: &mut EffectsBuilder) -> Option<(u64, &Batch)> {
        self.lender.bookings.next_decided(effects)
    }

    /// Begins the execution of the leg that `next_decided` has returned.
    pub fn begin_leg(&mut self, bundle: u64) -> Batch {
        self.lender.bookings.begin(bundle, self.planted)
    }

    /// Ends the running leg in the entry `entry_seq`, which has its effects and its reply.
    pub fn end_leg(&mut self, entry_seq: EntrySeq, effects: &mut EffectsBuilder) {
        self.lender.bookings.end(entry_seq, effects);
    }

    /// Sends the reports that are due. The home's own needs no commit, because its verdict follows in the same log.
    pub fn send_reports(&mut self, now: Instant) {
        for (home, report) in self.lender.bookings.take_reports() {
            if home == self.group {
                self.verdicts.receive(home, report, now);
            } else {
                self.outbox.when_applied.push((home, Body::Report(report)));
            }
        }
    }

    /// Decides the bundles that are complete or late, unless a moment or an instant is being prepared. Without `may_commit` it cancels them.
    pub fn decide(&mut self, may_commit: bool, time_ms: u64, effects: &mut EffectsBuilder, now: Instant) {
        if self.delays_changes(now) {
            return;
        }
        // A group without slots may be removed, and is left out of moments.
        let commit_ms = (may_commit && !self.served.is_empty()).then_some(time_ms);
        for bundle in self.verdicts.decide(commit_ms, self.timeouts.patience(0), effects, now) {
            self.lender.bookings.log(bundle, effects);
        }
    }

    /// Sends the verdicts that are due. The home can execute its own in the entry that stores them.
    pub fn send_verdicts(&mut self, effects: &mut EffectsBuilder) {
        for (group, verdicts) in self.verdicts.take_due() {
            if group == self.group {
                self.lender.bookings.receive(group, verdicts, effects);
            } else {
                self.outbox.when_applied.push((group, Body::Verdicts(verdicts)));
            }
        }
    }

    /// Frees the keys of the legs that the entries up to `settled` have executed.
    #[inline]
    pub fn release_bookings(&mut self, settled: EntrySeq) {
        if self.lender.bookings.release(settled) {
            self.lender.retry_booked();
            self.is_due |= !self.wait_queue.is_empty() || !self.lender.is_idle();
        }
    }
}
