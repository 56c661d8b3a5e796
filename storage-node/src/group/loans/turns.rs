//! The way of a run through the wait queue: its claims, the decision when it is tried, and the messages that it needs.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use commands::{CommandError, wire};
use datatypes::key;
use proto::v1::{Batch, LoanName};
use resp::Reply;
use tokio::time::Instant;
use topology::GroupId;

use super::{
    Breadth, Directory, Loans, Misses, Ticket, Use, Work, all_keys_of,
    changed::Changed,
    charge::{Charge, READ_BYTES},
    delays::AFTER_SCRIPT,
    group_named_by,
    guesses::Lists,
    is_of,
    wide::RecordWait,
};
use crate::group::store::effects::EffectsBuilder;

/// The most that a run of several commands borrows: in bytes, and as a divisor of the memory of one command. A command needs
/// several copies of a value that it writes.
const PIPED_BYTES_MAX: u64 = 8 << 20;
const PIPED_MEMORY_DIVISOR: u64 = 8;
/// The most claims of a run that stands aside which are checked in each pass. More are checked only when it loses patience.
const RECHECKED_MAX: usize = 1024;
const STILL_READING: &str = "TRYAGAIN The command was still reading keys of other groups at its deadline: \
                             use fewer keys, give them a hash tag, or raise deadline_ms and script_limit_ms";

/// The decision about a run in one pass over the wait queue.
pub enum Step {
    Wait,
    Try,
    /// All commands of the run get this result.
    Fail(Failure),
}

/// The result of all commands of a run that leaves the wait queue without being executed.
#[derive(Clone)]
pub enum Failure {
    Error(Reply),
    /// The run would borrow too much. A command that can be a job tries that, and any other gets this error.
    TooLarge(Reply),
    /// The proxy sends the commands again, one by one.
    Deferred,
}

/// The attempt of a run that is being executed.
pub struct RunTurn {
    pub ticket: Ticket,
    /// The result that the run gets instead of being executed.
    pub failure: Option<Failure>,
    /// The random seed, which is the same in all attempts, and the reply to TIME if that is too.
    pub seed: u64,
    pub kept_time: Option<Duration>,
    /// True if the lender of a claimed key has no room for writes.
    pub is_out_of_memory: bool,
    pub is_disk_full: bool,
    /// True if the run's commands are stopped when they prove to be long.
    pub suits_job: bool,
    pub(super) waiting: RecordWait,
    /// The lists from which the keys of a wide run are guessed.
    pub(super) lists: Lists,
}

/// Returns the error of a run that would borrow more than `bytes_max`.
fn over_limit(bytes_max: u64) -> Reply {
    let advice = b", or give the keys one hash tag, so that none is borrowed from another group";
    Reply::Error([&CommandError::OverMemoryLimit(bytes_max).text()[..], &advice[..]].concat().into())
}

impl Loans {
    fn add(&mut self, work: Work, time_ms: u64, now: Instant) -> Ticket {
        self.is_due = true;
        self.wait_queue.add(work, Ticket { time_ms, id: self.ids.next() }, now)
    }

    /// Puts a batch into the wait queue, or back after its attempt. It claims the keys that it names or has missed. A blocking
    /// command claims only the latter, because it may wait without touching the others.
    pub fn enter(&mut self, batch: &Batch, directory: &Directory, time_ms: u64, now: Instant) {
        let Batch { commands, queue_wait_ms: wait_ms, .. } = batch;
        let ticket = self.add(Work::Batch(batch.into()), time_ms, now);
        if self.turn.is_none() {
            let run = self.wait_queue.run_mut(ticket);
            run.arrival = (now, time_ms);
            // An error needs a commit and a round trip too, and must reach the proxy before its own deadline.
            let wait = Duration::from_millis(*wait_ms).saturating_sub(self.timeouts.latency);
            run.deadline = now.checked_add(wait).filter(|_| *wait_ms > 0);
            run.time_after_progress = AFTER_SCRIPT.min(wait / 2);
            run.charge = Charge::of(commands);
            run.waiter = self.lender.bookings.waiter(commands);
            let mut named = Vec::new();
            let blocks = |id| commands::by_id(id).is_some_and(|spec| spec.timeout.is_some());
            for command in wire::commands(commands).map_while(Result::ok).filter(|it| !blocks(it.id)) {
                command.each_key(&mut |db, name| named.push(key::head(db, name)));
            }
            // The trees of claims take sorted names much faster.
            named.sort_unstable();
            named.dedup();
            if self.needs_groups(ticket, &named) {
                self.claim_groups_of(ticket, named, directory, now);
            } else {
                self.claim_keys(ticket, named);
            }
        }
        if self.misses.any() {
            let misses = std::mem::take(&mut self.misses);
            self.claim_missed(ticket, misses, directory, now);
        }
    }

