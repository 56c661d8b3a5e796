//! `miraft import` loads RDB files and append-only files that real servers wrote into a real cluster.
//!
//! `tests/import` has RDB files of other versions of Redis and of Valkey, made by `make.sh` there. The
//! append-only files are written during the test by the installed redis-server.

mod forms;
mod recent;

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use miraft_tests::{
    cluster::{TestCluster, info_field, three_groups},
    miraft,
    real_redis::RealRedis,
    resp::{Connection, encode, play, run},
    wait,
};
use test_kit::TIMEOUT;

/// The replies that the keys of `tests/import/commands.txt` give.
const COMMON: &str = "
    MGET string number => [value 12345]
    STRLEN compressed => 64
    PEXPIRETIME expiring => 4102444800000
    PTTL string => -1
    LRANGE list 0 -1 => [a 1 b]
    SMEMBERS integers => [1 2 300000]
    SMEMBERS set => [only]
    ZRANGE zset 0 -1 WITHSCORES => [b -inf a 1.5]
    HGETALL hash => [f v n 1]
    LINDEX long:list 599 => 600
    SCARD long:set => 600
    ZRANK long:zset m600 => 599
    HGET long:hash f300 => 300
    XRANGE stream - + => [[1-1 [f 1]] [3-1 [g 3]]]
    XPENDING stream group => [1 1-1 1-1 [[alice 1]]]
    SELECT 5 => OK
    GET elsewhere => yes
    SELECT 0 => OK";

/// The replies that the additional data of Redis 8.8 and Valkey 9.1 gives.
const NEWER: &str = "
    HPEXPIRETIME fields FIELDS 2 lasting expiring => [-1 4102444800000]
    FCALL twice 0 21 => 42";

fn sample(name: &str) -> PathBuf {
    test_kit::repository_path("tests/import").join(name)
}

async fn start() -> TestCluster {
    TestCluster::start_with(three_groups).await
}

fn import(cluster: &TestCluster, path: &Path, flags: &[&str]) -> Result<String, String> {
    miraft([&["import", path.to_str().unwrap(), "--to", &cluster.plain()], flags].concat())
}

#[track_caller]
fn assert_refused(outcome: Result<String, String>, fragments: &[&str]) {
    let message = outcome.unwrap_err();
    assert!(fragments.iter().all(|fragment| message.contains(fragment)), "{fragments:?} in {message}");
}

// covers: D8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rdb_files_of_old_and_new_servers_are_imported() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    let report = import(&cluster, &sample("redis-6.2.rdb"), &[]).unwrap();
    assert!(report.contains("imported 16 keys"), "{report}");
    play(client, COMMON).await;
    assert_eq!(client.call([&b"GET"[..], b"bin\0\xff"]).await.unwrap().text(), "\r\n");

    play(client, "FLUSHALL => OK").await;
    import(&cluster, &sample("valkey-9.1.rdb"), &[]).unwrap();
    play(client, &[COMMON, NEWER].concat()).await;

    play(client, "FLUSHALL => OK\nFUNCTION FLUSH => OK").await;
    import(&cluster, &sample("redis-8.8.rdb"), &[]).unwrap();
    play(client, "VEMB vectors element => [1 0]\nFLUSHALL => OK\nFUNCTION FLUSH => OK").await;
    import(&cluster, &sample("redis-8.8.rdb"), &["--skip=vectorset", "--check"]).unwrap();
    play(client, "DBSIZE => 0").await;
    import(&cluster, &sample("redis-8.8.rdb"), &["--skip=vectorset"]).unwrap();
    play(client, &[COMMON, NEWER].concat()).await;
    // The entry that XNACK released is claimed at once; the one that alice holds has not been idle as long.
    let released = "XAUTOCLAIM jobs group bob 1000000000000 0 JUSTID => [0-0 [4102444800000-1] []]";
    play(client, &format!("XLEN jobs => 2\nTYPE sparse => array\nEXISTS vectors => 0\n{released}")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_input_and_existing_keys_stop_an_import_before_it_writes() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    let (dir, good) = (tempfile::tempdir().unwrap(), sample("redis-6.2.rdb"));
    let whole = fs::read(&good).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.windows(5).position(|word| word == b"value").unwrap()] ^= 1;
    let set = encode(["SET", "k", "v"]);
    for (bytes, cause) in [
        (flipped, "checksum is wrong"),
        (whole[..whole.len() - 100].to_vec(), "cut off"),
        (Vec::new(), "is empty"),
        (b"\x1f\x8b\x08 and so on".to_vec(), "gzip data is cut off or damaged"),
        (b"something else".to_vec(), "unpack it"),
        (b"REDIS0099".to_vec(), "RDB version 99"),
        ([&set[..], b"garbage\r\n", &set].concat(), "damaged after byte 27"),
        ([encode(["SELECT", "16"]), set.clone()].concat(), "database 16"),
        ([set.clone(), encode(["CF.ADD", "filter", "x"])].concat(), "--skip=CF.ADD"),
        ([set.clone(), encode(["DELSOME", "k"])].concat(), "the keys would be wrong"),
        ([set.clone(), encode(["LPUSH", "k", "x"])].concat(), "cannot replay `LPUSH k"),
    ] {
        fs::write(dir.path().join("bad"), bytes).unwrap();
        assert_refused(import(&cluster, &dir.path().join("bad"), &[]), &[cause]);
    }
    assert_refused(import(&cluster, dir.path(), &[]), &["no .manifest"]);
    assert_refused(import(&cluster, &dir.path().join("missing"), &[]), &["cannot read", "missing"]);
    play(client, "DBSIZE => 0\nSET string mine => OK\nSET other mine => OK").await;
    assert_refused(import(&cluster, &good, &[]), &["database 0 of the cluster has 2 keys", "--replace"]);

    play(client, "GET string => mine\nCONFIG SET requirepass secret => OK").await;
    assert_refused(import(&cluster, &good, &["--replace"]), &["NOAUTH", "--password"]);
    import(&cluster, &good, &["--replace", "--password", "secret"]).unwrap();
    play(client, &format!("AUTH secret => OK\nGET other => mine{COMMON}")).await;
}

