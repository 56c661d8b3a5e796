//! Compares random commands of all families on a few keys with a real redis-server. Replies must be
//! identical, except for order where Redis promises none. Every other round uses RESP3.
//!
//! Commands are generated from the documented arguments in the command table, so a new row is covered
//! automatically. `MIRAFT_FUZZ_COMMANDS` sets the number of commands and `MIRAFT_FUZZ_SEED` the seed.
//!
//! Commands whose results are only defined in part are compared in `forms`. With Redis 8.8, the comparison fails
//! if a row of the table is neither compared nor has a `reason_to_omit`.

mod defined;
mod forms;

use std::collections::{BTreeSet, VecDeque};

use commands::doc::{Arg, ArgType, Group};
use commands::{Kind, Spec, table};
use datatypes::Random;
use resp::{Protocol, Reply};

use super::server::{Client, Server};
use super::shard::Shard;
use super::text::{show, show_typed, with_uniform_numbers};

/// The number of commands after which all keys are deleted.
const ROUND: u64 = 400;
/// The number of preceding commands that are printed when a reply differs.
const SHOWN: usize = 60;
/// The number of generated commands for each round of forms, which has about 140 commands.
const COMMANDS_PER_FORMS_ROUND: u64 = 2000;

/// The commands that are compared in `forms` instead of with generated arguments: geo commands on
/// arbitrary scores; replies that depend on randomness, time, encoding or order; features of a standalone server.
const ONLY_IN_FORMS: [&str; 43] = [
    "arinfo",
    "hexpiretime",
    "hpexpiretime",
    "hpttl",
    "httl",
    "copy",
    "dump",
    "expiretime",
    "flushall",
    "flushdb",
    "geodist",
    "geohash",
    "geopos",
    "georadius",
    "georadius_ro",
    "georadiusbymember",
    "georadiusbymember_ro",
    "geosearch",
    "geosearchstore",
    "hrandfield",
    "hscan",
    "memory",
    "move",
    "object",
    "pexpiretime",
    "pttl",
    "randomkey",
    "restore",
    "restore-asking",
    "scan",
    "sort",
    "sort_ro",
    "spop",
    "srandmember",
    "sscan",
    "swapdb",
    "ttl",
    "xautoclaim",
    "xclaim",
    "xinfo",
    "xpending",
    "zrandmember",
    "zscan",
];

const KEYS: [&str; 6] = ["{k}1", "{k}2", "{k}3", "{k}4", "{k}5", "{k}6"];
/// Keys in different slots, two in each third of the slots.
const SPREAD_KEYS: [&str; 6] = ["a", "b", "c", "d", "f", "g"];
const STRINGS: [&str; 24] = [
    "",
    "a",
    "b",
    "c",
    "foo",
    "bar",
    "0",
    "1",
    "-1",
    "7",
    "10",
    "3.5",
    "-0",
    "nan",
    "inf",
    "1e5",
    "007",
    "\u{e9}",
    "9223372036854775807",
    "-9223372036854775808",
    "abcdefghijklmnopqrstuvwxyz",
    " 1",
    "0x10",
    "*",
];
const INTEGERS: [&str; 16] = [
    "0",
    "1",
    "2",
    "3",
    "5",
    "-1",
    "-2",
    "-3",
    "10",
    "100",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "",
    "x",
    "1.5",
];
const DOUBLES: [&str; 14] =
    ["0", "1", "-1", "1.5", "2.25", "-3.75", "10", "1e3", "inf", "-inf", "nan", "x", "", "0.1"];
const IDS: [&str; 12] = [
    "0",
    "0-0",
    "1-1",
    "1-2",
    "2-0",
    "5",
    "7-7",
    "-",
    "+",
    "$",
    ">",
    "18446744073709551615-18446744073709551615",
];

pub(crate) struct Words<'a> {
    random: Random,
    keys: &'a [&'a str],
    /// True if keys may expire during the test, and commands may block for a moment.
    is_hasty: bool,
    /// The server's COMMAND DOCS of the command. Options that they lack are left out.
    docs: &'a str,
    out: Vec<Vec<u8>>,
    /// The number of repetitions of the next repeatable argument, as set by a preceding `numkeys`.
    times: Option<usize>,
}

