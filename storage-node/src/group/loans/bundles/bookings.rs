//! A group's side of bundles: the legs that it has booked, their keys, and the verdicts that it has yet to execute.

use std::collections::{BTreeMap, VecDeque};

use commands::{Id, wire};
use datatypes::key;
use hashbrown::{HashMap, hash_map::Entry};
use planted::{Bug, Planted};
use proto::v1::{Batch, BundleBooking, BundleReport, BundleVerdict, BundleVerdicts, Leg};
use tokio::time::Instant;
use topology::GroupId;

use super::{
    KeyHash, Selection, hash_of, is_cut,
    records::{self, Kind},
};
use crate::{
    engine::EngineError,
    group::{
        EntrySeq,
        loans::{Directory, group_named_by},
        store::{effects::EffectsBuilder, state::GroupState},
    },
};

/// The most bookings of one group.
const BOOKINGS_MAX: usize = 1024;
/// The memory that one booked key counts as, in bytes.
const KEY_BYTES: usize = 64;
/// The number of keys for which an empty table keeps its memory.
const KEPT_KEYS: usize = 8192;

struct Booking {
    home: GroupId,
    reported: BundleBooking,
    keys: Vec<KeyHash>,
    bytes: usize,
    /// The number of the booking among those of this leader, and its group time. Those of earlier leaders have 0 for both.
    number: u64,
    time_ms: u64,
    since: Instant,
    /// The leg, until its execution begins.
    batch: Option<Batch>,
    /// The position of the record among the effects, if this leader has logged it.
    position: Option<u64>,
    /// The entry that has executed or cancelled the leg.
    ended_by: Option<EntrySeq>,
}

struct BookedKey {
    home: GroupId,
    /// The number of booked commands that name the key, and the group time since which there has always been one.
    commands: u32,
    since_ms: u64,
}

/// The group's progress with the verdicts of one home.
#[derive(Default)]
struct Progress {
    /// The number of executed verdicts, and the time of the last one that this leader has executed.
    done: u64,
    time_ms: u64,
    /// The verdicts that follow `done`.
    queued: VecDeque<BundleVerdict>,
    /// The bundles that were declined since the last report.
    declined: Vec<u64>,
    is_report_due: bool,
}

/// A lone command on one key. It waits only for earlier bookings, because it can take effect before any later one is decided.
#[derive(Clone, Copy)]
pub struct Waiter {
    key: KeyHash,
    /// The number of the last booking before the command arrived.
    after: u64,
}

impl Waiter {
    pub(super) fn is_for(self, name: &[u8]) -> bool {
        self.key == hash_of(name)
    }
}

/// The bookings of one group, as of the end of its log.
#[derive(Default)]
pub struct Bookings {
    /// The bookings, oldest first.
    all: Vec<Booking>,
    keys: HashMap<KeyHash, BookedKey>,
    homes: BTreeMap<GroupId, Progress>,
    last_number: u64,
    /// The verdict whose leg is being executed.
    running: Option<BundleVerdict>,
}

impl Progress {
    fn advance_to(&mut self, done: u64, home: GroupId, effects: &mut EffectsBuilder) {
        assert!(done > self.done, "no verdict is executed twice");
        self.done = done;
        self.is_report_due = true;
        effects.put(&Kind::Done.key(home.0), &done.to_le_bytes());
    }
}

impl Bookings {
    /// Reads the bookings from the state, which must have applied the whole log.
    pub fn load(state: &GroupState, now: Instant) -> Result<Self, EngineError> {
        let mut bookings = Self::default();
        for (home, done) in
            Kind::Done.load(state, |_, value| value.try_into().ok().map(u64::from_le_bytes))?
        {
            bookings.homes.insert(GroupId(home), Progress { done, ..Progress::default() });
        }
        for (_, (batch, stored)) in Kind::Booking.load(state, records::decode_booking)? {
            let selection = Selection::of(&batch, |place, _| !is_cut(&stored.cuts, place))
                .expect("a booked leg is whole");
            bookings.insert(batch, selection, 0, stored.deadline_ms, now);
        }
        Ok(bookings)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.all.is_empty() && self.homes.values().all(|it| it.queued.is_empty() && !it.is_report_due)
    }