    /// Removes the run of a session without a reply, if it has one.
    pub fn withdraw(&mut self, session: u64) {
        self.is_due |= self.wait_queue.remove_session(session);
    }

    /// Removes all runs but the one that is being executed.
    pub fn withdraw_all(&mut self) {
        self.wait_queue.clear();
    }

    /// Returns the run that a pass looks at after the `last` one. It begins again if a run has entered ahead of that.
    pub fn next_run(&mut self, last: Option<Ticket>) -> Option<Ticket> {
        self.wait_queue.next(last.filter(|_| !std::mem::take(&mut self.is_overtaken)))
    }

    /// Lets the wait queue retry the commands that are blocked on a key, once it has what their last attempt has missed.
    pub fn wake(&mut self, head: Bytes, misses: Misses, directory: &Directory, time_ms: u64) {
        let now = Instant::now();
        let ticket = self.add(Work::Wake(head.clone()), self.wake_time_ms(time_ms), now);
        self.is_overtaken |= self.turn.as_ref().is_some_and(|turn| turn.ticket != ticket);
        self.wait_queue.claim(ticket, head);
        if misses.any() {
            self.claim_missed(ticket, misses, directory, now);
        }
    }

    fn claims_other_groups(&self, ticket: Ticket) -> bool {
        self.wait_queue.run(ticket).groups().any(|group| group != self.group)
    }

    /// Returns true if the run has come to claim further keys.
    fn claim_keys(&mut self, ticket: Ticket, names: Vec<Bytes>) -> bool {
        // A lender could otherwise grant the single key, which would keep it from lending all.
        !self.claims_other_groups(ticket)
            && !self.wait_queue.run(ticket).is_wide
            && names.into_iter().filter(|name| self.wait_queue.claim(ticket, name.clone())).count() > 0
    }

    /// Makes a run claim the keys that its scouting has used.
    pub fn claim_scouted(&mut self, ticket: Ticket) {
        let Misses { keys, .. } = std::mem::take(&mut self.misses);
        self.claim_keys(ticket, keys);
        self.wait_queue.run_mut(ticket).scoutings += 1;
    }

    /// Returns true if the run has come to claim further groups. It adds the targets of moves only if the others do not suffice.
    fn claim_groups(&mut self, ticket: Ticket, directory: &Directory) -> bool {
        let has_begun = self.claims_other_groups(ticket);
        if !has_begun {
            self.wait_queue.forget_claims(ticket);
        }
        let serving = directory.groups.iter().filter(|(_, slots)| !slots.is_empty()).map(|(group, _)| *group);
        let needs_targets = has_begun && self.has_all_claims(ticket);
        let targets = directory.handing_over().map(|listed| listed.target).filter(|_| needs_targets);
        let groups = Vec::from_iter(serving.chain(targets).chain([self.group]));
        groups.into_iter().filter(|group| self.wait_queue.claim(ticket, all_keys_of(*group))).count() > 0
    }

