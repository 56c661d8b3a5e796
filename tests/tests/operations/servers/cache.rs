//! `maxmemory` and the eviction policies.

use std::ops::Range;

use miraft_tests::{
    cluster::info_field,
    hosts::{Hosts, text},
    real_redis::RealRedis,
    resp::{Connection, encode, run},
    wait,
};
use test_kit::tool;

use super::support::{TIMEOUT, expect, flat, leader};

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const VALUE: [u8; 1000] = [b'v'; 1000];

async fn alone() -> (Hosts, Connection) {
    let mut hosts = Hosts::new(1);
    hosts.start(1);
    let client = hosts.client(1).await;
    (hosts, client)
}

async fn number(client: &mut Connection, name: &str) -> u64 {
    info_field(client, "INFO", name).await.unwrap().parse().unwrap()
}

/// Sends a command for each of the keys `<prefix><number>`, and returns the sum of the integer replies.
async fn each(client: &mut Connection, name: &str, prefix: &str, numbers: Range<u64>, rest: &[&[u8]]) -> i64 {
    let command = |number| {
        let key = format!("{prefix}{number}");
        encode([name.as_bytes(), key.as_bytes()].into_iter().chain(rest.iter().copied()))
    };
    let replies = client.pipeline(&numbers.map(command).collect::<Vec<_>>()).await.unwrap();
    assert_eq!(replies.iter().find_map(|reply| reply.error()), None);
    replies.iter().filter_map(|reply| reply.int()).sum()
}

async fn bound(client: &mut Connection, bytes: u64, policy: &str) {
    expect(client, &[(&format!("CONFIG SET maxmemory {bytes} maxmemory-policy {policy}"), "OK")]).await;
}

// covers: D9
#[tokio::test]
async fn every_policy_keeps_the_bound_and_evicts_what_it_should() {
    const BOUND: u64 = 1 << 20;
    let (_hosts, mut client) = alone().await;
    let policies =
        "allkeys-lru allkeys-lfu allkeys-random volatile-lru volatile-lfu volatile-random volatile-ttl";
    // Keys with one hash tag are neighbours in the store.
    for (policy, tag) in policies.split(' ').map(|policy| (policy, "")).chain([("allkeys-lru", "{tag}")]) {
        expect(&mut client, &[("FLUSHALL", "OK"), ("CONFIG RESETSTAT", "OK")]).await;
        bound(&mut client, BOUND, policy).await;
        let [lasting, hot, cold] = ["lasting", "hot", "cold"].map(|name| format!("{tag}{name}"));
        each(&mut client, "SET", &lasting, 0..100, &[&VALUE]).await;
        each(&mut client, "SET", &hot, 0..100, &[&VALUE, b"EX", b"9000"]).await;
        for round in 0..30 {
            each(&mut client, "SET", &cold, 100 * round..100 * (round + 1), &[&VALUE, b"EX", b"1000"]).await;
            // Access times have a resolution of 32 ms.
            tokio::time::sleep(std::time::Duration::from_millis(12)).await;
            each(&mut client, "TOUCH", &hot, 0..100, &[]).await;
            let used = number(&mut client, "used_memory").await;
            assert!(used <= BOUND && (round < 10 || used > BOUND / 100 * 99), "{policy}: {used}");
        }
        let keys: u64 = run(&mut client, "DBSIZE").await.parse().unwrap();
        assert_eq!(number(&mut client, "evicted_keys").await, 3200 - keys, "{policy}");
        let lasting = each(&mut client, "EXISTS", &lasting, 0..100, &[]).await;
        assert!(
            if policy.starts_with("volatile") { lasting == 100 } else { lasting < 50 },
            "{policy}: {lasting}"
        );
        let hot = each(&mut client, "EXISTS", &hot, 0..100, &[]).await;
        assert!(if policy.ends_with("random") { hot < 50 } else { hot >= 95 }, "{policy}{tag}: {hot}");
    }
}

