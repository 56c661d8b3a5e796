//! Books the legs of bundles, decides as their home, and executes their verdicts (ADR 90).

use std::sync::atomic::Ordering::Relaxed;

use datatypes::{database, key};
use proto::v1::{Batch, ImportPhase, Leg, Refusal};
use tokio::time::Instant;
use topology::{
    GroupId,
    namespace::{Phase, name_of},
};

use super::Evaluator;
use crate::group::{
    assignment::InForce,
    execution::{HEADER_BYTES, disk_bytes},
    loans::Selection,
    queues::{Incoming, Lap, Mode, ReplyQueue},
    schedule::{ENTRY_BYTES_MAX, Wait},
    store::state::GroupState,
};

/// The most memory of a group's bookings: in bytes, and as a divisor of the memory of one command.
const BOOKED_BYTES_MAX: u64 = 64 << 20;
const BOOKED_MEMORY_DIVISOR: u64 = 4;
/// The most bytes of the error that a command gets for a full disk.
const ERROR_BYTES: u64 = 256;

/// Returns true if the group serves a key, and its namespace rules agree with those of the proxy.
fn serves(in_force: InForce<'_>, name: &[u8]) -> bool {
    let Some(head) = key::parse_head(name).filter(|head| in_force.slots.contains(head.slot)) else {
        return false;
    };
    match database::is_shards(head.db) {
        true => {
            name_of(head.key).is_some_and(|name| in_force.namespaces.phase_of(name) == Some(Phase::Active))
        }
        false => in_force.namespaces.is_empty() || in_force.namespaces.of(head.key).is_none(),
    }
}

impl Evaluator {
    /// Returns true if a write batch cannot be admitted, because its session has a booking or may have an unknown one.
    #[inline]
    pub(super) fn meets_booking(&mut self, batch: &Batch) -> bool {
        batch.leg.is_some() && !self.has_joined()
            || self.pending.loans().lender().bookings.of_session(batch.session).is_some()
    }

    /// Lets a further attempt or the withdrawal of a booked leg wait for the leg's reply.
    pub(super) fn attach_to_booking(&mut self, mut incoming: Incoming) {
        if !self.has_joined() {
            // The next pass joins, which takes one commit.
            self.pending.loans().set_due(true);
            return incoming.refuse(self.as_leader(Refusal::Overloaded), 0, 0);
        }
        match self.pending.loans().lender().bookings.of_session(incoming.batch.session) {
            Some(booked) if booked.seq == incoming.batch.seq => {
                incoming.charge(&self.shared.wait_queue_memory);
                self.table.put(Wait::Verdict, incoming.batch.session, incoming);
            }
            _ => incoming.refuse(self.as_leader(Refusal::OutOfOrder), 0, 0),
        }
    }

    /// Books an admitted leg, or declines it with an empty reply.
    pub(super) fn book(&mut self, state: &GroupState, mut incoming: Incoming) {
        let leg = incoming.batch.leg.as_deref().expect("the batch is a leg");
        let &Leg { bundle, home, .. } = leg;
        let knows_home = self.leadership.facts().directory.groups.iter().any(|(group, _)| group.0 == home);
        let is_taken = knows_home
            && !self.pending.loans().has_stuck_booking(GroupId(home), Instant::now())
            && self.takes_leg(bundle, incoming.batch.commands.len());
        self.pending.loans().set_due(true);
        let Some(selection) = is_taken.then(|| self.select(state, &incoming, GroupId(home))).flatten() else {
            if knows_home {
                self.pending.loans().decline(leg);
            }
            incoming.batch.commands.clear();
            return self.evaluate(state, incoming);
        };
        // As with a blocked batch, the sequence number is used up only by the execution.
        self.session_seqs.remove(incoming.batch.session);
        let (_, now) = incoming.stopwatch.lap(Lap::Queue);
        self.shared.node.commit_delay.arrived(incoming.batch.follows.len() as u64, now);
        let (loans, effects) = self.pending.loans_and_effects();
        loans.book(incoming.batch.clone(), selection, effects, (self.time.now_ms(), now));
        incoming.charge(&self.shared.wait_queue_memory);
        self.table.put(Wait::Verdict, incoming.batch.session, incoming);
    }

    /// Returns true unless the group's state rules bundles out.
    fn allows_bundles(&mut self) -> bool {
        !self.executor.room.is_last
            && self.executor.slot_states.all_serve()
            && self.pending.import_phase() == ImportPhase::NoImport
    }

