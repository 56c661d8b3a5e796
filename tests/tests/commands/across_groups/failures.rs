//! Tests commands over several groups that meet a dead group, a new leader or a limit.

use local_cluster::Role;
use miraft_tests::{
    cluster::{TestCluster, one_server, three_groups},
    hosts::Hosts,
    miraft,
    resp::{Connection, encode, play, run, send_all},
    wait,
};

use super::{TIMEOUT, eval, pipe};

#[tokio::test]
async fn a_command_that_must_borrow_from_a_dead_group_fails_and_keeps_no_key_waiting() {
    let mut hosts = Hosts::new(3);
    for host in 1..=3 {
        let mut server = hosts.server(host);
        server.envs([
            ("MIRAFT_META_GROUPS", "3"),
            ("MIRAFT_META_REPLICATION", "1"),
            ("MIRAFT_PROXY_DEADLINE_MS", "4000"),
        ]);
        hosts.spawn(host, server);
    }
    play(&mut hosts.client(1).await, "MSET a 1 b 1 c 1 => OK").await;
    let groups = miraft(["cluster", "groups", "--json", "--meta", &hosts.meta(1)]).unwrap();
    let groups: serde_json::Value = serde_json::from_str(&groups).unwrap();
    let is_lender =
        |host: &u8| groups["groups"][1]["replicas"][0]["store"] == format!("{}:7400", hosts.address(*host));
    let lender = (1..=3).find(is_lender).unwrap();
    let (mut client, mut other) = (hosts.client(lender % 3 + 1).await, hosts.client(lender % 3 + 1).await);
    hosts.signal(lender, "STOP");
    let failing =
        eval(&mut client, "for _, key in ipairs{'a', 'b', 'c'} do redis.call('INCR', key) end", "1 a");
    tokio::pin!(failing);
    let mut count = 1;
    let refusal = loop {
        let increments = pipe(&mut other, &["MULTI", "INCR a", "INCR b", "EXEC"]);
        count += 1;
        assert_eq!(increments.await[3], format!("[{count} {count}]"));
        if let std::task::Poll::Ready(refusal) = futures::poll!(&mut failing) {
            break refusal;
        }
    };
    assert!(refusal.starts_with("-CLUSTERDOWN Group ") && refusal.contains("has not lent"), "{refusal}");
    assert!(count > 10, "only {count} transactions went on");
    hosts.signal(lender, "CONT");
    let is_unchanged = async || run(&mut other, "MGET a b c").await == format!("[{count} {count} 1]");
    wait::until_true("the lender is back", TIMEOUT, is_unchanged).await;
}

#[tokio::test]
async fn a_command_that_would_borrow_too_much_fails_and_changes_nothing() {
    let limited =
        |config| three_groups(one_server(config)).option(Role::Storage, "command_memory_bytes", 4 << 20);
    let cluster = TestCluster::start_with(limited).await;
    let mut client = cluster.connect().await;
    send_all(&mut client, (0..8000).map(|number| format!("RPUSH b {number:01000}"))).await;
    let sum = "redis.call('SET', KEYS[1], 1) for at = 0, 7999 do redis.call('LINDEX', 'b', at) end";
    let refusal = eval(&mut client, sum, "1 a").await;
    assert!(refusal.starts_with('-') && refusal.contains("command_memory_bytes"), "{refusal}");
    assert!(refusal.contains("borrowed from another group"), "{refusal}");
    play(&mut client, "EXISTS a => 0\nLLEN b => 8000").await;
    // A command that reads a part of a large value borrows only that part.
    assert_eq!(
        eval(&mut client, "return tonumber(redis.call('RPOPLPUSH', 'b', KEYS[1]))", "1 a").await,
        "7999"
    );
}

