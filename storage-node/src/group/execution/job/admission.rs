//! Decides which commands are stopped when they prove to be long, and whether one may begin as a job.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use commands::{
    GroupCommand, Id, Spec,
    journal::key_elsewhere,
    wire::{self, WireCommand},
};
use datatypes::key;
use hashbrown::HashSet;
use planted::Bug;
use proto::v1::{ImportPhase, Refusal};
use resp::Reply;
use topology::{Feature, slot_of};

use crate::group::{
    execution::{Execution, Step, is_script},
    loans::{Access, BORROWED_MAX, Breadth, KeySet, Use},
    view::{Stop, WRITTEN_BYTES_PER_UNIT},
};

/// The flags of the commands that only the evaluator executes.
const EVALUATORS_FLAGS: wire::Flags =
    wire::FLAG_BLOCK | wire::FLAG_JOINED | wire::FLAG_CONFIRM | wire::FLAG_IMPORT;

/// The answer to a batch that asks to run as a job.
pub enum Admission {
    Admitted(Admitted),
    /// The batch must wait for the keys that it has missed.
    Missed,
    Refused(Refusal),
    /// The evaluator executes the batch itself.
    Declined,
}

/// The terms on which a job runs.
pub struct Admitted {
    /// The keys that the job may use, and that it holds if it writes.
    pub keys: KeySet,
    /// The head records of those that are of other groups.
    pub borrowed: Vec<Bytes>,
    /// The keys that it holds instead, by a planted bug.
    pub planted_hold: Option<KeySet>,
    /// The keys that other jobs hold, which a read must not see expire.
    pub held: Vec<(u64, KeySet)>,
    pub is_out_of_memory: bool,
    /// The group time of the admission.
    pub time_ms: u64,
    /// The latest time as of which the job may judge expiry.
    pub time_ms_max: u64,
    /// The stamp that shows whether the keys of a tracking client have changed while the job ran.
    pub stamp: u64,
}

/// Returns true if a job can execute this command, alone or in a transaction.
fn suits_job(spec: &Spec) -> bool {
    match spec.group_command() {
        None => !spec.is_database_wide() || !spec.is_write(),
        Some(GroupCommand::Transaction | GroupCommand::Spread) => true,
        Some(_) => is_script(spec.id as u16),
    }
}

