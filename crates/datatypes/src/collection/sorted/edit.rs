//! Edits a sorted set in either the small or the large encoding.

use super::read::index_of;
use super::{Boundary, Scored, index_value, score, weigh};
use crate::collection::edit::{Contents, save};
use crate::collection::limits::ListpackLimits;
use crate::collection::rank_index::RankIndex;
use crate::keyspace::{Entry, Keyspace};
use crate::kv::StoreError;
use crate::layout::{Large, Small};
use crate::record::Type;

/// The minimum number of consecutive elements that are deleted from the index with a range delete.
const RUN_MIN: usize = 32;

/// An open edit of a sorted set. The changes are complete only after [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct SortedEdit<'a, 'kv> {
    keyspace: &'a mut Keyspace<'kv>,
    entry: Entry,
    expiry_ms: Option<u64>,
    limits: ListpackLimits,
    body: Body,
    /// True if this edit replaces the stored value (or a missing key) instead of updating a stored large set.
    replaces: bool,
    /// True if a member was added, deleted or given a score.
    changed: bool,
}

enum Body {
    Small(Small),
    Large(Large, RankIndex),
}

impl<'a> Keyspace<'a> {
    /// Opens the sorted set at the entry's key for editing, or a new one if the key is missing.
    pub fn edit_sorted(
        &mut self,
        entry: Entry,
        limits: ListpackLimits,
    ) -> Result<SortedEdit<'_, 'a>, StoreError> {
        SortedEdit::open(self, entry, limits)
    }

    /// Starts a new, empty sorted set that replaces the value at the entry's key when it is saved.
    pub fn create_sorted(
        &mut self,
        entry: Entry,
        limits: ListpackLimits,
        expiry_ms: Option<u64>,
    ) -> SortedEdit<'_, 'a> {
        SortedEdit::create(self, entry, limits, expiry_ms)
    }
}

impl<'a, 'kv> SortedEdit<'a, 'kv> {
    fn open(
        keyspace: &'a mut Keyspace<'kv>,
        entry: Entry,
        limits: ListpackLimits,
    ) -> Result<Self, StoreError> {
        let body = match entry.live() {
            None => Body::Small(Small::new()),
            Some(record) => match Large::of(record, entry.head())? {
                Some(large) => {
                    let index = index_of(&large)?;
                    Body::Large(large, index)
                }
                None => Body::Small(Small::decode(&record.payload)?),
            },
        };
        let expiry_ms = entry.live().and_then(|record| record.expiry_ms);
        let replaces = entry.live().is_none();
        Ok(Self { keyspace, entry, expiry_ms, limits, body, replaces, changed: false })
    }

    fn create(
        keyspace: &'a mut Keyspace<'kv>,
        entry: Entry,
        limits: ListpackLimits,
        expiry_ms: Option<u64>,
    ) -> Self {
        let body = Body::Small(Small::new());
        Self { keyspace, entry, expiry_ms, limits, body, replaces: true, changed: false }
    }