#[tokio::test]
async fn values_that_are_too_large_to_borrow_can_be_deleted_and_stop_no_pipeline() {
    let cluster = TestCluster::start_with(|config| {
        three_groups(one_server(config)).option(Role::Storage, "command_memory_bytes", 4 << 20).option(
            Role::Proxy,
            "deadline_ms",
            60_000,
        )
    })
    .await;
    let mut client = cluster.connect().await;
    // A job borrows fewer keys than these, and a command that is no job holds all of its records in memory.
    let keys = Vec::from_iter((0..1800).map(|number| format!("key{number}")));
    for some in keys.chunks(50) {
        send_all(&mut client, some.iter().map(|key| format!("SET {key} {}", "v".repeat(15_000)))).await;
    }
    play(&mut client, &format!("BITOP OR {{b}}some {} => 15000\nDEL {{b}}some => 1", keys[..600].join(" ")))
        .await;
    let [union, delete] = ["BITOP OR all", "DEL"].map(|start| format!("{start} {}", keys.join(" ")));
    let mut replies = pipe(&mut client, &["INCR b", &union, "INCR c", &delete, "INCR b"]).await;
    let refusal = replies.remove(1);
    assert!(refusal.contains("command_memory_bytes"), "{refusal}");
    assert_eq!(replies, ["1", "1", "1800", "2"]);
    play(&mut client, "DBSIZE => 2").await;
}

#[tokio::test]
async fn a_command_on_a_large_value_of_one_group_works_in_a_pipeline() {
    let cluster = TestCluster::start_with(|config| {
        three_groups(one_server(config)).option(Role::Storage, "command_memory_bytes", 4 << 20).option(
            Role::Proxy,
            "deadline_ms",
            60_000,
        )
    })
    .await;
    let mut client = cluster.connect().await;
    // The value has 6 MB, with three bits in each byte.
    for _ in 0..60 {
        send_all(&mut client, [format!("APPEND a {}", "a".repeat(100_000))]).await;
    }
    let counting = ["INCR b", "INCR c", "BITCOUNT a", "INCR b", "INCR b"];
    assert_eq!(pipe(&mut client, &counting).await, ["1", "1", "18000000", "2", "3"]);
    let renaming = ["INCR b", "INCR c", "RENAME a {a}new", "INCR b", "INCR b", "INCR b"];
    assert_eq!(pipe(&mut client, &renaming).await, ["4", "2", "OK", "5", "6", "7"]);
    play(&mut client, "STRLEN {a}new => 6000000").await;
}

// covers: R1, R2
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_client_outlives_the_leaders_of_all_its_keys() {
    let mut cluster = TestCluster::start_separate(three_groups).await;
    let mut client = cluster.connect().await;
    for key in ["b", "a"] {
        let mut waiter = super::block(&cluster, "BLPOP a b 0", 1).await;
        let leader = cluster.leader_of(key).await;
        cluster.kill(leader).unwrap();
        play(&mut client, "RPUSH b job => 1").await;
        assert_eq!(waiter.read().await.unwrap().to_string(), "[b job]", "without the leader of {key}");
        cluster.restart(leader).unwrap();
        cluster.wait_replicated(TIMEOUT).await;
    }
}

#[tokio::test]
async fn the_doctor_names_the_group_that_a_key_waits_for() {
    let cluster = super::start().await;
    let mut client = Connection::open(&cluster.plain()).await.unwrap();
    play(&mut client, "SET b 1 => OK").await;
    client
        .write(&encode(["EVAL", "if redis.call('GET', 'b') then while true do end end", "1", "a"]))
        .await
        .unwrap();
    let state = cluster.state().await.unwrap();
    let group = |key: &str| {
        *state.groups.iter().find(|(_, it)| it.slots.contains(topology::slot_of(key.as_bytes()))).unwrap().0
    };
    let finding =
        format!("group {} has lent 1 key, such as one in slot 3300, to group {}", group("b"), group("a"));
    wait::until("the doctor names it", TIMEOUT, async || {
        let said = cluster.miraft("doctor").unwrap_or_else(|said| said);
        if said.contains(&finding) { Ok(()) } else { Err(said) }
    })
    .await;
    play(&mut cluster.connect().await, "SCRIPT KILL => OK").await;
    assert!(client.read().await.unwrap().to_string().contains("killed"));
    play(&mut client, "INCR b => 2").await;
}
