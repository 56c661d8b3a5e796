//! Reads all files of a replica to find damage, and computes the digest by which meta compares replicas (ADR 66).
//!
//! ```text
//! FF 0C  →  JSON of the last check
//! ```
//!
//! The leader writes that record when meta begins a check. Each replica freezes its state when it applies that entry. The leader
//! also audits the search indexes.

use std::{
    hash::Hasher as _,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use daemon::periodic::next_tick;
use datatypes::{System, key, size::pair_bytes};
use parking_lot::Mutex;
use proto::v1::CheckProgress;
use raft_rocks::LogStore;
use search::{
    Catalog, Index,
    audit::{Audit, Progress},
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep_until},
};
use topology::{SlotSet, integrity::Check};
use twox_hash::XxHash3_64;

use crate::{
    engine::{self, Checkpoint, Position},
    group::{
        machine::StateMachine,
        shared::Shared,
        store::{snapshot::Snapshot, state::CHECK_KEY},
    },
};

/// The interval at which the scrub looks for a new check.
const POLL: Duration = Duration::from_millis(500);
/// The time from a replica's start to the first pass over its files.
const FIRST_PASS: Duration = Duration::from_secs(5);
/// The pause between two passes: at least this time, and this multiple of the last one's duration.
const PAUSE_MIN: Duration = Duration::from_secs(300);
const PAUSE_FACTOR: u32 = 20;
/// The bytes that are read at once.
const STEP_BYTES: u64 = 1 << 20;
/// The records that each replica derives for itself, and that may differ.
const UNCOMPARED: [System; 3] = [System::Applied, System::SlotCounts, System::SlotSizes];

/// The rate and the log that the scrubs of a node's replicas share.
pub struct Scrubs {
    /// The most bytes per second; 0 means no limit.
    rate: u64,
    /// The time from which the rate allows the next read.
    next: Mutex<Instant>,
    /// The check for which the log was last read, and the time at which that began.
    log_read: Mutex<Option<(u64, Instant)>>,
}

impl Scrubs {
    pub fn new(rate: u64) -> Self {
        Self { rate, next: Mutex::new(Instant::now()), log_read: Mutex::default() }
    }

    /// Returns the time until which a reader of `bytes` must pause.
    fn charge(&self, bytes: u64) -> Instant {
        let mut next = self.next.lock();
        *next = Instant::now().max(*next)
            + Duration::from_micros((bytes * 1_000_000).checked_div(self.rate).unwrap_or(0));
        *next
    }

    /// Returns true if the caller is to read the log, because no other replica has done so lately or for this check.
    fn claims_log(&self, check: u64) -> bool {
        let mut read = self.log_read.lock();
        let last = read.get_or_insert((0, Instant::now()));
        let is_due = check > last.0 || last.1.elapsed() >= PAUSE_MIN;
        if is_due {
            *last = (check.max(last.0), Instant::now());
        }
        is_due
    }
}

/// The task that scrubs one replica.
pub(super) struct Scrub {
    pub shared: Arc<Shared>,
    pub machine: StateMachine,
    pub log: LogStore,
    pub scrubs: Arc<Scrubs>,
    /// The directories of the node and of the replica, which have small files.
    pub dirs: [std::path::PathBuf; 2],
    /// The generation of the database that the present pass reads.
    pub generation: AtomicU64,
}

