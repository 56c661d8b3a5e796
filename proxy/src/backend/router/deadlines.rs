//! Fails the commands whose deadline has passed. The router does not call this while their queue advances (ADR 109).
//!
//! A command that was certainly not executed is removed from its batch, and its client gets a timeout error.
//! A command that may have been executed stays in its batch, which must be resent unchanged, but its client
//! gets an error and stops waiting. Once no client waits for a batch, it is withdrawn: it is resent empty,
//! only to consume its sequence number, so that nothing is executed long after the client got its error. Its
//! commands are freed at once, so an unresponsive group cannot fill the queue limits.

use super::{
    BatchRouter, Recipient, Replies, UNROUTED,
    batch::{ClosedBatch, ClosedCommands, Commands, Entry, OpenBatch},
};
use crate::{backend_api::ClientId, routing::RouteError, transport::Pending};

impl<S: Recipient> BatchRouter<S> {
    /// Fails the commands of queue `at` whose deadline has passed.
    pub(super) fn expire(&mut self, now_ms: u64, at: usize) {
        let queue = &mut self.queues[at];
        let replies = &mut self.effects.replies;
        let mut freed = 0;
        let first = replies.len();
        queue.backlog.edit_postponed(|commands| freed += expire_unsent(commands, now_ms, replies));
        let earlier = replies.len();
        for batch in queue.unanswered.iter_mut().filter(|b| b.commands.deadline_min_ms <= now_ms) {
            freed += expire_batch(batch, now_ms, replies);
        }
        let is_obsolete = |b: &ClosedBatch<S>| !b.is_awaited() && (b.seq == 0 || b.is_withdrawn());
        freed += queue.unanswered.drop_unsent(is_obsolete, ClosedBatch::weight);
        queue.backlog.edit_batches(|batch| freed += expire_unsent(batch, now_ms, replies));
        queue.backlog.answered(&replies[earlier..]);
        for (_, result) in replies[first..]
            .iter_mut()
            .filter(|(_, result)| queue.is_busy && *result == Err(RouteError::Timeout))
        {
            *result = Err(RouteError::Busy);
        }
        self.queued_bytes -= freed;
    }

    /// Fails the commands of queue `at` that have certainly changed nothing. A batch that may have written
    /// keeps its deadline, because its clients learn the outcome if the leader comes back in time.
    pub(super) fn expire_unexecuted(&mut self, now_ms: u64, at: usize) {
        let queue = &mut self.queues[at];
        queue.backlog.edit_batches(|batch| make_due(batch, now_ms));
        queue.backlog.edit_postponed(|commands| make_due(commands, now_ms));
        for batch in queue.unanswered.iter_mut().filter(|batch| batch.seq == 0 || !batch.may_be_executed()) {
            make_due(&mut batch.commands, now_ms);
        }
        self.expire(now_ms, at);
    }

    /// Fails the commands that are waiting for the first topology and whose clients have been closed in the
    /// meantime.
    pub fn expire_closed(&mut self, now_ms: u64, is_closed: impl Fn(ClientId) -> bool) {
        let make_closed_due = |batch: &mut OpenBatch<S>| {
            let closed = |e: &&mut Entry<S>| e.sink.as_ref().is_some_and(|sink| is_closed(sink.client()));
            for entry in batch.entries.iter_mut().filter(closed) {
                (entry.deadline_ms, batch.deadline_min_ms) = (now_ms, now_ms);
            }
        };
        self.queues[UNROUTED].backlog.edit_batches(make_closed_due);
        self.queues[UNROUTED].backlog.edit_postponed(make_closed_due);
        self.expire(now_ms, UNROUTED);
    }
}

/// Moves the deadline of all these commands to now.
fn make_due<S, B>(commands: &mut Commands<S, B>, now_ms: u64) {
    commands.entries.iter_mut().for_each(|entry| entry.deadline_ms = now_ms);
    commands.deadline_min_ms = now_ms;
}

/// Fails the expired commands among some that were never sent. Returns the weight freed, in bytes.
fn expire_unsent<S: Recipient>(commands: &mut OpenBatch<S>, now_ms: u64, replies: &mut Replies<S>) -> usize {
    let before = commands.weight();
    if commands.deadline_min_ms <= now_ms {
        *commands = take_expired(std::mem::take(commands), now_ms, replies);
    }
    before - commands.weight()
}

/// Fails the expired commands of one unanswered batch. Returns the weight freed, in bytes.
fn expire_batch<S: Recipient>(
    batch: &mut Pending<ClosedBatch<S>>,
    now_ms: u64,
    replies: &mut Replies<S>,
) -> usize {
    let freed = if !batch.may_be_executed() {
        let before = batch.commands.weight();
        let commands = std::mem::take(&mut batch.commands);
        batch.commands = take_expired(commands, now_ms, replies).close();
        before - batch.commands.weight()
    } else {
        let commands = &mut batch.commands;
        for at in 0..commands.entries.len() {
            let entry = &mut commands.entries[at];
            if entry.deadline_ms > now_ms {
                continue;
            }
            let failed = entry.fail_in_doubt();
            failed.iter().for_each(|(sink, _)| sink.report_slow(commands.encoded(at)));
            replies.extend(failed);
        }
        commands.deadline_min_ms = earliest_deadline(commands);
        0
    };
    freed + batch.withdraw_if_abandoned()
}

/// Fails the expired commands of a batch that was certainly not executed, and returns the remaining commands.
fn take_expired<S: Recipient, B: AsRef<[u8]>>(
    commands: Commands<S, B>,
    now_ms: u64,
    replies: &mut Replies<S>,
) -> OpenBatch<S> {
    commands.fail_where(|entry| entry.deadline_ms <= now_ms, &RouteError::Timeout, replies)
}

fn earliest_deadline<S>(commands: &ClosedCommands<S>) -> u64 {
    let waiting = |e: &&Entry<S>| e.sink.is_some();
    commands.entries.iter().filter(waiting).map(|e| e.deadline_ms).min().unwrap_or(u64::MAX)
}
