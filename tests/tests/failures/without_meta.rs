//! Tests processes that restart while meta is down. With two groups, the keys `a` and `b` are in different ones.

use local_cluster::{Listener, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, metrics},
    resp::{Connection, encode, play, run},
    wait,
};
use test_kit::TIMEOUT;

const META: MemberId = MemberId::meta(1);

async fn write_to_both_groups(client: &mut Connection) {
    for command in ["INCR {a}count", "INCR {b}count"] {
        wait::until_true(command, TIMEOUT, async || client.run(command).await.unwrap().int().is_some()).await;
    }
}

// covers: T5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_nodes_that_restart_without_meta_serve_as_before() {
    let mut cluster = TestCluster::start_separate(|config| {
        config.option(Role::Meta, "groups", 2).option(Role::Proxy, "deadline_ms", 60_000)
    })
    .await;
    let mut client = cluster.connect().await;
    play(&mut client, "CONFIG SET notify-keyspace-events Ex maxmemory 1mb => OK").await;
    // A leader logs the settings ahead of its next write.
    write_to_both_groups(&mut client).await;
    cluster.wait_replicated(TIMEOUT).await;
    cluster.kill(META).unwrap();
    let http = cluster.addresses(Role::Storage, Listener::Http);
    for (at, node) in (1..=3).map(MemberId::storage).enumerate() {
        cluster.kill(node).unwrap();
        cluster.restart(node).unwrap();
        // The node votes once it has all that was committed at its first contact, which only the second round proves.
        for _ in 0..2 {
            write_to_both_groups(&mut client).await;
            for peer in [1, 2] {
                metrics::wait_for_catch_up(&http[at], &http[(at + peer) % 3]).await;
            }
        }
    }

    let mut worker = cluster.connect().await;
    worker.write(&encode("BLMOVE a b LEFT LEFT 0".split(' '))).await.unwrap();
    let is_blocked = async || run(&mut client, "INFO clients").await.contains("blocked_clients:1");
    wait::until_true("the worker is blocked", TIMEOUT, is_blocked).await;
    assert_eq!(run(&mut client, "RPUSH a job").await, "1");
    assert_eq!(worker.read().await.unwrap().to_string(), "job");
    let script = "
        LRANGE b 0 -1 => [job]
        MSET {a}count 0 {b}count 0 => OK
        ARSET array 0 value => 1
        DBSIZE => 4";
    play(&mut client, script).await;

    worker.run("SUBSCRIBE __keyevent@0__:expired").await.unwrap();
    // An election may lose an event.
    let event = tokio::spawn(async move { worker.read().await.unwrap() });
    wait::until_true("an event arrives", TIMEOUT, async || {
        run(&mut client, "SET brief 1 NX PX 1").await;
        event.is_finished()
    })
    .await;
    assert_eq!(event.await.unwrap().items()[2].text(), "brief");

    client.call(["SET", "{a}large", &"x".repeat(2 << 20)]).await.unwrap();
    let is_full = async || run(&mut client, "SET {a}more 1").await.starts_with("-OOM");
    wait::until_true("the group is full", TIMEOUT, is_full).await;

    cluster.restart(META).unwrap();
    cluster.wait_replicated(TIMEOUT).await;
    assert_eq!(run(&mut client, "LRANGE b 0 -1").await, "[job]");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_restarts_without_meta_does_not_guess_the_number_of_databases() {
    let mut cluster = TestCluster::start_separate(|config| {
        config.option(Role::Proxy, "databases", 32).option(Role::Proxy, "deadline_ms", 60_000)
    })
    .await;
    cluster.kill(META).unwrap();
    cluster.kill(MemberId::proxy(1)).unwrap();
    cluster.restart(MemberId::proxy(1)).unwrap();
    let mut client =
        wait::until("the proxy listens", TIMEOUT, async || Connection::open(&cluster.plain()).await).await;
    client.write(&encode(["SELECT", "20"])).await.unwrap();
    cluster.restart(META).unwrap();
    assert_eq!(client.read().await.unwrap().to_string(), "OK");
}
