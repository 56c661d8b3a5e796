//! Compares the case scripts and the command table with real servers.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use command_kit::script::{self, Oracle, Scenario, Step};
use command_kit::server::{Server, VALKEY};
use command_kit::shard::Shard;
use command_kit::text::show;
use commands::{Args, Spec, introspect, table};
use datatypes::rdb;
use resp::Reply;

const ORACLES: [Oracle; 3] = [Oracle::Any, Oracle::Recent, Oracle::Valkey];

#[test]
#[ignore = "full: needs a real Redis"]
fn real_servers_answer_the_scripts_alike() {
    ORACLES
        .into_iter()
        .filter_map(Server::start_for)
        .for_each(|(server, scenarios)| compare_replies(server, &scenarios));
}

fn compare_replies(mut server: Server, scenarios: &[Scenario]) {
    let failures: Vec<String> =
        scenarios.iter().flat_map(|scenario| script::failures_of(&mut server, scenario)).collect();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// Returns false for keyspace events whose timing differs from Redis 7.0: `expired` is emitted here when the
/// key is deleted, and since 7.2 a consumer is created even if it reads nothing. Also returns false
/// for the events that Redis 7.0 lacks.
fn is_comparable((_, event, _): &(u8, String, Bytes)) -> bool {
    !["expired", "xgroup-createconsumer", "overwritten", "type_changed"].contains(&&event[..])
}

#[test]
#[ignore = "full: needs a real Redis"]
fn real_servers_announce_the_same_events() {
    ORACLES
        .into_iter()
        .filter_map(Server::start_for)
        .for_each(|(server, scenarios)| compare_events(server, &scenarios));
}

/// Checks that every step of the scenarios emits the same keyspace events, in the same order, as a real Redis.
fn compare_events(mut server: Server, scenarios: &[Scenario]) {
    let mut events = server.events();
    let mut failures = Vec::new();
    for scenario in scenarios {
        server.run(&[b"SELECT", b"0"]);
        server.run(&[b"FLUSHALL"]);
        let mut shard = Shard::default();
        shard.kv.collect_events();
        for step in &scenario.steps {
            let Step::Command { line, argv, .. } = step else {
                if let Step::Database(db) = step {
                    shard.cx.db = *db;
                    server.run(&[b"SELECT", db.to_string().as_bytes()]);
                }
                continue;
            };
            let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
            shard.cx.now_ms = server.now_ms();
            let failed = matches!(shard.run(&argv), Reply::Error(_));
            server.run(&argv);
            // Here a failed command emits no events, not even `keymiss`, and repeated misses of one key emit
            // one event.
            let is_comparable =
                |event: &(u8, String, Bytes)| is_comparable(event) && !(failed && event.1 == "keymiss");
            let ours = shard.kv.take_events().into_iter();
            let ours = ours.map(|e| (e.db, e.event.name.to_owned(), e.key)).filter(is_comparable);
            let mut ours: Vec<_> = ours.collect();
            let mut theirs: Vec<_> = events.take(&mut server).into_iter().filter(is_comparable).collect();
            for events in [&mut ours, &mut theirs] {
                events.dedup_by(|a, b| a == b && a.1 == "keymiss");
            }
            if ours != theirs {
                failures.push(format!("{}\n> {line}\n  here {ours:?}\n  real {theirs:?}", scenario.name));
            }
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
#[ignore = "full: needs a real Redis"]
fn dumped_strings_travel_both_ways() {
    let Some(mut server) = Server::start() else { return };
    let mut shard = Shard::default();
    server.run(&[b"SET", b"k", b""]);
    let version = version_of(&bulk(server.run(&[b"DUMP", b"k"])));
    for value in strings() {
        server.run(&[b"SET", b"k", &value]);
        let payload = bulk(server.run(&[b"DUMP", b"k"]));
        assert_eq!(shard.run(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"]), Reply::OK);
        assert_eq!(bulk(shard.run(&[b"GET", b"k"])), value);

        let payload = for_version(&bulk(shard.run(&[b"DUMP", b"k"])), version);
        assert_eq!(show(&server.run(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"])), "+OK");
        assert_eq!(bulk(server.run(&[b"GET", b"k"])), value);
    }
}

#[test]
#[ignore = "full: needs a real Redis"]
fn dumped_hashes_travel_both_ways() {
    let Some(mut server) = Server::start() else { return };
    let mut shard = Shard::default();
    server.run(&[b"SET", b"k", b""]);
    let version = version_of(&bulk(server.run(&[b"DUMP", b"k"])));
    let values = strings();
    for (fields, small) in [(&values[..], false), (&values[..8], true), (&values[8..20], true), (&[], true)] {
        let compression: &[u8] = if small { b"no" } else { b"yes" };
        server.run(&[b"CONFIG", b"SET", b"rdbcompression", compression]);
        server.run(&[b"DEL", b"h"]);
        server.run(&[b"HSET", b"h", b"first", b"1"]);
        for value in fields {
            server.run(&[b"HSET", b"h", value, &value[..value.len().min(64)]]);
        }
        let all = pairs(server.run(&[b"HGETALL", b"h"]));
        let theirs = bulk(server.run(&[b"DUMP", b"h"]));
        assert_eq!(shard.run(&[b"RESTORE", b"h", b"0", &theirs, b"REPLACE"]), Reply::OK);
        assert_eq!(pairs(shard.run(&[b"HGETALL", b"h"])), all);
        shard.check_invariants();
        let encoding = [b"OBJECT", &b"ENCODING"[..], b"h"];
        assert_eq!(shard.run(&encoding), server.run(&encoding));

        let ours = for_version(&bulk(shard.run(&[b"DUMP", b"h"])), version);
        if small {
            assert_eq!(ours, theirs, "a small hash looks as Redis writes it");
        }
        assert_eq!(show(&server.run(&[b"RESTORE", b"h", b"0", &ours, b"REPLACE"])), "+OK");
        assert_eq!(pairs(server.run(&[b"HGETALL", b"h"])), all);
        assert_eq!(shard.run(&encoding), server.run(&encoding));
    }
}

/// Checks DUMP and RESTORE of sets in both directions. Listpack sets are not sent to Redis, because 7.0
/// cannot read them.
#[test]
#[ignore = "full: needs a real Redis"]
fn dumped_sets_travel_both_ways() {
    let Some(mut server) = Server::start() else { return };
    let mut shard = Shard::default();
    server.run(&[b"SET", b"k", b""]);
    let version = version_of(&bulk(server.run(&[b"DUMP", b"k"])));
    let numbers =
        |bits: u32| [-(1i128 << (bits - 1)), -1, 5, (1i128 << (bits - 1)) - 1].map(|n| n.to_string());
    let many: Vec<String> = (0..600).map(|number| number.to_string()).collect();
    let texts: Vec<String> = (0..200).map(|number| format!("member {number}")).collect();
    let narrow: Vec<String> = texts[..5].to_vec();
    for members in [&numbers(16)[..], &numbers(32), &numbers(64), &many, &texts, &narrow] {
        let compression: &[u8] = if members.len() < 100 { b"no" } else { b"yes" };
        server.run(&[b"CONFIG", b"SET", b"rdbcompression", compression]);
        server.run(&[b"DEL", b"s"]);
        for member in members {
            server.run(&[b"SADD", b"s", member.as_bytes()]);
        }
        let theirs = bulk(server.run(&[b"DUMP", b"s"]));
        assert_eq!(shard.run(&[b"RESTORE", b"s", b"0", &theirs, b"REPLACE"]), Reply::OK);
        shard.check_invariants();
        assert_eq!(sorted(&shard.run(&[b"SMEMBERS", b"s"])), sorted(&server.run(&[b"SMEMBERS", b"s"])));
        let encoding = [b"OBJECT", &b"ENCODING"[..], b"s"];
        let held = show(&shard.run(&encoding));
        if held == "\"listpack\"" {
            continue;
        }
        assert_eq!(held, show(&server.run(&encoding)));
        let ours = for_version(&bulk(shard.run(&[b"DUMP", b"s"])), version);
        assert!(held != "\"intset\"" || ours == theirs, "an intset looks as Redis writes it");
        assert_eq!(show(&server.run(&[b"RESTORE", b"s", b"0", &ours, b"REPLACE"])), "+OK");
        assert_eq!(sorted(&shard.run(&[b"SMEMBERS", b"s"])), sorted(&server.run(&[b"SMEMBERS", b"s"])));
    }
}

#[test]
#[ignore = "full: needs a real Redis"]
fn dumped_lists_travel_both_ways() {
    let Some(mut server) = Server::start() else { return };
    let mut shard = Shard::default();
    server.run(&[b"SET", b"k", b""]);
    let version = version_of(&bulk(server.run(&[b"DUMP", b"k"])));
    let values = strings();
    for (elements, small) in [(&values[..], false), (&values[..8], true), (&values[8..24], true), (&[], true)]
    {
        let compression: &[u8] = if small { b"no" } else { b"yes" };
        server.run(&[b"CONFIG", b"SET", b"rdbcompression", compression]);
        server.run(&[b"DEL", b"l"]);
        server.run(&[b"RPUSH", b"l", b"first"]);
        for element in elements {
            server.run(&[b"RPUSH", b"l", element]);
        }
        let all = server.run(&[b"LRANGE", b"l", b"0", b"-1"]);
        let theirs = bulk(server.run(&[b"DUMP", b"l"]));
        assert_eq!(shard.run(&[b"RESTORE", b"l", b"0", &theirs, b"REPLACE"]), Reply::OK);
        assert_eq!(shard.run(&[b"LRANGE", b"l", b"0", b"-1"]), all);
        shard.check_invariants();
        let encoding = show(&shard.run(&[b"OBJECT", b"ENCODING", b"l"]));
        assert_eq!(encoding, if small { "\"listpack\"" } else { "\"quicklist\"" });

        let ours = for_version(&bulk(shard.run(&[b"DUMP", b"l"])), version);
        if small {
            assert_eq!(ours, theirs, "a small list looks as Redis writes it");
        }
        assert_eq!(show(&server.run(&[b"RESTORE", b"l", b"0", &ours, b"REPLACE"])), "+OK");
        assert_eq!(server.run(&[b"LRANGE", b"l", b"0", b"-1"]), all);
    }
}

#[test]
#[ignore = "full: needs a real Redis"]
fn dumped_sorted_sets_travel_both_ways() {
    let Some(mut server) = Server::start() else { return };
    let mut shard = Shard::default();
    server.run(&[b"SET", b"k", b""]);
    let version = version_of(&bulk(server.run(&[b"DUMP", b"k"])));
    let values = strings();
    let scores: [&[u8]; 9] =
        [b"1", b"-7", b"0.5", b"inf", b"-inf", b"1e300", b"4097", b"0.1", b"9007199254740993"];
    let range: [&[u8]; 5] = [b"ZRANGE", b"z", b"0", b"-1", b"WITHSCORES"];
    let encoding: [&[u8]; 3] = [b"OBJECT", b"ENCODING", b"z"];
    let members = |reply: Reply| {
        let Reply::Array(items) = reply else { panic!("an array") };
        items.iter().step_by(2).map(show).collect::<Vec<_>>()
    };
    for members_here in [&values[..], &values[..8], &values[8..20], &values[..1]] {
        server.run(&[b"DEL", b"z"]);
        for (member, score) in members_here.iter().zip(scores.iter().cycle()) {
            server.run(&[b"ZADD", b"z", score, member]);
        }
        let payload = bulk(server.run(&[b"DUMP", b"z"]));
        assert_eq!(shard.run(&[b"RESTORE", b"z", b"0", &payload, b"REPLACE"]), Reply::OK);
        shard.check_invariants();
        assert_eq!(members(shard.run(&range)), members(server.run(&range)));
        assert_eq!(shard.run(&encoding), server.run(&encoding));

        let payload = for_version(&bulk(shard.run(&[b"DUMP", b"z"])), version);
        let all = server.run(&range);
        assert_eq!(show(&server.run(&[b"RESTORE", b"z", b"0", &payload, b"REPLACE"])), "+OK");
        assert_eq!(server.run(&range), all);
    }
}

#[test]
#[ignore = "full: needs a real Redis"]
fn scores_have_the_digits_that_redis_prints() {
    let Some(mut server) = Server::start_recent() else { return };
    let mut random = datatypes::Random::new(1);
    let mut scores: Vec<f64> = (1..2047).map(|exponent| f64::from_bits(exponent << 52)).collect();
    for shift in (0..64).cycle().take(5000) {
        let bits = random.next_u64() >> shift;
        scores.extend([f64::from_bits(bits), bits as f64 / 4.0, bits as f64 / 1e6]);
    }
    for score in scores.into_iter().filter(|score| score.is_finite()) {
        let mut ours = Vec::new();
        resp::number::put_double(&mut ours, score);
        server.run(&[b"DEL", b"z"]);
        assert_eq!(
            bulk(server.run(&[b"ZINCRBY", b"z", format!("{score:e}").as_bytes(), b"m"])),
            ours,
            "{score:e}"
        );
    }
}

#[test]
#[ignore = "full: needs a real Redis"]
fn dumped_streams_travel_both_ways() {
    let Some(mut server) = Server::start_recent() else { return };
    let mut shard = Shard::default();
    server.run(&[b"SET", b"k", b""]);
    let version = version_of(&bulk(server.run(&[b"DUMP", b"k"])));
    for (at, value) in strings().into_iter().enumerate() {
        let id = format!("{}-{}", at / 3 + 1, at);
        let name: &[u8] = if at % 7 == 0 { b"other" } else { b"field" };
        server.run(&[b"XADD", b"s", id.as_bytes(), name, &value, b"number", b"-7"]);
    }
    let words = |line: &'static str| line.split(' ').map(str::as_bytes).collect::<Vec<&[u8]>>();
    let prepare = [
        "XDEL s 1-1 2-5",
        "XTRIM s MAXLEN 40",
        "XGROUP CREATE s g 0",
        "XGROUP CREATE s h 7 ENTRIESREAD 5",
        "XREADGROUP GROUP g a COUNT 3 STREAMS s >",
        "XREADGROUP GROUP g b COUNT 2 STREAMS s >",
        "XGROUP CREATECONSUMER s g idle",
        "XSETID s 1000-1",
        "XTRIM s MAXLEN 0",
    ];
    for line in prepare {
        server.run(&words(line));
        let theirs = bulk(server.run(&[b"DUMP", b"s"]));
        assert_eq!(shard.run(&[b"RESTORE", b"s", b"0", &theirs, b"REPLACE"]), Reply::OK, "{line}");
        shard.check_invariants();
        let ours = bulk(shard.run(&[b"DUMP", b"s"]));
        let Ok(rdb::Value::Stream(value)) = rdb::restore(&ours) else { panic!("a stream") };
        let ours = rdb::dump_stream(&value, version);
        assert_eq!(show(&server.run(&[b"RESTORE", b"copy", b"0", &ours, b"REPLACE"])), "+OK", "{line}");
        for ask in ["XRANGE ? - +", "XREVRANGE ? + -", "XINFO STREAM ?", "XINFO GROUPS ?", "XPENDING ? g"] {
            let ask = |key: &str| ask.replace('?', key).split(' ').map(str::to_owned).collect::<Vec<_>>();
            let [of_s, of_copy] = ["s", "copy"].map(ask);
            let [of_s, of_copy] =
                [&of_s, &of_copy].map(|w| w.iter().map(String::as_bytes).collect::<Vec<_>>());
            let theirs = without_tree(server.run(&of_s));
            assert_eq!(without_tree(shard.run(&of_s)), theirs, "{line}");
            assert_eq!(without_tree(server.run(&of_copy)).replace("'copy'", "'s'"), theirs, "{line}");
        }
    }
}

#[test]
#[ignore = "full: needs a real Redis"]
fn dumped_arrays_and_released_entries_travel_both_ways() {
    let Some(mut server) = Server::start_recent() else { return };
    let mut shard = Shard::default();
    shard.cx.now_ms = server.now_ms();
    let words = |line: &'static str| line.split(' ').map(str::as_bytes).collect::<Vec<&[u8]>>();
    for (at, value) in strings().iter().enumerate() {
        server.run(&[b"ARSET", b"a", (at * at * 997).to_string().as_bytes(), value]);
    }
    for line in [
        "ARINSERT a 1.5 -0.25",
        "XADD s 2 a 2",
        "XADD s 4102444800000 a 1",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XNACK s g FAIL IDS 1 2",
        "XIDMPRECORD s p m 4102444800000-0",
    ] {
        server.run(&words(line));
    }
    for (key, asks) in
        [(b"a", ["ARSCAN a 0 99999999", "ARNEXT a"]), (b"s", ["XADD s IDMP p m * a 1", "XPENDING s g"])]
    {
        let expected = asks.map(|line| show(&server.run(&words(line))));
        assert_eq!(shard.run(&[b"RESTORE", key, b"0", &bulk(server.run(&[b"DUMP", key]))]), Reply::OK);
        shard.check_invariants();
        assert_eq!(asks.map(|line| show(&shard.run(&words(line)))), expected);
        let ours = bulk(shard.run(&[b"DUMP", key]));
        assert_eq!(show(&server.run(&[b"RESTORE", key, b"0", &ours, b"REPLACE"])), "+OK");
        assert_eq!(asks.map(|line| show(&server.run(&words(line)))), expected);
    }
}

/// Formats a reply without the radix-tree fields of XINFO STREAM, which depend on Redis's internals.
fn without_tree(reply: Reply) -> String {
    let text = show(&reply);
    let Some((before, rest)) = text.split_once("\"radix-tree-keys\"") else { return text };
    let (_, after) = rest.split_once("\"last-generated-id\"").expect("the next field");
    format!("{before}{after}")
}

/// Converts an HGETALL reply into a sorted map of fields and values.
fn pairs(reply: Reply) -> BTreeMap<Bytes, Bytes> {
    let text = |reply: &Reply| bulk(reply.clone());
    match reply {
        Reply::Map(pairs) => pairs.iter().map(|(field, value)| (text(field), text(value))).collect(),
        Reply::Array(items) => {
            items.as_chunks().0.iter().map(|[field, value]| (text(field), text(value))).collect()
        }
        other => panic!("no hash: {other:?}"),
    }
}

/// Returns test strings for every RDB encoding: integers and lengths at their boundaries, compressible and
/// not.
fn strings() -> Vec<Vec<u8>> {
    let numbers = [7, 15, 31, 63].into_iter().flat_map(|bits| {
        let limit = 1i128 << bits;
        [limit - 1, limit, -limit, -limit - 1].map(|number| number.to_string().into_bytes())
    });
    let mut state = 1u32;
    let mut noise = |len: usize, letters: u32| -> Vec<u8> {
        let mut byte = || {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 16) % letters
        };
        (0..len).map(|_| byte() as u8).collect()
    };
    let lengths = [0, 1, 20, 21, 63, 64, 300, 16383, 16384, 70_000];
    let texts = lengths.into_iter().flat_map(|len| [1, 3, 256].map(|letters| noise(len, letters)));
    numbers.chain(texts.collect::<Vec<_>>()).collect()
}

fn bulk(reply: Reply) -> Bytes {
    let Reply::Bulk(bytes) = reply else { panic!("no string: {reply:?}") };
    bytes
}

fn version_of(payload: &[u8]) -> u16 {
    let (_, footer) = payload.split_at(payload.len() - 10);
    u16::from_le_bytes([footer[0], footer[1]])
}

/// Rewrites a DUMP payload's footer with an older RDB version, so that an older Redis accepts the payload.
fn for_version(payload: &[u8], version: u16) -> BytesMut {
    let mut resealed = BytesMut::from(rdb::unseal(payload).unwrap());
    rdb::seal(&mut resealed, version);
    resealed
}

/// The beginnings of the names of commands that neither server has by itself: those of Miraft, of Sentinel, of
/// modules and of Redis Enterprise.
const OURS: [&str; 8] = [
    "miraft.",
    "ft.",
    "client|across-groups",
    "cluster|metaraft",
    "sentinel",
    "json.",
    "bf.",
    "client|maint_notifications",
];

/// The commands whose COMMAND INFO differs from Redis's: one has an option of Valkey, and `maxmemory` does not
/// refuse the others.
const OTHER_INFO: [&str; 4] = ["cluster|replicate", "psubscribe", "ssubscribe", "subscribe"];
/// The commands whose COMMAND DOCS differ from Redis's, most because they also have Valkey's options.
const OTHER_DOCS: [&str; 13] = [
    "cluster|migration",
    "migrate",
    "zrank",
    "zrevrank",
    "bgsave",
    "client|kill",
    "client|list",
    "cluster|replicate",
    "cluster|setslot",
    "geosearch",
    "geosearchstore",
    "hsetex",
    "zscan",
];

#[test]
#[ignore = "full: needs a real Redis"]
fn rows_agree_with_command_info() {
    let Some(mut server) = Server::start_recent() else { return };
    let Some(mut valkey) = Server::start_named(VALKEY) else { return };
    let (real, of_valkey) = (rows(server.run(&[b"COMMAND"])), rows(valkey.run(&[b"COMMAND"])));
    let (all, mut failures) = (rows(introspect::all_info()), Vec::new());
    for (name, ours) in &all {
        match real.get(name) {
            Some(theirs) if theirs == ours || OTHER_INFO.contains(&name.as_str()) => {}
            Some(theirs) => failures.push(format!("{name}\n  ours {ours:?}\n  real {theirs:?}")),
            None if of_valkey.get(name).is_some_and(|theirs| theirs[0] == ours[0]) => {}
            // Redis gives the commands of its modules the same key flags, and no categories.
            None if real.get(&name.to_uppercase()).is_some_and(|theirs| theirs[0] == ours[0]) => {}
            None if OURS.iter().any(|start| name.starts_with(start)) => {}
            None => failures.push(format!("{name} is unknown to both servers, or has another arity")),
        }
    }
    let is_missing = |name: &&String| {
        !all.contains_key(&name.to_lowercase()) && !commands::absent::contains(name.to_lowercase().as_bytes())
    };
    failures.extend(
        real.keys().chain(of_valkey.keys()).filter(is_missing).map(|name| format!("{name} is missing")),
    );
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// Converts a COMMAND reply into a map from full command name to its fields, without tips and with sets
/// sorted.
fn rows(reply: Reply) -> BTreeMap<String, Vec<String>> {
    let Reply::Array(rows) = reply else { panic!("COMMAND answers an array") };
    let mut known = BTreeMap::new();
    rows.into_iter().for_each(|row| enter(row, &mut known));
    known
}

fn enter(row: Reply, known: &mut BTreeMap<String, Vec<String>>) {
    let Reply::Array(mut fields) = row else { panic!("a row is an array") };
    let subcommands = fields.remove(9);
    let name = show(&fields.remove(0)).trim_matches('"').to_owned();
    fields.remove(6);
    known.insert(name, fields.iter().map(sorted).collect());
    if let Reply::Array(subcommands) = subcommands {
        subcommands.into_iter().for_each(|row| enter(row, known));
    }
}

fn sorted(field: &Reply) -> String {
    match field {
        Reply::Array(items) | Reply::Set(items) => {
            let mut items: Vec<String> = items.iter().map(show).collect();
            items.sort();
            items.join(" ")
        }
        other => show(other),
    }
}

/// Checks that COMMAND DOCS agrees with a real Redis on version, group, deprecation and argument structure.
#[test]
#[ignore = "full: needs a real Redis"]
fn docs_agree_with_command_docs() {
    let Some(mut server) = Server::start_recent() else { return };
    let (known, mut failures) = (rows(server.run(&[b"COMMAND"])), Vec::new());
    let skipped = |spec: &Spec| !known.contains_key(spec.full_name) || OTHER_DOCS.contains(&spec.full_name);
    for spec in table::all().filter(|spec| !spec.internal && !skipped(spec)) {
        let name = spec.full_name.as_bytes();
        let real = facts(server.run(&[b"COMMAND", b"DOCS", name]));
        let ours = facts(introspect::docs(&Args::new(&[b"DOCS", name])).unwrap());
        for (field, value) in ours {
            if real.get(&field).is_some_and(|theirs| *theirs != value) {
                failures.push(format!("{} {field}\n  ours {value}\n  real {}", spec.full_name, real[&field]));
            }
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

fn facts(reply: Reply) -> BTreeMap<String, String> {
    let document = entries(&reply).pop().expect("one command").1;
    let kept = ["since", "group", "deprecated_since", "replaced_by", "arguments"];
    let fields = entries(&document).into_iter().filter(|(field, _)| kept.contains(&field.as_str()));
    fields.map(|(field, value)| (field, shape(&value))).collect()
}

/// Formats documented arguments without their names, many of which Redis 7.2 changed, and without
/// `display_text`, which it added.
fn shape(value: &Reply) -> String {
    let Reply::Array(arguments) = value else { return show(value) };
    let argument = |argument: &Reply| {
        let fields = entries(argument)
            .into_iter()
            .filter(|(field, _)| !matches!(field.as_str(), "name" | "display_text" | "summary"));
        let fields = fields.map(|(field, value)| match field.as_str() {
            "arguments" => format!("[{}]", shape(&value)),
            _ => format!("{field}={}", show(&value)),
        });
        fields.collect::<Vec<_>>().join(" ")
    };
    arguments.iter().map(argument).collect::<Vec<_>>().join("; ")
}

/// Returns the key-value pairs of a map reply, which RESP2 sends as a flat array.
fn entries(map: &Reply) -> Vec<(String, Reply)> {
    let name = |key: &Reply| show(key).trim_matches('"').to_owned();
    match map {
        Reply::Map(pairs) => pairs.iter().map(|(key, value)| (name(key), value.clone())).collect(),
        Reply::Array(items) => {
            items.as_chunks().0.iter().map(|[key, value]| (name(key), value.clone())).collect()
        }
        other => panic!("no map: {other:?}"),
    }
}
