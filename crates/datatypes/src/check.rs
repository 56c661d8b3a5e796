//! Checks the invariants of [`crate::keyspace`] on an in-memory store, for the tests of this and other
//! crates.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::collection::sorted::{Scored, SortedSet};
use crate::collection::{Elements, Large, check_field_expiry};
use crate::database;
use crate::json::Document;
use crate::key;
use crate::list;
use crate::mem::MemKv;
use crate::record::{Record, Type};
use crate::stream;

/// The slot, database and id that together identify a large collection.
type Collection = (u16, u8, u64);

/// Panics unless the head records, key counts, expiry index and collection parts are consistent with each
/// other.
pub fn check_invariants(kv: &MemKv) {
    let mut counts: BTreeMap<(u8, u16), u64> = BTreeMap::new();
    let (mut indexed, mut expiring) = (Vec::new(), Vec::new());
    let mut named: BTreeMap<Collection, u64> = BTreeMap::new();
    let mut stored_parts: BTreeMap<Collection, u64> = BTreeMap::new();
    for (stored, value) in kv.pairs() {
        if let Some(head) = key::parse_head(stored) {
            let record = Record::decode(value.clone()).expect("a readable record");
            let expires = record.expiry_ms.is_some().then_some(database::expiring_of(head.db));
            for counted in std::iter::once(head.db).chain(expires) {
                *counts.entry((counted, head.slot.number())).or_default() += 1;
            }
            expiring.extend(record.next_expiry().map(|when| key::expiry(when, stored)));
            if record.kind == Type::Json {
                check_document(&record);
            }
            if let Some((id, parts)) = check_collection(kv, stored, &record) {
                let other = named.insert((head.slot.number(), head.db, id), parts);
                assert!(other.is_none(), "two keys share one collection id");
            }
        } else if let Some(part) = key::parse_part(stored) {
            *stored_parts.entry((part.slot.number(), part.db, part.id)).or_default() += 1;
        } else {
            assert!(key::parse_expiry(stored).is_some(), "a stray key {stored:?}");
            indexed.push(stored.clone());
        }
    }
    expiring.sort();
    assert_eq!(indexed, expiring);
    assert_eq!(stored_parts, named, "the stored parts differ from those that the head records declare");
    assert_eq!(*kv.counts(), counts, "key counts by database and slot");
}

/// Panics unless a stored JSON document can be parsed and serializes back to the same bytes.
fn check_document(record: &Record) {
    let document = Document::read(&record.payload).expect("a readable document");
    assert_eq!(document.payload().expect("a document within bounds"), record.payload);
}

/// Checks a collection, and returns its id and number of parts if it is large. Only a stream may be empty.
fn check_collection(kv: &MemKv, stored: &Bytes, record: &Record) -> Option<(u64, u64)> {
    if record.kind == Type::List {
        let parts = list::check::check(&mut kv.clone(), record, stored);
        return record.collection_id().map(|id| (id, parts));
    }
    if record.kind == Type::Stream {
        return Some((record.collection_id()?, stream::check(kv, stored, record)));
    }
    if let Some(large) = Large::of(record, stored).expect("a readable head record") {
        assert!(!large.is_empty());
        let others = match record.kind {
            Type::SortedSet => check_index(kv, stored, record),
            Type::Hash => check_field_expiry(&mut kv.clone(), record, stored),
            _ => 0,
        };
        return Some((record.collection_id()?, large.len() + others));
    }
    if matches!(record.kind, Type::Hash | Type::Set | Type::SortedSet) {
        let len = Elements::Small(record.payload.clone()).len().expect("readable elements");
        assert!(len > 0);
    }
    None
}

/// Checks that a large sorted set's index matches its elements, and returns the number of parts in the index.
fn check_index(kv: &MemKv, stored: &Bytes, record: &Record) -> u64 {
    let head = key::parse_head(stored).expect("a head record");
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
