//! Edits a list and writes the result to the keyspace.

use bytes::Bytes;

use super::{End, List, ListLimit, VisitItem};
use crate::keyspace::{Entry, Keyspace};
use crate::kv::StoreError;
use crate::layout::Large;
use crate::record::{Record, Type};

/// An open edit of a list. The changes are complete only after [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct ListEdit<'a, 'kv> {
    keyspace: &'a mut Keyspace<'kv>,
    entry: Entry,
    expiry_ms: Option<u64>,
    limit: ListLimit,
    list: List,
    change: Change,
    /// The collection id that the list received if it became large during this edit.
    grown: Option<u64>,
}

/// The extent of the changes in a list edit, which decides what saving the edit must do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    /// The list is unchanged.
    None,
    /// The head record must be rewritten, and the list has not become smaller.
    Modified,
    /// An element was deleted or replaced, so a large list may now fit the small encoding.
    Reduced,
}

impl Change {
    /// Raises the state to at least `level` if `condition` is true.
    fn raise_if(&mut self, condition: bool, level: Self) {
        if condition {
            *self = level.max(*self);
        }
    }
}

impl<'a> Keyspace<'a> {
    /// Opens the list at the entry's key for editing, or a new one if the key is missing. The caller must
    /// have checked that an existing value is a list.
    pub fn edit_list(&mut self, entry: Entry, limit: ListLimit) -> Result<ListEdit<'_, 'a>, StoreError> {
        ListEdit::open(self, entry, limit)
    }

    /// Starts a new, empty list that replaces the value at the entry's key when it is saved.
    pub fn create_list(
        &mut self,
        entry: Entry,
        limit: ListLimit,
        expiry_ms: Option<u64>,
    ) -> ListEdit<'_, 'a> {
        ListEdit::create(self, entry, limit, expiry_ms)
    }
}

impl<'a, 'kv> ListEdit<'a, 'kv> {
    fn open(keyspace: &'a mut Keyspace<'kv>, entry: Entry, limit: ListLimit) -> Result<Self, StoreError> {
        let list = match entry.live() {
            None => List::default(),
            Some(record) => List::decode(record, entry.head())?,
        };
        let expiry_ms = entry.live().and_then(|record| record.expiry_ms);
        Ok(Self { keyspace, entry, expiry_ms, limit, list, change: Change::None, grown: None })
    }

    fn create(
        keyspace: &'a mut Keyspace<'kv>,
        entry: Entry,
        limit: ListLimit,
        expiry_ms: Option<u64>,
    ) -> Self {
        let list = List::default();
        Self { keyspace, entry, expiry_ms, limit, list, change: Change::None, grown: None }
    }

