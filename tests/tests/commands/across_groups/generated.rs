//! Runs generated scripts and transactions with up to thousands of keys on one group and on three, and demands the same
//! replies and data. `MIRAFT_FUZZ_SEED` chooses other ones.
//!
//! A script repeats a step: it finds a number, and runs commands on the keys with that number.

use local_cluster::Role;
use miraft_tests::{
    cluster::{TestCluster, one_server},
    resp::{Connection, Value, encode},
    rng::Rng,
};
use test_kit::by_tier;

use super::start;

/// The Lua expressions for the number after `at`: from a loop, a list and a chain, which fail on a missing link; from a chain
/// that goes on; and from a counter.
const FINDERS: [&str; 5] = [
    "cjson.decode(redis.call('GET', 'link:' .. (first + step) % size))",
    "cjson.decode(redis.call('GET', 'link:' .. redis.call('LMOVE', 'ids', 'ids', 'LEFT', 'RIGHT')))",
    "redis.call('GET', 'link:' .. at) + 0",
    "tonumber(redis.pcall('GET', 'link:' .. at) or step)",
    "redis.call('INCR', 'counter') % (2 * size)",
];

/// The commands of a step, in which `#` stands for its number. None of them can fail.
const ACTIONS: [&str; 12] = [
    "INCRBY number:# #",
    "INCRBY sum #",
    "APPEND text:# #",
    "GETDEL text:#",
    "COPY number:# text:# REPLACE",
    "MGET number:# text:# sum",
    "MSETNX number:# 1 text:# new",
    "DEL number:# list:#",
    "HINCRBY hash:# field 1",
    "HINCRBY hash:all # 1",
    "RPUSH list:# # #",
    "LMOVE list:# list:all LEFT RIGHT",
];

pub fn seed() -> u64 {
    std::env::var("MIRAFT_FUZZ_SEED").map_or(1, |seed| seed.parse().expect("a number"))
}

/// A connection to a cluster of one group, and one to a cluster of three.
pub struct Pair {
    one: Connection,
    three: Connection,
}

impl Pair {
    /// Starts both clusters, and connects to them.
    pub async fn start() -> (Self, [TestCluster; 2]) {
        let one =
            TestCluster::start_with(|config| one_server(config).option(Role::Proxy, "deadline_ms", 60_000))
                .await;
        let three = start().await;
        (Self { one: one.connect().await, three: three.connect().await }, [one, three])
    }

    async fn both(&mut self, commands: &[Vec<u8>]) -> [Vec<Value>; 2] {
        let (one, three) = tokio::join!(self.one.pipeline(commands), self.three.pipeline(commands));
        [one.unwrap(), three.unwrap()]
    }

    /// Sends commands to both clusters, compares the replies, and returns the first error among them.
    pub async fn compare(&mut self, commands: &[Vec<u8>]) -> Option<String> {
        let [one, three] = self.both(commands).await;
        for ((one, three), command) in one.iter().zip(&three).zip(commands) {
            assert_same(one, three, command);
        }
        one.iter().find_map(Value::first_error).map(str::to_owned)
    }

    pub async fn run(&mut self, line: &str) {
        assert_eq!(self.compare(&[encode(line.split(' '))]).await, None);
    }

    /// Replaces all data by a list of `size` numbers in random order, and links that lead from each to the next.
    async fn fill(&mut self, size: usize, rng: &mut Rng) {
        let mut ids = Vec::from_iter((0..size).map(|id| id.to_string()));
        (1..size).for_each(|last| ids.swap(last, rng.below(last + 1)));
        let links = Vec::from_iter((0..size).map(|at| format!("link:{} {}", ids[at], ids[(at + 1) % size])));
        self.run("FLUSHALL").await;
        self.run(&format!("MSET {}", links.join(" "))).await;
        self.run(&format!("RPUSH ids {}", ids.join(" "))).await;
    }

