//! Tests of the indexing that is put off, and of the audit.

use std::mem::take;

use super::{Store, split};
use crate::{
    Catalog,
    audit::{Audit, Progress},
    backlog,
};

/// Changes keys behind the back of all indexes.
fn unnoticed(mut store: Store, change: impl FnOnce(Store) -> Store) -> Store {
    let catalog = take(&mut store.catalog);
    Store { catalog, ..change(store) }
}

/// Returns the lines for `count` hashes in one slot, and as many in others.
fn hashes(count: usize, tag: &str) -> String {
    (0..count).map(|at| format!("p:{{one}}{at} t {tag}\n p:{at} t {tag}\n other{at} t {tag}\n")).collect()
}

#[test]
fn a_new_index_answers_only_when_its_slices_have_passed_all_keys() {
    for steps in [2, 3, 50] {
        let mut store = Store::with("PREFIX 1 none SCHEMA t TAG").hashes(&hashes(70, "a"));
        store.define(&split("CREATE new PREFIX 2 p:{ p: SCHEMA t TAG")).unwrap();
        assert!(store.run("INFO new").contains("indexing=1 percent_indexed=0 "));
        while !store.work_off(steps) {
            store.play("SEARCH idx * ==> [0]");
            assert_eq!(super::shown(&store.execute(&split("SEARCH new *"), 1).unwrap()), "stale");
        }
        store.play("SEARCH new @t:{a} LIMIT 0 0 ==> [140]\n TAGVALS new t ==> [a]");
    }
}

#[test]
fn marks_and_stale_slots_find_changed_and_deleted_keys() {
    let keys = hashes(70, "");
    let keys = || keys.lines().filter_map(|line| line.split_whitespace().next());
    for uses_marks in [true, false] {
        let store = Store::with("PREFIX 1 p: SCHEMA t TAG").hashes(&hashes(70, "a"));
        let mut store = unnoticed(store, |mut store| {
            keys().for_each(|key| store.delete(key));
            store.hashes(&hashes(40, "b"))
        });
        match uses_marks {
            true => backlog::mark(&mut store.kv, keys().map(str::as_bytes)).unwrap(),
            false => store.catalog.make_stale(&mut store.kv, &topology::SlotSet::all()).unwrap(),
        }
        store.play("SEARCH idx * ==> stale");
        while !store.work_off(7) {}
        store.play("SEARCH idx * LIMIT 0 0 ==> [80]\n TAGVALS idx t ==> [b]");
    }
}

#[test]
fn a_catalog_is_adopted_once_and_never_replaces_a_later_one() {
    let mut store = Store::with("SCHEMA t TAG").hashes("k t a");
    let dropped = store.catalog.changed(0, |catalog| catalog.drop_index(b"idx")).unwrap();
    store.play("ALIASADD alias idx ==> OK\n CREATE skips SKIPINITIALSCAN SCHEMA t TAG ==> OK");
    Catalog::adopt(&mut store.kv, &dropped).unwrap();
    store.catalog = Catalog::read(&mut store.kv).unwrap();
    store.play("SEARCH alias * NOCONTENT ==> [1 k]\n SEARCH skips * ==> [0]");
}

#[test]
fn the_number_of_documents_is_exact_when_the_slots_are_divided() {
    let mut store = Store::with("PREFIX 1 p: SCHEMA t TAG").hashes(&hashes(70, "a"));
    assert!(super::shown(&store.execute(&split("INFO idx"), 3).unwrap()).contains(" num_docs=140 "));
}

#[test]
fn the_audit_finds_each_difference_between_an_index_and_its_keys() {
    let verdict = |change: fn(Store) -> Store| {
        let mut store = unnoticed(
            Store::with("PREFIX 1 p: SCHEMA t TAG x TEXT").hashes(&hashes(200, "a x word")),
            change,
        );
        let index = store.index();
        let mut audit = Audit::new(&mut store.kv, index, &topology::SlotSet::all()).unwrap();
        std::iter::repeat_with(|| audit.step(&mut store.kv).unwrap())
            .find(|it| !matches!(it, Progress::Read(_)))
            .unwrap()
    };
    assert_eq!(verdict(|store| store), Progress::Agrees);
    assert_eq!(verdict(|store| store.hashes("p:new t a")), Progress::Differs("it lacks a key"));
    assert_eq!(verdict(|store| store.hashes("p:7 t b")), Progress::Differs("it has an outdated document"));
    let delete = |mut store: Store| {
        store.delete("p:7");
        store
    };
    assert_eq!(verdict(delete), Progress::Differs("it has a key that does not exist"));
    let litter = |mut store: Store| {
        datatypes::KvMut::put(&mut store.kv, crate::index::keys::Keys(0).postings(0, b"b").into(), "".into());
        store
    };
    assert_eq!(verdict(litter), Progress::Differs("its postings or vectors are not those of its documents"));
    let marked = |store: Store| {
        let mut store = store.hashes("p:7 t b");
        backlog::mark(&mut store.kv, [&b"p:7"[..]].into_iter()).unwrap();
        store
    };
    assert_eq!(verdict(marked), Progress::Agrees);
}
