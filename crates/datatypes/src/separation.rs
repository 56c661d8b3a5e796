//! Before a move hands slots over, brings the parts of [displaced](crate::displaced) values to the same side of the
//! boundary as their keys (ADR 58).
//!
//! A value that is too large for one step is *staged*: its parts are copied step by step, while commands go on using the
//! old ones. The store must meanwhile repeat each write to the old parts on the copy, and let nothing else delete the copy.

use std::{collections::BTreeSet, ops::ControlFlow};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use topology::SlotSet;

use crate::{
    Record, System,
    derived::{self, Derived},
    displaced::{self, Displaced},
    key::{self, Parts, Place},
    kv::{KvMut, StoreError},
    size::pair_bytes,
};

/// The database of staged parts. No key has this number, so FLUSHDB and SWAPDB pass them by.
const STAGING_DB: u8 = 0x7F;
/// The bytes that a part counts as in addition to its own, for the work on it.
const PART_BYTES: usize = 64;
/// The most values that one step takes on.
const VALUES_MAX: usize = 256;
/// The most pairs of the list that one step reads.
const PAIRS_MAX: usize = 4096;
/// The most values that a search remembers. With more, it begins again.
const FOUND_MAX: usize = 1 << 16;
const DAMAGED: StoreError = StoreError::Corrupt("list of renamed values");

/// The unfinished copy of one value's parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staged {
    id: u64,
    from: Place,
    to: Place,
    /// The store key of the next part to copy.
    cursor: Vec<u8>,
    /// The stored bytes that were copied.
    pub bytes: u64,
}

impl Staged {
    fn original(&self) -> Parts {
        key::parts(&self.from, self.id)
    }

    pub fn copy(&self) -> Parts {
        key::parts(&self.to, self.id)
    }

    fn in_copy(&self, stored: &[u8]) -> Bytes {
        [&self.to, &stored[self.to.len()..]].concat().into()
    }

    /// Returns the key on which a write to `stored` must be repeated, if there is one.
    pub fn mirror(&self, stored: &[u8]) -> Option<Bytes> {
        stored.starts_with(&self.original().from).then(|| self.in_copy(stored))
    }

    /// Returns the ranges to delete instead of `from <= key < to`. Some may be empty.
    pub fn deletions(&self, from: &[u8], to: &[u8]) -> Vec<(Bytes, Bytes)> {
        let original = self.original();
        let copy = self.copy();
        let owned = Bytes::copy_from_slice;
        let first = from.max(&original.from[..]);
        let end = to.min(&original.to[..]);
        let around =
            [(owned(from), owned(to.min(&copy.from[..]))), (owned(from.max(&copy.to[..])), owned(to))];
        around.into_iter().chain((first < end).then(|| (self.in_copy(first), self.in_copy(end)))).collect()
    }

    /// Deletes the copy.
    pub fn abandon(self, kv: &mut dyn KvMut) {
        delete(kv, &self.copy());
    }

    /// Returns the value if its key is still in the slot of the copy.
    fn value(&self, kv: &mut dyn KvMut) -> Result<Option<Displaced>, StoreError> {
        let parts = self.original();
        let slot = key::slot_of_head(&self.copy().from);
        let head = kv.get(&displaced::key_of(&parts))?.filter(|head| key::slot_of_head(head) == slot);
        Ok(head.map(|head| Displaced { parts, head }))
    }

    /// Copies parts until `room` is used up, and makes the value use the copy after the last. Returns what is unfinished.
    fn advance(
        mut self,
        kv: &mut dyn KvMut,
        value: &Displaced,
        room: &mut usize,
    ) -> Result<Option<Self>, StoreError> {
        let mut parts = Vec::new();
        let mut next = None;
        kv.scan(&self.cursor, &value.parts.to, &mut |part, contents| {
            if *room == 0 {
                next = Some(part.to_vec());
                return ControlFlow::Break(());
            }
            *room = room.saturating_sub(part.len() + contents.len() + PART_BYTES);
            parts.push((part.to_vec(), Bytes::copy_from_slice(contents)));
            ControlFlow::Continue(())
        })?;
        let home = key::place(&value.head);
        if self.bytes == 0 && next.is_none() {
            self.to = home;
        }
        for (part, contents) in parts {
            self.bytes += pair_bytes(&part, contents.len()).cast_unsigned();
            kv.put(self.in_copy(&part), contents);
        }
        if let Some(cursor) = next {
            return Ok(Some(Self { cursor, ..self }));
        }
        let place = Some(self.to).filter(|place| *place != home);
        let old = Record::decode(kv.get(&value.head)?.ok_or(DAMAGED)?)?;
        let record = Record { place, ..old.clone() };
        delete(kv, &value.parts);
        derived::update(kv, &value.head, Some(Derived::of(&old)), Some(Derived::of(&record)));
        kv.put(value.head.clone(), record.encode());
        Ok(None)
    }
}