    #[inline]
    pub fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Returns the approximate memory of all bookings, in bytes.
    pub fn bytes(&self) -> usize {
        self.all.iter().map(|booking| booking.bytes).sum()
    }

    pub fn can_add(&self, bundle: u64) -> bool {
        self.all.len() < BOOKINGS_MAX && self.all.iter().all(|booking| booking.reported.bundle != bundle)
    }

    /// Returns the home of the oldest booking with keys, and the time since which this leader knows it.
    pub fn oldest(&self) -> Option<(GroupId, Instant)> {
        self.all.iter().find(|booking| !booking.keys.is_empty()).map(|booking| (booking.home, booking.since))
    }

    /// Returns the time since which this leader knows the oldest booking for a home.
    pub(super) fn oldest_for(&self, home: GroupId) -> Option<Instant> {
        self.all.iter().find(|booking| booking.home == home).map(|booking| booking.since)
    }

    /// Returns the number of a slot in which the oldest leg for this home names a key.
    pub fn first_slot(&self, home: GroupId) -> Option<u32> {
        let (_, batch) = self.waiting().find(|(of, _)| *of == home)?;
        let command = wire::commands(&batch.commands).next()?.ok()?;
        let mut slot = None;
        command.each_key(&mut |_, name| slot = Some(topology::slot_of(name).number().into()));
        slot
    }

    pub fn key_count(&self, home: GroupId) -> usize {
        self.keys.values().filter(|key| key.home == home).count()
    }

    /// Returns the home for which a key is booked. For the name of all keys, that is the oldest booking's.
    pub fn home_of(&self, name: &[u8]) -> Option<GroupId> {
        match group_named_by(name) {
            _ if self.keys.is_empty() => None,
            Some(_) => self.oldest().map(|(home, _)| home),
            None => self.keys.get(&hash_of(name)).map(|key| key.home),
        }
    }

    /// Returns true if a leg of this home is executed, and its entry is not applied.
    pub(super) fn has_unapplied(&self, home: GroupId) -> bool {
        self.all.iter().any(|booking| booking.home == home && booking.ended_by.is_some())
    }

    /// Books a leg in memory, at the group time `time_ms`.
    pub fn add(&mut self, mut batch: Batch, selection: Selection, time_ms: u64, now: Instant) {
        let deadline_ms = time_ms.saturating_add(std::mem::take(&mut batch.queue_wait_ms));
        self.last_number += 1;
        self.insert(batch, selection, time_ms, deadline_ms, now);
    }

    fn insert(&mut self, batch: Batch, selection: Selection, time_ms: u64, deadline_ms: u64, now: Instant) {
        assert!(self.of_session(batch.session).is_none(), "a session has one booking at a time");
        let &Leg { bundle, home, legs, .. } = batch.leg.as_deref().expect("a leg was selected");
        let home = GroupId(home);
        let Selection { keys, cuts } = selection;
        for hash in &keys {
            let key = self.keys.entry(*hash).or_insert(BookedKey { home, commands: 0, since_ms: time_ms });
            assert_eq!(key.home, home, "a key is booked for one home at a time");
            key.commands += 1;
        }
        self.homes.entry(home).or_default().is_report_due = true;
        self.all.push(Booking {
            home,
            reported: BundleBooking { bundle, legs, deadline_ms, cuts },
            bytes: batch.commands.len() + keys.len() * KEY_BYTES,
            keys,
            number: self.last_number,
            time_ms,
            since: now,
            batch: Some(batch),
            position: None,
            ended_by: None,
        });
    }

    /// Adds the record of a booking to the pending entry.
    pub fn log(&mut self, bundle: u64, effects: &mut EffectsBuilder) {
        if let Some(Booking { batch: Some(batch), reported, position, .. }) =
            self.all.iter_mut().find(|booking| booking.reported.bundle == bundle)
        {
            *position = Some(effects.position());
            effects.put_shared(&Kind::Booking.key(bundle), &records::encode_booking(batch, reported));
        }
    }

    /// Tells the home that it need not wait for this group's leg.
    pub fn decline(&mut self, leg: &Leg) {
        let progress = self.homes.entry(GroupId(leg.home)).or_default();
        progress.declined.push(leg.bundle);
        progress.is_report_due = true;
    }

