//! Port 6379 of every server serves cluster clients and plain clients alike.

use miraft_tests::{hosts::Hosts, resp::run, wait};

use super::support::{TIMEOUT, ask, expect, leader};

/// Waits until `host` announces one master, which is the proxy beside the leader, with `replicas`.
async fn until_master_is_beside_the_leader(hosts: &Hosts, host: u8, replicas: usize) -> u8 {
    let mut client = hosts.client(host).await;
    wait::until("the master is beside the leader", TIMEOUT, async || {
        let (leader, nodes) = (leader(hosts, host).await, run(&mut client, "CLUSTER NODES").await);
        let is_master = |line: &str| {
            line.contains(&format!(" {}:6379@", hosts.address(leader))) && line.ends_with(" 0-16383")
        };
        if nodes.lines().any(is_master) && nodes.matches("slave ").count() == replicas {
            Ok(leader)
        } else {
            Err(nodes)
        }
    })
    .await
}

// covers: T19
#[tokio::test]
async fn a_plain_client_has_every_key_on_every_server() {
    let mut hosts = Hosts::new(3);
    hosts.form().await;
    let master = until_master_is_beside_the_leader(&hosts, 1, 2).await;
    let mut orders = Vec::new();
    for host in 1..=3 {
        let mut client = hosts.client(host).await;
        for key in 0..30 {
            assert_eq!(run(&mut client, &format!("SET key:{key} {key}")).await, "OK");
        }
        assert_eq!(client.run("KEYS *").await.unwrap().items().len(), 30);
        assert_eq!(client.run("SCAN 0 COUNT 100000").await.unwrap().items()[1].items().len(), 30);
        let script = [
            ("DBSIZE", "30"),
            ("RENAME key:1 other", "OK"),
            ("MSETNX a 1 b 2", "1"),
            ("EVAL return(redis.call('GET',KEYS[1])..redis.call('GET','key:7')) 2 a b", "17"),
            ("MULTI", "OK"),
            ("COPY a c", "QUEUED"),
            ("SELECT 5", "QUEUED"),
            ("SET fifth x", "QUEUED"),
            ("EXEC", "1 OK OK"),
            ("DBSIZE", "1"),
            ("MOVE fifth 6", "1"),
            ("SWAPDB 5 6", "OK"),
            ("GET fifth", "x"),
            ("SELECT 0", "OK"),
            ("FLUSHDB", "OK"),
            ("DBSIZE", "0"),
            ("FLUSHALL", "OK"),
            ("CONFIG GET databases", "databases 16"),
        ];
        expect(&mut client, &script).await;
        let nodes = run(&mut client, "CLUSTER NODES").await;
        orders.push(nodes.lines().map(|line| line[..40].to_owned()).collect::<Vec<_>>());
    }
    assert!(orders.iter().all(|order| *order == orders[0]), "CLUSTER NODES has one order: {orders:?}");

    // The master follows the leader.
    let survivor = master % 3 + 1;
    hosts.kill(master);
    assert_ne!(until_master_is_beside_the_leader(&hosts, survivor, 1).await, master);
    // A client may select a database before the restarted proxy has heard of the cluster.
    hosts.start(master);
    let address = format!("{}:6379", hosts.address(master));
    let mut early =
        wait::until("it listens", TIMEOUT, async || miraft_tests::resp::Connection::open(&address).await)
            .await;
    expect(&mut early, &[("SELECT 2", "OK"), ("SET a 1", "OK"), ("FLUSHDB", "OK")]).await;
    until_master_is_beside_the_leader(&hosts, survivor, 2).await;

    // One command changes it either way, and no key moves.
    let mut client = hosts.client(survivor).await;
    expect(&mut client, &[("MSET a 1 b 2", "OK")]).await;
    assert_eq!(ask(&hosts, survivor, "cluster announce all-masters").unwrap()["announce"], "all-masters");
    assert_eq!(run(&mut client, "CLUSTER NODES").await.matches("master - ").count(), 3);
    expect(
        &mut client,
        &[("RENAME a b", "CROSSSLOT"), ("SELECT 1", "ERR SELECT is not allowed in cluster mode")],
    )
    .await;
    assert_eq!(ask(&hosts, survivor, "cluster announce one-master").unwrap()["announce"], "one-master");
    expect(&mut client, &[("RENAME a b", "OK"), ("DBSIZE", "CLUSTERDOWN One master"), ("DBSIZE", "1")]).await;
    until_master_is_beside_the_leader(&hosts, survivor, 2).await;
}

#[tokio::test]
async fn with_several_groups_a_plain_client_still_sees_every_key() {
    let mut hosts = Hosts::new(1);
    let mut server = hosts.server(1);
    server.env("MIRAFT_META_GROUPS", "3");
    hosts.spawn(1, server);
    let mut client = hosts.client(1).await;
    let script = [
        ("SELECT 3", "OK"),
        ("MSET a 1 b 2 c 3 d 4", "OK"),
        ("DBSIZE", "4"),
        ("FLUSHDB", "OK"),
        ("EXISTS a b c d", "0"),
    ];
    expect(&mut client, &script).await;
}

#[tokio::test]
async fn a_cluster_keeps_what_it_announces() {
    let mut hosts = Hosts::new(1);
    let mut server = hosts.server(1);
    server.env("MIRAFT_META_ANNOUNCE", "all-masters");
    hosts.spawn(1, server);
    hosts.client(1).await;
    hosts.stop(1).await;
    hosts.start(1);
    expect(&mut hosts.client(1).await, &[("RENAME a b", "CROSSSLOT")]).await;
    assert_eq!(ask(&hosts, 1, "cluster announce").unwrap()["announce"], "all-masters");
}
