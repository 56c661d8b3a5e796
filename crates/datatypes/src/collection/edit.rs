//! Edits a hash or set in either the small or the large encoding.

use bytes::Bytes;

use super::limits::ListpackLimits;
use crate::keyspace::{Entry, Keyspace};
use crate::kv::StoreError;
use crate::layout::{Cursor, Large, Small};
use crate::number::parse_i64;
use crate::record::{Record, Type};

/// An open edit of a hash or set. The changes are complete only after [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct Edit<'a, 'kv> {
    pub(super) keyspace: &'a mut Keyspace<'kv>,
    pub(super) entry: Entry,
    kind: Type,
    expiry_ms: Option<u64>,
    pub(super) limits: ListpackLimits,
    pub(super) body: Body,
    pub(super) dirty: Dirty,
}

/// The extent of the changes in an edit, which decides what saving the edit must do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dirty {
    /// The collection is unchanged.
    Clean,
    /// A field of a large hash was overwritten. The head record is unchanged, but watchers must be notified.
    Parts,
    /// The head record must be rewritten.
    Head,
}

impl Dirty {
    /// Raises the state to at least `level` if `condition` is true.
    fn raise_if(&mut self, condition: bool, level: Self) {
        if condition {
            *self = level.max(*self);
        }
    }
}

pub(super) enum Body {
    Small(Small),
    Large(Large),
}

impl Body {
    /// Hides or deletes the fields that have expired at `now_ms`. The returned flag is true if any were
    /// deleted.
    fn at(self, now_ms: u64) -> Result<(Self, bool), StoreError> {
        match self {
            Self::Small(mut small) if small.next_expiry().is_some_and(|when| when <= now_ms) => {
                let removed = small.remove_expired(now_ms)?;
                Ok((Self::Small(small), removed > 0))
            }
            Self::Large(large) => Ok((Self::Large(large.at(now_ms)), false)),
            small => Ok((small, false)),
        }
    }
}

impl<'a> Keyspace<'a> {
    /// Opens the hash or set at the entry's key for editing, or a new one of type `kind` if the key is
    /// missing. The caller must have checked the type of an existing value.
    pub fn edit(
        &mut self,
        entry: Entry,
        kind: Type,
        limits: ListpackLimits,
    ) -> Result<Edit<'_, 'a>, StoreError> {
        Edit::open(self, entry, kind, limits)
    }

    /// Starts a new, empty hash or set that replaces the value at the entry's key when it is saved.
    pub fn create(
        &mut self,
        entry: Entry,
        kind: Type,
        limits: ListpackLimits,
        expiry_ms: Option<u64>,
    ) -> Edit<'_, 'a> {
        Edit::create(self, entry, kind, limits, expiry_ms)
    }
}

impl<'a, 'kv> Edit<'a, 'kv> {
    fn open(
        keyspace: &'a mut Keyspace<'kv>,
        entry: Entry,
        kind: Type,
        limits: ListpackLimits,
    ) -> Result<Self, StoreError> {
        let body = match entry.live() {
            None => Body::Small(empty(kind)),
            Some(record) => match Large::of(record, entry.head())? {
                Some(large) => Body::Large(large),
                None => Body::Small(Small::decode(&record.payload)?),
            },
        };
        let (body, removed_expired) = body.at(keyspace.now_ms)?;
        let dirty = if removed_expired { Dirty::Head } else { Dirty::Clean };
        let expiry_ms = entry.live().and_then(|record| record.expiry_ms);
        Ok(Self { keyspace, entry, kind, expiry_ms, limits, body, dirty })
    }

    fn create(
        keyspace: &'a mut Keyspace<'kv>,
        entry: Entry,
        kind: Type,
        limits: ListpackLimits,
        expiry_ms: Option<u64>,
    ) -> Self {
        let body = Body::Small(empty(kind));
        Self { keyspace, entry, kind, expiry_ms, limits, body, dirty: Dirty::Clean }
    }

