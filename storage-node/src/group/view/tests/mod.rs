//! Model tests: overlay, in-memory layers and RocksDB together behave like one map, also across crashes.

mod caching;
mod causes;
mod counts;
mod deletions;
mod history;
mod splices;
mod time;

use std::{assert_matches, collections::BTreeMap, ops::ControlFlow, os::unix::fs::FileExt as _, sync::Arc};

use bytes::Bytes;
use commands::{Args, CommandError, Cx, Handler, Id, Reach};
use datatypes::kv::{Kv, KvMut, Savepoints, Splice};
use datatypes::{EncodingLimits, Keyspace, Slot};
use proptest::prelude::*;
use resp::{Protocol, Reply};
use topology::GroupId;

use super::{Cause, ChangeSet, EntryHeader, Extent, Limits, Overlay, Rules, View, Written};
use crate::{
    engine::Engine,
    group::store::{
        effects::EffectsBuilder,
        memory::Key,
        patch::Patch,
        state::{FlushJob, GroupState, stored_applied},
    },
};

#[derive(Debug, Clone)]
enum Step {
    Put(u8, u8),
    /// Changes a few bytes of a value, twice in one command.
    Edit(u8, u8),
    /// Changes a few bytes of a value, without reading the result.
    Splice(u8, u8),
    Delete(u8),
    DeleteRange(u8, u8),
    /// Runs a command that writes and then fails.
    Fail(u8, u8),
    /// Applies the pending entry to the state, without settling it in the overlay.
    Apply,
    /// Settles the applied entry in the overlay.
    Settle,
    /// Flushes the delta to RocksDB.
    Flush(Flush),
    /// Loses everything that is not in RocksDB, and replays the log.
    Crash,
    /// Makes short scans at a key, after emptying the scan cache from there on if the flag is set.
    Cache(u8, bool),
}

#[derive(Debug, Clone, Copy)]
enum Flush {
    AtOnce,
    /// The batch is written only just before the next flush begins.
    Later,
    /// RocksDB refuses the batch.
    Fails,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (any::<u8>(), any::<u8>()).prop_map(|(k, v)| Step::Put(k % 16, v)),
        6 => (any::<u8>(), any::<u8>()).prop_map(|(k, v)| Step::Edit(k % 16, v)),
        6 => (any::<u8>(), any::<u8>()).prop_map(|(k, v)| Step::Splice(k % 16, v)),
        3 => any::<u8>().prop_map(|k| Step::Delete(k % 16)),
        1 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| Step::DeleteRange(a % 16, b % 16)),
        1 => (any::<u8>(), any::<u8>()).prop_map(|(k, v)| Step::Fail(k % 16, v)),
        3 => Just(Step::Apply),
        2 => Just(Step::Settle),
        3 => prop::sample::select(vec![Flush::AtOnce, Flush::Later, Flush::Fails]).prop_map(Step::Flush),
        1 => Just(Step::Crash),
        6 => (any::<u8>(), any::<bool>()).prop_map(|(k, forgets)| Step::Cache(k % 16, forgets)),
    ];
    proptest::collection::vec(step, 1..60)
}

fn key(k: u8) -> Bytes {
    // Use both kinds of keys: user keys in a slot, and internal keys.
    if k.is_multiple_of(4) { Bytes::from(vec![0xFF, 3, k]) } else { Bytes::from(vec![0, k]) }
}

/// Returns a test value: a long one for every third `v`, and otherwise a single byte.
fn value(v: u8) -> Bytes {
    Bytes::from(vec![v; if v.is_multiple_of(3) { 2000 } else { 1 }])
}

fn edited(value: &Bytes, v: u8) -> Bytes {
    let mut value = value.to_vec();
    let at = value.len() * usize::from(v) / 256;
    match v % 4 {
        0 => value[at] = v,
        1 => value.push(v),
        2 => value.insert(at, v),
        _ => drop(value.drain(at / 2..at)),
    }
    value.into()
}

/// Returns the slot in which the model counts the key `k`.
fn slot(k: u8) -> Slot {
    Slot::new(k.into()).unwrap()
}

const HEADER: EntryHeader = EntryHeader { term: 1, time_ms: 1 };

fn rules(limits: Limits) -> Rules {
    Cause::Command { limits, no_touch: false }.rules()
}

fn seal(changes: &mut ChangeSet) -> Written {
    changes.split(changes.mark(), &HEADER, &mut EffectsBuilder::default())
}