    pub fn len(&self) -> u64 {
        self.list.len()
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Visits the elements starting at index `from`, in the given direction; see [`List::each`].
    pub fn each(&mut self, from: u64, direction: End, visit: &mut VisitItem<'_>) -> Result<(), StoreError> {
        self.list.each(self.keyspace.kv, from, direction, visit)
    }

    /// Pushes `elements` onto one end of the list, one after the other.
    pub fn push(&mut self, end: End, elements: &[&[u8]]) -> Result<(), StoreError> {
        self.grow_for(elements)?;
        for element in elements {
            self.list.push(self.keyspace.kv, end, element)?;
            // The size estimate ignores the overhead of each entry, so many tiny elements can far exceed the
            // limit.
            if self.list.id().is_none() && self.limit.is_far_exceeded_by(self.list.bytes()) {
                self.convert_to_large()?;
            }
        }
        self.change.raise_if(!elements.is_empty(), Change::Modified);
        Ok(())
    }

    /// Appends `elements` to a newly created list.
    pub fn fill(&mut self, elements: &[Bytes]) -> Result<(), StoreError> {
        self.change.raise_if(!elements.is_empty(), Change::Modified);
        let mut filled = elements.iter();
        for element in filled.by_ref() {
            self.list.push(self.keyspace.kv, End::Back, element)?;
            if !self.limit.fits(self.list.bytes(), self.list.len()) {
                break;
            }
        }
        if !self.limit.fits(self.list.bytes(), self.list.len()) {
            self.convert_to_large()?;
        }
        for element in filled {
            self.list.push(self.keyspace.kv, End::Back, element)?;
        }
        Ok(())
    }

    /// Removes and returns the element at one end of the list.
    pub fn pop(&mut self, end: End) -> Result<Option<Bytes>, StoreError> {
        Ok(self.pop_many(end, 1)?.pop())
    }

    /// Removes and returns up to `count` elements from one end of the list, outermost first.
    pub fn pop_many(&mut self, end: End, count: u64) -> Result<Vec<Bytes>, StoreError> {
        let from = if end == End::Front { 0 } else { self.len().saturating_sub(1) };
        let taken = self.list.range(self.keyspace.kv, from, end, count)?;
        self.drop(end, taken.len() as u64)?;
        Ok(taken)
    }

    /// Deletes up to `count` elements from one end of the list without returning them.
    pub fn drop(&mut self, end: End, count: u64) -> Result<(), StoreError> {
        self.change.raise_if(count > 0, Change::Reduced);
        if count >= self.len() {
            // The list becomes empty. Saving it deletes all stored parts at once.
            self.list = List::default();
            return Ok(());
        }
        self.list.drop(self.keyspace.kv, end, count)
    }

    /// Replaces the element at `index`. Returns false if the index is out of range.
    pub fn set(&mut self, index: u64, element: &[u8]) -> Result<bool, StoreError> {
        if index >= self.len() {
            return Ok(false);
        }
        self.grow_for(&[element])?;
        self.list.set(self.keyspace.kv, index, element)?;
        self.change = Change::Reduced;
        Ok(true)
    }

    /// Inserts an element before the element at `index`, or at the back if `index` is past the end.
    pub fn insert(&mut self, index: u64, element: &[u8]) -> Result<(), StoreError> {
        self.grow_for(&[element])?;
        self.list.insert(self.keyspace.kv, index, element)?;
        self.change = self.change.max(Change::Modified);
        Ok(())
    }

    /// Deletes the elements at `indices`, which must be in ascending order.
    pub fn remove(&mut self, indices: &[u64]) -> Result<(), StoreError> {
        self.list.remove(self.keyspace.kv, indices)?;
        self.change.raise_if(!indices.is_empty(), Change::Reduced);
        Ok(())
    }

    /// Marks a non-empty list as changed without changing its elements, so that WATCH sees a modification.
    pub fn touch(&mut self) {
        self.change.raise_if(!self.is_empty(), Change::Modified);
    }

    /// Writes the head record if the list changed. Deletes the key if the list is empty.
    pub fn save(mut self) -> Result<(), StoreError> {
        if self.change == Change::None {
            return Ok(());
        }
        if self.change == Change::Reduced
            && self.list.id().is_some()
            && self.limit.fits_in_half(self.list.bytes(), self.len())
        {
            self.list.convert_to_small(self.keyspace.kv)?;
        }
        if let Some(id) = self.grown.filter(|_| self.list.id().is_none()) {
            Large::drop_id(self.keyspace.kv, self.entry.head(), id);
        }
        if self.is_empty() {
            self.keyspace.remove(self.entry);
            return Ok(());
        }
        self.list.save(self.keyspace.kv);
        let large = self.list.id().is_some();
        let string = Record::string(self.list.payload());
        let record = Record { kind: Type::List, expiry_ms: self.expiry_ms, large, ..string };
        self.keyspace.put(self.entry, &record);
        Ok(())
    }

    /// Converts the list to a large one if adding `elements` would exceed the limit. Like Redis, counts only
    /// the bytes of the new elements, because their encoded size is not known yet.
    fn grow_for(&mut self, elements: &[&[u8]]) -> Result<(), StoreError> {
        let bytes: u64 = elements.iter().map(|element| element.len() as u64).sum();
        let fits = self.limit.fits(self.list.bytes() + bytes, self.len() + elements.len() as u64);
        if fits { Ok(()) } else { self.convert_to_large() }
    }

    fn convert_to_large(&mut self) -> Result<(), StoreError> {
        if self.list.id().is_some() {
            return Ok(());
        }
        let id = self.keyspace.fresh_id(&self.entry)?;
        self.change = self.change.max(Change::Modified);
        self.grown = Some(id);
        self.list.convert_to_large(self.keyspace.kv, self.entry.head(), id)
    }
}
