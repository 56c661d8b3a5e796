//! Tests commands that delete or pass long elements, or make large values, on servers in 512 MiB.

use std::time::{Duration, SystemTime};

use miraft_tests::{
    clock::Clock,
    hosts::Hosts,
    memory_limit::MemoryLimit,
    resp::{Connection, encode, play, run, send_all},
    wait,
};

use super::TIMEOUT;

async fn server_in_512_megabytes() -> Option<(Hosts, MemoryLimit, Connection)> {
    let Some(limit) = MemoryLimit::new(512 << 20) else {
        test_kit::skip("cannot create a control group");
        return None;
    };
    let mut hosts = Hosts::new(1);
    let deadline_ms = TIMEOUT.as_millis().to_string();
    hosts.spawn(1, limit.around(hosts.server(1).env("MIRAFT_PROXY_DEADLINE_MS", deadline_ms)));
    let client = hosts.client(1).await;
    Some((hosts, limit, client))
}

/// Runs `command` `count` times. In it, `#` stands for the number of the run, and `@` for so many kilobytes that begin with it.
async fn add(client: &mut Connection, command: &str, count: usize, kilobytes: usize) {
    for number in 0..count {
        let command = command.replace('#', &number.to_string());
        let long = format!("{number:09} ").repeat(100 * kilobytes);
        let words = command.split(' ').map(|word| if word == "@" { &long } else { word });
        assert_eq!(client.call(words).await.unwrap().to_string(), "1", "{command}");
    }
}

#[tokio::test]
async fn few_long_members_are_deleted_in_512_megabytes() {
    let Some((_hosts, _limit, mut client)) = server_in_512_megabytes().await else { return };
    for (command, deletion) in [("SADD k @", "DEL k => 1"), ("HSET k @ 1", "SET k new => OK")] {
        add(&mut client, command, 30, 3000).await;
        play(&mut client, deletion).await;
    }
    play(&mut client, "GET k => new\nDBSIZE => 1").await;
}

#[tokio::test]
async fn many_small_sets_expire_at_once_or_are_deleted_in_512_megabytes() {
    const SETS: usize = 2000;
    let Some((_hosts, _limit, mut client)) = server_in_512_megabytes().await else { return };
    let members = Vec::from_iter((0..30).map(|number| format!("{number:2000}")));
    let keys = Vec::from_iter((0..2 * SETS).map(|number| number.to_string()));
    for some in keys.chunks(20) {
        let add = |key| encode(["SADD", key].into_iter().chain(members.iter().map(String::as_str)));
        let replies =
            client.pipeline(&Vec::from_iter(some.iter().map(String::as_str).map(add))).await.unwrap();
        assert!(replies.iter().all(|reply| reply.to_string() == "30"), "{replies:?}");
    }
    let (deleted, expiring) = keys.split_at(SETS);
    assert_eq!(run(&mut client, &format!("DEL {}", deleted.join(" "))).await, SETS.to_string());
    let when = (SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(2)).as_millis().to_string();
    let expire = |key: &String| encode(["PEXPIREAT", key, &when]);
    client.pipeline(&Vec::from_iter(expiring.iter().map(expire))).await.unwrap();
    wait::until_true("all have expired", TIMEOUT, async || run(&mut client, "DBSIZE").await == "0").await;
}

#[tokio::test]
async fn random_elements_and_scans_pass_long_elements_in_512_megabytes() {
    let Some((_hosts, _limit, mut client)) = server_in_512_megabytes().await else { return };
    add(&mut client, "SADD set @", 80, 1000).await;
    assert_eq!(client.run("SPOP set").await.unwrap().bytes().map(<[u8]>::len), Some(1_000_000));
    add(&mut client, "HSET hash # @", 6, 20_000).await;
    for (command, expected) in
        [("SRANDMEMBER set -2", 2), ("HRANDFIELD hash 5", 5), ("HRANDFIELD hash -9", 9)]
    {
        assert_eq!(client.run(command).await.unwrap().items().len(), expected, "{command}");
    }
    for (command, expected) in
        [("HSCAN hash # NOVALUES", 6), ("HSCAN hash #", 12), ("SSCAN set # COUNT 99", 79)]
    {
        let (mut cursor, mut found) = (String::new(), 0);
        while cursor != "0" {
            let page = client.run(&command.replace('#', &format!("0{cursor}"))).await.unwrap();
            let [next, items] = page.items() else { panic!("{command}: {page}") };
            (cursor, found) = (next.to_string(), found + items.items().len());
        }
        assert_eq!(found, expected, "{command}");
    }
}

