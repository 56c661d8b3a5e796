//! Divides vectors into *pages* of near ones, and the centres of those pages likewise, up to one root.
//!
//! ```text
//! prefix 00                      → next-page:u64be  root:u64be  the number of pages of each level, as u64be
//! prefix 01 level:u8 page:u64be  → n × (id  code)
//! prefix 02 page:u64be           → the centre, rotated, as f32le
//! prefix 03 level:u8 id          → page:u64be
//! ```
//!
//! An id of level 0 is the caller's, and one of a higher level is the number of a page of the level below.
//!
//! Invariants: each id is in exactly one page, which its location names. The root is the only page of the highest level. The
//! centre of a page changes only together with its codes. No vector means no record.

mod candidates;
mod edit;
mod nearest;
mod search;
mod split;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;

pub use self::{
    edit::{Editor, Fetch},
    search::Search,
};
use super::{Metric, code, floats, product, rotation};
use crate::{Kv, KvMut, StoreError};

const CORRUPT: StoreError = StoreError::Corrupt("partition of vectors");
const HEADER: u8 = 0;
const PAGE: u8 = 1;
const CENTRE: u8 = 2;
const LOCATION: u8 = 3;

/// The bounds of a page's capacity, and the size that lowers it for long vectors.
const CAPACITY_MIN: usize = 32;
const CAPACITY_MAX: usize = if cfg!(test) { CAPACITY_MIN } else { 256 };
const PAGE_BYTES: usize = 64 << 10;
/// The largest magnitude of a number. Sums of the squares of larger ones could overflow.
const MAGNITUDE_MAX: f32 = 1e15;
/// The least magnitude of a vector whose differences from its neighbours have squares in single precision.
const MAGNITUDE_MIN: f32 = 1e-12;

/// The partitions whose store keys begin with one prefix.
#[derive(Debug, Clone)]
pub struct Partitions {
    pub prefix: Vec<u8>,
    pub dimensions: usize,
    pub metric: Metric,
    /// The length of each of the caller's ids.
    pub id_bytes: usize,
}

impl Partitions {
    /// Returns the ids in a record, which are none unless it is a page of level 0.
    pub fn ids_in<'a>(&self, stored: &[u8], value: &'a [u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let is_leaf = stored.strip_prefix(&self.prefix[..]).is_some_and(|rest| rest.starts_with(&[PAGE, 0]));
        self.shape(0).ids(if is_leaf { value } else { &[] })
    }

    /// Returns true if a vector of this [magnitude](super::magnitude) is too long or too short to be placed by its value.
    pub fn is_out_of_range(magnitude: f64) -> bool {
        magnitude > 0.0
            && magnitude.is_finite()
            && !(f64::from(MAGNITUDE_MIN)..=f64::from(MAGNITUDE_MAX)).contains(&magnitude)
    }

    fn key(&self, kind: &[u8], rest: &[u8]) -> Vec<u8> {
        [&self.prefix, kind, rest].concat()
    }

    fn shape(&self, level: u8) -> Shape {
        let id_bytes = if level == 0 { self.id_bytes } else { size_of::<u64>() };
        Shape { id_bytes, entry_bytes: id_bytes + code::bytes(rotation::padded(self.dimensions)) }
    }

    /// Returns a vector in the form that centres have. Unit vectors stand in for angles, and the zero vector for any with NaN
    /// or an infinity.
    fn prepare(&self, vector: &[f32]) -> Vec<f32> {
        let numbers = if vector.iter().all(|number| number.is_finite()) { vector } else { &[] };
        let mut vector = Vec::from_iter(numbers.iter().map(|it| it.clamp(-MAGNITUDE_MAX, MAGNITUDE_MAX)));
        vector.resize(self.dimensions, 0.0);
        if self.metric == Metric::Cosine {
            let scale = product(&vector, &vector).max(f32::MIN_POSITIVE).sqrt().recip();
            vector.iter_mut().for_each(|number| *number *= scale);
        }
        rotation::rotate(vector)
    }
}

/// The layout of the entries of one level.
#[derive(Clone, Copy)]
struct Shape {
    id_bytes: usize,
    entry_bytes: usize,
}

