//! Before a move hands slots over, brings the parts of [displaced](crate::displaced) values to the same side of the
//! boundary as their keys (ADR 58).
//!
//! A value that is too large for one step is *staged*: its parts are copied step by step, while commands go on using the
//! old ones. The store must meanwhile repeat each write to the old parts on the copy, and let nothing else delete the copy.

use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use topology::{Feature, SlotSet};

use crate::{
    Record, System,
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
        let (original, copy, owned) = (self.original(), self.copy(), Bytes::copy_from_slice);
        let (first, end) = (from.max(&original.from[..]), to.min(&original.to[..]));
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
        let (parts, slot) = (self.original(), key::slot_of_head(&self.copy().from));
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
        let (may_stop, mut parts, mut next) = (kv.format().allows(Feature::StagedParts), Vec::new(), None);
        kv.scan(&self.cursor, &value.parts.to, &mut |part, contents| {
            if *room == 0 && may_stop {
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
        let record = Record { place, ..Record::decode(kv.get(&value.head)?.ok_or(DAMAGED)?)? };
        delete(kv, &value.parts);
        kv.delete(value.key());
        displaced::add(kv, &record, &value.head);
        kv.put(value.head.clone(), record.encode());
        Ok(None)
    }
}

fn delete(kv: &mut dyn KvMut, parts: &Parts) {
    kv.delete_range(Bytes::copy_from_slice(&parts.from), Bytes::copy_from_slice(&parts.to));
}

/// Copies about `room` bytes of the values that have only their key or only their parts in `slots`, beginning with the
/// `staged` one. Returns true if no such value is left.
pub fn step(
    kv: &mut dyn KvMut,
    slots: &SlotSet,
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
    let values = across(kv, slots)?;
    for value in &values {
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
    }
    Ok(staged.is_none() && values.len() < VALUES_MAX)
}

/// Returns the first values that have only their key or only their parts in `slots`.
fn across(kv: &mut dyn KvMut, slots: &SlotSet) -> Result<Vec<Displaced>, StoreError> {
    let is_inside = |stored: &[u8]| slots.contains(key::slot_of_head(stored));
    let (range, mut found) = (System::Displaced.range(), Vec::new());
    kv.scan(&range.from, &range.to, &mut |stored, head| {
        let value = Displaced::parse(stored, head);
        if value.as_ref().is_none_or(|value| is_inside(&value.head) != is_inside(&value.parts.from)) {
            found.push(value);
        }
        if found.len() < VALUES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    found.into_iter().collect::<Option<_>>().ok_or(DAMAGED)
}
