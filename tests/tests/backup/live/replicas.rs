//! A Redis or Valkey that has never been an origin follows the cluster as a replica.

use miraft_tests::{
    cluster::{TestCluster, info_field, one_server, separate, three_groups},
    hosts::{Hosts, text},
    resp::{Connection, play, run, send_all},
    wait,
};

use super::{
    TIMEOUT, assert_refused, assert_same_contents, await_reply, connect, origin, random::Writer,
    replace_leader,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_get_a_copy_and_continue_over_a_failover() {
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let (proxy, mut replicas) = (cluster.plain(), Vec::new());
    for variable in ["", "MIRAFT_RECENT_REDIS", "MIRAFT_VALKEY"] {
        replicas.extend(origin(variable, &[]).await);
    }
    // The first replica has the oldest version.
    let mut writer = Writer::for_follower(&replicas[0].address);
    writer.write(&[&proxy], 2000).await;
    for replica in &replicas {
        play(&mut connect(&replica.address).await, &format!("REPLICAOF {} => OK", proxy.replace(':', " ")))
            .await;
    }
    writer.write(&[&proxy], 2000).await;
    for replica in &replicas {
        assert_same_contents(&proxy, &[&replica.address], 3).await;
    }

    replace_leader(&mut cluster).await;
    let (other, client) = (cluster.plain_addresses()[1].replace(':', " "), &mut cluster.connect().await);
    for replica in &replicas {
        play(&mut connect(&replica.address).await, &format!("REPLICAOF {other} => OK")).await;
    }
    writer.write(&[&proxy], 2000).await;
    // A served pop, an eviction and a script that is rolled back are not plain writes.
    let waiter = &mut cluster.connect().await;
    let (popped, ()) = tokio::join!(run(waiter, "BLPOP queue 0"), async {
        wait::until_true("it waits", TIMEOUT, async || {
            run(client, "INFO clients").await.contains("blocked_clients:1")
        })
        .await;
        play(client, "RPUSH queue a b => 2").await;
    });
    assert_eq!(popped, "[queue a]");
    // Redis finds other members in these ranges.
    let ranges = "ZADD mixed 1 a 2 c 3 b 4 0 => 4\nZRANGESTORE range mixed [a (c BYLEX => 1\nZREMRANGEBYLEX mixed [a (c => 1";
    play(client, ranges).await;
    assert_same_contents(&proxy, &[&replicas[0].address], 3).await;
    let script = "redis.call('set','rolled','back') while true do end";
    let (stopped, _) = tokio::join!(
        waiter.call(["EVAL", script, "0"]),
        wait::until_true("it is killed", TIMEOUT, async || run(client, "SCRIPT KILL").await == "OK")
    );
    assert!(stopped.unwrap().error().is_some());
    play(client, "CONFIG SET maxmemory-policy allkeys-random maxmemory 300000 => OK").await;
    send_all(client, (0..1000).map(|at| format!("SET filler{at} {at:01000}"))).await;
    wait::until_true("keys are evicted", TIMEOUT, async || {
        info_field(client, "INFO stats", "evicted_keys").await.unwrap() != "0"
    })
    .await;
    for replica in &replicas {
        assert_same_contents(&proxy, &[&replica.address], 3).await;
        assert_eq!(
            info_field(&mut connect(&replica.address).await, "INFO stats", "unexpected_error_replies")
                .await
                .unwrap(),
            "0"
        );
    }
    let logs = String::from_iter(cluster.processes().into_iter().map(|id| text(&cluster.log(id))));
    assert_eq!(logs.matches("sent a Redis replica its full copy").count(), replicas.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_several_groups_has_no_replicas() {
    let cluster = TestCluster::start_with(three_groups).await;
    assert!(run(&mut cluster.connect().await, "PSYNC ? -1").await.contains("only a cluster of one group"));
}

#[tokio::test]
async fn a_new_cluster_at_the_same_address_does_not_empty_a_replica() {
    let (mut hosts, redis) = (Hosts::new(1), origin("", &[]).await.unwrap());
    hosts.start(1);
    play(&mut hosts.client(1).await, "SET only 1 => OK").await;
    let replica = &mut connect(&redis.address).await;
    let attach = format!("REPLICAOF {} => OK", hosts.plain(1).replace(':', " "));
    play(replica, &attach).await;
    await_reply(replica, "GET only", "1").await;

    hosts.kill(1);
    std::fs::remove_dir_all(hosts.data_dir(1)).unwrap();
    hosts.start(1);
    let client = &mut hosts.client(1).await;
    play(client, "SET new 1 => OK").await;
    let id = info_field(replica, "INFO replication", "master_replid").await.unwrap();
    let refusal = run(&mut connect(&hosts.plain(1)).await, &format!("PSYNC {id} 1")).await;
    assert!(refusal.contains("data of another cluster"), "{refusal}");
    wait::until_true("the replica has asked too", TIMEOUT, async || {
        !run(client, "INFO errorstats").await.contains("NOMASTERLINK:count=1\r")
    })
    .await;
    play(replica, &format!("MGET only new => [1 nil]\nREPLICAOF NO ONE => OK\n{attach}")).await;
    await_reply(replica, "GET new", "1").await;
}

/// Returns a connection that has become a replica without any REPLCONF, and has read its copy.
async fn follow(cluster: &TestCluster, command: &str) -> Connection {
    let mut replica = cluster.connect().await;
    replica.write(format!("{command}\r\n").as_bytes()).await.unwrap();
    assert!(replica.read_file().await.unwrap().starts_with(b"REDIS"));
    replica
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_without_an_end_mark_get_writes_and_messages_in_order() {
    let cluster = TestCluster::start_with(one_server).await;
    let client = &mut cluster.connect().await;
    play(client, "SET copied 1 => OK\nMIRAFT.CHANGES ON => OK").await;
    let replicas = [follow(&cluster, "PSYNC ? -1").await, follow(&cluster, "SYNC").await];
    let script = "
        PUBLISH news 1 => 0
        SPUBLISH news 2 => 0
        EVAL return(redis.call('PUBLISH','news',3)) 0 => 0
        MULTI => OK
        INCR a => QUEUED
        SPUBLISH news 4 => QUEUED
        EXEC => [1 0]
        MULTI => OK
        PUBLISH news 5 => QUEUED
        EXEC => [0]
        DEL a => 1";
    play(client, script).await;
    for mut replica in replicas {
        let mut heard = String::new();
        while !heard.contains("DEL") {
            heard += &replica.read().await.unwrap().to_string();
        }
        assert_eq!(
            heard.replace("[PING]", "").replace("[SELECT 0]", ""),
            "[PUBLISH news 1][SPUBLISH news 2][PUBLISH news 3][INCR a][SPUBLISH news 4][PUBLISH news 5][DEL a]"
        );
    }
    let changes = run(client, "XREAD STREAMS __miraft__:changes 0").await;
    assert!(changes.contains("[db 0 command INCR 1 a]") && !changes.contains("news"), "{changes}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_cut_off_only_with_consent() {
    let cluster = TestCluster::start_with(one_server).await;
    let plan_names_replica =
        || cluster.miraft("cluster split 1 --dry-run").map(|plan| plan.contains("Redis replica at"));
    let replica = follow(&cluster, "PSYNC ? -1").await;
    wait::until_true("the plan names the replica", TIMEOUT, async || plan_names_replica() == Ok(true)).await;
    for words in
        ["grow --groups 2 --yes", "split 1 --yes", "namespaces add big", "namespaces add big --convert"]
    {
        assert_refused(cluster.miraft(&format!("cluster {words}")), "--drop-replicas");
    }
    drop(replica);
    wait::until_true("the replica is forgotten", TIMEOUT, async || plan_names_replica() == Ok(false)).await;
    let _replica = follow(&cluster, "PSYNC ? -1").await;
    wait::until_true("the plan names the next one", TIMEOUT, async || plan_names_replica() == Ok(true)).await;
    cluster.miraft("cluster split 1 --yes --drop-replicas").unwrap();
}
