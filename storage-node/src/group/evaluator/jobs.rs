//! Starts the jobs of a leader, and keeps them until they have ended (docs/internals/jobs.md). Invariants:
//!
//! - A job's snapshot has every write that was evaluated before its admission.
//! - A job commits only under the conditions under which it was admitted. Otherwise it begins again.
//! - Only the commit uses up the batch's sequence number.
//! - A job with stored changes stays here until the entry with the last of them is settled.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use commands::wire;
use planted::Bug;
use proto::v1::{ImportPhase, Refusal};
use tokio::{sync::oneshot, time::Instant};
use topology::SlotSet;

use super::{Evaluator, returns::LongReturn};
use crate::group::{
    Blocking, EntrySeq,
    execution::{Admission, Admitted, Ended},
    jobs::{self, Link},
    journal::Head,
    queues::{Incoming, Mode},
    schedule::Wait,
    store::state::GroupState,
};

/// The most jobs of a group that run at once, and the most reads at one instant besides them. Those lose their instant if they wait.
const RUNNING_MAX: usize = 16;
const AT_INSTANT_MAX: usize = 48;
/// The multiple of a delta's share of memory that snapshots may pin before further jobs wait.
const PINNED_DELTAS_MAX: usize = 4;
/// The longest time that a job takes in the simulation.
const SIMULATED_MAX_MS: u64 = 400;

/// The facts on which the result of a job depends, besides its keys.
pub(super) struct Conditions {
    slots: SlotSet,
    namespaces_version: u64,
    all_serve: bool,
    import: ImportPhase,
    is_fenced: bool,
    journal: Head,
}

/// A job that has not taken effect.
pub(super) struct Uncommitted {
    pub link: Arc<Link>,
    /// The number of the job's batch in the table.
    pub session: u64,
    pub writes: bool,
    is_at_instant: bool,
    pub admitted: Admitted,
    conditions: Conditions,
    /// The entry after which the job gets a snapshot: its first one, or one with the parcel that this entry has.
    pub snapshot_after: Option<EntrySeq>,
    /// The entry with a parcel whose job needs no snapshot.
    pub parcel_in: Option<EntrySeq>,
    /// The channel for the result; `None` until the job has its first snapshot.
    pub result: Option<oneshot::Receiver<std::thread::Result<Ended>>>,
    /// The snapshot of a job without a thread, which runs again when the records that it lacks have come.
    pub kept_snapshot: Option<GroupState>,
    /// The result, while it waits for its commit.
    pub ended: Option<Ended>,
}

/// The work that is left of a job that has ended.
pub(super) enum Remains {
    /// The job's records must be deleted.
    Abandoned,
    /// The stored changes from the number `next` on must be applied, for the client `writer`.
    Changes {
        next: u64,
        writer: u64,
    },
    /// The last changes are in an entry that is not settled.
    LastChanges,
    Reply,
    /// The rest of another group's changes must be written. The number of their return stands for the job.
    Return(Box<LongReturn>),
}

/// A job that has ended, and of which records remain.
pub(super) struct Remainder {
    pub job: u64,
    /// The entry that must be settled before the next step.
    pub after: EntrySeq,
    pub remains: Remains,
}

#[derive(Default)]
pub(super) struct Jobs {
    pub uncommitted: Vec<Uncommitted>,
    pub remainders: VecDeque<Remainder>,
    /// The sessions of the batches that wait to begin, oldest first.
    pub queued: VecDeque<u64>,
    /// True if a job may be able to go on, and true if one waits for something that no event announces.
    pub is_due: bool,
    pub is_throttled: bool,
}