struct World {
    engine: Engine,
    state: GroupState,
    overlay: Overlay,
    effects: EffectsBuilder,
    changes: ChangeSet,
    entry_seq: u64,
    limits: Limits,
    unsettled: Option<Written>,
    log: Vec<Bytes>,
    model: BTreeMap<Bytes, Bytes>,
    flushing: Option<Arc<FlushJob>>,
}

impl World {
    fn new(dir: &std::path::Path) -> Self {
        let engine = Engine::new(dir.to_owned(), 1 << 20, 1 << 20, "none").unwrap();
        let mut state = GroupState::open(engine.open(GroupId(1)).unwrap()).unwrap();
        state.records = Some(crate::group::RecordCache::new(64 << 10).open());
        Self {
            engine,
            state,
            overlay: Overlay::default(),
            effects: EffectsBuilder::default(),
            changes: ChangeSet::default(),
            entry_seq: 1,
            limits: Limits::default(),
            unsettled: None,
            log: Vec::new(),
            model: BTreeMap::new(),
            flushing: None,
        }
    }

    fn view(&mut self) -> View<'_> {
        View::new(
            &self.state,
            &mut self.overlay,
            &mut self.effects,
            &mut self.changes,
            (self.entry_seq, rules(self.limits)),
        )
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Put(k, v) => {
                let is_new = self.model.insert(key(k), value(v)).is_none();
                let mut view = self.view();
                view.put(key(k), value(v));
                view.add_key_count(slot(k), 0, i64::from(is_new));
                view.commit();
            }
            Step::Edit(k, v) => {
                let mut view = self.view();
                let Some(before) = view.get(&key(k)).unwrap() else { return };
                let first = edited(&before, v);
                view.put(key(k), first.clone());
                // Before the second write the key is deleted, left alone or read again, so the value last
                // read may be stale.
                let last = edited(&first, v ^ 0x55);
                match v % 5 {
                    0 => view.delete(key(k)),
                    1 => {}
                    _ => assert_eq!(view.get(&key(k)).unwrap(), Some(first)),
                }
                view.put(key(k), last.clone());
                if v % 7 == 0 {
                    view.discard();
                } else {
                    view.commit();
                    self.model.insert(key(k), last);
                }
            }
            Step::Splice(k, v) => {
                let mut view = self.view();
                let Some(old) = view.get(&key(k)).unwrap() else { return };
                let new = edited(&old, v);
                let Patch { before, head, tail, middle } = Patch::between(&old, &new);
                view.splice(key(k), old, &[Splice { range: head..before - tail, bytes: middle.into() }]);
                view.commit();
                self.model.insert(key(k), new);
            }
            Step::Delete(k) => {
                let was_there = self.model.remove(&key(k)).is_some();
                let mut view = self.view();
                view.delete(key(k));
                view.add_key_count(slot(k), 0, -i64::from(was_there));
                view.commit();
            }
            Step::DeleteRange(a, b) => {
                let (from, to) = (key(a.min(b)), key(a.max(b)));
                let is_removed = |k: &Bytes| *k >= from && *k < to;
                let removed: Vec<u8> =
                    (0..16).filter(|&k| self.model.contains_key(&key(k)) && is_removed(&key(k))).collect();
                self.model.retain(|k, _| !is_removed(k));
                let mut view = self.view();
                view.delete_range(from, to);
                removed.into_iter().for_each(|k| view.add_key_count(slot(k), 0, -1));
                view.commit();
            }
            Step::Fail(k, v) => {
                let mut view = self.view();
                view.put(key(k), value(v));
                view.delete_range(key(k), Bytes::from_static(&[0, 9]));
                view.put(key(v % 16), value(v));
                view.delete_range(Bytes::from(vec![0, v % 16]), Bytes::from(vec![0, k + 2]));
                view.delete_range(Bytes::from_static(&[0]), Bytes::from_static(&[1]));
                view.delete(key(k));
                view.discard();
                self.fail_in_part(k, v);
            }
            Step::Apply => self.apply(),
            Step::Settle => self.settle(),
            Step::Flush(how) => self.flush(how),
            Step::Crash => self.crash(),
            Step::Cache(k, forgets) => {
                if forgets {
                    self.overlay.scan_cache.forget(&key(k), &[0xFF, 4]);
                }
                let [first, last] = if k.is_multiple_of(4) { [0, 12] } else { [1, 15] }.map(key);
                let mut view = self.view();
                view.scan_back(&first, &key(k), &mut |_, _| ControlFlow::Break(())).unwrap();
                view.scan(&key(k), &last, &mut |_, _| ControlFlow::Break(())).unwrap();
                view.discard();
            }
        }
    }

    /// Simulates a script that overwrites one key repeatedly, has one command rolled back, and then fails as
    /// a whole.
    fn fail_in_part(&mut self, k: u8, v: u8) {
        let mut view = self.view();
        let keys = view.key_count(0);
        for step in 0..4 {
            view.savepoint();
            view.put(key(k), value(step));
            view.add_key_count(slot(k), 0, 1);
            match step {
                1 => view.roll_back(),
                _ => view.release(),
            }
            let left = if step == 1 { 0 } else { step };
            assert_eq!(view.get(&key(k)).unwrap(), Some(value(left)));
        }
        assert_eq!(view.key_count(0), keys + 3);
        view.put(key(k), value(v));
        view.discard();
    }

    fn apply(&mut self) {
        self.apply_as(Bytes::clone);
    }

    /// Applies the pending entry in the form that `stored` gives it.
    fn apply_as(&mut self, stored: fn(&Bytes) -> Bytes) {
        self.settle();
        self.overlay.counts.send(self.entry_seq, &self.effects);
        let entry = stored(&self.effects.finish(1, 0));
        self.log.push(entry.clone());
        let index = self.log.len() as u64;
        self.state.apply(log_id(index), &entry).unwrap();
        self.unsettled = Some(seal(&mut self.changes));
        self.entry_seq += 1;
    }

    fn settle(&mut self) {
        if let Some(written) = self.unsettled.take() {
            self.overlay.settle(self.entry_seq - 1, &written);
        }
    }

    fn flush(&mut self, how: Flush) {
        self.finish_flush();
        let job = self.state.start_flush();
        match how {
            Flush::Fails => {}
            Flush::Later => self.flushing = Some(job),
            Flush::AtOnce => {
                self.flushing = Some(job);
                self.finish_flush();
            }
        }
    }

    /// Completes the pending flush and asserts that RocksDB holds the applied index that the job reports.
    fn finish_flush(&mut self) {
        if let Some(job) = self.flushing.take() {
            job.run().unwrap();
            self.state.finish_flush();
            let stored = stored_applied(self.state.db()).unwrap();
            assert_eq!(stored.index(), job.applied.index());
            assert_eq!(stored.index(), self.state.stored_index());
            assert!(stored.index() <= self.state.applied.index());
        }
    }

    fn crash(&mut self) {
        // A real crash loses uncommitted writes. Here they are committed first, to keep the model simple.
        self.apply();
        self.settle();
        self.flushing = None;
        // Closing the database drops its memtable, so the entries that it held are applied again.
        let empty = self.engine.open(GroupId(2)).unwrap();
        drop(std::mem::replace(&mut self.state, GroupState::open(empty).unwrap()));
        self.state = GroupState::open(self.engine.open(GroupId(1)).unwrap()).unwrap();
        let applied = self.state.applied.index() as usize;
        for (at, entry) in self.log.iter().enumerate().skip(applied) {
            self.state.apply(log_id(at as u64 + 1), entry).unwrap();
        }
        self.overlay.counts.begin(&self.state);
    }

    fn check(&mut self) {
        let view = self.view();
        let (keys, by_slot) = (view.key_count(0), view.key_counts(0).unwrap());
        view.discard();
        assert_eq!(keys, self.model.len() as u64);
        for k in 0..16 {
            let expected = self.model.get(&key(k)).cloned();
            assert_eq!(by_slot[usize::from(k)], u32::from(expected.is_some()), "keys in slot {k}");
            let mut view = self.view();
            let found = view.get(&key(k)).unwrap();
            view.discard();
            assert_eq!(found, expected, "key {k}");
        }
        for (from, to) in [(vec![0u8], vec![1u8]), (vec![0xFF, 3], vec![0xFF, 4]), (vec![0, 5], vec![0, 11])]
        {
            let mut found = Vec::new();
            let mut view = self.view();
            view.scan(&from, &to, &mut |k, v| {
                found.push((Bytes::copy_from_slice(k), Bytes::copy_from_slice(v)));
                ControlFlow::Continue(())
            })
            .unwrap();
            view.discard();
            let range = self.model.range(Bytes::copy_from_slice(&from)..Bytes::copy_from_slice(&to));
            let expected: Vec<_> = range.map(|(k, v)| (k.clone(), v.clone())).collect();
            assert_eq!(found, expected);
            let mut found = Vec::new();
            let mut view = self.view();
            view.scan_back(&from, &to, &mut |k, v| {
                found.insert(0, (Bytes::copy_from_slice(k), Bytes::copy_from_slice(v)));
                ControlFlow::Continue(())
            })
            .unwrap();
            view.discard();
            assert_eq!(found, expected, "backwards");
        }
    }
}