    /// Returns true if the group can book a leg with this many bytes, and has room to execute all its bookings.
    fn takes_leg(&mut self, bundle: u64, bytes: usize) -> bool {
        let booked_bytes = self.pending.loans().lender().bookings.bytes() + bytes;
        let needed = disk_bytes(self.pending.len() + bytes + booked_bytes);
        let memory_bytes = (self.shared.settings.command_bytes / BOOKED_MEMORY_DIVISOR).min(BOOKED_BYTES_MAX);
        bytes > 0
            && self.allows_bundles()
            && memory_bytes >= booked_bytes as u64
            && self.shared.wait_queue_memory.fits(bytes)
            && needed < self.shared.node.disk_space.bytes().min(self.executor.room.bytes)
            && self.pending.loans().lender().bookings.can_add(bundle)
            && !self.pending.loans().is_whole_group_wanted(Instant::now())
    }

    /// Selects the short commands of a leg whose keys are free, and makes the double reads of those keys fail.
    fn select(&mut self, state: &GroupState, incoming: &Incoming, home: GroupId) -> Option<Selection> {
        let long_places = self.execution(state, incoming).long_places();
        let in_force = self.assignment.in_force(&state.applied);
        // A blocked command is served right after a write, and may use keys that are not booked.
        let is_awaited = |name: &[u8]| {
            self.observers.blocked.is_blocked_on(name)
                || self.observers.awaited.has_other_home(name, self.shared.group)
        };
        Selection::of(&incoming.batch, |place, name| {
            self.pending.read_stamps().note(name);
            !long_places.contains(&place)
                && serves(in_force, name)
                && !is_awaited(name)
                && self.pending.loans().may_book(name, home)
        })
    }

    /// Reports, decides and executes what is due. Returns false if it has had to stop before the last verdict.
    pub(super) fn advance_bundles(&mut self, state: &GroupState, repeats: bool) -> bool {
        if !self.pending.loans().has_bundles() {
            return true;
        }
        self.measure_room();
        let may_commit = self.allows_bundles();
        let now = Instant::now();
        let (loans, effects) = self.pending.loans_and_effects();
        if repeats {
            loans.repeat_bundles(&self.leadership.facts().directory, effects);
        }
        loans.send_reports(now);
        // An open verdict would end the hold.
        if self.hold.is_none() {
            loans.decide(may_commit, self.time.now_ms(), effects, now);
        }
        loans.send_verdicts(effects);
        let is_complete = self.execute_verdicts(state);
        if !self.pending.loans().lender().bookings.is_running() {
            self.pending.loans().send_reports(now);
        }
        is_complete
    }

    fn execute_verdicts(&mut self, state: &GroupState) -> bool {
        // The limit counts from here, so that other writes cannot keep the legs out of every entry.
        let bytes_max = self.pending.len() + ENTRY_BYTES_MAX;
        while self.state().may_execute() && self.pending.len() < bytes_max && !self.shared.must_stop() {
            let (loans, effects) = self.pending.loans_and_effects();
            let Some((bundle, batch)) = loans.next_decided(effects) else { return true };
            let errors_bytes = batch.follows.len() as u64 * ERROR_BYTES;
            let batch = Batch { commands: batch.commands.clone(), ..Batch::default() };
            self.make_room_for(&batch);
            let room = self.executor.room;
            if self.leaves_to_successor(&batch)
                || room.is_last && !self.fits(errors_bytes + HEADER_BYTES, room.bytes)
            {
                // The keys stay booked, and the next tick tries again.
                return true;
            }
            let leg = self.pending.loans().begin_leg(bundle);
            let mut incoming = match self.table.take(Wait::Verdict, leg.session) {
                // The last attempt may be a withdrawal, which has no commands.
                Some(last) => Incoming { batch: Batch { id: last.batch.id, ..leg }, ..last },
                None => Incoming::new(leg, ReplyQueue::closed()),
            };
            incoming.stopwatch.lap(Lap::WaitQueue);
            incoming.mode = Mode::Leg;
            self.session_seqs.set(incoming.batch.session, incoming.batch.seq);
            self.evaluate(state, incoming);
        }
        false
    }

    /// Ends the booking of the leg that has just been executed.
    pub(super) fn end_leg(&mut self, batch: &Batch) {
        let entry_seq = self.pending.entry_seq();
        let (loans, effects) = self.pending.loans_and_effects();
        let executed =
            (0..batch.follows.len()).filter(|index| !loans.lender().bookings.defers(batch, *index));
        self.shared.stats.bundled_commands.fetch_add(executed.count() as u64, Relaxed);
        loans.end_leg(entry_seq, effects);
    }
}
