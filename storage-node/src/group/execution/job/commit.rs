//! Lets a finished job take effect in the pending entry, and applies its stored changes afterwards.

use bytes::Bytes;
use commands::wire;
use datatypes::{Accesses as _, KvMut as _, StoreError};
use proto::v1::LoanReturn;
use topology::{GroupId, slot_of};

use super::{Admitted, Finished, run::JobReply};
use crate::{
    events::Announcement,
    group::{
        execution::{Executed, Execution},
        jobs::records::{self, Kind},
        loans::Misses,
        view::{Cause, View},
    },
};

/// Makes the changes of a slice. The keys count as used, since a job reports only its first accesses.
fn apply(view: &mut View<'_>, slice: &Bytes, time_ms: u64) -> Result<(), StoreError> {
    records::apply(view, slice, |view, head| view.record_write(head, time_ms))
}

impl Execution<'_> {
    /// Commits the job of the batch. After an error nothing has changed.
    pub fn commit_job(
        mut self,
        job: u64,
        admitted: &Admitted,
        finished: Finished,
    ) -> Result<Executed, StoreError> {
        let batch = &self.incoming.batch;
        let time_ms = self.time_ms;
        self.begin_batch();
        self.scripts.deferred_at = None;
        self.side_effects = finished.side_effects;
        self.tracking.writer = wire::first_writer(&batch.commands);
        let is_tracked = self.track_reads_of_job(&finished.reads, admitted.stamp);
        if batch.seq > 0 {
            self.pending.write(self.state, Cause::Return, |view| {
                records::unstage(view, job)?;
                if matches!(finished.reply, JobReply::Stored(_)) {
                    view.put(records::key_of(job, Kind::CommittedReply, &[]), Bytes::new());
                }
                match &finished.changes {
                    Some(slice) => apply(view, slice, time_ms)?,
                    None => view.put(records::key_of(job, Kind::CommittedChanges, &[]), Bytes::new()),
                }
                Ok::<_, StoreError>(())
            })?;
            let (journal, effects) = self.pending.journal_and_effects();
            journal.append(&finished.journal);
            effects.journal_bytes = journal.bytes();
        }
        self.end_loans(job, finished.returns);
        match finished.changes {
            Some(_) => self.pending.loans().release(job),
            None => {
                // The keys change now, although their records change only with the slices.
                self.pending.read_stamps().note_all();
                let keys = finished.used_keys.unwrap_or_else(|| admitted.keys.clone());
                self.pending.loans().hold(job, keys, true);
            }
        }
        finished.cursor.into_iter().for_each(|(number, key)| self.pending.cursors().set(number, &key));
        self.pending.count_job(finished.lookups, &finished.accesses, time_ms);
        for announcement in finished.announcements {
            match announcement {
                Announcement::Message(_, message) => self.publish_for_script(*message),
                event => self.pending.notifications().events.push(event),
            }
        }
        self.notify_observers();
        for body in finished.scripts {
            if self.pending.write(self.state, Cause::Load, |view| self.scripts.store(view, &body)).is_err() {
                self.scripts.forget_stored();
            }
        }
        if finished.needs_entry && self.pending.is_empty() {
            self.pending.effects().force_entry();
        }
        let group = self.shared.group.0;
        let long = |length| wire::LongReply { group, id: job, length }.encode();
        let outcome = match finished.reply {
            JobReply::Whole(whole) => whole,
            JobReply::Spooled(spooled) => {
                let outcome = long(spooled.len());
                self.shared.long_replies.offer(job, Some(spooled));
                outcome
            }
            JobReply::Stored(length) => {
                self.shared.long_replies.offer(job, None);
                long(length)
            }
        };
        let mut executed = self.with_outcome(&outcome);
        if let Executed::Done { seen, reads, .. } = &mut executed {
            *seen = if finished.needs_entry { self.pending.entry_seq() } else { 0 };
            *reads = is_tracked.then_some(finished.reads);
        }
        Ok(executed)
    }

    fn end_loans(&mut self, job: u64, returns: Vec<(GroupId, LoanReturn)>) {
        let (loans, effects) = self.pending.loans_and_effects();
        // A lender expects the home to have served its own blocked commands.
        for loan in returns.iter().flat_map(|(_, returned)| &returned.loans) {
            if self.observers.blocked.is_blocked_on(&loan.key) {
                loans.wake(loan.key.clone(), Misses::default(), &self.facts.directory, self.time_ms);
            }
        }
        loans.end_job(job, returns, effects);
    }

    /// Returns the result of a batch whose only command has this encoded outcome.
    pub fn with_outcome(&mut self, outcome: &[u8]) -> Executed {
        let mut replies = Vec::new();
        wire::put_bytes(&mut replies, outcome);
        Executed::Done {
            memory_use: self.memory_use(),
            replies,
            seen: 0,
            waits: Vec::new(),
            commands: 1,
            reads: Some(Vec::new()),
            side_effects: std::mem::take(&mut self.side_effects),
            more: false,
            slowest: 0,
        }
    }

    /// Tracks the keys that a job has read. Returns false if one of them may have changed since it got its stamp.
    fn track_reads_of_job(&mut self, reads: &[u8], stamp: u64) -> bool {
        let are_current = wire::reads(reads).all(|(_, key)| {
            !self.routing.is_namespace(key) && self.pending.read_stamps().is_current(slot_of(key), stamp)
        });
        wire::reads(reads).filter(|_| are_current).for_each(|(_, key)| self.observe_read(key));
        are_current
    }

    /// Applies the first slice of a job's committed changes whose number is at least `from`, and returns that number. Returns
    /// `None` and frees the job's keys if there is none. `writer` is the client that is not to be notified.
    pub fn apply_stored(mut self, job: u64, from: u64, writer: u64) -> Result<Option<u64>, StoreError> {
        let time_ms = self.time_ms;
        self.begin_batch();
        let number = self.pending.write(self.state, Cause::Return, |view| {
            let taken = records::take_changes(view, job, from)?;
            taken.map(|(number, slice)| apply(view, &slice, time_ms).map(|()| number)).transpose()
        })?;
        if number.is_none() {
            self.pending.loans().release(job);
        }
        self.tracking.writer = writer;
        self.notify_observers();
        Ok(number)
    }
}