impl Execution<'_> {
    /// Returns true if the batch's long commands come back as jobs.
    #[inline]
    pub(in crate::group::execution) fn defers_long(&mut self) -> bool {
        self.incoming.batch.defers_long
            && self.allows_jobs()
            && self.pending.loans().turn().is_none_or(|turn| turn.suits_job)
    }

    #[inline]
    fn allows_jobs(&self) -> bool {
        self.facts.format.allows(Feature::Jobs)
            && !self.incoming.mode.rules().is_booked
            && (self.incoming.batch.seq == 0 || !self.disk.is_full())
    }

    #[inline]
    pub(in crate::group::execution) fn may_be_job(&self, command: &WireCommand<'_>) -> bool {
        // Nothing holds the watched keys of a read until its snapshot is taken.
        let is_watching_read = || {
            command.id == Id::Transaction as u16
                && self.incoming.batch.seq == 0
                && command.args.first().is_some_and(|watched| !watched.is_empty())
        };
        command.flags & EVALUATORS_FLAGS == 0
            && commands::by_id(command.id).is_some_and(suits_job)
            && !is_watching_read()
    }

    /// Returns true if the arguments alone make a command long.
    #[inline]
    pub(in crate::group::execution) fn is_long_at_sight(&self, command: &WireCommand<'_>) -> bool {
        let short_work = self.shared.settings.short_work as usize;
        let bytes = || command.args.iter().map(|arg| arg.len()).sum::<usize>();
        self.incoming.batch.commands.len() >= short_work
            && command.args.len() + bytes() / WRITTEN_BYTES_PER_UNIT >= short_work
    }

    #[inline]
    pub(super) fn begin_meter(&mut self, command: &WireCommand<'_>) {
        // The commands of a transaction are encoded in one argument, with about eight bytes for each of theirs.
        let arguments = match command.args.last() {
            Some(encoded) if command.id == Id::Transaction as u16 => encoded.len() / 8,
            _ => command.args.len(),
        };
        self.pending.meter().begin(self.shared.settings.short_work, arguments);
    }

    /// Ends a command that has not begun, so that it comes back as a job.
    pub(in crate::group::execution) fn stop_as_long(&mut self) -> Step {
        self.pending.meter().stop(Stop::Long);
        Step::Aborted(Reply::Null, 0)
    }

    /// Runs a command, which the meter stops if it proves to be long and can be a job.
    #[inline]
    pub(in crate::group::execution) fn run_short(&mut self, command: &WireCommand<'_>) -> Step {
        if self.may_be_job(command) {
            if self.is_long_at_sight(command) {
                return self.stop_as_long();
            }
            self.begin_meter(command);
        }
        self.run_one(self.incoming.batch.session, command)
    }

    /// Checks that the batch's command can run as a job, and that its keys are at hand.
    pub fn admit_job(mut self) -> Admission {
        let batch = &self.incoming.batch;
        let mut commands = wire::commands(&batch.commands);
        let (Some(Ok(command)), None) = (commands.next(), commands.next()) else {
            return Admission::Declined;
        };
        let mut suits = self.allows_jobs() && self.may_be_job(&command);
        command.each_inner(&mut |spec, _| suits &= suits_job(spec));
        if !suits
            || !self.slot_states.all_serve()
            || self.pending.import_phase() == ImportPhase::ImportLoading
            || self.pending.awaits_standby(self.time_ms)
            || self.pending.loans().turn().is_some_and(|turn| turn.failure.is_some())
        {
            return Admission::Declined;
        }
        if let Err(refusal) = self.routing.check(&batch.commands) {
            return Admission::Refused(refusal);
        }
        self.begin_batch();
        if batch.seq > 0 {
            self.make_room();
        }
        let access = self.checked_access();
        self.pending.loans().set_access(access);
        let admission = self.admit_keys(&command);
        let has_missed = self.pending.loans().has_missed();
        self.pending.loans().set_access(Access::Unchecked);
        if has_missed && !matches!(admission, Admission::Refused(_)) {
            return Admission::Missed;
        }
        self.pending.loans().forget_misses();
        admission
    }

    fn admit_keys(&mut self, command: &WireCommand<'_>) -> Admission {
        let usage = if self.incoming.batch.seq > 0 { Use::Write } else { Use::Read };
        let admit_all = |this: &mut Self, usage| {
            let loans = this.pending.loans();
            loans.admit_all(Breadth::OwnGroup).is_ok() && loans.admit_all_held(usage)
        };
        let mut is_whole = usage == Use::Read && admit_all(self, usage);
        self.pending.loans().forget_misses();
        let (named, borrowed) = self.admit_named(command, usage);
        if !borrowed.is_empty() && (!command.may_borrow() || self.incoming.batch.instant.is_some()) {
            return Admission::Refused(Refusal::WrongGroup);
        }
        let loans = self.pending.loans();
        if borrowed.len() > BORROWED_MAX || !loans.are_lent_singly(&borrowed) {
            return Admission::Declined;
        }
        if !loans.may_hand_over(&borrowed) {
            return Admission::Missed;
        }
        let mut time_ms_max = u64::MAX;
        let finds_own_keys =
            named.is_empty() && !is_script(command.id) && command.id != Id::Transaction as u16;
        if command.id == Id::SearchPart as u16 {
            time_ms_max = self.pending.loans().admit_search(&|_| true).unwrap_or_default();
            is_whole = !self.incoming.needs_all_keys || self.pending.loans().admit_all_held(Use::Write);
        } else if self.incoming.needs_all_keys {
            // A read comes back also if it has found that a held key has expired.
            is_whole = admit_all(self, Use::Write);
        } else if finds_own_keys {
            is_whole = admit_all(self, usage);
        }
        if let (true, [watched, _]) = (command.id == Id::Transaction as u16, &*command.args)
            && self.check_watches(watched).is_some()
        {
            return Admission::Declined;
        }
        let planted_hold = self.shared.settings.planted.has(Bug::UnheldSource).then(|| {
            let mut first = None;
            command.each_key(&mut |db, name| _ = first.get_or_insert(KeySet::hash_of(db, name)));
            KeySet::Only(Arc::new(first.into_iter().collect()))
        });
        let is_tracked = command.flags & wire::FLAG_TRACKED != 0;
        Admission::Admitted(Admitted {
            keys: if is_whole { KeySet::All } else { KeySet::Only(Arc::new(named)) },
            borrowed,
            planted_hold,
            held: self.pending.loans().holds_and_passed_loans().list(),
            is_out_of_memory: self.is_out_of_memory,
            time_ms: self.time_ms,
            time_ms_max,
            stamp: if is_tracked { self.pending.read_stamps().issue(self.random.next_u64()) } else { 0 },
        })
    }

    /// Notes the named keys that are not at hand as misses. Returns the hashes of all, and the head records of those of other groups.
    fn admit_named(&mut self, command: &WireCommand<'_>, usage: Use) -> (HashSet<u64>, Vec<Bytes>) {
        let mut hashes = HashSet::new();
        let mut borrowed = BTreeSet::new();
        let has_all_slots = self.routing.slots().len() == usize::from(topology::SLOT_COUNT);
        let mut admit = |db: u8, name: &[u8]| {
            let hash = KeySet::hash_of(db, name);
            hashes.insert(hash);
            let is_served = has_all_slots || self.routing.slots().contains(slot_of(name));
            borrowed.extend((!is_served).then(|| key::head(db, name)));
            let loans = self.pending.loans();
            if !is_served || !loans.are_own_keys_free() {
                _ = loans.admit(&key::head(db, name));
            }
            if is_served && loans.holds().forbid(hash, usage) {
                loans.miss_held(key::head(db, name));
            }
        };
        command.each_key(&mut admit);
        command.each_inner(&mut |spec, inner| {
            key_elsewhere(spec, &inner.args).into_iter().for_each(|(db, name)| admit(db, name))
        });
        (hashes, Vec::from_iter(borrowed))
    }
}
