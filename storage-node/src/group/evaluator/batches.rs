//! The path of a batch through the evaluator: from the inbox, through execution, to its reply.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use commands::wire::{self, Outcome};
use planted::Bug;
use proto::v1::{Aside, Batch, Refusal};
use tokio::time::Instant;

use super::{Evaluator, proposals::HeldReply, unlogged::REPLY_BYTES_MAX};
use crate::group::{
    execution::{Executed, Execution},
    machine::leader_hint,
    queues::{Incoming, Lap, LongCommand, refused},
    schedule::{ENTRY_BYTES_MAX, Wait},
    store::state::GroupState,
};

/// The time of execution from which on a command is named as the cause of other batches' waiting.
const LONG: Duration = Duration::from_millis(5);
/// The unit in which entries are counted, so that short ones change no counter that groups share.
const ENTRY_UNIT_BYTES: usize = 64 << 10;

impl Evaluator {
    /// Records the memory of the group's entries in the quota.
    pub(super) fn count_entries(&self) {
        let bytes =
            (self.pending.len() + self.proposals.bytes() as usize) / ENTRY_UNIT_BYTES * ENTRY_UNIT_BYTES;
        if bytes != self.entries_memory.bytes() {
            self.entries_memory.set(bytes);
        }
    }

    /// Returns true if the next batch writes, and must wait until the group's entries are settled because the entries of all
    /// groups have used up their share.
    pub(super) fn awaits_entry_memory(&self) -> bool {
        self.table.backlog.front().is_some_and(|next| next.batch.seq > 0) && {
            self.count_entries();
            self.entries_memory.is_full()
        }
    }

    /// Returns true if the next batch is long, and so is the entry in flight. Its entry could only wait, and take memory.
    pub(super) fn awaits_long_entry(&self) -> bool {
        let is_long = |next: &Incoming| next.batch.seq > 0 && next.batch.commands.len() >= ENTRY_BYTES_MAX;
        self.table.backlog.front().is_some_and(is_long) && self.proposals.bytes() >= ENTRY_BYTES_MAX as u64
    }

    /// Returns true if the next batch is partly executed. The node's other tasks run before it continues.
    pub(super) fn has_partial_read(&self) -> bool {
        self.table.backlog.front().is_some_and(|incoming| incoming.done > 0)
    }

    /// Takes new batches from the inbox and evaluates as many as the pending entry has space for.
    pub(super) async fn evaluate_backlog(&mut self) {
        if self.table.backlog.is_empty() && self.state().has_room() {
            self.table.end_throttling();
            self.table.backlog.extend(self.shared.inbox.take());
        }
        // A message precedes the writes that its publisher has sent after the reply.
        self.journal_messages();
        if self.state().may_execute()
            && (!self.table.backlog.is_empty() || self.first_ready_parked().is_some())
        {
            self.drain_backlog().await;
        }
    }

    /// Refuses all parked batches and those of the backlog, because this replica does not lead or cannot prove that it does.
    fn refuse_backlog(&mut self, leader_hint: u64, topology_version: u64) {
        self.table.refuse(&Wait::UNADMITTED, leader_hint, topology_version);
        self.parked.clear();
    }

    async fn drain_backlog(&mut self) {
        if !self.is_serving() {
            let version = self.shared.state.lock().applied.slots_version;
            return self.refuse_backlog(leader_hint(&self.shared, &self.raft), version);
        }
        // Read the clock before confirming leadership, so that anything a newer leader does happens after
        // this time.
        self.advance_time();
        if !self.may_read().await {
            return self.refuse_backlog(0, 0);
        }
        self.follow_facts();
        let shared = self.shared.clone();
        let state = shared.state.lock();
        while self.pending.len() < ENTRY_BYTES_MAX && self.suspended.is_none() && !self.has_marks() {
            let Some(incoming) = self.next_batch(&state) else { break };
            self.admit(&state, incoming);
            if self.has_partial_read() || self.progress.is_round_over() {
                break;
            }
        }
        self.send_read_notifications();
    }

