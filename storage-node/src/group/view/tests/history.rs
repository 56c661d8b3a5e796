//! Tests that a scan passes no more deleted keys than it must, whatever the history.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use datatypes::{Kv, KvMut, key};
use topology::{Slot, SlotSet};

use super::{Flush, World};
use crate::{
    engine::{compared_keys, passed_deletions},
    group::store::{Span, sizes::Measurement},
    transfer::survey::Survey,
};

const PARTS: u32 = 5000;

fn parts() -> key::Parts {
    key::parts(&[0, 1, 0], 7)
}

fn part(number: u32) -> Bytes {
    [&parts().from[..], &number.to_be_bytes()].concat().into()
}

impl World {
    fn change(&mut self, numbers: impl Iterator<Item = u32>, value: Option<&'static [u8]>) {
        let mut view = self.view();
        for number in numbers {
            match value {
                Some(value) => view.put(part(number), Bytes::from_static(value)),
                None => view.delete(part(number)),
            }
        }
        view.commit();
        self.apply();
        self.settle();
    }

    /// Returns the number of live parts, and of the deleted ones that a scan without the cache passes.
    fn walk(&self, span: fn(&'static [u8], &'static [u8]) -> Span<'static>) -> (u32, u64) {
        let mut live = 0;
        let passed = self.state.scan(&self.overlay.layer, span(&[0], &[1]), &mut |_, _| {
            live += 1;
            ControlFlow::Continue(())
        });
        (live, passed.unwrap())
    }
}

fn stored(numbers: Range<u32>) -> (World, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    world.change(numbers, Some(b"value"));
    world.flush(Flush::AtOnce);
    (world, dir)
}

#[test]
fn keys_that_never_reached_the_disk_leave_no_tombstones() {
    let (mut world, _dir) = stored(0..10);
    world.change(10..PARTS, Some(b"value"));
    world.change(PARTS..2 * PARTS, None);
    world.change(5..PARTS, None);
    let (live, passed) = world.walk(Span::forward);
    assert!(live == 5 && passed < 30, "{live} and {passed}");
}

#[test]
fn a_deleted_range_is_sought_past() {
    let (mut world, _dir) = stored(0..PARTS);
    world.change(PARTS..2 * PARTS, Some(b"value"));
    let mut view = world.view();
    view.delete_range(part(3), part(2 * PARTS - 3));
    view.put(part(PARTS), Bytes::new());
    view.commit();
    for _ in 0..2 {
        for span in [Span::forward, Span::backward] {
            let (live, passed) = world.walk(span);
            assert!(live == 7 && passed < 30, "{live} and {passed}");
        }
        world.apply();
        world.settle();
    }
}

#[test]
fn tombstones_on_the_disk_are_passed_only_once() {
    let (mut world, _dir) = stored(0..PARTS);
    world.change((0..PARTS).filter(|number| number % 500 > 0), None);
    world.flush(Flush::AtOnce);
    for round in 0..3 {
        let (before, mut live, mut view) = (passed_deletions(), 0, world.view());
        let mut count = |_: &[u8], _: &[u8]| {
            live += 1;
            ControlFlow::Continue(())
        };
        view.scan(&parts().from, &parts().to, &mut count).unwrap();
        view.discard();
        assert_eq!((live, passed_deletions() > before), (10 + round, round == 0));
        world.change([round + 1].into_iter(), Some(b"new"));
    }
}

#[test]
fn a_range_without_live_parts_is_cached_too() {
    let (mut world, _dir) = stored(0..10);
    world.change(0..10, None);
    world.flush(Flush::AtOnce);
    for round in 0..2 {
        let (before, mut view) = (passed_deletions(), world.view());
        view.scan_back(&parts().from, &part(20), &mut |_, _| panic!("none is live")).unwrap();
        view.discard();
        assert_eq!(passed_deletions() > before, round == 0);
    }
}

#[test]
fn a_scan_waits_only_for_writes_to_its_own_collection() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    let [written, other] = [1, 2].map(|id| key::parts(&key::head(0, b"k"), id));
    let mut view = world.view();
    view.put([&written.from[..], b"field"].concat().into(), Bytes::new());
    view.finish(Ok(resp::Reply::OK)).0.unwrap();
    for (parts, awaited) in [(written, world.entry_seq), (other, 0)] {
        let mut view = world.view();
        view.scan(&parts.from, &parts.to, &mut |_, _| ControlFlow::Continue(())).unwrap();
        assert_eq!(view.finish(Ok(resp::Reply::OK)).1, awaited);
    }
}

/// Returns the key comparisons of a survey and of a measurement, after a key was flushed from each of `count` slots.
fn work_after_a_flush(count: u16) -> [u64; 2] {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    let slots = SlotSet::from_slots((0..count).filter_map(|number| Slot::new(2 * number)));
    let db = world.state.db().clone();
    let mut batch = db.batch(0);
    for range in slots.iter().map(|slot| key::database_in_slot(slot, 0)) {
        batch.put(range.from, b"value");
        batch.delete_range(&range.from, &range.to);
    }
    batch.write().unwrap();
    world.state.applied.slots = slots.clone();
    world.state.sizes.forget();

    let (mut survey, at_start) = (Survey::begin(&world.state, 0), compared_keys());
    while !survey.is_done() {
        survey.step(db.reader()).unwrap();
    }
    let after_survey = compared_keys();
    assert_eq!(Measurement::begin(&db, 0).unwrap().run(&slots, || false).unwrap().len(), usize::from(count));
    [after_survey - at_start, compared_keys() - after_survey]
}

#[test]
fn background_scans_pass_each_deleted_range_only_once() {
    for (few, many) in work_after_a_flush(200).into_iter().zip(work_after_a_flush(2000)) {
        assert!(few > 0 && many < 20 * few, "{few} and {many} comparisons");
    }
}