#[tokio::test]
async fn without_a_key_to_evict_writes_are_refused() {
    let (_hosts, mut client) = alone().await;
    each(&mut client, "SET", "key", 0..100, &[&VALUE]).await;
    let set = "redis.call('SET',KEYS[1],1)";
    for policy in ["noeviction", "volatile-lru", "volatile-ttl"] {
        bound(&mut client, 50_000, policy).await;
        let script = [
            ("SET a 1", OOM),
            ("MSET a 1 b 2", OOM),
            ("STRLEN key1", "1000"),
            ("MULTI", "OK"),
            ("DEL key1", "QUEUED"),
            ("SET a 1", "QUEUED"),
            ("EXEC", "EXECABORT Transaction discarded because of: OOM"),
            (&format!("EVAL {set} 1 a"), OOM),
            ("EXISTS a b key1", "1"),
        ];
        expect(&mut client, &script).await;
    }
    for (body, expected) in [
        (format!("#!lua\n{set}"), "OOM allow-oom flag is not set"),
        (format!("#!lua flags=allow-oom\nreturn {set}"), "OK"),
        (format!("redis.call('DEL', KEYS[1]) return {set}"), "OK"),
        ("return redis.call('INFO', 'memory'):match('maxmemory_policy:(%S+)')".to_owned(), "volatile-ttl"),
        (
            "return redis.call('INFO'):match('role:(%w+)') .. #redis.call('INFO'):match('run_id:(%x+)')"
                .to_owned(),
            "master40",
        ),
    ] {
        let reply = flat(&client.call(["EVAL", &body, "1", "a"]).await.unwrap());
        assert!(reply.starts_with(expected), "{body}: {reply}");
    }
    // Space counts as free from the next command on.
    let replies = client.pipeline(&[encode(["FLUSHALL"]), encode(["SET", "a", "1"])]).await.unwrap();
    assert_eq!(replies.iter().map(flat).collect::<Vec<_>>(), ["OK", "OK"]);
    let failed = "ERR CONFIG SET failed (possibly related to argument 'maxmemory";
    let script = [
        ("CONFIG SET maxmemory 4xb", &*format!("{failed}') - argument must be a memory value")),
        (
            "CONFIG SET maxmemory 1 maxmemory-policy lru",
            &format!("{failed}-policy') - argument(s) must be one of"),
        ),
        ("CONFIG GET maxmemory", "maxmemory 50000"),
    ];
    expect(&mut client, &script).await;
}

#[tokio::test]
async fn evictions_reach_subscribers_caches_and_watchers() {
    let (hosts, mut client) = alone().await;
    expect(&mut client, &[("CONFIG SET notify-keyspace-events Ee", "OK"), ("SET victim 1", "OK")]).await;
    let (mut subscriber, mut cache, mut watcher) =
        (hosts.client(1).await, hosts.client(1).await, hosts.client(1).await);
    let id = run(&mut subscriber, "CLIENT ID").await;
    expect(
        &mut subscriber,
        &[("SUBSCRIBE __keyevent@0__:evicted", "subscribe"), ("SUBSCRIBE __redis__:invalidate", "subscribe")],
    )
    .await;
    expect(&mut cache, &[(&format!("CLIENT TRACKING ON REDIRECT {id}"), "OK"), ("GET victim", "1")]).await;
    expect(&mut watcher, &[("WATCH victim", "OK"), ("MULTI", "OK"), ("GET other", "QUEUED")]).await;
    bound(&mut client, 1, "allkeys-random").await;
    let mut heard = [flat(&subscriber.read().await.unwrap()), flat(&subscriber.read().await.unwrap())];
    heard.sort();
    assert_eq!(heard, ["message __keyevent@0__:evicted victim", "message __redis__:invalidate victim"]);
    assert_eq!(watcher.run("EXEC").await.unwrap(), miraft_tests::resp::Value::Nil);
    expect(&mut client, &[("SET a 1", OOM)]).await;
}