    /// Executes an admitted batch for one time slice, and then suspends it or handles its result.
    pub(super) fn evaluate(&mut self, state: &GroupState, mut incoming: Incoming) {
        let (_, begun_at) = incoming.stopwatch.lap(Lap::Queue);
        if !self.jobs.is_empty() {
            let Some(other) = self.meet_job(incoming) else { return };
            incoming = other;
        }
        if incoming.batch.is_job && !incoming.batch.commands.is_empty() {
            let Some(declined) = self.begin_job(state, incoming) else { return };
            incoming = declined;
        }
        let batch = &incoming.batch;
        let rules = incoming.mode.rules();
        let has_borrowed_writes = self.pending.loans().home().has_changes();
        if rules.is_fresh && batch.queue_wait_ms > 0 && !batch.commands.is_empty() {
            return match self.assignment.in_force(&state.applied).slots.is_empty() {
                true => self.refuse_admitted(state, &incoming, Refusal::WrongGroup),
                false => self.enter_wait_queue(incoming),
            };
        }
        let mut start = self.pending.mark_batch();
        // The changes to borrowed keys join the entry only when it is sealed, so it cannot be split.
        start.follows_effects &= !has_borrowed_writes;
        // Sealing would give the changes a stamp before the release says which one they must follow.
        start.follows_effects &= !self.is_held() || self.pending.journal().head.change_stream_bytes == 0;
        let may_skip_log = batch.seq > 0 && rules.is_fresh && self.may_skip_log(state, batch);
        let executed = self.execution(state, &incoming).run();
        // Proxies probe the leader all the time, whatever becomes of their other batches.
        self.progress.executed(begun_at.elapsed(), executed.advances() && !incoming.is_urgent());
        match executed {
            Executed::Suspended(batch) => self.suspend(incoming, *batch, &start),
            executed if incoming.batch.instant.is_some() && executed.is_long() => {
                self.begin_job_at_instant(state, incoming)
            }
            executed => {
                let may_skip_log =
                    may_skip_log && self.pending.is_unchanged_since(&start) && self.holds_lease();
                self.finish_batch(state, incoming, executed, may_skip_log);
            }
        }
    }