    /// Returns the leg of a session that waits for its verdict.
    #[inline]
    pub fn of_session(&self, session: u64) -> Option<&Batch> {
        self.all.iter().filter_map(|it| it.batch.as_ref()).find(|it| it.session == session)
    }

    /// Returns the legs that wait for their verdicts, each with its home.
    pub fn waiting(&self) -> impl Iterator<Item = (GroupId, &Batch)> {
        self.all.iter().filter_map(|booking| Some((booking.home, booking.batch.as_ref()?)))
    }

    /// Returns the legs that wait for their verdicts since this time or longer.
    pub fn booked_by(&self, time: Instant) -> impl Iterator<Item = &Batch> {
        let earlier = self.all.iter().filter(move |booking| booking.since <= time);
        earlier.filter_map(|booking| booking.batch.as_ref())
    }

    pub(super) fn take_reports(&mut self) -> Vec<(GroupId, BundleReport)> {
        assert!(self.running.is_none(), "no report shows half an execution");
        let mut reports = Vec::new();
        for (home, progress) in &mut self.homes {
            if std::mem::take(&mut progress.is_report_due) {
                let open = self.all.iter().filter(|it| it.home == *home && it.ended_by.is_none());
                let bookings = open.map(|booking| booking.reported.clone()).collect();
                let declined = std::mem::take(&mut progress.declined);
                reports.push((*home, BundleReport { done: progress.done, bookings, declined }));
            }
        }
        reports
    }

    /// Queues the verdicts of a home that are new.
    pub fn receive(&mut self, home: GroupId, message: BundleVerdicts, effects: &mut EffectsBuilder) {
        let progress = self.homes.entry(home).or_default();
        if progress.done < message.confirmed {
            // `miraft recover` has set this group back. The home cancels the bookings whose verdicts it has forgotten.
            progress.queued.clear();
            progress.advance_to(message.confirmed, home, effects);
        }
        let known = (progress.done - message.confirmed) as usize + progress.queued.len();
        let numbered = (message.confirmed..u64::MAX).zip(message.verdicts);
        progress.queued.extend(numbered.skip(known).map(|(_, verdict)| verdict));
        progress.is_report_due |= progress.queued.is_empty();
    }

    /// Repeats the reports, and cancels the bookings of removed homes, which have left no bundle half executed.
    pub fn repeat(&mut self, directory: &Directory) {
        for booking in self.all.iter().filter(|booking| booking.batch.is_some()) {
            let progress = self.homes.entry(booking.home).or_default();
            let bundle = booking.reported.bundle;
            progress.is_report_due = true;
            if directory.is_removed(booking.home) && progress.queued.iter().all(|it| it.bundle != bundle) {
                progress.queued.push_back(BundleVerdict { bundle, ..BundleVerdict::default() });
            }
        }
    }

    /// Deletes the counters of the removed homes that have no booking left.
    pub fn forget_removed(&mut self, directory: &Directory, effects: &mut EffectsBuilder) {
        let is_gone = |home: GroupId| directory.is_removed(home) && self.all.iter().all(|it| it.home != home);
        for (home, _) in self.homes.extract_if(.., |home, _| is_gone(*home)) {
            effects.delete(&Kind::Done.key(home.0));
        }
    }

    /// Returns the oldest leg whose verdict is the next of its home, and skips the verdicts without a booking. The batch has
    /// no commands if its bundle is cancelled.
    pub fn next_decided(&mut self, effects: &mut EffectsBuilder) -> Option<(u64, &Batch)> {
        for (home, progress) in &mut self.homes {
            let is_booked = |bundle: u64| {
                self.all
                    .iter()
                    .any(|it| (it.home, it.reported.bundle) == (*home, bundle) && it.batch.is_some())
            };
            while progress.queued.pop_front_if(|verdict| !is_booked(verdict.bundle)).is_some() {
                progress.advance_to(progress.done + 1, *home, effects);
            }
        }
        self.all.iter_mut().find_map(|booking| {
            let verdict = self.homes[&booking.home].queued.front()?;
            let batch = booking.batch.as_mut().filter(|_| verdict.bundle == booking.reported.bundle)?;
            if verdict.commit_ms.is_none() {
                batch.commands.clear();
                batch.follows.clear();
            }
            Some((verdict.bundle, &*batch))
        })
    }

