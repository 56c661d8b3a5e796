//! Merges the in-memory layers and RocksDB into one ordered scan.

use bytes::Bytes;
use datatypes::kv::Visit;

use super::{
    memory::{Layer, Point, SortedIndex},
    range_cache::{RangeCache, StoredCursor},
};
use crate::engine::{self, EngineError, GroupDb};

/// The number of deleted keys that a scan must skip before it reports the empty range for caching.
const SKIPPED_MIN: u64 = if cfg!(test) { 1 } else { 64 };

/// The in-memory layers that lie on top of RocksDB in a scan, newest first.
pub struct Layers<'a, T> {
    pub upper: &'a Layer<T>,
    pub delta: &'a Layer<()>,
    pub frozen: &'a Layer<()>,
}

impl<T: Copy> Layers<'_, T> {
    /// Visits the keys in `from <= key < to` of these layers and of RocksDB. If a forward scan skipped many
    /// deleted keys before its first live key, returns the end of that empty range.
    pub fn scan(
        self,
        db: &GroupDb,
        cache: &RangeCache,
        direction: Direction,
        (from, to): (&[u8], &[u8]),
        visit: &mut Visit<'_>,
    ) -> Result<Option<Bytes>, EngineError> {
        let Self { upper, delta, frozen } = self;
        let (mut above, mut middle, mut below) = (upper.order(), delta.order(), frozen.order());
        let mut layers = [
            LayerCursor::new(upper, &mut above, direction, from, to),
            LayerCursor::new(delta, &mut middle, direction, from, to),
            LayerCursor::new(frozen, &mut below, direction, from, to),
        ];
        let cached = cache.covering(from, to);
        let skipped_before = engine::passed_deletions();
        let (mut skipped, mut found_live, mut deleted_until) = (0, false, None);
        let mut stored = StoredCursor::open(db, cached.as_deref(), direction, from, to);
        loop {
            let in_memory = layers.iter().filter_map(|layer| layer.next.map(|(key, _)| &key[..]));
            let keys = in_memory.chain(stored.key());
            let next = if direction == Direction::Forward { keys.min() } else { keys.max() };
            let Some(key) = next else { break };
            // The newest layer that contains the key determines its value.
            let decision = layers.iter().find_map(|layer| layer.lookup(key));
            let value = decision.unwrap_or_else(|| stored.value());
            if value.is_none() {
                skipped += 1;
            } else if !found_live {
                found_live = true;
                deleted_until = deleted_range_end(key, skipped, skipped_before);
            }
            if value.is_some_and(|value| visit(key, value).is_break()) {
                break;
            }
            let in_stored = stored.key() == Some(key);
            layers.iter_mut().for_each(|layer| layer.advance(key));
            if in_stored {
                stored.advance();
            }
        }
        if !found_live {
            deleted_until = deleted_range_end(to, skipped, skipped_before);
        }
        // An iterator that failed looks like one that has ended, so check its status.
        stored.status()?;
        Ok(deleted_until.filter(|_| direction == Direction::Forward))
    }
}

/// Returns a copy of `key` if the scan skipped many deleted keys to reach it: `skipped` in memory, plus the
/// growth of RocksDB's counter since `before`.
fn deleted_range_end(key: &[u8], skipped: u64, before: u64) -> Option<Bytes> {
    let skipped = skipped + engine::passed_deletions().saturating_sub(before);
    (skipped >= SKIPPED_MIN).then(|| Bytes::copy_from_slice(key))
}

type Clears<'a> = Box<dyn Fn(&[u8]) -> bool + 'a>;

/// The direction of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

/// A cursor over a key range of one in-memory layer.
struct LayerCursor<'a> {
    next: Option<Point<'a>>,
    rest: Box<dyn Iterator<Item = Point<'a>> + 'a>,
    clears: Clears<'a>,
}

impl<'a> LayerCursor<'a> {
    fn new<T: Copy>(
        layer: &'a Layer<T>,
        order: &'a mut SortedIndex,
        direction: Direction,
        from: &[u8],
        to: &[u8],
    ) -> Self {
        let points = layer.scan(order, from, to);
        let mut rest: Box<dyn Iterator<Item = Point<'a>> + 'a> = match direction {
            Direction::Forward => Box::new(points),
            Direction::Backward => Box::new(points.rev()),
        };
        Self { next: rest.next(), rest, clears: Box::new(|key| layer.clearing(key).is_some()) }
    }

    /// Returns the layer's value for a key that the cursor has not passed: `Some(None)` if the layer deletes
    /// the key, `None` if it does not contain it.
    fn lookup(&self, key: &[u8]) -> Option<Option<&'a [u8]>> {
        match self.next {
            Some((next, value)) if **next == *key => Some(value),
            _ => (self.clears)(key).then_some(None),
        }
    }

    fn advance(&mut self, key: &[u8]) {
        if self.next.is_some_and(|(next, _)| **next == *key) {
            self.next = self.rest.next();
        }
    }
}
