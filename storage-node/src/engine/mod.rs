//! The storage engine: one small RocksDB database per group replica.
//!
//! - RocksDB's write-ahead log is off. Changes that were not flushed are replayed from the Raft log.
//! - A replica's directory holds numbered generations of its database. The file `CURRENT` names the current
//!   one and is replaced atomically, so installing a snapshot is all or nothing.
//! - All databases and checkpoints share one block cache, which also holds their filters and indexes.

mod builder;
mod checkpoint;
mod fetch;
mod pages;
mod reader;
#[cfg(test)]
mod tests;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    thread,
};

use bytes::Bytes;
use daemon::files;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, ReadOptions, ReadTier,
    WriteBufferManager, WriteOptions,
    perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats},
};
pub use rocksdb::{DBRawIterator as StoredPairs, Error as EngineError, WriteBatch};
use topology::{GroupId, ReplicaId};

pub use builder::DbBuilder;
pub use checkpoint::Checkpoint;
pub use fetch::{Fetch, Fetcher, Miss, has_read_disk};
pub use pages::Pages;
pub use reader::Reader;

const CURRENT: &str = "CURRENT";
const REPLICA: &str = "REPLICA";
/// The suffix of a group's directory name once the directory is marked for deletion.
const RETIRED: &str = ".retired";
/// The most memtables of one database.
const MEMTABLES: usize = 3;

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

/// The root directory, block cache and settings that all RocksDB databases of a node share.
#[derive(Clone)]
pub struct Engine {
    root: PathBuf,
    cache: Cache,
    memtable_bytes: usize,
    /// The limit of the memtables of all databases together.
    memtables: Option<WriteBufferManager>,
    compression: DBCompressionType,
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
            cache: Cache::new_lru_cache(cache_bytes),
            memtable_bytes,
            memtables: None,
            compression,
        })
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

    /// Returns the replica id recorded in a group's directory, or `None` if none is recorded.
    pub fn replica_of(&self, group: GroupId) -> io::Result<Option<ReplicaId>> {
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
        replace_number(&dir.join(REPLICA), replica.0)
    }

    /// Opens the current generation of a group's database, or creates an empty one. Deletes all other
    /// generations.
    pub fn open(&self, group: GroupId) -> io::Result<GroupDb> {
        let dir = self.group_dir(group);
        fs::create_dir_all(&dir)?;
        let generation = match fs::read_to_string(dir.join(CURRENT)) {
            Ok(text) => text.trim().parse().map_err(|_| {
                io::Error::other(format!("{}: not a generation number", dir.join(CURRENT).display()))
            })?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                set_current(&dir, 1)?;
                1
            }
            Err(e) => return Err(e),
        };
        remove_other_generations(&dir, generation)?;
        self.open_generation(&dir, generation)
    }

    /// Opens the current generation of a group's database read-only. Works on a read-only file system, too.
    pub fn open_to_read(&self, group: GroupId) -> io::Result<GroupDb> {
        let dir = self.group_dir(group);
        let current = fs::read_to_string(dir.join(CURRENT))?;
        let generation: u64 = current.trim().parse().map_err(io::Error::other)?;
        let options = self.options().map_err(io::Error::other)?;
        let db = DB::open_for_read_only(&options, dir.join(generation.to_string()), false)
            .map_err(io::Error::other)?;
        Ok(GroupDb {
            db: Arc::new(db),
            read_options: Arc::default(),
            fitted_to: Arc::default(),
            dir,
            generation,
        })
    }

    fn group_dir(&self, group: GroupId) -> PathBuf {
        self.root.join(group.to_string())
    }

    fn retired_dir(&self, group: GroupId) -> PathBuf {
        self.root.join(format!("{group}{RETIRED}"))
    }

    fn open_generation(&self, dir: &Path, generation: u64) -> io::Result<GroupDb> {
        let path = dir.join(generation.to_string());
        let options = self.options().map_err(io::Error::other)?;
        let db = DB::open(&options, &path).map_err(io::Error::other)?;
        Ok(GroupDb {
            db: Arc::new(db),
            read_options: Arc::default(),
            fitted_to: Arc::default(),
            dir: dir.to_owned(),
            generation,
        })
    }

    fn options(&self) -> Result<rocksdb::Options, rocksdb::Error> {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        table.set_block_size(8 << 10);
        table.set_bloom_filter(10.0, false);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        // In partitions, only the used parts of a file's filter and index take room in the cache.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_format_version(5);
        // The node flushes explicitly when it needs durability. Dropping a database keeps no more data than a
        // crash would.
        let mut options =
            rocksdb::Options::default().get_options_from_string("avoid_flush_during_shutdown=true")?;
        options.create_if_missing(true);
        options.set_block_based_table_factory(&table);
        options.set_write_buffer_size(self.memtable_bytes);
        options.set_max_write_buffer_number(MEMTABLES as i32);
        self.memtables.iter().for_each(|limit| options.set_write_buffer_manager(limit));
        // There is one writer and its batches are sorted, so each memtable insert can start where the last
        // one ended.
        options.set_allow_concurrent_memtable_write(false);
        // A Bloom filter lets lookups skip memtables that do not contain the key.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.02);
        options.set_compression_type(self.compression);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_max_background_jobs(background_jobs());
        options.set_max_open_files(512);
        options.set_keep_log_file_num(2);
        options.set_max_log_file_size(4 << 20);
        options.set_stats_dump_period_sec(0);
        options.set_avoid_unnecessary_blocking_io(true);
        Ok(options)
    }
}