impl Scrub {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut due = Instant::now() + FIRST_PASS;
        loop {
            next_tick(POLL).await;
            self.log_check().await;
            let begun = Instant::now();
            let db = self.shared.state.lock().db().clone();
            let logged = self.logged_check();
            let frozen = self.machine.take_begun_check();
            let known = self.shared.check.lock().map_or(0, |progress| progress.number);
            self.generation.store(db.generation(), Relaxed);
            let pass = match frozen {
                Some((record, frozen)) => self.pass(Some(decode(&record)), frozen.await.ok()).await,
                // The replica has restarted or got a snapshot since that entry, and can only read its files.
                None if logged.number > known => {
                    self.pass(Some(Check { is_urgent: known > 0 && logged.is_urgent, ..logged }), None).await
                }
                None if begun >= due => self.pass(None, None).await,
                None => continue,
            };
            due = Instant::now() + PAUSE_MIN.max(begun.elapsed() * PAUSE_FACTOR);
            let dirs = self.dirs.clone();
            let _logged =
                spawn_blocking(move || dirs.iter().for_each(|dir| daemon::checked_file::mend(dir))).await;
            match pass.and_then(|()| db.verify_pointer()).map_err(|error| error.to_string()) {
                // A snapshot has replaced the files.
                _ if !db.is(self.shared.state.lock().db()) => {}
                Err(error) if engine::is_damage(&error) => self.shared.damage().set(error),
                Err(error) => {
                    tracing::warn!(group = self.shared.group.0, error, "cannot read the files for damage")
                }
                Ok(()) => {}
            }
            self.shared.check.lock().iter_mut().for_each(|progress| progress.is_done = true);
        }
    }

    fn logged_check(&self) -> Check {
        if self.shared.meta.desired().is_none_or(|desired| desired.check.number == 0) {
            return Check::default();
        }
        decode(&self.shared.state.lock().get(CHECK_KEY).ok().flatten().unwrap_or_default())
    }

    /// Writes meta's latest check to the log, if this replica leads and the log has another one.
    async fn log_check(&self) {
        let Some(check) = self.shared.meta.desired().map(|desired| desired.check) else { return };
        if self.shared.is_serving() && check.number > 0 && self.logged_check() != check {
            let record = Bytes::from(serde_json::to_vec(&check).expect("a check serializes to JSON"));
            let logged = self.shared.load(move |group| {
                if group.loans.has_stored_changes {
                    // The indexes would be compared with keys that are half changed.
                    return group.end_returns();
                }
                if group.kv.get(CHECK_KEY).is_ok_and(|stored| stored.as_ref() != Some(&record)) {
                    group.kv.put(Bytes::from_static(CHECK_KEY), record);
                }
                Ok(())
            });
            logged.await;
        }
    }

    /// Reads the log and the `frozen` state of a check, or else the present files. Gives way to a newer check.
    async fn pass(&self, check: Option<Check>, frozen: Option<io::Result<Checkpoint>>) -> io::Result<()> {
        let (Check { number, is_urgent, .. }, is_compared) = (check.unwrap_or_default(), frozen.is_some());
        let mut progress = CheckProgress {
            number,
            total_bytes: self.shared.status.summary().stored_bytes,
            ..CheckProgress::default()
        };
        let publish = |progress| check.iter().for_each(|_| *self.shared.check.lock() = Some(progress));
        publish(progress);
        for segment in if self.scrubs.claims_log(number) { self.log.segments() } else { Vec::new() } {
            let log = self.log.clone();
            // The log keeps its own damage.
            let bytes = spawn_blocking(move || log.verify(segment).unwrap_or(0)).await?;
            if !self.pause(bytes, is_urgent).await {
                return Ok(());
            }
        }
        let files = match frozen {
            Some(frozen) => frozen?,
            None => self.machine.copy_files().await?,
        };
        let mut reading = Reading::new(files);
        while reading.files.is_some() {
            reading = spawn_blocking(move || reading.step()).await??;
            progress.read_bytes = reading.bytes;
            progress.digest = (is_compared && reading.files.is_none()).then(|| reading.hash.finish());
            publish(progress);
            if !self.pause(reading.step_bytes, is_urgent).await {
                return Ok(());
            }
        }
        if check.is_some() && self.shared.is_serving() {
            self.audit_indexes(is_urgent).await?;
        }
        Ok(())
    }

    /// Compares each search index with the keys, and has one that differs built again.
    async fn audit_indexes(&self, is_urgent: bool) -> io::Result<()> {
        if self.shared.state.lock().get(Catalog::KEY).is_ok_and(|record| record.is_none()) {
            return Ok(());
        }
        self.machine.store_changes().await?;
        let files = Arc::new(self.machine.copy_files().await?);
        let audits = read(&files, |kv| {
            let catalog = Catalog::read(kv)?;
            let served = kv.applied.slots.clone();
            catalog
                .indexes()
                .iter()
                .map(|index| Ok(Audit::new(kv, index.clone(), &served)?))
                .collect::<Result<Vec<_>, _>>()
        });
        for mut audit in audits.await? {
            loop {
                let progress;
                (progress, audit) = read(&files, move |kv| Ok((audit.step(kv)?, audit))).await?;
                match progress {
                    Progress::Read(bytes) if !self.pause(bytes as u64, is_urgent).await => return Ok(()),
                    Progress::Read(_) => {}
                    Progress::Agrees => break,
                    Progress::Differs(cause) => break self.rebuild(audit.index, cause).await,
                }
            }
        }
        Ok(())
    }

    async fn rebuild(&self, Index { id, definition, .. }: Index, cause: &'static str) {
        let index = String::from_utf8_lossy(&definition.name).into_owned();
        tracing::error!(
            group = self.shared.group.0,
            ?index,
            cause,
            "a search index differs from its keys, and is built again; please report this"
        );
        self.shared.stats.rebuilt_indexes.fetch_add(1, Relaxed);
        self.shared.check.lock().iter_mut().for_each(|progress| progress.rebuilt_indexes += 1);
        let rebuilt = self.shared.load(move |group| {
            let unreadable = |error: datatypes::StoreError| tonic::Status::unavailable(error.to_string());
            for index in
                Catalog::read(group.kv).map_err(unreadable)?.indexes().iter().filter(|index| index.id == id)
            {
                index.clear(group.kv);
                index.make_stale(group.kv, &SlotSet::all()).map_err(unreadable)?;
            }
            Ok(())
        });
        rebuilt.await;
    }

    /// Waits as the rate demands after a read. Returns false if the pass must end: for a newer check, or because its files
    /// have been replaced or take room on a full disk.
    async fn pause(&self, bytes: u64, is_urgent: bool) -> bool {
        let until = if is_urgent { Instant::now() } else { self.scrubs.charge(bytes) };
        loop {
            self.log_check().await;
            let is_replaced = self.shared.state.lock().db().generation() != self.generation.load(Relaxed);
            if self.machine.has_begun_check()
                || is_replaced
                || !is_urgent && self.shared.node.disk_space.is_used_up()
            {
                return false;
            }
            if Instant::now() >= until {
                return true;
            }
            sleep_until(until.min(Instant::now() + POLL)).await;
        }
    }
}

