//! The wait queue: the runs that wait for keys, oldest first, and the keys that they claim.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Bound::{Excluded, Included, Unbounded},
    time::Duration,
};

use bytes::Bytes;
use commands::wire;
use proto::v1::Batch;
use tokio::time::Instant;
use topology::GroupId;

use super::{
    Ticket, Timeouts, Use, bundles::Waiter, changed::Changed, charge::Charge, group_named_by, handling_time,
};
use crate::group::execution::is_script;

/// The most runs in the wait queue. Their batches count in the quota.
const RUNS_MAX: usize = 100_000;

/// The facts about a batch that its run needs.
pub struct Queued {
    pub session: u64,
    pub(super) commands: Bytes,
    pub(super) writes: bool,
    /// True if the batch has several commands.
    pub(super) is_piped: bool,
}

impl From<&Batch> for Queued {
    fn from(batch: &Batch) -> Self {
        let Batch { session, seq, commands, follows, .. } = batch;
        Self { session: *session, commands: commands.clone(), writes: *seq > 0, is_piped: follows.len() > 1 }
    }
}

/// The work of a run.
pub enum Work {
    Batch(Queued),
    /// The commands that are blocked on the key with this head record are tried again.
    Wake(Bytes),
}

/// The identity of a run's work, of which the wait queue has at most one.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Identity {
    Session(u64),
    Wake(Bytes),
}

impl Work {
    fn identity(&self) -> Identity {
        match self {
            Self::Batch(batch) => Identity::Session(batch.session),
            Self::Wake(head) => Identity::Wake(head.clone()),
        }
    }
}

/// One run in the wait queue.
pub struct Run {
    /// The work; `None` while it is being executed.
    pub work: Option<Work>,
    identity: Identity,
    claims: BTreeSet<Bytes>,
    /// The claims that the run has dropped, while it stands aside.
    dropped: Option<BTreeSet<Bytes>>,
    /// The claim that was last found missing.
    pub missing: Bytes,
    pub(super) charge: Charge,
    /// Present if the run waits only for the bookings from before its arrival.
    pub(super) waiter: Option<Waiter>,
    pub entered_at: Instant,
    /// The instant and the group time at which the present batch has arrived. It may have taken the place of an abandoned one.
    pub arrival: (Instant, u64),
    pub deadline: Option<Instant>,
    /// The least time that the run has left whenever it asks for further keys or records.
    pub(super) time_after_progress: Duration,
    /// The time of the run's last progress, and the number of times that it has lost its patience.
    progressed_at: Instant,
    patience_losses: u32,
    /// True if the run is not tried before the next tick.
    pub is_resting: bool,
    /// True if the run's last attempt has missed a key that a job holds.
    pub(super) has_met_hold: bool,
    /// The number of attempts that have found further keys, and the number of times that the run was scouted.
    pub discoveries: u32,
    pub scoutings: u32,
    /// The weighted number of the run's void attempts, and true once they have made it [wide](super::wide).
    pub waste: u32,
    pub is_wide: bool,
    /// The reply to TIME that the run's script gets from its third attempt on.
    pub kept_time: Option<Duration>,
}

impl Run {
    pub fn claims(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.claims.iter()
    }

    /// Returns the claims in the order that finds a missing one soonest.
    pub fn claims_from_missing(&self) -> impl Iterator<Item = &Bytes> {
        let missing = &self.missing[..];
        let later = self.claims.range::<[u8], _>((Included(missing), Unbounded));
        later.chain(self.claims.iter().take_while(move |name| &name[..] < missing))
    }

    /// Returns the run's batch, unless that is being executed or the run wakes blocked commands.
    pub fn batch(&self) -> Option<&Queued> {
        if let Some(Work::Batch(batch)) = &self.work { Some(batch) } else { None }
    }

    /// Returns the use that the run may make of its keys.
    pub fn usage(&self) -> Use {
        if self.batch().is_none_or(|batch| batch.writes) { Use::Write } else { Use::Read }
    }

    pub fn begins_with_script(&self) -> bool {
        self.batch().and_then(|batch| wire::first_id(&batch.commands)).is_some_and(is_script)
    }

