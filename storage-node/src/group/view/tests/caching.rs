//! Tests what stays in memory: the delta within its share, and the records that commands read.

use datatypes::key::head;

use super::*;

#[test]
fn keys_of_many_slots_stay_in_the_delta_while_they_fit_and_those_of_one_slot_do_not() {
    let wants_flush = |slots: u32| {
        let dir = tempfile::tempdir().unwrap();
        let mut world = World::new(dir.path());
        let key = |n: u32| [(n % slots) << 18, n].map(u32::to_be_bytes);
        (0..222_000).for_each(|n| world.effects.put(key(n).as_flattened(), b"v"));
        world.apply();
        [8 << 20, 128 << 20].map(|share| world.state.wants_flush(share))
    };
    assert_eq!([wants_flush(4096), wants_flush(1)], [[true, false], [true, true]]);
}

#[test]
fn a_long_string_without_holes_is_replaced_and_deleted_unread() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    let mut reads_chunks = |write: &dyn Fn(&mut Keyspace<'_>, datatypes::Entry)| {
        let mut view = world.view();
        let mut keyspace = Keyspace::new(&mut view, 0, 1, 1);
        let (entry, before) = (keyspace.entry(b"k").unwrap(), crate::engine::memtable_reads());
        write(&mut keyspace, entry);
        let reads = crate::engine::memtable_reads() - before;
        view.commit();
        world.step(Step::Apply);
        world.step(Step::Settle);
        world.flush(Flush::AtOnce);
        world.state.records = None;
        world.overlay.lengths.clear();
        // The head is read again if a chunk has taken its place among the known lengths.
        (reads > 1, world.state.sizes.total())
    };
    let set =
        |bytes| move |keyspace: &mut Keyspace<'_>, entry| keyspace.put_string(entry, &vec![7; bytes], None);
    let (_, first) = reads_chunks(&set(100_000));
    assert_eq!(reads_chunks(&set(100_001)), (false, first + 1));
    assert!(!reads_chunks(&set(50_000)).0);
    assert_eq!(reads_chunks(&set(100_000)), (false, first));
    assert_eq!(reads_chunks(&|keyspace, entry| keyspace.remove(entry)), (false, 0));
}

#[test]
fn a_record_that_writes_read_is_cached_only_if_they_keep_reading_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path());
    let heads = Vec::from_iter((0..64u8).map(|n| head(0, &[n])));
    heads.iter().for_each(|head| world.effects.put(head, b"record"));
    world.apply();
    world.flush(Flush::AtOnce);
    let (records, request) = (crate::group::RecordCache::new(1 << 20).open(), Bytes::new());
    world.state.records = Some(records.clone());
    let mut read = |head: &Bytes, writes: bool| {
        let mut view = world.view();
        if writes {
            view.begin_write(&request);
        }
        assert_eq!(view.get(head).unwrap().unwrap(), "record");
        records.get(head).is_some()
    };
    assert_eq!(heads[..32].iter().filter(|head| read(head, true)).count(), 2);
    assert!((0..16).any(|_| read(&heads[32], true)));
    assert!(heads[33..].iter().all(|head| read(head, false)));
}
