//! The storage engine: one small RocksDB database per group replica.
//!
//! - RocksDB's write-ahead log is off. Changes that were not flushed are replayed from the Raft log.
//! - A replica's directory holds numbered generations of its database. The file `CURRENT` names the current
//!   one and is replaced atomically, so installing a snapshot is all or nothing.
//! - All databases and checkpoints share one block cache, which also holds their filters and indexes.

mod batch;
mod builder;
mod checkpoint;
mod damage;
mod fetch;
mod long_keys;
mod longest;
mod pages;
mod pairs;
mod reader;
mod rewriting;
#[cfg(test)]
mod tests;
mod tuning;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use daemon::{checked_file, files};
pub use rocksdb::Error as EngineError;
use rocksdb::{
    Cache, DB, DBCompressionType, ReadOptions, ReadTier, Snapshot, WriteBufferManager,
    perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats},
};
use topology::{GroupId, ReplicaId};

pub use builder::DbBuilder;
pub use checkpoint::Checkpoint;
pub use damage::{Damage, is_damage};
pub use fetch::{Fetch, Fetcher, Keep, Miss, has_read_disk};
use longest::LongestPair;
pub use pages::Pages;
pub use pairs::{Direction, Position, StoredPairs};
pub use reader::Reader;
use tuning::{Fit, MEMTABLES};

const CURRENT: &str = "CURRENT";
const REPLICA: &str = "REPLICA";
/// The file that has the id of `REPLICA` with a checksum. Earlier builds do not write it.
const REPLICA_CHECKED: &str = "replica.json";
/// The suffix of the directory of a damaged replica that was set aside.
const DAMAGED: &str = ".damaged";
/// The suffix of a group's directory name once the directory is marked for deletion.
const RETIRED: &str = ".retired";

static WITHOUT_FILLING: LazyLock<ReadOptions> = LazyLock::new(|| {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
});

thread_local! {
    static COUNTERS: PerfContext = {
        set_perf_stats(PerfStatsLevel::EnableCount);
        PerfContext::default()
    };
}

/// Returns the total number of deleted or overwritten records that RocksDB iterators on this thread have
/// skipped.
pub fn passed_deletions() -> u64 {
    let passed = [PerfMetric::InternalDeleteSkippedCount, PerfMetric::InternalKeySkippedCount];
    COUNTERS.with(|counters| passed.into_iter().map(|metric| counters.metric(metric)).sum())
}

/// Returns the total number of key comparisons that RocksDB has made on this thread, as a measure of its work.
#[cfg(test)]
pub fn compared_keys() -> u64 {
    COUNTERS.with(|counters| counters.metric(PerfMetric::UserKeyComparisonCount))
}

/// Returns the total number of lookups and seeks that this thread has made in memtables.
#[cfg(test)]
pub fn memtable_reads() -> u64 {
    let reads = [PerfMetric::GetFromMemtableCount, PerfMetric::SeekOnMemtableCount];
    COUNTERS.with(|counters| reads.into_iter().map(|metric| counters.metric(metric)).sum())
}

#[derive(serde::Serialize, serde::Deserialize)]
struct StoredReplica {
    id: ReplicaId,
}

/// The root directory, block cache and settings that all RocksDB databases of a node share.
#[derive(Clone)]
pub struct Engine {
    root: PathBuf,
    cache: Cache,
    has_room_for_filters: Arc<AtomicBool>,
    /// True if long keys are written under their digests.
    may_digest: Arc<AtomicBool>,
    memtable_bytes: usize,
    /// The limit of the memtables of all databases together.
    memtables: Option<WriteBufferManager>,
    compression: DBCompressionType,
    /// The [`GroupDb::life`] of the database that was last opened for writing in each group's directory.
    opened: Arc<parking_lot::Mutex<std::collections::HashMap<PathBuf, std::sync::Weak<()>>>>,
    /// The time for which RocksDB has held back the writes of all groups.
    write_delay_ns: Arc<AtomicU64>,
}

