//! Divides `block_cache_bytes` between the cache of records and RocksDB's cache of blocks (ADR 71).
//!
//! The blocks include the indexes and filters of the files. Once those no longer fit, a lookup reads the disk several times.

use std::time::Duration;

use daemon::{memory, periodic::next_tick};

use super::Replicas;
use crate::{group::ReplicaConfig, options::Options};

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of equal parts into which the memory is divided, and the fewest and most that the blocks get.
const PARTS: usize = 20;
const BLOCK_PARTS_MIN: usize = 8;
const BLOCK_PARTS_MAX: usize = 17;

/// The sizes of the two caches in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    pub blocks: usize,
    pub records: usize,
    /// True if the filters and indexes take at most half of the blocks, which is the part that RocksDB keeps for them.
    pub has_room_for_filters: bool,
}

impl Sizes {
    /// Returns the sizes for a node whose filters and indexes take `filter_bytes`.
    pub fn of(options: &Options, filter_bytes: u64) -> Self {
        Self::divide(
            options.block_cache_bytes.unwrap_or(memory::Budget::of_process().block_cache),
            filter_bytes,
        )
    }

    fn divide(bytes: usize, filter_bytes: u64) -> Self {
        let wanted = usize::try_from(filter_bytes.saturating_mul(2)).unwrap_or(usize::MAX);
        let part = bytes / PARTS;
        let blocks = part * wanted.div_ceil(part.max(1)).clamp(BLOCK_PARTS_MIN, BLOCK_PARTS_MAX);
        Self { blocks, records: bytes - blocks, has_room_for_filters: wanted <= blocks }
    }
}

/// Resizes the caches as the files grow and shrink. Never returns.
pub async fn follow_files(config: ReplicaConfig, replicas: Replicas) {
    let mut current = Sizes::of(&config.options, 0);
    loop {
        next_tick(INTERVAL).await;
        let sizes =
            Sizes::of(&config.options, replicas.all().iter().map(|replica| replica.filter_bytes()).sum());
        if std::mem::replace(&mut current, sizes) != sizes {
            // Evicting from a large cache takes too long for the thread that serves clients.
            let engine = config.engine.clone();
            let records = config.records.clone();
            let resize = move || {
                records.resize(sizes.records);
                engine.resize_cache(sizes.blocks);
                engine.set_room_for_filters(sizes.has_room_for_filters);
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
        let divided = [0, 200, 290, 425, 426, u64::MAX].map(|filter_bytes| Sizes::divide(1000, filter_bytes));
        assert_eq!(divided.map(|sizes| sizes.blocks), [400, 400, 600, 850, 850, 850]);
        assert_eq!(divided.map(|sizes| sizes.has_room_for_filters), [true, true, true, true, false, false]);
        assert!(divided.iter().all(|sizes| sizes.blocks + sizes.records == 1000));
        assert_eq!(Sizes::divide(0, 1 << 30), Sizes { blocks: 0, records: 0, has_room_for_filters: false });
    }
}
