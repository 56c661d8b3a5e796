//! The stored side of a move of slots between groups (ADR 58): writes the source's records into the target, and
//! deletes those that a group no longer needs.
//!
//! Only head records and parts travel. Key counts, the expiry index and the list of [displaced] values are derived from
//! the head records.

use std::ops::ControlFlow;

use bytes::Bytes;
use topology::{SLOT_COUNT, SlotSet};

use crate::{
    DatabaseMap, Record, conversion, database,
    derived::{self, Derived},
    displaced, key,
    kv::{KvMut, StoreError},
    slots,
};

/// The most entries of the expiry index that one call of [`forget_expiries`] examines.
const INDEX_ENTRIES_MAX: usize = 4096;

/// Gives the records of one group the database numbers of another.
#[derive(Clone, Copy)]
pub struct Renumbering<'a> {
    pub from: DatabaseMap<'a>,
    pub to: DatabaseMap<'a>,
}

impl Renumbering<'_> {
    fn database(self, db: u8) -> u8 {
        self.to.stored(self.from.selected(db))
    }

    /// Returns the new store key of a head record or part.
    pub fn key(self, stored: Bytes) -> Bytes {
        match stored.get(2) {
            Some(&db) if self.database(db) != db => key::in_database(&stored, self.database(db)),
            _ => stored,
        }
    }

    /// Returns the new value of a pair. Only the head record of a displaced value names a database.
    pub fn value(self, stored: &[u8], value: Bytes) -> Result<Bytes, StoreError> {
        if self.from == self.to || key::parse_head(stored).is_none() {
            return Ok(value);
        }
        let record = Record::decode(value.clone())?;
        let Some([high, low, db]) = record.place else { return Ok(value) };
        Ok(Record { place: Some([high, low, self.database(db)]), ..record }.encode())
    }

    /// Returns the ranges that have the new keys of `from <= key < to`.
    pub fn ranges(self, (from, to): (Bytes, Bytes)) -> Vec<(Bytes, Bytes)> {
        let Some(first) = key::slot_of_stored(&from).filter(|_| self.from != self.to) else {
            return vec![(from, to)];
        };
        let last = key::slot_of_stored(&to);
        let owned = Bytes::copy_from_slice;
        let is_first_cut = from.len() > size_of::<u16>();
        let whole = key::slots(
            first.number() + u16::from(is_first_cut),
            last.map_or(SLOT_COUNT, |slot| slot.number()),
        );
        let mut ranges =
            Vec::from_iter((whole.from < whole.to).then(|| (owned(&whole.from), owned(&whole.to))));
        let cut = last.into_iter().chain((is_first_cut && last != Some(first)).then_some(first));
        for range in cut.flat_map(|slot| (0..=u8::MAX).map(move |db| key::database_in_slot(slot, db))) {
            let start = (&from[..]).max(&range.from[..]);
            let end = (&to[..]).min(&range.to[..]);
            ranges.extend((start < end).then(|| (self.key(owned(start)), self.key(owned(end)))));
        }
        ranges
    }
}

/// Stores or deletes a head record or a part. `is_new` promises that the store does not have the key.
pub fn write(
    kv: &mut dyn KvMut,
    stored: Bytes,
    value: Option<Bytes>,
    is_new: bool,
) -> Result<(), StoreError> {
    if key::parse_head(&stored).is_some() {
        let old = if is_new { None } else { derived_from_stored(kv, &stored)? };
        derive(kv, &stored, old, value.clone().map(Record::decode).transpose()?.as_ref());
    }
    if is_new {
        kv.note_length(&stored, None);
    }
    match value {
        Some(value) => kv.put(stored, value),
        None => kv.delete(stored),
    }
    Ok(())
}

/// Counts and lists a head record that is about to be stored, and whose key the store does not have.
pub fn derive_new(kv: &mut dyn KvMut, head: &Bytes, record: &Record) {
    derive(kv, head, None, Some(record));
}

fn derive(kv: &mut dyn KvMut, head: &Bytes, old: Option<Derived>, new: Option<&Record>) {
    derived::update(kv, head, old, new.map(Derived::of));
    if new.is_some_and(|record| conversion::is_due(record, head)) {
        kv.delete(Bytes::from_static(conversion::CURSOR_KEY));
    }
}

/// Returns what is derived from the stored record of a key.
fn derived_from_stored(kv: &mut dyn KvMut, head: &Bytes) -> Result<Option<Derived>, StoreError> {
    let Some(stored) = kv.get(head)? else { return Ok(None) };
    let mut old = Derived::of(&Record::decode(stored)?);
    // After a RENAME, the value's new head record may have arrived first.
    if let Some(parts) = old.listed
        && kv.get(&displaced::key_of(&parts))?.as_ref() != Some(head)
    {
        old.listed = None;
    }
    Ok(Some(old))
}