#[tokio::test]
async fn frequencies_show_under_lfu() {
    let (hosts, mut client) = alone().await;
    expect(
        &mut client,
        &[("SET a 1", "OK"), ("OBJECT FREQ a", "ERR An LFU maxmemory policy is not selected")],
    )
    .await;
    expect(
        &mut client,
        &[("CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0 lfu-decay-time 0", "OK")],
    )
    .await;
    each(&mut client, "SET", "key", 0..50, &[b"v"]).await;
    for _ in 0..20 {
        run(&mut client, "GET key7").await;
    }
    let script = [
        ("OBJECT FREQ key7", "25"),
        ("OBJECT FREQ key8", "5"),
        ("OBJECT IDLETIME a", "ERR An LFU maxmemory policy is selected"),
    ];
    expect(&mut client, &script).await;
    let dump = client.run("DUMP a").await.unwrap();
    client.call([b"RESTORE", &b"b"[..], b"0", dump.bytes().unwrap(), b"FREQ", b"20"]).await.unwrap();
    expect(&mut client, &[("OBJECT FREQ b", "20")]).await;
    let shown = tool("redis-cli").args(["-h", &hosts.address(1), "--hotkeys"]).output().unwrap();
    let shown = String::from_utf8_lossy(&shown.stdout);
    let first = shown.lines().find(|line| line.starts_with("hot key found"));
    assert!(first.is_some_and(|line| line.contains("counter: 25") && line.contains("key7")), "{shown}");
}

#[tokio::test]
async fn used_memory_follows_large_collections_and_partial_flushes() {
    let (_hosts, mut client) = alone().await;
    let empty = number(&mut client, "used_memory").await;
    expect(&mut client, &[("SET {a}kept 1", "OK"), ("SELECT 1", "OK")]).await;
    let one_key = number(&mut client, "used_memory").await;
    assert!(empty > 0 && one_key > empty);
    let fill = "for i = 1, 3000 do
        redis.call('HSET', '{a}h', i, ARGV[1]) redis.call('ZADD', 'z', i, i) redis.call('RPUSH', 'l', ARGV[1])
        redis.call('XADD', 'x', 'MAXLEN', 2000, '*', 'f', ARGV[1]) redis.call('SETEX', i, 1000, ARGV[1])
    end";
    for clear in [&["DEL {a}h z l x", "FLUSHDB"][..], &["FLUSHDB"]] {
        client.call([b"EVAL", fill.as_bytes(), b"0", &VALUE[..100]]).await.unwrap();
        // This waits until the script's changes are applied, and so counted.
        expect(&mut client, &[("DBSIZE", "3004")]).await;
        let used = number(&mut client, "used_memory").await;
        assert!((1_100_000..2_500_000).contains(&used), "{used}");
        for command in clear {
            run(&mut client, command).await;
        }
        wait::until_true("one key is left", TIMEOUT, async || {
            number(&mut client, "used_memory").await == one_key
        })
        .await;
    }
}

#[tokio::test]
async fn a_far_lower_bound_is_reached_in_slices_and_holds_on_all_machines_after_restarts() {
    const BOUND: u64 = 200_000;
    let mut hosts = Hosts::new(3);
    hosts.flags = ["--maxmemory", "1gb"].map(String::from).into();
    hosts.form().await;
    let (mut client, mut other) = (hosts.client(1).await, hosts.client(2).await);
    each(&mut client, "SET", "key", 0..40_000, &[b"v"]).await;
    let full = number(&mut client, "used_memory").await;
    assert_eq!(
        (number(&mut other, "used_memory").await, number(&mut other, "maxmemory").await),
        (full, 1 << 30)
    );
    bound(&mut client, BOUND, "allkeys-lru").await;
    let mut served = 0;
    while number(&mut other, "used_memory").await > BOUND {
        expect(&mut other, &[("SET other 1", "OK")]).await;
        served += 1;
    }
    assert!(served >= 3, "{served} writes were served meanwhile");

    // Evictions are in the log, and the next leader has the same sizes.
    let (keys, used) = (run(&mut client, "DBSIZE").await, number(&mut client, "used_memory").await);
    let first = leader(&hosts, 1).await;
    hosts.kill(first);
    let mut client = hosts.client(first % 3 + 1).await;
    assert_eq!(
        (run(&mut client, "DBSIZE").await, number(&mut client, "used_memory").await),
        (keys.clone(), used)
    );

    // A restart undoes no CONFIG SET, and a host that joins changes nothing.
    (1..=3).for_each(|host| hosts.kill(host));
    (1..=3).for_each(|host| hosts.start(host));
    hosts.client(1).await;
    hosts.flags = ["--maxmemory", "1kb"].map(String::from).into();
    hosts.start(4);
    let mut client = hosts.client(4).await;
    expect(
        &mut client,
        &[
            ("CONFIG GET maxmemory", "maxmemory 200000"),
            ("CONFIG GET maxmemory-policy", "maxmemory-policy allkeys-lru"),
        ],
    )
    .await;
    assert_eq!((run(&mut client, "DBSIZE").await, number(&mut client, "used_memory").await), (keys, used));
    wait::until_true("it says so", TIMEOUT, async || {
        text(&hosts.log(4)).contains("the cluster keeps `maxmemory`")
    })
    .await;

    // An edited configuration applies.
    hosts.stop(2).await;
    hosts.flags = ["--maxmemory", "2mb"].map(String::from).into();
    hosts.start(2);
    expect(&mut hosts.client(2).await, &[("CONFIG GET maxmemory", "maxmemory 2097152")]).await;
}

