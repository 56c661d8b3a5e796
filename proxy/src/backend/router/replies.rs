//! Matches the replies of storage nodes to their batches, and splits them into the results of single
//! commands.

use std::{ops::Range, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;
use commands::wire::{self, LongReply, Outcome};
use foldhash::HashSet;
use proto::{
    v1::{Aside, BatchReply, CallCount, DeniedCall, Refusal},
    work::NAMED_US,
};

use super::{BatchRouter, Recipient, batch::ClosedCommands, queue::queue_of};
use crate::{backend_api::Delay, routing::RouteError};

/// The time for which the report of a group that is held up is believed. It covers the planning of its clients' next runs.
const HELD_UP_MS: u64 = 100;

impl<S: Recipient> BatchRouter<S> {
    /// Handles a storage node's reply to one batch.
    pub fn reply(&mut self, now_ms: u64, reply: BatchReply) {
        let at = queue_of(reply.id);
        let Some(queue) = self.queues.get_mut(at) else { return };
        // Ignore the reply to an abandoned attempt: the resent batch gets its own.
        let Some(position) = queue.position(reply.id) else { return };
        if reply.is_held_up {
            self.held_up_until_ms = now_ms + HELD_UP_MS;
        }
        if queue.leg.is_some() {
            if reply.refusal == i32::from(Refusal::None) {
                self.leg_ended(now_ms, at, reply.replies.is_empty());
            } else if reply.refusal() == Refusal::DiskFull && !queue.unanswered[position].is_in_doubt() {
                // The leg's reads and deletions may still succeed on their own.
                self.leg_ended(now_ms, at, true);
            }
        }
        let queue = &mut self.queues[at];
        if reply.early.is_some() {
            self.executed_early(now_ms, at, position, reply);
        } else if reply.is_unlogged && queue.follows_write(position) {
            // The next leader could execute the earlier batch anew, and so after this one.
            queue.resend_to_be_logged(now_ms, position, &mut self.rng);
            self.effects.reset_timer = true;
        } else if let refusal @ (Refusal::BusyScript | Refusal::BusyFunction) = reply.refusal() {
            self.refused_as_busy(at, position, refusal == Refusal::BusyFunction);
        } else if reply.refusal != i32::from(Refusal::None) {
            queue.refused(now_ms, position, &reply, &self.routes, &mut self.rng);
            self.effects.reset_timer = true;
            if reply.refusal() == Refusal::DiskFull && !queue.unanswered[position].is_in_doubt() {
                let replies = &mut self.effects.replies;
                let entries = &mut queue.unanswered[position].commands.entries;
                let earlier = replies.len();
                replies.extend(
                    entries
                        .iter_mut()
                        .filter_map(|entry| Some((entry.sink.take()?, Err(RouteError::DiskFull)))),
                );
                queue.backlog.answered(&replies[earlier..]);
            }
        } else if queue.accept_reply(now_ms, position, reply.replies.is_empty()) {
            queue.uses_disk = reply.uses_disk;
            // Later reads are also answered while a write is stuck.
            if position == 0 {
                queue.activity.advanced(now_ms, self.limits.deadline_ms);
            }
            self.executed(now_ms, at, position, reply);
        }
        self.advance(now_ms, at);
    }

    /// Delivers the reply, or one chunk of it, to the batch at `position` in queue `at`. The batch leaves the
    /// queue with its last chunk.
    fn executed(&mut self, now_ms: u64, at: usize, position: usize, reply: BatchReply) {
        let BatchReply { mut replies, reads, aside, more, times, .. } = reply;
        let is_cut = Outcome::are_cut(&replies);
        if is_cut {
            replies.truncate(length_before_cut(&replies));
        }
        let batch = &mut self.queues[at].unanswered[position];
        let mut commands = std::mem::take(&mut batch.commands);
        let mut attempt = std::mem::take(&mut batch.attempt);
        let from = attempt.answered;
        if commands.has_tracked {
            // The first chunk of a reply lists the tracked keys of the whole batch.
            let earlier = std::mem::take(&mut attempt.tracked_reads);
            let reads = reads.map(|reads| if reads.is_empty() { earlier } else { reads });
            let all = commands.entries.len();
            let to = if more || is_cut { all.min(from + count(&replies)) } else { all };
            attempt.tracked_reads = self.report_tracked_reads(&commands, from..to, reads);
        }
        // A job takes no time from the leader, and so must keep nobody at a gate.
        if !commands.is_job() {
            add_executions(&mut commands, from, aside.as_ref(), times.map_or(0, |times| times.execution_us));
        }
        self.report_side_effects(&commands, aside);
        if self.is_slow(now_ms, commands.deadline_min_ms) {
            let led_for_us = self.led_for_us(now_ms, at);
            let delay = Delay::Answered { times: times.unwrap_or_default(), led_for_us };
            self.report_delay(&commands, from, delay);
            self.report_slow(now_ms, &commands, from);
        }
        let earlier = self.effects.replies.len();
        attempt.answered = self.deliver(&mut commands, from, &replies, more || is_cut);
        let backlog = &mut self.queues[at].backlog;
        backlog.answered(&self.effects.replies[earlier..]);
        if more {
            backlog.edit_postponed(|postponed| postponed.extend_deadlines(now_ms + self.limits.deadline_ms));
        }
        let unanswered = &mut self.queues[at].unanswered;
        if more {
            commands.extend_deadlines(now_ms + self.limits.deadline_ms);
            attempt.active_at_ms = now_ms;
            unanswered[position].commands = commands;
            unanswered[position].attempt = attempt;
        } else if is_cut {
            unanswered[position].commands = commands;
            self.queues[at].was_cut(position);
            self.need_runs(now_ms);
        } else {
            unanswered.remove(position);
            self.queued_bytes -= commands.weight();
        }
    }

    /// Delivers the early replies of a read batch to the clients none of whose commands in it still waits.
    fn executed_early(&mut self, now_ms: u64, at: usize, position: usize, reply: BatchReply) {
        let BatchReply { replies, reads, aside, more, times, early, .. } = reply;
        if self.queues[at].follows_open_write(position) {
            return;
        }
        let batch = &mut self.queues[at].unanswered[position];
        batch.attempt.awaits_commit = !more;
        let mut commands = std::mem::take(&mut batch.commands);
        add_executions(&mut commands, 0, aside.as_ref(), 0);
        self.report_side_effects(&commands, aside);
        let mut ready = vec![None; commands.entries.len()];
        let mut rest = &replies[..];
        for index in early.unwrap_or_default().commands {
            let reply = wire::take_bytes(&mut rest).ok().filter(|reply| !Outcome::is_cut(reply));
            ready.get_mut(index as usize).into_iter().for_each(|place| *place = reply);
        }
        let is_waiting =
            |&index: &usize| ready[index].is_none() || reads.is_none() && commands.is_tracked(index);
        let waiting: HashSet<_> =
            (0..ready.len()).filter(is_waiting).filter_map(|index| commands.client_of(index)).collect();
        let served = |index| commands.client_of(index).filter(|client| !waiting.contains(client));
        for reads in reads.iter() {
            let read = |(index, key)| Some((served(index)?, reads.slice_ref(key)));
            self.effects.tracked_reads.extend(wire::reads(reads).filter_map(read));
        }
        let earlier = self.effects.replies.len();
        let led_for_us = self.led_for_us(now_ms, at);
        for (index, reply) in ready.iter().enumerate().filter_map(|(index, reply)| Some((index, (*reply)?))) {
            let entry = &mut commands.entries[index];
            let is_slow = self.is_slow(now_ms, entry.deadline_ms);
            let Some(sink) = entry.sink.take_if(|sink| !waiting.contains(&sink.client())) else { continue };
            if is_slow {
                let delay = Delay::Answered { times: times.unwrap_or_default(), led_for_us };
                self.effects.delays.push((sink.client(), delay));
            }
            if is_slow || sink.is_large(reply.len()) {
                sink.report_slow(commands.encoded(index));
            }
            self.effects.replies.push((sink, Ok(replies.slice_ref(reply))));
        }
        self.queues[at].unanswered[position].commands = commands;
        self.queues[at].backlog.answered(&self.effects.replies[earlier..]);
    }

    fn led_for_us(&self, now_ms: u64, at: usize) -> u64 {
        (self.queues[at].activity.led_for_ms(now_ms) + 1) * 1000
    }

    fn report_side_effects(&mut self, commands: &ClosedCommands<S>, aside: Option<Aside>) {
        let Some(mut side_effects) = aside else { return };
        let denied = std::mem::take(&mut side_effects.denied);
        let with_client = |call: DeniedCall| Some((commands.client_of(call.command as usize)?, call));
        self.effects.denied.extend(denied.into_iter().filter_map(with_client));
        let audited = std::mem::take(&mut side_effects.audited).into_iter();
        self.effects
            .audited
            .extend(audited.map(|call| (commands.client_of(call.command as usize).unwrap_or(0), call)));
        let of_client = |count: &CallCount| Some((commands.client_of(count.command as usize)?, count.calls));
        self.effects.call_counts.extend(side_effects.call_counts.iter().filter_map(of_client));
        self.effects.side_effects.push(side_effects);
    }

    /// Reports the keys that the storage node tracks for the commands in `answered`. Returns the keys of
    /// later commands, which must wait for their replies: a client that got an invalidation before the reply
    /// would cache the stale reply.
    fn report_tracked_reads(
        &mut self,
        commands: &ClosedCommands<S>,
        answered: Range<usize>,
        reads: Option<Bytes>,
    ) -> Bytes {
        let client = |at: usize| commands.client_of(at);
        let mut rest = Vec::new();
        match reads {
            Some(reads) => {
                for (at, key) in wire::reads(&reads) {
                    if at < answered.end {
                        let read = client(at).map(|client| (client, reads.slice_ref(key)));
                        self.effects.tracked_reads.extend(read);
                    } else {
                        wire::put_read(&mut rest, at, key);
                    }
                }
            }
            None => {
                let tracked = answered.filter(|&at| commands.is_tracked(at));
                self.effects.untracked_clients.extend(tracked.filter_map(client));
                self.effects.untracked_clients.dedup();
            }
        }
        rest.into()
    }

    /// Delivers `replies` to the commands from index `from` on. Returns the index of the first command still
    /// without a reply, which is the end of the batch unless `more` chunks follow.
    fn deliver(
        &mut self,
        commands: &mut ClosedCommands<S>,
        from: usize,
        replies: &Bytes,
        more: bool,
    ) -> usize {
        report_large(commands, from, replies);
        let mut rest: &[u8] = replies;
        for (at, entry) in commands.entries.iter_mut().enumerate().skip(from) {
            if more && rest.is_empty() {
                return at;
            }
            let result = match wire::take_bytes(&mut rest) {
                Ok(b"+OK\r\n") => Ok(Bytes::from_static(b"+OK\r\n")),
                Ok(bytes) => Ok(replies.slice_ref(bytes)),
                Err(wire::Malformed) => Err(RouteError::Unknown),
            };
            self.effects.replies.extend(entry.sink.take().map(|sink| (sink, result)));
        }
        commands.entries.len()
    }

    /// Returns true if a command with this deadline has waited long enough to be reported as slow.
    pub(super) fn is_slow(&self, now_ms: u64, deadline_ms: u64) -> bool {
        // The slow log measures with another clock, so err on the side of reporting.
        const MARGIN_MS: u64 = 2;
        let waited_ms = (now_ms + self.limits.deadline_ms + MARGIN_MS).saturating_sub(deadline_ms);
        u64::try_from(self.limits.late_us.load(Relaxed)).is_ok_and(|limit| waited_ms * 1000 >= limit)
    }

    /// Explains the delay of a batch to its clients, from the command at index `from` on.
    fn report_delay(&mut self, commands: &ClosedCommands<S>, from: usize, delay: Delay) {
        let mut last = None;
        let clients = (from..commands.entries.len()).filter_map(|at| commands.client_of(at));
        let distinct = clients.filter(|&client| last.replace(client) != Some(client));
        self.effects.delays.extend(distinct.map(|client| (client, delay)));
    }

    /// Reports the slow commands of a batch, from index `from` on, to their recipients.
    pub(super) fn report_slow(&self, now_ms: u64, commands: &ClosedCommands<S>, from: usize) {
        for (at, entry) in commands.entries.iter().enumerate().skip(from) {
            if let Some(sink) = entry.sink.as_ref().filter(|_| self.is_slow(now_ms, entry.deadline_ms)) {
                sink.report_slow(commands.encoded(at));
            }
        }
    }
}

/// Divides the time of a batch's execution among its commands from index `from` on. Those that the leader has not named get
/// equal parts of the rest.
fn add_executions<S: Recipient>(
    commands: &mut ClosedCommands<S>,
    from: usize,
    aside: Option<&Aside>,
    execution_us: u32,
) {
    let mut named = aside.iter().flat_map(|aside| &aside.times).peekable();
    let named_us: u64 = named.clone().map(|time| u64::from(time.execution_us)).sum();
    let others = commands.entries.len().saturating_sub(named.clone().count()).max(1) as u64;
    let other_ns =
        (u64::from(execution_us).saturating_sub(named_us) * 1000 / others).min(u64::from(NAMED_US) * 1000);
    for (at, entry) in commands.entries.iter_mut().enumerate().skip(from) {
        let own = named.next_if(|time| time.command as usize == at);
        if let Some(sink) = &mut entry.sink {
            sink.add_execution(own.map_or(other_ns, |time| u64::from(time.execution_us) * 1000));
        }
    }
}

/// Reports the commands of a batch, from index `from` on, whose replies are large for their recipients.
fn report_large<S: Recipient>(commands: &ClosedCommands<S>, from: usize, mut replies: &[u8]) {
    if !commands.is_job()
        && !commands
            .entries
            .iter()
            .skip(from)
            .flat_map(|entry| &entry.sink)
            .any(|sink| sink.is_large(replies.len()))
    {
        return;
    }
    for (at, entry) in commands.entries.iter().enumerate().skip(from) {
        let Ok(reply) = wire::take_bytes(&mut replies) else { return };
        let bytes = LongReply::decode(reply).map_or(reply.len(), |long| long.length as usize);
        entry
            .sink
            .iter()
            .filter(|sink| sink.is_large(bytes))
            .for_each(|sink| sink.report_slow(commands.encoded(at)));
    }
}

/// Returns the bytes that the replies of a cut batch's executed commands take.
fn length_before_cut(outcomes: &[u8]) -> usize {
    let mut rest = outcomes;
    loop {
        let length = outcomes.len() - rest.len();
        if wire::take_bytes(&mut rest).ok().is_none_or(Outcome::is_cut) {
            return length;
        }
    }
}

/// Returns the number of encoded replies in the buffer.
fn count(mut replies: &[u8]) -> usize {
    std::iter::from_fn(|| wire::take_bytes(&mut replies).ok()).count()
}