    pub fn is_aside(&self) -> bool {
        self.dropped.is_some()
    }

    /// Returns the groups that the run claims whole, or will claim again when it comes back.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        let sets = std::iter::once(&self.claims).chain(&self.dropped);
        sets.flat_map(|names| names.iter().rev().map_while(|name| group_named_by(name)))
    }

    pub fn claims_groups(&self) -> bool {
        self.groups().next().is_some()
    }

    /// Returns true if even the commands of ordinary batches wait for this run. Others could keep changing the values
    /// from which it derives its keys, or take the element for which a client is blocked.
    fn is_firm(&self) -> bool {
        self.discoveries > 2 || matches!(self.identity, Identity::Wake(_))
    }

    pub fn note_progress(&mut self, now: Instant) {
        self.progressed_at = now;
    }

    /// Leaves the run at least this much time. Returns true if that moves its deadline.
    pub(super) fn extend_deadline(&mut self, time: Duration, now: Instant) -> bool {
        let is_sooner = self.deadline.is_some_and(|deadline| deadline < now + time);
        if is_sooner {
            self.deadline = Some(now + time);
        }
        is_sooner
    }

    /// Returns the time before which the run's keys may simply be too many to have come.
    pub fn expected_by(&self) -> Instant {
        self.progressed_at + handling_time(self.claims.len())
    }

    /// Returns true, and raises its patience, if the run has waited for too long without progress.
    pub fn loses_patience(&mut self, timeouts: Timeouts, now: Instant) -> bool {
        let is_lost = now >= self.expected_by() + timeouts.patience(self.patience_losses);
        if is_lost {
            self.progressed_at = now;
            self.patience_losses += 1;
        }
        is_lost
    }
}

/// The runs that wait at one leader.
#[derive(Default)]
pub struct WaitQueue {
    runs: BTreeMap<Ticket, Run>,
    by_identity: HashMap<Identity, Ticket>,
    /// The tickets of the runs that claim each key. No set is empty.
    claims: BTreeMap<Bytes, BTreeSet<Ticket>>,
    pub(super) changed: Changed,
}

impl WaitQueue {
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub fn len(&self) -> usize {
        self.runs.len()
    }

    pub fn is_full(&self) -> bool {
        self.runs.len() >= RUNS_MAX
    }

    /// Adds work under the `new` ticket, unless the same work has a run, which then keeps its place. Returns the run's ticket.
    pub fn add(&mut self, work: Work, new: Ticket, now: Instant) -> Ticket {
        let identity = work.identity();
        let ticket = *self.by_identity.entry(identity.clone()).or_insert(new);
        let run = self.runs.entry(ticket).or_insert_with(|| Run {
            work: None,
            identity,
            claims: BTreeSet::new(),
            dropped: None,
            missing: Bytes::new(),
            charge: Charge::default(),
            waiter: None,
            entered_at: now,
            arrival: (now, new.time_ms),
            deadline: None,
            time_after_progress: Duration::ZERO,
            progressed_at: now,
            patience_losses: 0,
            is_resting: false,
            has_met_hold: false,
            discoveries: 0,
            scoutings: 0,
            waste: 0,
            is_wide: false,
            kept_time: None,
        });
        run.work = Some(work);
        ticket
    }

    pub fn has(&self, ticket: Ticket) -> bool {
        self.runs.contains_key(&ticket)
    }

    /// Returns a run of the wait queue.
    ///
    /// # Panics
    /// Panics if the wait queue has no such run.
    pub fn run(&self, ticket: Ticket) -> &Run {
        &self.runs[&ticket]
    }

    pub fn run_mut(&mut self, ticket: Ticket) -> &mut Run {
        self.runs.get_mut(&ticket).expect("the run is in the wait queue")
    }

    pub fn runs(&self) -> impl Iterator<Item = (Ticket, &Run)> {
        self.runs.iter().map(|(ticket, run)| (*ticket, run))
    }

