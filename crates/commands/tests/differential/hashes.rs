//! Compares random hash commands with a real redis-server, ignoring order where it is unspecified. Tiny
//! encoding limits make hashes switch to the large encoding often.

use std::cell::RefCell;

use command_kit::differential::{argv, at_least};
use command_kit::server::Server;
use command_kit::shard::Shard;
use command_kit::text::show;
use datatypes::collection::ListpackLimits;
use proptest::prelude::*;
use resp::Reply;

const ENTRIES: u64 = 4;
const VALUE_BYTES: usize = 8;

const KEYS: [&str; 2] = ["{k}1", "{k}2"];
const FIELDS: [&str; 10] = ["a", "b", "c", "d", "e", "f", "", "12", "eight888", "nine99999"];
const VALUES: [&str; 16] = [
    "",
    "v",
    "7",
    "-3",
    "01",
    "12345678",
    "123456789",
    "long enough to be large",
    "3.5",
    "1e3",
    "-0.1",
    "1e20",
    "9223372036854775807",
    "-9223372036854775808",
    " 1",
    "inf",
];

fn words(words: &'static [&'static str], count: std::ops::Range<usize>) -> BoxedStrategy<Vec<&'static str>> {
    prop::collection::vec(prop::sample::select(words), count).boxed()
}

/// Generates a hash command with its key and arguments.
fn command() -> impl Strategy<Value = Vec<&'static str>> {
    let on_key = |names: &'static [&'static str], rest: BoxedStrategy<Vec<&'static str>>| {
        (prop::sample::select(names), prop::sample::select(&KEYS[..]), rest)
            .prop_map(|(name, key, rest)| [vec![name, key], rest].concat())
    };
    let pair = || (prop::sample::select(&FIELDS[..]), prop::sample::select(&VALUES[..]));
    // Stay within the entry limit: Redis 7.2 converts a hash by the number of pairs given, and 7.0 does not.
    let pairs = prop::collection::vec(pair(), 1..=ENTRIES as usize)
        .prop_map(|pairs| pairs.into_iter().flat_map(|(field, value)| [field, value]).collect());
    let other = prop::sample::select(&KEYS[..]);
    let constant = |words: &'static [&'static str]| Just(words.to_vec()).boxed();
    prop_oneof![
        8 => on_key(&["HSET", "HSET", "HMSET"], pairs.boxed()),
        4 => on_key(&["HSETNX", "HINCRBY", "HINCRBYFLOAT"], pair().prop_map(|(a, b)| vec![a, b]).boxed()),
        4 => on_key(&["HDEL"], words(&FIELDS, 1..4)),
        4 => on_key(&["HGET", "HEXISTS", "HSTRLEN"], words(&FIELDS, 1..2)),
        2 => on_key(&["HMGET"], words(&FIELDS, 1..5)),
        4 => on_key(&["HGETALL", "HKEYS", "HVALS", "HLEN", "TYPE", "TTL"], Just(vec![]).boxed()),
        2 => on_key(&["HSCAN"], constant(&["0", "COUNT", "1000"])),
        1 => on_key(&["HSCAN"], constant(&["0", "COUNT", "1000", "MATCH", "[a-d1]*"])),
        1 => on_key(&["EXPIRE"], words(&["5000000", "-1"], 1..2)),
        1 => on_key(&["DEL", "UNLINK", "PERSIST", "EXISTS"], Just(vec![]).boxed()),
        1 => on_key(&["SET", "APPEND"], words(&VALUES, 1..2)),
        2 => on_key(&["COPY"], other.clone().prop_map(|to| vec![to, "REPLACE"]).boxed()),
        2 => on_key(&["RENAME", "RENAMENX", "COPY"], other.prop_map(|to| vec![to]).boxed()),
        4 => prop::sample::select(&KEYS[..]).prop_map(|key| vec!["OBJECT", "ENCODING", key]),
        1 => on_key(&["HSET", "HGET", "HDEL", "HSCAN", "HRANDFIELD"], words(&VALUES, 0..3)),
    ]
}

/// Formats a reply with the fields sorted, because a large hash has no defined order.
fn unordered(argv: &[&str], reply: &Reply) -> String {
    let Reply::Array(items) = reply.clone() else { return show(reply) };
    match (argv[0], &items[..]) {
        ("HKEYS" | "HVALS", _) => sorted(items.iter().map(show).collect()),
        ("HGETALL", _) => sorted_pairs(&items),
        ("HSCAN", [cursor, Reply::Array(found)]) => format!("{} {}", show(cursor), sorted_pairs(found)),
        _ => show(reply),
    }
}

fn sorted_pairs(items: &[Reply]) -> String {
    let pairs = items.as_chunks().0.iter().map(|[field, value]| show(field) + &show(value));
    sorted(pairs.collect())
}

fn sorted(mut texts: Vec<String>) -> String {
    texts.sort();
    texts.join(" ")
}

/// Converts a map reply into the flat array that RESP2 sends.
fn flat(reply: Reply) -> Reply {
    match reply {
        Reply::Map(pairs) => Reply::Array(pairs.into_iter().flat_map(|(key, value)| [key, value]).collect()),
        other => other,
    }
}

#[test]
#[ignore = "full: needs a real Redis"]
fn random_commands_on_hashes_are_answered_as_by_redis() {
    let Some(mut server) = Server::start_recent() else { return };
    server.config_set("hash-max-listpack-entries", ENTRIES);
    server.config_set("hash-max-listpack-value", VALUE_BYTES);
    let server = RefCell::new(server);
    proptest!(at_least(1000), |(commands in prop::collection::vec(command(), 1..60))| {
        let mut server = server.borrow_mut();
        server.run(&[b"FLUSHALL"]);
        let mut shard = Shard::default();
        shard.cx.limits.hash = ListpackLimits { entries: ENTRIES, value_bytes: VALUE_BYTES };
        for words in &commands {
            let argv = argv(words);
            shard.cx.now_ms = server.now_ms();
            let large = show(&shard.run(&[b"OBJECT", b"ENCODING", argv[1]])) == "\"hashtable\"";
            let (ours, theirs) = (flat(shard.run(&argv)), server.run(&argv));
            match words[..] {
                // The encoding may differ: Redis 7.2 counts a field that one HSET repeats twice, and 7.0 does
                // not.
                ["OBJECT", ..] if large => {}
                // The field is random, so compare only whether one was returned.
                ["HRANDFIELD", _] => prop_assert_eq!(ours == Reply::Null, theirs == Reply::Null),
                ["HRANDFIELD", ..] => {}
                // Skip non-zero cursors on a large hash, because the two servers interpret them differently.
                ["HSCAN", _, cursor, ..] if cursor != "0" && large => {}
                _ if large => prop_assert_eq!(unordered(words, &ours), unordered(words, &theirs), "{:?}", commands),
                _ => prop_assert_eq!(show(&ours), show(&theirs), "{:?}", commands),
            }
            shard.check_invariants();
        }
    });
}
