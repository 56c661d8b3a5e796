//! Runs the command of a job on its snapshot, and prepares its reply and its changes for the evaluator.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use commands::{
    CommandError, Id,
    indexes::wrapped_inquiry,
    wire::{self, Outcome, WireCommand},
};
use datatypes::{Random, StoreError};
use proto::v1::{Aside, LoanReturn};
use resp::Reply;
use search::Catalog;
use tokio::time::Instant;
use topology::GroupId;

use super::Admitted;
use crate::{
    events::Announcement,
    group::{
        assignment::{Facts, InForce, InForceCopy},
        execution::{Execution, Executor, Step, batch, protocol, scripts::cache},
        jobs::{
            Encoded, Link, LongReply, Spool, Stage,
            records::{self, Kind, Slice},
        },
        journal::Journal,
        loans::{self, KeySet, Loans},
        observers::Observers,
        queues::Incoming,
        schedule::Table,
        store::state::GroupState,
        view::{Access, Job, Lookups, Pending, Stop},
    },
};

/// The most changes in a slice, which the evaluator applies in about 2 ms, and their number if the group has search indexes.
const CHANGES_MAX: usize = 1024;
const INDEXED_CHANGES_MAX: usize = 128;
/// The size of the longest reply of a read that is sent whole, in slices.
const WHOLE_REPLY_SLICES: usize = 8;
/// The memory for the cache of a job's scans.
const SCAN_CACHE_BYTES: usize = 2 << 20;

/// All that a job takes to its thread.
pub struct Order {
    executor: Executor,
    incoming: Incoming,
    snapshot: GroupState,
    in_force: InForceCopy,
    facts: Arc<Facts>,
    pending: Box<Pending>,
    time_ms: u64,
    is_out_of_memory: bool,
}

/// The way in which the run of a job has ended. Only a finished one may take effect.
pub enum Ended {
    Finished(Box<Finished>),
    Failed(CommandError),
    /// A group has not sent the records of a borrowed key. The job gets this error.
    LacksLender(Reply),
    /// The command has used a key that it does not name.
    NeedsAllKeys,
    NeedsLeader,
    /// The job was cancelled, or its disk has failed.
    Abandoned,
}

/// The reply of a job, and the place in which a long one is.
pub enum JobReply {
    Whole(Vec<u8>),
    Spooled(LongReply),
    /// The reply has this length, and is in the job's records.
    Stored(u64),
}

/// The results of a job that the evaluator has yet to commit.
pub struct Finished {
    pub(super) reply: JobReply,
    /// The changes as one slice; `None` if they are stored in the job's records.
    pub(super) changes: Option<Bytes>,
    /// The changes to borrowed keys, for each of their groups.
    pub(super) returns: Vec<(GroupId, LoanReturn)>,
    /// The keys that a job has used which holds all.
    pub(super) used_keys: Option<KeySet>,
    /// The scripts that EVAL has stored.
    pub(super) scripts: Vec<Bytes>,
    pub(super) announcements: Vec<Announcement>,
    pub(super) journal: Journal,
    pub(super) lookups: Lookups,
    pub(super) accesses: Vec<Access>,
    /// The last cursor that a SCAN has returned, and the key at which it continues.
    pub(super) cursor: Option<(u64, Bytes)>,
    /// The encoded keys that were read for a tracking client.
    pub(super) reads: Vec<u8>,
    pub(super) side_effects: Aside,
    /// True if the reply must wait for an entry, because the command has written, or has found an expired key.
    pub(super) needs_entry: bool,
}

impl Finished {
    pub fn has_stored_changes(&self) -> bool {
        self.changes.is_none()
    }

    /// Returns true if some changes are written only after the commit, here or in other groups.
    pub fn outlasts_its_entry(&self) -> bool {
        self.has_stored_changes() || !self.returns.is_empty()
    }

    /// Returns the bytes that the commit adds to its entry.
    pub fn entry_bytes(&self) -> usize {
        let reply = if let JobReply::Whole(reply) = &self.reply { reply.len() } else { 0 };
        let returns: usize = self.returns.iter().map(|(_, returned)| returned.changes.len()).sum();
        reply + returns + self.changes.as_ref().map_or(0, Bytes::len) + self.journal.bytes()
    }
}

