//! The loop over the commands of a batch, and its suspension when a time slice is over.

use commands::{
    CommandError,
    wire::{self, Outcome},
};
use proto::v1::{Aside, CallCount, MemoryUse, Refusal};
use tokio::time::Instant;

use super::{Execution, Interrupted, SLICE, Step, protocol, reply_of, scripts};
use crate::group::{EntrySeq, queues::Reason, view::Extent};

/// The bytes of replies after which a read batch yields to other work before it continues.
const SLICE_BYTES: usize = 4 << 20;

/// Returns the number of commands that the scripts of a batch have called so far.
fn script_calls(side_effects: &Aside) -> u64 {
    side_effects.called.iter().map(|command| command.calls).sum()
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
        /// The number of commands answered so far.
        commands: u64,
        /// The encoded keys that were read for tracking clients.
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
    /// The batch was refused before any command ran.
    Refused(Refusal),
    /// The batch has used up its time slice and must be resumed.
    Suspended(Box<SuspendedBatch>),
}

/// The replies of the commands of a batch that have been executed so far.
struct Progress {
    replies: Vec<u8>,
    seen: EntrySeq,
    commands: u64,
    /// The index of the command that ran when the last time slice ended.
    slowest: Option<u64>,
}

/// The saved state of a batch that ran out of time: a write batch between two commands, or any batch inside a
/// script or transaction. No other batch is evaluated until it resumes. If it is dropped, its effects must be
/// dropped too.
pub struct SuspendedBatch {
    progress: Progress,
    /// The number of keys written before the interrupted command began, and that command's saved state.
    interrupted: Option<(usize, Interrupted)>,
    side_effects: Aside,
    reads: Option<Vec<u8>>,
}

impl SuspendedBatch {
    /// Notifies a paused script that the entries up to `entry_seq` are now part of the committed state.
    pub fn settle(&mut self, entry_seq: EntrySeq) {
        if let Some(script) = self.interrupted.as_mut().and_then(|(_, command)| command.script_mut()) {
            script.view.settle(entry_seq);
        }
    }

    /// Adjusts the saved positions after the effects before this batch were split off into their own entry.
    pub fn shift(&mut self, by: &Extent) {
        let Some((before, command)) = &mut self.interrupted else { return };
        *before -= by.keys;
        if let Some(script) = command.script_mut() {
            script.view.shift(by);
        }
    }

    /// Returns the script in which the batch is suspended, if there is one.
    pub fn script(&self) -> Option<&scripts::Paused> {
        self.interrupted.as_ref().and_then(|(_, command)| command.script())
    }
}

