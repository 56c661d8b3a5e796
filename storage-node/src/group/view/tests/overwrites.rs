//! Tests of the edits that a view makes in place, and of the buffers that it shares.

use super::*;

fn part() -> Bytes {
    [&datatypes::key::parts(&datatypes::key::head(0, b"k"), 1).from[..], b"page"].concat().into()
}

fn overwrite(view: &mut View<'_>, at: u8, byte: u8) {
    let old = view.get(&part()).unwrap().unwrap();
    view.overwrite(part(), old, &[(at.into(), &[byte; 2]), (usize::from(at) + 1, &[!byte])]);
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
        overwrite(&mut view, at, 7);
        assert_eq!(view.get(&part()).unwrap().unwrap().as_ptr(), address);
        assert_eq!(view.commit(), 1, "the reply waits for the entry");
    }
    assert_eq!(world.effects.len(), logged);
    world.apply();
    assert_eq!(world.state.get(&part()).unwrap().unwrap()[98..102], [7, 7, !7, 0]);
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
    fn random_edits_in_place_are_rolled_back_and_logged_like_others(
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
                        model[usize::from(byte)..][..2].copy_from_slice(&[step, !step]);
                        overwrite(&mut view, byte, step);
                    }
                }
                prop_assert_eq!(view.get(&part()).unwrap().unwrap(), &model);
            }
            saved.iter().for_each(|_| view.release());
            if end < 3 {
                view.discard();
            } else {
                view.commit();
                kept = model;
            }
            prop_assert_eq!(world.view().get(&part()).unwrap().unwrap(), &kept);
            if end % 4 == 0 {
                world.apply();
                prop_assert_eq!(world.state.get(&part()).unwrap().unwrap(), &kept);
            }
        }
    }
}
