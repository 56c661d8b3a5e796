//! End-to-end tests of commands, on a complete cluster with real clients.

mod across_groups;
mod blocking;
mod clients;
mod commands;
mod counting;
mod diagnostics;
mod info;
mod keyspace;
mod large;
mod log_costs;
mod migrate;
mod namespaces;
mod notifications;
mod protocol;
mod pubsub;
mod redis_8;
mod redis_cli;
mod scripts;
mod settings;
mod single_slots;
mod slots;
mod table;
mod topology;
mod tracking;
mod transactions;
mod wait;

use miraft_tests::{cluster::TestCluster, resp::Connection};

/// Returns the addresses of all client listeners of the cluster, the plain listeners first.
fn every_address(cluster: &TestCluster) -> Vec<String> {
    let mut addresses = cluster.plain_addresses();
    addresses.extend(cluster.cluster_addresses());
    addresses
}

/// Connects to the first proxy's plain listener and selects database `number`.
async fn in_database(cluster: &TestCluster, number: u32) -> Connection {
    let mut connection = cluster.connect().await;
    let reply = connection.run(&format!("SELECT {number}")).await.unwrap();
    assert_eq!(reply.to_string(), "OK");
    connection
}
