//! Tests what an export does with expiry times, by reading its file back.

use bytes::Bytes;
use topology::SlotSet;

use super::super::file::{HEADER_BYTES, Item, Reader};
use super::super::{Value, restore};
use super::{CHUNK_BYTES, Common, Exporter, Frame, Piece, Version};
use crate::collection::ListpackLimits;
use crate::mem::MemKv;
use crate::{Field, Keyspace, Type};

/// Returns a store with a string that expires at 2000, and a small and a large hash whose fields expire at
/// 2000 and 3000.
fn store() -> MemKv {
    let mut kv = MemKv::default();
    let mut keyspace = Keyspace::new(&mut kv, 3, 1000, 1);
    let entry = keyspace.entry(b"string").unwrap();
    keyspace.put_string(entry, &vec![b'x'; 3 * CHUNK_BYTES], Some(2000));
    for (name, entries) in [("small", 8), ("large", 1)] {
        let entry = keyspace.entry(name.as_bytes()).unwrap();
        let mut hash = keyspace.create(entry, Type::Hash, ListpackLimits { entries, value_bytes: 8 }, None);
        hash.put_expiring(b"early", b"1", Some(2000)).unwrap();
        hash.put_expiring(b"late", b"2", Some(3000)).unwrap();
        hash.save();
    }
    kv
}

/// Exports the store at `now_ms`, and returns the name and DUMP payload of each key in the file.
fn exported(version: Version, now_ms: u64) -> Vec<(Bytes, Bytes)> {
    let (mut frame, start) =
        Frame::begin(&Common { version, libraries: Vec::new(), indexes: Bytes::new() }, now_ms, None);
    let mut file = start.to_vec();
    let exporter = Exporter { kv: store(), slots: &SlotSet::all(), now_ms, is_wanted: &|_, _| true };
    let mut add = |piece| match piece {
        Piece::Bytes(bytes) if bytes.len() <= CHUNK_BYTES => file.extend(frame.pass(bytes)),
        _ => panic!("a namespace or an oversized chunk"),
    };
    exporter.keys(version, &mut add).unwrap();
    file.extend(frame.end());
    let (header, mut rest) = file.split_first_chunk::<HEADER_BYTES>().unwrap();
    let (mut reader, mut keys) = (Reader::new(header).unwrap(), Vec::new());
    while !rest.is_empty() {
        let (item, consumed) = reader.next_item(rest).unwrap().unwrap();
        if let Item::Key(key) = item {
            keys.push((key.name, key.payload));
        }
        rest = &rest[consumed..];
    }
    keys
}

#[test]
fn expired_keys_and_fields_are_left_out() {
    for version in [Version::Redis74, Version::Valkey9] {
        assert_eq!(exported(version, 1999).len(), 3);
        let late = Field { name: "late".into(), value: "2".into(), expiry_ms: Some(3000) };
        let hashes = exported(version, 2000);
        assert_eq!(hashes.len(), 2);
        for (_, payload) in hashes {
            assert_eq!(restore(&payload), Ok(Value::ExpiringHash(vec![late.clone()])));
        }
    }
    assert_eq!(exported(Version::Redis70, 3000), []);
}

#[test]
fn field_expiry_is_found_and_never_dropped() {
    let slots = SlotSet::all();
    let at = |now_ms| Exporter { kv: store(), slots: &slots, now_ms, is_wanted: &|_, _| true };
    assert!(at(2999).needs().unwrap().field_expiry);
    assert!(!at(3000).needs().unwrap().field_expiry);
    assert!(at(2999).keys(Version::Redis72, &mut drop).is_err());
}

/// Returns the sum of a database whose one hash has these fields, and is small up to this number of `entries`.
fn sum_of_hash(entries: u64, fields: &[(&str, &str, Option<u64>)]) -> u64 {
    let mut kv = MemKv::default();
    let mut keyspace = Keyspace::new(&mut kv, 0, 1000, 1);
    let entry = keyspace.entry(b"hash").unwrap();
    let mut hash = keyspace.create(entry, Type::Hash, ListpackLimits { entries, value_bytes: 8 }, None);
    for (name, value, expiry_ms) in fields {
        hash.put_expiring(name.as_bytes(), value.as_bytes(), *expiry_ms).unwrap();
    }
    hash.save();
    Exporter { kv, slots: &SlotSet::all(), now_ms: 0, is_wanted: &|_, _| true }.digests().unwrap()[0].sum
}

#[test]
fn a_digest_depends_on_the_values_and_not_on_their_encoding_or_order() {
    let [a, b] = [("a", "1", None), ("b", "2", Some(2000))];
    let sum = sum_of_hash(8, &[a, b]);
    assert_eq!([sum_of_hash(8, &[b, a]), sum_of_hash(1, &[a, b])], [sum; 2]);
    for other in [&[a][..], &[a, ("b", "2", Some(2001))], &[("a", "2", None), ("b", "1", Some(2000))]] {
        assert_ne!(sum_of_hash(8, other), sum, "{other:?}");
    }
}
