//! Fuzzes JSON paths, by reading and changing a document with them.

use command_kit::shard::Shard;
use resp::Reply;
use test_kit::fuzzer::{Fuzzer, concat, words};

use super::run;

const DOCUMENT: &str =
    r#"{"a":[1,-2.5,{"a":[true,null],"b":"x"},[]],"b":{"c":"é","d":{"a":7}},"k y":"a.*","e":{}}"#;

const WRITES: &[&str] = &[
    "JSON.SET k ? {\"a\":[0]}",
    "JSON.SET k ? 1 NX",
    "JSON.MERGE k ? {\"a\":null,\"z\":1}",
    "JSON.DEL k ?",
    "JSON.CLEAR k ?",
    "JSON.TOGGLE k ?",
    "JSON.NUMINCRBY k ? 1",
    "JSON.STRAPPEND k ? \"s\"",
    "JSON.ARRINSERT k ? -1 3",
    "JSON.ARRPOP k ? 0",
    "JSON.ARRTRIM k ? 1 2",
];

#[test]
fn fuzz_json_paths() {
    // Each space separates two parts.
    let samples = [
        "$ .a [ 2 ] .a [ -1 ]",
        "$ .. a [ 0 , 1 , -1 ]",
        "$ .a [ 1 : 4 : 2 ] .*",
        "$ [ 'b' , \"e\" ] .. *",
        "$ .. [? ( @ .a [0] == true || @ >= -2.5 && @ != null ) ]",
        "$ .b [? @ =~ \"^(é|x){1,3}$\" ]",
        "$ .. [? ( @ .b =~ $ .* && @ .a [? @ < 3 ] ) ]",
        ".b .d [ \"a\" ]",
        "b .new",
    ];
    let dictionary: &[&[u8]] = &[
        b"$",
        b"@",
        b".",
        b"..",
        b"*",
        b"[",
        b"]",
        b"(",
        b")",
        b"?",
        b":",
        b",",
        b"'",
        b"\"",
        b"\\",
        b" ",
        b"-",
        b"[?@",
        b"==",
        b"=~",
        b"&&",
        b"\\\\b",
        "\u{10348}".as_bytes(),
    ];
    let samples = samples.map(|path| words('r', path)).into();
    Fuzzer { samples, dictionary, cases: 1000, bytes_max: 400 }.run(|parts| {
        let (path, shard) = (concat(parts), &mut Shard::default());
        assert_eq!(run(shard, "JSON.SET k $ ?", DOCUMENT.as_bytes()), Reply::OK);
        let (values, types) = (run(shard, "JSON.GET k ?", &path), run(shard, "JSON.TYPE k ?", &path));
        if let Reply::Bulk(text) = &values {
            let values: serde_json::Value = serde_json::from_slice(text).unwrap();
            if let Reply::Array(types) = &types {
                assert_eq!(values.as_array().unwrap().len(), types.len());
            }
        }
        for write in WRITES {
            let mut changed = Shard { kv: shard.kv.clone(), cx: shard.cx };
            run(&mut changed, write, &path);
            changed.check_invariants();
        }
        !matches!(types, Reply::Error(_))
    });
}