    fn claim_missed(&mut self, ticket: Ticket, misses: Misses, directory: &Directory, now: Instant) {
        self.wait_queue.run_mut(ticket).has_met_hold = misses.is_held.get();
        let Some(mut loans) = self.read_missed(ticket, &misses, now) else { return };
        let Misses { mut keys, gaps, gap_count, breadth, read_bytes, .. } = misses;
        let reads = !loans.is_empty();
        let is_wide = self.wait_queue.run(ticket).is_wide;
        let claims_before = self.wait_queue.run(ticket).claims().len();
        if is_wide {
            keys.append(&mut loans);
        } else if !self.claims_other_groups(ticket) && gaps.iter().all(|gap| gap.range.listed_db.is_none()) {
            // A run that only comes across a held group must not claim it, or a busy wait queue would keep borrowing it.
            loans.retain(|loan| group_named_by(loan).is_none());
            keys.extend(
                gaps.into_iter().map(|gap| gap.range.from).filter(|it| key::parse_head(it).is_some()),
            );
        }
        let has_new_claims = match breadth.get() {
            Breadth::AllGroups => self.claim_groups(ticket, directory),
            _ if is_wide => self.claim_widely(ticket, keys, directory),
            Breadth::OwnGroup => {
                self.wait_queue.claim(ticket, self.own_name()) | self.claim_keys(ticket, keys)
            }
            Breadth::None => self.claim_keys(ticket, keys),
        };
        if self.claims_other_groups(ticket) {
            loans.retain(|loan| group_named_by(loan).is_some());
        }
        for loan in loans {
            self.wait_queue.claim(ticket, loan);
        }
        let run = self.wait_queue.run_mut(ticket);
        run.discoveries += u32::from(has_new_claims);
        if has_new_claims || reads {
            run.note_progress(now);
            let new_keys = run.claims().len().saturating_sub(claims_before);
            self.extend_after_progress(ticket, now);
            if is_wide {
                self.allow_for(ticket, gap_count, now);
            }
            self.count_waste(ticket, new_keys, read_bytes, directory);
            if self.are_too_many(self.wait_queue.run(ticket).claims()) {
                self.refuse(ticket);
            }
        } else if self.turn.as_ref().is_some_and(|turn| turn.ticket == ticket) && self.has_all_claims(ticket)
        {
            // The run has all that it knows to ask for, as while a slot is between the two groups of a move.
            self.wait_queue.forget_claims(ticket);
            let run = self.wait_queue.run_mut(ticket);
            run.is_resting = true;
            // Finding the same keys again is no progress.
            run.time_after_progress = Duration::ZERO;
        }
    }

    fn is_ready(&self, name: &[u8], ticket: Ticket) -> bool {
        self.is_at_hand(name, ticket)
            && !self.reserved.delays(name, ticket)
            && !self.is_held_against(name, ticket)
            && self.home.loan_of(name).is_none_or(|loan| !self.home.is_reading(loan))
    }

    fn has_all_claims(&mut self, ticket: Ticket) -> bool {
        let missing =
            self.wait_queue.run(ticket).claims_from_missing().find(|name| !self.is_ready(name, ticket));
        let Some(missing) = missing.cloned() else { return true };
        self.wait_queue.run_mut(ticket).missing = missing;
        false
    }

    /// Returns true if the run is in the wait queue, and has borrowed more than the first records of its keys.
    pub fn has_borrowed(&self, ticket: Ticket) -> bool {
        self.wait_queue.has(ticket)
            && self.wait_queue.run(ticket).claims().any(|name| self.home.bytes_of(name) > 2 * READ_BYTES.0)
    }

    /// Returns true if a run has several commands, and has borrowed so much that each should go to its own keys instead.
    /// `bytes_max` is the memory of one command.
    pub fn should_divide(&self, ticket: Ticket, bytes_max: u64) -> bool {
        let limit = (bytes_max / PIPED_MEMORY_DIVISOR).min(PIPED_BYTES_MAX) as usize;
        let run = self.wait_queue.run(ticket);
        if self.home.bytes() <= limit && !run.charge.is_refused {
            return false;
        }
        let Some(batch) = run.batch() else { return false };
        let mut later = wire::commands(&batch.commands).map_while(Result::ok).skip(1);
        batch.is_piped
            && (run.charge.is_refused || self.borrowed_bytes(ticket) > limit)
            && later.any(|command| command.flags & wire::FLAG_JOINED == 0)
    }