/// Fills a cache, uses a quarter of its keys, and adds as many. Returns the share of the used keys that are lost, in percent.
async fn loss_of_used_keys(client: &mut Connection, policy: &str, [idle, used]: [&str; 2]) -> f64 {
    const USED: u64 = 4000;
    let value = &VALUE[..500];
    expect(client, &[("FLUSHALL", "OK")]).await;
    bound(client, 1 << 30, policy).await;
    each(client, "SET", used, 0..USED, &[value, b"EX", b"9000"]).await;
    each(client, "SET", idle, 0..3 * USED, &[value, b"EX", b"1000"]).await;
    // Redis counts idle times in seconds.
    tokio::time::sleep(std::time::Duration::from_millis(1200)).await;
    if policy.ends_with("lrm") {
        each(client, "SET", used, 0..USED, &[value, b"KEEPTTL"]).await;
        each(client, "STRLEN", idle, 0..3 * USED, &[]).await;
    } else {
        each(client, "STRLEN", used, 0..USED, &[]).await;
    }
    let full = number(client, "used_memory").await;
    bound(client, full, policy).await;
    for first in (0..USED).step_by(200) {
        each(client, "SET", "new", first..first + 200, &[value, b"EX", b"2000"]).await;
    }
    assert!(client.run("DBSIZE").await.unwrap().int() < Some(USED as i64 * 9 / 2), "{policy}");
    100.0 - each(client, "EXISTS", used, 0..USED, &[]).await as f64 * 100.0 / USED as f64
}

#[tokio::test]
async fn keys_in_use_stay_as_in_redis() {
    let Some(redis) = RealRedis::start_named("MIRAFT_RECENT_REDIS", &[]).await else { return };
    let ((_hosts, mut own), mut real) = (alone().await, Connection::open(&redis.address).await.unwrap());
    let policies = [
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-lrm",
        "volatile-lru",
        "volatile-lfu",
        "volatile-lrm",
        "volatile-ttl",
    ];
    let names = [["idle", "{jobs}"], ["{idle}", "used"], ["idle", "used"], ["{one}idle", "{one}used"]];
    for (at, policy) in policies.into_iter().enumerate() {
        for names in names.into_iter().cycle().skip(at).take(test_kit::by_tier(1, names.len())) {
            let (own, real) = tokio::join!(
                loss_of_used_keys(&mut own, policy, names),
                loss_of_used_keys(&mut real, policy, names)
            );
            println!("{policy} {names:?}: {own:.2} % lost, and {real:.2} % in Redis");
            assert!(own <= real + 1.0);
        }
    }
}

#[tokio::test]
async fn flushed_keys_do_not_hold_up_eviction() {
    let (_hosts, mut client) = alone().await;
    expect(&mut client, &[("SET lasting 1", "OK"), ("SELECT 3", "OK")]).await;
    each(&mut client, "SET", "old", 0..30_000, &[b"1", b"EX", b"3600"]).await;
    expect(&mut client, &[("FLUSHDB", "OK")]).await;
    bound(&mut client, 1_000_000, "volatile-ttl").await;
    each(&mut client, "SET", "new", 0..3000, &[&VALUE, b"EX", b"3600"]).await;
    let left = each(&mut client, "EXISTS", "new", 0..3000, &[]).await;
    assert!((800..1100).contains(&left), "{left}");
}
