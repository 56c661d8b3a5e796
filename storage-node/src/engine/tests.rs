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
    let mut batch = WriteBatch::default();
    batch.put(b"k", VALUE);
    db.write(batch).unwrap();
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
        let mut batch = WriteBatch::default();
        (0..KEYS).for_each(|key| batch.put(key.to_be_bytes(), &VALUE[..100]));
        db.write(batch).unwrap();
        db.flush().unwrap();
        db.compact(&[0], &[1]);
        engine.cache.get_usage()
    };
    let used: Vec<usize> = (0..20).map(rewrite).collect();
    assert!(used[19] < 5 * used[0], "{used:?}");
}