    /// Returns the other group for which a claim waits, if any: the home of an own key, or the lender of another.
    pub(super) fn waits_for(&self, name: &[u8], directory: &Directory) -> Option<GroupId> {
        match self.is_own(name) {
            true => self.lender.home_of(name),
            false if self.home.loan_of(name).is_some_and(|loan| !self.home.is_reading(loan)) => None,
            false => self.home.lender(name, (self.group, directory)),
        }
    }

    /// Decides about a run. One that has waited for long, or for a `silent` group, steps aside so that it ties up no other key.
    /// `bytes_max` limits the memory of borrowed records.
    pub fn step(
        &mut self,
        ticket: Ticket,
        (directory, silent): (&Directory, &[GroupId]),
        bytes_max: u64,
        now: Instant,
    ) -> Step {
        if self.wait_queue.run(ticket).is_aside() && self.has_all_claims(ticket) {
            self.wait_queue.come_back(ticket);
            self.wait_queue.run_mut(ticket).note_progress(now);
        }
        if silent.is_empty() && self.advanced_before.is_some_and(|ended| ended < ticket) {
            let run = self.wait_queue.run_mut(ticket);
            run.extend_deadline(run.time_after_progress, now);
        } else if silent.is_empty() {
            self.extend_while_others_end(ticket, directory, now);
        }
        let run = self.wait_queue.run(ticket);
        let writes = run.usage() == Use::Write;
        let is_paused = run.is_resting || writes && self.delays_changes(now);
        let is_late = run.deadline.is_some_and(|deadline| now >= deadline);
        let is_aside = run.is_aside();
        if run.charge.is_refused || self.would_exceed(ticket, 0) {
            let error = over_limit(bytes_max);
            return Step::Fail(if run.is_wide { Failure::Error(error) } else { Failure::TooLarge(error) });
        }
        if !is_paused && self.has_all_claims(ticket) {
            return if self.read_named(ticket, now) { Step::Wait } else { Step::Try };
        }
        let is_impatient = !is_paused && self.wait_queue.run_mut(ticket).loses_patience(self.timeouts, now);
        let may_be_hopeless = !silent.is_empty() && now >= self.wait_queue.run(ticket).expected_by();
        if !is_late && !is_aside && !is_impatient && !may_be_hopeless {
            return Step::Wait;
        }
        if is_aside && !is_late && !is_impatient && self.wait_queue.run(ticket).claims().len() > RECHECKED_MAX
        {
            return Step::Wait;
        }
        let missing = self.wait_queue.run(ticket).claims().filter(|name| !self.is_ready(name, ticket));
        let is_silent =
            |name: &Bytes| self.waits_for(name, directory).is_some_and(|group| silent.contains(&group));
        let (hopeless, others): (BTreeSet<Bytes>, BTreeSet<Bytes>) = missing.cloned().partition(is_silent);
        let is_reading = hopeless.is_empty() && others.iter().any(|name| self.home.is_reading(name));
        if is_late && is_reading && self.wait_queue.run(ticket).is_wide {
            return Step::Fail(Failure::Error(Reply::error(STILL_READING)));
        }
        if is_late || self.is_refused(ticket, &others, directory, now) {
            return Step::Fail(Failure::Error(self.failure(hopeless.iter().chain(&others), directory, now)));
        }
        if !hopeless.is_empty() {
            self.wait_queue.step_aside(ticket, &hopeless);
        } else if is_aside || is_impatient {
            self.wait_queue.step_aside(ticket, &others);
        }
        // The first commands of a pipeline may have their keys, and blocked commands may have been cancelled.
        // Behind long scripts, though, the rest of the pipeline would have to wait for them all over again.
        let is_piped = self.wait_queue.run(ticket).batch().is_some_and(|batch| batch.is_piped);
        let stays_whole = is_piped && hopeless.is_empty() && self.is_held_up();
        if is_impatient && !stays_whole { Step::Try } else { Step::Wait }
    }

