//! Gives the values of earlier formats their present form, in slices and without a change that clients can see.
//!
//! A sorted set with a rank index gets pages. A hash or set that has parts although it fits into its head record moves
//! into it.

use std::ops::ControlFlow;

use bytes::Bytes;
use topology::SLOT_COUNT;

use crate::{
    EncodingLimits, Keyspace, Record, System, Type, WriteView, database, key,
    keyspace::Entry,
    kv::{Kv, KvMut, StoreError},
    layout::{Large, Small},
};

/// The key under which a store may remember its cursor. It is deleted when an older value arrives from elsewhere.
pub const CURSOR_KEY: &[u8] = &System::Conversion.prefix();
/// The cursor after the last slice.
pub const END: &[u8] = &[System::MARK];

/// The work of one slice, in pairs read, and the work that a seek and a change of a value count as.
const SLICE_WORK: usize = 2048;
const SEEK_WORK: usize = 16;
const SORTED_WORK: usize = SLICE_WORK / 2;
const BYTES_PER_PAIR: usize = 1 << 10;
/// The most slots of one slice, because a scan does not tell how many deleted keys it has passed.
const SLICE_SLOTS: u16 = 512;

/// Returns true if a head record may be in an older form.
pub(crate) fn is_due(record: &Record, head: &[u8]) -> bool {
    let large = || Large::of(record, head).ok().flatten();
    match record.kind {
        Type::SortedSet => large().is_some_and(|large| large.pages().is_none()),
        Type::Hash | Type::Set => large().is_some_and(|large| large.len() <= Small::LONG_ELEMENTS_MAX),
        _ => false,
    }
}

/// Converts a slice of the values from the store key `cursor` on, and returns the next cursor. The store's format must
/// allow the present forms.
pub fn advance(kv: &mut dyn WriteView, mut cursor: Bytes, now_ms: u64) -> Result<Bytes, StoreError> {
    if cursor == END || database::all().all(|db| kv.key_count(db) == 0) {
        return Ok(Bytes::from_static(END));
    }
    let first = key::slot_of_stored(&cursor).map_or(0, |slot| slot.number());
    let slots = key::slots(first, SLOT_COUNT.min(first + SLICE_SLOTS));
    let mut work = 0;
    while work < SLICE_WORK && cursor[..] < slots.to[..] {
        let due;
        (cursor, due) = search(kv, (&cursor[..]).max(&slots.from[..]), &slots.to, now_ms, &mut work)?;
        let Some(record) = due else { continue };
        let entry = Entry::of_live(cursor.clone(), record.clone());
        let mut keyspace = Keyspace::new(kv, key::place(&cursor)[2], now_ms, 0);
        if record.kind == Type::SortedSet {
            let mut set = keyspace.edit_sorted(entry, EncodingLimits::DEFAULT.sorted_set)?;
            set.begin_change()?;
            set.save();
            work += SORTED_WORK;
        } else {
            if let Some(payload) = inline(keyspace.kv, &record, &cursor, &mut work)? {
                keyspace.put(entry, &Record { large: false, place: None, payload, ..record });
            }
            cursor = [&cursor[..], &[0]].concat().into();
        }
    }
    Ok(if key::slot_of_stored(&cursor).is_some() { cursor } else { Bytes::from_static(END) })
}

/// Moves a stored cursor back to the beginning of its slot, because it may be the name of a deleted key.
pub fn rewind_to_slot(kv: &mut dyn KvMut) -> Result<(), StoreError> {
    if let Some(slot) = kv.get(CURSOR_KEY)?.and_then(|cursor| key::slot_of_stored(&cursor)) {
        let start = key::slots(slot.number(), SLOT_COUNT).from;
        kv.put(Bytes::from_static(CURSOR_KEY), Bytes::copy_from_slice(&start));
    }
    Ok(())
}

