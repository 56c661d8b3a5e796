//! Tests multi-key commands that cannot be split, with keys in different slots. The plain listener allows
//! them, and a cluster listener that announces several masters does not.

use miraft_tests::{
    cluster::{TestCluster, all_masters, one_server, three_groups},
    resp::{Connection, Value, encode, play, run},
    wait,
};
use test_kit::TIMEOUT;

/// A script of multi-key commands with their replies. Its three keys are in different slots, and with three
/// groups in different groups.
const COMMANDS: &str = "
    SET a ohmytext => OK
    RENAME a b => OK
    RENAMENX b c => 1
    COPY c a => 1
    MSETNX a 1 b 2 => 0
    SET b mynewtext => OK
    LCS a b => mytext
    BITOP AND c a b => 9
    DEL a b c => 3

    RPUSH a 3 1 2 => 3
    LMOVE a b LEFT RIGHT => 3
    RPOPLPUSH a b => 2
    LMPOP 2 c b LEFT => [b [2]]
    BLMOVE a b LEFT LEFT 0 => 1
    BLPOP a b 0 => [b 1]
    BRPOP a b 0 => [b 3]
    RPUSH a 3 1 => 2
    SORT a STORE b => 2
    BRPOPLPUSH b c 0 => 3
    BLMPOP 0 2 c b LEFT => [c [3]]
    DEL a b c => 2

    SADD a 1 2 3 => 3
    SADD b 2 3 4 => 3
    SMOVE a b 1 => 1
    SINTER a b => [2 3]
    SINTERCARD 2 a b => 2
    SUNION b a => [1 2 3 4]
    SDIFF b a => [1 4]
    SINTERSTORE c a b => 2
    SUNIONSTORE c a b => 4
    SDIFFSTORE c b a => 2
    DEL a b c => 3

    ZADD a 1 x 2 y => 2
    ZADD b 3 y => 1
    ZUNION 2 a b => [x y]
    ZINTER 2 a b WITHSCORES => [y 5]
    ZDIFF 2 a b => [x]
    ZINTERCARD 2 a b => 1
    ZUNIONSTORE c 2 a b => 2
    ZINTERSTORE c 2 a b => 1
    ZDIFFSTORE c 2 a b => 1
    ZRANGESTORE c a 0 -1 => 2
    ZMPOP 2 a b MIN => [a [[x 1]]]
    BZMPOP 0 2 a b MIN => [a [[y 2]]]
    BZPOPMIN a b 0 => [b y 3]
    BZPOPMAX a c 0 => [c y 2]
    DEL a b c => 1

    PFADD a x y => 1
    PFADD b y z => 1
    PFCOUNT a b => 3
    PFMERGE c a b => OK
    DEL a b c => 3

    GEOADD a 13.361389 38.115556 Palermo 15.087269 37.502669 Catania => 2
    GEOSEARCHSTORE b a FROMLONLAT 15 37 BYRADIUS 100 km => 1
    GEORADIUS a 15 37 200 km STORE c => 2
    GEORADIUSBYMEMBER a Palermo 10 km STOREDIST c => 1
    DEL a b c => 3

    XADD a 1-0 f v => 1-0
    XADD b 2-0 f w => 2-0
    XREAD STREAMS a b 0 0 => [[a [[1-0 [f v]]]] [b [[2-0 [f w]]]]]
    XREAD BLOCK 0 STREAMS a b 0 2-0 => [[a [[1-0 [f v]]]]]
    XGROUP CREATE a g 0 => OK
    XGROUP CREATE b g 0 => OK
    XREADGROUP GROUP g me STREAMS a b > > => [[a [[1-0 [f v]]]] [b [[2-0 [f w]]]]]
    DEL a b c => 2

    JSON.MSET a $ 1 b $ 2 => OK
    DEL a b c => 2";

// covers: D4
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn where_there_is_one_group_plain_clients_need_no_hash_tags() {
    need_no_hash_tags(TestCluster::start_with(|config| all_masters(one_server(config))).await).await;
}

// covers: D4
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn where_there_are_three_groups_plain_clients_need_no_hash_tags() {
    need_no_hash_tags(TestCluster::start_with(|config| all_masters(three_groups(config))).await).await;
}