impl Execution<'_> {
    /// Executes the batch, skipping the commands that are already answered.
    pub fn run(mut self) -> Executed {
        let batch = &self.incoming.batch;
        if let Err(refusal) = self.routing.check(&batch.commands) {
            return Executed::Refused(refusal);
        }
        self.begin_batch();
        let replies = Vec::with_capacity(batch.commands.len() / 4 + 16);
        let progress = Progress { replies, commands: self.incoming.done, seen: 0, slowest: None };
        self.run_slice(progress, None)
    }

    /// Prepares the pending entry for the batch's writes.
    pub(super) fn begin_batch(&mut self) {
        let settings = self.pending.settings();
        settings.observed = self.tracking.broadcasts || !self.observers.is_empty();
        settings.entry_bytes = if self.incoming.batch.seq > 0 { self.disk.entry_bytes() } else { 0 };
        settings.batch_bytes = if self.incoming.batch.seq > 0 { self.shared.settings.batch_bytes } else { 0 };
        self.pending.effects().begin_batch();
    }

    /// Resumes the batch where it was suspended.
    pub fn resume(mut self, suspended: SuspendedBatch) -> Executed {
        let SuspendedBatch { progress, interrupted, side_effects, reads } = suspended;
        (self.side_effects, self.tracking.reads) = (side_effects, reads);
        self.run_slice(progress, interrupted)
    }

    fn suspend(self, mut progress: Progress, interrupted: Option<(usize, Interrupted)>) -> Executed {
        progress.slowest = Some(progress.commands - u64::from(interrupted.is_none()));
        let (side_effects, reads) = (self.side_effects, self.tracking.reads);
        Executed::Suspended(Box::new(SuspendedBatch { progress, interrupted, side_effects, reads }))
    }

    fn run_slice(mut self, mut done: Progress, mut interrupted: Option<(usize, Interrupted)>) -> Executed {
        let batch = &self.incoming.batch;
        let mut scratch = Vec::new();
        let mut more = false;
        let (begun, begun_at) = (done.commands, Instant::now());
        // Fail reads if the proxy is not consuming the replies already queued for its stream.
        let is_backlogged = batch.seq == 0 && self.incoming.sink.is_backlogged();
        for command in wire::commands(&batch.commands).skip(done.commands as usize) {
            let Ok(command) = command else { break };
            let is_over = interrupted.is_none() && done.commands > begun && begun_at.elapsed() >= SLICE;
            if batch.seq == 0 && (is_over || done.replies.len() >= SLICE_BYTES) {
                more = true;
                break;
            }
            if is_over {
                // A write batch has one sequence number, so no other batch may run between its commands.
                return self.suspend(done, None);
            }
            if batch.seq > 0 && interrupted.is_none() {
                self.make_room();
            }
            self.tracking.begin_command(&command, done.commands as usize);
            let (denied, called) = (self.side_effects.denied.len(), script_calls(&self.side_effects));
            let (before, step) = match interrupted.take() {
                None if is_backlogged => {
                    (self.pending.writes(), Step::Done((Err(CommandError::TooMuchAtOnce), 0)))
                }
                None => {
                    self.watch_slots(&command);
                    (self.pending.writes(), self.run_one(batch.session, &command))
                }
                Some((before, saved)) => (before, self.resume_one(&command, saved)),
            };
            if !matches!(step, Step::Interrupted(_)) {
                self.pending.together().end_watching();
            }
            self.side_effects.denied[denied..].iter_mut().for_each(|call| call.command = done.commands);
            if let calls @ 1.. = script_calls(&self.side_effects) - called {
                self.side_effects.call_counts.push(CallCount { command: done.commands, calls });
            }
            scratch.clear();
            let (result, seen) = match step {
                Step::Done((Err(error), _)) if command.blocks() && self.should_block(&error, &command) => {
                    self.tracking.end_command();
                    return Executed::Waits(self.reason_to_wait(&command));
                }
                // The proxy will resend the command as a blocking one.
                Step::Done((Err(CommandError::WouldBlock(_)), seen))
                    if command.flags & wire::FLAG_TRY != 0 =>
                {
                    (Err(Outcome::WouldBlock { args: self.pinned_args(&command) }), seen)
                }
                Step::Done((result, seen)) => (Ok(reply_of(result)), seen),
                Step::Aborted(reply, seen) => (Ok(reply), seen),
                Step::Declined(outcome, seen) => (Err(outcome), seen),
                Step::Interrupted(saved) => return self.suspend(done, Some((before, *saved))),
            };
            self.publish_script_messages();
            self.tracking.end_command();
            done.commands += 1;
            done.seen = done.seen.max(seen);
            if command.blocks() {
                // The same command may still be blocked from an earlier attempt over a connection that broke.
                self.observers.waiting.remove_session(batch.session);
            }
            match result {
                Ok(reply) => resp::encode(&reply, protocol(&command), &mut scratch),
                Err(outcome) => outcome.encode(command.flags, &mut scratch),
            }
            wire::put_bytes(&mut done.replies, &scratch);
            if self.pending.settings().observed {
                self.notify_observers(before);
            }
        }
        let Progress { replies, seen, commands, slowest } = done;
        Executed::Done {
            memory_use: self.memory_use(),
            replies,
            seen,
            commands,
            reads: self.tracking.reads,
            side_effects: self.side_effects,
            more,
            slowest: slowest.unwrap_or(commands.saturating_sub(1)),
        }
    }
}
