//! Loans of keys between groups, by which one group executes a command on any keys (ADR 76).
//!
//! The group that executes the command is its *home*. Its commands stay in the [`wait_queue`] while [`home`] borrows the keys
//! that they lack from the [`lender`] of another group. This module decides, and the evaluator logs and sends. Invariants:
//!
//! - A lender neither reads, writes, expires, evicts nor gives away a lent key, except to answer its home. Only a search
//!   reads the lender's copy, if the key was lent after it arrived, and a read at one instant, which also sees the key's return.
//! - A loan ends only by a return with its id, and never by a timeout.
//! - A closed request never reopens, and a home uses a key only while its request is open or a job has its loan.
//! - A command's effects, reply and stored returns are in one entry.
//! - A run that claims another group whole claims no single key of another group, whose loan would keep that group from coming.
//! - The oldest run loses no key unless it steps aside, so there is no deadlock and no starvation.

mod attempt;
mod bundles;
mod changed;
pub mod changes;
mod charge;
mod delays;
mod fetched;
mod guesses;
mod holds;
mod home;
mod jobs;
mod lender;
mod messages;
mod pass;
mod reserved;
mod searches;
mod tally;
#[cfg(test)]
mod tests;
mod timeouts;
mod turns;
mod wait_queue;
mod wide;

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use datatypes::{System, key};
use planted::Planted;
use proto::v1::{LoanTicket, OpenReturn, loan_message::Body};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use topology::{GroupId, Slot, SlotSet, moves::MovePhase};

pub use self::{
    attempt::{Access, Breadth, Misses},
    bundles::{Bookings, Selection, Verdicts},
    charge::is_blind,
    holds::{Holds, KeySet, Use},
    home::{Detail, Gap, Home},
    jobs::BORROWED_MAX,
    lender::Lender,
    messages::{Arrival, Task},
    reserved::Reserved,
    searches::request_in,
    tally::Tally,
    timeouts::Timeouts,
    turns::{Failure, RunTurn, Step},
    wait_queue::{WaitQueue, Work},
};

/// The time after which a message that has had no effect is sent again.
const REPEAT_AFTER: Duration = Duration::from_millis(100);

/// Returns the time that is allowed for handling this many keys, on top of any timeout. Without it, the repeated messages
/// of a very large command would keep its groups too busy to finish it.
fn handling_time(keys: usize) -> Duration {
    Duration::from_micros(100 * keys as u64)
}

/// The age of a run. A key goes to the run with the lowest ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    time_ms: u64,
    id: u64,
}

impl Ticket {
    const OLDEST: Self = Self { time_ms: 0, id: 0 };
    const YOUNGEST: Self = Self { time_ms: u64::MAX, id: u64::MAX };

    /// Returns the random seed of all attempts of the run.
    pub fn seed(self) -> u64 {
        self.id
    }

    fn decode(ticket: Option<LoanTicket>) -> Self {
        ticket.map_or(Self::YOUNGEST, |LoanTicket { time_ms, id }| Self { time_ms, id })
    }

    fn encode(self) -> Option<LoanTicket> {
        Some(LoanTicket { time_ms: self.time_ms, id: self.id })
    }
}

/// Returns the name that stands for all keys of a group. It sorts after the names of single keys.
pub fn all_keys_of(group: GroupId) -> Bytes {
    [&[System::MARK][..], &group.0.to_be_bytes()].concat().into()
}

/// Returns the group if the name stands for all its keys.
pub fn group_named_by(name: &[u8]) -> Option<GroupId> {
    let id = name.strip_prefix(&[System::MARK])?.try_into().ok()?;
    Some(GroupId(u64::from_be_bytes(id)))
}

/// Returns true if the name is that of one of the keys of a group with these slots, or of all its keys.
fn is_of(name: &[u8], group: GroupId, served: &SlotSet) -> bool {
    key::slot_of_stored(name)
        .map_or_else(|| group_named_by(name) == Some(group), |slot| served.contains(slot))
}

