//! Adds, changes and removes the elements of a vector set.

use bytes::Bytes;

use super::{ELEMENTS, Member, NAMES, Shape, VectorSet};
use crate::{Entry, Keyspace, Kv, Record, StoreError, Type, key, vectors::Editor};

/// An open edit of a vector set. Elements are written immediately, and the head record by [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct VectorSetEdit<'a, 'kv> {
    keyspace: &'a mut Keyspace<'kv>,
    entry: Entry,
    expiry_ms: Option<u64>,
    set: VectorSet,
    /// The elements that the partitions do not have yet.
    unplaced: Vec<Bytes>,
    is_changed: bool,
}

impl<'kv> Keyspace<'kv> {
    /// Opens the set at the entry's key for editing, unless the key is missing. The caller must have checked the type.
    pub fn edit_vector_set(&mut self, entry: Entry) -> Result<Option<VectorSetEdit<'_, 'kv>>, StoreError> {
        let Some(record) = entry.live() else { return Ok(None) };
        let set = VectorSet::under(record, entry.head())?;
        let expiry_ms = record.expiry_ms;
        Ok(Some(VectorSetEdit {
            keyspace: self,
            entry,
            expiry_ms,
            set,
            unplaced: Vec::new(),
            is_changed: false,
        }))
    }

    /// Starts an empty set that replaces the value at the entry's key when it is saved.
    pub fn create_vector_set(
        &mut self,
        entry: Entry,
        shape: Shape,
        expiry_ms: Option<u64>,
    ) -> Result<VectorSetEdit<'_, 'kv>, StoreError> {
        let prefix = key::parts(entry.head(), self.fresh_id(&entry)?).from;
        let set = VectorSet { prefix, shape, count: 0, attributed: 0 };
        Ok(VectorSetEdit { keyspace: self, entry, expiry_ms, set, unplaced: Vec::new(), is_changed: false })
    }
}

impl VectorSetEdit<'_, '_> {
    pub fn shape(&self) -> Shape {
        self.set.shape
    }

    pub fn get(&mut self, name: &[u8]) -> Result<Option<Member>, StoreError> {
        self.set.get(self.keyspace.kv, name)
    }

    /// Stores an element, whose vector must have the set's shape. Returns true if its name is new.
    pub fn put(&mut self, member: &Member) -> Result<bool, StoreError> {
        assert_eq!(member.vector.numbers.len(), self.set.shape.vector_bytes());
        let known = self.set.id_of(self.keyspace.kv, &member.name)?;
        let old = known.as_ref().map(|id| self.set.by_id(self.keyspace.kv, id)).transpose()?;
        if old.as_ref() == Some(member) {
            return Ok(false);
        }
        let id = match known {
            Some(id) => id,
            None => {
                let number = u32::try_from(self.set.count).map_err(|_| StoreError::LimitExceeded)?;
                let id = Bytes::copy_from_slice(&number.to_be_bytes());
                self.keyspace.kv.put(self.set.key(NAMES, &member.name).into(), id.clone());
                self.set.count += 1;
                id
            }
        };
        if old.as_ref().is_none_or(|old| old.vector.numbers != member.vector.numbers) {
            if old.is_some() {
                self.partition(|editor| editor.remove(&id))?;
            }
            self.unplaced.push(id.clone());
        }
        self.set.attributed += u64::from(!member.attributes.is_empty());
        self.set.attributed -= u64::from(old.as_ref().is_some_and(|old| !old.attributes.is_empty()));
        self.keyspace.kv.amend(self.set.key(ELEMENTS, &id).into(), member.encode());
        self.is_changed = true;
        Ok(old.is_none())
    }

    /// Removes an element, whose number the last one then gets. Returns false if there is none of that name.
    pub fn remove(&mut self, name: &[u8]) -> Result<bool, StoreError> {
        let Some(id) = self.set.id_of(self.keyspace.kv, name)? else { return Ok(false) };
        let last = ((self.set.count - 1) as u32).to_be_bytes();
        self.set.attributed -= u64::from(!self.set.by_id(self.keyspace.kv, &id)?.attributes.is_empty());
        self.partition(|editor| {
            editor.remove(&id).and_then(|()| if id == last[..] { Ok(()) } else { editor.remove(&last) })
        })?;
        if id != last[..] {
            let moved = self.set.by_id(self.keyspace.kv, &last)?;
            self.keyspace.kv.put(self.set.key(NAMES, &moved.name).into(), id.clone());
            self.keyspace.kv.put(self.set.key(ELEMENTS, &id).into(), moved.encode());
            self.unplaced.push(id);
        }
        self.keyspace.kv.delete(self.set.key(NAMES, name).into());
        self.keyspace.kv.delete(self.set.key(ELEMENTS, &last).into());
        self.set.count -= 1;
        self.is_changed = true;
        Ok(true)
    }

    /// Adds the waiting elements to the partitions, and then makes a further change. Each page is written once.
    fn partition(
        &mut self,
        change: impl FnOnce(&mut Editor<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let set = self.set;
        let partitions = self.set.partitions();
        let fetch = |kv: &mut dyn Kv, id: &[u8]| set.direction(kv, id);
        let mut editor = partitions.edit(self.keyspace.kv, &fetch)?;
        self.unplaced.drain(..).try_for_each(|id| editor.insert(&id))?;
        change(&mut editor)?;
        editor.finish().save(self.keyspace.kv);
        Ok(())
    }

    /// Writes the head record, or deletes the key if the set has no element left.
    pub fn save(mut self) -> Result<(), StoreError> {
        if !self.unplaced.is_empty() {
            self.partition(|_| Ok(()))?;
        }
        let kind = Type::VectorSet;
        let expiry_ms = self.expiry_ms;
        let record = Record { kind, large: true, expiry_ms, ..Record::string(self.set.payload()) };
        match self.set.count {
            _ if !self.is_changed => {}
            0 => self.keyspace.remove_head(self.entry),
            _ => self.keyspace.put_unless_same(self.entry, &record),
        }
        Ok(())
    }
}