/// Returns the number of flushes and compactions that RocksDB may run at once: one per core, and at least
/// two.
///
/// All databases of a process share one thread pool, sized by the largest request. Each database uses one
/// thread for compactions, and more only when it falls behind, so groups compact in parallel if there are
/// enough cores.
fn background_jobs() -> i32 {
    const JOBS_MIN: i32 = 2;
    let cores = thread::available_parallelism().map_or(1, |cores| cores.get());
    i32::try_from(cores).unwrap_or(i32::MAX).max(JOBS_MIN)
}

/// The RocksDB database of one group.
#[derive(Clone)]
pub struct GroupDb {
    db: Arc<DB>,
    /// The read options shared by all lookups, because creating new ones allocates.
    read_options: Arc<ReadOptions>,
    /// The argument of the last [`fit_files_to`](Self::fit_files_to).
    fitted_to: Arc<parking_lot::Mutex<Option<u64>>>,
    dir: PathBuf,
    generation: u64,
}

impl GroupDb {
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, rocksdb::Error> {
        Ok(self.db.get_pinned_opt(key, &self.read_options)?.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Looks up a key in the memtables and the block cache. Returns `None` if they cannot answer, or if the
    /// value is longer than `bytes_max`.
    pub fn get_cached(&self, key: &[u8], bytes_max: usize) -> Option<Option<Bytes>> {
        static WITHOUT_DISK: LazyLock<ReadOptions> = LazyLock::new(|| {
            let mut options = ReadOptions::default();
            options.set_read_tier(ReadTier::BlockCache);
            options
        });
        match self.db.get_pinned_opt(key, &WITHOUT_DISK).ok()? {
            Some(value) if value.len() > bytes_max => None,
            value => Some(value.map(|value| Bytes::copy_from_slice(&value))),
        }
    }

    /// Writes a batch to the memtable. The batch is durable after the next [`flush`](Self::flush).
    pub fn write(&self, batch: WriteBatch) -> Result<(), rocksdb::Error> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db.write_opt(batch, &options)
    }

    /// Returns the approximate number of bytes in memtables, which are not on disk yet.
    pub fn memtable_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.cur-size-all-mem-tables").ok().flatten().unwrap_or(0)
    }

    /// Returns the size in bytes of the files that hold the current data.
    pub fn file_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.live-sst-files-size").ok().flatten().unwrap_or(0)
    }

    /// Returns the estimated bytes that compactions must still rewrite.
    pub fn compaction_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.estimate-pending-compaction-bytes").ok().flatten().unwrap_or(0)
    }

    /// Keeps files and levels small beside data of `bytes`, so that no compaction rewrites most of it at once and
    /// thereby doubles it on the disk. `None` restores RocksDB's sizes.
    pub fn fit_files_to(&self, bytes: Option<u64>) -> Result<(), EngineError> {
        let mut fitted_to = self.fitted_to.lock();
        if *fitted_to != bytes {
            let file_bytes = (bytes.unwrap_or(u64::MAX) / 32).clamp(1 << 19, 64 << 20);
            // This limit also keeps a flushed file, which spans all keys, from moving down a level uncut.
            let compaction_bytes = (bytes.unwrap_or(u64::MAX) / 4).clamp(4 << 20, 1600 << 20);
            self.db.set_options(&[
                ("target_file_size_base", &file_bytes.to_string()),
                ("max_bytes_for_level_base", &(4 * file_bytes).to_string()),
                ("max_compaction_bytes", &compaction_bytes.to_string()),
            ])?;
            *fitted_to = bytes;
        }
        Ok(())
    }

    pub fn is_fitted_to(&self, bytes: Option<u64>) -> bool {
        *self.fitted_to.lock() == bytes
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
        Reader::of(&self.db)
    }

    /// Creates a RocksDB checkpoint (hard links) of the data written so far.
    pub fn checkpoint(&self, engine: &Engine, name: &str) -> io::Result<Checkpoint> {
        Checkpoint::create(
            &self.db,
            &engine.options().map_err(io::Error::other)?,
            self.dir.join(format!("snapshot-{name}")),
        )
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
