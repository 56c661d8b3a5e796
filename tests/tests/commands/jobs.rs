//! Tests long commands together with pipelines, blocked and tracking clients, messages and failovers.

use local_cluster::{Config, Role};
use miraft_tests::{
    clock::Clock,
    cluster::{TestCluster, one_server, three_groups},
    hosts::Hosts,
    resp::{Connection, Value, encode, play, run},
    wait,
};
use test_kit::TIMEOUT;

const MEMBERS: usize = 5000;
/// A script that writes its first key, and then runs until it is killed.
const ENDLESS: &str = "redis.call('SET', KEYS[1], 'new') while true do end";

/// Makes commands long after a few elements, and replies after 32 KiB.
fn eager(config: Config) -> Config {
    config.option(Role::Storage, "short_work", 64)
}

fn members() -> impl Iterator<Item = String> {
    (0..MEMBERS).map(|member| format!("member:{member:020}"))
}

async fn fill(client: &mut Connection, start: &str) {
    let words = start.split(' ').map(str::to_owned).chain(members());
    assert_eq!(client.call(words).await.unwrap().error(), None);
}

fn are_all_members(reply: &Value) -> bool {
    let mut found = Vec::from_iter(reply.items().iter().map(Value::text));
    found.sort();
    found.into_iter().eq(members())
}

// covers: R17
#[tokio::test]
async fn a_long_write_keeps_only_the_writers_of_its_keys_waiting() {
    for layout in [std::convert::identity, three_groups] {
        let cluster = TestCluster::start_with(|config| layout(one_server(config))).await;
        let [mut sender, mut waiter, mut other] =
            futures::future::join_all([(); 3].map(|()| cluster.connect())).await.try_into().ok().unwrap();
        play(&mut other, "SET k old => OK\nCONFIG SET busy-reply-threshold 0 => OK").await;
        sender.write(&encode(["EVAL", ENDLESS, "1", "k"])).await.unwrap();
        wait::until_true("it is a job", TIMEOUT, async || run(&mut other, "INFO").await.contains("job=1"))
            .await;
        waiter.write(&[encode(["APPEND", "k", "er"]), encode(["GET", "k"])].concat()).await.unwrap();
        play(&mut other, "GET k => old\nSET {k}other 1 => OK\nINCR {k}other => 2\nDBSIZE => 2\nPING => PONG")
            .await;
        wait::until_true("it is killed", TIMEOUT, async || run(&mut other, "SCRIPT KILL").await == "OK")
            .await;
        assert!(sender.read().await.unwrap().to_string().starts_with("-ERR Script killed"));
        assert_eq!(
            [waiter.read().await.unwrap().to_string(), waiter.read().await.unwrap().to_string()],
            ["5", "older"]
        );
    }
}

#[tokio::test]
async fn long_commands_and_replies_keep_their_places_in_a_pipeline() {
    let cluster = TestCluster::start_with(eager).await;
    let mut client = cluster.connect().await;
    fill(&mut client, "SADD set").await;
    fill(&mut client, "RPUSH list").await;
    let lines = [
        "INCR n",
        "SUNIONSTORE copy set",
        "SMEMBERS copy",
        "SADD copy more",
        "LRANGE list 0 -1",
        "ECHO between",
        "SPOP set 9999",
        "SORT list ALPHA STORE set",
        "LPOP set 9999",
        "SCARD copy",
        "INCR n",
    ];
    let replies = client.pipeline(&lines.map(|line| encode(line.split(' ')))).await.unwrap();
    let shown =
        replies.iter().map(|reply| if are_all_members(reply) { "all".to_owned() } else { reply.to_string() });
    assert_eq!(Vec::from_iter(shown).join(" "), "1 5000 all 1 all between all 5000 all 5001 2");
    client
        .write(&[encode(["CLIENT", "REPLY", "SKIP"]), encode(["SMEMBERS", "copy"])].concat())
        .await
        .unwrap();
    play(&mut client, "DBSIZE => 3").await;
}

