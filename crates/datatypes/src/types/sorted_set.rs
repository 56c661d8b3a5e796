//! Implements [`DataType`] for sorted sets.

use bytes::Bytes;

use super::export::Counted;
use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Value,
    Version, check_elements, expect_new,
};
use crate::rdb_codec::sorted::{self, put_member};
use crate::{Boundary, Kv, Record, Scored, SortedSet, StoreError, key};

/// The members that DUMP reads at once.
const PAGE_MEMBERS: u64 = 1024;

pub(super) struct SortedSets;

impl DataType for SortedSets {
    fn encoding(&self, record: &Record) -> &'static str {
        if record.is_compact() { "listpack" } else { "skiplist" }
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        let elements = check_elements(kv, head, record);
        if record.large { check_index(kv, head, record) } else { elements }
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, print_score: PrintScore) -> Result<Bytes, StoreError> {
        let elements = SortedSet::of(&key.record, key.db, key.name)?.slice(kv, 0..u64::MAX)?;
        Ok(sorted::dump_sorted_set(&elements, !key.record.is_compact(), print_score))
    }

    fn dump_large(&self, kv: &mut dyn Kv, key: &Key<'_>, out: &mut Chunks<'_>) -> Result<bool, StoreError> {
        let set = SortedSet::of(&key.record, key.db, key.name)?;
        let len = set.len()?;
        let mut members = Counted::of_dump(out, sorted::DOUBLES, len);
        // Redis begins with the highest score.
        for page in (0..len.div_ceil(PAGE_MEMBERS)).rev() {
            for Scored { member, score } in
                set.slice(kv, page * PAGE_MEMBERS..(page + 1) * PAGE_MEMBERS)?.iter().rev()
            {
                _ = members.add(|out| put_member(out, member, *score));
            }
        }
        members.finish().map(|()| true)
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, _: Version, out: &mut Chunks<'_>) -> Exported {
        let set = SortedSet::of(&key.record, key.db, key.name)?;
        let mut members = key.start_collection(out, sorted::DOUBLES, set.len()?);
        set.scan(kv, &Boundary::start(), &mut |member, score| {
            members.add(|out| put_member(out, member, score))
        })?;
        members.finish()
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        let elements = match form {
            sorted::TEXTS => sorted::read(input, sorted::text),
            sorted::DOUBLES => sorted::read(input, sorted::double),
            sorted::ZIPLIST => sorted::read_ziplist(input),
            sorted::LISTPACK => sorted::read_listpack(input),
            _ => return None,
        };
        Some(elements.map(Value::SortedSet))
    }
}

pub(super) fn store(elements: &[Scored], target: Target<'_, '_>) -> Result<(), RestoreError> {
    let mut set = target.keyspace.create_sorted(target.entry, target.limits.sorted_set, target.expiry_ms);
    if !set.fill(elements.iter().map(|element| (element.score, &element.member[..])))? {
        for Scored { member, score } in elements {
            expect_new(set.put(member, *score)?)?;
        }
    }
    set.save();
    Ok(())
}

/// Checks that a large sorted set's index matches its elements, and returns the number of its parts.
fn check_index(kv: &MemKv, head: &[u8], record: &Record) -> u64 {
    let head = key::parse_head(head).expect("a head record");
    let set = SortedSet::of(record, head.db, head.key).expect("a readable head record");
    let kv = &mut kv.clone();
    let ordered = set.slice(kv, 0..u64::MAX).expect("a readable index");
    assert_eq!(ordered.len() as u64, set.len().expect("a length"));
    for Scored { member, score } in ordered {
        let element = set.score(kv, &member).expect("a readable element").expect("a member of the index");
        assert_eq!(element.to_bits(), score.to_bits());
    }
    set.check_index(kv)
}