fn log_id(index: u64) -> raft_rocks::LogId {
    raft_rocks::LogId::new(raft_rocks::committed_leader_id(1, 1), index)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::rounds(8, 60, 60), ..ProptestConfig::default() })]

    #[test]
    fn layers_behave_like_one_map(steps in steps()) {
        let dir = tempfile::tempdir().unwrap();
        let mut world = World::new(dir.path());
        for step in steps {
            world.step(step);
            world.check();
        }
    }
}

/// A command whose writes or reply do not fit into an entry is rolled back, and the next command has the
/// space.
#[test]
fn a_command_that_does_not_fit_into_an_entry_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    world.effects.bytes_max = Some(1000);
    let text = |bytes: usize| Bytes::from(vec![b'x'; bytes]);
    let finish = |world: &mut World, writes: &[usize], reply: usize| {
        let mut view = world.view();
        for (at, &bytes) in writes.iter().enumerate() {
            view.put(key(at as u8), text(bytes));
            // Deletes still take effect in a full entry, so that a loop that deletes until nothing is left
            // terminates.
            view.delete(key(9));
        }
        view.finish(Ok(Reply::Bulk(text(reply)))).0
    };
    for (writes, reply) in [(&[400, 400, 400][..], 0), (&[2000], 0), (&[10], 1000)] {
        assert_matches!(finish(&mut world, writes, reply), Err(CommandError::TooMuchAtOnce));
        assert!(world.effects.is_empty() && world.overlay.layer.is_empty());
    }
    assert!(finish(&mut world, &[190, 190], 100).is_ok());
    assert!(finish(&mut world, &[200], 100).is_ok());
    assert!(finish(&mut world, &[10], 100).is_err(), "replies of the batch count");
    world.effects.begin_batch();
    assert!(finish(&mut world, &[10], 100).is_ok());
    // A savepoint that overfills the entry can be rolled back without failing the whole command.
    let mut view = world.view();
    view.savepoint();
    view.put(key(3), text(500));
    assert!(view.is_overfull());
    // Reads fail while the entry is overfull.
    assert!(
        view.get(&key(1)).is_err() && view.scan(&[0], &[1], &mut |_, _| ControlFlow::Continue(())).is_err()
    );
    view.roll_back();
    assert!(view.get(&key(1)).is_ok());
    view.put(key(3), text(5));
    assert!(view.finish(Ok(Reply::OK)).0.is_ok());
    // The keys of deletions count towards the entry's size too.
    let mut view = world.view();
    view.delete(text(500));
    assert!(view.is_overfull());
    view.discard();
}

