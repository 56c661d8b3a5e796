//! Tests sorted sets against a simple model, a sorted list.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::{Boundary, Run, Scored, SortedSet};
use crate::check::check_invariants;
use crate::collection::ListpackLimits;
use crate::counting::Counting;
use crate::keyspace::{Keyspace, Reader};
use crate::mem::MemKv;
use crate::record::{Record, Type};

const LIMITS: ListpackLimits = ListpackLimits { entries: 4, value_bytes: 3 };
const KEYS: [&[u8]; 2] = [b"{k}1", b"{k}2"];
const SCORES: [f64; 8] = [0.0, -0.0, 1.0, 1.5, -3.0, f64::INFINITY, f64::NEG_INFINITY, 1e300];

#[derive(Debug, Clone)]
enum Step {
    Put(Vec<(u16, usize)>),
    Remove(Vec<u16>),
    RemoveRun(u64, u64),
    Copy,
    Delete,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => prop::collection::vec((0..200u16, 0..SCORES.len()), 1..60).prop_map(Step::Put),
        2 => prop::collection::vec(0..200u16, 1..30).prop_map(Step::Remove),
        2 => (0..100u64, 0..100u64).prop_map(|(from, len)| Step::RemoveRun(from, from + len)),
        1 => Just(Step::Copy),
        1 => Just(Step::Delete),
    ]
}

fn member(number: u16) -> Vec<u8> {
    // Some members fill a page by themselves, and have a long common beginning.
    let width = if number % 16 == 15 { 500 } else { 0 };
    format!("{number:width$b}").into_bytes()
}

#[derive(Default)]
struct World {
    kv: MemKv,
    seed: u64,
    model: BTreeMap<Vec<u8>, f64>,
}

impl World {
    fn keyspace(&mut self) -> Keyspace<'_> {
        self.seed += 1;
        Keyspace::new(&mut self.kv, 0, 1, self.seed)
    }

    fn set(&mut self, key: &[u8]) -> SortedSet {
        let record = Reader::new(&mut self.kv, 0, 1).lookup(key).unwrap();
        record.map_or_else(SortedSet::default, |record| SortedSet::of(&record, 0, key).unwrap())
    }

    fn take(&mut self, step: &Step) {
        let ordered = self.ordered();
        let set = self.set(KEYS[0]);
        let run = match *step {
            Step::RemoveRun(from, to) => set.run(&mut self.kv, from..to).unwrap(),
            _ => Run::Ranks(0..0),
        };
        let mut model = std::mem::take(&mut self.model);
        let mut keyspace = self.keyspace();
        let entry = keyspace.entry(KEYS[0]).unwrap();
        match step {
            Step::Copy => {
                let target = keyspace.entry(KEYS[1]).unwrap();
                keyspace.copy(&entry, target).unwrap();
                let (source, target) = (keyspace.entry(KEYS[1]).unwrap(), keyspace.entry(KEYS[0]).unwrap());
                keyspace.rename(source, target).unwrap();
            }
            Step::Delete => {
                keyspace.remove(entry);
                model.clear();
            }
            Step::Put(pairs) => {
                let mut edit = keyspace.edit_sorted(entry, LIMITS).unwrap();
                for &(number, score) in pairs {
                    let (member, score) = (member(number), SCORES[score]);
                    assert_eq!(edit.put(&member, score).unwrap(), !model.contains_key(&member));
                    assert_eq!(edit.score(&member).unwrap(), Some(score));
                    model.insert(member, score);
                }
                edit.save();
            }
            Step::Remove(numbers) => {
                let mut edit = keyspace.edit_sorted(entry, LIMITS).unwrap();
                for &number in numbers {
                    let member = member(number);
                    assert_eq!(edit.remove(&member).unwrap(), model.remove(&member).is_some());
                }
                edit.save();
            }
            Step::RemoveRun(from, to) => {
                let removed = ordered.iter().take(*to as usize).skip(*from as usize);
                assert_eq!(run.len(), removed.len() as u64);
                removed.for_each(|element| _ = model.remove(&element.member[..]));
                let mut edit = keyspace.edit_sorted(entry, LIMITS).unwrap();
                edit.remove_run(&run).unwrap();
                edit.save();
            }
        }
        self.model = model;
    }

    fn ordered(&self) -> Vec<Scored> {
        let scored =
            |(member, &score): (&Vec<u8>, &f64)| Scored { member: Bytes::from(member.clone()), score };
        let mut ordered: Vec<Scored> = self.model.iter().map(scored).collect();
        ordered.sort_by(Scored::compare);
        ordered
    }

    fn check(&mut self) {
        check_invariants(&self.kv);
        let (ordered, set) = (self.ordered(), self.set(KEYS[0]));
        assert_eq!(set.len().unwrap(), ordered.len() as u64);
        assert_eq!(set.slice(&mut self.kv, 0..u64::MAX).unwrap(), ordered);
        for (rank, Scored { member, score }) in ordered.iter().enumerate() {
            let rank = rank as u64;
            assert_eq!(set.score(&mut self.kv, member).unwrap(), Some(*score));
            assert_eq!(set.rank(&mut self.kv, &Boundary::before(*score, member)).unwrap(), rank);
            assert_eq!(set.rank(&mut self.kv, &Boundary::after(*score, member)).unwrap(), rank + 1);
            assert_eq!(set.slice(&mut self.kv, rank..rank + 1).unwrap(), ordered[rank as usize..][..1]);
        }
        for score in SCORES {
            let before = ordered.iter().filter(|element| element.score < score).count() as u64;
            let until = ordered.iter().filter(|element| element.score <= score).count() as u64;
            assert_eq!(set.rank(&mut self.kv, &Boundary::before_score(score)).unwrap(), before);
            assert_eq!(set.rank(&mut self.kv, &Boundary::after_score(score)).unwrap(), until);
        }
        assert_eq!(set.rank(&mut self.kv, &Boundary::end()).unwrap(), ordered.len() as u64);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::cases(300), failure_persistence: None, ..Default::default() })]

    #[test]
    fn random_operations_match_the_model(steps in prop::collection::vec(step(), 1..20), upgrade_at in 0..8usize) {
        let mut world = World::default();
        for (at, step) in steps.iter().enumerate() {
            world.kv.format = (at < upgrade_at).then_some(topology::Format(7));
            world.take(step);
            world.check();
        }
        world.take(&Step::RemoveRun(0, u64::MAX));
        prop_assert!(world.kv.is_empty());
    }

    #[test]
    fn corrupt_sets_never_panic(payload in any::<Vec<u8>>(), large in any::<bool>(), name in any::<Vec<u8>>()) {
        let stored = Record { kind: Type::SortedSet, large, ..Record::string(payload.into()) }.encode();
        let Ok(record) = Record::decode(stored) else { return Ok(()) };
        let Ok(set) = SortedSet::of(&record, 0, b"k") else { return Ok(()) };
        let mut kv = MemKv::default();
        let _ = (set.len(), set.score(&mut kv, &name), set.rank(&mut kv, &Boundary::before(1.0, &name)));
        let _ = (set.slice(&mut kv, 0..9), set.slice(&mut kv, 3..9));
        let mut keyspace = Keyspace::new(&mut kv, 0, 1, 1);
        let entry = keyspace.entry(b"k").unwrap();
        keyspace.put(entry, &record);
        let entry = keyspace.entry(b"k").unwrap();
        let Ok(mut edit) = keyspace.edit_sorted(entry, LIMITS) else { return Ok(()) };
        let _ = (edit.put(&name, 1.0), edit.put(&name, 2.0), edit.remove(&name));
        edit.save();
    }
}