impl Engine {
    /// Creates the engine and its directory `root`, which holds one subdirectory per group.
    pub fn new(
        root: PathBuf,
        cache_bytes: usize,
        memtable_bytes: usize,
        compression: &str,
    ) -> io::Result<Self> {
        let compression = match compression {
            "none" => DBCompressionType::None,
            "lz4" => DBCompressionType::Lz4,
            "zstd" => DBCompressionType::Zstd,
            other => return Err(io::Error::other(format!("unknown compression '{other}'"))),
        };
        fs::create_dir_all(&root)?;
        Ok(Self {
            root,
            cache: tuning::block_cache(cache_bytes),
            has_room_for_filters: Arc::default(),
            may_digest: Arc::default(),
            memtable_bytes,
            memtables: None,
            opened: Arc::default(),
            write_delay_ns: Arc::default(),
            compression,
        })
    }

    /// Writes long keys under their digests from now on, if `is_allowed`. Builds of earlier formats would misread them.
    pub fn digest_long_keys_if(&self, is_allowed: impl FnOnce() -> bool) {
        if !self.may_digest.load(Relaxed) && is_allowed() {
            self.may_digest.store(true, Relaxed);
        }
    }

    /// Changes the size of the block cache, and evicts the blocks that no longer fit.
    pub fn resize_cache(&self, bytes: usize) {
        self.cache.clone().set_capacity(bytes);
    }

    /// Returns the time for which writes have waited for flushes and compactions, in microseconds.
    pub fn write_delay_us(&self) -> u64 {
        self.write_delay_ns.load(Relaxed) / 1000
    }

    /// Returns an engine whose checkpoints read every block from the files, because they share no cache.
    pub fn uncached(&self) -> Self {
        Self { cache: tuning::block_cache(4 << 20), ..self.clone() }
    }

    /// Makes databases flush early once all their memtables together take `bytes`, or those of one full database.
    pub fn with_memtables_within(self, bytes: usize) -> Self {
        let bytes = bytes.max(self.memtable_bytes.saturating_mul(MEMTABLES));
        Self { memtables: Some(WriteBufferManager::new_write_buffer_manager(bytes, false)), ..self }
    }

    /// Returns the ids of the groups that have a directory on this node, in ascending order.
    pub fn groups(&self) -> io::Result<Vec<GroupId>> {
        self.directories("")
    }

    /// Returns the ids of the [retired](Self::retire) groups whose directories are not deleted yet, in
    /// ascending order.
    pub fn retired(&self) -> io::Result<Vec<GroupId>> {
        self.directories(RETIRED)
    }

