//! Checks that random arguments never cause a panic or leave the store inconsistent, and fuzzes the parsers
//! that commands reach ([`fuzz`]).

use command_kit::shard::Shard;
use commands::{CommandError, table, wire};
use datatypes::collection::ListpackLimits;
use proptest::prelude::*;
use resp::Reply;
use test_kit::noise;

/// Returns true if the command can run without a group's evaluator and is not just a container of
/// subcommands.
fn is_executed_alone(spec: &commands::Spec) -> bool {
    !matches!(spec.kind, commands::Kind::Container | commands::Kind::Group { .. })
}

/// Generates arguments that are mostly valid keywords and numbers, so that commands get past their first
/// checks.
fn argument() -> impl Strategy<Value = Vec<u8>> {
    let word = prop::sample::select(vec![
        "k",
        "{k}2",
        "",
        "0",
        "1",
        "-1",
        "10",
        "100",
        "3.5",
        "1e400",
        "-inf",
        "9223372036854775807",
        "-9223372036854775808",
        "NX",
        "XX",
        "GT",
        "LT",
        "GET",
        "FIELDS",
        "FNX",
        "FXX",
        "BY",
        "#",
        "{k}w*",
        "{k}2*->1",
        "STORE",
        "ALPHA",
        "DESC",
        "LIMIT",
        "SAMPLES",
        "EX",
        "PX",
        "EXAT",
        "PXAT",
        "KEEPTTL",
        "PERSIST",
        "MATCH",
        "COUNT",
        "TYPE",
        "string",
        "*",
        "[a",
        "LEN",
        "IDX",
        "WITHMATCHLEN",
        "MINMATCHLEN",
        "DB",
        "REPLACE",
        "SYNC",
        "AND",
        "NOT",
        "BIT",
        "BYTE",
        "SET",
        "INCRBY",
        "OVERFLOW",
        "SAT",
        "FAIL",
        "i64",
        "u63",
        "i5",
        "#3",
        "LEFT",
        "RIGHT",
        "BEFORE",
        "AFTER",
        "RANK",
        "MAXLEN",
        "FILTERBY",
        "PATTERN",
        "ACLCAT",
        "$",
        "$..*",
        "$.a[0]",
        "$[?(@.a>1)]",
        ".a",
        "{\"a\":[1,{\"a\":true}],\"b\":\"x\"}",
        "[[1.5],\"x\"]",
        "\"x\"",
        "FORMAT",
        "EXPAND",
        "get",
        "mset",
        "object",
        "encoding",
        "object|help",
        "-",
        "+",
        "$",
        ">",
        "0-1",
        "1-*",
        "(1",
        "18446744073709551615-18446744073709551615",
        "g",
        "STREAMS",
        "GROUP",
        "BLOCK",
        "MAXLEN",
        "MINID",
        "~",
        "LIMIT",
        "MKSTREAM",
        "FORCE",
        "JUSTID",
        "FULL",
        "|",
        "4611686018427387904",
        "18446744073709551615",
        "CH",
        "INCR",
        "BYSCORE",
        "BYLEX",
        "REV",
        "LIMIT",
        "WITHSCORES",
        "WEIGHTS",
        "AGGREGATE",
        "MIN",
        "MAX",
        "(1",
        "(a",
        "-",
        "+",
        "nan",
    ]);
    prop_oneof![
        8 => word.prop_map(|word| word.as_bytes().to_vec()),
        1 => prop::collection::vec(any::<u8>(), 0..40),
        1 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
    ]
}

/// Generates random strings, most of which begin with the header of a dense or sparse HyperLogLog.
fn hyperloglog() -> impl Strategy<Value = Vec<u8>> {
    let noise = |len: usize| prop::collection::vec(any::<u8>(), len);
    let sparse =
        (0..300usize).prop_flat_map(noise).prop_map(|opcodes| [b"HYLL\x01\0\0\0", &opcodes[..]].concat());
    let dense = noise(96).prop_map(|noise| {
        let registers = noise.iter().copied().cycle().take(8 + 12_288);
        b"HYLL\0\0\0\0".iter().copied().chain(registers).collect()
    });
    let anything = (0..40usize).prop_flat_map(noise);
    prop_oneof![3 => sparse, 2 => dense, 1 => anything]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::cases(1000), failure_persistence: None, ..Default::default() })]

    /// Checks that HyperLogLog commands on any stored bytes either succeed, or fail with Redis's error and
    /// leave the value unchanged.
    #[test]
    fn any_bytes_as_hyperloglog_are_answered_or_refused(value in hyperloglog(), other in hyperloglog()) {
        let refusals: [&[u8]; 2] = [
            b"WRONGTYPE Key is not a valid HyperLogLog string value.",
            b"INVALIDOBJ Corrupted HLL object detected",
        ];
        let calls: [&[&[u8]]; 5] = [
            &[b"PFCOUNT", b"{h}1"],
            &[b"PFADD", b"{h}1", b"a", b"b", b"c"],
            &[b"PFCOUNT", b"{h}1", b"{h}2"],
            &[b"PFMERGE", b"{h}1", b"{h}2"],
            &[b"PFCOUNT", b"{h}1"],
        ];
        let mut shard = Shard::default();
        shard.run(&[b"SET", b"{h}1", &value]);
        shard.run(&[b"SET", b"{h}2", &other]);
        for call in calls {
            let before = shard.run(&[b"GET", b"{h}1"]);
            match shard.run(call) {
                Reply::Int(_) | Reply::Simple("OK") => {}
                Reply::Error(text) => {
                    prop_assert!(refusals.contains(&&text[..]), "{text:?}");
                    prop_assert_eq!(shard.run(&[b"GET", b"{h}1"]), before);
                }
                other => prop_assert!(false, "{:?}", other),
            }
        }
        shard.check_invariants();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::cases(4000), failure_persistence: None, ..Default::default() })]

    #[test]
    fn no_row_panics_on_any_arguments(
        calls in prop::collection::vec((any::<prop::sample::Index>(), prop::collection::vec(argument(), 0..7), 0..3u64), 1..30)
    ) {
        let rows: Vec<_> = table::all().filter(|spec| is_executed_alone(spec)).collect();
        let mut shard = Shard::default();
        // Tiny limits make sorted sets switch to the large encoding.
        shard.cx.limits.sorted_set = ListpackLimits { entries: 1, value_bytes: 4 };
        for (row, args, pause_ms) in &calls {
            let spec = *row.get(&rows);
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            shard.cx.now_ms += pause_ms;
            // Skip SETRANGE with a huge offset: it is valid but allocates half a gigabyte each time.
            let huge = spec.full_name == "setrange" && args.get(1).is_some_and(|offset| offset.len() > 6);
            // The arity is deliberately unchecked: a storage node must survive a proxy that does not check
            // it.
            if !huge {
                let _ = shard.execute(spec, &args);
            }
        }
        shard.check_invariants();
        datatypes::active_expire(&mut shard.kv, shard.cx.now_ms, usize::MAX).unwrap();
        shard.check_invariants();
    }

    #[test]
    fn names_of_any_shape_are_resolved_without_panic(argv in prop::collection::vec(argument(), 0..5)) {
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let _ = commands::resolve(&argv).map_err(|error| error.text().len());
    }
}