/// The source of the ids of requests, loans, tickets and returns. It starts at random, so no two evaluators share an id.
#[derive(Default)]
pub struct Ids(u64);

impl Ids {
    fn next(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// The messages that the evaluator has yet to send.
#[derive(Default)]
pub struct Outbox {
    /// The messages that may leave at once.
    pub at_once: Vec<(GroupId, Body)>,
    /// The messages that must wait until all that was evaluated before them is applied.
    pub when_applied: Vec<(GroupId, Body)>,
    /// The sessions whose proxies must be told that their runs have later deadlines.
    pub extended: Vec<u64>,
}

/// The groups of the cluster, as meta last described them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Default))]
pub struct Directory {
    pub groups: Vec<(GroupId, SlotSet)>,
    pub started_moves: Vec<topology::moves::Move>,
    /// The id from which on meta has not made any group.
    pub next_id: u64,
}

impl Directory {
    /// Returns the group that meta names for a slot.
    pub fn owner(&self, slot: Slot) -> Option<GroupId> {
        self.groups.iter().find(|(_, slots)| slots.contains(slot)).map(|(group, _)| *group)
    }

    /// Returns the groups other than `own` that may serve a slot: two if it is moving.
    fn candidates(&self, slot: Slot, own: GroupId) -> impl Iterator<Item = GroupId> {
        let moving = self.handing_over().find(|listed| listed.slots.contains(slot));
        self.owner(slot)
            .into_iter()
            .chain(moving.map(|listed| listed.target))
            .filter(move |group| *group != own)
    }

    fn handing_over(&self) -> impl Iterator<Item = &topology::moves::Move> {
        self.started_moves.iter().filter(|listed| listed.phase == MovePhase::Started)
    }

    /// Returns true if meta has removed the group. It then had neither lent keys nor stored returns.
    fn is_removed(&self, group: GroupId) -> bool {
        group.0 < self.next_id && self.groups.iter().all(|(known, _)| *known != group)
    }
}

/// A leader's part in all loans. Only loans, stored returns, bookings and verdicts outlast the leadership.
///
/// Other modules may read its parts, but change them only through its methods.
#[derive(Default)]
pub struct Loans {
    group: GroupId,
    /// The slots that the group serves at the end of its log.
    served: SlotSet,
    wait_queue: WaitQueue,
    home: Home,
    lender: Lender,
    reserved: Reserved,
    holds: Holds,
    verdicts: Verdicts,
    ids: Ids,
    outbox: Outbox,
    statuses: delays::Statuses,
    /// True if these are the loans in the overlay of a job.
    is_of_job: bool,
    /// The run that is being executed.
    turn: Option<RunTurn>,
    /// The keys that the current command may use, and those that it has missed.
    access: Access,
    misses: Misses,
    /// True if a run may have become executable, or a message may have to be sent.
    is_due: bool,
    /// True if the next pass repeats the messages that have had no effect.
    is_repeat_due: bool,
    /// True if a run has entered the wait queue ahead of the one that is being executed.
    is_overtaken: bool,
    /// The number of runs that have left the wait queue since it was last taken, and the sum of their times there.
    ended: (u64, Duration),
    /// The ticket after which runs have waited for work that has ended since the last whole pass. Their deadlines begin anew.
    advanced_before: Option<Ticket>,
    /// The time until which no run that writes is executed, for the sake of a moment or a move.
    wait_queue_paused_until: Option<Instant>,
    /// The time in which no run that writes is executed and no bundle is decided, for the sake of a read at one instant. The
    /// next begins only after a pass without it, so that no stream of reads starves them.
    drain: Option<Range<Instant>>,
    /// The time until which a long script, here or in another group, counts as holding up the group.
    held_up_until: Option<Instant>,
    /// The age from which on a run's progress does not extend its deadline. Waiting uses no processor time, so the limit on
    /// that would hardly end an endless script.
    script_limit: Duration,
    /// The time before which no messages are repeated.
    repeats_at: Option<Instant>,
    timeouts: Timeouts,
    planted: Planted,
}

impl Loans {
    pub fn new(group: GroupId, seed: u64, planted: Planted) -> Self {
        let mut loans = Self { group, ids: Ids(seed >> 1), planted, ..Self::default() };
        loans.home.bytes_max = usize::MAX;
        loans
    }

    /// Sets the most bytes that one command may borrow, and the age from which progress no longer extends its deadline.
    pub fn limit(&mut self, bytes_max: usize, script_limit: Duration) {
        self.home.bytes_max = bytes_max;
        self.script_limit = script_limit;
    }

    #[inline]
    pub fn home(&self) -> &Home {
        &self.home
    }

    #[inline]
    pub fn lender(&self) -> &Lender {
        &self.lender
    }

    #[inline]
    pub fn reserved(&self) -> &Reserved {
        &self.reserved
    }

    #[inline]
    pub fn wait_queue(&self) -> &WaitQueue {
        &self.wait_queue
    }

    /// Returns the attempt of the run that is being executed.
    #[inline]
    pub fn turn(&self) -> Option<&RunTurn> {
        self.turn.as_ref()
    }

    pub fn served(&self) -> &SlotSet {
        &self.served
    }

    #[inline]
    pub fn follow_slots(&mut self, served: &SlotSet) {
        if self.served != *served {
            self.served.clone_from(served);
            self.wait_queue.changed.is_all = true;
        }
    }

    /// Returns true if the group takes part in no loan or bundle, and no run waits.
    pub fn is_idle(&self) -> bool {
        self.wait_queue.is_empty()
            && self.home.is_idle()
            && self.lender.is_idle()
            && self.reserved.is_empty()
            && !self.has_bundles()
    }

    fn is_own(&self, name: &[u8]) -> bool {
        is_of(name, self.group, &self.served)
    }

    /// Stops for a moment the `lending`, so that all keys come back, or the `wait_queue`, so that the stored returns end.
    pub fn pause(&mut self, lending: bool, wait_queue: bool, now: Instant) {
        if lending {
            self.lender.pause_until(now + self.timeouts.pause());
            self.is_due = true;
        }
        if wait_queue && !self.has_stuck_changes(now) {
            self.wait_queue_paused_until = Some(now + self.timeouts.pause());
        }
    }

    /// Returns true if another group has not confirmed a change for so long that a pause would not help.
    fn has_stuck_changes(&self, now: Instant) -> bool {
        self.verdicts.oldest().is_some_and(|since| now >= since + self.timeouts.stuck())
            || self.home.has_stuck_return(self.timeouts, now)
    }

    /// Returns the changes that this group has made to keys of others and that those may lack, or `None` if a read cannot take
    /// them along.
    pub fn open_returns(&self) -> Option<Vec<OpenReturn>> {
        self.verdicts.oldest().is_none().then(|| self.home.open_returns())?
    }

    /// Begins no further changes to keys of other groups for a moment, or until a read has got its instant.
    pub fn drain(&mut self, now: Instant) {
        if self.has_stuck_changes(now) {
            return;
        }
        let until = now + self.timeouts.pause();
        let drain = self.drain.get_or_insert(now..until);
        if drain.contains(&now) {
            drain.end = until.min(drain.start + self.timeouts.stuck());
        } else {
            self.is_due = true;
        }
    }

    pub fn end_draining(&mut self) {
        if let Some(drain) = &mut self.drain {
            drain.end = drain.start;
            self.is_due = true;
        }
    }

    /// Returns true if no change to the keys of other groups may begin.
    fn delays_changes(&self, now: Instant) -> bool {
        self.awaits_moment(now) || self.drain.as_ref().is_some_and(|drain| drain.contains(&now))
    }

    /// Makes each run find out again what it needs, because the group's slots or namespace rules have changed.
    pub fn retry_all(&mut self) {
        self.wait_queue.forget_all_claims();
        self.is_due |= !self.wait_queue.is_empty();
    }

    pub fn resume_wait_queue(&mut self) {
        self.is_due |= self.wait_queue_paused_until.take().is_some() && !self.wait_queue.is_empty()
            || self.has_bundles();
    }
}
