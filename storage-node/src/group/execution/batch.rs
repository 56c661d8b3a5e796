//! The loop over the commands of a batch, and its suspension when a time slice is over.

use std::time::Duration;

use bytes::Bytes;
use commands::{
    CommandError,
    wire::{self, Outcome, WireCommand},
};
use planted::Bug;
use proto::{
    v1::{Aside, CallCount, CommandTime, MemoryUse, Refusal},
    work::NAMED_US,
};
use resp::Reply;
use tokio::time::Instant;

use super::{
    Execution, Interrupted, SLICE, Step, protocol, reply_of,
    runs::{Reports, VOID_MAX},
    scripts,
};
use crate::group::{
    EntrySeq,
    loans::Access,
    observers::Reason,
    view::{Extent, Limits},
};

/// The bytes of replies after which a read batch yields to other work before it continues.
const SLICE_BYTES: usize = 4 << 20;
/// The length from which on a string makes room in its batch's replies for `LONG_REPLIES` more like it.
const LONG_BYTES: usize = 64 << 10;
const LONG_REPLIES: usize = 3;

/// Returns the number of commands that the scripts of a batch have called so far.
fn script_calls(side_effects: &Aside) -> u64 {
    side_effects.called.iter().map(|command| command.calls).sum()
}

/// Returns true if one of the commands may read or write keys.
fn uses_keys(commands: &[u8]) -> bool {
    use commands::GroupCommand::{Spread, Transaction, Watch};
    let uses = |spec: &commands::Spec| {
        spec.handler().is_some()
            || super::is_script(spec.id as u16)
            || matches!(spec.group_command(), Some(Spread | Transaction | Watch))
    };
    wire::commands(commands).map_while(Result::ok).filter_map(|command| commands::by_id(command.id)).any(uses)
}

/// The result of executing a batch for one time slice.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub enum Executed {
    /// The batch has replies to all its commands or, if it only reads, to some of them.
    Done {
        /// The replies, in `commands::wire` form.
        replies: Vec<u8>,
        /// The latest unsettled entry that the replies depend on; 0 if there is none.
        seen: EntrySeq,
        /// The index of each command of a read batch that depends on an unsettled entry, with that entry.
        waits: Vec<(u64, EntrySeq)>,
        /// The number of commands answered so far.
        commands: u64,
        /// The encoded keys that were read for tracking clients; `None` if their tracking was lost meanwhile.
        reads: Option<Vec<u8>>,
        side_effects: Aside,
        /// True if further commands remain to be executed.
        more: bool,
        /// The index of the command that ran when the last time slice ended, or else of the last one.
        slowest: u64,
        memory_use: Option<MemoryUse>,
    },
    /// The batch has changed nothing, and must wait.
    Waits(Reason),
    /// The batch has changed nothing, and must enter the wait queue for the keys that its first command has missed.
    Missed,
    /// The batch was refused before any command ran.
    Refused(Refusal),
    /// The batch has used up its time slice and must be resumed.
    Suspended(Box<SuspendedBatch>),
}

impl Executed {
    /// Returns true if the first command has proved to be long.
    pub fn is_long(&self) -> bool {
        matches!(self, Self::Done { replies, .. } if wire::take_bytes(&mut &replies[..]).is_ok_and(Outcome::is_long))
    }

    /// Returns true if commands have ended in this time slice, and no script is left running.
    pub fn advances(&self) -> bool {
        match self {
            Self::Done { .. } => true,
            Self::Suspended(batch) => batch.script().is_none(),
            Self::Waits(_) | Self::Missed | Self::Refused(_) => false,
        }
    }
}

/// The replies of the commands of a batch that have been executed so far.
#[derive(Default)]
struct Progress {
    replies: Vec<u8>,
    seen: EntrySeq,
    waits: Vec<(u64, EntrySeq)>,
    commands: u64,
    /// The index of the command that ran when the last time slice ended.
    slowest: Option<u64>,
    /// The time that the current command has taken in earlier time slices.
    ran: Duration,
    /// True if the rest of the current run is deferred.
    is_deferred: bool,
    /// The number of commands, and the bytes of their replies, before the last one that is not a joined part.
    before_parts: (u64, usize),
    /// The reports before the current command.
    reports: Option<Reports>,
}

