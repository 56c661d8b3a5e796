//! Tests the compression and filters of data installed from a snapshot, and the use of the block cache.

use commands::wire::put_bytes;
use topology::GroupId;

use super::*;

const KEYS: u32 = 10_000;
const VALUE: [u8; 1000] = [7; 1000];

#[test]
fn snapshot_data_is_compressed_and_has_filters() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "lz4").unwrap();
    let mut builder = engine.open(GroupId(1)).unwrap().next_generation(&engine).unwrap();
    let mut page = Vec::new();
    for key in (0..KEYS).step_by(2) {
        put_bytes(&mut page, &key.to_be_bytes());
        put_bytes(&mut page, &VALUE);
    }
    let page = Bytes::from(page);
    builder.add_page(page.clone()).unwrap();
    let db = builder.finish().unwrap();

    let files = fs::read_dir(dir.path().join("1/2")).unwrap().map(|file| file.unwrap());
    let tables = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "sst"));
    let stored: u64 = tables.map(|table| table.metadata().unwrap().len()).sum();
    assert!((1..page.len() as u64 / 4).contains(&stored), "{stored} bytes");

    let excluded = || COUNTERS.with(|counters| counters.metric(PerfMetric::BloomSstMissCount));
    let before = excluded();
    assert!((1..KEYS).step_by(2).all(|key| db.get(&key.to_be_bytes()).unwrap().is_none()));
    assert!(excluded() - before > u64::from(KEYS / 2) * 9 / 10, "filters spare most lookups");
}

#[test]
fn a_cached_lookup_tells_a_missing_key_from_one_on_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let db = Engine::new(dir.path().to_owned(), 8 << 20, 1 << 20, "lz4").unwrap().open(GroupId(1)).unwrap();
    let mut batch = db.batch(0);
    batch.put(b"k", VALUE);
    batch.write().unwrap();
    let found = Some(Some(Bytes::from_static(&VALUE)));
    assert_eq!(db.get_cached(b"k", VALUE.len()), found);
    assert_eq!(db.get_cached(b"k", VALUE.len() - 1), None);
    assert_eq!(db.get_cached(b"missing", VALUE.len()), Some(None));

    db.flush().unwrap();
    assert_eq!(db.get_cached(b"k", VALUE.len()), None);
    db.get(b"k").unwrap();
    assert_eq!(db.get_cached(b"k", VALUE.len()), found, "its block is cached now");
}

#[test]
fn replaced_files_leave_the_block_cache() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::new(dir.path().to_owned(), 64 << 20, 32 << 20, "lz4").unwrap();
    let db = engine.open(GroupId(1)).unwrap();
    let rewrite = |_| {
        let mut batch = db.batch(0);
        (0..KEYS).for_each(|key| batch.put(key.to_be_bytes(), &VALUE[..100]));
        batch.write().unwrap();
        db.flush().unwrap();
        db.compact(&[0], &[1]);
        engine.cache.get_usage()
    };
    let used: Vec<usize> = (0..20).map(rewrite).collect();
    assert!(used[19] < 5 * used[0], "{used:?}");
}

/// Writes a file with every second of these keys.
fn flush_even(db: &GroupDb, keys: std::ops::Range<u32>) {
    let mut batch = db.batch(0);
    keys.step_by(2).for_each(|key| batch.put(key.to_be_bytes(), &VALUE[..100]));
    batch.write().unwrap();
    db.flush().unwrap();
}

#[test]
fn filters_are_whole_only_while_they_have_room_and_both_kinds_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::new(dir.path().to_owned(), 8 << 20, 1 << 20, "lz4").unwrap();
    engine.set_room_for_filters(true);
    let db = engine.open(GroupId(1)).unwrap();
    let partitions = |db: &GroupDb| {
        let properties = db.db.property_value("rocksdb.aggregated-table-properties").unwrap().unwrap();
        let count = properties.split_once("# index partitions=").and_then(|(_, rest)| rest.split(';').next());
        count.map_or(0, |count| count.parse().unwrap())
    };
    flush_even(&db, 0..KEYS);
    assert_eq!(partitions(&db), 0);

    engine.set_room_for_filters(false);
    assert!(!db.is_fitted_to(&engine, None));
    db.fit_to(&engine, None).unwrap();
    flush_even(&db, KEYS..2 * KEYS);
    let partitioned = partitions(&db);
    assert!(partitioned > 0);
    assert!((10_000..20_000).contains(&db.filter_bytes()), "{} bytes", db.filter_bytes());

    drop(db);
    engine.set_room_for_filters(true);
    let db = engine.open(GroupId(1)).unwrap();
    flush_even(&db, 2 * KEYS..3 * KEYS);
    assert_eq!(partitions(&db), partitioned);
    assert!((0..3 * KEYS).all(|key| db.get(&key.to_be_bytes()).unwrap().is_some() == key.is_multiple_of(2)));
}

#[test]
fn a_lookup_before_a_write_leaves_the_block_cache_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let db = Engine::new(dir.path().to_owned(), 8 << 20, 1 << 20, "lz4").unwrap().open(GroupId(1)).unwrap();
    flush_even(&db, 0..KEYS);
    assert_eq!(db.get_once(&[0; 4], <[u8]>::len).unwrap(), Some(100));
    assert_eq!(db.get_cached(&[0; 4], 100), None);
}

#[test]
fn a_batch_that_exceeds_all_memtables_does_not_stay_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "lz4").unwrap();
    let db = engine.with_memtables_within(4 << 20).open(GroupId(1)).unwrap();
    for (bytes, is_in_a_file) in [(100_000, false), (5 << 20, true)] {
        let mut batch = db.batch(0);
        batch.put(b"k", vec![7; bytes]);
        batch.write().unwrap();
        assert_eq!(db.file_bytes() > 0, is_in_a_file);
        assert!(db.memtable_bytes() < 1 << 20);
    }
}

#[test]
fn the_last_batches_of_many_groups_do_not_stay_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "lz4").unwrap();
    let engine = engine.with_memtables_within(4 << 20);
    let groups = Vec::from_iter((1..=8).map(|group| engine.open(GroupId(group)).unwrap()));
    for db in &groups {
        let mut batch = db.batch(0);
        batch.put(b"k", vec![7; 3 << 20]);
        batch.write().unwrap();
    }
    assert!(groups.iter().map(GroupDb::memtable_bytes).sum::<u64>() < 8 << 20);
}

#[test]
fn the_longest_pair_is_remembered_across_a_restart_and_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "lz4").unwrap();
    let db = engine.open(GroupId(1)).unwrap();
    for (bytes, longest) in [(1000, 0), (3 << 20, 4 << 20), (1 << 20, 4 << 20)] {
        let mut batch = db.batch(0);
        batch.put(b"k", vec![7; bytes]);
        assert_eq!(db.longest.bytes(), longest);
    }
    drop(db);
    let db = engine.open(GroupId(1)).unwrap();
    assert_eq!(db.longest.bytes(), 4 << 20);
    let (mut builder, mut page) = (db.next_generation(&engine).unwrap(), Vec::new());
    put_bytes(&mut page, b"k");
    put_bytes(&mut page, &vec![7; 5 << 20]);
    builder.add_page(page.into()).unwrap();
    assert_eq!(builder.finish().unwrap().longest.bytes(), 8 << 20);
}
