//! Tests the approximate search of vectors against the exact one of the same keys.

use datatypes::{KvMut as _, Random};
use topology::SlotSet;

use super::Store;
use crate::audit::{Audit, Progress};

const SCHEMA: &str = "SCHEMA n NUMERIC v AS flat VECTOR FLAT 6 TYPE UINT8 DIM 4 DISTANCE_METRIC L2
                      v AS near VECTOR HNSW 6 TYPE UINT8 DIM 4 DISTANCE_METRIC L2";

fn letters(random: &mut Random) -> String {
    (0..4).map(|_| char::from(b'a' + random.below(26) as u8)).collect()
}

fn audit(store: &mut Store) -> Progress {
    let index = store.index();
    let mut audit = Audit::new(&mut store.kv, index, &SlotSet::all()).unwrap();
    std::iter::repeat_with(|| audit.step(&mut store.kv).unwrap())
        .find(|it| !matches!(it, Progress::Read(_)))
        .unwrap()
}

#[test]
fn an_approximate_search_follows_changes_and_filters_with_less_work() {
    let (mut store, mut random) = (Store::with(SCHEMA), Random::new(1));
    for step in 0..900 {
        let number = if step < 700 { step } else { random.below(700) };
        let (key, n, v) = (format!("key:{number}"), number.to_string(), letters(&mut random));
        // Some keys expire and stay stored.
        let expiry_ms = (step % 50 == 1).then_some(store.now_ms + 5);
        match step >= 700 && step % 2 == 0 {
            true => store.delete(&key),
            false => {
                store.put_hash(&key, &[(b"n", n.as_bytes(), None), (b"v", v.as_bytes(), None)], expiry_ms)
            }
        }
    }
    store.now_ms += 10;
    for filter in ["*", "(@n:[0 400])", "(-@n:[12 inf])", "(@n:[5 30])", "(-@n:[0 inf])"] {
        for tuning in ["EF_RUNTIME 100", "HYBRID_POLICY ADHOC_BF"] {
            let query = letters(&mut random);
            let [(exact, all_work), (found, work)] = ["flat", "near"].map(|field| {
                let knn = format!("`{filter}=>[KNN 4 @{field} $q {tuning} AS d]`");
                (
                    store.run(&format!("AGGREGATE idx {knn} SORTBY 1 @d DIALECT 2 PARAMS 2 q {query}")),
                    store.work,
                )
            });
            assert_eq!(found, exact, "{filter} {tuning}");
            if filter == "*" {
                assert_eq!(work + 300 < all_work, tuning.starts_with("EF"), "{work} of {all_work}");
            }
        }
    }
    assert_eq!(audit(&mut store), Progress::Agrees);
    let bytes = store.kv.pairs().filter(|(key, _)| key.starts_with(&[0xFF, 0x16]) && matches!(key[6], 4 | 5));
    let bytes: usize = bytes.map(|(key, value)| key.len() + value.len()).sum();
    assert_eq!(store.index().totals(&mut store.kv).unwrap().vector_bytes, bytes as u64);

    let first_pages = [&store.index().keys().partitions(2)[..], &[1, 0]].concat();
    let (page, _) = store.kv.pairs().find(|(key, _)| key.starts_with(&first_pages)).unwrap();
    store.kv.delete(page.clone());
    assert!(matches!(audit(&mut store), Progress::Differs(_)));
}

#[test]
fn a_key_with_several_vectors_counts_once_by_its_nearest() {
    let mut store = Store::with("ON JSON SCHEMA $[*] AS v VECTOR HNSW 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2");
    (0..120).for_each(|n| store.put_json(&format!("key:{n}"), &format!("[[{n}],[{}],[{n}]]", -n)));
    store.put_json("key:97", "[[0]]");
    store.put_json("many", &format!("[{}[97]]", "[97],".repeat(1024)));
    store.play("SEARCH idx `*=>[KNN 2 @v $q]` NOCONTENT DIALECT 2 PARAMS 2 q a ==> [2 key:96 key:98]");
    assert_eq!(
        (store.index().totals(&mut store.kv).unwrap().failures, audit(&mut store)),
        (1, Progress::Agrees)
    );
}