impl Jobs {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.uncommitted.is_empty() && self.remainders.is_empty() && self.queued.is_empty()
    }

    fn running(&self, is_at_instant: bool) -> usize {
        self.uncommitted.iter().filter(|job| job.is_at_instant == is_at_instant).count()
    }

    /// Returns true if a job holds keys, or has stored parts that no key has.
    pub fn has_writes(&self) -> bool {
        self.uncommitted.iter().any(|job| job.writes)
            || self.remainders.iter().any(|it| !matches!(it.remains, Remains::Reply))
    }

    /// Returns true if the applied state has, or is about to have, only a part of a job's changes.
    #[inline]
    pub fn has_stored_changes(&self) -> bool {
        self.remainders.iter().any(|it| matches!(it.remains, Remains::Changes { .. } | Remains::LastChanges))
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.uncommitted.iter().for_each(|job| job.link.cancel());
    }
}

impl Evaluator {
    fn conditions(&mut self, state: &GroupState) -> Conditions {
        let in_force = self.assignment.in_force(&state.applied);
        Conditions {
            slots: in_force.slots.clone(),
            namespaces_version: in_force.namespaces_version,
            all_serve: self.executor.slot_states.all_serve(),
            import: self.pending.import_phase(),
            is_fenced: self.pending.is_fenced(),
            journal: self.pending.journal().head.clone(),
        }
    }

    /// Returns true if the conditions of a job's admission still hold.
    pub(super) fn may_go_on(&mut self, state: &GroupState, job: &Uncommitted) -> bool {
        let (now, then) = (self.conditions(state), &job.conditions);
        (&now.slots, now.namespaces_version, now.all_serve)
            == (&then.slots, then.namespaces_version, then.all_serve)
            && (!job.writes
                || (now.import, now.is_fenced) == (then.import, then.is_fenced)
                    && now.journal.has_same_rules(&then.journal))
    }

    /// Lets a resent write take the place of its job's batch, and ends the job of a session that sends anything else. Returns the
    /// batch unless it has joined its job.
    #[cold]
    pub(super) fn meet_job(&mut self, incoming: Incoming) -> Option<Incoming> {
        let batch = &incoming.batch;
        let session = batch.session;
        let Some(first) = self.table.take(Wait::Job, session) else { return Some(incoming) };
        let is_resent =
            batch.is_job && batch.seq > 0 && batch.seq == first.batch.seq && !batch.commands.is_empty();
        let needs_all_keys = first.needs_all_keys;
        first.refuse(Refusal::UnknownOutcome, 0, 0);
        if is_resent {
            self.session_seqs.remove(session);
            self.table.put(Wait::Job, session, Incoming { needs_all_keys, ..incoming });
            return None;
        }
        self.jobs.queued.retain(|queued| *queued != session);
        self.cancel_jobs(|job| job.session == session);
        Some(incoming)
    }

    /// Makes a batch a job, lets it wait, or refuses it. Returns the batch if the evaluator must execute it.
    pub(super) fn begin_job(&mut self, state: &GroupState, incoming: Incoming) -> Option<Incoming> {
        let session = incoming.batch.session;
        let writes = incoming.batch.seq > 0;
        let loans = self.pending.loans();
        if writes && incoming.mode == Mode::Ordinary && !loans.wait_queue().is_empty() {
            // Earlier commands may be waiting for the same keys.
            self.enter_wait_queue(incoming);
            return None;
        }
        if incoming.mode == Mode::Ordinary {
            loans.withdraw(session);
            self.table.take(Wait::Keys, session);
        }
        let is_at_instant = incoming.batch.instant.is_some();
        if self.must_queue(state, writes, is_at_instant) {
            self.jobs.queued.push_back(session);
            self.keep_batch_of_job(incoming);
            return None;
        }
        let admission = self.execution(state, &incoming).admit_job();
        self.hold_served();
        let admitted = match admission {
            Admission::Admitted(admitted) => admitted,
            Admission::Declined => return Some(incoming),
            Admission::Missed => {
                self.enter_wait_queue(incoming);
                return None;
            }
            Admission::Refused(refusal) => {
                self.refuse_admitted(state, &incoming, refusal);
                return None;
            }
        };
        let has_thread = self.machine.blocking() == Blocking::Threads;
        let link = Link::new(self.shared.node.entropy.next_u64(), has_thread, self.shared.control.clone());
        self.pending.loans().hand_to_job(link.id, &admitted.borrowed);
        if writes {
            let keys = admitted.planted_hold.as_ref().unwrap_or(&admitted.keys);
            self.pending.loans().hold(link.id, keys.clone(), false);
        }
        let is_early = self.shared.settings.planted.has(Bug::EarlySnapshot);
        let conditions = self.conditions(state);
        self.jobs.uncommitted.push(Uncommitted {
            link,
            session,
            writes,
            is_at_instant,
            admitted,
            conditions,
            snapshot_after: Some(if is_early { 0 } else { self.pending.latest_entry() }),
            parcel_in: None,
            result: None,
            kept_snapshot: None,
            ended: None,
        });
        self.shared.stats.begun_jobs.fetch_add(1, Relaxed);
        self.keep_batch_of_job(incoming);
        None
    }

