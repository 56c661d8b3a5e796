//! End-to-end tests of commands, on a complete cluster with real clients.

mod across_groups;
mod blocking;
mod bulk;
mod clients;
mod counting;
mod diagnostics;
mod info;
mod jobs;
mod keyspace;
mod large;
mod log_costs;
mod migrate;
mod namespaces;
mod notifications;
mod pubsub;
mod redis_8;
mod redis_cli;
mod scripts;
mod search;
mod settings;
mod single_slots;
mod slots;
mod table;
mod topology;
mod tracking;
mod wait;

use miraft_tests::{cluster::TestCluster, resp::Connection};

/// Connects to the first proxy's plain listener and selects database `number`.
async fn in_database(cluster: &TestCluster, number: u32) -> Connection {
    let mut connection = cluster.connect().await;
    let reply = connection.run(&format!("SELECT {number}")).await.unwrap();
    assert_eq!(reply.to_string(), "OK");
    connection
}
