//! Encodes, searches and splits one page of a tree.

use crate::kv::StoreError;
use crate::varint;

/// The size in bytes above which an inner page is split.
pub const BYTES_MAX: usize = if cfg!(test) { 96 } else { 2 << 10 };
/// The size in bytes above which a leaf is split.
pub const LEAF_BYTES_MAX: usize = BYTES_MAX / 2;
/// The size in bytes above which even a page with fewer than `ENTRIES_MIN` entries is split.
pub const LONG_BYTES_MAX: usize = 4 * BYTES_MAX;
const ENTRIES_MIN: usize = 8;
/// The bytes of a page's id, and of a count.
pub const NUMBER_BYTES: usize = 6;
pub const HEADER_BYTES: usize = 2;

/// The key of an entry. Most comparisons end at the number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key<'a> {
    pub number: u64,
    pub name: &'a [u8],
}

impl Key<'_> {
    /// Compares like `<`, which the compiler does not inline into the searches.
    #[inline(always)]
    fn is_below(self, other: Key<'_>) -> bool {
        self.number < other.number || self.number == other.number && self.name < other.name
    }

    /// Returns the shortest key that is above `below` and not above this one.
    pub(super) fn shortest_above(self, below: Key<'_>) -> Self {
        let common = || self.name.iter().zip(below.name).take_while(|(a, b)| a == b).count();
        let len = if self.number == below.number { common() + 1 } else { 0 };
        Self { name: &self.name[..len.min(self.name.len())], ..self }
    }
}

#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub key: Key<'a>,
    pub value: &'a [u8],
    /// The offsets of the entry in its page.
    pub start: usize,
    pub end: usize,
}

impl Entry<'_> {
    /// Returns the id of the page below this entry of an inner page.
    pub fn child(&self) -> u64 {
        decode_number(self.value)
    }

    /// Returns the number of leaf entries below this entry of an inner page.
    #[inline]
    pub fn count(&self) -> u64 {
        decode_number(&self.value[NUMBER_BYTES..])
    }
}

#[inline]
pub fn decode_number(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |&[a, b, c, d, e, f]| u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
}

pub fn encode_number(number: u64) -> [u8; NUMBER_BYTES] {
    let [_, _, low @ ..] = number.to_be_bytes();
    low
}

pub fn corrupt() -> StoreError {
    StoreError::Corrupt("page of a sorted set")
}

pub fn inner_header(level: u8) -> [u8; HEADER_BYTES] {
    [level, 2 * NUMBER_BYTES as u8]
}

/// Returns the distance of a page from the leaves.
pub fn level(page: &[u8]) -> u8 {
    page[0]
}

/// Returns the entry at the offset `start`, or `None` at the end of the page.
#[inline(always)]
pub fn entry_at(page: &[u8], start: usize) -> Option<Entry<'_>> {
    let (number, mut rest) = page.get(start..)?.split_first_chunk()?;
    let len = varint::take(&mut rest)? as usize;
    let (name, rest) = rest.split_at_checked(len)?;
    let (value, rest) = rest.split_at_checked(page[1].into())?;
    Some(Entry {
        key: Key { number: u64::from_be_bytes(*number), name },
        value,
        start,
        end: page.len() - rest.len(),
    })
}

#[inline]
pub fn entries_from(page: &[u8], mut start: usize) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || entry_at(page, start).inspect(|entry| start = entry.end))
}

#[inline]
pub fn entries(page: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    entries_from(page, HEADER_BYTES)
}

/// Returns the entry of an inner page, from the offset `start` on, whose child has the place of `key`.
#[inline]
pub fn child_for<'a>(page: &'a [u8], start: usize, key: Key<'_>) -> Result<Entry<'a>, StoreError> {
    let mut found = start;
    let mut end = entry_at(page, start).ok_or_else(corrupt)?.end;
    while let Some(next) = entry_at(page, end)
        && !key.is_below(next.key)
    {
        (found, end) = (next.start, next.end);
    }
    entry_at(page, found).ok_or_else(corrupt)
}

/// Returns the first entry of a leaf, from the offset `start` on, that is not below `key`.
#[inline]
pub fn seek<'a>(page: &'a [u8], mut start: usize, key: Key<'_>) -> Option<Entry<'a>> {
    while let Some(entry) = entry_at(page, start)
        && entry.key.is_below(key)
    {
        start = entry.end;
    }
    entry_at(page, start)
}

/// Returns the number of leaf entries in or below a page.
pub fn count(page: &[u8]) -> u64 {
    entries(page).map(|entry| if level(page) == 0 { 1 } else { entry.count() }).sum()
}

pub fn push(page: &mut Vec<u8>, key: Key<'_>, value: &[u8]) {
    page.extend_from_slice(&key.number.to_be_bytes());
    varint::put(page, key.name.len() as u64);
    page.extend_from_slice(key.name);
    page.extend_from_slice(value);
}

pub fn push_child(page: &mut Vec<u8>, key: Key<'_>, id: u64, count: u64) {
    push(page, key, [id, count].map(encode_number).as_flattened());
}

/// Returns the offset at which an overfull page is split, and the key that separates the halves.
pub fn middle(page: &[u8]) -> Option<(usize, Key<'_>)> {
    if page.len() <= if level(page) == 0 { LEAF_BYTES_MAX } else { BYTES_MAX } {
        return None;
    }
    // Each half of an inner page has two entries, or the tree would grow without end.
    let (all, least): (Vec<_>, _) = (entries(page).collect(), if level(page) == 0 { 1 } else { 2 });
    if all.len() < if page.len() > LONG_BYTES_MAX { 2 * least } else { ENTRIES_MIN } {
        return None;
    }
    let at = all.partition_point(|entry| entry.start < page.len() / 2).clamp(least, all.len() - least);
    let key = if level(page) == 0 { all[at].key.shortest_above(all[at - 1].key) } else { all[at].key };
    Some((all[at].start, key))
}

/// Returns a page with the entries of two neighbours, between which their parent has the key `separator`.
pub fn join(left: &[u8], separator: Key<'_>, right: &[u8]) -> Vec<u8> {
    let mut joined = left.to_vec();
    let mut rest = HEADER_BYTES;
    if let Some(first) = entries(right).next().filter(|_| level(right) > 0) {
        push(&mut joined, separator, first.value);
        rest = first.end;
    }
    joined.extend_from_slice(&right[rest..]);
    joined
}
