//! Model test: the key counts and sizes of slots equal those found by scanning all keys, after any sequence of writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use datatypes::{
    EncodingLimits, Keyspace, Type, database, kv::Kv, size::pair_bytes, slots, swap::swap_databases,
};
use proptest::prelude::*;
use topology::{Slot, SlotSet};

use super::{Flush, World};
use crate::group::store::{counts::recount::Recount, sizes::Measurement};

/// The keys of the model: two in the same slot, and three in slots far apart.
const KEYS: [&[u8]; 5] = [b"{a}1", b"{a}2", b"b", b"c", b"d"];
/// The databases of the model, one of them beyond the first block of counters.
const DATABASES: [u8; 3] = [0, 1, 37];

#[derive(Debug, Clone)]
enum Step {
    /// Sets a string key, optionally with an expiry in milliseconds.
    Set(u8, usize, Option<u64>),
    /// Replaces a key by a hash with this many fields, each in a part of its own.
    Fill(u8, usize, usize),
    Remove(u8, usize),
    Rename((u8, usize), (u8, usize)),
    /// Advances time by this many milliseconds and deletes the expired keys.
    Pass(u64),
    /// Flushes these slots of one database, or of all databases.
    Empty(Option<u8>, SlotSet),
    Swap(u8, u8),
    /// Runs a command that writes and then fails.
    Fail(usize),
    Apply {
        in_first_format: bool,
    },
    Settle,
    Flush(Flush),
    Crash,
    /// Recounts all keys, and applies this many entries of the new format before the result is used.
    Recount(usize),
    /// Measures the unmeasured slots, and fills this many keys before the result is used.
    Measure(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let (db, key) = (prop::sample::select(&DATABASES[..]), 0..KEYS.len());
    let expiry = prop::option::of(1..100u64);
    let set = (db.clone(), key.clone(), expiry).prop_map(|(db, key, expiry)| Step::Set(db, key, expiry));
    let place = (db.clone(), key.clone());
    let slots = prop_oneof![Just(SlotSet::all()), (0..3usize).prop_map(|share| SlotSet::share(share, 3))];
    prop_oneof![
        8 => set,
        1 => (place.clone(), prop_oneof![Just(3), Just(1100)]).prop_map(|((db, key), n)| Step::Fill(db, key, n)),
        1 => (0..2usize).prop_map(Step::Measure),
        2 => place.clone().prop_map(|(db, key)| Step::Remove(db, key)),
        3 => (place.clone(), place).prop_map(|(from, to)| Step::Rename(from, to)),
        1 => (0..60u64).prop_map(Step::Pass),
        2 => (prop::option::of(db.clone()), slots).prop_map(|(db, slots)| Step::Empty(db, slots)),
        1 => (db.clone(), db).prop_map(|(a, b)| Step::Swap(a, b)),
        1 => key.prop_map(Step::Fail),
        4 => prop::bool::weighted(0.2).prop_map(|in_first_format| Step::Apply { in_first_format }),
        2 => Just(Step::Settle),
        2 => prop::sample::select(vec![Flush::AtOnce, Flush::Later, Flush::Fails]).prop_map(Step::Flush),
        1 => Just(Step::Crash),
        2 => (0..3usize).prop_map(Step::Recount),
    ]
}

#[derive(Debug, Default)]
struct Tally(BTreeMap<(u8, u16), u32>);

impl World {
    fn write(&mut self, now_ms: u64, write: impl FnOnce(&mut Keyspace<'_>)) {
        let mut view = self.view();
        write(&mut Keyspace::new(&mut view, 0, now_ms, 1));
        view.commit();
    }

    fn take(&mut self, step: &Step, now_ms: &mut u64) {
        match step {
            &Step::Set(db, key, expiry) => self.write(*now_ms, |keyspace| {
                let entry = keyspace.entry_in(db, KEYS[key]).unwrap();
                keyspace.put_string(entry, b"v", expiry.map(|ms| *now_ms + ms));
            }),
            &Step::Fill(db, key, fields) => self.write(*now_ms, |keyspace| {
                let entry = keyspace.entry_in(db, KEYS[key]).unwrap();
                let mut hash = keyspace.create(entry, Type::Hash, EncodingLimits::DEFAULT.hash, None);
                for field in 0..fields {
                    hash.put(&field.to_le_bytes(), &[0; 65]).unwrap();
                }
                hash.save();
            }),
            &Step::Measure(fills) => self.measure(*now_ms, fills),
            &Step::Remove(db, key) => self.write(*now_ms, |keyspace| {
                let entry = keyspace.entry_in(db, KEYS[key]).unwrap();
                keyspace.remove(entry);
            }),
            &Step::Rename(from, to) if from != to => self.write(*now_ms, |keyspace| {
                let source = keyspace.entry_in(from.0, KEYS[from.1]).unwrap();
                let target = keyspace.entry_in(to.0, KEYS[to.1]).unwrap();
                keyspace.rename(source, target).unwrap();
            }),
            Step::Rename(..) => {}
            Step::Pass(ms) => {
                *now_ms += ms;
                let mut view = self.view();
                datatypes::active_expire(&mut view, *now_ms, 100).unwrap();
                view.commit();
            }
            Step::Empty(db, slots) => {
                let mut view = self.view();
                match db {
                    Some(db) => slots::flush_database(&mut view, slots, *db).unwrap(),
                    None => slots::flush_all(&mut view, slots).unwrap(),
                }
                view.commit();
            }
            &Step::Swap(a, b) => {
                let mut view = self.view();
                assert!(swap_databases(&mut view, &SlotSet::all(), a, b).unwrap());
                view.commit();
            }
            &Step::Fail(key) => {
                let mut view = self.view();
                slots::flush_all(&mut view, &SlotSet::share(0, 2)).unwrap();
                let mut keyspace = Keyspace::new(&mut view, 0, *now_ms, 1);
                let entry = keyspace.entry(KEYS[key]).unwrap();
                keyspace.put_string(entry, b"v", Some(*now_ms + 1));
                view.discard();
            }
            Step::Apply { in_first_format: true } => {
                self.apply_as(crate::group::store::effects::Effects::in_first_format)
            }
            Step::Apply { in_first_format: false } => self.apply(),
            Step::Settle => self.settle(),
            &Step::Flush(how) => self.flush(how),
            Step::Crash => self.crash(),
            &Step::Recount(entries) => self.recount(*now_ms, entries),
        }
    }

    fn recount(&mut self, now_ms: u64, entries: usize) {
        self.apply();
        self.flush(Flush::AtOnce);
        // Flush twice, because the first call may only retry an earlier failed flush.
        self.flush(Flush::AtOnce);
        let (db, counted_at) = (self.state.db().clone(), self.state.applied.index());
        let recount = Recount::begin(&db).unwrap();
        for key in 0..entries {
            self.take(&Step::Set(0, key, None), &mut now_ms.clone());
            self.apply();
            self.flush(Flush::AtOnce);
        }
        self.state.correct_counts(counted_at, &recount.run(|| false).unwrap());
        assert!(self.state.applied.slots_counted);
    }

    fn measure(&mut self, now_ms: u64, fills: usize) {
        self.apply();
        let slots = self.state.sizes.begin_measuring();
        self.flush(Flush::AtOnce);
        self.flush(Flush::AtOnce);
        let db = self.state.db().clone();
        let measurement = Measurement::begin(&db, self.state.applied.index()).unwrap();
        for key in 0..fills {
            self.take(&Step::Fill(0, key, 3), &mut now_ms.clone());
            self.apply();
        }
        self.state.sizes.correct(&measurement.run(&slots, || false).unwrap());
    }

    /// Asserts that the applied size is never above that found by scanning, and equals it if it counts as exact.
    fn check_sizes(&mut self) {
        if !self.effects.is_empty() {
            return;
        }
        let (all, mut scanned) = (datatypes::key::all_slots(), 0);
        let mut view = self.view();
        view.scan(&all.from, &all.to, &mut |stored, value| {
            scanned += pair_bytes(stored, value.len());
            ControlFlow::Continue(())
        })
        .unwrap();
        view.discard();
        let sizes = &self.state.sizes;
        assert!(
            sizes.total() == scanned || sizes.total() < scanned && !sizes.is_exact(),
            "{} for {scanned}",
            sizes.total()
        );
    }

    /// Asserts that the key counts equal those found by scanning all keys.
    fn check_counts(&mut self) {
        let mut view = self.view();
        let mut scanned = Tally::default();
        let used: BTreeSet<Slot> = KEYS.iter().map(|key| topology::slot_of(key)).collect();
        for db in DATABASES {
            for &slot in &used {
                let all = datatypes::key::heads_of_slot(slot, db);
                view.scan(&all.from, &all.to, &mut |_, value| {
                    let expires = datatypes::record::peek(value).unwrap().1.is_some();
                    for db in [Some(db), expires.then_some(database::expiring_of(db))].into_iter().flatten() {
                        *scanned.0.entry((db, slot.number())).or_default() += 1;
                    }
                    ControlFlow::Continue(())
                })
                .unwrap();
            }
        }
        for db in DATABASES.into_iter().flat_map(|db| [db, database::expiring_of(db)]) {
            let in_db = scanned.0.range((db, 0)..=(db, u16::MAX));
            let sum: u64 = in_db.clone().map(|(_, &count)| u64::from(count)).sum();
            assert_eq!(view.key_count(db), sum, "database {db}");
            let Some(counts) = view.key_counts(db) else { continue };
            let counted = (0..).zip(counts).filter(|(_, count)| *count > 0);
            let expected = in_db.map(|((_, slot), count)| (*slot, *count));
            assert!(counted.eq(expected), "database {db}: {scanned:?}");
        }
        view.discard();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::rounds(4, 40, 400), ..ProptestConfig::default() })]

    #[test]
    fn counts_and_sizes_equal_those_of_a_full_scan(steps in prop::collection::vec(step(), 1..40)) {
        let dir = tempfile::tempdir().unwrap();
        let (mut world, mut now_ms) = (World::new(dir.path()), 1000);
        for step in steps {
            world.take(&step, &mut now_ms);
            world.check_counts();
            world.check_sizes();
        }
        // After a restart and a recount, the counts per slot must be known and correct.
        world.take(&Step::Crash, &mut now_ms);
        world.take(&Step::Recount(1), &mut now_ms);
        world.check_counts();
        world.take(&Step::Measure(0), &mut now_ms);
        prop_assert!(world.state.sizes.is_exact());
        world.check_sizes();
    }
}