#[tokio::test]
async fn a_job_dumps_the_same_payload_as_a_script_and_combines_long_strings() {
    let cluster = TestCluster::start_with(|config| eager(one_server(config))).await;
    let mut client = cluster.connect().await;
    for start in ["SADD set", "HSET hash", "RPUSH list", "HSET timed"] {
        fill(&mut client, start).await;
    }
    play(&mut client, "ZUNIONSTORE sorted 1 set => 5000\nZADD sorted 2 best => 1").await;
    run(&mut client, &format!("HEXPIRE timed 9999 FIELDS 1 {}", members().next().unwrap())).await;
    for key in ["set", "hash", "list", "timed", "sorted"] {
        let whole = client.call(["EVAL_RO", "return redis.call('DUMP', KEYS[1])", "1", key]).await.unwrap();
        assert!(client.call(["DUMP", key]).await.unwrap() == whole, "{key}");
    }
    play(
        &mut client,
        "SETBIT one 40000003 1 => 0
         SETBIT one 7 1 => 0
         SETBIT other 20000001 1 => 0
         BITOP XOR one one other => 5000001
         BITCOUNT one => 3
         BITOP NOT other one => 5000001
         BITCOUNT other => 40000005
         BITPOS other 0 1 => 20000001",
    )
    .await;
}

#[tokio::test]
async fn long_commands_over_groups_are_jobs() {
    let cluster = TestCluster::start_with(|config| eager(three_groups(one_server(config)))).await;
    let [mut client, mut sender] = [cluster.connect().await, cluster.connect().await];
    fill(&mut client, "SADD a").await;
    let lines = [
        "SUNIONSTORE b a c",
        "SINTER a b",
        "COPY b c",
        "RENAME c {a}renamed",
        "SORT {a}renamed ALPHA STORE c",
        "LRANGE c 0 -1",
        "SMEMBERS b",
        "SCARD {a}renamed",
    ];
    let replies = client.pipeline(&lines.map(|line| encode(line.split(' ')))).await.unwrap();
    let shown =
        replies.iter().map(|reply| if are_all_members(reply) { "all".to_owned() } else { reply.to_string() });
    assert_eq!(Vec::from_iter(shown).join(" "), "5000 all 1 OK 5000 all all 5000");
    sender.write(&encode(["EVAL", ENDLESS, "3", "a", "b", "c"])).await.unwrap();
    wait::until_true("it is a job", TIMEOUT, async || run(&mut client, "INFO").await.contains("job=1")).await;
    play(&mut client, "INCR {a}n => 1\nMSET {b}n 1 {c}n 2 => OK\nMGET {a}n {b}n {c}n => [1 1 2]").await;
    wait::until_true("it is killed", TIMEOUT, async || run(&mut client, "SCRIPT KILL").await == "OK").await;
    assert!(sender.read().await.unwrap().to_string().starts_with("-ERR Script killed"));
    play(&mut client, "SCARD a => 5000").await;
}

#[tokio::test]
async fn the_commands_that_wait_for_the_borrowed_key_of_a_script_get_busy() {
    let cluster = TestCluster::start_with(|config| three_groups(one_server(config))).await;
    let [mut client, mut sender] = [cluster.connect().await, cluster.connect().await];
    play(&mut client, "CONFIG SET busy-reply-threshold 300 => OK").await;
    sender.write(&encode(["EVAL", ENDLESS, "2", "a", "b"])).await.unwrap();
    wait::until_true("it is a job", TIMEOUT, async || run(&mut client, "INFO").await.contains("job=1")).await;
    for command in ["SET a 1", "SET b 1", "MSET c 1 b 1", "MSET {a}n 1 b 1", "SCAN 0 COUNT 1000"] {
        assert!(run(&mut client, command).await.starts_with("-BUSY"), "{command}");
    }
    play(&mut client, "MSET {a}n 1 {b}n 1 c 1 => OK\nSCRIPT KILL => OK\nEXISTS a b => 0").await;
}

