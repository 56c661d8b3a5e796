//! One page of the scan cache: all live pairs of a range of keys, packed into one buffer.

use std::ops::Range;

use crate::group::store::memory::Key;

/// The longest value, in bytes, that a page holds. Longer ones are looked up when a scan reaches them.
const VALUE_BYTES_MAX: usize = if cfg!(test) { 8 } else { 1 << 10 };
/// The most pairs in a page.
pub const PAIRS_MAX: usize = if cfg!(test) { 4 } else { 128 };
/// The estimated memory, in bytes, of a page without pairs.
const EMPTY_BYTES: usize = 192;

/// The position of one pair in its page's buffer.
#[derive(Clone, Copy)]
struct Cell {
    at: usize,
    key_bytes: u32,
    /// The length of the value, unless the page does not hold it.
    value_bytes: Option<u16>,
}

impl Cell {
    fn len(self) -> usize {
        self.key_bytes as usize + usize::from(self.value_bytes.unwrap_or(0))
    }
}

/// A key, and its value if the page holds it.
pub type Pair<'a> = (&'a [u8], Option<&'a [u8]>);

/// Pairs in key order.
#[derive(Default)]
pub struct Pairs {
    cells: Vec<Cell>,
    buffer: Vec<u8>,
    /// The bytes of the buffer that no cell uses.
    unused: usize,
}

impl Pairs {
    pub fn len(&self) -> usize {
        self.cells.len()
    }

    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// Returns the estimated memory in bytes.
    pub fn bytes(&self) -> usize {
        self.buffer.capacity() + self.cells.capacity() * size_of::<Cell>()
    }

    #[inline]
    pub fn get(&self, at: usize) -> Pair<'_> {
        let cell = self.cells[at];
        let (key, value) = self.buffer[cell.at..cell.at + cell.len()].split_at(cell.key_bytes as usize);
        (key, cell.value_bytes.map(|_| value))
    }

    /// Returns the position of `key`, or else the position at which it would be inserted.
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.cells.binary_search_by(|cell| self.buffer[cell.at..][..cell.key_bytes as usize].cmp(key))
    }

    /// Returns the number of keys before `key`.
    pub fn before(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|at| at)
    }

    /// Adds a pair at the end. The caller keeps the order, or [reverses](Self::reverse) it later.
    pub fn push(&mut self, pair: Pair<'_>) {
        let cell = self.store(pair);
        self.cells.push(cell);
    }

    pub fn reverse(&mut self) {
        self.cells.reverse();
    }

    pub fn set(&mut self, pair: Pair<'_>) {
        let found = self.search(pair.0);
        if let (Ok(at), Some(value)) = (found, pair.1)
            && let Cell { at, key_bytes, value_bytes: Some(bytes) } = self.cells[at]
            && usize::from(bytes) == value.len()
        {
            return self.buffer[at + key_bytes as usize..][..value.len()].copy_from_slice(value);
        }
        let at = found.inspect(|&at| self.remove(at..at + 1)).unwrap_or_else(|at| at);
        let cell = self.store(pair);
        self.cells.insert(at, cell);
    }

    pub fn remove(&mut self, positions: Range<usize>) {
        self.unused += self.cells.drain(positions).map(Cell::len).sum::<usize>();
        if self.unused > self.buffer.len() / 2 {
            *self = self.copy(0..self.len());
        }
    }

    /// Returns a copy of some pairs that takes no spare memory.
    pub fn copy(&self, positions: Range<usize>) -> Self {
        let bytes = self.cells[positions.clone()].iter().map(|cell| cell.len()).sum();
        let (cells, buffer) = (Vec::with_capacity(positions.len()), Vec::with_capacity(bytes));
        let mut copy = Self { cells, buffer, unused: 0 };
        positions.for_each(|at| copy.push(self.get(at)));
        copy
    }

    fn store(&mut self, (key, value): Pair<'_>) -> Cell {
        // The values of head records change too often, and scans of keys are too long, to be worth holding.
        let is_held =
            |value: &&[u8]| value.len() <= VALUE_BYTES_MAX && datatypes::key::parse_head(key).is_none();
        let (at, value) = (self.buffer.len(), value.filter(is_held));
        self.buffer.extend_from_slice(key);
        self.buffer.extend_from_slice(value.unwrap_or_default());
        Cell { at, key_bytes: key.len() as u32, value_bytes: value.map(|value| value.len() as u16) }
    }
}

/// The pairs from the page's key in the cache up to `end`.
pub struct Page {
    pub end: Key,
    pub pairs: Pairs,
    /// True if a scan has read the page since it was last split or considered for eviction.
    pub is_used: bool,
}

impl Page {
    pub fn new(end: Key, pairs: Pairs) -> Self {
        Self { end, pairs, is_used: false }
    }

    /// Returns the estimated memory in bytes, with that of the page's first key.
    pub fn bytes(&self, start: &[u8]) -> usize {
        EMPTY_BYTES + start.len() + self.end.len() + self.pairs.bytes()
    }
}
