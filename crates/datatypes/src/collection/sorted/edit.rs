//! Edits a sorted set in either the small or the large encoding.

use bytes::Bytes;
use topology::Feature;

use super::paged::{self, Conversion};
use super::read::index_of;
use super::{Boundary, Run, Scored, index_value, score, weigh};
use crate::collection::edit::{Contents, save};
use crate::collection::limits::ListpackLimits;
use crate::collection::rank_index::RankIndex;
use crate::keyspace::{Entry, Keyspace};
use crate::kv::StoreError;
use crate::layout::tree::{Pages, Tree};
use crate::layout::{Large, Small, member_key};
use crate::record::{Type, corrupt};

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
    /// True if a member was added, deleted or given a score.
    changed: bool,
}

enum Body {
    Small(Small),
    /// A large set, its pages and its length.
    Paged(Large, Pages, u64),
    Indexed(Large, RankIndex, Option<Conversion>),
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
                Some(large) => match (large.pages(), large.len()) {
                    (Some(pages), len) => Body::Paged(large, pages, len),
                    (None, _) => {
                        let index = index_of(&large)?;
                        Body::Indexed(large, index, None)
                    }
                },
                None => Body::Small(Small::decode(&record.payload)?),
            },
        };
        let expiry_ms = entry.live().and_then(|record| record.expiry_ms);
        Ok(Self { keyspace, entry, expiry_ms, limits, body, changed: false })
    }

    fn create(
        keyspace: &'a mut Keyspace<'kv>,
        entry: Entry,
        limits: ListpackLimits,
        expiry_ms: Option<u64>,
    ) -> Self {
        let body = Body::Small(Small::new());
        Self { keyspace, entry, expiry_ms, limits, body, changed: false }
    }

    pub fn len(&self) -> u64 {
        match &self.body {
            Body::Small(small) => small.len(),
            Body::Paged(.., len) => *len,
            Body::Indexed(large, ..) => large.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn score(&mut self, member: &[u8]) -> Result<Option<f64>, StoreError> {
        let value = match &self.body {
            Body::Small(small) => {
                return small.cursor().find(member)?.map(|found| score::decode(found.value)).transpose();
            }
            Body::Paged(_, pages, _) => pages.get(self.keyspace.kv, Tree::Members, member_key(member))?,
            Body::Indexed(large, ..) => large.get(self.keyspace.kv, member)?,
        };
        value.map(|value| score::decode(&value)).transpose()
    }

    /// Adds a member or updates its score. Returns true if the member is new.
    pub fn put(&mut self, member: &[u8], score: f64) -> Result<bool, StoreError> {
        let old = self.score(member)?;
        self.replace(member, old, score)?;
        Ok(old.is_none())
    }

    /// Builds a large set from these elements at once. Returns false, and adds nothing, unless this set is empty, and the
    /// members are distinct and too many for a small one.
    pub fn fill<'e>(
        &mut self,
        elements: impl ExactSizeIterator<Item = (f64, &'e [u8])> + Clone,
    ) -> Result<bool, StoreError> {
        let count = elements.len() as u64;
        if !self.is_empty() || count <= self.limits.entries {
            return Ok(false);
        }
        self.convert_to_large()?;
        let Body::Paged(_, pages, len) = &mut self.body else { return Ok(false) };
        if paged::fill(pages, self.keyspace.kv, elements)? {
            (*len, self.changed) = (count, true);
        }
        Ok(*len > 0)
    }

    /// Sets a member's score when the caller already knows the `old` score. `None` means that the member is
    /// new.
    pub fn replace(&mut self, member: &[u8], old: Option<f64>, score: f64) -> Result<(), StoreError> {
        if old.is_none() {
            self.admit(member.len())?;
            if self.len() >= self.limits.entries {
                self.convert_to_large()?;
            }
        }
        self.set(member, old, Some(score))?;
        if matches!(&self.body, Body::Small(small) if small.is_overfull()) {
            self.convert_to_large()?;
        }
        Ok(())
    }

    /// Chooses an encoding that can hold a member of this length.
    pub fn admit(&mut self, bytes: usize) -> Result<(), StoreError> {
        if let Body::Small(small) = &mut self.body
            && self.limits.is_long(bytes)
            && !small.admit_long(bytes, self.keyspace.format())
        {
            self.convert_to_large()?;
        }
        Ok(())
    }

    /// Marks the set as changed. The first change of an indexed set converts a slice of it.
    pub(crate) fn begin_change(&mut self) -> Result<(), StoreError> {
        if !std::mem::replace(&mut self.changed, true)
            && let Body::Indexed(large, _, conversion) = &mut self.body
        {
            *conversion = Conversion::advance(self.keyspace.kv, large)?;
        }
        Ok(())
    }

    /// Changes the score of a member from `old` to `new`, where `None` means that it is not in the set.
    fn set(&mut self, member: &[u8], old: Option<f64>, new: Option<f64>) -> Result<(), StoreError> {
        self.begin_change()?;
        let kv = &mut *self.keyspace.kv;
        match &mut self.body {
            Body::Small(small) => {
                if old.is_some() {
                    small.remove(member)?;
                }
                new.map_or(Ok(()), |score| insert(small, member, score))
            }
            Body::Paged(_, pages, len) => {
                *len = len.saturating_add(new.is_some().into()).saturating_sub(old.is_some().into());
                paged::set(pages, kv, member, old, new)
            }
            Body::Indexed(large, index, conversion) => {
                if let Some(score) = old {
                    large.remove_existing(kv, member);
                    index.remove(kv, Boundary::before(score, member).key())?;
                }
                if let Some(score) = new {
                    large.put_new(kv, member, &score::encode(score));
                    index.put_new(kv, Boundary::before(score, member).key(), index_value(score))?;
                }
                conversion.as_mut().map_or(Ok(()), |conversion| conversion.repeat(kv, member, old, new))
            }
        }
    }

    /// Deletes a member from the sorted set. Returns true if the member existed.
    pub fn remove(&mut self, member: &[u8]) -> Result<bool, StoreError> {
        let old = self.score(member)?;
        if old.is_some() {
            self.set(member, old, None)?;
        }
        Ok(old.is_some())
    }

    /// Deletes a run that was read from this set.
    pub fn remove_run(&mut self, run: &Run<'_>) -> Result<(), StoreError> {
        if run.is_empty() {
            return Ok(());
        }
        self.begin_change()?;
        if run.len() >= self.len() {
            self.clear();
            return Ok(());
        }
        let kv = &mut *self.keyspace.kv;
        match (&mut self.body, run) {
            (Body::Paged(_, pages, len), _) => {
                *len -= run.len();
                match run {
                    Run::Listed(run) => paged::remove_run(pages, kv, run),
                    Run::Ranks(ranks) => paged::sweep(pages, kv, ranks.clone()),
                }
            }
            (_, Run::Ranks(_)) => Err(corrupt()),
            (Body::Indexed(large, index, conversion), Run::Listed(run)) if run.len() >= RUN_MIN => {
                let first = &run[0];
                let last = &run[run.len() - 1];
                for Scored { member, score } in run.iter() {
                    large.remove_existing(kv, member);
                    conversion.iter_mut().try_for_each(|it| it.repeat(kv, member, Some(*score), None))?;
                }
                let from = Boundary::before(first.score, &first.member);
                let to = Boundary::after(last.score, &last.member);
                index.remove_range(kv, from.key(), to.key())
            }
            (_, Run::Listed(run)) => {
                run.iter().try_for_each(|element| self.set(&element.member, Some(element.score), None))
            }
        }
    }

    /// Converts a small sorted set to a large one under a new id.
    pub fn convert_to_large(&mut self) -> Result<(), StoreError> {
        let Body::Small(small) = &mut self.body else { return Ok(()) };
        let small = std::mem::replace(small, Small::new());
        let id = self.keyspace.fresh_id(&self.entry)?;
        let large = Large::new(self.entry.head(), id);
        self.body = if self.keyspace.format().allows(Feature::SortedPages) {
            let pages = Pages::new(large.parts());
            Body::Paged(large, pages, 0)
        } else {
            Body::Indexed(large, RankIndex::new(self.entry.head(), id, self.keyspace.random(), weigh), None)
        };
        let mut cursor = small.cursor();
        while let Some(found) = cursor.next()? {
            self.set(found.name, None, Some(score::decode(found.value)?))?;
        }
        Ok(())
    }

    /// Writes what has changed. Deletes the key if the sorted set is empty.
    pub fn save(mut self) {
        if !self.changed {
            return;
        }
        if self.is_empty() {
            self.clear();
        }
        let kv = &mut *self.keyspace.kv;
        let contents = match self.body {
            Body::Small(small) if small.len() == 0 => Contents::Empty,
            Body::Small(small) => Contents::Small(small.into_payload()),
            Body::Paged(large, pages, len) => Contents::Large(
                large.with_len(len).with_rest(Bytes::copy_from_slice(&pages.save(kv))).payload(),
            ),
            Body::Indexed(large, index, conversion) => {
                let converted = conversion.and_then(|conversion| conversion.save(kv, &large));
                let state = converted.map_or_else(|| index.state(), |state| Bytes::copy_from_slice(&state));
                Contents::Large(large.with_rest(state).payload())
            }
        };
        if matches!((&contents, self.entry.live()), (Contents::Large(payload), Some(live)) if live.large && live.payload == payload)
        {
            return kv.signal_modified(self.entry.head());
        }
        save(self.keyspace, self.entry, Type::SortedSet, self.expiry_ms, contents);
    }

    /// Removes all elements. The parts of the stored set are deleted when the edit is saved.
    fn clear(&mut self) {
        if let Body::Indexed(large, ..) = &self.body
            && !self.entry.is_of(large.id())
        {
            Large::drop_id(self.keyspace.kv, self.entry.head(), large.id());
        }
        self.body = Body::Small(Small::new());
    }
}

/// Inserts a new element into a small sorted set in order. As in Redis, a listpack stores -0 as 0.
fn insert(small: &mut Small, member: &[u8], score: f64) -> Result<(), StoreError> {
    let score = if score == 0.0 && !small.has_long() { 0.0 } else { score };
    let boundary = Boundary::before(score, member);
    small.insert(member, &score::encode(score), |other| {
        Ok(boundary.is_after(score::decode(other.value)?, other.name))
    })
}