async fn need_no_hash_tags(cluster: TestCluster) {
    let mut client = cluster.connect().await;
    play(&mut client, COMMANDS).await;
    play(
        &mut client,
        "WATCH a b => OK
         MULTI => OK
         MSET a 1 b 2 => QUEUED
         RENAME a c => QUEUED
         MGET a b c => QUEUED
         EXEC => [OK OK [nil 2 1]]
         DEL b c => 2",
    )
    .await;
    large_collections(&mut client).await;
    blocked(&mut client, &cluster.plain()).await;
    run(&mut client, "FLUSHALL").await;
    all_are_refused(&mut Connection::open(&cluster.cluster_addresses()[0]).await.unwrap()).await;
}

/// Tests multi-key commands on large collections, whose elements are stored separately under their key's
/// slot.
async fn large_collections(client: &mut Connection) {
    let numbers: Vec<String> = (0..6000).map(|number| number.to_string()).collect();
    for (fill, read, store, stored) in [
        ("RPUSH", "LRANGE KEY 0 -1", "SORT a STORE c", "6000"),
        ("SADD", "SMEMBERS KEY", "SUNIONSTORE c a b", "6000"),
        ("HSET", "HGETALL KEY", "COPY a c", "1"),
        ("ZADD", "ZRANGE KEY 0 -1 WITHSCORES", "ZUNIONSTORE c 2 a b", "3000"),
    ] {
        client.call([fill, "a"].into_iter().chain(numbers.iter().map(String::as_str))).await.unwrap();
        let filled = elements(client, &read.replace("KEY", "a")).await;
        assert_eq!(filled.len(), numbers.len(), "{fill}");
        play(client, "RENAME a b => OK\nEXISTS a => 0\nCOPY b a => 1").await;
        assert_eq!(run(client, store).await, stored, "{store}");
        for key in ["a", "b"] {
            assert!(elements(client, &read.replace("KEY", key)).await == filled, "{fill}: {key} differs");
        }
        play(client, "DEL a b c => 3\nDBSIZE => 0").await;
    }
}

/// Runs a command and returns the elements of its reply, sorted.
async fn elements(client: &mut Connection, command: &str) -> Vec<String> {
    let reply = client.run(command).await.unwrap();
    let mut elements: Vec<String> = reply.items().iter().map(Value::text).collect();
    elements.sort_unstable();
    elements
}

/// Checks that a command blocked on keys in several slots is served by a write to any of them.
async fn blocked(client: &mut Connection, address: &str) {
    for (command, change, served) in [
        ("BLPOP a b 0", "RPUSH b x", "[b x]"),
        ("BLMOVE a c LEFT RIGHT 0", "RPUSH a y", "y"),
        ("BZPOPMIN a b 0", "ZADD b 1 z", "[b z 1]"),
        ("XREAD BLOCK 0 STREAMS a b $ $", "XADD b 5-0 f v", "[[b [[5-0 [f v]]]]]"),
    ] {
        let mut waiter = Connection::open(address).await.unwrap();
        waiter.write(&encode(command.split_whitespace())).await.unwrap();
        wait::until_true("the client is blocked", TIMEOUT, async || {
            run(client, "INFO clients").await.contains("blocked_clients:1")
        })
        .await;
        run(client, change).await;
        assert_eq!(waiter.read().await.unwrap().to_string(), served, "{command}");
    }
}

/// Checks that each cross-slot command of the script fails with CROSSSLOT and changes nothing. The script's
/// other commands set up the data.
async fn all_are_refused(client: &mut Connection) {
    let mut refused = 0;
    for line in COMMANDS.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, _) = line.split_once(" => ").unwrap();
        if !needs_one_group(command) {
            run(client, command).await;
            continue;
        }
        let before = values(client).await;
        let crossing = "-CROSSSLOT Keys in request don't hash to the same slot";
        assert_eq!(run(client, command).await, crossing, "{command}");
        assert_eq!(values(client).await, before, "{command}");
        refused += 1;
    }
    assert!(refused > 40, "{refused} commands");
}

fn needs_one_group(command: &str) -> bool {
    let words: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
    let spec = commands::resolve(&words).unwrap();
    spec.split.is_none() && spec.slot(&words[1..]).is_err()
}

async fn values(client: &mut Connection) -> Vec<Value> {
    client.pipeline(&["a", "b", "c"].map(|key| encode(["DUMP", key]))).await.unwrap()
}