impl Progress {
    /// Appends the result of a command, behind the beginning that is in `scratch`. A string is copied only once.
    #[inline]
    fn put(&mut self, command: &WireCommand<'_>, result: Result<Reply, Outcome>, scratch: &mut Vec<u8>) {
        match result {
            Ok(Reply::Bulk(text)) => return self.put_string(&[text], scratch),
            Ok(Reply::Pieces(pieces)) => return self.put_string(&pieces, scratch),
            Ok(reply) => resp::encode(&reply, protocol(command), scratch),
            Err(outcome) => outcome.encode(command.flags, scratch),
        }
        wire::put_bytes(&mut self.replies, scratch);
    }

    #[inline]
    fn put_string(&mut self, pieces: &[Bytes], scratch: &mut Vec<u8>) {
        let len = pieces.iter().map(Bytes::len).sum();
        resp::encode::put_head(scratch, b'$', len);
        let bytes = scratch.len() + len + 2;
        wire::put_varint(&mut self.replies, bytes);
        if len >= LONG_BYTES && self.replies.capacity() < self.replies.len() + bytes {
            // More long replies may follow, and a buffer that grows would copy the earlier ones.
            self.replies.reserve_exact(bytes + SLICE_BYTES.min(LONG_REPLIES * bytes));
        }
        self.replies.reserve(bytes);
        self.replies.extend_from_slice(scratch);
        pieces.iter().for_each(|piece| self.replies.extend_from_slice(piece));
        self.replies.extend_from_slice(b"\r\n");
    }

    fn defer(&mut self) {
        self.skip(&Outcome::Deferred);
        self.is_deferred = true;
    }

    /// Ends a batch without runs before its next command, because any later one may be of the same client.
    fn cut(&mut self, commands: &[u8]) {
        wire::commands(commands).skip(self.commands as usize).for_each(|_| self.skip(&Outcome::Cut));
    }

    /// Appends the outcome of a command that is not executed.
    fn skip(&mut self, outcome: &Outcome) {
        let mut encoded = Vec::new();
        outcome.encode(0, &mut encoded);
        wire::put_bytes(&mut self.replies, &encoded);
        self.commands += 1;
    }
}

/// The result of one command's time slice, as the batch sees it.
pub(super) enum Ended {
    With(Result<Reply, Outcome>, EntrySeq),
    Waits(Reason),
    Interrupted(Box<Interrupted>),
}

/// The saved state of a batch that ran out of time: a write batch between two commands, or any batch inside a
/// script or transaction. No other batch is evaluated until it resumes. If it is dropped, its effects must be
/// dropped too.
pub struct SuspendedBatch {
    progress: Progress,
    interrupted: Option<Interrupted>,
    side_effects: Aside,
    reads: Vec<u8>,
    seeds: Option<datatypes::Random>,
    kept_time: Option<Duration>,
    view_limits: Limits,
}

impl SuspendedBatch {
    /// Notifies a paused script that the entries up to `entry_seq` are now part of the committed state.
    pub fn settle(&mut self, entry_seq: EntrySeq) {
        if let Some(script) = self.interrupted.as_mut().and_then(Interrupted::script_mut) {
            script.view.settle(entry_seq);
        }
    }

    /// Adjusts the saved positions after the effects before this batch were split off into their own entry.
    pub fn shift(&mut self, by: &Extent) {
        if let Some(script) = self.interrupted.as_mut().and_then(Interrupted::script_mut) {
            script.view.shift(by);
        }
    }

    /// Returns the index of the command that is executed next, or was interrupted.
    pub fn command(&self) -> u64 {
        self.progress.commands
    }

    /// Returns the script in which the batch is suspended, if there is one.
    pub fn script(&self) -> Option<&scripts::Paused> {
        self.interrupted.as_ref().and_then(Interrupted::script)
    }
}

