//! Tests CLUSTERSCAN, CLUSTER SLOT-STATS and CLUSTER FLUSHSLOT.

use local_cluster::Listener;
use miraft_tests::{
    cluster::{TestCluster, all_masters, three_groups},
    resp::{Connection, Value, encode, play, run},
};

/// Returns the keys of a whole CLUSTERSCAN, whose calls go to the nodes in turn.
async fn scan(nodes: &mut [Connection], options: &str) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    for call in 0.. {
        let reply = nodes[call % nodes.len()].run(&format!("CLUSTERSCAN {cursor} {options}")).await.unwrap();
        keys.extend(reply.items()[1].items().iter().map(Value::text));
        cursor = reply.items()[0].text();
        if cursor == "0" {
            break;
        }
    }
    keys.sort();
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_are_scanned_counted_and_flushed() {
    let cluster = TestCluster::start_with(|config| three_groups(all_masters(config))).await;
    let (mut plain, mut nodes) = (cluster.connect().await, Vec::new());
    for number in 1..=3 {
        nodes.push(Connection::open(&cluster.proxy_address(number, Listener::Cluster)).await.unwrap());
    }
    // The tag `a` has the slot 15495.
    let mut keys: Vec<String> = (0..300).flat_map(|n| [format!("key:{n}"), format!("{{a}}{n}")]).collect();
    keys.sort();
    plain.pipeline(&keys.iter().map(|key| encode(["SET", key, "v"])).collect::<Vec<_>>()).await.unwrap();
    assert_eq!(scan(&mut nodes, "COUNT 7").await, keys);
    assert_eq!(scan(&mut nodes, "MATCH key:29?").await.len(), 10);
    assert_eq!(scan(&mut nodes, "SLOT 15495").await, keys[300..]);
    play(&mut nodes[0], "CLUSTERSCAN 5 => -ERR Invalid cursor\nCLUSTERSCAN 0-{a}-0 SLOT 1 => -ERR Cursor slot mismatch with SLOT argument").await;
    play(&mut plain, "CLUSTERSCAN 0 => -ERR This instance has cluster support disabled").await;

    let (mut counted, mut owner) = (0, None);
    for (at, node) in nodes.iter_mut().enumerate() {
        let stats = node.run("CLUSTER SLOT-STATS SLOTSRANGE 0 16383").await.unwrap();
        counted += stats.items().iter().filter_map(|slot| slot.items()[1].items()[1].int()).sum::<i64>();
        match run(node, "CLUSTER SLOT-STATS ORDERBY key-count LIMIT 1").await == "[[15495 [key-count 300]]]" {
            true => owner = Some(at),
            false => play(node, "CLUSTER FLUSHSLOT 15495 => OK").await,
        }
    }
    assert_eq!(counted, 600);
    play(&mut plain, "DBSIZE => 600").await;
    play(
        &mut nodes[owner.unwrap()],
        "CLUSTER FLUSHSLOT 15495 LATER => -ERR syntax error\nCLUSTER FLUSHSLOT 15495 ASYNC => OK",
    )
    .await;
    assert_eq!(scan(&mut nodes, "").await, keys[..300]);
}
