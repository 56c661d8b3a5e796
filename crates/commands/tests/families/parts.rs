//! Tests values that are stored in parts, and renamed ones. A store of format 3, which keeps strings and documents
//! whole and copies what it renames, is the model.

use command_kit::{shard::Shard, text::show};
use datatypes::Random;
use resp::Reply;
use topology::{Format, SlotSet};

/// Two stores with the same data: one in the newest format, and one in format 3.
struct Pair([Shard; 2], Random);

impl Pair {
    fn new(seed: u64) -> Self {
        let mut shards = [Shard::default(), Shard::default()];
        shards[1].kv.format = Some(Format(3));
        Self(shards, Random::new(seed))
    }

    /// Runs a command on both, and returns its reply, which must be the same.
    #[track_caller]
    fn run(&mut self, line: &str) -> Reply {
        let [new, old] = self.0.each_mut().map(|shard| run(shard, line));
        assert!(new == old, "{line:.200}: {:.300} instead of {:.300}", show(&new), show(&old));
        new
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.1.below(choices.len() as u64) as usize]
    }
}

/// Runs a command whose words are separated by spaces. Its keys may be in any slots.
fn run(shard: &mut Shard, line: &str) -> Reply {
    let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let spec = commands::resolve(&argv).unwrap();
    shard.cx.seed += 1;
    let (args, cx) = (commands::Args::new(&argv[1..]), shard.cx);
    let result = match spec.handler().unwrap() {
        commands::Handler::Read(read) => read(&mut shard.kv, &args, &cx),
        commands::Handler::Write(write) => shard.kv.transact(|kv| write(kv, &args, &cx)),
    };
    result.map_or_else(Reply::from, command_kit::shard::expand_bulks)
}

/// Returns the bytes of the pairs that a command changes, without deleted ones.
fn written_by(shard: &mut Shard, line: &str) -> usize {
    let before: std::collections::BTreeMap<_, _> =
        shard.kv.pairs().map(|(k, v)| (k.clone(), v.clone())).collect();
    assert!(!show(&run(shard, line)).starts_with('-'), "{line}");
    let changed = shard.kv.pairs().filter(|(key, value)| before.get(*key) != Some(value));
    changed.map(|(key, value)| key.len() + value.len()).sum()
}

#[test]
fn strings_in_chunks_behave_as_whole_ones() {
    for seed in 0..20 {
        let mut pair = Pair::new(seed);
        for _ in 0..300 {
            // Offsets lie near the bounds of chunks, below and above the length at which strings get them.
            let [a, b] = [(); 2].map(|()| (pair.1.below(9) * 8192 + pair.1.below(5)).saturating_sub(2));
            let (bit, text) =
                (a * 8 + pair.1.below(8), "ab".repeat(pair.1.below(3).pow(13) as usize * 3 + 1));
            let (key, other, on) = (pair.pick(&["k", "j"]), pair.pick(&["k", "j", "l"]), pair.1.below(2));
            let line = match pair.1.below(22) {
                0 => format!("SET {key} {text} GET"),
                1 => format!("APPEND {key} {text}"),
                2 | 3 => format!("SETRANGE {key} {a} {text}"),
                4 | 5 => format!("SETBIT {key} {bit} {on}"),
                6 => format!("GETBIT {key} {bit}"),
                7 => format!("GETRANGE {key} {a} {b}"),
                8 => format!("BITCOUNT {key} {bit} {} BIT", b * 8 + 3),
                9 => format!("BITPOS {key} {on} {a}"),
                10 => format!("BITPOS {key} {on} {bit} -{b} BIT"),
                11 => format!(
                    "BITFIELD {key} OVERFLOW FAIL INCRBY i64 {bit} -{b} GET u9 {bit} SET u3 {} 9",
                    b * 8
                ),
                12 => format!("BITOP {} {key} {other} j", pair.pick(&["AND", "OR", "XOR"])),
                13 => format!("BITOP NOT {key} {other}"),
                14 => format!(
                    "{} {key}",
                    pair.pick(&["GETDEL", "STRLEN", "INCR", "DUMP", "PFCOUNT", "PERSIST"])
                ),
                15 => format!("OBJECT ENCODING {key}"),
                16 => format!("RENAME {key} {other}"),
                17 => format!("COPY {key} {other} REPLACE"),
                18 => format!("GETEX {key} PXAT {}", pair.pick(&["1", "9999999999999"])),
                19 => format!("SET {key} {text} PXAT 1"),
                20 => format!("GET {key}"),
                _ => format!("MGET {key} {other}"),
            };
            pair.run(&line);
            pair.0[0].check_invariants();
        }
    }
}

