//! An operator places leaders, shrinks a cluster and converts a hash, each with one command.

use std::process::Command;

use miraft_tests::{binary, hosts::Hosts, resp::run, wait};

use super::support::{TIMEOUT, ask, expect, leader, until_doctor_says, until_healthy};

async fn until_leader(hosts: &Hosts, host: u8) {
    wait::until_true("that host leads", TIMEOUT, async || leader(hosts, host).await == host).await;
}

/// Returns the doctor's warnings and errors.
fn warnings(hosts: &Hosts, host: u8) -> Vec<String> {
    let doctor =
        Command::new(binary("miraft")).args(["doctor", "--json", "--meta", &hosts.meta(host)]).output();
    let report: serde_json::Value = serde_json::from_slice(&doctor.unwrap().stdout).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let serious =
        findings.filter(|finding| finding["severity"] == "warning" || finding["severity"] == "error");
    serious.map(|finding| finding["what"].to_string()).collect()
}

fn start_in_own_zone(hosts: &mut Hosts, host: u8) {
    let mut server = hosts.server(host);
    server.env("MIRAFT_STORAGE_ZONE", format!("zone-{host}"));
    hosts.spawn(host, server);
}

#[tokio::test]
async fn leaders_follow_the_zone_and_a_hand_over() {
    let mut hosts = Hosts::new(3);
    (1..=3).for_each(|host| start_in_own_zone(&mut hosts, host));
    until_healthy(&hosts, 1).await;
    let first = leader(&hosts, 1).await;
    let chosen = first % 3 + 1;
    assert!(ask(&hosts, 1, "cluster leaders --zone nowhere").unwrap_err().contains("zone-1, zone-2, zone-3"));
    ask(&hosts, 1, &format!("cluster leaders --zone zone-{chosen}")).unwrap();
    until_leader(&hosts, chosen).await;

    hosts.kill(chosen);
    expect(&mut hosts.client(first).await, &[("SET a 1", "OK")]).await;
    let finding = format!("the machine {} is down; clients are served", hosts.address(chosen));
    until_doctor_says(&hosts, first, &[&finding]).await;
    wait::until("no other warning names the machine", TIMEOUT, async || {
        let named = warnings(&hosts, first).into_iter().filter(|what| what.contains(&hosts.address(chosen)));
        let named: Vec<_> = named.collect();
        if named.len() == 1 { Ok(()) } else { Err(named.join("; ")) }
    })
    .await;
    start_in_own_zone(&mut hosts, chosen);
    until_leader(&hosts, chosen).await;

    ask(&hosts, 1, &format!("cluster leaders --to {}", hosts.address(first))).unwrap();
    until_leader(&hosts, first).await;
}

#[tokio::test]
async fn a_converted_hash_keeps_its_fields_while_the_cluster_shrinks() {
    let mut hosts = Hosts::new(3);
    hosts.form().await;
    until_healthy(&hosts, 1).await;
    let mut client = hosts.client(1).await;
    let fields: String = (0..3000).map(|number| format!(" f{number} v{number}")).collect();
    expect(&mut client, &[(&format!("HSET users{fields}"), "3000")]).await;
    for change in ["grow --groups 3 --yes", "namespaces add users --convert", "shrink --yes"] {
        ask(&hosts, 1, &format!("cluster {change}")).unwrap();
        expect(&mut client, &[("HLEN users", "3000"), ("HGET users f2999", "v2999")]).await;
    }
    assert!(ask(&hosts, 1, "cluster namespaces list").unwrap().to_string().contains("users"));
    assert_eq!(ask(&hosts, 1, "cluster slots").unwrap()["ranges"].as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_keeps_the_writes_of_commands_and_of_scripts_without_keys() {
    let mut hosts = Hosts::new(1);
    hosts.form().await;
    let mut client = hosts.client(1).await;
    let fields: String = (0..3000).map(|number| format!(" f{number} v")).collect();
    expect(&mut client, &[(&format!("HSET users{fields}"), "3000"), ("HEXPIRE users 9000 FIELDS 1 f7", "1")])
        .await;
    let counter = tokio::spawn(async move {
        let mut count = 0;
        while run(&mut client, "EXISTS stop").await == "0" {
            for command in ["HINCRBY users count 1", "EVAL return(redis.call('hincrby','users','count',1)) 0"]
            {
                let reply = client.run(command).await.unwrap();
                if reply.error().is_none_or(|error| !error.contains("namespace")) {
                    count += 1;
                    assert_eq!(reply.int(), Some(count), "{command}: {reply}");
                }
            }
        }
        count
    });
    // The second run finds nothing to do.
    for _ in 0..2 {
        ask(&hosts, 1, "cluster namespaces add users --convert").unwrap();
    }
    let mut client = hosts.client(1).await;
    expect(
        &mut client,
        &[
            ("SET stop now", "OK"),
            ("DBSIZE", "1"),
            ("HLEN users", "3001"),
            ("HPERSIST users FIELDS 1 f7", "1"),
        ],
    )
    .await;
    assert_eq!(counter.await.unwrap().to_string(), run(&mut client, "HGET users count").await);
}