/// Runs `work` on a copy of the files, on a thread that may block.
async fn read<T: Send + 'static>(
    files: &Arc<Checkpoint>,
    work: impl FnOnce(&mut Snapshot<'_>) -> Result<T, search::Error> + Send + 'static,
) -> io::Result<T> {
    let files = files.clone();
    spawn_blocking(move || work(&mut Snapshot::of(files.reader())?)).await?.map_err(io::Error::other)
}

fn decode(record: &[u8]) -> Check {
    serde_json::from_slice(record).unwrap_or_default()
}

/// The state of one pass over a database.
struct Reading {
    /// The database; `None` once all of it is read.
    files: Option<Checkpoint>,
    next: Position,
    hash: XxHash3_64,
    /// The progress, in the measure of the group's stored bytes, which leaves out the values of its own records.
    bytes: u64,
    /// The bytes that the last step has read, which count towards the rate.
    step_bytes: u64,
}

impl Reading {
    fn new(files: Checkpoint) -> Self {
        Self {
            files: Some(files),
            next: Position::default(),
            hash: XxHash3_64::new(),
            bytes: 0,
            step_bytes: 0,
        }
    }

    /// Reads the next pairs. RocksDB verifies each block on the way.
    fn step(mut self) -> io::Result<Self> {
        let Some(files) = self.files.take() else { return Ok(self) };
        let mut pairs = files.pairs_at(std::mem::take(&mut self.next));
        self.step_bytes = 0;
        while let Some((stored, value)) = pairs.item().filter(|_| self.step_bytes < STEP_BYTES) {
            if !UNCOMPARED.iter().any(|kind| stored.starts_with(&kind.prefix())) {
                for field in [stored, value] {
                    self.hash.write(&(field.len() as u64).to_le_bytes());
                    self.hash.write(field);
                }
            }
            let is_data = key::slot_of_stored(stored).is_some();
            self.step_bytes += (stored.len() + value.len()) as u64;
            self.bytes +=
                if is_data { pair_bytes(stored, value.len()).cast_unsigned() } else { stored.len() as u64 };
            pairs.next();
        }
        let next = pairs.into_position().map_err(io::Error::other)?;
        Ok(Self { files: next.is_some().then_some(files), next: next.unwrap_or_default(), ..self })
    }
}

#[cfg(test)]
mod tests {
    use topology::GroupId;

    use super::*;
    use crate::engine::Engine;

    #[test]
    fn the_values_of_the_journal_count_towards_the_rate() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "none").unwrap();
        let db = engine.open(GroupId(1)).unwrap();
        let mut batch = db.batch(0);
        for number in 0..30 {
            batch.put([&System::Journal.prefix()[..], &[number]].concat(), vec![0; 100_000]);
        }
        batch.write().unwrap();
        let reading = Reading::new(db.checkpoint(&engine, "scrub").unwrap()).step().unwrap();
        assert!((STEP_BYTES..2 * STEP_BYTES).contains(&reading.step_bytes), "{}", reading.step_bytes);
        assert!(reading.files.is_some());
    }
}