#[test]
fn get_replies_with_the_stored_chunks_themselves() {
    let mut shard = Shard::default();
    run(&mut shard, &format!("SET k {}", "x".repeat(100_000)));
    let commands::Handler::Read(get) = commands::Id::Get.spec().handler().unwrap() else {
        panic!("GET reads")
    };
    let Ok(Reply::Pieces(pieces)) = get(&mut shard.kv, &commands::Args::new(&[b"k"]), &shard.cx) else {
        panic!("a long string comes in pieces")
    };
    assert_eq!(pieces.concat(), [b'x'; 100_000]);
    assert!(pieces.iter().all(|piece| shard.kv.pairs().any(|(_, stored)| stored.as_ptr() == piece.as_ptr())));
}

fn document(items: usize) -> String {
    let item = |n| format!(r#"{{"id":{n},"name":"item\"{n}]","tags":["a","b"]}}"#);
    let fields: Vec<_> = (0..items).map(|n| format!(r#""f{n}":{}"#, item(n))).collect();
    let (items, blob) = ((0..items).map(item).collect::<Vec<_>>().join(","), "x".repeat(20_000));
    format!(
        r#"{{"n":0,"items":[{items}],"map":{{{}}},"blob":"{blob}","e":[],"deep":[[{items}]]}}"#,
        fields.join(",")
    )
}

#[test]
fn documents_in_parts_behave_as_whole_ones() {
    let long = format!("[{}0]", "123456789,".repeat(900));
    let values = ["1", "null", r#""s""#, "[]", r#"{"id":null,"x":[1]}"#, &long];
    let paths = [
        "$",
        ".",
        "$.n",
        ".n",
        "$.items",
        ".items",
        "$.items[0]",
        "$.items[-1]",
        "$.items[33].id",
        ".items[31].tags",
        "$.items[-999]",
        "$.items[999]",
        "$.items[999].x",
        "$.items.x",
        "$.map",
        "$.map[0]",
        "$.map.f0",
        "$.map.f199",
        "$.map.f64.tags",
        "$.map.new",
        "$.map.new[5]",
        "$.map.no.no",
        "$.blob",
        "$.e",
        "$.deep[0]",
        "$.deep[0][7]",
        "$.deep[0][-1].name",
        "$.items[*].id",
        "$.map..tags",
        "$.items[1,2]",
        "$.items[-3:]",
        "$.items[30:70:9].id",
        "$.deep[0][:2]",
        "$.items[?(@.id==$.n)]",
        "$.new",
        "$[",
    ];
    for seed in 0..test_kit::rounds(1, 2, 24) {
        let mut pair = Pair::new(seed);
        for step in 0..150 {
            if step % 50 == 0 || pair.run("EXISTS d") == Reply::Int(0) {
                pair.run(&format!("JSON.SET d $ {}", document(200)));
            }
            let (path, other, value) = (pair.pick(&paths), pair.pick(&paths), pair.pick(&values));
            // Replacing the root would end the test of parts.
            let inner = if path.len() > 1 { path } else { "$.map.f1" };
            let line = match pair.1.below(20) {
                0 | 1 => format!("JSON.SET d {inner} {value}{}", pair.pick(&["", "", " NX", " XX"])),
                2 | 3 => format!("JSON.DEL d {inner}"),
                4 => format!("JSON.MERGE d {inner} {value}"),
                5 | 6 => format!("JSON.ARRAPPEND d {path} {value} 2"),
                7 => format!("JSON.ARRPOP d {path}{}", pair.pick(&["", " 0", " 3", " -1"])),
                8 => format!("JSON.NUMINCRBY d {path} 99"),
                9 => format!(r#"JSON.STRAPPEND d {path} "more""#),
                10 => format!("JSON.GET d {path} {other}"),
                11 => format!("JSON.MSET d {inner} {value}"),
                13 | 14 => format!(
                    "JSON.ARRTRIM d {path} {}",
                    pair.pick(&["0 -1", "1 -1", "40 -2", "-150 999", "0 170", "5 2"])
                ),
                15 => format!("JSON.ARRTRIM d $.items {} -1", pair.1.below(40)),
                16 => format!(r#"JSON.MERGE d $ {{"n":{value},"map":{{"f{}":{value}}}}}"#, pair.1.below(210)),
                12 => format!("JSON.ARRINSERT d {path} 1 {value}"),
                _ => format!(
                    "JSON.{} d {path}",
                    pair.pick(&["GET", "TYPE", "ARRLEN", "OBJLEN", "OBJKEYS", "MGET"])
                ),
            };
            pair.run(&line);
            pair.run("JSON.GET d");
            if step % 5 == 0 {
                pair.0[0].check_invariants();
            }
        }
        pair.run("DUMP d");
    }
}

#[test]
fn deleting_the_last_member_of_a_large_root_deletes_the_key() {
    let mut pair = Pair::new(0);
    let blob = "x".repeat(40_000);
    pair.run(&format!(r#"JSON.SET d $ {{"a":"{blob}","b":[1]}}"#));
    for (path, exists) in [("$.b[0]", 1), ("$.b", 1), ("$.a", 0)] {
        pair.run(&format!("JSON.DEL d {path}"));
        assert_eq!(pair.run("EXISTS d"), Reply::Int(exists));
    }
    assert!(pair.0[0].kv.is_empty());
}

#[test]
fn a_small_change_of_a_large_value_writes_little() {
    let mut shard = Shard::default();
    run(&mut shard, &format!("SET s {}", "x".repeat(2 << 20)));
    run(&mut shard, &format!("JSON.SET d $ {}", document(10_000)));
    run(
        &mut shard,
        &format!("SADD set {}", (0..5000).map(|n| format!("m{n}")).collect::<Vec<_>>().join(" ")),
    );
    for line in [
        "SETBIT s 9000000 1",
        "APPEND s tail",
        "SETBIT sparse 4294967295 1",
        "EXPIRE s 100",
        "JSON.NUMINCRBY d $.items[7777].id 1000000",
        "JSON.ARRAPPEND d $.items 1",
        "JSON.ARRPOP d $.deep[0]",
        "JSON.ARRPOP d $.items 0",
        "JSON.ARRTRIM d $.items 3 -1",
        r#"JSON.MERGE d $ {"n":2}"#,
        "JSON.SET d $.map.new 1",
        "JSON.DEL d $.map.f5",
        "RENAME d elsewhere",
        "RENAME set other",
        "MOVE other 3",
    ] {
        let written = written_by(&mut shard, line);
        assert!(written < 10_000, "{line} writes {written} bytes");
    }
    shard.check_invariants();
}

#[test]
fn the_first_claim_of_many_pending_entries_writes_little() {
    let mut shard = Shard::default();
    run(&mut shard, "XGROUP CREATE s g 0 MKSTREAM");
    (1..=3000).for_each(|ms| drop(run(&mut shard, &format!("XADD s {ms}-0 f v"))));
    run(&mut shard, "XREADGROUP GROUP g c STREAMS s >");
    let Reply::Bulk(payload) = shard.run(&[b"DUMP", b"s"]) else { panic!("a payload") };
    assert_eq!(shard.run(&[b"RESTORE", b"copy", b"0", &payload]), Reply::OK);
    for key in ["s", "copy"] {
        let written =
            written_by(&mut shard, &format!("XREADGROUP GROUP g d COUNT 10 CLAIM 0 STREAMS {key} >"));
        assert!(written < 10_000, "{key}: {written} bytes");
        assert!(format!("{:?}", run(&mut shard, &format!("XPENDING {key} g - + 99 d"))).contains("10-0"));
    }
    shard.check_invariants();
}

#[test]
fn a_long_value_of_an_earlier_format_gets_its_parts_when_it_is_written() {
    let mut pair = Pair::new(0);
    pair.0[0].kv.format = Some(Format(3));
    pair.run(&format!("SET s {}", "x".repeat(100_000)));
    pair.run(&format!("JSON.SET d $ {}", document(300)));
    assert_eq!(pair.0[0].kv.len(), 2);
    pair.0[0].kv.format = None;
    for (write, read) in [("SETBIT s 7 1", "GET s"), ("JSON.NUMINCRBY d $.n 1", "JSON.GET d")] {
        let before = pair.0[0].kv.len();
        pair.run(write);
        pair.run(read);
        assert!(pair.0[0].kv.len() > before + 10, "{write}");
    }
    pair.0[0].check_invariants();
}

#[test]
#[ignore = "full: computes for several seconds"]
fn renamed_values_survive_flushes_and_swaps_of_their_old_place() {
    let many = |each: &str| (0..150).map(|n| each.replace('#', &n.to_string())).collect::<Vec<_>>().join(" ");
    let long = "x".repeat(70);
    let writes = [
        format!("HSET @ {}", many(&format!("f# {long}"))),
        format!("ZADD @ {}", many("# m#")),
        format!("RPUSH @ {}", many(&long)),
        format!("APPEND @ {}", "x".repeat(40_000)),
        "XADD @ * f v".to_owned(),
        "HPEXPIRE @ 1 FIELDS 2 f1 f2".to_owned(),
        "ZREMRANGEBYRANK @ 0 99".to_owned(),
        format!("ZREM @ {}", many("m#")),
        "LTRIM @ 60 -1".to_owned(),
        "PEXPIRE @ 20".to_owned(),
        "DEL @".to_owned(),
    ];
    let (writes, keys) = (writes.each_ref().map(String::as_str), ["a", "b", "c", "{a}d"]);
    for seed in 0..30 {
        let mut pair = Pair::new(seed);
        for _ in 0..100 {
            let (key, other, db) = (pair.pick(&keys), pair.pick(&keys), pair.1.below(3) as u8);
            let scope = [None, Some(SlotSet::share(0, 2)), Some(SlotSet::share(1, 2))]
                [pair.1.below(3) as usize]
                .clone();
            for shard in &mut pair.0 {
                (shard.cx.db, shard.cx.now_ms, shard.kv.scope) = (db, shard.cx.now_ms + 1, scope.clone());
            }
            let line = match pair.1.below(20) {
                0..5 => format!("RENAME {key} {other}"),
                5..8 => format!("MOVE {key} {}", pair.1.below(3)),
                8 => format!("COPY {key} {other} REPLACE"),
                9 => pair.pick(&["FLUSHDB", "FLUSHDB", "FLUSHALL"]).to_owned(),
                10 => format!("SWAPDB {db} {}", pair.1.below(3)),
                _ => pair.pick(&writes).replace('@', key),
            };
            pair.run(&line);
            for shard in &mut pair.0 {
                datatypes::active_expire(&mut shard.kv, shard.cx.now_ms, 1000).unwrap();
            }
            pair.0[0].check_invariants();
            keys.iter().for_each(|key| drop(pair.run(&format!("DUMP {key}"))));
        }
    }
}

#[test]
fn a_job_with_long_fields_is_one_record_and_reports_the_encoding_of_redis() {
    let mut pair = Pair::new(0);
    let long = "x".repeat(400);
    for (write, undo) in
        [("HSET k a 1 b #", "HDEL k b"), ("SADD k a #", "SREM k #"), ("ZADD k 1 a 2 #", "ZREM k #")]
    {
        for line in [write, undo] {
            pair.run(&line.replace('#', &long));
            pair.run("OBJECT ENCODING k");
            assert_eq!(pair.0[0].kv.len(), 1, "{line}");
            pair.0[0].check_invariants();
        }
        pair.run("DEL k");
    }
}

#[test]
fn a_value_that_keeps_crossing_the_inline_limit_is_converted_once() {
    let mut shard = Shard::default();
    run(&mut shard, &format!("HSET k a {}", "x".repeat(7_900)));
    let grow = format!("HSET k b {}", "x".repeat(500));
    assert!(written_by(&mut shard, &grow) > 7_900);
    for line in ["HDEL k b", &grow, "HDEL k b"] {
        assert!(written_by(&mut shard, line) < 1_000);
    }
}

fn add_members(pair: &mut Pair, count: usize) {
    let members: Vec<_> = (0..count).map(|n| format!("{} member:{n}", n * 7919 % 1000)).collect();
    pair.run(&format!("ZADD z {}", members.join(" ")));
}

#[test]
fn a_sorted_set_costs_pages_and_not_members() {
    let mut pair = Pair::new(0);
    add_members(&mut pair, 10_000);
    pair.run("COPY z copy");
    assert!(pair.0[0].kv.len() < 2 * 10_000 / 8, "{} records", pair.0[0].kv.len());
    assert!(written_by(&mut pair.0[0], "ZADD copy 5 member:77") < 20_000);
    pair.run("ZREMRANGEBYRANK z 100 -100");
    pair.run("ZRANGE z 0 -1 WITHSCORES");
    pair.0[0].check_invariants();
}

#[test]
#[ignore = "full: computes for several seconds"]
fn a_sorted_set_of_an_earlier_format_gets_its_pages_in_slices() {
    let mut pair = Pair::new(0);
    pair.0[0].kv.format = Some(Format(3));
    add_members(&mut pair, 4_000);
    pair.0[0].kv.format = None;
    for step in 0..80 {
        let (score, n, before) = (pair.1.below(1000), pair.1.below(4_200), pair.0[0].kv.len());
        let write = match step % 5 {
            0 => format!("ZREM z member:{n}"),
            1 => format!("ZREMRANGEBYSCORE z {score} {}", score + 2),
            2 => format!("{} z 2", pair.pick(&["ZPOPMIN", "ZPOPMAX"])),
            _ => format!("ZADD z {score} member:{n}"),
        };
        pair.run(&write);
        assert!(step > 5 || pair.0[0].kv.len() + 2_000 > before, "{write}");
        for read in [
            format!("ZRANK z member:{}", n / 2),
            format!("ZCOUNT z {score} +inf"),
            format!("ZREVRANGE z {n} -1"),
        ] {
            pair.run(&read);
        }
        pair.0[0].check_invariants();
    }
    assert!(pair.0[0].kv.len() < 500, "{} records", pair.0[0].kv.len());
}
