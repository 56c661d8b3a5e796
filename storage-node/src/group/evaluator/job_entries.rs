//! Adds the work of jobs to the pending entry, a slice at a time: their parcels, their commits, and what remains of them.

use commands::{
    CommandError,
    flags::flag,
    wire::{self, Outcome},
};
use datatypes::StoreError;
use proto::v1::Refusal;
use resp::Protocol;
use tokio::time::Instant;

use super::{
    Evaluator,
    jobs::{Remainder, Remains, Uncommitted},
};
use crate::group::{
    execution::{Ended, Executed, Finished, HEADER_BYTES, disk_bytes},
    jobs::{
        Parcel,
        records::{self, Kind},
    },
    loans::KeySet,
    queues::{Incoming, LongCommand, Mode},
    schedule::Wait,
    store::state::GroupState,
    view::Cause,
};

impl Evaluator {
    /// Takes over the jobs of earlier leaders that have left records.
    pub(super) fn recover_jobs(&mut self, state: &GroupState) -> Result<(), StoreError> {
        for job in self.pending.read(state, |view| records::jobs(view)).0? {
            let mut has = |kind| self.pending.read(state, |view| records::has(view, job, kind)).0;
            let (has_changes, has_reply) = (has(Kind::CommittedChanges)?, has(Kind::CommittedReply)?);
            if has_reply {
                self.shared.long_replies.offer(job, None);
            }
            let remains = match (has_changes, has_reply) {
                (true, _) => Remains::Changes { next: 0, writer: 0 },
                (false, true) => continue,
                (false, false) => Remains::Abandoned,
            };
            if has_changes {
                // Only the earlier leader knew the job's keys.
                self.pending.loans().hold(job, KeySet::All, true);
            }
            self.jobs.remainders.push_back(Remainder { job, after: 0, remains });
        }
        self.jobs.is_due = !self.jobs.is_empty();
        self.publish_jobs();
        Ok(())
    }

    /// Lets each job take a step, as far as the pending entry has room. Those that take none go on when an entry is settled.
    pub(super) fn advance_jobs(&mut self) {
        (self.jobs.is_due, self.jobs.is_throttled) = (false, false);
        if !self.is_serving() || self.shared.must_stop() {
            return;
        }
        self.advance_time();
        self.measure_room();
        let shared = self.shared.clone();
        let state = shared.state.lock();
        // A follower that waits for RocksDB applies no entry, and so would keep all clients waiting.
        let is_behind = state.is_flushing() && state.delta_bytes() >= shared.node.delta_share.bytes();
        let bytes_max = self.pending.len() + shared.settings.slice_bytes / 2;
        let has_room = |this: &Self| this.pending.len() <= bytes_max && !is_behind;
        self.jobs.is_throttled = is_behind && self.jobs.has_writes();
        for _ in 0..self.jobs.remainders.len() {
            let Some(remainder) = self.jobs.remainders.pop_front() else { break };
            let is_due = self.proposals.is_settled(remainder.after) && has_room(self);
            let left = if is_due { self.work_off(&state, remainder) } else { Some(remainder) };
            self.jobs.remainders.extend(left);
        }
        // The jobs take turns at being the first.
        let first = self.jobs.uncommitted.len().min(1);
        self.jobs.uncommitted.rotate_left(first);
        for job in std::mem::take(&mut self.jobs.uncommitted) {
            job.link.take_read().into_iter().for_each(|read| self.pending.loans().read_for_job(read));
            let left = if !job.writes || has_room(self) { self.advance_job(&state, job) } else { Some(job) };
            self.jobs.uncommitted.extend(left);
        }
        self.dequeue_jobs(&state);
        self.publish_jobs();
        self.send_read_notifications();
    }

