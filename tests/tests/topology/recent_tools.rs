//! Runs the command lines and benchmarks of Redis 8.8 and Valkey 9.1, which lie beside their servers.

use std::path::Path;

use miraft_tests::{
    real_redis::RealRedis,
    resp::{Connection, send_all},
};
use test_kit::named_program;

use crate::{ask, manual, my_id, nodes, run_tool, slots_in};

async fn run(program: &Path, words: &str) -> String {
    let (ok, output) = run_tool(program, &Vec::from_iter(words.split(' '))).await;
    assert!(ok, "{} {words}\n{output}", program.display());
    output
}

async fn every_subcommand_and_the_benchmark_work(variable: &str, name: &str) {
    let Some(server) = named_program(variable) else { return };
    let [cli, benchmark] = ["cli", "benchmark"].map(|tool| server.with_file_name(format!("{name}-{tool}")));
    let manage = async |words: String| run(&cli, &format!("--cluster {words}")).await;
    let (cluster, source) = (manual(4).await, RealRedis::start_named(variable, &[]).await.unwrap());
    let [first, second, third, added] = cluster.cluster_addresses().try_into().unwrap();
    let (first_id, added_id) = (my_id(&first).await, my_id(&added).await);
    let keys = (0..200).map(|number| format!("SET key:{number} {number}"));
    send_all(&mut Connection::open(&source.address).await.unwrap(), keys).await;

    manage(format!("create {first} {second} {third} --cluster-yes")).await;
    manage(format!("import {first} --cluster-from {}", source.address)).await;
    manage(format!("add-node {added} {first}")).await;
    let slots = format!("--cluster-from {first_id} --cluster-to {added_id} --cluster-slots 30");
    manage(format!("reshard {first} {slots} --cluster-yes")).await;
    assert_eq!(slots_in(&nodes(&second).await[&added_id]).len(), 30);
    manage(format!("rebalance {first} --cluster-weight {added_id}=0")).await;
    manage(format!("del-node {first} {added_id}")).await;
    manage(format!("set-timeout {first} 15000")).await;
    manage(format!("fix {first}")).await;
    assert!(manage(format!("check {first}")).await.contains("All 16384 slots covered"));
    assert!(manage(format!("info {first}")).await.contains("200 keys in 3 "));
    assert_eq!(manage(format!("call {first} PING")).await.matches("PONG").count(), 3);
    let dir = tempfile::tempdir().unwrap();
    manage(format!("backup {first} {}", dir.path().display())).await;
    assert_eq!(dir.path().read_dir().unwrap().count(), 4, "a dump of each master, and the list of nodes");

    let plain = cluster.plain();
    run(&benchmark, &format!("-h {} -n 100 -c 4 -q", plain.replace(':', " -p "))).await;
    assert_eq!(ask(&plain, "EXISTS key:199 counter:__rand_int__").await, "2");
}

#[tokio::test]
async fn those_of_redis_work() {
    every_subcommand_and_the_benchmark_work("MIRAFT_RECENT_REDIS", "redis").await;
}

#[tokio::test]
async fn those_of_valkey_work() {
    every_subcommand_and_the_benchmark_work("MIRAFT_VALKEY", "valkey").await;
}
