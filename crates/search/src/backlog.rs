//! The indexing that a group has put off: *marked* keys, and the *stale* slots of each index.
//!
//! Invariant: the records of a key are current unless it is marked or its slot is stale. A query does not read such slots.
//!
//! ```text
//! FF 17 00                  → the slots that have marks
//! FF 17 01 slot:u16be key   → a mark, without a value
//! FF 17 02 index:u32be      → format=1  the stale slots  the cursor in one of them
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{Kv, KvMut, Slot, StoreError, System, WriteView, key, slot_of, slots};
use topology::SlotSet;

use crate::{
    codec::{Decoder, Encoder, Wire, wire},
    error::Error,
    index::{Index, first_number, keys::after},
};

const FORMAT: u64 = 1;
/// The store key that exists while there are marks.
pub const MARKED_SLOTS: &[u8] = &System::Backlog.key(0);
/// The most keys that one scan lists.
const LISTED_MAX: usize = 32;

fn mark_of(slot: u16, key: &[u8]) -> Vec<u8> {
    [&System::Backlog.key(1)[..], &slot.to_be_bytes(), key].concat()
}

/// Returns the slots that have marked keys.
pub fn marked_slots(kv: &mut dyn Kv) -> Result<SlotSet, StoreError> {
    Ok(kv.get(MARKED_SLOTS)?.map(|slots| SlotSet::from_bytes(&slots)).unwrap_or_default())
}

/// Returns the number of these slots in which an index is not current.
pub fn stale_among(kv: &mut dyn Kv, index: &Index, slots: &SlotSet) -> Result<usize, StoreError> {
    Ok(index.stale_slots(kv)?.union(&marked_slots(kv)?).intersection(slots).len())
}

fn put_marked_slots(kv: &mut dyn KvMut, slots: &SlotSet) {
    match slots.is_empty() {
        true => kv.delete(Bytes::from_static(MARKED_SLOTS)),
        false => kv.put(Bytes::from_static(MARKED_SLOTS), slots.to_bytes().into()),
    }
}

/// Marks keys that have changed, and are to be refreshed later.
pub fn mark<'a>(kv: &mut dyn KvMut, keys: impl Iterator<Item = &'a [u8]>) -> Result<(), StoreError> {
    let slots = SlotSet::from_slots(keys.map(|key| {
        let slot = slot_of(key);
        kv.put(mark_of(slot.number(), key).into(), Bytes::new());
        slot
    }));
    if !slots.is_empty() {
        let all = marked_slots(kv)?.union(&slots);
        put_marked_slots(kv, &all);
    }
    Ok(())
}

/// The next key to refresh in a stale slot. The keys of its documents come first, and then the stored ones.
struct Cursor {
    slot: Slot,
    is_in_documents: bool,
    key: Bytes,
}

wire!(Cursor { slot, is_in_documents, key });

#[derive(Default)]
struct Stale {
    slots: SlotSet,
    cursor: Option<Cursor>,
}

impl Stale {
    fn decode(record: &Bytes) -> Result<Self, StoreError> {
        let decoder = &mut Decoder::new(record, FORMAT)?;
        Ok(Self { slots: SlotSet::from_bytes(&decoder.bytes()?), cursor: Wire::take(decoder)? })
    }
}

/// Returns the number of slots in the record that is stored under [`Index::stale_key`].
pub fn count_stale(record: &Bytes) -> usize {
    Stale::decode(record).map_or(0, |stale| stale.slots.len())
}

impl Index {
    pub fn stale_key(&self) -> Bytes {
        [&System::Backlog.key(2)[..], &self.id.to_be_bytes()].concat().into()
    }

    fn stale(&self, kv: &mut dyn Kv) -> Result<Stale, StoreError> {
        kv.get(&self.stale_key())?.as_ref().map_or(Ok(Stale::default()), Stale::decode)
    }

    fn put_stale(&self, kv: &mut dyn KvMut, Stale { slots, cursor }: &Stale) {
        if slots.is_empty() {
            return kv.delete(self.stale_key());
        }
        let mut encoder = Encoder::default();
        encoder.number(FORMAT);
        encoder.bytes(&slots.to_bytes());
        cursor.put(&mut encoder);
        kv.put(self.stale_key(), encoder.0.into());
    }

    pub fn stale_slots(&self, kv: &mut dyn Kv) -> Result<SlotSet, StoreError> {
        Ok(self.stale(kv)?.slots)
    }

    /// Records that any key of these slots may have changed.
    pub fn make_stale(&self, kv: &mut dyn KvMut, slots: &SlotSet) -> Result<(), StoreError> {
        if !slots.is_empty() {
            let old = self.stale(kv)?;
            let cursor = old.cursor.filter(|cursor| !slots.contains(cursor.slot));
            self.put_stale(kv, &Stale { slots: old.slots.union(slots), cursor });
        }
        Ok(())
    }

    /// Deletes all records, as if the store had no keys.
    pub fn clear(&self, kv: &mut dyn KvMut) {
        let [from, to] = self.keys().all();
        kv.delete_range(from.into(), to.into());
        kv.delete(self.stale_key());
    }
}

