//! Tests topology changes by CLUSTER commands, with real proxies and the real redis-cli.
//!
//! Slow tests run only a few rounds outside the slow tier.

mod announce;
mod barrier;
mod changes;
mod create;
mod metaraft;
mod migrations;
mod recent_tools;
mod resharding;
mod stand_ins;
mod writers;

use std::{
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
};

use local_cluster::{Bootstrap, Config};
use miraft_tests::{
    cluster::{TestCluster, separate},
    resp::{Connection, Value},
};
use test_kit::by_tier;

/// Starts a cluster in manual mode, whose proxies do not know each other and have no slots.
async fn manual(servers: u32) -> TestCluster {
    TestCluster::start_for_faults(|config| Config {
        bootstrap: Bootstrap::Manual,
        ..config.with_servers(servers)
    })
    .await
}

/// Starts three of each separate program in manual mode, for a test that stops meta nodes alone.
async fn manual_and_separate() -> TestCluster {
    TestCluster::start_for_faults(|config| Config { bootstrap: Bootstrap::Manual, ..separate(config) }).await
}

/// Sends one command to one node and returns the reply as text.
async fn ask(address: &str, command: &str) -> String {
    Connection::open(address).await.unwrap().run(command).await.unwrap().to_string()
}

/// Sends one command to one node as a cluster client does, which has read the slots.
async fn ask_knowing_slots(address: &str, command: &str) -> String {
    let mut connection = Connection::open(address).await.unwrap();
    connection.run("CLUSTER SLOTS").await.unwrap();
    connection.run(command).await.unwrap().to_string()
}

async fn must(address: &str, command: &str) {
    assert_eq!(ask(address, command).await, "OK", "{command} at {address}");
}

async fn text(address: &str, command: &str) -> String {
    Connection::open(address).await.unwrap().run(command).await.unwrap().text()
}

async fn my_id(address: &str) -> String {
    text(address, "CLUSTER MYID").await
}

async fn info(address: &str, field: &str) -> String {
    let text = text(address, "CLUSTER INFO").await;
    let found = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    found.unwrap_or_else(|| panic!("CLUSTER INFO has no {field}")).to_owned()
}

/// Returns the lines of CLUSTER NODES at `address`, keyed by node id.
async fn nodes(address: &str) -> std::collections::BTreeMap<String, String> {
    let text = text(address, "CLUSTER NODES").await;
    text.lines().map(|line| (line.split(' ').next().unwrap().to_owned(), line.to_owned())).collect()
}

/// Assigns all slots to the first three proxies and makes them meet.
async fn by_hand(addresses: &[String]) {
    for (address, range) in addresses.iter().zip(["0 5460", "5461 10922", "10923 16383"]) {
        must(address, &format!("CLUSTER ADDSLOTSRANGE {range}")).await;
    }
    let (host, port) = addresses[0].rsplit_once(':').unwrap();
    for address in &addresses[1..] {
        must(address, &format!("CLUSTER MEET {host} {port}")).await;
    }
}

async fn redis_cli(arguments: &[&str]) -> (bool, String) {
    run_tool(test_kit::tool("redis-cli").get_program().as_ref(), arguments).await
}

/// Runs a program and answers its prompt with yes. Returns whether it exited with 0, and its output.
async fn run_tool(program: &Path, arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new("timeout");
    command.arg("60").arg(program).args(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let ran = tokio::task::spawn_blocking(move || {
        let mut child = command.spawn()?;
        // Ignore a write error, because the program may exit without prompting.
        let _ = child.stdin.take().map(|mut input| input.write_all(b"yes\n"));
        child.wait_with_output()
    });
    let output = ran.await.unwrap().expect("redis-cli is installed (./run test full installs it)");
    let all = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&all).into_owned())
}

async fn redis_cli_ok(arguments: &[&str]) -> String {
    let (ok, output) = redis_cli(arguments).await;
    assert!(ok, "redis-cli {arguments:?}\n{output}");
    output
}

/// Returns the slots listed in a line of CLUSTER NODES.
fn slots_in(line: &str) -> Vec<u16> {
    let ranges = line.split(' ').skip(8).map(|range| range.split_once('-').unwrap_or((range, range)));
    ranges.flat_map(|(first, last)| first.parse().unwrap()..=last.parse().unwrap()).collect()
}
