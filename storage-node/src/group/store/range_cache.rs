//! An in-memory cache of RocksDB key ranges that are scanned often. Creating and seeking an iterator costs
//! more than the rest of a short scan.
//!
//! Invariant: a cached range equals RocksDB's contents of that range. RocksDB changes only when a layer is
//! flushed, which clears the cache ([`RangeCache::clear`]). The in-memory layers apply on top of the cache as
//! they do on RocksDB.

use std::{
    collections::{BTreeMap, btree_map},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Direction, memory::Key};
use crate::engine::{EngineError, GroupDb, StoredPairs};

/// The number of scans between two flushes after which a range is cached.
const SCANS_MIN: u32 = 8;
/// The largest range, in bytes, that is cached.
const RANGE_BYTES_MAX: usize = 4 << 20;
/// The most bytes that all cached ranges of a group take.
const BYTES_MAX: usize = 16 << 20;
/// The most ranges whose scans are counted.
const RANGES_MAX: usize = 4096;
/// The estimated memory, in bytes, that a cached pair takes in addition to its key and value.
const PAIR_BYTES: usize = 96;

type Pairs = BTreeMap<Key, Bytes>;

/// The cache of a group's frequently scanned RocksDB ranges.
#[derive(Default)]
pub struct RangeCache(Mutex<State>);

/// The contents of the range cache.
#[derive(Default)]
struct State {
    /// The counted and cached ranges by their start keys. They do not overlap.
    ranges: BTreeMap<Key, Range>,
    bytes: usize,
}

/// A key range with the number of its scans, and its pairs once it is cached.
struct Range {
    to: Box<[u8]>,
    scans: u32,
    pairs: Option<Arc<Pairs>>,
}

impl RangeCache {
    /// Counts a scan of `from <= key < to`, and loads the range into the cache once it was scanned often
    /// enough.
    pub fn record_scan(&self, db: &GroupDb, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        let mut state = self.0.lock();
        let has_room = state.bytes + RANGE_BYTES_MAX <= BYTES_MAX;
        let counts_more = state.ranges.len() < RANGES_MAX;
        let Some(range) = state.ranges.get_mut(from) else {
            if counts_more {
                state.ranges.insert(from.into(), Range { to: to.into(), scans: 1, pairs: None });
            }
            return Ok(());
        };
        range.scans = range.scans.saturating_add(1);
        if range.scans == SCANS_MIN
            && has_room
            && let Some((pairs, bytes)) = load(db, from, to)?
        {
            range.pairs = Some(Arc::new(pairs));
            state.bytes += bytes;
        }
        Ok(())
    }

    /// Returns the cached pairs of a range that contains `from..to`, if there is one.
    pub fn covering(&self, from: &[u8], to: &[u8]) -> Option<Arc<Pairs>> {
        let state = self.0.lock();
        let (_, range) =
            state.ranges.range::<[u8], _>((Bound::Unbounded, Bound::Included(from))).next_back()?;
        range.pairs.clone().filter(|_| to <= &*range.to)
    }

    pub fn clear(&mut self) {
        *self.0.get_mut() = State::default();
    }
}

/// Reads a range from RocksDB. Returns its pairs and their size in bytes, or `None` if it is too large to
/// cache.
fn load(db: &GroupDb, from: &[u8], to: &[u8]) -> Result<Option<(Pairs, usize)>, EngineError> {
    let (mut pairs, mut bytes) = (Pairs::new(), 0);
    let mut stored = db.reader().range(from, to);
    while let Some((key, value)) = stored.item() {
        bytes += PAIR_BYTES + key.len() + value.len();
        if bytes > RANGE_BYTES_MAX {
            return Ok(None);
        }
        pairs.insert(Key::from(key), Bytes::copy_from_slice(value));
        stored.next();
    }
    stored.status()?;
    Ok(Some((pairs, bytes)))
}

/// A cursor over RocksDB's contents of a range, read from RocksDB or from the cache.
pub enum StoredCursor<'a> {
    Disk(StoredPairs<'a>, Direction),
    Memory {
        next: Option<(&'a Key, &'a Bytes)>,
        rest: btree_map::Range<'a, Key, Bytes>,
        direction: Direction,
    },
}

impl<'a> StoredCursor<'a> {
    /// Opens a cursor over `from..to`. It reads from `cached`, the cached pairs of an enclosing range, if
    /// given.
    pub fn open(
        db: &'a GroupDb,
        cached: Option<&'a Pairs>,
        direction: Direction,
        from: &[u8],
        to: &[u8],
    ) -> Self {
        let Some(pairs) = cached else {
            return match direction {
                Direction::Forward => Self::Disk(db.reader().range(from, to), direction),
                Direction::Backward => Self::Disk(db.reader().range_back(from, to), direction),
            };
        };
        let mut rest = pairs.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        Self::Memory { next: step(&mut rest, direction), rest, direction }
    }

    pub fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Disk(iterator, _) => iterator.key(),
            Self::Memory { next, .. } => next.map(|(key, _)| &key[..]),
        }
    }

    pub fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Disk(iterator, _) => iterator.value(),
            Self::Memory { next, .. } => next.map(|(_, value)| &value[..]),
        }
    }

    pub fn advance(&mut self) {
        match self {
            Self::Disk(iterator, Direction::Forward) => iterator.next(),
            Self::Disk(iterator, Direction::Backward) => iterator.prev(),
            Self::Memory { next, rest, direction } => *next = step(rest, *direction),
        }
    }

    pub fn status(&self) -> Result<(), EngineError> {
        match self {
            Self::Disk(iterator, _) => iterator.status(),
            Self::Memory { .. } => Ok(()),
        }
    }
}

fn step<'a>(
    rest: &mut btree_map::Range<'a, Key, Bytes>,
    direction: Direction,
) -> Option<(&'a Key, &'a Bytes)> {
    match direction {
        Direction::Forward => rest.next(),
        Direction::Backward => rest.next_back(),
    }
}