#[tokio::test]
async fn no_read_of_all_keys_sees_one_expire_whose_life_a_job_may_extend() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::new(dir.path(), "clock");
    let mut hosts = Hosts::new(1);
    let mut server = hosts.server(1);
    server.env("MIRAFT_META_GROUPS", "3").envs(clock.variables());
    hosts.spawn(1, server);
    let [mut client, mut sender] = [hosts.client(1).await, hosts.client(1).await];
    play(&mut client, "FT.CREATE index SCHEMA f TAG => OK\nCONFIG SET busy-reply-threshold 300 => OK").await;
    for (key, ahead_s) in [("a", 100), ("b", 200)] {
        play(&mut client, &format!("HSET {key} f x => 1\nEXPIRE {key} 90 => 1\nSET c 1 EX 90 => OK")).await;
        sender.write(&encode(["EVAL", ENDLESS, "2", "{a}home", key])).await.unwrap();
        wait::until_true("it is a job", TIMEOUT, async || run(&mut client, "INFO").await.contains("job=1"))
            .await;
        clock.set_ahead(ahead_s);
        wait::until_true("the key is due", TIMEOUT, async || run(&mut client, "EXISTS c").await == "0").await;
        for command in ["KEYS *", "FT.SEARCH index * NOCONTENT"] {
            let reply = run(&mut client, command).await;
            assert!(reply.starts_with("-BUSY"), "{key}: {command}: {reply}");
        }
        play(&mut client, "SCRIPT KILL => OK\nKEYS * => []\nFT.SEARCH index * NOCONTENT => [0]").await;
        assert!(sender.read().await.unwrap().to_string().starts_with("-ERR Script killed"));
    }
}

#[tokio::test]
async fn observers_learn_of_a_long_write() {
    let cluster = TestCluster::start_with(|config| eager(one_server(config))).await;
    let mut client = cluster.connect().await;
    let (mut blocked, mut watcher) = (cluster.connect().await, cluster.connect().await);
    let (mut subscriber, mut cache) = (cluster.connect().await, cluster.connect().await);
    play(&mut client, "CONFIG SET notify-keyspace-events Kl => OK").await;
    run(&mut subscriber, "PSUBSCRIBE *queue").await;
    run(&mut cache, "HELLO 3").await;
    play(&mut cache, "CLIENT TRACKING ON => OK\nGET 7 => nil").await;
    play(&mut watcher, "WATCH 1999 => OK").await;
    blocked.write(&encode(["BLPOP", "queue", "0"])).await.unwrap();
    let script = "for at = 1, 2000 do redis.call('SET', at, at) end
                  redis.call('RPUSH', 'queue', 'work') redis.call('PUBLISH', 'queue', 'filled')";
    assert_eq!(client.call(["EVAL", script, "0"]).await.unwrap(), Value::Nil);
    assert_eq!(blocked.read().await.unwrap().to_string(), "[queue work]");
    play(&mut watcher, "MULTI => OK\nINCR 1 => QUEUED\nEXEC => nil\nDBSIZE => 2000").await;
    assert!(cache.read().await.unwrap().to_string().contains("invalidate [7]"));
    let mut next = async || subscriber.read().await.unwrap().items()[3].text();
    let mut heard = [next().await, next().await, next().await];
    // A new leader delays its first messages.
    heard[1..].sort();
    assert_eq!(heard, ["rpush", "filled", "lpop"]);
}

// covers: R17
#[tokio::test]
async fn the_long_reply_of_a_write_outlasts_its_leader() {
    let mut cluster = TestCluster::start_for_faults(|config| config).await;
    let (leader, others) = cluster.leader_and_others("list").await;
    let (mut client, mut other) =
        (Connection::open(&others[0]).await.unwrap(), Connection::open(&others[1]).await.unwrap());
    let element = "x".repeat(8 << 10);
    let push = ["RPUSH", "list"].into_iter().chain(std::iter::repeat_n(&*element, 1000));
    assert_eq!(client.call(push).await.unwrap().int(), Some(1000));
    client.write(&encode(["LPOP", "list", "999"])).await.unwrap();
    wait::until_true("it has taken effect", TIMEOUT, async || run(&mut other, "LLEN list").await == "1")
        .await;
    cluster.kill(leader).unwrap();
    let popped = client.read().await.unwrap();
    assert!(popped.items().len() == 999 && popped.items().iter().all(|it| it.text() == element));
}

#[tokio::test]
async fn a_long_read_ends_when_its_client_has_gone() {
    let cluster = TestCluster::start_with(one_server).await;
    let (mut gone, mut other) = (cluster.connect().await, cluster.connect().await);
    gone.write(&encode(["EVAL_RO", "while true do end", "0"])).await.unwrap();
    let mut until_it_runs = async |runs: bool| {
        let is_so = async || run(&mut other, "INFO").await.contains("job=1") == runs;
        wait::until_true("the job runs, or has ended", TIMEOUT / 2, is_so).await;
    };
    until_it_runs(true).await;
    drop(gone);
    until_it_runs(false).await;
}