/// A write that did not fit into the entry still fails the command after a later savepoint is rolled back,
/// and after a pause.
#[test]
fn an_overfull_command_stays_overfull_after_a_savepoint_or_pause() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    world.effects.bytes_max = Some(1000);
    let mut view = world.view();
    view.put(key(1), Bytes::from(vec![b'x'; 2000]));
    view.put(key(2), value(1));
    view.savepoint();
    view.roll_back();
    assert!(view.is_overfull());
    let paused = view.pause();
    let World { state, overlay, effects, changes, .. } = &mut world;
    let view = View::resume(paused, state, overlay, effects, changes);
    assert_matches!(view.finish(Ok(Reply::OK)).0, Err(CommandError::TooMuchAtOnce));
    assert!(world.effects.is_empty());
}

/// A command whose writes or reply do not fit on the disk is rolled back.
#[test]
fn an_entry_is_limited_by_free_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    world.limits.entry_bytes = 1000;
    let text = |bytes: usize| Bytes::from(vec![b'x'; bytes]);
    let finish = |world: &mut World, bytes: usize, reply: usize| {
        let mut view = world.view();
        view.put(key(1), text(bytes));
        view.finish(Ok(Reply::Bulk(text(reply)))).0
    };
    for (bytes, reply) in [(2000, 0), (0, 2000), (600, 600)] {
        assert_matches!(finish(&mut world, bytes, reply), Err(CommandError::DiskFull));
        assert!(world.effects.is_empty());
    }
    assert!(finish(&mut world, 500, 100).is_ok());
}