    fn must_queue(&mut self, state: &GroupState, writes: bool, is_at_instant: bool) -> bool {
        self.jobs.running(is_at_instant) >= if is_at_instant { AT_INSTANT_MAX } else { RUNNING_MAX }
            || !self.jobs.uncommitted.is_empty()
                && state.pinned_bytes() > PINNED_DELTAS_MAX * self.shared.node.delta_share.bytes()
            || writes && self.pending.loans().is_lending_paused(Instant::now())
    }

    fn keep_batch_of_job(&mut self, mut incoming: Incoming) {
        // Long arguments must not fill the inbox for as long as their job runs.
        incoming.charge(&self.shared.wait_queue_memory);
        self.session_seqs.remove(incoming.batch.session);
        self.table.put(Wait::Job, incoming.batch.session, incoming);
        self.publish_jobs();
    }

    pub(super) fn publish_jobs(&self) {
        let Jobs { uncommitted, remainders, queued, .. } = &self.jobs;
        self.shared.stats.jobs.store((uncommitted.len() + remainders.len() + queued.len()) as u64, Relaxed);
    }

    /// Gives the jobs whose entries are settled their snapshots, and lets them go on.
    ///
    /// An entry reaches Raft only while the evaluator waits. So a snapshot has none after the one for which its job has waited.
    #[inline]
    pub(super) fn supply_jobs(&mut self) {
        if self.jobs.uncommitted.is_empty() {
            return;
        }
        let shared = self.shared.clone();
        let mut waiting = std::mem::take(&mut self.jobs.uncommitted);
        let mut outdated = Vec::new();
        for job in &mut waiting {
            if job.parcel_in.take_if(|entry| self.proposals.is_settled(*entry)).is_some() {
                job.link.confirm(None);
            }
            let snapshot = match job.snapshot_after.take_if(|entry| self.proposals.is_settled(*entry)) {
                Some(_) => shared.state.lock().snapshot(),
                None if let Some(kept) = job.kept_snapshot.take_if(|_| !job.link.lacks_records()) => kept,
                None => continue,
            };
            if job.result.is_some() {
                job.link.confirm(Some(snapshot));
            } else if self.may_go_on(&snapshot, job) {
                self.start(job, snapshot);
            } else {
                outdated.push(job.link.id);
            }
        }
        self.jobs.uncommitted = waiting;
        self.restart_jobs(|job| outdated.contains(&job.link.id));
    }