#[test]
fn a_write_to_an_array_without_a_value_is_refused() {
    let calls: [(_, &[&[u8]]); 3] =
        [("arinsert", &[b"k"]), ("arring", &[b"k", b"3"]), ("arset", &[b"k", b"0"])];
    for (name, args) in calls {
        let spec = table::all().find(|spec| spec.full_name == name).unwrap();
        assert!(
            matches!(Shard::default().execute(spec, args), Err(commands::CommandError::Syntax)),
            "{name}"
        );
    }
}

/// Feeds up to 64 MiB of reproducible random bytes to the batch decoder and, as arguments, to every command.
#[test]
fn random_bytes_do_no_harm() {
    let rows: Vec<_> = table::all().filter(|spec| is_executed_alone(spec)).collect();
    for seed in 1..=test_kit::rounds(64, 256, 1024) {
        let noise = noise(seed, 64 << 10);
        let mut shard = Shard::default();
        for command in wire::commands(&noise) {
            let Ok(command) = command else { break };
            if let Some(spec) = commands::by_id(command.id).filter(|spec| is_executed_alone(spec)) {
                let _ = shard.execute(spec, &command.args);
            }
        }
        let mut rest = noise.as_slice();
        while let [row, count, len @ .., _] = rest.get(..12).unwrap_or_default() {
            let spec = rows[usize::from(*row) % rows.len()];
            let lengths = len.iter().take(usize::from(count % 8)).map(|len| 1usize << (len % 11));
            rest = &rest[12..];
            let mut args = Vec::new();
            for length in lengths {
                let (arg, tail) = rest.split_at(length.min(rest.len()));
                args.push(arg);
                rest = tail;
            }
            let _ = shard.execute(spec, &args);
        }
        shard.check_invariants();
    }
}

/// Builds a command from `words` followed by `times` repetitions of `more`.
fn repeated(words: &[&'static [u8]], more: &[&'static [u8]], times: usize) -> Vec<&'static [u8]> {
    [words, &more.repeat(times)[..]].concat()
}

/// Checks that short commands whose result would exhaust a node's memory or time are refused up front.
#[test]
#[ignore = "full: computes for several seconds"]
fn commands_with_huge_results_are_refused_up_front() {
    let mut shard = Shard::default();
    shard.run(&[b"ZADD", b"z", b"0", &[b'x'; 100_000]]);
    shard.run(&[b"SETBIT", b"b", b"8388607", b"1"]);
    shard.run(&repeated(&[b"RPUSH", b"l"], &[b"1"], 1000));
    for argv in [
        repeated(&[b"ZRANDMEMBER", b"z", b"-1048576"], &[], 0),
        repeated(&[b"ZRANDMEMBER", b"z", b"-1048576", b"WITHSCORES"], &[], 0),
        repeated(&[b"SORT", b"l"], &[b"GET", b"#"], 40_000),
        repeated(&[b"SORT", b"l", b"STORE", b"l"], &[b"GET", b"nothing"], 40_000),
        repeated(&[b"BITOP", b"OR", b"b"], &[b"b"], 10_000),
    ] {
        assert_eq!(shard.run(&argv), Reply::from(CommandError::TooMuchAtOnce), "{:?}", &argv[..3]);
    }
    assert_eq!(shard.run(&[b"LLEN", b"l"]), Reply::Int(1000));
}

#[test]
fn command_info_accepts_no_more_names_than_rows() {
    let mut shard = Shard::default();
    let rows = table::all().count();
    for subcommand in [b"DOCS", b"INFO"] {
        let mut describe = |names| shard.run(&repeated(&[b"COMMAND", subcommand], &[b"get"], names));
        assert!(!matches!(describe(rows), Reply::Error(_)));
        assert_eq!(describe(rows + 1), Reply::from(CommandError::TooMuchAtOnce));
    }
}
