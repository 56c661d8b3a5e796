//! Tests `miraft cluster grow --spread` with a cluster client and a plain one.

use std::process::Stdio;

use miraft_tests::python::python;
use redis::{AsyncCommands as _, cluster::ClusterClient};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// Returns the reply of a server's cluster listener, as text.
async fn reply(hosts: &Hosts, host: u8, command: &str) -> String {
    flat(&hosts.client(host).await.run(command).await.unwrap())
}

async fn three_patient_servers() -> Hosts {
    let mut hosts = Hosts::new(3);
    for host in 1..=3 {
        let mut server = hosts.server(host);
        server.env("MIRAFT_PROXY_DEADLINE_MS", "60000");
        hosts.spawn(host, server);
    }
    for host in 1..=3 {
        hosts.wait_for_vote(host).await;
    }
    hosts
}

// covers: T21
#[tokio::test]
async fn a_running_redis_py_finds_all_keys_after_spreading() {
    let mut command = tokio::process::Command::new(python());
    let hosts = three_patient_servers().await;
    wait::until_true("it can spread", TIMEOUT, async || {
        ask(&hosts, 1, "cluster grow --spread --yes").is_err_and(|error| error.contains("--no-plain-clients"))
    })
    .await;
    command.arg(test_kit::repository_path("tests/python/spread.py")).arg(hosts.address(1));
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    client.stdout.as_mut().unwrap().read_u8().await.expect("the client is ready");
    cluster(&hosts, 1, "grow --spread --no-plain-clients --yes").await;
    for host in 1..=3 {
        let is_spread = async || reply(&hosts, host, "CLUSTER NODES").await.matches("master - ").count() == 3;
        wait::until_true("each server is a master", TIMEOUT, is_spread).await;
    }
    client.stdin.as_mut().unwrap().write_all(b"\n").await.unwrap();
    assert!(client.wait().await.unwrap().success());
}

#[tokio::test]
async fn spreading_needs_consent_and_gives_every_server_some_keys() {
    let hosts = three_patient_servers().await;
    let mut client = plain(&hosts, 1).await;
    fill(&mut client, 1000).await;
    let reads = vec![encode(["GET", "key:0"]); 500];
    let plan = wait::until("the plan knows the traffic", TIMEOUT, async || {
        client.pipeline(&reads).await.unwrap();
        let plan = cluster(&hosts, 1, "grow --spread --dry-run").await;
        let is_known = plan["outlook"]["traffic"]["piped_percent"].as_u64() > Some(0);
        if is_known { Ok(plan) } else { Err(plan.to_string()) }
    })
    .await;
    assert_eq!(plan["moves"], Value::Array(Vec::new()), "three servers keep one group");
    assert_eq!(plan["outlook"]["loses"][0]["who"], "plain-clients");

    wait::until("the plan names the listeners and their clients", TIMEOUT, async || {
        let shown = miraft(["cluster", "grow", "--spread", "--dry-run", "--meta", &hosts.meta(1)])?;
        let named = [
            format!("Redis Cluster: {}:6379 (0 clients), ", hosts.address(1)),
            format!("all keys: {} (1 client), ", hosts.plain(1)),
        ];
        if named.iter().all(|words| shown.contains(words)) { Ok(()) } else { Err(shown) }
    })
    .await;
    wait::until_true("it asks for consent", TIMEOUT, async || {
        ask(&hosts, 1, "cluster grow --spread --groups 2 --yes").unwrap_err().contains("--no-plain-clients")
    })
    .await;
    assert_eq!(cluster(&hosts, 1, "announce").await["announce"], "one-master");
    assert_eq!(group_ids(&hosts, 1).await.len(), 1);

    let mut running = hosts.client(1).await;
    cluster(&hosts, 1, "grow --spread --groups 2 --no-plain-clients --yes").await;
    assert_eq!(cluster(&hosts, 1, "announce").await["announce"], "near-keys");
    wait::until_true("the servers agree, and each has a part of the keys", TIMEOUT, async || {
        let mut maps = BTreeSet::new();
        let mut sizes = Vec::new();
        for host in 1..=3 {
            maps.insert(reply(&hosts, host, "CLUSTER SLOTS").await);
            sizes.push(reply(&hosts, host, "DBSIZE").await.parse::<u32>().unwrap_or(0));
        }
        maps.len() == 1 && !sizes.contains(&0) && sizes.iter().sum::<u32>() == 1000
    })
    .await;
    let mut reconnected = hosts.client(2).await;
    assert_eq!(run(&mut reconnected, "CLIENT SETINFO LIB-NAME redis-py").await, "OK");
    for outdated in [&mut running, &mut reconnected] {
        let mut number = 0;
        wait::until_true("a client with an outdated map is redirected", TIMEOUT, async || {
            number += 1;
            run(outdated, &format!("GET key:{number}")).await.starts_with("-MOVED")
        })
        .await;
    }
    let library = ClusterClient::new(vec![format!("redis://{}:6379", hosts.address(1))]).unwrap();
    let mut connection =
        wait::until("it connects", TIMEOUT, async || library.get_async_connection().await).await;
    for number in 0..30 {
        let key = format!("key:{number}");
        let value = wait::until("it reads", TIMEOUT, async || connection.get::<_, String>(&key).await).await;
        assert_eq!(value, format!("{number:0100}"));
    }
    let count =
        wait::until("it counts", TIMEOUT, async || run(&mut client, "DBSIZE").await.parse::<u32>()).await;
    assert_eq!(count, 1000);
}