/// A scan fails if the command retains more than its memory quota, and succeeds if it retains nothing.
#[test]
fn a_scan_is_limited_by_the_memory_quota() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    let mut view = world.view();
    (0..100).for_each(|k| view.put(Bytes::from(vec![0, k]), Bytes::from(vec![k; 100_000])));
    view.commit();
    world.limits.command_bytes = 1 << 20;
    for keeps in [false, true] {
        let (mut view, mut kept, mut visited) = (world.view(), Vec::new(), 0);
        let scanned = view.scan(&[0], &[1], &mut |_, value| {
            visited += 1;
            kept.extend(keeps.then(|| value.to_vec()));
            ControlFlow::Continue(())
        });
        assert_eq!((scanned.is_err(), visited < 20), (keeps, keeps), "{visited} pairs");
        assert_eq!(view.get(&key(1)).is_err(), keeps);
        drop(kept);
        let result = view.finish(Ok(Reply::OK)).0;
        assert_eq!(matches!(result, Err(CommandError::OverMemoryLimit(0x10_0000))), keeps);
    }
}

/// A repeatedly overwritten value counts towards the entry's size only once, also within a script.
#[test]
fn a_value_may_change_more_often_than_an_entry_could_hold_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    world.effects.bytes_max = Some(9000);
    for v in (0..30).step_by(3) {
        let mut view = world.view();
        view.put(key(1), value(v));
        assert!(view.finish(Ok(Reply::OK)).0.is_ok());
    }
    let mut view = world.view();
    for v in (0..30).step_by(3) {
        view.savepoint();
        view.put(key(1), value(v));
        assert!(!view.is_overfull());
        view.release();
    }
    assert!(view.finish(Ok(Reply::OK)).0.is_ok());
    world.apply();
    assert_eq!(world.view().get(&key(1)).unwrap(), Some(value(27)));
}

/// SCAN continues at the right position in a slot even if the key that its cursor points to was deleted.
#[test]
fn scan_continues_after_a_deleted_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    let cx = Cx {
        now_ms: 1,
        ttl_margin_ms: 0,
        spool: None,
        has_read_time: false,
        databases: 16,
        db: 0,
        seed: 1,
        protocol: Protocol::Resp2,
        in_script: false,
        reach: Reach::Slot,
        limits: EncodingLimits::DEFAULT,
    };
    let mut view = world.view();
    for n in 0..500 {
        let mut keyspace = Keyspace::new(&mut view, 0, 1, 1);
        let entry = keyspace.entry(format!("{{k}}{n:03}").as_bytes()).unwrap();
        keyspace.put_string(entry, b"v", None);
    }
    view.commit();
    let Some(Handler::Read(scan)) = Id::Scan.spec().handler() else { panic!("SCAN reads") };
    let (mut cursor, mut found) = (Bytes::from_static(b"0"), Vec::new());
    loop {
        let mut view = world.view();
        let reply = scan(&mut view, &Args::new(&[&cursor, b"16384"]), &cx).unwrap();
        let Reply::Array(parts) = reply else { panic!("an array") };
        let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else { panic!("of two") };
        found.extend_from_slice(keys);
        if &next[..] == b"0" {
            break;
        }
        cursor = next.clone();
        let mut keyspace = Keyspace::new(&mut view, 0, 1, 1);
        let entry = keyspace.entry(format!("{{k}}{:03}", found.len()).as_bytes()).unwrap();
        keyspace.remove(entry);
        view.commit();
        found.push(Reply::Null);
    }
    assert_eq!(found.len(), 500);
}

