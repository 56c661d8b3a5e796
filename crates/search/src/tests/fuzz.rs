//! Fuzzes the parsers of definitions, queries, expressions and stored records, and runs what they accept.

use bytes::Bytes;
use datatypes::{KvMut as _, System};
use test_kit::fuzzer::{Fuzzer, Part, allocator::Watched, part};

use super::{Store, split};
use crate::Catalog;

#[global_allocator]
static ALLOCATOR: Watched = Watched;

const SCHEMA: &str = "SCHEMA t TEXT INDEXEMPTY g TAG INDEXMISSING n NUMERIC p GEO v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
const DICTIONARY: &[&[u8]] = &[
    b"(",
    b")",
    b"{",
    b"}",
    b"[",
    b"]",
    b"|",
    b"-",
    b"~",
    b"*",
    b"%",
    b"\\",
    b"\"",
    b"'",
    b"=>",
    b"$q",
    b"@t:",
    b"@n",
    b"inf",
    b"1e308",
    b"18446744073709551615",
    b"0",
    b"AS",
    b"LIMIT",
    b"SORTBY",
    b"DESC",
    b"REDUCE",
];

fn store() -> Store {
    Store::with(SCHEMA).hashes("a t `one running two` g x,y n 1 p 1,2 v ab\n b t two n -3 v zz\n c n bad")
}

fn samples(lines: &[&str]) -> Vec<Vec<Part>> {
    lines.iter().map(|line| split(line).into_iter().map(|word| part('w', word)).collect()).collect()
}

fn fuzz(command: &str, lines: &[&str], mut run: impl FnMut(&[&[u8]]) -> bool) {
    Fuzzer { samples: samples(lines), dictionary: DICTIONARY, cases: 20_000, bytes_max: 400 }.run(|parts| {
        run(&Vec::from_iter(split(command).into_iter().chain(parts.iter().map(|(_, word)| &word[..]))))
    });
}

#[test]
fn fuzz_searches() {
    let mut store = store();
    let lines = [
        "`(@t:(one|\"running two\") -@g:{z*|\"y\"} ~%twa%)=>{$weight:2;$slop:1}` WITHSCORES SCORER TFIDF",
        "`(@n:[(0 +inf] | @p:[1 2 3 km] | ismissing(@g) w'r?n*')=>[KNN 2 @v $q AS d]` DIALECT 2 PARAMS 2 q ab SORTBY d",
        "`@v:[VECTOR_RANGE 1 $q]=>{$yield_distance_as:d} @n>=-1` DIALECT 3 PARAMS 2 q ab RETURN 3 t AS u LIMIT 0 5",
        "* FILTER n (0 5 GEOFILTER p 1 2 3 mi INKEYS 1 a SORTBY t DESC WITHSORTKEYS SLOP 1 INORDER",
    ];
    fuzz("SEARCH idx", &lines, |words| store.execute(words, 1).is_ok());
}

#[test]
fn fuzz_aggregations() {
    let mut store = store();
    let lines = [
        "* LOAD 2 g __key APPLY `split(@g)` AS s GROUPBY 1 @s REDUCE QUANTILE 2 @n 0.5 AS q SORTBY 2 @q DESC MAX 3 LIMIT 1 2",
        "two ADDSCORES APPLY `substr(format('%s-%s', @t, 2^@n % 3), -4, 2)` AS x FILTER `@x != '' && !(day(@n) > 1)`",
        "* APPLY `timefmt(parsetime('2020-01-02', '%F') * 1e3, '%A %j')` APPLY `geodistance(@p, 3, 4)`",
        "* GROUPBY 0 REDUCE COLLECT 9 FIELDS 1 t SORTBY 1 @n LIMIT 0 1 REDUCE RANDOM_SAMPLE 2 @n 1 REDUCE STDDEV 1 n",
    ];
    fuzz("AGGREGATE idx", &lines, |words| store.execute(words, 2).is_ok());
}

#[test]
fn fuzz_hybrid_searches() {
    let mut store = store();
    let lines = [
        "SEARCH two SCORER BM25STD.NORM VSIM @v $q KNN 2 K 1 COMBINE RRF 4 WINDOW 5 CONSTANT 1 SORTBY 1 @n PARAMS 2 q ab",
        "SEARCH * YIELD_SCORE_AS s VSIM @v $q RANGE 2 RADIUS 1 FILTER @g:{x} COMBINE LINEAR 2 BETA 1 LOAD * PARAMS 2 q ab",
    ];
    fuzz("HYBRID idx", &lines, |words| store.execute(words, 2).is_ok());
}

#[test]
fn fuzz_definitions() {
    let lines = [
        SCHEMA,
        "ON JSON PREFIX 1 j FILTER `@n > 0` STOPWORDS 1 a SCHEMA $..n AS n NUMERIC SORTABLE $.t[*] TAG SEPARATOR ;",
    ];
    fuzz("CREATE new", &lines, |words| {
        let mut store = store();
        let is_created = store.execute(words, 1).is_ok();
        store.refresh("a");
        store.put_json("j", r#"{"n":1,"t":["a;b",true]}"#);
        assert_eq!(store.execute(&split("SEARCH new *"), 1).is_ok(), is_created);
        is_created
    });
}

#[test]
fn fuzz_stored_records() {
    let stored = store().kv;
    let is_of_search = |key: &Bytes| key[..] >= System::Catalog.prefix()[..];
    let keys = Vec::from_iter(stored.pairs().map(|(key, _)| key.clone()).filter(is_of_search));
    let sample =
        stored.pairs().filter(|(key, _)| is_of_search(key)).map(|(_, value)| part('r', value)).collect();
    Fuzzer { samples: vec![sample], dictionary: &[b"\xFF\xFF\xFF\xFF\x0F"], cases: 10_000, bytes_max: 2000 }
        .run(|parts| {
            let mut store = store();
            keys.iter()
                .zip(parts)
                .for_each(|(key, (_, value))| store.kv.put(key.clone(), value.clone().into()));
            let is_found =
                store.execute(&split("SEARCH idx `\"one running\" | -@g:{x}` SCORER TFIDF"), 1).is_ok();
            // The store of the tests asserts the lengths that a refresh takes from a document, so this one only reads.
            let index = store.index();
            Catalog::read(&mut store.kv).is_ok() && index.totals(&mut store.kv).is_ok() && is_found
        });
}
