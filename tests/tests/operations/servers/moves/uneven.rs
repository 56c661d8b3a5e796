//! Tests growing with data and commands that do not spread evenly over the slots.

use miraft_tests::cluster::info_field;

use super::*;

const BOUND: u64 = 10_000_000;

async fn lone_server() -> (Hosts, Connection) {
    let mut hosts = Hosts::new(1);
    start(&mut hosts, 1, 0);
    let client = plain(&hosts, 1).await;
    (hosts, client)
}

/// Sends a pipeline of `command`, with `#` as a number and a value of 1000 bytes. Returns the number of errors.
async fn store(client: &mut Connection, command: &str, count: usize) -> usize {
    let numbered = |number: usize| {
        encode(format!("{} {number:01000}", command.replace('#', &number.to_string())).split(' '))
    };
    let replies = client.pipeline(&(0..count).map(numbered).collect::<Vec<_>>()).await.unwrap();
    replies
        .iter()
        .filter_map(|reply| reply.error())
        .inspect(|error| assert!(error.starts_with("OOM"), "{error}"))
        .count()
}

async fn used_percent(client: &mut Connection) -> u64 {
    info_field(client, "INFO memory", "used_memory").await.unwrap().parse::<u64>().unwrap() * 100 / BOUND
}

// covers: D9
#[tokio::test]
async fn maxmemory_bounds_the_cluster_however_its_groups_are_filled() {
    let (hosts, mut client) = lone_server().await;
    play(&mut client, &format!("CONFIG SET maxmemory {BOUND} maxmemory-policy allkeys-lru => OK")).await;
    assert_eq!(store(&mut client, "SET {app}#", 6000).await, 0);
    wait::until("the plan has all bytes in one move", TIMEOUT, async || {
        let plan = cluster(&hosts, 1, "grow --groups 3 --dry-run").await;
        let megabytes = [0, 1].map(|at| plan["moves"][at]["total_bytes"].as_u64().unwrap() / 1_000_000);
        if megabytes == [6, 0] || megabytes == [0, 6] { Ok(()) } else { Err(plan) }
    })
    .await;
    cluster(&hosts, 1, "grow --groups 3 --yes").await;
    assert_eq!(store(&mut client, "SET {app}more#", 3000).await, 0);
    play(&mut client, "DBSIZE => 9000").await;

    // The full group makes room for the others.
    assert_eq!(store(&mut client, "SET spread#", 6000).await, 0);
    wait::until_true("the excess is evicted", TIMEOUT, async || used_percent(&mut client).await <= 100).await;
    assert!(used_percent(&mut client).await >= 95);

    play(&mut client, "CONFIG SET maxmemory-policy noeviction => OK").await;
    for command in ["RPUSH list", "SET spread#"] {
        play(&mut client, "FLUSHALL => OK").await;
        assert!(store(&mut client, command, 30_000).await > 0);
        let used = used_percent(&mut client).await;
        assert!((100..110).contains(&used), "{command}: {used}");
        assert_eq!(store(&mut client, "SET other#", 20).await, 20);
    }
}

#[tokio::test]
async fn a_large_renamed_value_moves_through_a_restart_and_counts_once() {
    let (mut hosts, mut client) = lone_server().await;
    let (built, renamed) = (key("built", false), key("renamed", true));
    store(&mut client, &format!("HSET {built} field#"), 7000).await;
    let bound = format!("CONFIG SET maxmemory {BOUND} maxmemory-policy allkeys-lru => OK");
    play(&mut client, &format!("RENAME {built} {renamed} => OK\n{bound}")).await;
    cluster(&hosts, 1, "grow --groups 2 --yes").await;
    let (slot, ids) = (slot_of(renamed.as_bytes()), group_ids(&hosts, 1).await);
    let words = |id: u64| format!("move {} {id} --force --yes", slot.number());
    cluster(&hosts, 1, &words(ids[0])).await;
    cluster(&hosts, 1, &format!("{} --no-wait", words(ids[1]))).await;
    until_last_move(&hosts, 1, "it copies", |it| it["total_bytes"].as_u64() > Some(0)).await;
    hosts.kill(1);
    start(&mut hosts, 1, 0);
    let mut client = plain(&hosts, 1).await;
    cluster(&hosts, 1, &words(ids[1])).await;
    assert_eq!(client.call(["HVALS", &renamed]).await.unwrap().items().len(), 7000);
    play(&mut client, &format!("DEL {renamed} => 1")).await;
    assert_eq!(used_percent(&mut client).await, 0);
}