/// Deletes ranges of store keys. Each has all head records of a slot's database or none, as those of commands do.
pub fn delete_ranges(kv: &mut dyn KvMut, ranges: &[(Bytes, Bytes)]) -> Result<(), StoreError> {
    let used: Vec<u8> = database::all().filter(|&db| kv.key_count(db) > 0).collect();
    let mut has_heads = false;
    for (from, to) in ranges {
        for &db in &used {
            let Some((first, last)) = slots_with_heads_in(from, to, db) else { continue };
            has_heads = true;
            for counter in [db, database::expiring_of(db)] {
                let removed = slots::key_count(kv, &SlotSet::from_ranges([(first, last)]), counter)?;
                kv.clear_key_count((first, last), counter, removed);
            }
        }
        kv.delete_range(from.clone(), to.clone());
    }
    if has_heads {
        let is_deleted = |head: &Bytes| ranges.iter().any(|(from, to)| (from..to).contains(&head));
        let listed = displaced::all(kv)?.into_iter();
        listed.filter(|value| is_deleted(&value.head)).for_each(|value| kv.delete(value.key()));
    }
    Ok(())
}

/// Returns the first and last slot whose head records of `db` lie in `from <= key < to`.
fn slots_with_heads_in(from: &[u8], to: &[u8], db: u8) -> Option<(u16, u16)> {
    let first = key::slot_of_stored(from)?;
    let first = first.number() + u16::from(from > &key::heads_of_slot(first, db).from[..]);
    let end = key::slot_of_stored(to)
        .map_or(SLOT_COUNT, |slot| slot.number() + u16::from(to >= &key::heads_of_slot(slot, db).to[..]));
    (first < end).then(|| (first, end - 1))
}

/// Deletes all records of `slots`, except for the parts of values whose keys are in other slots. Their entries in the
/// expiry index stay.
pub fn drop_slots(kv: &mut dyn KvMut, slots: &SlotSet) -> Result<(), StoreError> {
    let mut kept = displaced::all(kv)?;
    kept.retain(|value| !slots.contains(key::slot_of_head(&value.head)));
    let mut ranges = Vec::new();
    for range in key::slot_set(slots) {
        let around = displaced::around(&range.from, &range.to, &kept);
        ranges.extend(around.map(|(from, to)| (Bytes::copy_from_slice(from), Bytes::copy_from_slice(to))));
    }
    delete_ranges(kv, &ranges)
}

/// Deletes the entries of `slots` from a part of the expiry index, which begins at `from`, or at its start if that is
/// empty. Returns the start of the next part, or `None` after the last.
pub fn forget_expiries(
    kv: &mut dyn KvMut,
    slots: &SlotSet,
    from: &[u8],
) -> Result<Option<Bytes>, StoreError> {
    let all = key::expiry_all();
    let mut entries = Vec::new();
    let mut work = 0;
    let mut next = None;
    kv.scan(from.max(&all.from[..]), &all.to, &mut |stored, _| {
        if work >= INDEX_ENTRIES_MAX {
            next = Some(Bytes::copy_from_slice(stored));
            return ControlFlow::Break(());
        }
        work += 1 + stored.len() / 256;
        if key::expiry_place(stored).is_some_and(|(slot, _)| slots.contains(slot)) {
            entries.push(Bytes::copy_from_slice(stored));
        }
        ControlFlow::Continue(())
    })?;
    entries.into_iter().for_each(|entry| kv.delete(entry));
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renumbered_range_has_the_renumbered_keys() {
        let renumbering = Renumbering { from: DatabaseMap(&[1, 2, 0]), to: DatabaseMap(&[2, 1, 0]) };
        let places = (0..3).flat_map(|slot| [0, 1, 2, 0x7F, 0x80].map(|db| [0, slot, db]));
        let keys: Vec<Bytes> =
            places.flat_map(|place| [1, 2].map(|id| key::parts(&place, id).from.to_vec().into())).collect();
        let slots = [0, 1, 2, SLOT_COUNT].map(|slot| Bytes::from(slot.to_be_bytes().to_vec()));
        for from in keys.iter().chain(&slots) {
            for to in keys.iter().chain(&slots).filter(|to| from < *to) {
                let ranges = renumbering.ranges((from.clone(), to.clone()));
                for old in &keys {
                    let new = renumbering.key(old.clone());
                    assert_eq!(
                        ranges.iter().any(|(from, to)| (from..to).contains(&&new)),
                        (from..to).contains(&old)
                    );
                }
            }
        }
    }
}