fn delete(kv: &mut dyn KvMut, parts: &Parts) {
    kv.delete_range(Bytes::copy_from_slice(&parts.from), Bytes::copy_from_slice(&parts.to));
}

/// Copies about `room` bytes of the values that have only their key or only their parts in the searched slots,
/// beginning with the `staged` one. Returns true if no such value is left.
pub fn step(
    kv: &mut dyn KvMut,
    search: &mut Search,
    staged: &mut Option<Staged>,
    mut room: usize,
) -> Result<bool, StoreError> {
    if let Some(begun) = staged.take() {
        match begun.value(kv)? {
            Some(value) => *staged = begun.advance(kv, &value, &mut room)?,
            None => begun.abandon(kv),
        }
        return Ok(false);
    }
    for value in &search.advance(kv)? {
        if room == 0 {
            return Ok(false);
        }
        let (first, [high, low, _]) = (&value.parts.from, key::place(&value.head));
        let id = key::parse_part(first).ok_or(DAMAGED)?.id;
        let begun = Staged {
            id,
            from: key::place(first),
            to: [high, low, STAGING_DB],
            cursor: first.to_vec(),
            bytes: 0,
        };
        *staged = begun.advance(kv, value, &mut room)?;
        if staged.is_none() {
            search.found.remove(&value.key());
        }
    }
    Ok(search.next.is_none() && search.found.is_empty())
}

/// A search, in steps, for the values that have only their key or only their parts in some slots. It must
/// [see](Self::note) every write between its steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Search {
    pub slots: SlotSet,
    /// The store key at which the reading of the list continues; `None` at its end.
    next: Option<Bytes>,
    /// The store keys in the list of the values that were found.
    found: BTreeSet<Bytes>,
}

impl Search {
    pub fn new(slots: SlotSet) -> Self {
        Self {
            slots,
            next: Some(Bytes::copy_from_slice(&System::Displaced.prefix())),
            found: BTreeSet::new(),
        }
    }

    /// Examines a pair that is written to the store.
    pub fn note(&mut self, stored: &[u8], value: &[u8]) {
        if self.found.len() >= FOUND_MAX {
            *self = Self::new(self.slots.clone());
        }
        if stored.starts_with(&System::Displaced.prefix())
            && Displaced::parse(stored, value).is_none_or(|value| self.is_across(&value))
        {
            self.found.insert(Bytes::copy_from_slice(stored));
        }
    }

    fn is_across(&self, value: &Displaced) -> bool {
        let is_inside = |stored: &[u8]| self.slots.contains(key::slot_of_head(stored));
        is_inside(&value.head) != is_inside(&value.parts.from)
    }

    /// Reads the next part of the list, and returns the first values that still lie across the boundary.
    fn advance(&mut self, kv: &mut dyn KvMut) -> Result<Vec<Displaced>, StoreError> {
        if let Some(from) = self.next.take() {
            let mut pairs = 0;
            kv.scan(&from, &System::Displaced.range().to, &mut |stored, head| {
                if pairs == PAIRS_MAX || self.found.len() >= VALUES_MAX {
                    self.next = Some(Bytes::copy_from_slice(stored));
                    return ControlFlow::Break(());
                }
                pairs += 1;
                self.note(stored, head);
                ControlFlow::Continue(())
            })?;
        }
        let first = Vec::from_iter(self.found.iter().take(VALUES_MAX).cloned());
        let mut values = Vec::new();
        for stored in first {
            let value =
                kv.get(&stored)?.map(|head| Displaced::parse(&stored, &head).ok_or(DAMAGED)).transpose()?;
            match value.filter(|value| self.is_across(value)) {
                Some(value) => values.push(value),
                None => _ = self.found.remove(&stored),
            }
        }
        Ok(values)
    }
}
