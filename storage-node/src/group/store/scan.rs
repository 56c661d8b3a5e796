//! Merges the in-memory layers and RocksDB into one ordered scan.

use datatypes::kv::Visit;
use smallvec::SmallVec;

use super::memory::{Layer, Point};
use crate::engine::{self, Direction, EngineError, Reader, StoredPairs};

/// The number of consecutive keys under a deleted range after which a scan seeks to the end of that range.
const HIDDEN_MAX: u64 = if cfg!(test) { 1 } else { 8 };

/// The keys `from <= key < to`, in the order of a scan.
#[derive(Debug, Clone, Copy)]
pub struct Span<'a> {
    pub direction: Direction,
    pub from: &'a [u8],
    pub to: &'a [u8],
}

impl<'a> Span<'a> {
    pub fn forward(from: &'a [u8], to: &'a [u8]) -> Self {
        Self { direction: Direction::Forward, from, to }
    }

    pub fn backward(from: &'a [u8], to: &'a [u8]) -> Self {
        Self { direction: Direction::Backward, from, to }
    }

    pub fn is_empty(&self) -> bool {
        self.from >= self.to
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.from <= key && key < self.to
    }

    /// Returns what the scan has left after the keys `from <= key < to`.
    pub fn after(self, (from, to): (&'a [u8], &'a [u8])) -> Self {
        match self.direction {
            Direction::Forward => Self { from: to.clamp(self.from, self.to), ..self },
            Direction::Backward => Self { to: from.clamp(self.from, self.to), ..self },
        }
    }
}

/// The in-memory layers that lie on top of RocksDB in a scan, newest first.
pub struct Layers<'a, T> {
    pub upper: &'a Layer<T>,
    pub lower: SmallVec<&'a Layer<()>, 3>,
}

impl<T: Copy> Layers<'_, T> {
    /// Visits the live keys of these layers and of RocksDB. Returns the number of deleted or overwritten records
    /// that it passed.
    pub fn scan(self, db: Reader<'_>, span: Span<'_>, visit: &mut Visit<'_>) -> Result<u64, EngineError> {
        let Self { upper, lower } = self;
        let open = |layer: usize, span| match layer {
            0 => LayerCursor::new(upper, span),
            _ => LayerCursor::new(lower[layer - 1], span),
        };
        let deleted_range = |layer: usize, key: &[u8]| match layer {
            0 => upper.cleared_around(key),
            _ => lower[layer - 1].cleared_around(key),
        };
        let mut layers: SmallVec<_, 4> = (0..=lower.len()).map(|layer| open(layer, span)).collect();
        let passed_before = engine::passed_deletions();
        let mut passed = 0;
        let mut hidden = 0;
        let mut stored = open_stored(db, span);
        loop {
            let in_memory = layers.iter().filter_map(|layer| layer.next.map(|(key, _)| &key[..]));
            let keys = in_memory.chain(stored.key());
            let next = if span.direction == Direction::Forward { keys.min() } else { keys.max() };
            let Some(key) = next else { break };
            // The newest layer that has the key, or a deleted range around it, decides.
            let decision = (0..layers.len()).find_map(|at| match layers[at].value_of(key) {
                Some(value) => Some((value, None)),
                None => deleted_range(at, key).map(|range| (None, Some((at, range)))),
            });
            let (value, range) = decision.unwrap_or_else(|| (stored.value(), None));
            hidden = if range.is_some() { hidden + 1 } else { 0 };
            passed += u64::from(value.is_none());
            if let Some((at, range)) = range.filter(|_| hidden >= HIDDEN_MAX) {
                let rest = span.after(range);
                (at + 1..layers.len()).for_each(|below| layers[below] = open(below, rest));
                stored.status()?;
                stored = open_stored(db, rest);
                continue;
            }
            if value.is_some_and(|value| visit(key, value).is_break()) {
                break;
            }
            let in_stored = stored.key() == Some(key);
            layers.iter_mut().for_each(|layer| layer.advance(key));
            match span.direction {
                Direction::Forward if in_stored => stored.next(),
                Direction::Backward if in_stored => stored.prev(),
                _ => {}
            }
        }
        // An iterator that failed looks like one that has ended, so check its status.
        stored.status()?;
        Ok(passed + engine::passed_deletions().saturating_sub(passed_before))
    }
}

fn open_stored<'a>(db: Reader<'a>, span: Span<'_>) -> StoredPairs<'a> {
    match span.direction {
        Direction::Forward => db.range(span.from, span.to),
        Direction::Backward => db.range_back(span.from, span.to),
    }
}

/// A cursor over the points of one in-memory layer.
struct LayerCursor<'a> {
    next: Option<Point<'a>>,
    rest: Box<dyn Iterator<Item = Point<'a>> + 'a>,
}

impl<'a> LayerCursor<'a> {
    fn new<T: Copy>(layer: &'a Layer<T>, span: Span<'a>) -> Self {
        let points = layer.scan(span.from, span.to);
        let mut rest: Box<dyn Iterator<Item = Point<'a>> + 'a> = match span.direction {
            Direction::Forward => Box::new(points),
            Direction::Backward => Box::new(points.rev()),
        };
        Self { next: rest.next(), rest }
    }

    /// Returns the layer's value for a key that the cursor has not passed: `Some(None)` if the layer deletes
    /// the key, `None` if it has no such point.
    fn value_of(&self, key: &[u8]) -> Option<Option<&'a [u8]>> {
        self.next.filter(|(next, _)| ***next == *key).map(|(_, value)| value)
    }

    fn advance(&mut self, key: &[u8]) {
        if self.value_of(key).is_some() {
            self.next = self.rest.next();
        }
    }
}