/// Returns the key and record of the next value that is due, or only the key at which the search continues.
fn search(
    kv: &mut dyn Kv,
    from: &[u8],
    to: &[u8],
    now_ms: u64,
    work: &mut usize,
) -> Result<(Bytes, Option<Record>), StoreError> {
    let mut found = (Bytes::copy_from_slice(to), None);
    *work += SEEK_WORK;
    kv.scan(from, to, &mut |stored, value| {
        *work += 1 + (stored.len() + value.len()) / BYTES_PER_PAIR;
        if let Some(part) = key::parse_part(stored) {
            found.0 = Bytes::copy_from_slice(&key::database_in_slot(part.slot, part.db).to);
            return ControlFlow::Break(());
        }
        let record = Record::decode(Bytes::copy_from_slice(value)).ok();
        found = match record.filter(|record| record.is_live(now_ms) && is_due(record, stored)) {
            Some(record) => (Bytes::copy_from_slice(stored), Some(record)),
            None if *work >= SLICE_WORK => ([stored, &[0]].concat().into(), None),
            None => return ControlFlow::Continue(()),
        };
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Returns the payload with all elements of a large hash or set, if they fit.
fn inline(
    kv: &mut dyn WriteView,
    record: &Record,
    head: &[u8],
    work: &mut usize,
) -> Result<Option<Bytes>, StoreError> {
    let Some(large) = Large::of(record, head)? else { return Ok(None) };
    let mut small = Small::new();
    let format = kv.format();
    let mut fits = true;
    *work += SEEK_WORK;
    large.scan_parts(kv, 0, &mut |part| {
        let bytes = part.name.len() + part.value.len();
        *work += 2 + bytes / BYTES_PER_PAIR;
        fits = small.admit_long(bytes, format)
            && small.put(part.name, part.value, part.expiry_ms).is_ok()
            && !small.is_overfull();
        if fits { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok((fits && small.len() == large.len()).then(|| small.into_payload()))
}

#[cfg(test)]
mod tests {
    use topology::Format;

    use super::*;
    use crate::{Reader, check::check_invariants, collection::Elements, mem::MemKv};

    const NAMES: [&[u8]; 4] = [b"job", b"renamed", b"wide", b"board"];

    fn record(kv: &mut MemKv, name: &[u8]) -> Record {
        Reader::new(kv, 3, 1000).peek(name).unwrap().unwrap()
    }

    fn shown(kv: &mut MemKv) -> [String; 4] {
        NAMES.map(|name| {
            let record = record(kv, name);
            let mut all = Elements::of(&record, 3, name).unwrap().all(kv).unwrap();
            all.sort_by_key(|element| element.name.clone());
            format!("{all:?} {:?} {:?} {}", record.expiry_ms, record.next_expiry(), record.is_compact())
        })
    }

    #[test]
    fn older_values_take_the_present_form_in_slices() {
        let (mut kv, limits) = (MemKv::default(), EncodingLimits::DEFAULT);
        kv.format = Some(Format(7));
        let mut keyspace = Keyspace::new(&mut kv, 3, 1000, 1);
        for (name, bytes) in [("job", 400), ("first", 100), ("wide", 3000)] {
            let entry = keyspace.entry(name.as_bytes()).unwrap();
            let mut hash = keyspace.create(entry, Type::Hash, limits.hash, Some(9000));
            (0..5).for_each(|field| {
                assert!(
                    hash.put_expiring(&[field], &vec![field; bytes], (field == 2).then_some(5000)).unwrap()
                )
            });
            hash.save();
        }
        let [from, to, board] =
            [b"first", NAMES[1], NAMES[3]].map(|name: &[u8]| keyspace.entry(name).unwrap());
        keyspace.rename(from, to).unwrap();
        let mut set = keyspace.create_sorted(board, limits.sorted_set, None);
        (0..200).for_each(|member| assert!(set.put(&[member], member.into()).unwrap()));
        set.save();
        assert_eq!(NAMES.map(|name| record(&mut kv, name).large), [true; 4]);

        let (before, mut cursor, mut slices) = (shown(&mut kv), Bytes::new(), 0);
        kv.format = None;
        kv.collect_events();
        while cursor != END {
            (cursor, slices) = (advance(&mut kv, cursor, 1000).unwrap(), slices + 1);
            check_invariants(&kv);
            assert_eq!(shown(&mut kv), before);
        }
        assert!(slices > 40 && kv.take_events().is_empty());
        assert_eq!(NAMES.map(|name| record(&mut kv, name).large), [false, false, true, true]);
        assert!(!is_due(&record(&mut kv, b"board"), &key::head(3, b"board")));
    }
}
