//! Runs loads, which enter the log as ordinary writes, and answers them once they are settled.
//!
//! Invariant: the states of the slots, and the hidden ones, are those that the records at the end of the log give.

use commands::journal::cursor::stamp_at;
use datatypes::StoreError;
use planted::Bug;
use proto::v1::ImportPhase;
use tokio::sync::oneshot;
use tonic::Status;

use super::Evaluator;
use crate::group::{
    EntrySeq,
    move_record::MoveRecord,
    queues::{LoadAnswer, LoadRequest, LoadTarget, OpenLoans},
    slot_states::{self, SlotStates},
    view::{Cause, Rejection},
};

/// The answer to a load, which waits until the entry `due` is settled.
pub(super) struct HeldAnswer {
    due: EntrySeq,
    answer: LoadAnswer,
    to: oneshot::Sender<LoadAnswer>,
    /// True if the load has begun or ended a restore, or a stage of a move, which meta must learn.
    is_news: bool,
}

impl From<Rejection> for Status {
    fn from(_: Rejection) -> Self {
        Self::invalid_argument("it has more than fits into a log entry")
    }
}

impl Evaluator {
    /// Runs a load if this replica leads, and drops it otherwise.
    pub(super) async fn load(&mut self, LoadRequest { step, answer: to }: LoadRequest) {
        if to.is_closed() || !self.is_serving() || !self.leads_now().await {
            return;
        }
        self.advance_time();
        self.adopt();
        let all_served = self.executor.slot_states.all_serve();
        let moved = self.move_stage;
        let answer = self.run_step(step);
        if self.shared.must_stop() {
            return;
        }
        let is_news = self.executor.slot_states.all_serve() != all_served;
        if is_news && all_served {
            // Loaded keys notify nobody, so any key may change.
            self.observers.watches.forget(self.shared.node.entropy.next_u64());
            self.invalidate_everything();
        }
        let is_news = is_news || self.move_stage != moved;
        if is_news {
            // Older values may have arrived.
            self.conversion = Default::default();
        }
        self.held_answers.push_back(HeldAnswer { due: self.pending.latest_entry(), answer, to, is_news });
        // A load takes as long as a time slice, so let the node send its heartbeats.
        tokio::task::yield_now().await;
    }

    /// Sends the answers whose entries are settled.
    pub(super) fn answer_loads(&mut self) {
        while let Some(held) = self.held_answers.pop_front_if(|held| self.proposals.is_settled(held.due)) {
            if held.is_news {
                self.shared.meta.request_report();
            }
            let _ = held.to.send(held.answer);
        }
    }

    /// Prepares for writes that belong to no batch. The replies of the previous batch do not count against them.
    pub(super) fn begin_own_writes(&mut self) {
        self.pending.effects().begin_batch();
        self.pending.follow_cluster(self.leadership.facts().for_views());
    }

    /// Adds the writes of a step to the pending entry, and follows what it has changed. A step that fails changes nothing.
    pub(super) fn run_step(&mut self, step: impl FnOnce(&mut LoadTarget<'_>) -> LoadAnswer) -> LoadAnswer {
        let shared = self.shared.clone();
        // An entry is written twice: to the log, and later to RocksDB.
        let room_bytes = (shared.node.disk_space.bytes() / 2)
            .min(self.measure_room().bytes)
            .saturating_sub(self.pending.len() as u64);
        self.begin_own_writes();
        let search = self.pending.replace_separation(None);
        self.executor.forget_stored_scripts();
        let facts = self.leadership.facts().clone();
        let state = shared.state.lock();
        let before = self.assignment.in_force(&state.applied).slots.clone();
        let loans = self.pending.loans();
        let has_lent = loans.lender().has_loans() || self.jobs.has_writes();
        let has_stored_changes = self.jobs.has_stored_changes() || loans.lender().has_changing();
        let has_returns = loans.home().has_returns()
            || loans.home().has_changes()
            || loans.has_open_verdicts()
            || has_stored_changes;
        let is_importing = self.pending.import_phase() != ImportPhase::NoImport || self.pending.is_fenced();
        let is_read_only = self.pending.is_read_only();
        let journal = (self.pending.journal().head.clock, self.pending.journal().head.change_stream_bytes);
        let mut loans = OpenLoans { has_lent, has_returns, has_stored_changes, ..OpenLoans::default() };
        let mut forgotten_replies = Vec::new();
        let written = self.pending.write(&state, Cause::Load, |view| {
            let mut target = LoadTarget {
                kv: view,
                slots: before.clone(),
                time_ms: self.time.now_ms(),
                listed: facts.started_move.as_ref(),
                planted: shared.settings.planted,
                room_bytes,
                search,
                loans: std::mem::take(&mut loans),
                is_importing,
                is_read_only,
                journal,
                journal_event: None,
                forgotten_replies: &mut forgotten_replies,
            };
            let answer = step(&mut target);
            loans = target.loans;
            answer?;
            let unreadable = |error: StoreError| Status::unavailable(error.to_string());
            let marker = slot_states::marker(target.kv).map_err(unreadable)?;
            let record = MoveRecord::read(target.kv).map_err(unreadable)?;
            Ok::<_, Status>((
                target.slots,
                target.time_ms,
                target.search,
                target.journal_event,
                marker,
                record,
            ))
        });
        self.pending.loans().pause(loans.ends_lending, loans.ends_returns, tokio::time::Instant::now());
        if loans.ends_lending {
            self.restart_jobs(|job| job.writes);
        }
        let (slots, time_ms, search, journal_event, marker, record) = written?;
        if !forgotten_replies.is_empty() {
            self.remove_stored_replies(std::time::Duration::ZERO);
        }
        let earlier = std::mem::replace(&mut self.executor.slot_states, SlotStates::marked(&marker));
        let (journal, effects) = self.pending.journal_and_effects();
        forgotten_replies.into_iter().for_each(|(session, seq)| effects.forget_replies(session, seq));
        journal_event
            .into_iter()
            .for_each(|event| journal.follow(event, shared.node.entropy.next_u64(), effects));
        if journal.head.is_on() && !self.executor.slot_states.all_serve() {
            if earlier.all_serve() {
                journal.begin_load(effects);
            }
            // The keys of a restore are not journalled.
            journal.leave_out_load(stamp_at(time_ms).max(journal.head.clock + 1), effects);
        } else if journal.head.is_on() && slots != before {
            journal.edit().begin_history();
        }
        self.time.raise_to(time_ms);
        if !before.is_subset(&slots) {
            self.leave_other_slots(&slots, facts.version);
        }
        if !slots.is_subset(&before) {
            // A token from an earlier time with these slots has missed their changes since.
            self.observers.watches.forget(shared.node.entropy.next_u64());
        }
        if slots != before {
            self.pending.read_stamps().note_all();

            self.assignment.propose_slots(record.started, slots, &state.applied, &mut self.pending);
        }
        let is_same_stage = self.move_stage == (record.started, record.stage);
        self.follow_move(record);
        self.pending.replace_separation(search.filter(|_| is_same_stage));
        Ok(())
    }

    /// Makes commands follow the record of the group's latest move.
    pub(super) fn follow_move(&mut self, MoveRecord { started, stage, hidden, staged, .. }: MoveRecord) {
        self.move_stage = (started, stage);
        self.assignment.has_moved = started > 0 && !self.shared.settings.planted.has(Bug::MetaDecidesSlots);
        self.pending.follow_move(hidden, staged);
    }
}