/// A view can be paused and resumed while an entry in flight settles.
#[test]
fn a_view_may_pause_while_an_entry_settles() {
    for (clears, keeps) in [(false, false), (false, true), (true, false), (true, true)] {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "none").unwrap();
        let state = GroupState::open(engine.open(GroupId(1)).unwrap()).unwrap();
        let (mut overlay, mut effects) = (Overlay::default(), EffectsBuilder::default());
        let text = Bytes::from_static;
        // Entry 1 is in flight and writes three keys. The pending entry 2 writes one of them again.
        let mut changes = ChangeSet::default();
        let mut view =
            View::new(&state, &mut overlay, &mut effects, &mut changes, (1, rules(Limits::default())));
        [key(1), key(2), key(5)].into_iter().for_each(|key| view.put(key, text(b"in flight")));
        view.commit();
        effects.finish(1, 1);
        let first = seal(&mut changes);
        let mut view =
            View::new(&state, &mut overlay, &mut effects, &mut changes, (2, rules(Limits::default())));
        view.put(key(5), text(b"gathered"));
        view.add_key_count(slot(5), 0, 1);
        view.commit();
        let extent = Extent { effects: effects.mark(), changes: changes.mark() };
        let mut view =
            View::new(&state, &mut overlay, &mut effects, &mut changes, (3, rules(Limits::default())));
        view.put(key(1), text(b"mine"));
        if clears {
            view.delete_range(key(1), key(3));
        }
        view.put(key(6), text(b"mine"));
        let mut paused = view.pause();
        // While the view is paused, entry 2 is split off and entry 1 is settled.
        let second = changes.split(extent.changes, &HEADER, &mut effects.split(&extent.effects));
        assert_eq!(second.keys, [Key::from(&key(5)[..])]);
        paused.shift(&extent);
        overlay.settle(1, &first);
        paused.settle(1);
        let mut view = View::resume(paused, &state, &mut overlay, &mut effects, &mut changes);
        view.put(key(2), text(b"mine too"));
        assert_eq!(view.get(&key(6)).unwrap(), Some(text(b"mine")));
        assert_eq!(view.get(&key(5)).unwrap(), Some(text(b"gathered")));
        if keeps {
            assert_eq!(view.commit(), 3);
            overlay.settle(2, &second);
            overlay.settle(3, &seal(&mut changes));
        } else {
            view.discard();
            assert!(effects.is_empty() && changes.keys.is_empty());
            overlay.settle(2, &second);
        }
        assert!(overlay.layer.is_empty(), "cleared {clears}, kept {keeps}");
    }
}

/// An entry that cannot be fully decoded changes nothing, so that a later build can still apply it.
#[test]
fn a_malformed_entry_leaves_the_state_as_it_was() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    world.step(Step::Put(1, 1));
    world.apply();
    world.settle();
    let mut builder = EffectsBuilder::default();
    // Patch a key that does not exist, and a value that has a different length.
    for (k, before) in [(2, 1), (1, 7)] {
        builder.put(&key(3), b"3");
        builder.patch(&key(k), &Patch { before, head: 0, tail: 0, middle: b"new" });
        assert!(world.state.apply(log_id(2), &builder.finish(1, 9)).is_err());
        world.check();
    }
    builder.put(&key(2), b"2");
    builder.count(slot(2), 0, 1);
    builder.session(7, 1, 0, b"reply");
    let whole = builder.finish(1, 9);
    for len in 0..whole.len() {
        assert!(world.state.apply(log_id(2), &whole.slice(..len)).is_err(), "{len} bytes");
        assert_eq!((world.state.applied.index(), world.state.applied.time_ms), (1, 0));
        assert!(world.state.sessions.get(7).is_none());
        world.check();
    }
    world.state.apply(log_id(2), &whole).unwrap();
    assert_eq!((world.state.applied.index(), world.state.applied.time_ms), (2, 9));
}

#[test]
fn a_failed_disk_read_is_flagged() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    // Write more data than fits into one RocksDB block.
    (0..16).for_each(|k| world.step(Step::Put(k, 3)));
    world.step(Step::Apply);
    world.step(Step::Settle);
    world.step(Step::Flush(Flush::AtOnce));
    world.state.db().flush().unwrap();
    world.crash();
    for entry in std::fs::read_dir(dir.path().join("1/1")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            std::fs::File::options().write(true).open(path).unwrap().write_all_at(&[0xFF; 64], 8).unwrap();
        }
    }
    let mut view = world.view();
    assert!(view.get(&key(1)).is_err());
    view.discard();
    assert!(world.state.has_disk_failed.swap(false, std::sync::atomic::Ordering::Relaxed));
    assert!(
        !world.state.has_disk_failed.swap(false, std::sync::atomic::Ordering::Relaxed),
        "a failure is reported once"
    );
}