impl<'a> Words<'a> {
    /// Returns a random command of this row.
    pub(crate) fn of(
        spec: &Spec,
        docs: &'a str,
        keys: &'a [&'a str],
        is_hasty: bool,
        seed: u64,
    ) -> Vec<Vec<u8>> {
        let mut words =
            Self { random: Random::new(seed), keys, is_hasty, docs, out: Vec::new(), times: None };
        spec.full_name.split('|').for_each(|name| words.push(name));
        spec.doc.args.iter().for_each(|arg| words.argument(arg));
        words.out
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random.below(end)
    }

    fn push(&mut self, word: &str) {
        self.out.push(word.as_bytes().to_vec());
    }

    fn any(&mut self, words: &[&str]) {
        // Prefer the first half of the list, which holds the values most likely to be valid.
        let end = if self.below(4) > 0 { words.len().div_ceil(2) } else { words.len() };
        let word = words[self.below(end as u64) as usize];
        self.push(word);
    }

    fn argument(&mut self, arg: &Arg) {
        let is_unknown =
            |token: &str| !self.docs.contains(&format!("\"token\", \"{}\"", token.to_lowercase()));
        if arg.token.is_some_and(is_unknown) || arg.optional && self.below(5) > 1 {
            return;
        }
        let times = match arg.multiple {
            true => self.times.take().unwrap_or(1 + self.below(3) as usize),
            false => 1,
        };
        for time in 0..times {
            if let Some(token) = arg.token.filter(|_| time == 0 || arg.multiple_token) {
                self.push(token);
            }
            self.value(arg);
        }
    }

    fn value(&mut self, arg: &Arg) {
        match arg.kind {
            ArgType::Key => self.any(self.keys),
            ArgType::PureToken => {}
            ArgType::OneOf => {
                let chosen = self.below(arg.args.len() as u64) as usize;
                self.argument(&Arg { optional: false, ..arg.args[chosen] });
            }
            ArgType::Block if arg.name == "streams" => {
                let streams = 1 + self.below(2) as usize;
                for part in arg.args {
                    self.times = Some(streams);
                    self.argument(part);
                }
            }
            ArgType::Block => arg.args.iter().for_each(|part| self.argument(part)),
            ArgType::Integer if ["numkeys", "numfields", "numids"].contains(&arg.name) => {
                let keys = 1 + self.below(3) as usize;
                self.times = Some(keys);
                let numkeys = if self.below(20) == 0 { keys + 1 } else { keys };
                self.push(&numkeys.to_string());
            }
            _ if self.is_hasty && (arg.name == "timeout" || arg.token == Some("BLOCK")) => {
                self.push(if arg.token.is_some() { "1" } else { "0.002" });
            }
            ArgType::Integer if self.is_hasty && arg.name == "seconds" => self.any(&["1", "100000", "0"]),
            ArgType::Integer if self.is_hasty && arg.name == "milliseconds" => {
                self.any(&["3", "100000000", "40", "1", "-1"])
            }
            ArgType::Integer if arg.name == "offset" || arg.name == "timeout" => self.any(&INTEGERS[..8]),
            // Use long or invalid expire times, so that no key expires during the test.
            ArgType::Integer if ["seconds", "milliseconds", "increment-ms"].contains(&arg.name) => {
                self.any(&["100000", "50000", "-1", "0", "x", "9223372036854775807"]);
            }
            ArgType::Integer => self.any(&INTEGERS),
            // Valkey takes later times for fields than Redis does.
            ArgType::UnixTime if self.is_hasty && !arg.name.contains("milli") => {
                self.any(&["9999999999", "1"])
            }
            // Use times far in the future, long past or invalid, so that no key expires during the test.
            ArgType::UnixTime => self.any(&["99999999999", "9999999999999", "1", "-5", "x"]),
            ArgType::Double => self.any(&DOUBLES),
            ArgType::Pattern => self.any(&["*", "a*", "?", "[a-c]", "foo", ""]),
            ArgType::String if arg.name.to_ascii_lowercase().contains("id") || arg.name == "start" => {
                self.any(&IDS);
            }
            ArgType::String if ["min", "max", "stop", "end"].contains(&arg.name) => {
                self.any(&["0", "1", "-1", "(1", "[a", "(c", "-", "+", "inf", "-inf", "5", "x", "", "("]);
            }
            ArgType::String => self.any(&STRINGS),
        }
    }
}

fn takes_part(spec: &Spec) -> bool {
    matches!(spec.kind, Kind::Read(_) | Kind::Write(_))
        && spec.timeout.is_none()
        && !spec.internal
        && spec.doc.group != Group::VectorSet
        && !ONLY_IN_FORMS.contains(&spec.container())
}

fn needs_equal_scores(spec: &Spec) -> bool {
    spec.full_name.ends_with("bylex") || spec.full_name == "zlexcount"
}

