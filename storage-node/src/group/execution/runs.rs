//! The commands of a batch that marks its runs: the keys that they may use, and what becomes of one that misses a key (ADR 76).

use std::time::Duration;

use commands::{
    GroupCommand, ScriptCommand, Spec,
    wire::{self, Outcome, WireCommand},
};
use proto::v1::{Aside, CalledCommand};
use resp::Reply;
use tokio::time::Instant;
use topology::slot_of;

use super::{Execution, Step};
use crate::group::{
    loans::{Access, Failure},
    view::Lookups,
};

/// The longest time for which an attempt goes on after a miss, to find what else it lacks.
pub(super) const VOID_MAX: Duration = Duration::from_millis(100);

/// The statistics and reports before a command, to which a void attempt returns.
pub(super) struct Reports {
    lookups: Lookups,
    called: Vec<CalledCommand>,
    /// The numbers of errors, shown calls, denials and audited calls.
    lengths: [usize; 4],
}

/// Returns true if the command starts a script.
pub fn is_script(id: u16) -> bool {
    use ScriptCommand::{Call, Eval, EvalSha};
    matches!(
        commands::by_id(id).and_then(|spec| spec.group_command()),
        Some(GroupCommand::Script(Eval | EvalSha | Call))
    )
}

/// Returns true if the command works on the group's own store, whichever keys are lent.
fn ignores_loans(id: u16) -> bool {
    matches!(
        commands::by_id(id).and_then(Spec::group_command),
        Some(GroupCommand::Stats | GroupCommand::Marker)
    )
}

impl Execution<'_> {
    /// Returns the rules by which a command of the batch may use keys.
    #[inline]
    pub(super) fn access(&mut self, command: &WireCommand<'_>) -> Access {
        if self.incoming.batch.follows.is_empty() && self.pending.holds().is_empty()
            || self.incoming.mode.rules().is_booked
            || ignores_loans(command.id)
        {
            return Access::Unchecked;
        }
        self.checked_access()
    }

    /// Returns the rules for the keys of a command that is checked.
    #[inline]
    pub(super) fn checked_access(&mut self) -> Access {
        if self.incoming.batch.instant.is_some() {
            Access::Instant
        } else {
            self.pending.loans().checked_access()
        }
    }

    pub(super) fn reports(&self) -> Reports {
        let Aside { called, errors, shown, denied, audited, .. } = &self.side_effects;
        let lengths = [errors.len(), shown.len(), denied.len(), audited.len()];
        Reports { lookups: self.pending.lookups(), called: called.clone(), lengths }
    }

    pub(super) fn take_reports_back(
        &mut self,
        Reports { lookups, called, lengths: [errors, shown, denied, audited] }: Reports,
    ) {
        self.pending.restore_lookups(lookups);
        self.side_effects.called = called;
        self.side_effects.errors.truncate(errors);
        self.side_effects.shown.truncate(shown);
        self.side_effects.denied.truncate(denied);
        self.side_effects.audited.truncate(audited);
    }

    /// Returns the result of a command that is not executed: the second half of a double read, or one of a run that fails.
    #[inline]
    pub(super) fn step_instead(&mut self, command: &WireCommand<'_>) -> Option<Step> {
        if let Some(failure) = self.pending.loans().turn().and_then(|turn| turn.failure.clone()) {
            return Some(match failure {
                Failure::TooLarge(_) if self.defers_long() && self.may_be_job(command) => self.stop_as_long(),
                Failure::Error(error) | Failure::TooLarge(error) => Step::Done((Ok(error), 0)),
                Failure::Deferred => Step::Declined(Outcome::Deferred, 0),
            });
        }
        if command.flags & wire::FLAG_CONFIRM == 0 {
            return None;
        }
        let read_stamps = self.pending.read_stamps();
        let mut is_current = true;
        command.each_key(&mut |_, name| is_current &= read_stamps.is_current(slot_of(name), command.writer));
        Some(if is_current { Step::Done((Ok(Reply::OK), 0)) } else { Step::Declined(Outcome::Deferred, 0) })
    }

    /// Tries the commands after one that has missed records of a borrowed value, so that one request gets theirs too. They are
    /// rolled back, like all that follows a miss.
    pub(super) fn look_ahead(&mut self, commands: &[u8], skipped: usize, until: Instant) {
        if !self.pending.loans().misses().has_gaps() {
            return;
        }
        let commands = wire::commands(commands).skip(skipped).map_while(Result::ok);
        for command in commands.take_while(|_| Instant::now() < until) {
            let spec = commands::by_id(command.id)
                .filter(|spec| !spec.is_database_wide() || spec.is_search() && !spec.is_write());
            match (spec.map(Spec::group_command), &*command.args) {
                (Some(None), _) => _ = self.run_one(0, &command),
                (Some(Some(GroupCommand::Transaction)), [_, queued]) if skipped > 0 => {
                    self.look_ahead(queued, 0, until)
                }
                _ => {}
            }
        }
    }

    /// Runs the script with which the batch begins, only to learn its keys. The caller discards its writes.
    pub fn scout(mut self, seed: u64) {
        let Some(Ok(command)) = wire::commands(&self.incoming.batch.commands).next() else { return };
        self.begin_batch();
        self.seeds = Some(datatypes::Random::new(seed));
        self.pending.loans().set_access(Access::Scout);
        self.run_one(0, &command);
        self.pending.loans().set_access(Access::Unchecked);
    }
}