// covers: D8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_only_directory_gives_the_state_after_its_last_command() {
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes"];
    let redis = RealRedis::start(&options).await;
    let source = &mut Connection::open(&redis.address).await.unwrap();
    for command in
        ["SET untouched 1", "SET counter 1", "SET doomed 1", "SADD a x y", "XADD s 1-1 f v", "BGREWRITEAOF"]
    {
        run(source, command).await;
    }
    wait::until("the base file is written", TIMEOUT, async || {
        let mut source = Connection::open(&redis.address).await?;
        anyhow::ensure!(info_field(&mut source, "INFO", "aof_rewrite_in_progress").await? == "0");
        anyhow::Ok(())
    })
    .await;
    let library = "#!lua name=numbers\nredis.register_function('one', function() return 1 end)";
    source.call(["FUNCTION", "LOAD", library]).await.unwrap();
    for command in [
        // Otherwise Redis would append a DEL for each key that expires during the test.
        "DEBUG SET-ACTIVE-EXPIRE 0",
        "INCRBY counter 41",
        "DEL doomed",
        "SUNIONSTORE b a",
        "SREM b x",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g alice STREAMS s >",
        "MULTI",
        "SET extended 1 PX 300",
        "PEXPIREAT extended 4102444800000",
        "SET limiter 1 PX 300",
        "INCR limiter",
        "EXEC",
        "SET moved 1",
        "MOVE moved 3",
    ] {
        assert!(!run(source, command).await.starts_with('-'), "{command}");
    }
    let written = Instant::now();
    let dir =
        PathBuf::from(source.run("CONFIG GET dir").await.unwrap().items()[1].text()).join("appendonlydir");

    let cluster = start().await;
    let client = &mut cluster.connect().await;
    wait::until("the first expiry times have passed", TIMEOUT, async || {
        anyhow::ensure!(written.elapsed() > Duration::from_millis(300));
        anyhow::Ok(())
    })
    .await;
    // The source dies in the middle of a transaction.
    let increment = dir.join("appendonly.aof.2.incr.aof");
    let tail = [encode(["MULTI"]), encode(["INCR", "counter"]), b"*1\r\n$4\r\nEX".to_vec()].concat();
    fs::write(&increment, [fs::read(&increment).unwrap(), tail].concat()).unwrap();

    // The second round shows that repeating an import applies nothing twice.
    for flags in [&[][..], &["--replace"]] {
        let report = import(&cluster, &dir, flags).unwrap();
        assert!(report.contains("incomplete") && report.contains("1 keys had expired"), "{report}");
        play(
            client,
            "MGET untouched counter doomed limiter moved => [1 42 nil nil nil]
             PEXPIRETIME extended => 4102444800000
             SMEMBERS b => [y]
             XPENDING s g => [1 1-1 1-1 [[alice 1]]]
             XPENDING s g IDLE 3600000 - + 1 => []
             FCALL one 0 => 1
             SELECT 3 => OK
             GET moved => 1
             SELECT 0 => OK",
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_indexes_are_left_out_only_on_request() {
    let (cluster, dir) = (start().await, tempfile::tempdir().unwrap());
    let file = |indexes: &[u8]| {
        let (path, module) =
            (dir.path().join("dump.rdb"), b"REDIS0011\xF7\x81\x7E\xDF\xE2\x9D\xD7\xB1\xD0\x18\x02\x01");
        fs::write(&path, [&module[..], indexes, b"\0\0\x01k\x01v\xFF", &[0; 8]].concat()).unwrap();
        path
    };
    import(&cluster, &file(b"\x02\0"), &["--check"]).unwrap();
    let indexed = file(b"\x02\x01\x05\x06books\0\x02\x03");
    assert_refused(import(&cluster, &indexed, &["--check"]), &["\"books\"", "--skip=search-indexes"]);
    import(&cluster, &indexed, &["--skip=search-indexes"]).unwrap();
    play(&mut cluster.connect().await, "GET k => v").await;
}