#[test]
fn writes_convert_an_indexed_set_in_slices() {
    let mut world = World::default();
    world.kv.format = Some(topology::Format(7));
    world.take(&Step::Put((0..200).map(|number| (number, usize::from(number) % SCORES.len())).collect()));
    world.kv.format = None;
    let is_paged =
        |set: SortedSet| matches!(set.elements(), crate::Elements::Large(large) if large.pages().is_some());
    for number in 0..25 {
        assert!(!is_paged(world.set(KEYS[0])));
        world.take(&Step::Put(vec![(number, 2)]));
        world.check();
    }
    assert!(is_paged(world.set(KEYS[0])));
}

#[test]
fn a_long_run_is_removed_without_reading_its_members() {
    let mut store = Counting::default();
    let mut keyspace = Keyspace::new(&mut store, 0, 1, 1);
    let entry = keyspace.entry(b"k").unwrap();
    let mut edit = keyspace.edit_sorted(entry, LIMITS).unwrap();
    (0..5000u16).for_each(|number| assert!(edit.put(&number.to_be_bytes(), number.into()).unwrap()));
    edit.save();
    let record = Reader::new(&mut store, 0, 1).lookup(b"k").unwrap().unwrap();
    let (set, pages) = (SortedSet::of(&record, 0, b"k").unwrap(), store.kv.len());

    (store.reads, store.writes) = (0, 0);
    let run =
        set.run_between(&mut store, &(Boundary::before_score(7.0)..Boundary::after_score(4990.0))).unwrap();
    assert!(matches!(&run, Run::Ranks(ranks) if *ranks == (7..4991)) && store.reads < 30);
    let mut keyspace = Keyspace::new(&mut store, 0, 1, 2);
    let entry = keyspace.entry(b"k").unwrap();
    let mut edit = keyspace.edit_sorted(entry, LIMITS).unwrap();
    edit.remove_run(&run).unwrap();
    edit.save();
    // The leaves of the order are a third of the pages, and are not read.
    assert!(store.reads < pages * 3 / 4 && store.writes <= pages, "{} reads of {pages} pages", store.reads);
    check_invariants(&store.kv);
}
