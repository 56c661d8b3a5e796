//! Gives BUSY to the commands that wait for a script, once that has run for `busy-reply-threshold` (ADR 27).
//!
//! Only a command that is certain not to be executed gets it: one that was never sent, or whose only attempt the leader has
//! refused. A client with an earlier command in flight keeps waiting, because that may be the script.

use foldhash::HashSet;
use proto::v1::{OwnScript, RunningScript};
use topology::GroupId;

use super::{
    BatchRouter, Recipient, Replies,
    batch::{Commands, Entry, OpenBatch},
    queue::{Queue, queue_of},
};
use crate::{backend_api::ClientId, routing::RouteError};

impl<S: Recipient> BatchRouter<S> {
    /// Fails the unsent and the withdrawn commands for the group of a script that has run for long enough.
    pub fn fail_behind_script(&mut self, now_ms: u64, script: &RunningScript) {
        if script.over || self.busy_after_ms == 0 || script.ran_ms < self.busy_after_ms {
            return;
        }
        for at in self.queues_to(GroupId(script.group)) {
            let queue = &mut self.queues[at];
            if queue.leg.is_some() {
                continue;
            }
            let mut waiting = HashSet::default();
            let replies = &mut self.effects.replies;
            let earlier = replies.len();
            for batch in queue.unanswered.iter_mut() {
                if !batch.is_given_up() {
                    waiting.extend(batch.commands.recipients().map(Recipient::client));
                    continue;
                }
                self.queued_bytes -= batch.weight();
                let commands = std::mem::take(&mut batch.commands);
                batch.commands = fail_busy(commands, &mut waiting, script.function, replies).close();
                self.queued_bytes += batch.weight();
            }
            queue.backlog.edit_batches(|batch| {
                self.queued_bytes -= batch.weight();
                *batch = fail_busy(std::mem::take(batch), &mut waiting, script.function, replies);
                self.queued_bytes += batch.weight();
            });
            queue.backlog.answered(&replies[earlier..]);
            self.advance(now_ms, at);
        }
    }

    /// Handles the leader's refusal of the batch at `position` in queue `at`. It is resent without the commands that fail.
    pub(super) fn refused_as_busy(&mut self, at: usize, position: usize, is_function: bool) {
        let queue = &mut self.queues[at];
        queue.unanswered.mark_refused(position);
        let mut waiting = queue.clients_before(position);
        let batch = &mut queue.unanswered[position];
        batch.outwaits_script = true;
        if batch.may_be_executed() {
            return;
        }
        let replies = &mut self.effects.replies;
        let earlier = replies.len();
        self.queued_bytes -= batch.weight();
        batch.commands =
            fail_busy(std::mem::take(&mut batch.commands), &mut waiting, is_function, replies).close();
        self.queued_bytes += batch.weight();
        batch.withdraw_if_abandoned();
        queue.unanswered.drop_unsent(|batch| batch.seq == 0 && batch.commands.is_empty(), |_| 0);
        queue.backlog.answered(&replies[earlier..]);
    }

    /// Returns the client that has sent a script, if it still waits.
    pub fn sender_of(&self, script: &OwnScript) -> Option<ClientId> {
        let queue = self.queues.get(queue_of(script.batch))?;
        queue.unanswered[queue.position(script.batch)?].commands.client_of(script.command as usize)
    }
}

impl<S: Recipient> Queue<S> {
    /// Returns the clients that wait for the first `count` unanswered batches.
    fn clients_before(&self, count: usize) -> HashSet<ClientId> {
        let batches = self.unanswered.iter().take(count);
        batches.flat_map(|batch| batch.commands.recipients()).map(Recipient::client).collect()
    }
}

/// Gives BUSY to the commands of all clients but the `waiting` ones, and returns the others. A client with a command that takes
/// no BUSY joins those, so that its run stays whole.
fn fail_busy<S: Recipient, B: AsRef<[u8]>>(
    commands: Commands<S, B>,
    waiting: &mut HashSet<ClientId>,
    is_function: bool,
    replies: &mut Replies<S>,
) -> OpenBatch<S> {
    waiting.extend(commands.recipients().filter(|to| !to.takes_busy()).map(Recipient::client));
    let fails = |entry: &Entry<S>| entry.sink.as_ref().is_some_and(|to| !waiting.contains(&to.client()));
    commands.fail_where(fails, &RouteError::Script { is_function }, replies)
}
