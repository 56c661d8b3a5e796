//! Compares a database that has long keys of both forms with a map.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*, sample::select};
use topology::GroupId;

use super::*;
use crate::engine::{Engine, GroupDb, Pages, StoredPairs};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Debug, Clone)]
enum Step {
    Put(Key, u8),
    Delete(Key),
    DeleteRange(Key, Key),
    Scan(Key, Key),
    /// Opens the database again, by a node that knows whether it may digest.
    Restart(bool),
    InstallSnapshot,
}

/// A key, as runs of equal bytes.
#[derive(Debug, Clone)]
struct Key(Vec<(u8, usize)>);

impl Key {
    fn bytes(&self) -> Vec<u8> {
        self.0.iter().flat_map(|&(byte, count)| vec![byte; count]).collect()
    }
}

/// Returns keys around the prefix's length, many of which share much more than the prefix.
fn key() -> impl Strategy<Value = Key> {
    let head = (select(&[7, 7, 7, 255]), select(&[1, PREFIX_BYTES - 1, PREFIX_BYTES, PREFIX_BYTES]));
    let rest = vec((select(&[0, 7, 8, 255]), select(&[1, 32, 64, 200])), 0..4);
    (head, rest).prop_map(|(head, rest)| Key([vec![head], rest].concat()))
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (key(), any::<u8>()).prop_map(|(key, value)| Step::Put(key, value)),
        5 => key().prop_map(Step::Delete),
        1 => (key(), key()).prop_map(|(from, to)| Step::DeleteRange(from, to)),
        8 => (key(), key()).prop_map(|(from, to)| Step::Scan(from, to)),
        1 => any::<bool>().prop_map(Step::Restart),
        1 => Just(Step::InstallSnapshot),
    ]
}

fn engine(dir: &tempfile::TempDir, may_digest: bool) -> Engine {
    let engine = Engine::new(dir.path().to_owned(), 8 << 20, 1 << 20, "lz4").unwrap();
    engine.digest_long_keys_if(|| may_digest);
    engine
}

fn collect<'a>(mut pairs: StoredPairs<'a>, advance: fn(&mut StoredPairs<'a>)) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    while let Some((key, value)) = pairs.item() {
        assert!((pairs.key(), pairs.value()) == (Some(key), Some(value)));
        all.push((key.to_vec(), value.to_vec()));
        advance(&mut pairs);
    }
    pairs.status().unwrap();
    all
}

fn scans_as(db: &GroupDb, model: &Model, from: &[u8], to: &[u8]) -> bool {
    let expected =
        Vec::from_iter(model.clone()).into_iter().filter(|(key, _)| (from..to).contains(&&key[..]));
    collect(db.reader().range(from, to), StoredPairs::next).into_iter().eq(expected.clone())
        && collect(db.reader().range_back(from, to), StoredPairs::prev).into_iter().eq(expected.rev())
}

fn copy_by_snapshot(db: &GroupDb, engine: &Engine) -> GroupDb {
    let mut pages = Pages::new(db.checkpoint(engine, "copy").unwrap());
    let mut builder = db.next_generation(engine).unwrap();
    while let Some(page) = pages.next_page().unwrap() {
        builder.add_page(page).unwrap();
    }
    builder.finish().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_kit::rounds(10, 100, 1000) as u32))]

    #[test]
    fn long_keys_of_both_forms_are_found_and_scanned_in_order(steps in vec(step(), 1..150)) {
        let (dir, mut model) = (tempfile::tempdir().unwrap(), Model::new());
        let mut node = engine(&dir, false);
        let mut db = node.open(GroupId(1)).unwrap();
        for step in steps {
            let mut batch = db.batch(0);
            match &step {
                Step::Put(key, value) => {
                    batch.put(key.bytes(), [*value]);
                    model.insert(key.bytes(), vec![*value]);
                }
                Step::Delete(key) => {
                    batch.delete(key.bytes());
                    model.remove(&key.bytes());
                }
                Step::DeleteRange(from, to) => {
                    let range = from.bytes()..to.bytes();
                    batch.delete_range(&range.start, &range.end);
                    model.retain(|key, _| !range.contains(key));
                }
                _ => {}
            }
            batch.write().unwrap();
            match &step {
                Step::Put(key, _) | Step::Delete(key) => {
                    prop_assert_eq!(db.get(&key.bytes()).unwrap().map(Vec::from), model.get(&key.bytes()).cloned());
                }
                Step::DeleteRange(from, to) | Step::Scan(from, to) => {
                    prop_assert!(scans_as(&db, &model, &from.bytes(), &to.bytes()), "{step:?}");
                }
                Step::Restart(may_digest) => {
                    db.flush().unwrap();
                    drop(db);
                    node = engine(&dir, *may_digest);
                    db = node.open(GroupId(1)).unwrap();
                }
                Step::InstallSnapshot => db = copy_by_snapshot(&db, &node),
            }
        }
        prop_assert!(scans_as(&db, &model, &[], &[255; 2 * PREFIX_BYTES]));
    }
}

#[test]
fn files_have_no_long_key_even_if_a_run_fills_several() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine(&dir, true);
    let db = engine.open(GroupId(1)).unwrap();
    let model: Model = (0..5).map(|last| ([vec![7; 12 << 20], vec![last]].concat(), vec![last])).collect();
    for (key, value) in &model {
        let mut batch = db.batch(0);
        batch.put(key, value);
        batch.delete([key, &[0][..]].concat());
        batch.write().unwrap();
    }
    for db in [copy_by_snapshot(&db, &engine), db] {
        let files = db.db.live_files().unwrap();
        let mut bounds = files.into_iter().flat_map(|file| [file.start_key, file.end_key]).peekable();
        assert!(bounds.peek().is_some() && bounds.all(|key| key.unwrap().len() < 2 * PREFIX_BYTES));
        assert!(scans_as(&db, &model, &[7], &[8]));
    }
}

#[test]
fn a_key_that_equals_the_digested_form_of_another_is_a_key_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let db = engine(&dir, true).open(GroupId(1)).unwrap();
    let key = vec![7; 2 * PREFIX_BYTES];
    let mut model = Model::new();
    for (key, value) in [(key.clone(), vec![1]), (digested_key(&key), digested_value(&key, &[2]))] {
        assert_eq!(db.get(&key).unwrap(), None);
        let mut batch = db.batch(0);
        batch.put(&key, &value);
        batch.write().unwrap();
        model.insert(key, value);
    }
    assert!(scans_as(&db, &model, &[7], &[8]));
}

#[test]
fn a_run_that_is_not_cached_fails_a_scan_of_the_cache() {
    let dir = tempfile::tempdir().unwrap();
    let db = engine(&dir, true).open(GroupId(1)).unwrap();
    let keys = [1, 2, 3].map(|last| [vec![7; PREFIX_BYTES], vec![last]].concat());
    let mut batch = db.batch(0);
    keys.iter().for_each(|key| batch.put(key, []));
    batch.write().unwrap();
    db.flush().unwrap();
    db.get(keys.iter().min_by_key(|key| digested_key(key)).unwrap()).unwrap();
    let pairs = db.reader().cached_only().range(&[7], &[8]);
    assert!(pairs.key().is_none() && pairs.status().is_err());
}