impl Executor {
    /// Prepares the run of an admitted batch on a snapshot, at the group time `time_ms`.
    pub fn order(
        &mut self,
        (link, incoming, admitted): (Arc<Link>, &Incoming, &Admitted),
        snapshot: GroupState,
        (in_force, facts): (InForce<'_>, &Arc<Facts>),
        pending: &mut Pending,
        time_ms: u64,
    ) -> Order {
        let shared = &self.shared;
        let batch = &incoming.batch;
        let stage = (batch.seq > 0).then(|| Stage::new(link.clone(), &snapshot, &shared.settings));
        let mut loans = Loans::new(shared.group, 0, shared.settings.planted);
        loans.begin_job(pending.loans().home().loans_of_job(link.id));
        // A job that runs again must ask for the same records.
        let random = Random::new(link.id);
        let job =
            Job::new(link, stage, Duration::from_millis(batch.queue_wait_ms), shared.settings.slice_bytes);
        let mut time_ms = time_ms.min(admitted.time_ms_max);
        if batch.seq == 0 {
            // A write that the snapshot lacks may extend the life of a key, so a read is judged as of its admission.
            time_ms = time_ms.min(admitted.time_ms.max(snapshot.applied.time_ms));
            admitted.held.iter().for_each(|(job, keys)| loans.hold(*job, keys.clone(), false));
        }
        Order {
            executor: Self {
                scripts: self.scripts.for_job(time_ms),
                random,
                allowance: self.allowance,
                room: self.room,
                latest_ms: self.latest_ms,
                ..Self::new(shared.clone(), self.raft.clone())
            },
            incoming: Incoming::new(batch.clone(), Arc::default()),
            snapshot,
            in_force: InForceCopy::of(in_force),
            facts: facts.clone(),
            pending: pending.for_job(job, loans, &admitted.keys),
            time_ms,
            is_out_of_memory: admitted.is_out_of_memory,
        }
    }
}

impl Order {
    /// Runs the job. Blocks the thread.
    pub fn run(mut self) -> Ended {
        let mut observers = Observers::new(0, &self.executor.shared.node.quota);
        let mut table = Table::default();
        // The group keeps the spool, so that must not keep the group.
        let (disk_space, spool_dir) =
            (self.executor.shared.node.disk_space.clone(), self.executor.shared.settings.spool_dir.clone());
        let mut execution = self.executor.begin(
            &self.incoming,
            &self.snapshot,
            (self.in_force.get(), &self.facts),
            &mut self.pending,
            (&mut observers, &mut table),
            self.time_ms,
        );
        execution.is_out_of_memory = self.is_out_of_memory;
        let Some(Ok(command)) = wire::commands(&self.incoming.batch.commands).next() else {
            return Ended::Failed(CommandError::Syntax);
        };
        let spool = Spool::new(spool_dir, execution.whole_reply_bytes(), move |bytes| {
            bytes <= disk_space.bytes() / 2
        });
        let (spool, result) = spool.lend(|| execution.run_to_end(&command));
        result.and_then(|ran| execution.finish(&command, ran, spool)).unwrap_or_else(|ended| ended)
    }
}

impl Execution<'_> {
    /// Returns the size of the longest reply that the job sends whole. That of a write is part of its commit.
    fn whole_reply_bytes(&self) -> usize {
        let batch = &self.incoming.batch;
        match (batch.takes_pieces, batch.seq) {
            (false, _) => usize::MAX,
            (true, 0) => WHOLE_REPLY_SLICES * self.shared.settings.slice_bytes,
            (true, _) => self.shared.settings.slice_bytes,
        }
    }

    /// Returns the result of the command, and whether that must wait for an entry.
    fn run_to_end(&mut self, command: &WireCommand<'_>) -> Result<(Result<Reply, Outcome>, bool), Ended> {
        let batch = &self.incoming.batch;
        // The journal derives its records from the replies of writes.
        let needs_replies = batch.seq > 0 && self.pending.journal().head.is_on();
        self.spool = (batch.takes_pieces && !needs_replies).then_some(Spool::append_to_current);
        self.pending.limit_scan_cache(SCAN_CACHE_BYTES);
        self.begin_batch();
        self.tracking.begin_command(command, 0);
        self.pending.loans().set_access(loans::Access::Ordinary);
        let begun = Instant::now();
        let mut step = self.run_one(batch.session, command);
        while let Step::Interrupted(saved) = step {
            step = self.resume_one(command, *saved);
        }
        let loans = self.pending.loans();
        let (has_missed, has_missed_others) = (loans.has_missed(), loans.has_missed_others());
        loans.set_access(loans::Access::Unchecked);
        match (self.pending.meter().end(), &step) {
            (Some(Stop::NeedsLeader), _) => return Err(Ended::NeedsLeader),
            (Some(_), _) => return Err(Ended::Abandoned),
            _ if has_missed_others => return Err(Ended::NeedsLeader),
            _ if has_missed => return Err(Ended::NeedsAllKeys),
            (_, Step::Done((Err(CommandError::Store(StoreError::Engine(_))), _))) => {
                return Err(Ended::Abandoned);
            }
            _ => {}
        }
        let batch::Ended::With(result, seen) = self.conclude(command, step) else {
            unreachable!("a job neither blocks nor pauses")
        };
        self.publish_script_messages();
        self.report_calls(0, 0);

        if command.id == Id::SearchPart as u16 {
            self.count_long_query(command, begun.elapsed());
        }
        Ok((result, seen > 0))
    }

