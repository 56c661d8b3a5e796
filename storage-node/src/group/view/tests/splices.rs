//! Tests of the edits that a view makes without a copy, and of the buffers that it shares.

use super::*;

fn part() -> Bytes {
    [&datatypes::key::parts(&datatypes::key::head(0, b"k"), 1).from[..], b"page"].concat().into()
}

/// Changes one byte, and replaces the two that follow by as many as `byte` has modulo 4.
fn splice(view: &mut View<'_>, at: u8, byte: u8) {
    let (old, at) = (view.get(&part()).unwrap().unwrap(), usize::from(at));
    let second = Splice { range: at + 1..at + 3, bytes: vec![!byte; usize::from(byte % 4)].into() };
    view.splice(part(), old, &[Splice { range: at..at + 1, bytes: [byte][..].into() }, second]);
}

fn scanned(view: &mut View<'_>) -> Vec<u8> {
    let (parts, mut found) = (datatypes::key::parts(&part(), 1), Vec::new());
    let mut keep = |_: &[u8], value: &[u8]| {
        found.extend_from_slice(value);
        ControlFlow::Continue(())
    };
    view.scan(&parts.from, &parts.to, &mut keep).unwrap();
    found
}

#[test]
fn a_committed_page_is_edited_without_a_copy_and_read_right_until_the_edit_is_settled() {
    for (steps, scans) in (0..3).flat_map(|steps| [(steps, false), (steps, true)]) {
        let dir = tempfile::tempdir().unwrap();
        let mut world = World::new(dir.path());
        let mut view = world.view();
        view.put(part(), value(0));
        view.commit();
        world.apply();
        world.settle();
        let mut view = world.view();
        splice(&mut view, 9, 7);
        view.commit();
        assert!(world.overlay.layer.bytes() + world.effects.len() < 300);
        [World::apply, World::settle][..steps].iter().for_each(|step| step(&mut world));
        let mut view = world.view();
        let found = if scans { scanned(&mut view) } else { view.get(&part()).unwrap().unwrap().into() };
        assert_eq!(found, [&[0; 9][..], &[7, !7, !7, !7], &[0; 1988]].concat(), "after {steps} steps");
    }
}

#[test]
fn a_page_that_the_batch_has_put_is_edited_without_a_copy_or_an_operation() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    let mut view = world.view();
    view.put(part(), value(0));
    let address = view.get(&part()).unwrap().unwrap().as_ptr();
    view.commit();
    let logged = world.effects.len();
    for at in 0..100 {
        let mut view = world.view();
        splice(&mut view, at, 6);
        assert_eq!(view.get(&part()).unwrap().unwrap().as_ptr(), address);
        assert_eq!(view.commit(), 1, "the reply waits for the entry");
    }
    assert_eq!(world.effects.len(), logged);
    world.apply();
    assert_eq!(world.state.get(&part()).unwrap().unwrap()[98..103], [6, 6, !6, !6, 0]);
}

#[test]
fn only_bytes_of_the_request_are_shared() {
    let dir = tempfile::tempdir().unwrap();
    let (mut world, request, other) = (World::new(dir.path()), value(3), value(3));
    let mut view = world.view();
    view.begin_write(&request);
    assert_eq!(view.share(&request[5..]).as_ptr(), request[5..].as_ptr());
    assert_ne!(view.share(&other).as_ptr(), other.as_ptr());
    assert_eq!(view.share(&other), other);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::rounds(8, 60, 600), ..ProptestConfig::default() })]

    /// Each command is a list of steps, and then ends in one of several ways.
    #[test]
    fn random_splices_are_rolled_back_and_logged_like_others(
        commands in prop::collection::vec((prop::collection::vec((0..9u8, any::<u8>()), 0..12), 0..8u8), 1..30),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let mut world = World::new(dir.path());
        let mut view = world.view();
        view.put(part(), value(0));
        view.commit();
        let mut kept = value(0).to_vec();
        for (steps, end) in commands {
            let (mut view, mut model, mut saved) = (world.view(), kept.clone(), Vec::new());
            for (step, byte) in steps {
                match step {
                    0 => {
                        model = vec![byte; 2000];
                        view.put(part(), model.clone().into());
                    }
                    1 | 2 => {
                        saved.push(model.clone());
                        view.savepoint();
                    }
                    3 => saved.pop().into_iter().for_each(|_| view.release()),
                    4 if !saved.is_empty() => {
                        model = saved.pop().unwrap();
                        view.roll_back();
                    }
                    _ => {
                        let new = [vec![step], vec![!step; usize::from(step % 4)]].concat();
                        model.splice(usize::from(byte)..usize::from(byte) + 3, new);
                        splice(&mut view, byte, step);
                    }
                }
                match byte % 8 {
                    0 => prop_assert_eq!(&scanned(&mut view), &model),
                    1..4 => prop_assert_eq!(view.get(&part()).unwrap().unwrap(), &model),
                    _ => {}
                }
            }
            saved.iter().for_each(|_| view.release());
            if end < 3 {
                view.discard();
            } else {
                view.commit();
                kept = model;
            }
            if end % 3 == 0 {
                prop_assert_eq!(world.view().get(&part()).unwrap().unwrap(), &kept);
            }
            if end % 4 == 0 {
                world.apply();
                prop_assert_eq!(world.state.get(&part()).unwrap().unwrap(), &kept);
                prop_assert_eq!(world.state.sizes.total(), datatypes::size::pair_bytes(&part(), kept.len()));
            }
            if end % 2 == 1 {
                world.settle();
                world.overlay.scan_cache.forget(&[], &[0xFF]);
            }
        }
    }
}
