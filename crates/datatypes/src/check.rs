//! Checks the invariants of [`crate::keyspace`] on an in-memory store, for the tests of this and other
//! crates.

use std::collections::BTreeMap;

use crate::displaced::Displaced;
use crate::mem::MemKv;
use crate::record::Record;
use crate::{database, key};

/// The slot, database and id that together identify a large collection.
type Collection = (u16, u8, u64);

/// Panics unless the head records, key counts, expiry index and collection parts are consistent with each
/// other.
pub fn check_invariants(kv: &MemKv) {
    let mut counts: BTreeMap<(u8, u16), u64> = BTreeMap::new();
    let mut indexed = Vec::new();
    let mut expiring = Vec::new();
    let mut listed = Vec::new();
    let mut displaced = Vec::new();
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
            let parts = record.kind.implementation().check(kv, stored, &record);
            if let Some(id) = record.collection_id() {
                let [high, low, db] = record.place_of_parts(stored);
                let other = named.insert((u16::from_be_bytes([high, low]), db, id), parts);
                displaced.extend(record.place.map(|place| (key::parts(&place, id).from, stored.clone())));
                assert!(other.is_none(), "two keys share one collection id");
            }
        } else if let Some(part) = key::parse_part(stored) {
            *stored_parts.entry((part.slot.number(), part.db, part.id)).or_default() += 1;
        } else if let Some(Displaced { parts, head }) = Displaced::parse(stored, value) {
            listed.push((parts.from, head));
        } else if stored[..] < key::System::Catalog.prefix()[..] {
            // Search indexes have an audit of their own.
            assert!(key::parse_expiry(stored).is_some(), "a stray key {stored:?}");
            indexed.push(stored.clone());
        }
    }
    displaced.sort();
    assert_eq!(listed, displaced, "the list of displaced values");
    expiring.sort();
    assert_eq!(indexed, expiring);
    assert_eq!(stored_parts, named, "the stored parts differ from those that the head records declare");
    assert_eq!(*kv.counts(), counts, "key counts by database and slot");
}
