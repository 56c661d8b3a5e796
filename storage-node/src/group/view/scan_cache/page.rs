//! One page of the scan cache: all live pairs of a range of keys, packed into one buffer.

use std::{cmp::Ordering, ops::Range};

use crate::group::store::memory::Key;

/// The longest value, in bytes, that a page holds. Longer ones are looked up when a scan reaches them.
const VALUE_BYTES_MAX: usize = if cfg!(test) { 8 } else { 1 << 10 };
/// The most pairs in a page.
pub const PAIRS_MAX: usize = if cfg!(test) { 4 } else { 128 };
/// The estimated memory, in bytes, of a page without pairs.
const EMPTY_BYTES: usize = 256;

/// The position of one pair in its page's buffer.
#[derive(Clone, Copy)]
struct Cell {
    at: usize,
    key_bytes: u32,
    /// The length of the value, unless the page does not hold it.
    value_bytes: Option<u16>,
}

impl Cell {
    fn key(self, buffer: &[u8]) -> &[u8] {
        &buffer[self.at..][..self.key_bytes as usize]
    }

    fn len(self) -> usize {
        self.key_bytes as usize + usize::from(self.value_bytes.unwrap_or(0))
    }
}

/// A key, and its value if the page holds it.
pub type Pair<'a> = (&'a [u8], Option<&'a [u8]>);

/// Returns the four bytes of a key that follow its first `shared` ones. A lower hint means a lower key.
fn hint(key: &[u8], shared: usize) -> u32 {
    let mut bytes = [0; 4];
    bytes.iter_mut().zip(&key[shared..]).for_each(|(to, from)| *to = *from);
    u32::from_be_bytes(bytes)
}

fn common_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the shortest key that is above `below` and not above `key`. Most such bounds need no allocation.
pub fn bound_between(below: &[u8], key: &[u8]) -> Key {
    Key::from(&key[..=common_len(below, key)])
}

/// Pairs in key order.
#[derive(Default)]
pub struct Pairs {
    cells: Vec<Cell>,
    /// The [hint] of each cell's key. A search compares these, which are adjacent in memory, and hardly any key.
    hints: Vec<u32>,
    buffer: Vec<u8>,
    /// The length of a prefix of all keys, with which the buffer begins too.
    shared: usize,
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
        self.buffer.capacity() + self.cells.capacity() * (size_of::<Cell>() + size_of::<u32>())
    }

    #[inline]
    pub fn get(&self, at: usize) -> Pair<'_> {
        let cell = self.cells[at];
        let (key, value) = self.buffer[cell.at..cell.at + cell.len()].split_at(cell.key_bytes as usize);
        (key, cell.value_bytes.map(|_| value))
    }

    /// Returns the position of `key`, or else the position at which it would be inserted.
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        match key[..self.shared.min(key.len())].cmp(&self.buffer[..self.shared]) {
            Ordering::Less => return Err(0),
            Ordering::Greater => return Err(self.len()),
            Ordering::Equal => {}
        }
        let own = hint(key, self.shared);
        // Counting reads all hints at once, where a binary search would wait for one cache line after another.
        let first = self.hints.iter().map(|&hint| u32::from(hint < own)).sum::<u32>() as usize;
        let ties = self.hints[first..].iter().take_while(|&&hint| hint == own).count();
        let found = self.cells[first..first + ties].binary_search_by(|cell| cell.key(&self.buffer).cmp(key));
        found.map(|at| first + at).map_err(|at| first + at)
    }

    /// Returns the number of keys before `key`.
    pub fn before(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|at| at)
    }

    /// Adds a pair at the end. The caller keeps the order, or [reverses](Self::reverse) it later.
    pub fn push(&mut self, pair: Pair<'_>) {
        self.insert(self.len(), pair);
    }

    pub fn reverse(&mut self) {
        self.cells.reverse();
        self.hints.reverse();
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
        self.insert(at, pair);
    }

    pub fn remove(&mut self, positions: Range<usize>) {
        self.hints.drain(positions.clone());
        self.unused += self.cells.drain(positions).map(Cell::len).sum::<usize>();
        if self.unused > self.buffer.len() / 2 {
            *self = self.copy(0..self.len());
        }
    }

    /// Returns the shortest bound at which a page can begin with the pair at `at`, which is not the first.
    pub fn bound_at(&self, at: usize) -> Key {
        bound_between(self.get(at - 1).0, self.get(at).0)
    }

    /// Returns a copy of some pairs that takes no spare memory.
    pub fn copy(&self, positions: Range<usize>) -> Self {
        let bytes = self.cells[positions.clone()].iter().map(|cell| cell.len()).sum();
        let cells = Vec::with_capacity(positions.len());
        let buffer = Vec::with_capacity(bytes);
        let mut copy = Self { cells, buffer, hints: Vec::with_capacity(positions.len()), ..Self::default() };
        positions.for_each(|at| copy.push(self.get(at)));
        copy
    }

    fn insert(&mut self, position: usize, (key, value): Pair<'_>) {
        if self.is_empty() {
            self.buffer.clear();
            (self.shared, self.unused) = (key.len(), 0);
        } else if !key.starts_with(&self.buffer[..self.shared]) {
            self.shared = common_len(key, &self.buffer[..self.shared]);
            let keys = self.cells.iter().map(|cell| cell.key(&self.buffer));
            self.hints.iter_mut().zip(keys).for_each(|(to, key)| *to = hint(key, self.shared));
        }
        // The values of head records change too often, and scans of keys are too long, to be worth holding.
        let is_held =
            |value: &&[u8]| value.len() <= VALUE_BYTES_MAX && datatypes::key::parse_head(key).is_none();
        let at = self.buffer.len();
        let value = value.filter(is_held);
        self.buffer.extend_from_slice(key);
        self.buffer.extend_from_slice(value.unwrap_or_default());
        let key_bytes = key.len() as u32;
        let value_bytes = value.map(|value| value.len() as u16);
        self.cells.insert(position, Cell { at, key_bytes, value_bytes });
        self.hints.insert(position, hint(key, self.shared));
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
