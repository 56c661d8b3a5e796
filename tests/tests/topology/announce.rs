//! Tests proxies that announce a different address from the one they listen on.

use local_cluster::{Listener, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, all_masters, one_server},
    relay::Relay,
    resp::{Connection, Value},
};
use redis::AsyncCommands as _;

const ANNOUNCED_HOST: &str = "127.0.0.2";
const HOSTNAME: &str = "cache.example";

// covers: T13, T18
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn announced_addresses_differ_from_bound_ones() {
    let mut cluster = TestCluster::start_for_faults(|mut config| {
        config.announce = ANNOUNCED_HOST.to_owned();
        all_masters(config).option(Role::Proxy, "announce_hostname", HOSTNAME)
    })
    .await;
    let before = announced(&cluster).await;
    for (number, node) in (1..).zip(&before) {
        let bound = cluster.proxy_address(number, Listener::Cluster);
        let port = bound.rsplit_once(':').unwrap().1;
        let expected = format!(" {ANNOUNCED_HOST}:{port}@");
        assert!(node.contains(&expected) && node.contains(&format!(",{HOSTNAME} ")), "{node}");
    }

    let proxy = MemberId::proxy(2);
    cluster.kill(proxy).unwrap();
    cluster.restart(proxy).unwrap();
    cluster.wait_ready(|_| ()).await.unwrap();
    let id = |line: &String| line.split(' ').next().map(str::to_owned);
    let after = announced(&cluster).await;
    assert!(before.iter().map(id).eq(after.iter().map(id)), "ids survive a restart");

    let mut connection = Connection::open(&cluster.cluster_addresses()[0]).await.unwrap();
    let slots = connection.run("CLUSTER SLOTS").await.unwrap();
    let nodes: Vec<&Value> = slots.items().iter().flat_map(|range| &range.items()[2..]).collect();
    assert!(!nodes.is_empty() && nodes.iter().all(|node| node.items()[0].text() == ANNOUNCED_HOST));
}

/// Cluster clients are directed to the announced port, as is needed behind a container's published port.
// covers: T16, T18
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_announced_port_is_where_cluster_clients_go() {
    let relay = Relay::start(0..=0).await.unwrap();
    let address = relay.address();
    let port: u16 = address.rsplit_once(':').unwrap().1.parse().unwrap();
    let cluster =
        TestCluster::start_with(|config| one_server(config).option(Role::Proxy, "announce_port", port)).await;
    let bound = cluster.proxy_address(1, Listener::Cluster);
    relay.lead_to(bound.clone());

    let slots = Connection::open(&bound).await.unwrap().run("CLUSTER SLOTS").await.unwrap();
    let mut ports = slots.items().iter().map(|range| range.items()[2].items()[1].int());
    assert!(slots.items().len() == 1 && ports.all(|announced| announced == Some(port.into())), "{slots:?}");

    let client = redis::cluster::ClusterClient::new(vec![format!("redis://{bound}")]).unwrap();
    let mut connection = client.get_async_connection().await.unwrap();
    let _: () = connection.set("key", "value").await.unwrap();
    assert_eq!(connection.get::<_, String>("key").await.unwrap(), "value");
    assert!(relay.accepted() > 0, "nobody came by the announced port");
}

/// Returns each proxy's `myself` line of CLUSTER NODES.
async fn announced(cluster: &TestCluster) -> Vec<String> {
    let mut lines = Vec::new();
    for address in cluster.cluster_addresses() {
        let nodes = Connection::open(&address).await.unwrap().run("CLUSTER NODES").await.unwrap().text();
        lines.push(nodes.lines().find(|line| line.contains("myself")).unwrap().to_owned());
    }
    lines
}