    pub fn len(&self) -> u64 {
        match &self.body {
            Body::Small(small) => small.len(),
            Body::Large(large, _) => large.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn score(&mut self, member: &[u8]) -> Result<Option<f64>, StoreError> {
        let value = match &self.body {
            Body::Small(small) => {
                small.cursor().find(member)?.map(|found| score::decode(found.value)).transpose()
            }
            Body::Large(large, _) => {
                large.get(self.keyspace.kv, member)?.map(|value| score::decode(&value)).transpose()
            }
        }?;
        Ok(value)
    }

    /// Adds a member or updates its score. Returns true if the member is new.
    pub fn put(&mut self, member: &[u8], score: f64) -> Result<bool, StoreError> {
        let old = self.score(member)?;
        self.replace(member, old, score)?;
        Ok(old.is_none())
    }

    /// Sets a member's score when the caller already knows the `old` score. `None` means that the member is
    /// new.
    pub fn replace(&mut self, member: &[u8], old: Option<f64>, score: f64) -> Result<(), StoreError> {
        if old.is_none() && (self.limits.is_long(member.len()) || self.len() >= self.limits.entries) {
            self.convert_to_large()?;
        }
        match &mut self.body {
            Body::Small(small) => {
                if old.is_some() {
                    small.remove(member)?;
                }
                insert(small, member, score)?;
                self.changed = true;
            }
            Body::Large(large, index) => {
                self.changed = true;
                let kv = &mut *self.keyspace.kv;
                let new = Boundary::before(score, member);
                match old {
                    None => {
                        large.put_new(kv, member, &score::encode(score));
                        index.put_new(kv, new.key(), index_value(score))?;
                    }
                    Some(old) => {
                        large.replace(kv, member, &score::encode(score));
                        let (old, old_value) = (Boundary::before(old, member), index_value(old));
                        if old == new {
                            index.put(kv, new.key(), index_value(score))?;
                        } else {
                            index.rekey(kv, (old.key(), old_value), (new.key(), index_value(score)))?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Deletes a member from the sorted set. Returns true if the member existed.
    pub fn remove(&mut self, member: &[u8]) -> Result<bool, StoreError> {
        let removed = match &mut self.body {
            Body::Small(small) => small.remove(member)?,
            Body::Large(..) => match self.score(member)? {
                None => false,
                Some(score) => {
                    self.remove_parts(member, score)?;
                    true
                }
            },
        };
        self.changed |= removed;
        Ok(removed)
    }

    /// Deletes a run of existing elements that are consecutive in the set's order.
    pub fn remove_run(&mut self, run: &[Scored]) -> Result<(), StoreError> {
        let (Some(first), Some(last)) = (run.first(), run.last()) else { return Ok(()) };
        if run.len() as u64 >= self.len() {
            self.clear();
            return Ok(());
        }
        match &mut self.body {
            Body::Large(large, index) if run.len() >= RUN_MIN => {
                let kv = &mut *self.keyspace.kv;
                run.iter().for_each(|element| large.remove_existing(kv, &element.member));
                let from = Boundary::before(first.score, &first.member);
                let to = Boundary::after(last.score, &last.member);
                index.remove_range(kv, from.key(), to.key())
            }
            _ => {
                for element in run {
                    self.remove(&element.member)?;
                }
                Ok(())
            }
        }
    }

    /// Converts a small sorted set to a large one by writing its elements and index as parts under a new id.
    pub fn convert_to_large(&mut self) -> Result<(), StoreError> {
        let Body::Small(small) = &self.body else { return Ok(()) };
        let id = self.keyspace.fresh_id(&self.entry)?;
        let seed = self.keyspace.random();
        let mut large = Large::new(self.entry.head(), id);
        let mut index = RankIndex::new(self.entry.head(), id, seed, weigh);
        let mut cursor = small.cursor();
        while let Some(found) = cursor.next()? {
            large.put_new(self.keyspace.kv, found.name, found.value);
            let score = score::decode(found.value)?;
            index.put_new(self.keyspace.kv, Boundary::before(score, found.name).key(), index_value(score))?;
        }
        self.body = Body::Large(large, index);
        self.replaces = true;
        Ok(())
    }

    /// Writes the head record if it changed. Deletes the key if the sorted set is empty.
    pub fn save(self) {
        let contents = match self.body {
            Body::Small(_) if !self.changed => return,
            Body::Small(small) if small.len() == 0 => Contents::Empty,
            Body::Small(small) => Contents::Small(small.into_payload()),
            Body::Large(large, _) if large.is_empty() => Contents::EmptiedLarge(large.id()),
            Body::Large(large, index) => {
                let payload = large.with_rest(index.state()).payload();
                let stored = self.entry.live().filter(|_| !self.replaces);
                if stored.is_some_and(|record| record.payload == payload) {
                    if self.changed {
                        self.keyspace.kv.signal_modified(self.entry.head());
                    }
                    return;
                }
                Contents::Large(payload)
            }
        };
        save(self.keyspace, self.entry, Type::SortedSet, self.expiry_ms, contents);
    }

    fn remove_parts(&mut self, member: &[u8], score: f64) -> Result<(), StoreError> {
        if let Body::Large(large, index) = &mut self.body {
            large.remove_existing(self.keyspace.kv, member);
            index.remove(self.keyspace.kv, Boundary::before(score, member).key())?;
        }
        Ok(())
    }

    fn clear(&mut self) {
        if let Body::Large(large, _) = &self.body
            && !self.entry.is_of(large.id())
        {
            Large::drop_id(self.keyspace.kv, self.entry.head(), large.id());
        }
        self.body = Body::Small(Small::new());
        self.changed = true;
    }
}

/// Inserts a new element into a small sorted set in order. As in Redis, a small set stores -0 as 0.
fn insert(small: &mut Small, member: &[u8], score: f64) -> Result<(), StoreError> {
    let score = if score == 0.0 { 0.0 } else { score };
    let boundary = Boundary::before(score, member);
    small.insert(member, &score::encode(score), |other| {
        Ok(boundary.is_after(score::decode(other.value)?, other.name))
    })
}