    pub async fn compare_data(&mut self) {
        let [keys, others] = self.both(&[encode(["KEYS", "*"])]).await.map(|replies| {
            let mut keys = Vec::from_iter(replies[0].items().iter().map(Value::text));
            keys.sort();
            keys
        });
        assert!(!keys.is_empty());
        assert_eq!(keys, others);
        let reads = keys.iter().map(String::as_str).map(|key| match key.split(':').next() {
            Some("hash") => encode(["EVAL_RO", READ_HASH, "1", key]),
            Some("list" | "ids") => encode(["LRANGE", key, "0", "-1"]),
            Some("zset") => encode(["ZRANGE", key, "0", "-1", "WITHSCORES"]),
            Some("stream") => encode(["XRANGE", key, "-", "+"]),
            _ => encode(["GET", key]),
        });
        assert_eq!(self.compare(&Vec::from_iter(reads)).await, None);
    }
}

/// The script that returns a hash in a defined order.
const READ_HASH: &str = "local all, fields = redis.call('HGETALL', KEYS[1]), {}
    for i = 1, #all, 2 do table.insert(fields, all[i] .. '=' .. all[i + 1]) end
    table.sort(fields)
    return fields";

/// Panics with the first item in which two replies differ.
fn assert_same(one: &Value, three: &Value, command: &[u8]) {
    for (one, three) in one.items().iter().zip(three.items()) {
        assert_same(one, three, command);
    }
    assert!(one == three, "{}: three groups reply {three}, and one replies {one}", command.escape_ascii());
}

/// Returns a script that takes its first number and the count of its steps, and returns the replies to all its actions.
fn script(finder: &str, size: usize, rng: &mut Rng) -> String {
    let actions = Vec::from_iter((0..rng.range(1, 4)).map(|_| {
        let words = rng.pick(&ACTIONS).replace(' ', "', '").replace('#', "' .. at .. '");
        format!("replies[#replies + 1] = redis.call('{words}')")
    }));
    format!(
        "local size, first, replies = {size}, tonumber(ARGV[1]), {{}}
         local at = first
         for step = 1, tonumber(ARGV[2]) do at = {finder} {} end
         return replies",
        actions.join(" ")
    )
}

/// Encodes a run of a script, which sometimes declares a key, and so starts in that key's group.
fn call(script: &str, size: usize, steps: usize, rng: &mut Rng) -> Vec<u8> {
    let first = rng.below(size);
    let keys = if rng.one_in(2) { "0".to_owned() } else { format!("1 link:{first}") };
    let arguments = format!("{keys} {first} {steps}");
    encode(["EVAL", script].into_iter().chain(arguments.split(' ')))
}

/// Encodes a transaction of about `size` steps, in short scripts with plain commands between them.
fn transaction(script: &str, size: usize, rng: &mut Rng) -> Vec<Vec<u8>> {
    let steps = *rng.pick(&[1, 3, 20]);
    let mut commands = vec![encode(["MULTI"])];
    for _ in 0..size.div_ceil(steps) {
        commands.push(call(script, size, steps, rng));
        let number = rng.below(size).to_string();
        commands.push(encode(rng.pick(&ACTIONS).replace('#', &number).split(' ')));
    }
    commands.push(encode(["EXEC"]));
    commands
}

#[tokio::test]
async fn generated_scripts_and_transactions_do_the_same_on_one_group_and_on_three() {
    let (mut pair, _clusters) = Pair::start().await;
    let seed = seed();
    let mut rng = Rng::new(seed, "scripts");
    let mut failed = 0;
    for size in by_tier(vec![4, 60, 1000], [4, 15, 60, 300, 1000, 5000].repeat(5)) {
        pair.fill(size, &mut rng).await;
        for (number, finder) in FINDERS.repeat(2).into_iter().enumerate() {
            let script = script(finder, size, &mut rng);
            let is_alone = number < FINDERS.len();
            let commands = match is_alone {
                true => vec![call(&script, size, size, &mut rng)],
                false => transaction(&script, size, &mut rng),
            };
            eprintln!("seed {seed}, {} commands with {script}", commands.len());
            assert_eq!(pair.compare(&commands).await, None);
            // A script that fails on a missing link keeps its earlier writes, and its transaction goes on.
            if size < 100 || rng.one_in(3) {
                let link = format!("link:{}", rng.below(size));
                eprintln!("again without {link}");
                pair.run(&format!("RENAME {link} aside")).await;
                failed += usize::from(pair.compare(&commands).await.is_some());
                pair.run(&format!("RENAME aside {link}")).await;
            }
        }
        pair.compare_data().await;
    }
    assert!(failed > 0, "no script has met a missing link");
}
