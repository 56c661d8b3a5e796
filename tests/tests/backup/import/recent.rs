//! The new commands and types of Redis 8.8 and Valkey 9.1 come in by append-only files, and leave by exports.

use std::path::PathBuf;

use miraft_tests::{
    real_redis::RealRedis,
    resp::{Connection, play, run},
    wait,
};
use test_kit::tool;

use super::{TIMEOUT, import, start};

const OF_REDIS: &str = "SET lock a; SET lock b IFEQ a; SET other a IFNE b; SET gone a; DELEX gone IFEQ a; INCREX n BYINT 7 UBOUND 5 SATURATE EX 100000; INCREX f BYFLOAT 0.5; \
    BITOP DIFF bits lock other; ZADD z 5 a; ZUNIONSTORE counts 2 z z AGGREGATE COUNT; ARSET array 1000000 far; ARRING ring 2 a b c; ARSEEK array 5; ARINSERT array x y; \
    ARDELRANGE array 6 7; XADD s 1 f v; XADD s 2 f v; XADD s 3 f v; XADD s 4 f v; XCFGSET s IDMP-DURATION 5000; XADD s IDMP p m * f v; XADD s IDMPAUTO p * g w; XGROUP CREATE s g 0; \
    XREADGROUP GROUP g c STREAMS s >; XACKDEL s g IDS 1 1; XDELEX s DELREF IDS 1 2; XNACK s g FAIL IDS 1 3; XREADGROUP GROUP g d CLAIM 100000 STREAMS s >; XNACK s g FATAL IDS 1 4; XTRIM s MAXLEN 1 ACKED; \
    XADD t 1 f v; XTRIM t MAXLEN ~ 0 LIMIT 10; XADD t MAXLEN ~ 5 LIMIT 10 2 f v";
const REDIS_READS: &str = "MGET lock other gone n f bits; PEXPIRETIME n; ZSCORE counts a; ARSCAN array 0 9999999; ARNEXT array; ARLASTITEMS ring 5; \
    XADD s IDMP p m * f v; XADD s IDMPAUTO p * g w; XRANGE s - +; XPENDING s g; XINFO GROUPS s; XRANGE t - +";
const OF_VALKEY: &str = "SET lock a; SET lock b IFEQ a; SET gone a; DELIFEQ gone a; HSETEX h NX EX 100000 FIELDS 2 a 1 b 2; HGETDEL h FIELDS 1 b; \
    GEOADD places 15 37 in 12 41 out; GEOSEARCHSTORE found places BYPOLYGON 3 14 36 16 36 15 39";
const VALKEY_READS: &str =
    "MGET lock gone; HGETALL h; HPEXPIRETIME h FIELDS 1 a; ZRANGE found 0 -1 WITHSCORES";

async fn replies(client: &mut Connection, commands: &str) -> Vec<String> {
    let mut replies = Vec::new();
    for command in commands.split("; ") {
        let reply = run(client, command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        replies.push(reply);
    }
    replies
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_recent_servers_comes_in_and_goes_back() {
    let cluster = start().await;
    let client = &mut cluster.connect().await;
    for (server, writes, reads, version) in [
        ("MIRAFT_RECENT_REDIS", OF_REDIS, REDIS_READS, "auto"),
        ("MIRAFT_VALKEY", OF_VALKEY, VALKEY_READS, "80"),
    ] {
        let Some(real) =
            RealRedis::start_named(server, &["--appendonly", "yes", "--appendfsync", "always"]).await
        else {
            continue;
        };
        let source = &mut Connection::open(&real.address).await.unwrap();
        replies(source, writes).await;
        let expected = replies(source, reads).await;
        let dir = PathBuf::from(source.run("CONFIG GET dir").await.unwrap().items()[1].text());
        play(client, &format!("FLUSHALL => OK\nCONFIG SET rdb-version {version} => OK")).await;
        import(&cluster, &dir.join("appendonlydir"), &[]).unwrap();
        assert_eq!(replies(client, reads).await, expected);

        let exported = tool("redis-cli")
            .args(["-u", &format!("redis://{}", cluster.plain()), "--rdb"])
            .arg(dir.join("dump.rdb"))
            .output()
            .unwrap();
        assert!(exported.status.success(), "{exported:?}");
        let again = RealRedis::start_named(
            server,
            &["--dir", dir.to_str().unwrap(), "--sanitize-dump-payload", "yes"],
        )
        .await
        .unwrap();
        let target = &mut Connection::open(&again.address).await.unwrap();
        wait::until_true("the file is loaded", TIMEOUT, async || run(target, "PING").await == "PONG").await;
        assert_eq!(replies(target, reads).await, expected);
    }
}