/// Returns the first store keys of a range, without their first `skipped` bytes.
fn list(
    kv: &mut dyn Kv,
    from: &[u8],
    to: &[u8],
    skipped: usize,
    most: usize,
) -> Result<Vec<Bytes>, StoreError> {
    let mut found = Vec::new();
    kv.scan(from, to, &mut |stored, _| {
        found.push(Bytes::copy_from_slice(&stored[skipped..]));
        if found.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(found)
}

/// One slice of the work on the backlog.
pub struct Slice<'a> {
    pub kv: &'a mut dyn WriteView,
    pub indexes: &'a [Index],
    pub now_ms: u64,
    /// Asked before each key and slot. Returns false once the slice has to end, and from then on.
    pub goes_on: &'a mut dyn FnMut() -> bool,
}

impl Slice<'_> {
    /// Works off marks, and then stale slots. Returns true if nothing is left.
    pub fn run(mut self) -> Result<bool, Error> {
        if !self.work_off_marks()? {
            return Ok(false);
        }
        for index in self.indexes {
            let mut stale = index.stale(self.kv)?;
            if !stale.slots.is_empty() {
                self.work_off_slots(index, &mut stale)?;
                index.put_stale(self.kv, &stale);
                if !stale.slots.is_empty() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn is_hidden(&self, slot: Slot) -> bool {
        self.kv.hidden_slots().is_some_and(|hidden| hidden.contains(slot))
    }

    fn refresh(&mut self, index: &Index, key: &[u8]) -> Result<(), Error> {
        let db = self.kv.databases().stored(0);
        match index.refresh(self.kv, db, key, first_number(self.now_ms)) {
            // A move has brought only some records of the value. It marks the key again with the last one.
            Err(Error::Store(StoreError::Corrupt(_))) if self.is_hidden(slot_of(key)) => Ok(()),
            refreshed => refreshed,
        }
    }

    /// Refreshes marked keys, first those of the served slots. Returns true if none is left.
    pub fn work_off_marks(&mut self) -> Result<bool, Error> {
        let marked = marked_slots(self.kv)?;
        let (hidden, served): (Vec<_>, Vec<_>) = marked.iter().partition(|slot| self.is_hidden(*slot));
        let mut done = Vec::new();
        for slot in served.into_iter().chain(hidden) {
            if !self.work_off_marks_in(slot.number())? {
                break;
            }
            done.push(slot);
        }
        let left = marked.difference(&SlotSet::from_slots(done));
        if left != marked {
            put_marked_slots(self.kv, &left);
        }
        Ok(left.is_empty())
    }

    fn work_off_marks_in(&mut self, slot: u16) -> Result<bool, Error> {
        let [from, to] = [slot, slot + 1].map(|slot| mark_of(slot, b""));
        loop {
            let keys = list(self.kv, &from, &to, from.len(), LISTED_MAX)?;
            for key in &keys {
                if !(self.goes_on)() {
                    return Ok(false);
                }
                self.indexes.iter().try_for_each(|index| self.refresh(index, key))?;
                self.kv.delete(mark_of(slot, key).into());
            }
            if keys.len() < LISTED_MAX {
                return Ok(true);
            }
        }
    }

    fn work_off_slots(&mut self, index: &Index, stale: &mut Stale) -> Result<(), Error> {
        let db = self.kv.databases().stored(0);
        let used = slots::used_slots(self.kv, &stale.slots, db)?;
        while (self.goes_on)() {
            let Some(mut cursor) = stale.cursor.take() else {
                let Some(slot) = self.first_with_work(index, &stale.slots, &used)? else {
                    stale.slots = SlotSet::default();
                    break;
                };
                let rest = SlotSet::from_ranges([(slot.number(), topology::SLOT_COUNT - 1)]);
                stale.slots = stale.slots.intersection(&rest);
                stale.cursor = Some(Cursor { slot, is_in_documents: true, key: Bytes::new() });
                continue;
            };
            match self.advance(index, db, &mut cursor)? {
                true => stale.slots = stale.slots.difference(&SlotSet::from_slots([cursor.slot])),
                false => stale.cursor = Some(cursor),
            }
        }
        Ok(())
    }

    /// Returns the first stale slot that has documents, or is among the ascending `used` ones.
    fn first_with_work(
        &mut self,
        index: &Index,
        stale: &SlotSet,
        used: &[Slot],
    ) -> Result<Option<Slot>, Error> {
        for &(first, last) in stale.ranges() {
            let next_used = used.get(used.partition_point(|slot| slot.number() < first));
            let with_keys = next_used.copied().filter(|slot| slot.number() <= last);
            let [from, to] =
                [first, with_keys.map_or(last + 1, Slot::number)].map(|it| index.keys().id_of(it, b""));
            let with_documents = list(self.kv, &from, &to, from.len(), 1)?.pop().map(|key| slot_of(&key));
            if let Some(slot) = with_documents.or(with_keys) {
                return Ok(Some(slot));
            }
        }
        Ok(None)
    }

    /// Refreshes the next keys of a slot. Returns true if those were its last.
    fn advance(&mut self, index: &Index, db: u8, cursor: &mut Cursor) -> Result<bool, Error> {
        let start = match cursor.is_in_documents {
            true => index.keys().id_of(cursor.slot.number(), b""),
            false => key::heads_of_slot(cursor.slot, db).from.to_vec(),
        };
        let prefix = index.definition.common_prefix();
        let [from, to] = [prefix.max(&cursor.key), prefix].map(|key| [&start[..], key].concat());
        let keys = list(self.kv, &from, &after(&to), start.len(), LISTED_MAX)?;
        for key in &keys {
            if !(self.goes_on)() {
                return Ok(false);
            }
            self.refresh(index, key)?;
            cursor.key = [&key[..], &[0]].concat().into();
        }
        if keys.len() < LISTED_MAX && cursor.is_in_documents {
            (cursor.is_in_documents, cursor.key) = (false, Bytes::new());
            return Ok(false);
        }
        Ok(keys.len() < LISTED_MAX)
    }
}