impl Shape {
    fn capacity(self) -> usize {
        (PAGE_BYTES / self.entry_bytes).clamp(CAPACITY_MIN, CAPACITY_MAX)
    }

    fn ids(self, entries: &[u8]) -> impl Iterator<Item = &[u8]> {
        entries.chunks_exact(self.entry_bytes).map(move |entry| &entry[..self.id_bytes])
    }

    fn codes(self, entries: &[u8]) -> impl ExactSizeIterator<Item = &[u8]> {
        entries.chunks_exact(self.entry_bytes).map(move |entry| &entry[self.id_bytes..])
    }
}

fn number(bytes: &[u8]) -> Result<u64, StoreError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| CORRUPT)
}

#[derive(Default)]
struct Header {
    next_page: u64,
    root: u64,
    /// The number of pages of each level.
    pages: Vec<u64>,
}

impl Header {
    fn is_top(&self, level: u8) -> bool {
        usize::from(level) + 1 >= self.pages.len()
    }
}

/// The writes of an edit: for each store key, the length of its stored value and its new value.
#[derive(Default)]
#[must_use = "call `save` to store the changes"]
pub struct Changes(BTreeMap<Vec<u8>, (Option<usize>, Option<Bytes>)>);

impl Changes {
    /// Stores the changes, and returns the bytes by which the records have grown.
    pub fn save(self, kv: &mut dyn KvMut) -> i64 {
        let mut grown = 0;
        for (key, (old, new)) in self.0.into_iter().filter(|(_, (old, new))| old.is_some() || new.is_some()) {
            let bytes = |length: Option<usize>| length.map_or(0, |length| (key.len() + length) as i64);
            grown += bytes(new.as_ref().map(Bytes::len)) - bytes(old);
            kv.note_length(&key, old);
            match new {
                Some(value) if old.is_some() => kv.amend(key.into(), value),
                Some(value) => kv.put(key.into(), value),
                None => kv.delete(key.into()),
            }
        }
        grown
    }
}

/// The records of the partitions, with the changes that are not stored yet.
struct Records<'a> {
    partitions: &'a Partitions,
    kv: &'a mut dyn Kv,
    changes: Changes,
    header: Header,
}

impl<'a> Records<'a> {
    fn open(partitions: &'a Partitions, kv: &'a mut dyn Kv) -> Result<Self, StoreError> {
        let stored = kv.get(&partitions.key(&[HEADER], &[]))?.unwrap_or_default();
        let header = match &Vec::from_iter(stored.as_chunks().0.iter().map(|it| u64::from_be_bytes(*it)))[..]
        {
            [] => Header::default(),
            [next_page, root, pages @ ..] if (1..64).contains(&pages.len()) => {
                Header { next_page: *next_page, root: *root, pages: pages.to_vec() }
            }
            _ => return Err(CORRUPT),
        };
        Ok(Self { partitions, kv, changes: Changes::default(), header })
    }

    /// Returns a record that must exist.
    fn get(&mut self, kind: &[u8], rest: &[u8]) -> Result<Bytes, StoreError> {
        let key = self.partitions.key(kind, rest);
        match self.changes.0.get(&key) {
            Some((_, new)) => new.clone(),
            None => self.kv.get(&key)?,
        }
        .ok_or(CORRUPT)
    }

    /// Writes or deletes a record whose present value has the length `old`.
    fn set(&mut self, kind: &[u8], rest: &[u8], old: Option<usize>, new: Option<Bytes>) {
        self.changes.0.entry(self.partitions.key(kind, rest)).or_insert((old, None)).1 = new;
    }

    fn entries(&mut self, level: u8, page: u64) -> Result<Bytes, StoreError> {
        self.get(&[PAGE, level], &page.to_be_bytes())
    }

    fn centre(&mut self, page: u64) -> Result<Vec<f32>, StoreError> {
        let centre = Vec::from_iter(floats(&self.get(&[CENTRE], &page.to_be_bytes())?));
        if centre.len() == rotation::padded(self.partitions.dimensions) { Ok(centre) } else { Err(CORRUPT) }
    }
}