/// Returns the reason why a row is not compared with Redis 8.8, or `None` if it must be.
fn reason_to_omit(spec: &Spec) -> Option<&'static str> {
    Some(match (spec.kind, spec.full_name) {
        _ if spec.internal => "clients cannot call it",
        (Kind::Container, _) => "it only holds subcommands",
        (Kind::Local, _) => "the proxy executes it, and the in-memory store has no proxy",
        (_, "eval" | "eval_ro" | "evalsha" | "evalsha_ro" | "fcall" | "fcall_ro") => {
            "the in-memory store runs no scripts"
        }
        _ if spec.doc.group == Group::VectorSet => {
            "its numbers are compared with a tolerance, in a test of their own"
        }
        (_, "delifeq") => "only Valkey has it",
        (_, name) if ["json.", "bf.", "ft."].iter().any(|it| name.starts_with(it)) => {
            "Redis needs a module for it"
        }
        _ => return None,
    })
}

/// Asserts that each row is either compared, with generated arguments or in a form, or has a reason why not.
fn assert_complete(server: &mut Client, mut compared: BTreeSet<&'static str>) {
    let generated = known(server, |spec| takes_part(spec) && !needs_equal_scores(spec));
    compared.extend(generated.iter().map(|(spec, _)| spec.full_name));
    let due = table::all().filter(|spec| reason_to_omit(spec).is_none()).map(|spec| spec.full_name);
    let missing = Vec::from_iter(due.filter(|name| !compared.contains(name)));
    assert!(missing.is_empty(), "{missing:?} are not compared: add them to forms.txt or to reason_to_omit");
}

/// Returns true for a command whose reply cannot be compared: ids generated from the clock, GT and LT on
/// expiries that may be in the same millisecond, an index that LSET of Redis 8.8 truncates, a
/// malformed digest to which its SET GET replies twice, and lexicographic
/// ranges over members of different scores.
fn is_left_out(spec: &Spec, argv: &[&[u8]]) -> bool {
    let has = |word: &str| argv[1..].contains(&word.as_bytes());
    needs_equal_scores(spec)
        || spec.full_name.starts_with("zrange") && argv.iter().any(|word| word.eq_ignore_ascii_case(b"bylex"))
        || spec.full_name == "lset" && argv[2].len() > 18
        || spec.full_name == "set" && has("GET") && (has("IFDEQ") || has("IFDNE"))
        || spec.full_name == "xadd" && has("*")
        || ["expire", "pexpire", "hexpire", "hpexpire"].contains(&spec.full_name) && (has("GT") || has("LT"))
}

/// Formats a reply, sorting its elements if Redis promises no order for the command.
fn shown(spec: &Spec, reply: &Reply, protocol: Protocol) -> String {
    let show = if protocol == Protocol::Resp3 { show_typed } else { show };
    let disordered = spec.tips.contains(&"nondeterministic_output_order");
    match reply {
        Reply::Array(items) | Reply::Set(items) if disordered => sorted(items.iter().map(show)),
        Reply::Map(pairs) if disordered => {
            sorted(pairs.iter().flat_map(|(name, value)| [show(name), show(value)]))
        }
        reply => show(reply),
    }
}

fn sorted(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<String> = items.collect();
    items.sort();
    format!("[{}]", items.join(", "))
}

fn line(argv: &[Vec<u8>]) -> String {
    argv.iter().map(|word| format!("\"{}\"", word.escape_ascii())).collect::<Vec<_>>().join(" ")
}

pub(crate) fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// An implementation whose replies are compared with those of a real Redis.
pub trait Candidate {
    fn run(&mut self, argv: &[&[u8]]) -> Reply;

    fn speak(&mut self, protocol: Protocol);

    /// Sets the implementation's clock to Redis's time, in Unix milliseconds.
    fn set_time(&mut self, _now_ms: u64) {}

    fn check(&self) {}

    fn keys(&self) -> &'static [&'static str] {
        &KEYS
    }
}

/// A client whose commands have keys in different slots, and must not be refused for that.
struct Spread<'a>(&'a mut Client);

impl Candidate for Spread<'_> {
    fn run(&mut self, argv: &[&[u8]]) -> Reply {
        let reply = self.0.run(argv);
        assert!(
            !show(&reply).starts_with("-CROSSSLOT"),
            "{:?}",
            argv.iter().map(|it| it.escape_ascii().to_string()).collect::<Vec<_>>()
        );
        reply
    }

    fn speak(&mut self, protocol: Protocol) {
        self.0.speak(protocol);
    }

    fn keys(&self) -> &'static [&'static str] {
        &SPREAD_KEYS
    }
}

/// Works like [`compare`], with keys in different slots.
pub fn compare_across_slots(ours: &mut Client, commands: u64) {
    compare(&mut Spread(ours), commands);
}

impl Candidate for Shard {
    /// Runs a command and returns the reply after encoding and parsing it, as a client would see it.
    fn run(&mut self, argv: &[&[u8]]) -> Reply {
        let (reply, mut bytes) = (Self::run(self, argv), Vec::new());
        resp::encode(&reply, self.cx.protocol, &mut bytes);
        resp::parse(&bytes.into(), self.cx.protocol).unwrap().expect("a whole reply").0
    }

