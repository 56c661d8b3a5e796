//! Tests the rank index against an ordered map, and checks its read and write costs.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::RankIndex;
use crate::counting::Counting;
use crate::kv::KvMut;
use crate::mem::MemKv;
use crate::random::Random;

const HEAD: [u8; 5] = [0, 0, 0, 1, b'k'];

/// Returns the first byte of a value as its weight.
fn first_byte(value: &[u8]) -> Option<u64> {
    value.first().map(|&byte| byte.into())
}

/// Returns an index in which separators are frequent, so that a few entries already create many levels.
fn low(seed: u64) -> RankIndex {
    RankIndex { level_bits: 1, ..RankIndex::new(&HEAD, 7, seed, first_byte) }
}

#[derive(Debug, Clone)]
enum Step {
    Put(u8, u8),
    Remove(u8),
    RemoveRange(u8, u8),
}

fn step() -> impl Strategy<Value = Step> {
    let key = 0..40u8;
    prop_oneof![
        8 => (key.clone(), 1..5u8).prop_map(|(key, weight)| Step::Put(key, weight)),
        4 => key.clone().prop_map(Step::Remove),
        1 => (key.clone(), key).prop_map(|(from, to)| Step::RemoveRange(from, to)),
    ]
}

/// Maps a number to a test key. The keys have different lengths, and one is empty.
fn key(number: u8) -> Vec<u8> {
    vec![number / 3; usize::from(number.div_ceil(3))]
}

fn take(index: &mut RankIndex, kv: &mut MemKv, model: &mut BTreeMap<Vec<u8>, u8>, step: &Step) {
    match *step {
        Step::Put(at, weight) => {
            index.remove(kv, &key(at)).unwrap();
            index.put_new(kv, &key(at), &[weight]).unwrap();
            model.insert(key(at), weight);
        }
        Step::Remove(at) => {
            assert_eq!(index.remove(kv, &key(at)).unwrap(), model.remove(&key(at)).is_some());
        }
        Step::RemoveRange(from, to) => {
            index.remove_range(kv, &key(from), &key(to)).unwrap();
            model.retain(|at, _| !(key(from)..key(to)).contains(at));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::cases(1000), failure_persistence: None, ..Default::default() })]

    #[test]
    fn ranks_match_the_model(seed in any::<u64>(), steps in prop::collection::vec(step(), 1..60)) {
        let (mut index, mut kv) = (low(seed), MemKv::default());
        let mut model = BTreeMap::new();
        for step in &steps {
            take(&mut index, &mut kv, &mut model, step);
            prop_assert_eq!(index.check(&mut kv), kv.len() as u64);
            let state = RankIndex::decode(&HEAD, 7, &index.state(), first_byte).unwrap();
            prop_assert_eq!(state.state(), index.state());
        }
        let mut rank = 0;
        for (key, &weight) in &model {
            prop_assert_eq!(index.rank(&mut kv, key).unwrap(), rank);
            for offset in 0..u64::from(weight) {
                let selected = index.select(&mut kv, rank + offset).unwrap().unwrap();
                prop_assert_eq!((&selected.key[..], &selected.value[..]), (&key[..], &[weight][..]));
                prop_assert_eq!(selected.offset, offset);
            }
            rank += u64::from(weight);
            let after = [&key[..], &[0]].concat();
            prop_assert_eq!(index.rank(&mut kv, &after).unwrap(), rank);
        }
        prop_assert_eq!(index.total(), rank);
        prop_assert_eq!(index.select(&mut kv, rank).unwrap(), None);
        index.remove_range(&mut kv, &[], &[0xFF]).unwrap();
        prop_assert!(kv.is_empty() && index.starts.is_empty());
    }

    #[test]
    fn stored_index_is_independent_of_operation_order(seed in any::<u64>(), steps in prop::collection::vec(step(), 1..60)) {
        let (mut index, mut kv) = (low(seed), MemKv::default());
        let mut model = BTreeMap::new();
        steps.iter().for_each(|step| take(&mut index, &mut kv, &mut model, step));
        let (mut other, mut at_once) = (low(seed), MemKv::default());
        for (key, weight) in &model {
            other.put_new(&mut at_once, key, &[*weight]).unwrap();
        }
        prop_assert_eq!((index.state(), kv), (other.state(), at_once));
    }

    #[test]
    fn corrupt_index_never_panics(state in any::<Vec<u8>>(), pairs in prop::collection::vec((0..12u8, 0..40u8, any::<Vec<u8>>()), 0..30)) {
        let mut kv = MemKv::default();
        let state = [&[0; 8], &state[..]].concat();
        let Ok(mut index) = RankIndex::decode(&HEAD, 7, &state, first_byte) else { return Ok(()) };
        for (level, at, value) in pairs {
            kv.put(Bytes::copy_from_slice(&index.stored(level, &key(at))), value.into());
        }
        for at in 0..40 {
            let _ = (index.rank(&mut kv, &key(at)), index.select(&mut kv, u64::from(at)));
            kv.delete(Bytes::copy_from_slice(&index.stored(super::ENTRIES, &key(at))));
            let _ = (index.put_new(&mut kv, &key(at), &[3]), index.remove(&mut kv, &key(at / 2)));
        }
        let _ = index.remove_range(&mut kv, b"", &key(20));
    }
}

#[test]
fn large_index_needs_few_reads_and_writes() {
    let mut kv = Counting::default();
    let mut index = RankIndex::new(&HEAD, 7, 1, |_| Some(1));
    let key = |number: u64| number.to_be_bytes();
    for number in 0..20_000 {
        index.put_new(&mut kv, &key(number * 2), b"").unwrap();
    }
    let mut random = Random::new(3);
    let (mut mean, rounds) = ([0; 3], 500);
    for _ in 0..rounds {
        let at = random.below(20_000);
        kv.pairs = 0;
        assert_eq!(index.rank(&mut kv, &key(at * 2 + 1)).unwrap(), at + 1);
        assert!(kv.pairs < 1500, "{} pairs read", kv.pairs);
        mean[0] += kv.pairs;
        kv.pairs = 0;
        assert_eq!(index.select(&mut kv, at).unwrap().unwrap().key, key(at * 2)[..]);
        mean[1] += kv.pairs;
        kv.writes = 0;
        index.put_new(&mut kv, &key(at * 2 + 1), b"").unwrap();
        mean[2] += kv.writes;
        index.remove(&mut kv, &key(at * 2 + 1)).unwrap();
    }
    let [rank, select, put] = mean.map(|sum| sum / rounds);
    assert!(rank < 250 && select < 250 && put <= 4, "{rank} {select} {put}");
    kv.writes = 0;
    index.remove_range(&mut kv, &key(1000), &key(38_000)).unwrap();
    assert!(kv.writes <= 12, "{}", kv.writes);
    assert_eq!(index.total(), 1500);
    index.check(&mut kv);
}
