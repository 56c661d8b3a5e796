//! Stores arrays: strings at any of 2^64 - 1 indices, of which only those in use take space.
//!
//! ```text
//! head record   payload := id:u64be  count:u64be  len:u64be  next:u64be        always large
//! part          … id:u64be  index:u64be  →  the element
//! ```
//!
//! An array has at least one element. `len` is its highest index plus one, and `next` the index at which ARINSERT
//! and ARRING continue. Reading or writing an element costs the same whatever the size of the array.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;

use crate::key::{self, PART_PREFIX};
use crate::keyspace::{Entry, Keyspace};
use crate::kv::{Kv, StoreError};
use crate::record::{Record, Type, corrupt};

/// The highest index of an element.
pub const INDEX_MAX: u64 = u64::MAX - 1;
/// The most elements that are deleted one by one. More take a range delete, which slows down nearby reads.
const SINGLY_MAX: usize = 16;

/// The callback of a walk over an array, called with the index and the value of each element.
pub type VisitElement<'a> = dyn FnMut(u64, &[u8]) -> ControlFlow<()> + 'a;

/// A handle to an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Array {
    prefix: [u8; PART_PREFIX],
    /// The number of elements.
    pub count: u64,
    /// The highest index in use plus one.
    pub len: u64,
    /// The index after the last inserted element, or 0 if there was none.
    pub next: u64,
}

/// An entire array in memory, as RESTORE decodes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArrayValue {
    pub next: u64,
    /// The elements, at least one, with indices up to [`INDEX_MAX`].
    pub elements: Vec<(u64, Bytes)>,
}

impl Array {
    /// Opens the array in `record`, which is stored at `key` in database `db`.
    pub fn of(record: &Record, db: u8, key: &[u8]) -> Result<Self, StoreError> {
        Self::under(record, &key::head_buf(db, key))
    }

    pub(crate) fn under(record: &Record, head: &[u8]) -> Result<Self, StoreError> {
        let (Some(parts), (&[_, count, len, next], [])) = (record.parts(head), record.payload.as_chunks())
        else {
            return Err(corrupt());
        };
        let [count, len, next] = [count, len, next].map(u64::from_be_bytes);
        Ok(Self { prefix: parts.from, count, len, next })
    }

    pub fn get(&self, kv: &mut dyn Kv, index: u64) -> Result<Option<Bytes>, StoreError> {
        if index < self.len { kv.get(&self.key(index)) } else { Ok(None) }
    }

    /// Visits the elements from index `start` to `end`, backwards if `start` is the greater one.
    pub fn each(
        &self,
        kv: &mut dyn Kv,
        start: u64,
        end: u64,
        visit: &mut VisitElement<'_>,
    ) -> Result<(), StoreError> {
        let low = start.min(end);
        let high = start.max(end).saturating_add(1).min(self.len);
        let visit = &mut |stored: &[u8], value: &[u8]| {
            visit(stored.last_chunk().map_or(0, |index| u64::from_be_bytes(*index)), value)
        };
        match start <= end {
            _ if low >= high => Ok(()),
            true => kv.scan(&self.key(low), &self.key(high), visit),
            false => kv.scan_back(&self.key(low), &self.key(high), visit),
        }
    }