    /// Begins the attempt of a run, and returns its work. `time` is the present reply to TIME.
    pub fn begin_turn(&mut self, ticket: Ticket, failure: Option<Failure>, time: Duration) -> Option<Work> {
        let room = self.wait_queue.run(ticket).claims().map(|name| self.home.lacks_room(name));
        let (is_out_of_memory, is_disk_full) = room.fold((false, false), |a, b| (a.0 || b.0, a.1 || b.1));
        self.misses = Misses::default();
        let window = self.window();
        let suits_job = self.suits_job(ticket);
        let run = self.wait_queue.run_mut(ticket);
        if run.discoveries >= 2 {
            run.kept_time.get_or_insert(time + Duration::from_micros(ticket.id % 1000));
        }
        let seed = ticket.seed();
        let kept_time = run.kept_time;
        let waiting =
            if run.is_wide && !self.lender.has_loans() { RecordWait::Allowed } else { RecordWait::Forbidden };
        let lists = match run.batch() {
            Some(batch) if run.is_wide && !run.charge.is_blind => Lists::of(&batch.commands, window),
            _ => Lists::default(),
        };
        self.turn = Some(RunTurn {
            ticket,
            failure,
            seed,
            kept_time,
            is_out_of_memory,
            is_disk_full,
            suits_job,
            waiting,
            lists,
        });
        run.work.take()
    }

    /// Ends the attempt of a run, which leaves the wait queue unless its work was put back.
    pub fn end_turn(&mut self) {
        if let Some(RunTurn { ticket, failure, .. }) = self.turn.take()
            && self.wait_queue.run(ticket).work.is_none()
        {
            if failure.is_none() {
                self.advanced_before = Some(self.advanced_before.map_or(ticket, |ended| ended.min(ticket)));
                self.statuses.advanced_at = Some(Instant::now());
            }
            self.ended = (self.ended.0 + 1, self.ended.1 + self.wait_queue.run(ticket).entered_at.elapsed());
            self.wait_queue.remove(ticket);
        }
    }

    /// Gives up the keys that are no longer needed, and asks for those that are.
    pub fn borrow(&mut self, directory: &Directory, now: Instant) {
        let Changed { names, is_all } = std::mem::take(&mut self.wait_queue.changed);
        self.home.changed.is_all |= is_all;
        self.lender.changed.is_all |= is_all;
        for name in names {
            match self.is_own(&name) {
                true if self.lender.is_idle() => {}
                true => self.lender.changed.note(&name),
                false => self.home.changed.note(&name),
            }
        }
        let group = self.group;
        let served = &self.served;
        let lacks = |name: &[u8]| !is_of(name, group, served);
        let mut names = self.home.take_changed(&self.wait_queue);
        self.home.release((&names[..], &self.wait_queue, lacks), &mut self.outbox);
        if self.home.changed.is_all {
            // A whole group has gone back, whose single keys were not asked for while it was held.
            names = self.home.take_changed(&self.wait_queue);
        }
        let changed = (&names[..], &self.wait_queue, lacks);
        self.home.request_keys(changed, (group, directory), (&mut self.ids, &mut self.outbox), now);
    }

    /// Declines the keys that the group cannot lend, lends those that are free if it `has_room` for the records, and recalls
    /// those that are wanted. Returns the new loans with their homes. It follows `borrow`, which sorts the changed claims.
    pub fn lend(
        &mut self,
        effects: &mut EffectsBuilder,
        (can_lend, has_room): (impl Fn(&[u8]) -> bool, bool),
        repeats: bool,
        now: Instant,
    ) -> Vec<(GroupId, LoanName)> {
        let names = self.lender.take_changed(self.group, &self.wait_queue, now);
        self.lender.decline(names.iter().filter(|name| !can_lend(name)), &mut self.outbox);
        let is_free = |name: &&Bytes| !self.holds.forbid_name(name, Use::Write) && self.offer(name);
        let offered = Vec::from_iter(names.iter().filter(is_free).cloned());
        let lent = if has_room {
            self.lender.lend(&offered, (self.group, &self.wait_queue, &mut self.ids), effects, now)
        } else {
            Vec::new()
        };
        lent.iter().for_each(|(home, loan)| self.reserved.note_loan(*home, loan));
        self.lender.recall(&names, (self.group, &self.wait_queue), repeats, &mut self.outbox, now);
        lent
    }
}
