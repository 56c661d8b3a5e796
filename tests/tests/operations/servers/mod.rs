//! Tests `miraft server`, which runs a meta node, a storage node and a proxy in one process on each host.

mod admin_grpc;
mod all_clients;
mod any_client;
mod audit;
mod cache;
mod configurations;
mod console;
mod conversion;
mod damage;
mod directories;
mod erase;
mod full_queues;
mod greedy;
mod growth;
mod identities;
mod long_elements;
mod lost_changes;
mod moves;
mod one_redis;
mod other_users;
mod overload;
mod parts;
mod password_files;
mod placement;
mod production;
mod redis_files;
mod redis_settings;
mod report;
mod resources;
mod retire;
mod sentinel;
mod slowness;
mod standby;
mod support;
mod threads;
mod unrecorded;

use std::process::Command;

use miraft_tests::{
    binary,
    hosts::{Hosts, text},
    resp::run,
    wait,
};
use test_kit::TIMEOUT;

#[tokio::test]
async fn three_hosts_become_a_cluster_that_a_fourth_joins_and_one_is_replaced() {
    let mut hosts = Hosts::new(3);
    for host in [3, 1, 2] {
        hosts.start(host);
    }
    let mut client = hosts.client(2).await;
    assert_eq!(run(&mut client, "SET greeting hello").await, "OK");
    wait::until_true("the program says so", TIMEOUT, async || {
        text(&hosts.log(2)).contains(&format!("ready: redis-cli -c -h {} -p 6379", hosts.address(2)))
    })
    .await;

    hosts.start(4);
    assert_eq!(run(&mut hosts.client(4).await, "GET greeting").await, "hello");
    wait::until_true("all four are announced", TIMEOUT, async || {
        run(&mut client, "CLUSTER NODES").await.matches(" connected").count() == 4
    })
    .await;
    assert!(!hosts.data_dir(4).join("meta").exists(), "a spare runs no meta node");

    // Replace a host and its disk with a new one that is started by the same command.
    hosts.kill(1);
    std::fs::remove_dir_all(hosts.data_dir(1)).unwrap();
    assert_eq!(run(&mut client, "SET greeting again").await, "OK");
    hosts.start(1);
    assert_eq!(hosts.wait_for_vote(1).await, 3, "it has the place of the one that is lost");
    assert_eq!(run(&mut hosts.client(1).await, "GET greeting").await, "again");
    for host in [4, 3, 2, 1] {
        hosts.stop(host).await;
    }
}

/// Hosts switch from separate processes to `miraft server` and back, one at a time, keeping their data.
#[tokio::test]
async fn separate_processes_become_servers_and_go_back() {
    let mut hosts = Hosts::new(3);
    for host in 1..=3 {
        start_separately(&mut hosts, host);
    }
    let mut written = 0;
    for as_server in [true, false] {
        for host in 1..=3 {
            let other = host % 3 + 1;
            written += 1;
            assert_eq!(run(&mut hosts.client(other).await, "INCR counter").await, written.to_string());
            hosts.stop(host).await;
            match as_server {
                true => start_with_tables(&mut hosts, host),
                false => start_separately(&mut hosts, host),
            }
            assert_eq!(run(&mut hosts.client(host).await, "GET counter").await, written.to_string());
        }
    }
}

/// Returns the options of a host's separate programs as (program, key, value).
fn separate_options(hosts: &Hosts, host: u8) -> Vec<(&'static str, &'static str, String)> {
    let own = hosts.address(host);
    let dir = |name| hosts.data_dir(host).join(name).display().to_string();
    let each = |prefix: fn(u8) -> String| {
        [1, 2, 3].map(|host| format!("{}{}", prefix(host), hosts.meta(host))).join(",")
    };
    let meta = each(|_| String::new());
    vec![
        ("meta", "id", host.to_string()),
        ("meta", "data_dir", dir("old-meta")),
        ("meta", "listen", format!("{own}:7300")),
        ("meta", "peers", each(|host| format!("{host}="))),
        ("storage", "data_dir", dir("old-storage")),
        ("storage", "listen", format!("{own}:7400")),
        ("storage", "name", format!("node-{host}")),
        ("storage", "meta", meta.clone()),
        ("proxy", "listen", format!("{own}:6379")),
        ("proxy", "meta", meta),
    ]
}

fn start_separately(hosts: &mut Hosts, host: u8) {
    for program in ["meta", "storage", "proxy"] {
        let mut command = Command::new(binary(&format!("miraft-{program}")));
        for (_, key, value) in separate_options(hosts, host).iter().filter(|(of, ..)| *of == program) {
            command.arg(format!("--{}={value}", key.replace('_', "-")));
        }
        hosts.spawn(host, command);
    }
}

/// Starts `miraft server` on a host, with the options of the separate programs as tables in its configuration
/// file.
fn start_with_tables(hosts: &mut Hosts, host: u8) {
    let path = hosts.dir().join(format!("{host}.toml"));
    let list = |text: &str| {
        format!("[{}]", text.split(',').map(|item| format!("'{item}'")).collect::<Vec<_>>().join(", "))
    };
    let mut file = format!("join = {}\n", list(&hosts.join()));
    for program in ["meta", "storage", "proxy"] {
        file += &format!("\n[{program}]\n");
        for (_, key, value) in separate_options(hosts, host).iter().filter(|(of, ..)| *of == program) {
            let value = match *key {
                "id" => value.clone(),
                "peers" => list(value),
                "meta" => list(value),
                _ => format!("'{value}'"),
            };
            file += &format!("{key} = {value}\n");
        }
    }
    std::fs::write(&path, file).unwrap();
    let mut command = Command::new(binary("miraft"));
    command.args(["server", "--advertise", &hosts.address(host), "--config"]).arg(&path);
    command.arg("--data-dir").arg(hosts.data_dir(host));
    command.env("MIRAFT_PROXY_PLAIN_LISTEN", hosts.plain(host));
    hosts.spawn(host, command);
}