    fn speak(&mut self, protocol: Protocol) {
        self.cx.protocol = protocol;
    }

    fn set_time(&mut self, now_ms: u64) {
        self.cx.now_ms = now_ms;
    }

    fn check(&self) {
        self.check_invariants();
    }
}

impl Candidate for Client {
    fn run(&mut self, argv: &[&[u8]]) -> Reply {
        Self::run(self, argv)
    }

    fn speak(&mut self, protocol: Protocol) {
        Self::speak(self, protocol);
    }
}

/// Returns those of the wanted rows that the real server knows, each with its COMMAND DOCS there.
pub(crate) fn known(server: &mut Client, is_wanted: fn(&Spec) -> bool) -> Vec<(&'static Spec, String)> {
    let documented = |spec: &'static Spec| {
        (spec, show(&server.run(&[b"COMMAND", b"DOCS", spec.full_name.as_bytes()])).to_lowercase())
    };
    table::all().filter(|spec| is_wanted(spec)).map(documented).filter(|(_, docs)| docs != "[]").collect()
}

/// Sends `commands` random commands to `ours` and to Redis 8.8, or else to the installed redis-server, and compares
/// the replies. The forms are compared with Redis 8.8 alone, because other versions have other fields and payloads.
pub fn compare(ours: &mut impl Candidate, commands: u64) {
    if let Some(mut server) = Server::start_recent() {
        // Each protocol gets a round at least.
        let rounds = (number("MIRAFT_FUZZ_COMMANDS", commands) / COMMANDS_PER_FORMS_ROUND).max(2);
        let compared = forms::compare(&mut server, ours, rounds);
        server.speak(Protocol::Resp2);
        assert_complete(&mut server, compared);
        compare_with(server, ours, commands, |ours, real| ours == real);
    } else if let Some(server) = Server::start() {
        compare_with(server, ours, commands, is_alike_in_another_version);
    }
}

/// Returns true if the replies agree as far as they can with a server other than Redis 8.8, which refuses other input
/// and prints other digits of scores.
pub fn is_alike_in_another_version(ours: &str, real: &str) -> bool {
    ours.starts_with('-') || real.starts_with('-') || with_uniform_numbers(ours) == with_uniform_numbers(real)
}

pub fn compare_with(
    mut server: Server,
    ours: &mut impl Candidate,
    commands: u64,
    is_alike: fn(&str, &str) -> bool,
) {
    let theirs = known(&mut server, takes_part);
    assert!(theirs.len() > 100, "{} commands", theirs.len());
    let seed = number("MIRAFT_FUZZ_SEED", 1);
    let mut random = Random::new(seed);
    let mut protocol = Protocol::Resp2;
    let mut history = VecDeque::new();
    let mut differences = Vec::new();
    let empty = |ours: &mut dyn Candidate, server: &mut Client, history: &mut VecDeque<String>| {
        server.run(&[b"FLUSHALL"]);
        ours.run(&[b"FLUSHALL"]);
        history.clear();
    };
    for count in 0..number("MIRAFT_FUZZ_COMMANDS", commands) {
        if count % ROUND == 0 {
            ours.check();
            empty(ours, &mut server, &mut history);
            protocol = if (count / ROUND).is_multiple_of(2) { Protocol::Resp2 } else { Protocol::Resp3 };
            ours.speak(protocol);
            server.speak(protocol);
        }
        let (spec, docs) = &theirs[random.below(theirs.len() as u64) as usize];
        let words = Words::of(spec, docs, ours.keys(), false, random.next_u64());
        let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if is_left_out(spec, &argv) {
            continue;
        }
        ours.set_time(server.now_ms());
        let our = shown(spec, &ours.run(&argv), protocol);
        let real = shown(spec, &server.run(&argv), protocol);
        history.push_back(format!("{} => {our}", line(&words)));
        if history.len() > SHOWN {
            history.pop_front();
        }
        // Skip commands that fail with CROSSSLOT, which a standalone Redis executes.
        if our.starts_with("-CROSSSLOT") {
            empty(ours, &mut server, &mut history);
            continue;
        }
        if !is_alike(&our, &real) {
            if differences.is_empty() {
                let history: Vec<_> = history.drain(..).collect();
                differences.push(format!("seed {seed}, {protocol:?}, after\n{}", history.join("\n")));
            }
            differences.push(format!("{}\n  ours {our}\n  real {real}", line(&words)));
        }
        // The two stores may have diverged, so empty both.
        if !is_alike(&our, &real) || our.starts_with('-') != real.starts_with('-') {
            empty(ours, &mut server, &mut history);
        }
        assert!(differences.len() < 40, "{}", differences.join("\n"));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
