//! Tests the commands that manage indexes, and the values that cannot be indexed.

use super::Store;

#[test]
fn indexes_and_aliases_are_created_changed_and_dropped() {
    let mut store = Store::with("PREFIX 2 a: b: SCHEMA t TEXT").hashes("a:1 t one n 1\n c:1 t one");
    store.play(
        "CREATE idx SCHEMA t TEXT ==> Index already exists
        CREATE other SCHEMA t TEXT ==> OK
        ALIASADD name idx ==> OK
        ALIASADD name other ==> Alias already exists
        ALIASADD other idx ==> Alias already exists
        SEARCH name one NOCONTENT ==> [1 a:1]
        ALTER name SCHEMA ADD t TAG ==> Duplicate field in schema - t
        ALTER name SCHEMA ADD SORTABLE TAG INDEXMISSING n NUMERIC ==> OK
        SEARCH idx `one @n:[1] ismissing(@SORTABLE)` NOCONTENT DIALECT 2 ==> [1 a:1]
        ALIASUPDATE name other ==> OK
        ALIASLIST other ==> [name]
        ALIASLIST name ==> Unknown index name
        DROPINDEX name ==> OK
        ALIASDEL name ==> Alias does not exist
        DROPINDEX idx ==> OK
        INFO idx ==> Unknown index name",
    );
    assert_eq!(store.kv.len(), 3, "only the keys and the catalog are left");
    store.play("CREATE idx SCHEMA t TEXT ==> OK");
    assert_eq!(store.index().id, 2);
}

#[test]
fn a_bad_definition_names_its_fault() {
    Store::with("SCHEMA t TEXT").play(
        "CREATE x ON SET SCHEMA t TEXT ==> Bad arguments for ON: expected HASH or JSON
        CREATE x PREFIX 1 p ==> Bad arguments for FT.CREATE: expected SCHEMA
        CREATE x SCHEMA t WORDS ==> Bad arguments for t: expected TEXT, TAG, NUMERIC, GEO or VECTOR
        CREATE x ON JSON SCHEMA $.a[ TEXT ==> Bad arguments for $.a[: expected a JSON path
        CREATE x SCHEMA v VECTOR HNSW 4 TYPE FLOAT32 DIM 2 ==> Bad arguments for VECTOR: expected TYPE, DISTANCE_METRIC and a DIM above 0
        CREATE x SCHEMA t TEXT PHONETIC dm:en ==> ERR PHONETIC is not supported
        CREATE x SCHEMA g GEOSHAPE ==> ERR GEOSHAPE is not supported
        CREATE x TEMPORARY 9 SCHEMA t TEXT ==> ERR TEMPORARY is not supported",
    );
}

#[test]
fn the_options_of_an_index_choose_its_keys_and_words() {
    let definition = "FILTER `@n > 1 && !startswith(@__key, 'x')` STOPWORDS 1 Die LANGUAGE_FIELD lang PAYLOAD_FIELD load \
                      SCHEMA t TEXT n NUMERIC NOINDEX";
    let mut store = Store::with(definition).hashes(
        "a t `die Kinder` n 2 lang german load secret\n b t `the Kinder` n 3\n c t the n 1\n x t the n 5",
    );
    store.play(
        "SEARCH idx the NOCONTENT ==> [1 b]
        SEARCH idx `die Kindern` LANGUAGE german WITHPAYLOADS ==> [1 a secret {t=die Kinder n=2 lang=german}]
        SEARCH idx `@n:[0 9]` NOCONTENT ==> [0]
        SEARCH idx * NOCONTENT SORTBY n DESC ==> [2 b a]",
    );
}

#[test]
fn a_bad_or_oversized_value_is_a_failure_until_it_is_replaced() {
    let mut store =
        Store::with("SCHEMA t TEXT n NUMERIC g GEO v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC IP");
    let many_words = Vec::from_iter((0..100_001).map(|number| number.to_string())).join(" ");
    let long = "x".repeat(5 << 20);
    for (field, value, fault) in [
        ("n", "nan", "is not a number"),
        ("g", "1,2,3", "is not a longitude and a latitude"),
        ("v", "abc", "does not have the length of a vector"),
        ("t", &many_words, "makes the document exceed"),
        ("t", &long, "makes the document exceed"),
    ] {
        store.put_hash("key", &[(b"n", b"1", None), (field.as_bytes(), value.as_bytes(), None)], None);
        let info = store.run("INFO idx");
        assert!(
            info.contains(&format!("failures=1 last indexing error=The field {field} {fault}")),
            "{info}"
        );
        store.play("SEARCH idx * ==> [0]\n SEARCH idx -word ==> [0]");

        store = store.hashes("key n 1");
        assert!(store.run("INFO idx").contains("hash_indexing_failures=0"));
        store.play("SEARCH idx @n:[1] NOCONTENT ==> [1 key]");
    }
}

#[test]
fn the_information_has_the_words_from_which_libraries_rebuild_a_schema() {
    let mut store = Store::with(
        "ON HASH PREFIX 1 p: STOPWORDS 0 SCHEMA t AS text TEXT NOSTEM SORTABLE g TAG CASESENSITIVE INDEXMISSING \
         v VECTOR HNSW 8 TYPE FLOAT16 DIM 3 DISTANCE_METRIC cosine M 16",
    );
    let info = store.run("INFO idx");
    let start = "{index_name=idx index_options=[] index_definition={key_type=HASH prefixes=[p:] default_language=english \
                 default_score=1} attributes=[[identifier t attribute text type TEXT WEIGHT 1 SORTABLE NOSTEM] \
                 [identifier g attribute g type TAG SEPARATOR , CASESENSITIVE INDEXMISSING] [identifier v attribute v type VECTOR \
                 algorithm HNSW data_type FLOAT16 dim 3 distance_metric COSINE M 16]] num_docs=0 ";
    assert!(info.starts_with(start) && info.ends_with(" stopwords_list=[]}"), "{info}");
}

#[test]
fn a_group_that_has_lost_a_definition_brings_the_others_in_line_with_its_next_one() {
    let [mut recovered, mut other] = [(); 2].map(|()| Store::with("SCHEMA t TAG").hashes("a t x n 1"));
    other.play("CREATE lost SCHEMA t TAG ==> OK\nALIASADD alias lost ==> OK");
    recovered.now_ms += 10;
    recovered.play("CREATE new SCHEMA n NUMERIC ==> OK");
    let record = datatypes::Kv::get(&mut recovered.kv, crate::Catalog::KEY).unwrap().unwrap();
    crate::Catalog::adopt(&mut other.kv, &record).unwrap();
    other.catalog = crate::Catalog::read(&mut other.kv).unwrap();
    other.work_off(usize::MAX);
    other.play("SEARCH new `@n:[1 1]` NOCONTENT ==> [1 a]\nSEARCH lost * ==> Unknown index name");
}