    /// Returns the first index in use on the way from `start` to `end`.
    pub fn first(&self, kv: &mut dyn Kv, start: u64, end: u64) -> Result<Option<u64>, StoreError> {
        let mut found = None;
        self.each(kv, start, end, &mut |index, _| {
            found = Some(index);
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn key(&self, index: u64) -> [u8; PART_PREFIX + 8] {
        let mut key = [0; PART_PREFIX + 8];
        key[..PART_PREFIX].copy_from_slice(&self.prefix);
        key[PART_PREFIX..].copy_from_slice(&index.to_be_bytes());
        key
    }

    fn owned_key(&self, index: u64) -> Bytes {
        Bytes::copy_from_slice(&self.key(index))
    }
}

/// An open edit of an array. Elements are written immediately, and the head record by [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct ArrayEdit<'a, 'kv> {
    keyspace: &'a mut Keyspace<'kv>,
    entry: Entry,
    expiry_ms: Option<u64>,
    array: Array,
}

impl<'kv> Keyspace<'kv> {
    /// Opens the array at the entry's key for editing, or an empty one if the key is missing. The caller must have
    /// checked the type.
    pub fn edit_array(&mut self, entry: Entry) -> Result<ArrayEdit<'_, 'kv>, StoreError> {
        let Some(record) = entry.live() else { return self.create_array(entry, None) };
        let array = Array::under(record, entry.head())?;
        let expiry_ms = record.expiry_ms;
        Ok(ArrayEdit { keyspace: self, entry, expiry_ms, array })
    }

    /// Starts an empty array that replaces the value at the entry's key when it is saved.
    pub fn create_array(
        &mut self,
        entry: Entry,
        expiry_ms: Option<u64>,
    ) -> Result<ArrayEdit<'_, 'kv>, StoreError> {
        let array = self.empty_array(&entry)?;
        Ok(ArrayEdit { keyspace: self, entry, expiry_ms, array })
    }

    fn empty_array(&mut self, entry: &Entry) -> Result<Array, StoreError> {
        Ok(Array { prefix: key::parts(entry.head(), self.fresh_id(entry)?).from, count: 0, len: 0, next: 0 })
    }
}

impl ArrayEdit<'_, '_> {
    pub fn array(&self) -> &Array {
        &self.array
    }

    pub fn set_next(&mut self, next: u64) {
        self.array.next = next;
    }

    pub fn get(&mut self, index: u64) -> Result<Option<Bytes>, StoreError> {
        self.array.get(self.keyspace.kv, index)
    }

    /// Stores an element at an index up to [`INDEX_MAX`]. Returns true if the index was not in use.
    pub fn set(&mut self, index: u64, value: Bytes) -> Result<bool, StoreError> {
        let is_new = self.get(index)?.is_none();
        self.keyspace.kv.put(self.array.owned_key(index), value);
        self.array.count += u64::from(is_new);
        self.array.len = self.array.len.max(index + 1);
        Ok(is_new)
    }

    /// Deletes the elements at these indices, and returns their number.
    pub fn remove(&mut self, indices: RangeInclusive<u64>) -> Result<u64, StoreError> {
        let low = *indices.start();
        let high = *indices.end();
        let array = self.array;
        let mut count = 0;
        let mut first = Vec::new();
        if low == high {
            first.extend(self.get(low)?.map(|_| low));
            count = first.len() as u64;
        } else if low == 0 && high >= array.len.saturating_sub(1) && array.count > SINGLY_MAX as u64 {
            count = array.count;
        } else {
            array.each(self.keyspace.kv, low, high, &mut |index, _| {
                first.extend((first.len() < SINGLY_MAX).then_some(index));
                count += 1;
                ControlFlow::Continue(())
            })?;
        }
        let kv = &mut *self.keyspace.kv;
        match count == first.len() as u64 {
            true => first.into_iter().for_each(|index| kv.delete(array.owned_key(index))),
            false => kv.delete_range(array.owned_key(low), array.owned_key(high + 1)),
        }
        self.array.count -= count;
        if self.array.count == 0 {
            self.array.len = 0;
        } else if indices.contains(&(array.len - 1)) {
            self.array.len = array.first(kv, low, 0)?.ok_or_else(corrupt)? + 1;
        }
        Ok(count)
    }

    /// Starts again with no elements. The old ones are deleted when the array is saved.
    pub fn clear(&mut self) -> Result<(), StoreError> {
        self.array = self.keyspace.empty_array(&self.entry)?;
        Ok(())
    }

    /// Writes the head record, or deletes the key if the array has no element left.
    pub fn save(self) {
        let Array { prefix, count, len, next } = self.array;
        if count == 0 {
            return self.keyspace.remove_head(self.entry);
        }
        let numbers = [count, len, next].map(u64::to_be_bytes);
        let payload = Bytes::from([&prefix[PART_PREFIX - 8..], numbers.as_flattened()].concat());
        let record =
            Record { kind: Type::Array, large: true, expiry_ms: self.expiry_ms, ..Record::string(payload) };
        self.keyspace.put_unless_same(self.entry, &record);
    }
}