    fn start(&mut self, job: &mut Uncommitted, snapshot: GroupState) {
        let incoming = self.table.get(Wait::Job, job.session).expect("the batch of a job is in the table");
        let applied = snapshot.applied.clone();
        let kept_snapshot = (!job.link.has_thread).then(|| snapshot.fork());
        let order = self.executor.order(
            (job.link.clone(), incoming, &job.admitted),
            snapshot,
            (self.assignment.in_force(&applied), self.leadership.facts()),
            &mut self.pending,
            self.time.now_ms(),
        );
        let (sender, result) = oneshot::channel();
        job.result = Some(result);
        let link = job.link.clone();
        let deliver = move |ended| {
            _ = sender.send(ended);
            link.wake_evaluator();
        };
        if job.link.has_thread {
            // A panic must end the replica, as it would in the evaluator's task.
            let run = move || deliver(catch_unwind(AssertUnwindSafe(|| order.run())));
            return jobs::spawn(job.link.clone(), self.shared.settings.command_bytes, run);
        }
        let ended = order.run();
        if job.link.lacks_records() {
            while job.link.take_parcel().is_some() {}
            (job.result, job.kept_snapshot) = (None, kept_snapshot);
            return;
        }
        let random = self.shared.node.entropy.next_u64();
        // Most simulated jobs are short, and some outlast a fault.
        let delay = Duration::from_millis((random % SIMULATED_MAX_MS) >> (random >> 61));
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            deliver(Ok(ended));
        });
    }

    /// Ends the chosen jobs without effect. Their batches stay in the table. Returns their sessions.
    pub(super) fn cancel_jobs(&mut self, mut is_chosen: impl FnMut(&Uncommitted) -> bool) -> Vec<u64> {
        let chosen = Vec::from_iter(self.jobs.uncommitted.extract_if(.., |job| is_chosen(job)));
        chosen.iter().for_each(|job| self.abandon_job(job));
        chosen.into_iter().map(|job| job.session).collect()
    }

    /// Ends a job without effect that is no longer among the uncommitted ones.
    pub(super) fn abandon_job(&mut self, job: &Uncommitted) {
        job.link.cancel();
        let (loans, effects) = self.pending.loans_and_effects();
        loans.release(job.link.id);
        loans.end_job(job.link.id, Vec::new(), effects);
        if job.writes {
            self.jobs.remainders.push_back(Remainder {
                job: job.link.id,
                after: 0,
                remains: Remains::Abandoned,
            });
        }
        self.jobs.is_due = true;
    }

    /// Cancels the chosen jobs, and lets their batches begin again.
    pub(super) fn restart_jobs(&mut self, is_chosen: impl FnMut(&Uncommitted) -> bool) {
        let sessions = self.cancel_jobs(is_chosen);
        self.jobs.queued.extend(sessions);
    }

    /// Moves the queued batches that may begin now to the backlog, from which they are admitted anew.
    pub(super) fn dequeue_jobs(&mut self, state: &GroupState) {
        let mut places = RUNNING_MAX.saturating_sub(self.jobs.running(false));
        for session in std::mem::take(&mut self.jobs.queued) {
            let Some(Incoming { batch, .. }) = self.table.get(Wait::Job, session) else { continue };
            let (writes, is_at_instant) = (batch.seq > 0, batch.instant.is_some());
            if places == 0 && !is_at_instant || self.must_queue(state, writes, is_at_instant) {
                self.jobs.queued.push_back(session);
                continue;
            }
            places -= usize::from(!is_at_instant);
            let incoming = self.table.take(Wait::Job, session);
            self.table.backlog.extend(incoming.map(|it| Incoming { mode: Mode::Ordinary, ..it }));
        }
    }

    /// Cancels the reads whose replies nobody awaits.
    pub(super) fn cancel_unawaited_jobs(&mut self) {
        let is_unawaited = |it: &&Incoming| it.batch.seq == 0 && !it.sink.awaits(it.batch.id);
        let sessions =
            Vec::from_iter(self.table.all(&[Wait::Job]).filter(is_unawaited).map(|it| it.batch.session));
        self.cancel_jobs(|job| sessions.contains(&job.session));
        self.jobs.queued.retain(|session| !sessions.contains(session));
        for session in sessions {
            let incoming = self.table.take(Wait::Job, session).expect("the batch of a job is in the table");
            let mut replies = Vec::new();
            wire::put_bytes(&mut replies, b"-ERR the command was cancelled, because its client has gone\r\n");
            let id = incoming.batch.id;
            incoming.sink.push(proto::v1::BatchReply { id, replies: replies.into(), ..Default::default() });
        }
    }
}