    /// Returns the sorted ids of the groups that have a directory named `<id><suffix>`.
    fn directories(&self, suffix: &str) -> io::Result<Vec<GroupId>> {
        let mut groups = Vec::new();
        for entry in fs::read_dir(&self.root)? {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(suffix));
            groups.extend(number.and_then(|number| number.parse().ok()).map(GroupId));
        }
        groups.sort_unstable();
        Ok(groups)
    }

    /// Marks a group's directory for deletion by renaming it durably. The group then counts as absent, even
    /// after a crash.
    pub fn retire(&self, group: GroupId) -> io::Result<()> {
        fs::rename(self.group_dir(group), self.retired_dir(group))?;
        fs::File::open(&self.root)?.sync_all()
    }

    /// Deletes the renamed directory of a retired group.
    pub fn remove_retired(&self, group: GroupId) -> io::Result<()> {
        fs::remove_dir_all(self.retired_dir(group))
    }

    /// Returns true if the group has a directory.
    pub fn has(&self, group: GroupId) -> bool {
        self.group_dir(group).exists()
    }

    /// Returns true while a handle to the group's database exists, which may still write to its directory.
    pub fn is_open(&self, group: GroupId) -> bool {
        self.opened.lock().get(&self.group_dir(group)).is_some_and(|life| life.strong_count() > 0)
    }

    /// Durably renames the directory of a damaged replica, in place of an earlier one. Returns its new path.
    pub fn set_aside(&self, group: GroupId) -> io::Result<PathBuf> {
        self.remove_damaged(group)?;
        fs::rename(self.group_dir(group), self.damaged_dir(group))?;
        fs::File::open(&self.root)?.sync_all()?;
        Ok(self.damaged_dir(group))
    }

    /// Deletes the directory that was [set aside](Self::set_aside), if there is one.
    pub fn remove_damaged(&self, group: GroupId) -> io::Result<()> {
        let dir = self.damaged_dir(group);
        if dir.exists() { fs::remove_dir_all(dir) } else { Ok(()) }
    }

    fn damaged_dir(&self, group: GroupId) -> PathBuf {
        self.root.join(format!("{group}{DAMAGED}"))
    }

    /// Returns the replica id recorded in a group's directory, or `None` if none is recorded.
    pub fn replica_of(&self, group: GroupId) -> io::Result<Option<ReplicaId>> {
        if let Ok(Some(StoredReplica { id })) =
            checked_file::load(&self.group_dir(group).join(REPLICA_CHECKED))
        {
            return Ok(Some(id));
        }
        let path = self.group_dir(group).join(REPLICA);
        match fs::read_to_string(&path) {
            Ok(text) => text
                .trim()
                .parse()
                .map(|id| Some(ReplicaId(id)))
                .map_err(|_| io::Error::other(format!("{}: not a replica id", path.display()))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Creates a group's directory and records the replica id in it. Call this before storing anything else
    /// of the group.
    pub fn set_replica(&self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        let dir = self.group_dir(group);
        fs::create_dir_all(&dir)?;
        replace_number(&dir.join(REPLICA), replica.0)?;
        checked_file::save(&dir.join(REPLICA_CHECKED), &StoredReplica { id: replica })
    }

    /// Opens the current generation of a group's database, or creates an empty one. Then deletes all other
    /// generations. RocksDB deletes the tables that its manifest does not name, so first [look](Self::open_to_read) whether that is whole.
    pub fn open(&self, group: GroupId) -> io::Result<GroupDb> {
        let dir = self.group_dir(group);
        fs::create_dir_all(&dir)?;
        let generation = current_generation(&dir)?;
        if named_generation(&dir) != Some(generation) {
            set_current(&dir, generation)?;
        }
        let db = self.open_generation(&dir, generation)?;
        remove_other_generations(&dir, generation)?;
        Ok(db)
    }

    /// Returns true if the current generation of a group's database has any table.
    pub fn has_tables(&self, group: GroupId) -> io::Result<bool> {
        let dir = self.group_dir(group);
        let files = if dir.exists() {
            fs::read_dir(dir.join(current_generation(&dir)?.to_string())).ok()
        } else {
            None
        };
        Ok(files
            .into_iter()
            .flatten()
            .flatten()
            .any(|file| file.path().extension().is_some_and(|it| it == "sst")))
    }

    /// Opens the current generation of a group's database read-only. Works on a read-only file system, too.
    pub fn open_to_read(&self, group: GroupId) -> io::Result<GroupDb> {
        let dir = self.group_dir(group);
        let generation = current_generation(&dir)?;
        let options = self.bulk_options().map_err(io::Error::other)?;
        damage::check_manifest(&dir.join(generation.to_string()))?;
        let db = DB::open_for_read_only(&options, dir.join(generation.to_string()), false)
            .map_err(io::Error::other)?;
        Ok(self.handle(Arc::new(db), self.fit(None), dir, generation))
    }

    pub fn group_dir(&self, group: GroupId) -> PathBuf {
        self.root.join(group.to_string())
    }

    fn retired_dir(&self, group: GroupId) -> PathBuf {
        self.root.join(format!("{group}{RETIRED}"))
    }

    fn open_generation(&self, dir: &Path, generation: u64) -> io::Result<GroupDb> {
        let path = dir.join(generation.to_string());
        let fit = self.fit(None);
        let options = self.options(fit).map_err(io::Error::other)?;
        damage::check_manifest(&path)?;
        let db = Arc::new(DB::open(&options, &path).map_err(io::Error::other)?);
        let handle = self.handle(db, fit, dir.to_owned(), generation);
        self.opened.lock().insert(dir.to_owned(), Arc::downgrade(&handle.life));
        Ok(handle)
    }

    fn handle(&self, db: Arc<DB>, fit: Fit, dir: PathBuf, generation: u64) -> GroupDb {
        let fitted = Arc::new(fit.into());
        let write_delay_ns = self.write_delay_ns.clone();
        let read_options = Arc::default();
        let may_digest = self.may_digest.clone();
        let longest = Arc::new(LongestPair::load(&dir));
        GroupDb {
            db,
            read_options,
            options_without_filling: None,
            snapshot: None,
            may_digest,
            longest,
            memtables: self.memtables.clone(),
            fitted,
            write_delay_ns,
            dir,
            generation,
            life: Arc::default(),
        }
    }
}

self_cell::self_cell!(
    /// A snapshot that keeps its database open.
    struct OwnedSnapshot {
        owner: Arc<DB>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// The RocksDB database of one group.
#[derive(Clone)]
pub struct GroupDb {
    db: Arc<DB>,
    /// The read options shared by all lookups, because creating new ones allocates.
    read_options: Arc<ReadOptions>,
    /// Present in a snapshot.
    options_without_filling: Option<Arc<ReadOptions>>,
    snapshot: Option<Arc<OwnedSnapshot>>,
    may_digest: Arc<AtomicBool>,
    longest: Arc<LongestPair>,
    /// The limit of the memtables of all databases together.
    memtables: Option<WriteBufferManager>,
    fitted: Arc<parking_lot::Mutex<Fit>>,
    write_delay_ns: Arc<AtomicU64>,
    dir: PathBuf,
    generation: u64,
    /// The count of the handles. As the last field, it ends only after the database has been closed.
    life: Arc<()>,
}

impl GroupDb {
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, rocksdb::Error> {
        Ok(long_keys::get(&self.db, key, &self.read_options)?.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Looks up a key without adding to the block cache, and passes its value to `take`.
    pub fn get_once<T>(
        &self,
        key: &[u8],
        take: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, rocksdb::Error> {
        let options = self.options_without_filling.as_deref().unwrap_or(&WITHOUT_FILLING);
        Ok(long_keys::get(&self.db, key, options)?.map(|value| take(&value)))
    }

    /// Looks up a key in the memtables and the block cache. Returns `None` if they cannot answer, or if the
    /// value is longer than `bytes_max`.
    pub fn get_cached(&self, key: &[u8], bytes_max: usize) -> Option<Option<Bytes>> {
        static WITHOUT_DISK: LazyLock<ReadOptions> = LazyLock::new(|| {
            let mut options = ReadOptions::default();
            options.set_read_tier(ReadTier::BlockCache);
            options
        });
        assert!(self.snapshot.is_none(), "the reader of a snapshot may wait for the disk");
        match long_keys::get(&self.db, key, &WITHOUT_DISK).ok()? {
            Some(value) if value.len() > bytes_max => None,
            value => Some(value.map(|value| Bytes::copy_from_slice(&value))),
        }
    }

    /// Returns the approximate number of bytes in memtables, which are not on disk yet.
    pub fn memtable_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.cur-size-all-mem-tables").ok().flatten().unwrap_or(0)
    }

    /// Returns the size in bytes of the files that hold the current data.
    pub fn file_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.live-sst-files-size").ok().flatten().unwrap_or(0)
    }

    /// Returns the first key and the size in bytes of each such file, in key order.
    pub fn file_starts(&self) -> Vec<(Vec<u8>, u64)> {
        let files = self.db.live_files().unwrap_or_default().into_iter();
        let mut starts = Vec::from_iter(files.filter_map(|file| Some((file.start_key?, file.size as u64))));
        starts.sort_unstable();
        starts
    }

    /// Returns the estimated bytes that compactions must still rewrite.
    pub fn compaction_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.estimate-pending-compaction-bytes").ok().flatten().unwrap_or(0)
    }

    /// Returns the estimated bytes that the keys from `from` to `to` have in files, including deleted ones.
    pub fn file_bytes_between(&self, from: &[u8], to: &[u8]) -> u64 {
        self.db.get_approximate_sizes(&[rocksdb::Range::new(from, to)]).iter().sum()
    }

    /// Compacts the files with keys from `from` to `to`, and blocks until that is done.
    pub fn compact(&self, from: &[u8], to: &[u8]) {
        self.db.compact_range(Some(from), Some(to));
    }

    /// Flushes the memtables to disk and blocks until all earlier writes are durable.
    pub fn flush(&self) -> Result<(), rocksdb::Error> {
        self.db.flush()
    }

    pub fn reader(&self) -> Reader<'_> {
        Reader::of(&self.db).at(self.snapshot.as_deref().map(OwnedSnapshot::borrow_dependent))
    }

    /// Returns a handle whose lookups and scans see no later write.
    pub fn snapshot(&self) -> Self {
        let snapshot = OwnedSnapshot::new(self.db.clone(), |db| db.snapshot());
        let options = |fills_cache| {
            let mut options = ReadOptions::default();
            options.set_snapshot(snapshot.borrow_dependent());
            options.fill_cache(fills_cache);
            Arc::new(options)
        };
        Self {
            read_options: options(true),
            options_without_filling: Some(options(false)),
            snapshot: Some(Arc::new(snapshot)),
            ..self.clone()
        }
    }

    /// Creates a RocksDB checkpoint (hard links) of the data written so far.
    pub fn checkpoint(&self, engine: &Engine, name: &str) -> io::Result<Checkpoint> {
        Checkpoint::create(
            &self.db,
            &engine.bulk_options().map_err(io::Error::other)?,
            self.dir.join(format!("snapshot-{name}")),
        )
    }

    /// Fails unless the file that leads RocksDB to its manifest does so. A checkpoint does not read that file.
    pub fn verify_pointer(&self) -> io::Result<()> {
        let dir = self.dir.join(self.generation.to_string());
        let is_whole = || {
            let name = fs::read(dir.join(CURRENT))?;
            let name = name.strip_suffix(b"\n").and_then(|name| str::from_utf8(name).ok());
            io::Result::Ok(name.is_some_and(|name| dir.join(name).is_file()))
        };
        // RocksDB may have begun a new manifest during the first look.
        match is_whole()? || is_whole()? {
            true => Ok(()),
            false => Err(io::Error::other(format!("{} names no manifest", dir.join(CURRENT).display()))),
        }
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns true if the database has another handle.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.db) > 1
    }

    /// Returns true if both handles are of the same database.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.db, &other.db)
    }

    /// Closes and deletes this database generation after a newer one has become current. All other handles to
    /// this generation must have been dropped.
    pub fn discard(self) -> io::Result<()> {
        let path = self.dir.join(self.generation.to_string());
        drop(self);
        fs::remove_dir_all(path)
    }

    /// Returns a builder for the next generation of this database, to be filled with sorted key-value pairs.
    pub fn next_generation(&self, engine: &Engine) -> io::Result<DbBuilder> {
        DbBuilder::new(engine.clone(), self.dir.clone(), self.generation + 1)
    }
}

fn named_generation(dir: &Path) -> Option<u64> {
    fs::read_to_string(dir.join(CURRENT)).ok()?.trim().parse().ok()
}

/// Returns the current generation of the group directory `dir`. `CURRENT` is only needed to choose among several.
fn current_generation(dir: &Path) -> io::Result<u64> {
    let mut present = Vec::new();
    for entry in fs::read_dir(dir)? {
        present.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    match present[..] {
        [] => Ok(1),
        [only] => Ok(only),
        _ => named_generation(dir).filter(|named| present.contains(named)).ok_or_else(|| {
            io::Error::other(format!("{} names none of the databases", dir.join(CURRENT).display()))
        }),
    }
}

/// Atomically and durably makes `generation` the current database generation of the group directory `dir`.
fn set_current(dir: &Path, generation: u64) -> io::Result<()> {
    replace_number(&dir.join(CURRENT), generation)
}

fn replace_number(path: &Path, number: u64) -> io::Result<()> {
    files::replace(path, files::DEFAULT_MODE, format!("{number}\n").as_bytes())
}

fn remove_other_generations(dir: &Path, keep: u64) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name().to_str() != Some(&keep.to_string()) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
