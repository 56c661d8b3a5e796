//! The options of RocksDB, which follow the memory of the node (ADR 99).

use std::{sync::atomic::Ordering::Relaxed, thread};

use rocksdb::{BlockBasedOptions, Cache, LruCacheOptions, Options};

use super::{Engine, EngineError, GroupDb};

/// The most memtables of one database.
pub(super) const MEMTABLES: usize = 3;
/// The smallest shard of the block cache, in bytes. It has room for the whole filters of several files.
const SHARD_BYTES_MIN: usize = 8 << 20;
const SHARD_BITS_MAX: u32 = 6;
/// The size of a memtable, in bytes, below which more flushed files are compacted at once.
const SMALL_MEMTABLE_BYTES: usize = 16 << 20;

/// The layout of the filter and the index of a new file. Files of both layouts are always read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filters {
    /// A lookup takes one step, but must read the file's whole filter if that is not cached.
    Whole,
    /// The filters and indexes are in parts, of which only the used ones take room in the cache.
    Partitioned,
}

/// The sizes on which the options of an open database depend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fit {
    /// The group's share of `maxmemory`.
    pub bytes_max: Option<u64>,
    pub filters: Filters,
}

pub(super) fn block_cache(bytes: usize) -> Cache {
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes);
    options.set_num_shard_bits((bytes / SHARD_BYTES_MIN).max(1).ilog2().min(SHARD_BITS_MAX).cast_signed());
    Cache::new_lru_cache_opts(&options)
}

/// Returns the options that can change while a database is open, by their names.
fn changeable(memtable_bytes: usize, Fit { bytes_max, filters }: Fit) -> [(&'static str, String); 5] {
    // Files and levels are small beside bounded data, so that no compaction doubles it on the disk.
    let file_bytes = (bytes_max.unwrap_or(u64::MAX) / 32).clamp(1 << 19, 64 << 20);
    // This limit also keeps a flushed file, which spans all keys, from moving down a level uncut.
    let compaction_bytes = (bytes_max.unwrap_or(u64::MAX) / 4).clamp(4 << 20, 1600 << 20);
    // Each compaction of flushed files rewrites the whole base level, which is therefore about as large as they are.
    let base_bytes = (memtable_bytes as u64).saturating_mul(8).max(32 << 20).min(4 * file_bytes);
    let flushed_files = if memtable_bytes < SMALL_MEMTABLE_BYTES && bytes_max.is_none() { 8 } else { 4 };
    let table = match filters {
        Filters::Whole => "{partition_filters=false;index_type=kBinarySearch}",
        Filters::Partitioned => "{partition_filters=true;index_type=kTwoLevelIndexSearch}",
    };
    [
        ("target_file_size_base", file_bytes.to_string()),
        ("max_compaction_bytes", compaction_bytes.to_string()),
        ("max_bytes_for_level_base", base_bytes.to_string()),
        ("level0_file_num_compaction_trigger", flushed_files.to_string()),
        ("block_based_table_factory", table.to_owned()),
    ]
}

impl Engine {
    /// Sets whether the filters and indexes of all groups fit into the block cache. Until then, they do not.
    pub fn set_room_for_filters(&self, has_room: bool) {
        self.has_room_for_filters.store(has_room, Relaxed);
    }

    pub(super) fn fit(&self, bytes_max: Option<u64>) -> Fit {
        let has_room = self.has_room_for_filters.load(Relaxed);
        Fit { bytes_max, filters: if has_room { Filters::Whole } else { Filters::Partitioned } }
    }

    /// Returns the options for files that are only read, or of which any number may be written at once.
    pub(super) fn bulk_options(&self) -> Result<Options, EngineError> {
        self.options(Fit { bytes_max: None, filters: Filters::Partitioned })
    }

    pub(super) fn options(&self, fit: Fit) -> Result<Options, EngineError> {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        table.set_block_size(4 << 10);
        table.set_bloom_filter(10.0, false);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        table.set_format_version(5);
        let mut options = Options::default();
        options.set_block_based_table_factory(&table);
        let named =
            changeable(self.memtable_bytes, fit).map(|(name, value)| format!("{name}={value};")).concat();
        // The node flushes explicitly when it needs durability. Dropping a database keeps no more data than a
        // crash would. The blocks of a file that a compaction has replaced leave the cache, or they would fill it.
        let mut options = options
            .get_options_from_string(named + "avoid_flush_during_shutdown=true;uncache_aggressiveness=300")?;
        options.create_if_missing(true);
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

impl GroupDb {
    /// Fits the files to come to the engine's memory, and to data of at most `bytes_max`.
    pub fn fit_to(&self, engine: &Engine, bytes_max: Option<u64>) -> Result<(), EngineError> {
        let mut fitted = self.fitted.lock();
        let fit = engine.fit(bytes_max);
        if *fitted != fit {
            let options = changeable(engine.memtable_bytes, fit);
            self.db.set_options(&options.each_ref().map(|(name, value)| (*name, value.as_str())))?;
            *fitted = fit;
        }
        Ok(())
    }

    pub fn is_fitted_to(&self, engine: &Engine, bytes_max: Option<u64>) -> bool {
        *self.fitted.lock() == engine.fit(bytes_max)
    }

    /// Returns the estimated bytes of the filters and indexes of all files.
    pub fn filter_bytes(&self) -> u64 {
        let keys = self.db.property_int_value("rocksdb.estimate-num-keys").ok().flatten().unwrap_or(0);
        // A filter has ten bits for each key, and an index some 30 bytes for each compressed block.
        keys / 8 * 10 + self.file_bytes() / 80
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