    /// Returns the ticket of the oldest run, or of the oldest one that is younger than `after`.
    pub fn next(&self, after: Option<Ticket>) -> Option<Ticket> {
        self.runs.range((after.map_or(Unbounded, Excluded), Unbounded)).next().map(|(ticket, _)| *ticket)
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<Work> {
        self.drop_claims(ticket, |_| true);
        let run = self.runs.remove(&ticket)?;
        self.by_identity.remove(&run.identity);
        run.work
    }

    /// Removes the run of a session without a reply. Returns true if there was one.
    pub fn remove_session(&mut self, session: u64) -> bool {
        let ticket = self.by_identity.get(&Identity::Session(session)).copied();
        ticket.map(|ticket| self.remove(ticket)).is_some()
    }

    /// Removes all runs but the one that is being executed.
    pub fn clear(&mut self) {
        let waiting = self.runs().filter(|(_, run)| run.work.is_some()).map(|(ticket, _)| ticket);
        Vec::from_iter(waiting).into_iter().for_each(|ticket| _ = self.remove(ticket));
    }

    pub fn claimed(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.claims.keys()
    }

    /// Returns the ticket of the oldest run that claims a key.
    pub fn oldest(&self, name: &[u8]) -> Ticket {
        self.claims.get(name).and_then(BTreeSet::first).copied().unwrap_or(Ticket::YOUNGEST)
    }

    /// Returns the ticket of the oldest run that does not stand aside.
    pub fn oldest_of_all(&self) -> Ticket {
        self.runs().find(|(_, run)| !run.is_aside()).map_or(Ticket::YOUNGEST, |(ticket, _)| ticket)
    }

    /// Returns true if a run claims the key that further bookings could keep waiting.
    pub(super) fn stops_booking(&self, name: &[u8]) -> bool {
        self.claims.get(name).is_some_and(|tickets| tickets.iter().any(|it| self.runs[it].waiter.is_none()))
    }

    pub fn is_firmly_claimed(&self, name: &[u8]) -> bool {
        self.claims.get(name).is_some_and(|tickets| tickets.iter().any(|ticket| self.runs[ticket].is_firm()))
    }

    /// Makes a run claim a key. Returns true if it has neither claimed nor dropped that key before.
    pub fn claim(&mut self, ticket: Ticket, name: Bytes) -> bool {
        let run = self.run_mut(ticket);
        let is_new = run.dropped.as_ref().is_none_or(|dropped| !dropped.contains(&name))
            && run.claims.insert(name.clone());
        if is_new {
            self.changed.note(&name);
            self.claims.entry(name).or_default().insert(ticket);
        }
        is_new
    }

    /// Makes a run forget all its claims, which its next attempt finds again.
    pub fn forget_claims(&mut self, ticket: Ticket) {
        self.drop_claims(ticket, |_| true);
        self.run_mut(ticket).dropped = None;
    }

    /// Makes all runs forget their claims, so that each is tried again.
    pub fn forget_all_claims(&mut self) {
        Vec::from_iter(self.runs.keys().copied()).into_iter().for_each(|ticket| self.forget_claims(ticket));
    }

    /// Makes a run drop all claims but the `kept` ones, until it has come back.
    pub fn step_aside(&mut self, ticket: Ticket, kept: &BTreeSet<Bytes>) {
        let dropped = self.drop_claims(ticket, |name| !kept.contains(name));
        self.run_mut(ticket).dropped.get_or_insert_default().extend(dropped);
    }

    /// Gives a run the claims back that it has dropped.
    pub fn come_back(&mut self, ticket: Ticket) {
        for name in self.run_mut(ticket).dropped.take().into_iter().flatten() {
            self.claim(ticket, name);
        }
    }

    pub fn end_rests(&mut self) {
        self.runs.values_mut().for_each(|run| run.is_resting = false);
    }

    fn drop_claims(&mut self, ticket: Ticket, is_dropped: impl Fn(&Bytes) -> bool) -> Vec<Bytes> {
        let Some(run) = self.runs.get_mut(&ticket) else { return Vec::new() };
        let dropped: Vec<Bytes> = run.claims.extract_if(.., |name| is_dropped(name)).collect();
        for name in &dropped {
            self.changed.note(name);
            if self.claims.get_mut(name).is_some_and(|tickets| tickets.remove(&ticket) && tickets.is_empty())
            {
                self.claims.remove(name);
            }
        }
        dropped
    }
}
