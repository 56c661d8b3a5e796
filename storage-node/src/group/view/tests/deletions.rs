//! Tests which collections are deleted key by key.

use bytes::Bytes;
use datatypes::{KvMut, key};

use super::{Flush, Step, World};
use crate::group::view::scans::DELETED_BYTES_MAX;

#[test]
fn long_names_and_many_long_values_are_deleted_by_range() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    let long = DELETED_BYTES_MAX / 5 * 2;
    let cases = [(9, 9, true), (1 << 20, 9, false), (9, long, true), (9, long, true), (9, long, false)];
    let parts = |id| key::parts(&[0, 1, 0], id);
    for (id, (name, value, _)) in (0..).zip(cases) {
        let mut view = world.view();
        view.put([&parts(id).from[..], &vec![0; name]].concat().into(), Bytes::from(vec![0; value]));
        view.commit();
        [Step::Apply, Step::Settle, Step::Flush(Flush::AtOnce)].into_iter().for_each(|it| world.step(it));
    }
    let mut view = world.view();
    for (id, (.., is_one_by_one)) in (0..).zip(cases) {
        assert_eq!(view.delete_if_few(&parts(id).from, &parts(id).to), is_one_by_one, "{id}");
    }
    view.commit();
}