    fn count_long_query(&mut self, command: &WireCommand<'_>, took: Duration) -> Option<()> {
        let catalog = self.pending.read(self.state, |view| Catalog::read(view)).0.ok()?;
        let index = catalog.index(wrapped_inquiry(&command.args).ok()?.index()?).ok()?;
        let mut all = self.shared.stats.long_queries.lock();
        let (count, micros) = all.entry(index.id).or_default();
        (*count, *micros) = (*count + 1, *micros + took.as_micros() as u64);
        Some(())
    }

    fn finish(
        mut self,
        command: &WireCommand<'_>,
        (result, needs_entry): (Result<Reply, Outcome>, bool),
        spool: Spool,
    ) -> Result<Ended, Ended> {
        let link = self.pending.job().expect("the overlay is a job's").link.clone();
        let reply =
            self.encode(command, result, spool, &link).map_err(|_| Ended::Failed(CommandError::DiskFull))?;
        let changes = self.store_changes(&link).map_err(|error| Ended::Failed(error.into()))?;
        let used_keys =
            self.pending.job().and_then(|job| job.used_keys.take()).map(|it| KeySet::Only(Arc::new(it)));
        let returns = self.pending.loans().home().returns_of_job();
        let scripts =
            self.pending.system_records().filter_map(|(stored, value)| cache::body_in(stored, value));
        Ok(Ended::Finished(Box::new(Finished {
            reply,
            changes,
            returns,
            used_keys,
            scripts: scripts.map(Bytes::copy_from_slice).collect(),
            announcements: std::mem::take(&mut self.pending.notifications().events),
            journal: std::mem::take(self.pending.journal()),
            lookups: self.pending.lookups(),
            accesses: self.pending.take_accesses(),
            cursor: self.pending.cursors().latest(),
            reads: self.tracking.reads,
            side_effects: self.side_effects,
            needs_entry,
        })))
    }

    fn encode(
        &self,
        command: &WireCommand<'_>,
        result: Result<Reply, Outcome>,
        spool: Spool,
        link: &Link,
    ) -> std::io::Result<JobReply> {
        let settings = &self.shared.settings;
        let long = match result {
            Err(outcome) => {
                let mut encoded = Vec::new();
                outcome.encode(command.flags, &mut encoded);
                return Ok(JobReply::Whole(encoded));
            }
            Ok(reply) => match spool.encode(
                &reply,
                protocol(command),
                self.whole_reply_bytes(),
                settings.command_bytes,
            )? {
                Encoded::Whole(whole) => return Ok(JobReply::Whole(whole)),
                Encoded::Long(long) if self.incoming.batch.seq == 0 => return Ok(JobReply::Spooled(long)),
                Encoded::Long(long) => long,
            },
        };
        for offset in (0..long.len()).step_by(settings.slice_bytes).take_while(|_| !link.is_cancelled()) {
            store(link, Kind::Reply, offset, &long.read(offset, settings.slice_bytes)?);
        }
        Ok(JobReply::Stored(long.len()))
    }

    /// Returns the job's changes if they fit into one slice, and otherwise stores them.
    fn store_changes(&mut self, link: &Link) -> Result<Option<Bytes>, StoreError> {
        let mut slice = Slice::default();
        if self.incoming.batch.seq == 0 {
            return Ok(Some(slice.take()));
        }
        let has_indexes = !self.pending.read(self.state, |view| Catalog::read(view)).0?.indexes().is_empty();
        let changes_max = if has_indexes { INDEXED_CHANGES_MAX } else { CHANGES_MAX };
        let bytes_max = self.shared.settings.slice_bytes;
        let mut stored = 0;
        self.pending.write_changes(&mut slice, |slice| {
            if slice.is_full(bytes_max, changes_max) {
                store(link, Kind::Changes, stored, &slice.take());
                stored += 1;
            }
        })?;
        if stored > 0 && !slice.is_empty() {
            store(link, Kind::Changes, stored, &slice.take());
        }
        Ok((stored == 0).then(|| slice.take()))
    }
}

/// Sends one of a job's numbered records to the log.
fn store(link: &Link, kind: Kind, number: u64, value: &[u8]) {
    let mut parcel = Slice::default();
    parcel.put_new(&records::key_of(link.id, kind, &number.to_be_bytes()), value);
    link.send(parcel.take(), false);
}
