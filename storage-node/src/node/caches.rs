//! Divides `block_cache_bytes` between the cache of records and RocksDB's cache of blocks (ADR 71).
//!
//! The blocks include the indexes and filters of the files. Once those no longer fit, a lookup reads the disk several times.

use std::time::Duration;

use daemon::{memory, periodic::next_tick};

use super::Replicas;
use crate::{group::ReplicaConfig, options::Options};

const INTERVAL: Duration = Duration::from_secs(1);
/// The bytes of files for each byte of cached blocks. Indexes and filters take 1 to 3 % of a file.
const FILE_BYTES_PER_BLOCK_BYTE: u64 = 25;
/// The number of equal parts into which the memory is divided, and the fewest and most that the blocks get.
const PARTS: usize = 20;
const BLOCK_PARTS_MIN: usize = 8;
const BLOCK_PARTS_MAX: usize = 17;

/// The sizes of the two caches in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    pub blocks: usize,
    pub records: usize,
}

impl Sizes {
    /// Returns the sizes for a node whose files take `file_bytes`.
    pub fn of(options: &Options, file_bytes: u64) -> Self {
        Self::divide(
            options.block_cache_bytes.unwrap_or(memory::Budget::of_process().block_cache),
            file_bytes,
        )
    }

    fn divide(bytes: usize, file_bytes: u64) -> Self {
        let wanted = usize::try_from(file_bytes / FILE_BYTES_PER_BLOCK_BYTE).unwrap_or(usize::MAX);
        let part = bytes / PARTS;
        let blocks = part * (wanted / part.max(1)).clamp(BLOCK_PARTS_MIN, BLOCK_PARTS_MAX);
        Self { blocks, records: bytes - blocks }
    }
}

/// Resizes the caches as the files grow and shrink. Never returns.
pub async fn follow_files(config: ReplicaConfig, replicas: Replicas) {
    let mut current = Sizes::of(&config.options, 0);
    loop {
        next_tick(INTERVAL).await;
        let sizes =
            Sizes::of(&config.options, replicas.all().iter().map(|replica| replica.file_bytes()).sum());
        if std::mem::replace(&mut current, sizes) != sizes {
            // Evicting from a large cache takes too long for the thread that serves clients.
            let (engine, records) = (config.engine.clone(), config.records.clone());
            let resize = move || {
                records.resize(sizes.records);
                engine.resize_cache(sizes.blocks);
            };
            _ = tokio::task::spawn_blocking(resize).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_blocks_get_more_of_the_cache_as_the_files_grow() {
        let divided = [0, 10_000, 15_000, 15_500, u64::MAX].map(|file_bytes| Sizes::divide(1000, file_bytes));
        assert_eq!(divided.map(|sizes| sizes.blocks), [400, 400, 600, 600, 850]);
        assert!(divided.iter().all(|sizes| sizes.blocks + sizes.records == 1000));
        assert_eq!(Sizes::divide(0, 1 << 30), Sizes { blocks: 0, records: 0 });
    }
}