    pub fn len(&self) -> u64 {
        match &self.body {
            Body::Small(small) => small.len(),
            Body::Large(large) => large.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns true if this collection is a set in the integer encoding.
    pub fn is_intset(&self) -> bool {
        matches!(&self.body, Body::Small(small) if small.is_intset())
    }

    pub fn get(&mut self, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.field(name)?.map(|(value, _)| value))
    }

    /// Returns the value and expiry time of the field `name`.
    pub fn field(&mut self, name: &[u8]) -> Result<Option<(Bytes, Option<u64>)>, StoreError> {
        match &self.body {
            Body::Small(small) => {
                let found = small.cursor().find(name)?;
                Ok(found.map(|found| (Bytes::copy_from_slice(found.value), found.expiry_ms)))
            }
            Body::Large(large) => large.field(self.keyspace.kv, name),
        }
    }

    /// Sets an element and clears its expiry. Returns true if the element is new. Converts a small collection
    /// to a large one if a limit is exceeded.
    pub fn put(&mut self, name: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        self.put_expiring(name, value, None)
    }

    /// Sets a field with an optional expiry time. Returns true if the field is new.
    pub fn put_expiring(
        &mut self,
        name: &[u8],
        value: &[u8],
        expiry_ms: Option<u64>,
    ) -> Result<bool, StoreError> {
        if let Body::Small(small) = &mut self.body
            && self.limits.is_long(name.len().max(value.len()))
            && !small.admit_long(name.len() + value.len(), self.keyspace.format())
        {
            self.convert_to_large()?;
        }
        let is_new = match &mut self.body {
            Body::Small(small) => {
                let is_new = small.put(name, value, expiry_ms)?;
                self.dirty.raise_if(is_new || self.kind != Type::Set, Dirty::Head);
                is_new
            }
            // Adding an existing member to a set changes nothing, because members have no value.
            Body::Large(large) if self.kind == Type::Set => {
                let is_new = large.get(self.keyspace.kv, name)?.is_none();
                if is_new {
                    large.put_new(self.keyspace.kv, name, value);
                    self.dirty = Dirty::Head;
                }
                is_new
            }
            Body::Large(large) => {
                let expiring = large.expiring;
                let is_new = large.put_expiring(self.keyspace.kv, name, value, expiry_ms)?;
                self.dirty = self.dirty.max(Dirty::Parts);
                self.dirty.raise_if(is_new || large.expiring != expiring, Dirty::Head);
                is_new
            }
        };
        if self.len() > self.limits.entries || matches!(&self.body, Body::Small(small) if small.is_overfull())
        {
            self.convert_to_large()?;
        }
        Ok(is_new)
    }

    /// Adds a member to a set and returns true if it is new. A set in the integer encoding keeps up to
    /// `integers_max` members sorted, and switches to the general encoding at the first non-integer member.
    pub fn add(&mut self, member: &[u8], integers_max: u64) -> Result<bool, StoreError> {
        if self.is_intset() && parse_i64(member).is_some() {
            return Ok(self.add_integers(&mut [member], integers_max)? > 0);
        }
        self.convert_to_listpack();
        self.put(member, b"")
    }

    /// Adds integers to a set in the integer encoding, and returns the number of new ones.
    pub(super) fn add_integers(&mut self, members: &mut [&[u8]], most: u64) -> Result<usize, StoreError> {
        let Body::Small(small) = &mut self.body else { unreachable!("a set of integers is small") };
        let added = small.put_integers(members)?;
        self.dirty.raise_if(added > 0, Dirty::Head);
        if self.len() > most {
            self.convert_to_large()?;
        }
        Ok(added)
    }

    /// Switches a small set from the integer encoding to the general one, which keeps members in insertion
    /// order.
    pub fn convert_to_listpack(&mut self) {
        if let Body::Small(small) = &mut self.body {
            small.convert_to_listpack();
        }
    }

    /// Deletes the element `name`. Returns true if the element existed.
    pub fn remove(&mut self, name: &[u8]) -> Result<bool, StoreError> {
        let removed = match &mut self.body {
            Body::Small(small) => small.remove(name)?,
            Body::Large(large) => {
                let len = large.len();
                let removed = large.remove(self.keyspace.kv, name)?;
                self.dirty.raise_if(large.len() != len, Dirty::Head);
                removed
            }
        };
        self.dirty.raise_if(removed, Dirty::Head);
        Ok(removed)
    }

    /// Converts a small collection to a large one by writing its elements as parts under a new id.
    pub fn convert_to_large(&mut self) -> Result<(), StoreError> {
        let Body::Small(small) = &self.body else { return Ok(()) };
        let id = self.keyspace.fresh_id(&self.entry)?;
        let mut large = Large::new(self.entry.head(), id);
        let mut cursor: Cursor<'_> = small.cursor();
        while let Some(found) = cursor.next()? {
            large.put_new_expiring(self.keyspace.kv, found.name, found.value, found.expiry_ms);
        }
        self.body = Body::Large(large);
        self.dirty = Dirty::Head;
        Ok(())
    }

    /// Ends an edit that has written nothing, and returns its entry.
    pub fn abandon(self) -> Entry {
        assert_eq!(self.dirty, Dirty::Clean, "a changed collection must be saved");
        self.entry
    }

    /// Saves a newly created collection over the key's old value. An empty collection deletes the key.
    pub fn replace(mut self) {
        self.dirty = Dirty::Head;
        self.save();
    }

    /// Writes the head record if it changed. Deletes the key if the collection is empty.
    pub fn save(self) {
        match self.dirty {
            Dirty::Clean => return,
            Dirty::Parts => return self.keyspace.kv.signal_modified(self.entry.head()),
            Dirty::Head => {}
        }
        let contents = match self.body {
            Body::Small(small) if small.len() == 0 => Contents::Empty,
            Body::Large(large) if large.is_empty() => Contents::EmptiedLarge(large.id()),
            Body::Small(small) => Contents::Small(small.into_payload()),
            Body::Large(large) => Contents::Large(large.payload()),
        };
        save(self.keyspace, self.entry, self.kind, self.expiry_ms, contents);
    }
}

/// The contents of a collection at the end of an edit, which decide how its head record is written.
pub(super) enum Contents {
    Empty,
    /// A large collection, with this id, whose elements were all deleted one by one.
    EmptiedLarge(u64),
    /// A small collection, with the payload of its head record.
    Small(Bytes),
    Large(Bytes),
}

/// Writes the head record of an edited collection, or deletes the key if the collection is empty.
pub(super) fn save(
    keyspace: &mut Keyspace<'_>,
    entry: Entry,
    kind: Type,
    expiry_ms: Option<u64>,
    contents: Contents,
) {
    let (large, payload) = match contents {
        Contents::EmptiedLarge(id) if entry.is_of(id) => return keyspace.remove_head(entry),
        // The key may still have the parts of the value that this collection replaces.
        Contents::Empty | Contents::EmptiedLarge(_) => return keyspace.remove(entry),
        Contents::Small(payload) => (false, payload),
        Contents::Large(payload) => (true, payload),
    };
    keyspace.put(entry, &Record { kind, expiry_ms, large, ..Record::string(payload) });
}

/// Returns an empty small collection of type `kind`. A set starts in the integer encoding.
fn empty(kind: Type) -> Small {
    if kind == Type::Set { Small::new_intset() } else { Small::new() }
}
