//! Tests that data installed from a snapshot is stored with the same compression and filters as other data.

use commands::wire::put_bytes;

use super::*;

const KEYS: u32 = 10_000;
const VALUE: [u8; 1000] = [7; 1000];

#[test]
fn snapshot_data_is_compressed_and_has_filters() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::new(dir.path().to_owned(), 1 << 20, 1 << 20, "lz4").unwrap();
    let mut builder = engine.open(1).unwrap().next_generation(&engine).unwrap();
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
