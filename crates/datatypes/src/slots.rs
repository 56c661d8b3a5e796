//! Scans, counts and deletes the keys of entire slots.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::database;
use crate::displaced::{self, Displaced};
use crate::key::{self, HeadKey, KeyBuf, System};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::{self, Type};
use topology::{SLOT_COUNT, Slot, SlotSet};

/// The callback of a key scan, called with the name and type of each live key of a slot, in key order.
pub type VisitKey<'a> = dyn FnMut(&[u8], Type) -> ControlFlow<()> + 'a;

/// Visits the keys of `db` in `slot` that have not expired at `now_ms`.
pub fn keys_of_slot(
    kv: &mut dyn Kv,
    slot: Slot,
    db: u8,
    now_ms: u64,
    visit: &mut VisitKey<'_>,
) -> Result<(), StoreError> {
    keys_of_slot_from(kv, slot, db, b"", now_ms, visit)
}

/// Visits the keys of `db` in `slot` that have not expired at `now_ms`, starting at the key `first`.
pub fn keys_of_slot_from(
    kv: &mut dyn Kv,
    slot: Slot,
    db: u8,
    first: &[u8],
    now_ms: u64,
    visit: &mut VisitKey<'_>,
) -> Result<(), StoreError> {
    let range = key::heads_of_slot(slot, db);
    let mut from = KeyBuf::from(&range.from[..]);
    from.extend_from_slice_copy(first);
    let mut failed = None;
    kv.scan(&from, &range.to, &mut |stored, value| {
        let Some(HeadKey { key, .. }) = key::parse_head(stored) else { return ControlFlow::Continue(()) };
        match record::peek(value) {
            Ok((kind, expiry_ms)) if expiry_ms.is_none_or(|when| now_ms < when) => visit(key, kind),
            Ok(_) => ControlFlow::Continue(()),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    failed.map_or(Ok(()), Err)
}

/// The number of consecutive pairs of other kinds at which a walk seeks past them.
const OTHER_PAIRS_MAX: usize = 8;
/// The slots whose counts a walk reads first, because it may end soon.
const RUN_SLOTS_FIRST: u16 = 32;
/// The most slots in one scan of a walk, and the most consecutive ones without keys among them.
const RUN_SLOTS_MAX: u16 = 512;
const GAP_SLOTS_MAX: u16 = 4;

/// The callback of a walk, called with each key and its type, or `None` if it has expired.
pub type VisitStored<'a> = dyn FnMut(HeadKey<'_>, Option<Type>) -> ControlFlow<()> + 'a;

/// Visits the keys of `db` in those of `slots` that are in `range`, in stored order. In the range's first slot it
/// begins at the key `first`. Slots without keys, and whatever was deleted in them, are not read.
pub fn walk(
    kv: &mut dyn Kv,
    slots: &SlotSet,
    (range, first): (std::ops::Range<u16>, &[u8]),
    db: u8,
    now_ms: u64,
    visit: &mut VisitStored<'_>,
) -> Result<(), StoreError> {
    let end = range.end.min(SLOT_COUNT);
    let mut next = range.start;
    let mut counted = next..next;
    let mut counts = None;
    while next < end {
        if !counted.contains(&next) {
            counted = next..end.min(next + if next == range.start { RUN_SLOTS_FIRST } else { RUN_SLOTS_MAX });
            counts = kv.key_counts_in(db, counted.clone());
        }
        let used = |number: u16| {
            let has_keys =
                counts.as_ref().is_none_or(|counts| counts[usize::from(number - counted.start)] > 0);
            Slot::new(number).filter(|&slot| has_keys && slots.contains(slot))
        };
        let Some(slot) = (next..counted.end).find_map(used) else {
            next = counted.end;
            continue;
        };
        let mut from = KeyBuf::from(&key::heads_of_slot(slot, db).from[..]);
        from.extend_from_slice_copy(if slot.number() == range.start { first } else { b"" });
        let mut last = slot;
        while let Some(near) =
            (last.number() + 1..counted.end.min(last.number() + 2 + GAP_SLOTS_MAX)).find_map(used)
        {
            last = near;
        }
        next = last.number() + 1;
        let mut others = 0;
        let mut outcome = None;
        kv.scan(&from, &key::heads_of_slot(last, db).to, &mut |stored, value| {
            let Some(head) =
                key::parse_head(stored).filter(|head| head.db == db && slots.contains(head.slot))
            else {
                others += 1;
                let Some(at) = key::slot_of_stored(stored).filter(|_| others >= OTHER_PAIRS_MAX) else {
                    return ControlFlow::Continue(());
                };
                next = at.number() + u16::from(stored >= &key::heads_of_slot(at, db).from[..]);
                return ControlFlow::Break(());
            };
            others = 0;
            outcome = match record::peek(value) {
                Ok((kind, expiry_ms)) => {
                    let live = expiry_ms.is_none_or(|when| now_ms < when).then_some(kind);
                    visit(head, live).break_value().map(Ok)
                }
                Err(error) => Some(Err(error)),
            };
            if outcome.is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        if let Some(outcome) = outcome {
            return outcome;
        }
    }
    Ok(())
}

/// Returns the first key of `db` in `slot` that is greater than or equal to `from`, even if it has expired.
pub fn first_key_from(kv: &mut dyn Kv, slot: Slot, db: u8, from: &[u8]) -> Result<Option<Bytes>, StoreError> {
    let range = key::heads_of_slot(slot, db);
    let mut first = None;
    kv.scan(&[&range.from[..], from].concat(), &range.to, &mut keep_key(&mut first))?;
    Ok(first)
}

/// Returns the last key of `db` in `slot` that starts with `prefix`, even if it has expired.
pub fn last_key_with(
    kv: &mut dyn Kv,
    slot: Slot,
    db: u8,
    prefix: &[u8],
) -> Result<Option<Bytes>, StoreError> {
    let range = key::heads_of_slot(slot, db);
    let from = [&range.from[..], prefix].concat();
    let mut to = from.clone();
    while to.pop_if(|byte| *byte == u8::MAX).is_some() {}
    to.last_mut().into_iter().for_each(|byte| *byte += 1);
    let mut last = None;
    kv.scan_back(&from, &to, &mut keep_key(&mut last))?;
    Ok(last)
}

fn keep_key(kept: &mut Option<Bytes>) -> impl FnMut(&[u8], &[u8]) -> ControlFlow<()> {
    |stored, _| {
        *kept = key::parse_head(stored).map(|head| Bytes::copy_from_slice(head.key));
        ControlFlow::Break(())
    }
}

/// Returns the exact number of keys of `db` in `slots`, including expired keys that are not yet deleted. Pass
/// [`database::expiring_of`] to count only keys that have an expiry. Scans the keys only if the store has no
/// slot counts.
pub fn key_count(kv: &mut dyn Kv, slots: &SlotSet, db: u8) -> Result<u64, StoreError> {
    Ok(key_counts(kv, slots, db)?.into_iter().sum())
}

/// Returns the number of keys of `db` in each contiguous range of `slots`.
fn key_counts(kv: &mut dyn Kv, slots: &SlotSet, db: u8) -> Result<Vec<u64>, StoreError> {
    let total = kv.key_count(db);
    if total == 0 {
        return Ok(vec![0; slots.ranges().len()]);
    }
    if *slots == SlotSet::all() {
        return Ok(vec![total]);
    }
    let ranges = slots.ranges().iter().copied();
    if let Some(counts) = kv.key_counts(db) {
        let sum = |(first, last)| {
            counts[usize::from(first)..=usize::from(last)].iter().copied().map(u64::from).sum()
        };
        return Ok(ranges.map(sum).collect());
    }
    ranges.map(|range| count_by_scanning(kv, range, db)).collect()
}

fn count_by_scanning(kv: &mut dyn Kv, (first, last): (u16, u16), db: u8) -> Result<u64, StoreError> {
    let mut from = first;
    let mut count = 0;
    let mut failed = None;
    let expires = |value: &[u8]| record::peek(value).map(|(_, expiry_ms)| expiry_ms.is_some());
    while let Some(slot) = next_used_slot(kv, from, last + 1, database::counted_by(db))? {
        let range = key::heads_of_slot(slot, database::counted_by(db));
        kv.scan(&range.from, &range.to, &mut |_, value| {
            match if database::is_expiring(db) { expires(value) } else { Ok(true) } {
                Ok(counts) => count += u64::from(counts),
                Err(error) => failed = Some(error),
            }
            if failed.is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        from = slot.number() + 1;
    }
    failed.map_or(Ok(count), Err)
}

/// Returns the first slot in `from..end` that has a key of `db`, expired or not. Skips the data of other
/// databases without reading it, but seeks once for each slot that has any: prefer [`used_slots`].
fn next_used_slot(kv: &mut dyn Kv, from: u16, end: u16, db: u8) -> Result<Option<Slot>, StoreError> {
    let end = end.min(SLOT_COUNT);
    let mut next = from;
    while let Some(slot) = Slot::new(next).filter(|_| next < end) {
        let start = key::heads_of_slot(slot, db).from;
        let mut found = None;
        kv.scan(&start, &end.to_be_bytes(), &mut |stored, _| {
            found = stored.first_chunk::<4>().copied();
            ControlFlow::Break(())
        })?;
        let Some([high, low, at_db, kind]) = found else { return Ok(None) };
        let number = u16::from_be_bytes([high, low]);
        next = match [at_db, kind].as_slice().cmp(&start[2..]) {
            Ordering::Equal => return Ok(Slot::new(number)),
            Ordering::Less => number,
            Ordering::Greater => number + 1,
        };
    }
    Ok(None)
}

/// Returns the first slot in `from..end` that is in `slots` and has a key of `db`, expired or not.
pub(crate) fn next_used_slot_of(
    kv: &mut dyn Kv,
    slots: &SlotSet,
    from: u16,
    end: u16,
    db: u8,
) -> Result<Option<Slot>, StoreError> {
    let mut next = Some(from);
    while let Some(from) = next {
        let Some(slot) = next_used_slot(kv, from, end, db)? else { return Ok(None) };
        if slots.contains(slot) {
            return Ok(Some(slot));
        }
        let following = slots.ranges().partition_point(|&(first, _)| first < slot.number());
        next = slots.ranges().get(following).map(|&(first, _)| first);
    }
    Ok(None)
}

/// Deletes all keys and namespace shards of `db` in `slots`. Other databases are not changed.
pub fn flush_database(kv: &mut dyn KvMut, slots: &SlotSet, db: u8) -> Result<(), StoreError> {
    if [db, database::shards_of(db)].iter().all(|&db| kv.key_count(db) == 0) {
        return Ok(());
    }
    flush(kv, slots, &[db, database::shards_of(db)])
}

/// Deletes all keys of all databases in `slots`.
pub fn flush_all(kv: &mut dyn KvMut, slots: &SlotSet) -> Result<(), StoreError> {
    flush(kv, slots, &database::all().collect::<Vec<_>>())
}

/// Deletes all keys of the databases `flushed` in `slots`. If that empties the store, it takes three range
/// deletes. Otherwise it takes one for each range of slots, or one for each slot if other databases have keys
/// in the range.
pub fn flush(kv: &mut dyn KvMut, slots: &SlotSet, flushed: &[u8]) -> Result<(), StoreError> {
    let mut emptied = Vec::new();
    let mut used = BTreeSet::new();
    let mut removed = 0;
    for &db in flushed {
        for counted in [db, database::expiring_of(db)] {
            let counts = key_counts(kv, slots, counted)?;
            for (&range, count) in slots.ranges().iter().zip(counts).filter(|(_, count)| *count > 0) {
                emptied.push((range, counted, count));
                removed += if counted == db { count } else { 0 };
                used.insert(range);
            }
        }
    }
    let all: u64 = database::all().map(|db| kv.key_count(db)).sum();
    if removed == all && kv.hidden_slots().is_none() {
        remove_everything(kv);
    } else if removed > 0 {
        remove_from_index(kv, slots, flushed)?;
        let kept = remove_displaced(kv, slots, flushed)?;
        remove_pairs(kv, used, flushed, &kept)?;
    }
    emptied.into_iter().for_each(|(range, db, count)| kv.clear_key_count(range, db, count));
    Ok(())
}

fn remove_everything(kv: &mut dyn KvMut) {
    for range in [key::all_slots(), key::expiry_all(), System::Displaced.range()] {
        kv.delete_range(Bytes::copy_from_slice(&range.from), Bytes::copy_from_slice(&range.to));
    }
}

/// Deletes the parts of the displaced values that a flush deletes. Returns the other displaced values.
fn remove_displaced(
    kv: &mut dyn KvMut,
    slots: &SlotSet,
    flushed: &[u8],
) -> Result<Vec<Displaced>, StoreError> {
    let is_flushed = |head: HeadKey<'_>| flushed.contains(&head.db) && slots.contains(head.slot);
    let mut kept = displaced::all(kv)?;
    for value in kept.extract_if(.., |value| key::parse_head(&value.head).is_some_and(is_flushed)) {
        kv.delete_range(Bytes::copy_from_slice(&value.parts.from), Bytes::copy_from_slice(&value.parts.to));
        kv.delete(value.key());
    }
    Ok(kept)
}

fn remove_pairs(
    kv: &mut dyn KvMut,
    ranges: BTreeSet<(u16, u16)>,
    flushed: &[u8],
    kept: &[Displaced],
) -> Result<(), StoreError> {
    let others: Vec<u8> = database::all().filter(|db| !flushed.contains(db)).collect();
    for (first, last) in ranges {
        let range = SlotSet::from_ranges([(first, last)]);
        let mut is_shared = false;
        for &db in &others {
            is_shared |= !used_slots(kv, &range, db)?.is_empty();
        }
        if !is_shared {
            let range = key::slots(first, last + 1);
            displaced::delete_around(kv, &range.from, &range.to, kept);
            continue;
        }
        for &db in flushed {
            for slot in used_slots(kv, &range, db)? {
                let range = key::database_in_slot(slot, db);
                displaced::delete_around(kv, &range.from, &range.to, kept);
            }
        }
    }
    Ok(())
}

/// Returns those of `slots` that have keys of `db`, expired or not.
pub fn used_slots(kv: &mut dyn Kv, slots: &SlotSet, db: u8) -> Result<Vec<Slot>, StoreError> {
    if kv.key_count(db) == 0 {
        return Ok(Vec::new());
    }
    if let Some(counts) = kv.key_counts(db) {
        return Ok(slots.iter().filter(|slot| counts[usize::from(slot.number())] > 0).collect());
    }
    let mut used = Vec::new();
    let mut from = 0;
    while let Some(slot) = next_used_slot_of(kv, slots, from, SLOT_COUNT, db)? {
        used.push(slot);
        from = slot.number() + 1;
    }
    Ok(used)
}

/// The maximum number of expiry index entries that a flush examines. The index is ordered by time, so entries
/// of flushed keys are mixed with all others. Entries beyond this limit are left dangling; they are deleted
/// when their time comes or when the entire store is flushed.
const INDEX_ENTRIES_MAX: usize = 10_000;

fn remove_from_index(kv: &mut dyn KvMut, slots: &SlotSet, flushed: &[u8]) -> Result<(), StoreError> {
    let is_flushed = |(slot, db)| flushed.contains(&db) && slots.contains(slot);
    let mut entries = Vec::new();
    let mut seen = 0;
    let all = key::expiry_all();
    kv.scan(&all.from, &all.to, &mut |stored, _| {
        if key::expiry_place(stored).is_some_and(is_flushed) {
            entries.push(Bytes::copy_from_slice(stored));
        }
        seen += 1;
        if seen < INDEX_ENTRIES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    entries.into_iter().for_each(|entry| kv.delete(entry));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::check_invariants;
    use crate::keyspace::Keyspace;
    use crate::kv::Visit;
    use crate::mem::MemKv;

    fn set(kv: &mut MemKv, db: u8, key: &[u8], expiry_ms: Option<u64>) {
        let mut keyspace = Keyspace::new(kv, db, 1000, 1);
        let entry = keyspace.entry(key).unwrap();
        keyspace.put_string(entry, b"v", expiry_ms);
    }

    fn filled() -> MemKv {
        let mut kv = MemKv::default();
        for i in 0..300u32 {
            let key = format!("key:{i}");
            set(&mut kv, (i % 3) as u8, key.as_bytes(), (i % 2 == 0).then_some(5000));
        }
        kv
    }

    fn count_keys(kv: &mut MemKv, db: u8, now_ms: u64) -> (u64, u64) {
        let (mut stored, mut live, mut from) = (0, 0, 0);
        while let Some(slot) = next_used_slot(kv, from, SLOT_COUNT, db).unwrap() {
            let here = key_count(kv, &SlotSet::from_slots([slot]), db).unwrap();
            assert!(here > 0);
            stored += here;
            keys_of_slot(kv, slot, db, now_ms, &mut |_, _| {
                live += 1;
                ControlFlow::Continue(())
            })
            .unwrap();
            from = slot.number() + 1;
        }
        (stored, live)
    }

    #[test]
    fn scanning_used_slots_finds_every_key_of_a_database() {
        let mut kv = filled();
        for db in 0..3 {
            assert_eq!(count_keys(&mut kv, db, 1000), (100, 100));
            assert_eq!(count_keys(&mut kv, db, 5000), (100, 50));
        }
        assert_eq!(count_keys(&mut kv, 3, 1000), (0, 0));
    }

    #[test]
    fn flushing_one_database_spares_the_others() {
        let mut kv = filled();
        flush_database(&mut kv, &SlotSet::all(), 1).unwrap();
        check_invariants(&kv);
        assert_eq!([0, 1, 2].map(|db| kv.key_count(db)), [100, 0, 100]);
        assert_eq!([0, 1, 2].map(|db| kv.key_count(database::expiring_of(db))), [50, 0, 50]);
        assert_eq!(count_keys(&mut kv, 0, 1000), (100, 100));
        assert_eq!(count_keys(&mut kv, 1, 1000), (0, 0));
        assert_eq!(kv.len(), 300, "200 head records and 100 index entries");
        flush_all(&mut kv, &SlotSet::all()).unwrap();
        assert!(kv.is_empty());
        assert_eq!([0, 1, 2].map(|db| kv.key_count(db)), [0, 0, 0]);
        assert_eq!([0, 1, 2].map(|db| kv.key_count(database::expiring_of(db))), [0, 0, 0]);
    }

    /// Returns the slots of three masters. The second master has two ranges.
    fn shares() -> [SlotSet; 3] {
        let part = |ranges: &[(u16, u16)]| {
            SlotSet::from_slots(ranges.iter().flat_map(|&(a, b)| (a..=b).filter_map(Slot::new)))
        };
        [part(&[(0, 4999)]), part(&[(5000, 8000), (9000, 16383)]), part(&[(8001, 8999)])]
    }

    #[test]
    fn flushing_some_slots_spares_the_others() {
        for databases in [1, 3] {
            let (mut kv, shares) = (MemKv::default(), shares());
            for i in 0..300u16 {
                set(
                    &mut kv,
                    (i % databases) as u8,
                    format!("key:{i}").as_bytes(),
                    (i % 2 == 0).then_some(5000),
                );
            }
            let counts = |kv: &mut MemKv| shares.each_ref().map(|slots| key_count(kv, slots, 0).unwrap());
            let [first, second, third] = counts(&mut kv);
            assert_eq!(first + second + third, kv.key_count(0));
            flush_database(&mut kv, &shares[1], 0).unwrap();
            check_invariants(&kv);
            assert_eq!(counts(&mut kv), [first, 0, third]);
            assert_eq!(kv.key_count(1), if databases == 1 { 0 } else { 100 });
            flush_all(&mut kv, &shares[0]).unwrap();
            check_invariants(&kv);
            assert_eq!(counts(&mut kv), [0, 0, third]);
            flush_all(&mut kv, &shares[2]).unwrap();
            flush_all(&mut kv, &shares[1]).unwrap();
            assert!(kv.is_empty());
        }
    }

    /// A store that has no key counts for individual slots.
    struct Uncounted(MemKv);

    impl Kv for Uncounted {
        fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.0.get(key)
        }

        fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
            self.0.scan(from, to, visit)
        }

        fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
            self.0.scan_back(from, to, visit)
        }

        fn key_count(&self, db: u8) -> u64 {
            self.0.key_count(db)
        }

        fn key_counts_in(&self, _: u8, _: std::ops::Range<u16>) -> Option<Vec<u32>> {
            None
        }
    }

    #[test]
    fn counting_by_scan_matches_the_stored_counts() {
        let mut kv = filled();
        let mut uncounted = Uncounted(kv.clone());
        for slots in shares().iter().chain([&SlotSet::all(), &SlotSet::default()]) {
            for db in [0, 1, 2, 3].into_iter().flat_map(|db| [db, database::expiring_of(db)]) {
                let expected = key_count(&mut kv, slots, db).unwrap();
                assert_eq!(key_count(&mut uncounted, slots, db).unwrap(), expected);
            }
        }
    }

    #[test]
    fn index_entries_left_by_a_flush_expire_nothing() {
        let (mut kv, when) = (MemKv::default(), 5000);
        let keys = INDEX_ENTRIES_MAX as u64 + 500;
        (0..keys).for_each(|i| set(&mut kv, 1, format!("key:{i}").as_bytes(), Some(when + i)));
        set(&mut kv, 0, b"stays", Some(when + keys));
        flush_database(&mut kv, &SlotSet::all(), 1).unwrap();
        assert_eq!((kv.key_count(0), kv.key_count(1), kv.len()), (1, 0, 2 + 500));
        assert_eq!(crate::active_expire(&mut kv, when + keys - 1, usize::MAX).unwrap().expired, 0);
        check_invariants(&kv);
    }
}