    fn booking_and_progress(&mut self, bundle: u64) -> (&mut Booking, &mut Progress) {
        let booking =
            self.all.iter_mut().find(|it| it.reported.bundle == bundle).expect("the bundle is booked");
        let progress = self.homes.entry(booking.home).or_default();
        (booking, progress)
    }

    /// Begins the execution of the leg that `next_decided` has returned.
    pub fn begin(&mut self, bundle: u64, planted: Planted) -> Batch {
        assert!(self.running.is_none(), "legs are executed one by one");
        let (booking, progress) = self.booking_and_progress(bundle);
        let mut verdict = progress.queued.pop_front().expect("the leg has a verdict");
        assert_eq!(verdict.bundle, bundle, "verdicts are executed in their order");
        if planted.has(Bug::CutOnlyInOwnGroup) {
            verdict.cuts.clear();
        }
        // Whatever the message says, no command runs without its keys.
        verdict.cuts.extend(&booking.reported.cuts);
        verdict.cuts.sort_unstable();
        let batch = booking.batch.take().expect("a leg is executed once");
        self.running = Some(verdict);
        batch
    }

    #[inline]
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    #[inline]
    pub(super) fn running_time_ms(&self) -> Option<u64> {
        self.running.as_ref()?.commit_ms
    }

    /// Returns true if the verdict defers the command with this index in the running leg.
    pub fn defers(&self, batch: &Batch, index: usize) -> bool {
        let running = self.running.as_ref().zip(batch.leg.as_ref());
        running.is_some_and(|(verdict, leg)| is_cut(&verdict.cuts, leg.places[index]))
    }

    /// Ends the booking of the running leg in the entry `entry_seq`, which has its effects and its reply.
    pub fn end(&mut self, entry_seq: EntrySeq, effects: &mut EffectsBuilder) {
        let verdict = self.running.take().expect("a leg is being executed");
        let (booking, progress) = self.booking_and_progress(verdict.bundle);
        booking.ended_by = Some(entry_seq);
        effects.delete(&Kind::Booking.key(verdict.bundle));
        if let Some(position) = booking.position {
            // A home usually logs and ends its booking in one entry, which then leaves the record out.
            effects.supersede(position);
        }
        progress.time_ms = verdict.commit_ms.unwrap_or(progress.time_ms);
        progress.advance_to(progress.done + 1, booking.home, effects);
    }

    /// Forgets the bookings that the entries up to `settled` have ended. Returns true if there were any.
    pub(super) fn release(&mut self, settled: EntrySeq) -> bool {
        let before = self.all.len();
        for booking in self.all.extract_if(.., |it| it.ended_by.is_some_and(|entry_seq| entry_seq <= settled))
        {
            for hash in booking.keys {
                let Entry::Occupied(mut key) = self.keys.entry(hash) else {
                    panic!("a booked key is counted")
                };
                key.get_mut().commands -= 1;
                if key.get().commands == 0 {
                    key.remove();
                }
            }
        }
        if before > 0 && self.all.is_empty() {
            assert!(self.keys.is_empty(), "no key is booked without a booking");
            self.keys.shrink_to(KEPT_KEYS);
        }
        self.all.len() < before
    }

    /// Returns the waiter for the commands of a run that arrives now, if they are one.
    pub fn waiter(&self, mut commands: &[u8]) -> Option<Waiter> {
        let command = self.has_keys().then(|| wire::take_command(&mut commands))?.ok()?;
        if !commands.is_empty() || !command.is_bookable() || command.id == Id::Transaction as u16 {
            return None;
        }
        let mut positions = commands::by_id(command.id)?.key_positions(&command.args);
        let key = hash_of(&key::head_buf(command.database(), command.args[positions.next()?]));
        positions.next().is_none().then_some(Waiter { key, after: self.last_number })
    }

    /// Returns the group time of a waiter whose key has only later bookings. It follows the waiter's arrival and every use of the
    /// key, and no verdict that is still to come has an earlier one.
    pub(super) fn time_for(&self, waiter: Waiter) -> Option<u64> {
        let key = self.keys.get(&waiter.key)?;
        let oldest = self.all.iter().find(|booking| booking.home == key.home)?;
        (oldest.number > waiter.after)
            .then(|| oldest.time_ms.max(key.since_ms).max(self.homes[&key.home].time_ms))
    }
}