#[tokio::test]
async fn short_members_join_long_ones_of_a_sorted_set_in_512_megabytes() {
    let Some((_hosts, _limit, mut client)) = server_in_512_megabytes().await else { return };
    add(&mut client, "ZADD sorted # @", 12, 6000).await;
    let short = String::from_iter((0..12).map(|number| format!(" {number}.5 m{number}")));
    play(&mut client, &format!("ZADD sorted{short} => 12\nZRANK sorted m7 => 15")).await;
}

#[tokio::test]
#[ignore = "runs alone for most of a minute"]
async fn three_servers_in_512_megabytes_scan_and_expire_long_keys_of_many_groups() {
    const KEYS: usize = 48;
    let Some(limits) = (0..3).map(|_| MemoryLimit::new(512 << 20)).collect::<Option<Vec<_>>>() else {
        return test_kit::skip("cannot create a control group");
    };
    let mut hosts = Hosts::new(3);
    let clock = Clock::new(hosts.dir(), "clock");
    for (host, limit) in (1..).zip(&limits) {
        let mut server = hosts.server(host);
        server.env("MIRAFT_PROXY_DEADLINE_MS", TIMEOUT.as_millis().to_string());
        hosts.spawn(host, limit.around(server.env("MIRAFT_META_GROUPS", "24").envs(clock.variables())));
    }
    let mut client = hosts.client(1).await;
    add(&mut client, "SADD @ member", KEYS, 6000).await;
    let (mut cursor, mut found) = (String::new(), 0);
    while cursor != "0" {
        let page = client.run(&format!("SCAN 0{cursor} COUNT 99")).await.unwrap();
        let [next, keys] = page.items() else { panic!("{page}") };
        (cursor, found) = (next.to_string(), found + keys.items().len());
    }
    assert_eq!(found, KEYS);

    add(&mut client, "EXPIRE @ 600", KEYS, 6000).await;
    clock.set_ahead(600);
    wait::until_true("all have expired", TIMEOUT, async || run(&mut client, "DBSIZE").await == "0").await;
    for host in 1..=3 {
        play(&mut hosts.client(host).await, "DBSIZE => 0").await;
    }
}

/// Sends a command that may take minutes to make the key `result`, and returns its reply. Meanwhile another client must get its answers.
async fn run_beside_writes(client: &mut Connection, other: &mut Connection, command: &str) -> String {
    client.write(&encode(command.split(' '))).await.unwrap();

    wait::until_true("the result exists", Duration::from_mins(10), async || {
        play(other, "SET other 1 => OK").await;
        run(other, "EXISTS result").await == "1"
    })
    .await;
    client.read().await.unwrap().to_string()
}

#[tokio::test]
#[ignore = "writes ten million members"]
async fn two_sets_of_five_million_members_are_united_in_512_megabytes() {
    let Some((hosts, _limit, mut client)) = server_in_512_megabytes().await else { return };
    for first in (0..5_000_000).step_by(5000) {
        let members = |factor| {
            Vec::from_iter((first..first + 5000).map(|at| format!("user:{}", factor * at))).join(" ")
        };
        send_all(&mut client, [format!("SADD all {}", members(1)), format!("SADD even {}", members(2))])
            .await;
    }
    let mut other = hosts.client(1).await;
    assert_eq!(run_beside_writes(&mut client, &mut other, "SUNIONSTORE result all even").await, "7500000");
    play(&mut client, "SMISMEMBER result user:4999999 user:5000001 user:9999998 => [1 0 1]").await;
}

#[tokio::test]
#[ignore = "writes four gigabytes"]
async fn a_hash_of_two_gigabytes_is_copied_in_512_megabytes() {
    let Some((hosts, _limit, mut client)) = server_in_512_megabytes().await else { return };
    let value = |at: usize| format!("{at:09}-").repeat(100);
    for first in (0..2_000_000).step_by(1000) {
        let fields = Vec::from_iter((first..first + 1000).map(|at| format!("{at} {}", value(at))));
        send_all(&mut client, [format!("HSET hash {}", fields.join(" "))]).await;
    }
    let mut other = hosts.client(1).await;
    assert_eq!(run_beside_writes(&mut client, &mut other, "COPY hash result").await, "1");
    play(&mut client, "DEL hash => 1\nHLEN result => 2000000").await;
    for at in (0..2_000_000).step_by(9973) {
        assert_eq!(run(&mut client, &format!("HGET result {at}")).await, value(at));
    }
}