impl Execution<'_> {
    /// Executes the batch, skipping the commands that are already answered.
    pub fn run(mut self) -> Executed {
        let batch = &self.incoming.batch;
        if !self.incoming.mode.rules().is_booked
            && let Err(refusal) = self.routing.check(&batch.commands)
        {
            return Executed::Refused(refusal);
        }
        if batch.follows.is_empty() && self.pending.has_lent() && uses_keys(&batch.commands) {
            return Executed::Refused(Refusal::WrongGroup);
        }
        self.begin_batch();
        self.prefetch_heads();
        if let Some(turn) = self.pending.loans().turn() {
            (self.seeds, self.kept_time) = (Some(datatypes::Random::new(turn.seed)), turn.kept_time);
        }
        let replies = Vec::with_capacity(batch.commands.len() / 4 + 16);
        let progress = Progress { replies, commands: self.incoming.done, ..Progress::default() };
        self.run_slice(progress, None)
    }

    /// Prepares the pending entry for the batch's writes.
    pub(super) fn begin_batch(&mut self) {
        let has_awaited = self.pending.loans().begin_batch();
        self.pending.set_observed(self.tracking.broadcasts || has_awaited || !self.observers.is_empty());
        self.pending.effects().begin_batch();
    }

    /// Resumes the batch where it was suspended.
    pub fn resume(mut self, suspended: SuspendedBatch) -> Executed {
        let SuspendedBatch { progress, interrupted, side_effects, reads, seeds, kept_time, view_limits } =
            suspended;
        self.view_limits = view_limits;
        (self.seeds, self.kept_time) = (seeds, kept_time);
        (self.side_effects, self.tracking.reads) = (side_effects, reads);
        self.run_slice(progress, interrupted)
    }

    fn suspend(self, mut progress: Progress, interrupted: Option<Interrupted>) -> Executed {
        progress.slowest = Some(progress.commands - u64::from(interrupted.is_none()));
        let side_effects = self.side_effects;
        let reads = self.tracking.reads;
        Executed::Suspended(Box::new(SuspendedBatch {
            progress,
            interrupted,
            side_effects,
            reads,
            seeds: self.seeds,
            kept_time: self.kept_time,
            view_limits: self.view_limits,
        }))
    }

    /// Decides what a command's step means for the batch.
    #[inline]
    pub(super) fn conclude(&mut self, command: &WireCommand<'_>, step: Step) -> Ended {
        match step {
            Step::Done((Err(error), _)) if command.blocks() && self.should_block(&error, command) => {
                Ended::Waits(self.reason_to_wait(command))
            }
            // The proxy will resend the command as a blocking one.
            Step::Done((Err(CommandError::WouldBlock(_)), seen)) if command.flags & wire::FLAG_TRY != 0 => {
                Ended::With(Err(Outcome::WouldBlock { args: self.pinned_args(command) }), seen)
            }
            Step::Done((result, seen)) => Ended::With(Ok(reply_of(result)), seen),
            Step::Aborted(reply, seen) => Ended::With(Ok(reply), seen),
            Step::Declined(outcome, seen) => Ended::With(Err(outcome), seen),
            Step::Interrupted(saved) => Ended::Interrupted(saved),
        }
    }

    /// Reports the calls that the scripts of a command have made, given those of the batch before it.
    #[inline]
    pub(super) fn report_calls(&mut self, command: u64, before: u64) {
        if let calls @ 1.. = script_calls(&self.side_effects) - before {
            self.side_effects.call_counts.push(CallCount { command, calls });
        }
    }

    fn run_slice(mut self, mut done: Progress, mut interrupted: Option<Interrupted>) -> Executed {
        let batch = &self.incoming.batch;
        let mut scratch = Vec::new();
        let mut more = false;
        let begun = done.commands;
        let begun_at = Instant::now();
        let mut ended_at = begun_at;
        let has_runs = !batch.follows.is_empty();
        let rules = self.incoming.mode.rules();
        let defers_long = self.defers_long();
        // Fail reads if the proxy is not consuming the replies already queued for its stream.
        let is_stalled = batch.seq == 0 && self.incoming.sink.is_stalled();
        for command in wire::commands(&batch.commands).skip(done.commands as usize) {
            let Ok(command) = command else { break };
            if let Some(reply) = self.incoming.reply_ahead(done.commands as usize) {
                wire::put_bytes(&mut done.replies, reply);
                done.commands += 1;
                continue;
            }
            let follows = || batch.follows.get(done.commands as usize) == Some(&1);
            if done.is_deferred && follows() && !self.shared.settings.planted.has(Bug::FollowerNotDeferred) {
                done.defer();
                continue;
            }
            if rules.is_booked && self.pending.loans().lender().bookings.defers(batch, done.commands as usize)
            {
                done.defer();
                continue;
            }
            done.is_deferred = false;
            let is_joined = command.flags & wire::FLAG_JOINED != 0 && done.commands > begun;
            let is_over =
                interrupted.is_none() && done.commands > begun && !is_joined && ended_at - begun_at >= SLICE;
            if batch.seq == 0 && (is_over || done.replies.len() >= SLICE_BYTES && !is_joined) {
                if !rules.answers_in_parts {
                    done.defer();
                    continue;
                }
                more = true;
                break;
            }
            if is_over {
                // A write batch has one sequence number, so no other batch may run between its commands.
                return self.suspend(done, None);
            }
            if batch.seq > 0 && interrupted.is_none() {
                self.make_room();
                if rules.waits_for_keys
                    && done.commands > 0
                    && !is_joined
                    && self.awaits_allowance(command.id)
                {
                    done.defer();
                    continue;
                }
            }
            if interrupted.is_none() {
                done.reports = Some(self.reports());
                if !is_joined {
                    done.before_parts = (done.commands, done.replies.len());
                }
            }
            self.tracking.begin_command(&command, done.commands as usize);
            let denied = self.side_effects.denied.len();
            let called = script_calls(&self.side_effects);
            let audited = self.side_effects.audited.len();
            let access = self.access(&command);
            self.pending.loans().set_access(access);
            let step = match interrupted.take() {
                None if is_stalled => Step::Done((Err(CommandError::TooMuchAtOnce), 0)),
                None if has_runs && let Some(step) = self.step_instead(&command) => step,
                None if defers_long => self.run_short(&command),
                None => self.run_one(batch.session, &command),
                Some(saved) => self.resume_one(&command, saved),
            };
            let is_long = !matches!(step, Step::Interrupted(_)) && self.pending.meter().end().is_some();
            let ended = self.conclude(&command, step);
            let started_at = std::mem::replace(&mut ended_at, Instant::now());
            let ran = std::mem::take(&mut done.ran) + (ended_at - started_at);
            let loans = self.pending.loans();
            // A job gets the records that it lacks by itself.
            let has_missed = loans.has_missed() && (!is_long || loans.misses().has_keys());
            if has_missed && done.before_parts.0 == 0 {
                self.look_ahead(&batch.commands, done.commands as usize + 1, Instant::now() + VOID_MAX);
            }
            self.pending.loans().set_access(Access::Unchecked);
            if has_missed || is_long {
                self.tracking.end_command();
                done.reports.take().into_iter().for_each(|reports| self.take_reports_back(reports));
                let first = done.before_parts.0;
                let last = done.commands;
                if has_missed && (command.blocks() || rules.waits_for_keys && first == 0) {
                    return Executed::Missed;
                }
                self.pending.loans().forget_misses();
                if !has_missed && super::is_script(command.id) {
                    self.scripts.deferred_at = Some(ended_at);
                }
                if !has_runs {
                    done.cut(&batch.commands);
                    break;
                }
                if !has_missed {
                    done.skip(&Outcome::Long);
                    done.is_deferred = true;
                    continue;
                }
                done.replies.truncate(done.before_parts.1);
                done.commands = first;
                (first..=last).for_each(|_| done.defer());
                continue;
            }
            self.side_effects.denied[denied..].iter_mut().for_each(|call| call.command = done.commands);
            self.side_effects.audited[audited..].iter_mut().for_each(|call| call.command = done.commands);
            self.report_calls(done.commands, called);
            let (result, seen) = match ended {
                Ended::With(result, seen) => (result, seen),
                Ended::Waits(reason) => return Executed::Waits(reason),
                Ended::Interrupted(saved) => return self.suspend(Progress { ran, ..done }, Some(*saved)),
            };
            if ran >= Duration::from_micros(NAMED_US.into()) {
                let execution_us = ran.as_micros().try_into().unwrap_or(u32::MAX);
                self.side_effects.times.push(CommandTime { command: done.commands as u32, execution_us });
            }
            self.kept_time = None;
            self.publish_script_messages();
            self.tracking.end_command();
            if seen > 0 && batch.seq == 0 {
                done.waits.push((done.commands, seen));
            }
            done.commands += 1;
            done.seen = done.seen.max(seen);
            if command.blocks() {
                // The same command may still be blocked from an earlier attempt over a connection that broke.
                self.observers.blocked.remove_session(batch.session, self.table);
            }
            scratch.clear();
            if command.flags & wire::FLAG_STAMP != 0 && result.is_ok() {
                let stamp = self.pending.read_stamps().issue(self.random.next_u64());
                Outcome::Stamped { stamp, reply: Default::default() }.encode(command.flags, &mut scratch);
            }
            done.put(&command, result, &mut scratch);
            self.notify_observers();
        }
        let Progress { replies, seen, waits, commands, slowest, .. } = done;
        Executed::Done {
            memory_use: self.memory_use(),
            replies,
            seen,
            waits,
            commands,
            reads: Some(self.tracking.reads),
            side_effects: self.side_effects,
            more,
            slowest: slowest.unwrap_or(commands.saturating_sub(1)),
        }
    }
}
