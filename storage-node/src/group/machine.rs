//! The state machine that openraft drives: applying entries, flushing, checkpoints and snapshots.

use std::{
    io,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use topology::Feature;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use planted::Bug;
use raft_rocks::{
    ApplyItem, CommittedLeaderId, EntryPayload, GroupLog, LogId, Raft, RaftSnapshotBuilder, RaftStateMachine,
    Response, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, TypeConfig,
};
use tokio::{
    sync::{OwnedMutexGuard, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{
    assignment::Facts,
    shared::Shared,
    store::{
        counts::recount::Recount,
        sizes::Measurement,
        state::{Applied, CHECK_KEY, GroupState},
    },
};
use crate::engine::{Checkpoint, Engine, EngineError, GroupDb, Pages};

/// The pause before a failed flush is retried. The disk may have been full.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The number of consecutive failed writes to RocksDB after which the replica stops, so that the node
/// restarts it.
const FAILURES_MAX: u32 = 5;
/// The time that RocksDB gets to resume after a full disk has room again. It looks every five seconds.
const RESUME_WITHIN: Duration = Duration::from_secs(20);

/// The way in which work that may block on the disk is run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocking {
    /// Runs the work on the runtime's blocking threads.
    Threads,
    /// Runs the work on the calling thread, for the single-threaded simulation.
    Inline,
}

impl Blocking {
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        match self {
            Blocking::Inline => Ok(work()),
            Blocking::Threads => tokio::task::spawn_blocking(work).await.map_err(io::Error::other),
        }
    }
}

/// The metadata of a snapshot, set when its data is frozen. It lives as long as the snapshot's data.
type FrozenMeta = OnceLock<SnapshotMeta>;

/// The snapshots handed to Raft, oldest first: the announced metadata of each, and a weak reference that
/// shows whether it is still in use.
type Sending = Vec<(SnapshotMeta, Weak<FrozenMeta>)>;

/// The record of a check, and the channel that delivers the state as of its entry.
pub type BegunCheck = (Bytes, oneshot::Receiver<io::Result<Checkpoint>>);

/// The Raft state machine of one replica. Clones are cheap and refer to the same state machine.
#[derive(Clone)]
pub struct StateMachine {
    shared: Arc<Shared>,
    engine: Engine,
    log: GroupLog,
    blocking: Blocking,
    /// Serializes checkpoints, and excludes them while a snapshot replaces the database. Locked before
    /// `flushing`.
    checkpointing: Arc<tokio::sync::Mutex<()>>,
    /// Serializes flushes and the creation of snapshots.
    flushing: Arc<tokio::sync::Mutex<()>>,
    /// The applied record of the state that survives a crash without the log. The log may be purged up to its
    /// index.
    durable: Arc<Mutex<Applied>>,
    /// The snapshots being sent to other replicas, which will need the log entries after them.
    sending: Arc<Mutex<Sending>>,
    stop: CancellationToken,
    /// The number of consecutive failed writes to RocksDB.
    failures: Arc<AtomicU32>,
    /// The last time at which a write to RocksDB failed on a full disk.
    full_at: Arc<Mutex<Option<Instant>>>,
    /// The last check whose entry was applied, until the scrub takes it.
    begun_check: Arc<Mutex<Option<BegunCheck>>>,
}

impl StateMachine {
    pub(super) fn new(
        shared: Arc<Shared>,
        engine: Engine,
        log: GroupLog,
        blocking: Blocking,
        stop: CancellationToken,
    ) -> Self {
        let durable = Arc::new(Mutex::new(shared.state.lock().applied.clone()));
        let (checkpointing, flushing, sending, failures, full_at, begun_check) = Default::default();
        Self {
            shared,
            engine,
            log,
            blocking,
            checkpointing,
            flushing,
            durable,
            sending,
            stop,
            failures,
            full_at,
            begun_check,
        }
    }

    /// Writes the current state to RocksDB's files, so that it survives a crash without the log.
    pub async fn checkpoint(&self) -> io::Result<()> {
        let _one = self.checkpointing.lock().await;
        let flushing = self.flushing.lock().await;
        let applied = self.shared.state.lock().applied.index();
        if applied == self.durable_index() {
            return Ok(());
        }
        let applied = self.flush().await?;
        let db = self.shared.state.lock().db().clone();
        // Allow flushes again, because RocksDB may wait for compactions and the entries applied meanwhile
        // must not pile up in memory.
        drop(flushing);
        self.record_write(self.blocking.run(move || db.flush()).await?)?;
        assert!(applied.index() <= self.shared.state.lock().stored_index(), "durable ≤ stored must hold");
        *self.durable.lock() = applied;
        Ok(())
    }

    /// Counts consecutive failed writes to RocksDB. On a leader, a failure is also flagged so that leadership
    /// moves before the replica stops. A full disk is not flagged, since leadership then moves by free space.
    fn record_write(&self, outcome: Result<(), EngineError>) -> io::Result<()> {
        match &outcome {
            Ok(()) => self.failures.store(0, Relaxed),
            Err(error) => {
                self.shared.damage().note(error);
                let is_first = self.failures.fetch_add(1, Relaxed) == 0;
                if self.shared.node.disk_space.is_used_up()
                    || is_first && error.as_ref().contains("No space left")
                {
                    *self.full_at.lock() = Some(Instant::now());
                }
                if self.shared.is_serving() && !self.awaits_room() {
                    self.shared.state.lock().note_disk_failure();
                }
            }
        }
        outcome.map_err(io::Error::other)
    }

    /// Returns true if writes to RocksDB keep failing although the disk has space. After some errors RocksDB
    /// refuses all writes until it is reopened.
    pub fn is_stuck(&self) -> bool {
        self.failures.load(Relaxed) >= FAILURES_MAX && !self.awaits_room()
    }

    /// Returns true if the disk is full, or RocksDB may not have noticed yet that it has room again.
    fn awaits_room(&self) -> bool {
        self.shared.node.disk_space.is_used_up()
            || self.full_at.lock().is_some_and(|at| at.elapsed() < RESUME_WITHIN)
    }

    /// Returns the index of the last entry whose effects survive a crash without the log.
    pub fn durable_index(&self) -> u64 {
        self.durable.lock().index()
    }

    /// Writes all applied changes to RocksDB and returns the applied record that was written. The caller
    /// holds `flushing`.
    async fn flush(&self) -> io::Result<Applied> {
        let failed_before = self.shared.state.lock().is_flushing();
        if failed_before {
            self.flush_layer().await?;
        }
        self.flush_layer().await
    }

    /// Tells the engine what the cluster's format allows. The log knows the format before meta has been heard.
    fn follow_format(&self) {
        self.engine.digest_long_keys_if(|| {
            let logged = self.shared.with_state(Facts::applied).ok().flatten();
            self.shared.meta.is_known_to_allow(Feature::DigestedKeys)
                || logged.is_some_and(|facts| facts.format.allows(Feature::DigestedKeys))
        });
    }

    async fn flush_layer(&self) -> io::Result<Applied> {
        self.follow_format();
        let job = self.shared.state.lock().start_flush();
        let running = job.clone();
        self.record_write(self.blocking.run(move || running.run()).await?)?;
        {
            let mut state = self.shared.state.lock();
            state.finish_flush();
            self.shared.status.publish(&state);
        }
        // Freeing the layer takes milliseconds.
        self.blocking.run(move || job.applied.clone()).await
    }

    /// Reads the values that an entry patches on other threads, so that applying it does not wait for the disk.
    async fn fetch_patched(&self, entry: &Bytes) {
        let Some(fetcher) = &self.shared.node.fetcher else { return };
        let misses = self.shared.state.lock().misses(entry);
        if misses.is_empty() {
            return;
        }
        let done = Arc::new(tokio::sync::Notify::new());
        let fetch = self.shared.state.lock().fetch(fetcher, misses, done.clone());
        if fetch.is_some() {
            done.notified().await;
        }
    }

    /// Applies an entry. Returns true if it begins a check.
    fn apply_and_respond(&self, (entry, responder): ApplyItem) -> io::Result<bool> {
        let begins_check = self.apply_one(entry)?;
        if let Some(responder) = responder {
            responder.send(Response::default());
        }
        Ok(begins_check)
    }

    /// Freezes the state for the check that the last entry has begun.
    async fn freeze_for_check(&self) {
        let record = self.shared.state.lock().get(CHECK_KEY).ok().flatten().unwrap_or_default();
        let (result, frozen) = oneshot::channel();
        *self.begun_check.lock() = Some((record, frozen));
        if let Some(permit) = self.uncached().flush_permit().await {
            let _ = permit.freeze().1.send(result);
        }
    }

    pub fn take_begun_check(&self) -> Option<BegunCheck> {
        self.begun_check.lock().take()
    }

    pub fn has_begun_check(&self) -> bool {
        self.begun_check.lock().is_some()
    }

    /// Returns a copy of RocksDB's present files that reads all its blocks from the disk.
    pub async fn copy_files(&self) -> io::Result<Checkpoint> {
        let _no_snapshot = self.checkpointing.lock().await;
        self.uncached().copy_database().await
    }

    fn uncached(&self) -> Self {
        Self { engine: self.engine.uncached(), ..self.clone() }
    }

    async fn finish_applying(&self) -> io::Result<()> {
        self.shared.applied.notify_one();
        self.flush_if_due().await
    }

    /// Starts a flush if the delta is large enough. Waits for the flush, retrying failures, only if the delta
    /// has grown too large.
    async fn flush_if_due(&self) -> io::Result<()> {
        loop {
            let (due, backlogged) = {
                let share = self.shared.node.delta_share.bytes();
                let state = self.shared.state.lock();
                (state.wants_flush(share), state.is_backlogged(share))
            };
            let has_threads = self.blocking == Blocking::Threads;
            if due
                && !backlogged
                && has_threads
                && let Ok(one) = self.flushing.clone().try_lock_owned()
            {
                let machine = self.clone();
                tokio::spawn(async move {
                    let _one = one;
                    machine.log_flush(machine.flush().await);
                });
                return Ok(());
            }
            if !backlogged && (!due || has_threads) {
                return Ok(());
            }
            let one = self.flushing.lock().await;
            if self.log_flush(self.flush().await) {
                return Ok(());
            }
            if self.is_stuck() {
                return Err(io::Error::other("RocksDB keeps refusing to write the state"));
            }
            drop(one);
            tokio::select! {
                () = self.stop.cancelled() => return Err(io::Error::other("the flush was cancelled because the replica is stopping")),
                () = tokio::time::sleep(RETRY_AFTER) => {}
            }
        }
    }

    /// Logs the error of a failed flush. Returns true if the flush succeeded.
    fn log_flush(&self, flushed: io::Result<Applied>) -> bool {
        if let Err(error) = &flushed {
            tracing::error!(group = self.shared.group.0, %error, "cannot write the state to RocksDB; retrying");
        }
        flushed.is_ok()
    }

    /// Recounts the keys per slot whenever they are unknown, and returns once they are known for good.
    pub async fn ensure_slot_counts(self) {
        while !self.has_slot_counts() {
            if let Err(error) = self.count_slots().await {
                tracing::warn!(group = self.shared.group.0, %error, "cannot count the keys per slot; retrying");
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Returns true if the key counts per slot are known and all future entries will name their slots.
    fn has_slot_counts(&self) -> bool {
        let applied = &self.shared.state.lock().applied;
        applied.slots_counted && applied.format.allows(Feature::CountsBySlot)
    }

    async fn count_slots(&self) -> io::Result<()> {
        if self.shared.state.lock().applied.slots_counted {
            return Ok(());
        }
        let flushing = self.flushing.clone().lock_owned().await;
        // Until the next flush, RocksDB holds exactly the state as of this entry.
        let counted_at = self.flush().await?.index();
        let db = self.shared.state.lock().db().clone();
        let stop = self.stop.clone();
        let count = move || {
            let recount = Recount::begin(&db)?;
            drop(flushing);
            recount.run(|| stop.is_cancelled())
        };
        let missing = self.blocking.run(count).await?.map_err(io::Error::other)?;
        self.shared.state.lock().correct_counts(counted_at, &missing);
        Ok(())
    }

    /// Measures the slots whose sizes are not exact.
    pub async fn measure_slots(&self) -> io::Result<()> {
        let flushing = self.flushing.clone().lock_owned().await;
        let slots = self.shared.state.lock().sizes.begin_measuring();
        // Until the next flush, RocksDB holds exactly the state as of this entry.
        let index = self.flush().await?.index();
        let db = self.shared.state.lock().db().clone();
        let stop = self.stop.clone();
        let measure = move || {
            let measurement = Measurement::begin(&db, index)?;
            drop(flushing);
            measurement.run(&slots, || stop.is_cancelled())
        };
        let missing = self.blocking.run(measure).await?.map_err(io::Error::other)?;
        self.shared.state.lock().sizes.correct(&missing);
        Ok(())
    }

    /// Writes the applied changes to RocksDB, without making them durable.
    pub async fn store_changes(&self) -> io::Result<()> {
        let _flushing = self.flushing.lock().await;
        self.flush().await.map(drop)
    }

    pub fn blocking(&self) -> Blocking {
        self.blocking
    }

    /// Fits RocksDB's files to the node's memory, and to data of this many bytes or of any amount.
    pub async fn fit_files_to(&self, bytes: Option<u64>) -> io::Result<()> {
        let db = self.shared.state.lock().db().clone();
        if db.is_fitted_to(&self.engine, bytes) {
            return Ok(());
        }
        let engine = self.engine.clone();
        self.blocking.run(move || db.fit_to(&engine, bytes)).await?.map_err(io::Error::other)
    }

    /// Rewrites the files that hold a range of keys, which drops what was deleted or overwritten.
    pub async fn compact(&self, from: Vec<u8>, to: Vec<u8>) -> io::Result<()> {
        let db = self.shared.state.lock().db().clone();
        self.blocking.run(move || db.compact(&from, &to)).await
    }

    /// Goes on with the next generation of the database, which has the same tables, and returns the earlier one. The future must
    /// not be dropped halfway.
    pub async fn renew_database(&self) -> io::Result<GroupDb> {
        let _checkpoint = self.checkpointing.lock().await;
        let _flush = self.flushing.lock().await;
        if self.stop.is_cancelled() {
            return Err(io::Error::other("the replica has stopped"));
        }
        self.flush().await?;
        let old = self.shared.state.lock().db().clone();
        let engine = self.engine.clone();
        let renewed = self.blocking.run(move || old.renewed(&engine)).await??;
        Ok(self.shared.state.lock().replace_db(renewed))
    }

    /// Returns true if a snapshot is being sent to another replica.
    pub fn is_sending(&self) -> bool {
        self.sending.lock().iter().any(|(_, data)| data.strong_count() > 0)
    }

    fn apply_one(&self, entry: raft_rocks::Entry) -> io::Result<bool> {
        let mut state = self.shared.state.lock();
        if let Some(last) = state.applied.log_id {
            let next = entry.log_id;
            assert!(next.index == last.index + 1 && next > last, "entry {next} is applied after {last}");
        }
        match entry.payload {
            EntryPayload::Blank => state.apply_blank(entry.log_id, None),
            EntryPayload::Normal(payload) => {
                state.apply(entry.log_id, &payload.0).map_err(io::Error::other)?;
            }
            EntryPayload::Membership(membership) => {
                let stored = StoredMembership::new(Some(entry.log_id), membership);
                state.apply_blank(entry.log_id, Some(stored));
            }
        }
        self.shared.status.publish(&state);
        Ok(std::mem::take(&mut state.begins_check))
    }

    /// Flushes the state and returns the pages of a frozen copy of the database.
    async fn freeze(self, frozen_meta: Arc<FrozenMeta>) -> io::Result<Pages> {
        let _one = self.flushing.lock().await;
        let applied = self.flush().await?;
        let pages = Pages::new(self.copy_database().await?);
        frozen_meta.get_or_init(|| meta_of(&applied));
        Ok(pages)
    }

    /// Returns a read-only copy of what RocksDB holds.
    async fn copy_database(&self) -> io::Result<Checkpoint> {
        let db = self.shared.state.lock().db().clone();
        let name = format!("{:016x}", self.shared.node.entropy.next_u64());
        let engine = self.engine.clone();
        self.blocking
            .run(move || db.checkpoint(&engine, &name))
            .await?
            .inspect_err(|error| self.shared.damage().note(error))
    }

    /// Waits until no flush is running and returns the permit for the next one, or `None` if the last flush has
    /// failed and must be repeated first.
    pub async fn flush_permit(&self) -> Option<FlushPermit> {
        let flushing = self.flushing.clone().lock_owned().await;
        let has_failed = self.shared.state.lock().is_flushing();
        (!has_failed).then(|| FlushPermit { machine: self.clone(), _flushing: flushing })
    }

    /// Returns the stream of a snapshot's pages. The state is frozen when the first page is requested.
    fn pages(&self, frozen_meta: Arc<FrozenMeta>) -> impl Stream<Item = io::Result<Bytes>> + Send + use<> {
        let machine = self.clone();
        let blocking = self.blocking;
        // Spawn a task, so that dropping the stream cannot cancel a flush halfway.
        let frozen =
            async move { tokio::spawn(machine.freeze(frozen_meta)).await.map_err(io::Error::other)? };
        let next = move |mut pages: Pages| async move {
            let next = move || pages.next_page().map(|page| page.map(|page| (page, pages)));
            blocking.run(next).await?
        };
        let pages = stream::once(frozen).map_ok(move |pages| stream::try_unfold(pages, next));
        let damage = self.shared.damage().clone();
        pages.try_flatten().inspect_err(move |error| damage.note(error))
    }

    /// Returns the point up to which the log may be purged: the oldest snapshot being sent, or else the
    /// durable state. On a full disk, the log is not kept for snapshots being sent.
    fn purgeable(&self) -> SnapshotMeta {
        let sending = self.sending.lock();
        let mut in_use = sending.iter().filter(|(_, data)| data.strong_count() > 0);
        match in_use.next() {
            Some((begun, _)) if !self.shared.node.disk_space.is_used_up() => begun.clone(),
            _ => meta_of(&self.durable.lock()),
        }
    }
}

/// The channel on which the copy of a frozen state is delivered.
pub type FreezeResult = oneshot::Sender<io::Result<Checkpoint>>;

/// The exclusive right to flush a replica's state.
pub struct FlushPermit {
    machine: StateMachine,
    _flushing: OwnedMutexGuard<()>,
}

impl FlushPermit {
    /// Freezes the state at once and returns its applied record. The state is flushed only after the returned
    /// channel is used or dropped; using it also asks for a copy.
    pub fn freeze(self) -> (Applied, oneshot::Sender<FreezeResult>) {
        let applied = self.machine.shared.state.lock().start_flush().applied.clone();
        let (keep, kept) = oneshot::channel::<FreezeResult>();
        tokio::spawn(async move {
            let permit = self;
            let result = kept.await;
            let machine = &permit.machine;
            match (machine.flush_layer().await, result) {
                (Ok(_), Ok(result)) => drop(result.send(machine.copy_database().await)),
                (Err(error), Ok(result)) => drop(result.send(Err(error))),
                (flushed, Err(_)) => _ = machine.log_flush(flushed),
            }
        });
        (applied, keep)
    }
}

/// Returns the store id of the group's leader, or 0 if it is unknown or has fallen silent. A proxy that cannot
/// connect to a leader named here knows that the fault is in its own link.
pub fn leader_hint(shared: &Shared, raft: &Raft<StateMachine>) -> u64 {
    let is_alive = |store: &u64| {
        shared.node.health.has_heard(*store, shared.settings.leader_silence)
            || raft_rocks::leads_as(raft).is_some()
    };
    raft_rocks::leader_member(raft).map(|member| member.store).filter(is_alive).unwrap_or(0)
}

/// Returns true if this replica, elected as `leader`, holds a lease, so that no other replica can be leader
/// now.
pub fn holds_lease(shared: &Shared, raft: &Raft<StateMachine>, leader: &CommittedLeaderId) -> bool {
    let lease = match shared.settings.planted.has(Bug::OldLeases) {
        true => 20 * shared.settings.lease,
        false => shared.node.health.short_lease().limit(shared.settings.lease),
    };
    !shared.status.has_handed_over(leader.term) && raft_rocks::holds_lease(raft, leader, lease)
}

/// Returns true if this replica, elected as `leader`, has heard its quorum within the long lease. That allows no read.
pub fn hears_quorum(shared: &Shared, raft: &Raft<StateMachine>, leader: &CommittedLeaderId) -> bool {
    !shared.status.has_handed_over(leader.term)
        && raft_rocks::holds_lease(raft, leader, shared.settings.lease)
}

fn meta_of(applied: &Applied) -> SnapshotMeta {
    SnapshotMeta { last_log_id: applied.log_id, last_membership: applied.membership.clone() }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.shared.state.lock();
        Ok((state.applied.log_id, state.applied.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<ApplyItem>> + Unpin + Send,
    {
        let place = &self.shared.place;
        while let Some(item) = entries.next().await {
            let mut item = item?;
            self.log.load_payload(&mut item.0)?;
            // A leader has read the values of its own entries.
            if let (EntryPayload::Normal(payload), None) = (&item.0.payload, &item.1) {
                self.fetch_patched(&payload.0).await;
            }
            // A follower that catches up gets any number of entries in one call, so a flush may be due after each.
            let begins_check = if place.worker() > 0 {
                let machine = self.clone();
                let on_worker = async move {
                    let begins_check = machine.apply_and_respond(item)?;
                    machine.finish_applying().await.map(|()| begins_check)
                };
                place.clone().run(Box::pin(on_worker)).await?
            } else {
                let begins_check = place.timed(|| self.apply_and_respond(item))?;
                self.finish_applying().await?;
                begins_check
            };
            if begins_check {
                self.freeze_for_check().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, mut snapshot: SnapshotData) -> io::Result<()> {
        let _checkpoint = self.checkpointing.lock().await;
        let _flush = self.flushing.lock().await;
        let old = self.shared.state.lock().db().clone();
        self.follow_format();
        let mut builder = old.next_generation(&self.engine)?;
        while let Some(page) = snapshot.next().await {
            let page = page?;
            let mut filled = builder;
            builder = self.blocking.run(move || filled.add_page(page).map(|()| filled)).await??;
        }
        let db = self.blocking.run(move || builder.finish()).await??;
        let mut state = GroupState::open(db).map_err(io::Error::other)?;
        if state.applied.log_id != meta.last_log_id {
            return Err(io::Error::other("the snapshot's data does not match its announced log id"));
        }
        *self.durable.lock() = state.applied.clone();
        state.records = Some(self.shared.node.records.open());
        self.shared.status.attach(&mut state);
        *self.shared.state.lock() = state;
        self.shared.applied.notify_one();
        if let Err(error) = self.blocking.run(move || old.discard()).await? {
            tracing::warn!(group = self.shared.group.0, %error, "cannot remove the database that a snapshot has replaced");
        }
        Ok(())
    }

    /// Returns a snapshot whose data is frozen only when a connection reads it. This method must be cheap: it
    /// blocks applying, and Raft calls it on every attempt to reach an unreachable replica.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let meta = meta_of(&self.durable.lock());
        if meta.last_log_id.is_none() {
            return Ok(None);
        }
        let frozen_meta = Arc::new(FrozenMeta::new());
        let mut sending = self.sending.lock();
        sending.retain(|(_, data)| data.strong_count() > 0);
        sending.push((meta.clone(), Arc::downgrade(&frozen_meta)));
        let snapshot = SnapshotData::taken_late(self.pages(frozen_meta.clone()), frozen_meta);
        Ok(Some(Snapshot { meta, snapshot }))
    }
}

/// Building a snapshot only reports the state that an earlier checkpoint has made durable. The data is frozen
/// later, when a follower needs it.
impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(Snapshot { meta: self.purgeable(), snapshot: SnapshotData::new(stream::empty()) })
    }
}