    /// Takes the next parcel of a job, or its result. Returns the job if it goes on.
    fn advance_job(&mut self, state: &GroupState, mut job: Uncommitted) -> Option<Uncommitted> {
        if let Some(result) = job.result.as_mut().filter(|_| job.ended.is_none())
            && let Ok(ended) = result.try_recv()
        {
            job.ended = Some(ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        if matches!(job.ended, None | Some(Ended::Finished(_)))
            && let Some(parcel) = job.link.take_parcel()
        {
            match self.store_parcel(state, &mut job, &parcel) {
                Ok(()) => return Some(job),
                Err(ended) => job.ended = Some(ended),
            }
        }
        match job.ended.take() {
            None => return Some(job),
            // A moment must not find the changes partly applied.
            Some(Ended::Finished(finished))
                if finished.outlasts_its_entry()
                    && (self.hold.is_some() || self.pending.loans().awaits_moment(Instant::now())) =>
            {
                job.ended = Some(Ended::Finished(finished));
                return Some(job);
            }
            Some(Ended::Finished(finished)) => self.commit_job(state, &job, *finished),
            Some(ended) => self.fail_job(state, &job, ended),
        }
        None
    }

    /// Returns true if the disks have room for these further bytes of a job.
    fn has_disk_for(&self, bytes: usize) -> bool {
        let needed = disk_bytes(self.pending.len() + bytes) + HEADER_BYTES;
        let room = self.executor.room;
        !room.is_last && needed < self.shared.node.disk_space.bytes().min(room.bytes.saturating_mul(2))
    }

    fn store_parcel(
        &mut self,
        state: &GroupState,
        job: &mut Uncommitted,
        parcel: &Parcel,
    ) -> Result<(), Ended> {
        if !self.has_disk_for(parcel.records.len()) {
            return Err(Ended::Failed(CommandError::DiskFull));
        }
        self.begin_own_writes();
        let stored =
            self.pending.write(state, Cause::Load, |view| records::apply(view, &parcel.records, |_, _| {}));
        stored.map_err(|_| Ended::Abandoned)?;
        self.need_entry();
        let awaited = if parcel.needs_snapshot { &mut job.snapshot_after } else { &mut job.parcel_in };
        *awaited = Some(self.pending.entry_seq());
        Ok(())
    }

    fn take_batch_of(&mut self, job: &Uncommitted) -> Incoming {
        self.table.take(Wait::Job, job.session).expect("the batch of a job is in the table")
    }

    fn commit_job(&mut self, state: &GroupState, job: &Uncommitted, finished: Finished) {
        if job.writes && !self.may_go_on(state, job) {
            self.abandon_job(job);
            return self.begin_again(job, false);
        }
        if job.writes && !self.has_disk_for(finished.entry_bytes()) {
            return self.fail_job(state, job, Ended::Failed(CommandError::DiskFull));
        }
        let incoming = self.take_batch_of(job);
        let id = job.link.id;
        let has_stored_changes = finished.has_stored_changes();
        let Ok(executed) = self.execution(state, &incoming).commit_job(id, &job.admitted, finished) else {
            self.abandon_job(job);
            return incoming.refuse(Refusal::NotLeader, 0, 0);
        };
        if has_stored_changes {
            let remains = Remains::Changes { next: 0, writer: wire::first_writer(&incoming.batch.commands) };
            self.jobs.remainders.push_back(Remainder { job: id, after: self.pending.entry_seq(), remains });
        }
        self.answer_job(state, incoming, executed);
    }

    fn begin_again(&mut self, job: &Uncommitted, needs_all_keys: bool) {
        let mut incoming = self.take_batch_of(job);
        incoming.needs_all_keys |= needs_all_keys;
        self.table.backlog.push_back(Incoming { mode: Mode::Ordinary, ..incoming });
    }

    /// Ends a job without effect, and answers its batch or lets that begin again.
    fn fail_job(&mut self, state: &GroupState, job: &Uncommitted, ended: Ended) {
        self.abandon_job(job);
        if matches!(ended, Ended::NeedsAllKeys) {
            return self.begin_again(job, true);
        }
        let incoming = self.take_batch_of(job);
        let spec = wire::first_id(&incoming.batch.commands).and_then(commands::by_id);
        let frees_room =
            job.writes && spec.is_some_and(|it| it.handler().is_some() && !it.flags.has(flag::DENYOOM));
        let mut outcome = Vec::new();
        match ended {
            // The evaluator has a reserve for commands that delete.
            Ended::Failed(CommandError::DiskFull) if frees_room => Outcome::Deferred.encode(0, &mut outcome),
            Ended::NeedsLeader => Outcome::Deferred.encode(0, &mut outcome),
            Ended::Failed(error) => resp::encode(&error.into(), Protocol::Resp2, &mut outcome),
            Ended::LacksLender(error) => resp::encode(&error, Protocol::Resp2, &mut outcome),
            _ => return incoming.refuse(Refusal::NotLeader, 0, 0),
        }
        let executed = self.execution(state, &incoming).with_outcome(&outcome);
        self.answer_job(state, incoming, executed);
    }

    fn answer_job(&mut self, state: &GroupState, incoming: Incoming, executed: Executed) {
        if incoming.batch.seq > 0 {
            self.session_seqs.set(incoming.batch.session, incoming.batch.seq);
            let (held, ended) = (incoming.stopwatch.running_lap(), Instant::now());
            self.long_write =
                wire::first_id(&incoming.batch.commands).map(|id| LongCommand { id, held, ended });
        }
        self.finish_batch(state, Incoming { mode: Mode::Run, ..incoming }, executed, false);
    }

    /// Takes the next step with what remains of a job. Returns what remains then.
    fn work_off(&mut self, state: &GroupState, remainder: Remainder) -> Option<Remainder> {
        let job = remainder.job;
        self.begin_own_writes();
        let worked = match remainder.remains {
            Remains::LastChanges => Ok(None),
            Remains::Changes { .. } | Remains::Return(_) if self.executor.room.is_last => {
                return Some(remainder);
            }
            Remains::Return(long) => {
                let remains = self.take_slice(state, *long)?;
                return Some(Remainder { job, after: self.pending.entry_seq(), remains });
            }
            Remains::Changes { next, writer } => {
                let applied =
                    self.without_batch(state, |execution| execution.apply_stored(job, next, writer));
                let rest = |number| Remains::Changes { next: number + 1, writer };
                applied.map(|number| Some(number.map_or(Remains::LastChanges, rest)))
            }
            Remains::Abandoned => {
                self.pending.write(state, Cause::Load, |view| records::abandon(view, job)).map(|()| None)
            }
            Remains::Reply => self.pending.write(state, Cause::Load, |view| {
                records::delete_reply(view, job);
                Ok(None)
            }),
        };
        match worked {
            Ok(left) => left.map(|remains| Remainder { job, after: self.pending.entry_seq(), remains }),
            Err(error) => {
                tracing::error!(group = self.shared.group.0, %error, "cannot finish a long command; retrying");
                Some(remainder)
            }
        }
    }
}