    pub(super) fn execution<'a>(
        &'a mut self,
        state: &'a GroupState,
        incoming: &'a Incoming,
    ) -> Execution<'a> {
        assert!(self.is_serving(), "only a leader that has caught up executes commands");
        assert!(self.suspended.is_none(), "no command runs between the slices of another batch");
        let rules = (self.assignment.in_force(&state.applied), &**self.leadership.facts());
        self.executor.begin(
            incoming,
            state,
            rules,
            &mut self.pending,
            (&mut self.observers, &mut self.table),
            self.time.now_ms(),
        )
    }

    /// Sends the reply to an executed batch, or holds it back until the entry that it depends on is settled.
    pub(super) fn finish_batch(
        &mut self,
        state: &GroupState,
        mut incoming: Incoming,
        executed: Executed,
        may_skip_log: bool,
    ) {
        // The batch may have met the damage. Its effects are never proposed, and the next leader executes it.
        if self.shared.must_stop() {
            self.pending.loans().forget_misses();
            return incoming.abandon(0);
        }
        let loans = self.pending.loans();
        let rules = incoming.mode.rules();
        if !rules.waits_for_keys && !loans.wait_queue().is_empty() && !matches!(executed, Executed::Missed) {
            // The batch withdraws an earlier attempt, or has done its work.
            loans.withdraw(incoming.batch.session);
            self.table.take(Wait::Keys, incoming.batch.session);
        }
        let (replies, seen, waits, commands, reads, side_effects, more, memory_use) = match executed {
            Executed::Missed => return self.enter_wait_queue(incoming),
            Executed::Done {
                replies,
                seen,
                waits,
                commands,
                reads,
                side_effects,
                more,
                slowest,
                memory_use,
            } => {
                self.measure_execution(&mut incoming, slowest);
                let side_effects = (side_effects != Aside::default()).then(|| Box::new(side_effects));
                (
                    Bytes::from(replies),
                    seen,
                    waits,
                    commands,
                    reads.map(Bytes::from),
                    side_effects,
                    more,
                    memory_use,
                )
            }
            Executed::Waits(reason) => {
                // A blocked batch uses up its sequence number only when it is served.
                self.session_seqs.remove(incoming.batch.session);
                return self.observers.blocked.add(incoming, reason, &mut self.table);
            }
            Executed::Refused(refusal) => return self.refuse_admitted(state, &incoming, refusal),
            Executed::Suspended(_) => unreachable!("a suspended batch is resumed, not finished"),
        };
        let batch = &incoming.batch;
        if rules.is_booked {
            self.end_leg(batch);
        }
        // A part of a batch's reply must not overtake the earlier parts.
        let mut due = seen.max(incoming.due);
        let is_cut = batch.seq > 0 && Outcome::are_cut(&replies);
        if is_cut {
            self.session_seqs.cut(batch.session, batch.seq);
        }
        let is_unlogged = may_skip_log
            && !is_cut
            && replies.len() <= REPLY_BYTES_MAX
            && side_effects.as_ref().is_none_or(|it| it.published.is_empty());
        if batch.seq > 0 && !is_unlogged {
            assert!(
                self.session_seqs.get(batch.session) == Some(batch.seq)
                    || self.shared.settings.planted.has(Bug::LostSession),
                "batch {} of session {} was executed out of turn",
                batch.seq,
                batch.session
            );
            self.proposals.count_commands(commands);
            if rules.is_fresh {
                self.shared.node.commit_delay.arrived(commands, Instant::now());
            }
            self.log_unlogged(batch.session, batch.acked_seq);
            let effects = self.pending.effects();
            effects.session(batch.session, batch.seq, batch.acked_seq, &replies);
            batch.finished_sessions.iter().for_each(|&id| effects.drop_session(id));
            due = self.pending.entry_seq();
        }
        if due == self.pending.entry_seq() && self.pending.is_empty() {
            // The batch read an expired key. Delete expired keys now, so that there is an entry for the reply
            // to wait for.
            self.expire(state);
            if rules.waits_for_keys || self.barriers.is_closed() {
                self.need_entry();
            }
        }
        if self.pending.is_empty() {
            // The batch's writes were rolled back, so its reply need not wait for the pending entry.
            due = due.min(self.pending.latest_entry());
        }
        if is_unlogged {
            due = self.keep_unlogged(batch, &replies, due);
        }
        self.hold_served();
        let id = batch.id;
        let session = batch.session;
        let seq = if is_unlogged { 0 } else { batch.seq };
        let uses_disk = self.parked.is_disk_used();
        let mut reply = HeldReply {
            sink: Some(incoming.sink.clone()),
            id,
            session,
            seq,
            replies,
            reads,
            side_effects,
            more,
            uses_disk,
            is_unlogged,
            is_held_up: self.pending.loans().is_held_up(),
            memory_use,
            lenders_use: self.pending.loans().lenders_use(),
            stopwatch: Some(incoming.stopwatch),
            early: None,
        };
        if batch.seq == 0 && batch.takes_early_replies && rules.answers_in_parts {
            self.proposals.send_early(&mut reply, due, incoming.done, &waits);
        }
        if more {
            self.table.backlog.push_front(Incoming { done: commands, due, ..incoming });
        }
        if self.shared.settings.planted.has(Bug::EarlyReply) {
            return reply.send();
        }
        self.proposals.send_after(due, reply);
    }

    /// Ends the execution on a batch's stopwatch, and publishes the lookups that it has made.
    fn measure_execution(&mut self, incoming: &mut Incoming, slowest: u64) {
        let (held, ended) = incoming.stopwatch.lap(Lap::Execution);
        self.long_command.iter().for_each(|&earlier| incoming.stopwatch.blame(earlier, false));
        if held >= LONG
            && !incoming.batch.is_job
            && let Some(Ok(command)) = wire::commands(&incoming.batch.commands).nth(slowest as usize)
        {
            let own = LongCommand { id: command.id, held, ended };
            incoming.stopwatch.blame(own, true);
            // The batches that waited for a longer command may still be coming.
            self.long_command.take_if(|earlier| earlier.held < held || !earlier.is_named_at(ended));
            self.long_command.get_or_insert(own);
        }
        let lookups = self.pending.lookups();
        let stats = &self.shared.stats;
        stats.key_hits.store(lookups.hits, Relaxed);
        stats.key_misses.store(lookups.misses, Relaxed);
        self.shared.node.fetcher.iter().for_each(|fetcher| fetcher.count_blocks());
    }

    /// Refuses a batch that was admitted but not executed, and frees its sequence number.
    pub(super) fn refuse_admitted(&mut self, state: &GroupState, incoming: &Incoming, refusal: Refusal) {
        let Batch { id, session, seq, .. } = incoming.batch;
        if seq > 0 {
            self.session_seqs.set(session, seq - 1);
            let committed = state.sessions.get(session).map_or(0, |session| session.last_seq);
            self.session_seqs.forget_if_committed(session, committed);
        }
        let version = state.applied.slots_version.max(self.leadership.facts().version);
        let refusal = if seq > 0 { self.as_leader(refusal) } else { refusal };
        incoming.sink.push(refused(id, refusal, 0, version));
    }

    /// Holds back the replies to served blocked commands until the pending entry, which served them, is
    /// settled.
    pub(super) fn hold_served(&mut self) {
        for served in Vec::from_iter(self.executor.take_served()) {
            // A blocked read that a borrowed key has served has written nothing.
            self.need_entry();
            if served.seq > 0 {
                self.session_seqs.set(served.session, served.seq);
            }
            self.proposals.hold(served.into());
        }
    }
}
