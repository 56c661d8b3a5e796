//! Fuzzes the decoding and applying of log entries.
//!
//! The kind of a part names its section of the entry, which gets the correct length. Parts of kind `r` come first and
//! are taken as they are.

use std::collections::BTreeMap;

use bytes::Bytes;
use commands::wire::put_bytes;
use raft_rocks::{LogId, committed_leader_id};
use test_kit::fuzzer::{Fuzzer, Part, allocator, part};
use tikv_jemalloc_ctl::thread::allocatedp;
use topology::GroupId;

use super::{
    effects::{Effects, Op},
    state::GroupState,
};
use crate::engine::Engine;

const TERM: u64 = 2;
/// The keys and values that RocksDB has before each entry.
const STORED: [(&[u8], &[u8]); 3] = [(b"a", b"first"), (b"m", b"before"), (b"\xFF\x03x", b"")];

type Model = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn assemble(parts: &[Part]) -> Bytes {
    let section = |kind| parts.iter().filter(move |part| part.0 == kind).flat_map(|part| part.1.clone());
    let mut entry: Vec<u8> = section('r').collect();
    if parts.iter().any(|(kind, _)| *kind != 'r') {
        for kind in ['o', 'c', 's', 'l', 'n'] {
            put_bytes(&mut entry, &section(kind).collect::<Vec<_>>());
        }
    }
    entry.into()
}

fn samples() -> Vec<Vec<Part>> {
    let numbers =
        |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
    let sample = |version: u8, counts: &[&[u8]]| {
        let ops: [&[u8]; 5] = [
            b"\x01\x01k\x02v1",
            b"\x04\x01m\x06\x02\x01\x03new",
            b"\x04\x01m\x06\0\x05\0",
            b"\x02\x01z",
            b"\x03\x01a\x01c",
        ];
        let mut parts = vec![part('r', [vec![version], numbers(&[TERM, 1234])].concat())];
        parts.extend(ops.map(|op| part('o', op)));
        parts.extend(counts.iter().map(|change| part('c', change)));
        parts.push(part('s', [numbers(&[11, 5, 4]), b"\x05+OK\r\n".to_vec()].concat()));
        parts.push(part('s', [numbers(&[12, 0, 0]), vec![0]].concat()));
        parts.extend([part('l', numbers(&[9])), part('l', b"\x07\0\x09\0")]);
        parts.extend([part('n', numbers(&[10])), part('n', r#"{"user:*":{"phase":"active","since":3}}"#)]);
        parts
    };
    let by_slot: [&[u8]; 2] = [b"\x80\x3E\x03\x0D", b"\x01\x80\x02\x05\0\x09"];
    let mut samples = vec![sample(1, &[b"\x03\x02\0\0\0\0\0\0\0"]), sample(2, &by_slot), sample(3, &by_slot)];
    samples.push(vec![part('r', assemble(&samples[1]))]);
    // Many wide slot ranges must not be expanded slot by slot.
    samples.push([samples[1].clone(), vec![part('l', b"\0\0\xFF\xFF".repeat(200))]].concat());
    samples
}

/// Returns the value of each key after the entry, or `None` if the entry patches a key that it has written before,
/// which no leader does.
fn model_after(effects: &Effects, mut model: Model) -> Option<Model> {
    let mut written: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    for op in effects.ops() {
        let (key, value) = match op.unwrap() {
            Op::Put(key, value) => (key, Some(value.to_vec())),
            Op::Delete(key) => (key, None),
            Op::DeleteRange(from, to) => {
                model
                    .iter_mut()
                    .filter(|(key, _)| (from..to).contains(&&key[..]))
                    .for_each(|(_, value)| *value = None);
                written.push((from.to_vec(), to.to_vec()));
                continue;
            }
            Op::Patch(key, _) if written.iter().any(|(from, to)| (&from[..]..&to[..]).contains(&key)) => {
                return None;
            }
            Op::Patch(key, patch) => {
                let old = model.get_mut(key).unwrap().as_mut().unwrap();
                *old = [&old[..patch.head], patch.middle, &old[old.len() - patch.tail..]].concat();
                continue;
            }
        };
        model.insert(key.to_vec(), value);
        written.push((key.to_vec(), [key, b"\0"].concat()));
    }
    Some(model)
}

#[test]
fn fuzz_log_entries() {
    let dir = tempfile::tempdir().unwrap();
    let db = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "none").unwrap().open(GroupId(1)).unwrap();
    let mut batch = db.batch(0);
    STORED.iter().for_each(|(key, value)| batch.put(key, value));
    batch.write().unwrap();
    let mut before: Model = STORED.iter().map(|(key, value)| (key.to_vec(), Some(value.to_vec()))).collect();
    before.insert(b"k".to_vec(), None);
    // This crate's tests allocate with jemalloc, so its counter stands in for the fuzzer's allocator.
    let counter = allocatedp::read().unwrap();
    #[allow(unsafe_code)]
    // SAFETY: the counter is this thread's, which is running the test.
    let allocated = || unsafe { counter.get() };
    let dictionary: &[&[u8]] = &[
        b"",
        b"\0",
        b"\xFF",
        b"\x01m",
        b"\xFF\xFF\xFF\xFF\x07",
        b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x01",
    ];
    Fuzzer { samples: samples(), dictionary, cases: 3000, bytes_max: 1000 }.run(|parts| {
        let entry = assemble(parts);
        let mut state = GroupState::open(db.clone()).unwrap();
        let record =
            |state: &GroupState| (serde_json::to_string(&state.applied).unwrap(), state.sessions.len());
        let record_before = record(&state);
        let allocated_before = allocated();
        let outcome = state.apply(LogId::new(committed_leader_id(TERM, 1), 1), &entry);
        assert!(allocated() - allocated_before <= allocator::BYTES_MAX as u64);
        assert!(outcome.is_ok() || record(&state) == record_before, "a refused entry has changed the state");
        let effects =
            outcome.ok().map(|()| Effects::decode(&entry).unwrap()).filter(|effects| effects.term == TERM);
        let expected =
            effects.as_ref().map_or(Some(before.clone()), |effects| model_after(effects, before.clone()));
        for (key, value) in expected.into_iter().flatten() {
            assert_eq!(state.get(&key).unwrap().map(Vec::from), value, "{}", key.escape_ascii());
        }
        // The applied record must be readable after a restart.
        serde_json::from_str::<super::state::Applied>(&record(&state).0).unwrap();
        state.start_flush();
        effects.is_some()
    });
}
