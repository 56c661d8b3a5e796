//! Tests moves of slots between groups: `miraft cluster grow`, `split`, `merge`, `move` and `moves`.

mod grpc;
mod placement;
mod recovery;
mod spread;
mod twin;
mod uneven;
mod waiting;
mod writers;

use std::collections::BTreeSet;

use miraft_tests::{
    hosts::Hosts,
    miraft,
    resp::{Connection, encode, play, run},
    wait,
};
use serde_json::Value;
use test_kit::tool;
use topology::slot_of;

use self::writers::Writers;
use super::support::{TIMEOUT, ask, flat, until_healthy, until_logged, until_members};

/// Starts a server that copies `rate` bytes per second for a move, and removes emptied groups soon.
fn start(hosts: &mut Hosts, host: u8, rate: u64) {
    let mut server = hosts.server(host);
    server.env("MIRAFT_STORAGE_MOVE_RATE", rate.to_string()).env("MIRAFT_META_RETIRED_GROUP_S", "5");
    hosts.spawn(host, server);
}

async fn plain(hosts: &Hosts, host: u8) -> Connection {
    hosts.client(host).await;
    Connection::open(&hosts.plain(host)).await.unwrap()
}

/// Connects as a Sentinel client that asks `host`.
async fn sentinels_master(hosts: &Hosts, host: u8) -> Connection {
    let named = plain(hosts, host).await.run("SENTINEL get-master-addr-by-name mymaster").await.unwrap();
    Connection::open(&flat(&named).replace(' ', ":")).await.unwrap()
}

/// Runs `miraft cluster` with these words until it succeeds, which it need not during an election.
async fn cluster(hosts: &Hosts, host: u8, words: &str) -> Value {
    wait::until(words, TIMEOUT, async || ask(hosts, host, &format!("cluster {words}"))).await
}

/// Returns the groups that have slots.
async fn groups(hosts: &Hosts, host: u8) -> Vec<Value> {
    let report = cluster(hosts, host, "groups").await;
    report["groups"].as_array().unwrap().iter().filter(|group| group["slots"] != 0).cloned().collect()
}

async fn group_ids(hosts: &Hosts, host: u8) -> Vec<u64> {
    groups(hosts, host).await.iter().map(|group| group["id"].as_u64().unwrap()).collect()
}

/// Returns the last listed or ended move.
async fn last_move(hosts: &Hosts, host: u8) -> Value {
    cluster(hosts, host, "moves").await["moves"].as_array().unwrap().last().unwrap().clone()
}

async fn until_last_move(hosts: &Hosts, host: u8, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    wait::until(what, TIMEOUT, async || {
        Some(last_move(hosts, host).await).filter(&holds).ok_or_else(|| hosts.logs())
    })
    .await
}

async fn fill(client: &mut Connection, keys: usize) {
    for first in (0..keys).step_by(1000) {
        let set = |number| encode(["SET", &format!("key:{number}"), &format!("{number:0100}")]);
        let replies = client.pipeline(&(first..first + 1000).map(set).collect::<Vec<_>>()).await.unwrap();
        assert_eq!(replies.iter().find_map(|reply| reply.error()), None);
    }
}

/// Returns a key whose slot the first split moves, or one whose slot stays.
fn key(name: &str, moves: bool) -> String {
    (0..)
        .map(|n| format!("{name}{n}"))
        .find(|key| (slot_of(key.as_bytes()).number() >= 8192) == moves)
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_grow_to_six_under_writes_and_shrink_again() {
    let (keys, count) = test_kit::by_tier((30_000, 4), (5_000_000, 50));
    let mut hosts = Hosts::new(3);
    (1..=3).for_each(|host| start(&mut hosts, host, 0));
    let mut client = plain(&hosts, 1).await;
    fill(&mut client, keys).await;
    for host in 4..=6 {
        start(&mut hosts, host, 0);
        until_logged(&hosts, host, "ready: redis-cli").await;
    }
    // A server's proxy can serve before its storage node has reported to meta.
    wait::until_true("meta hears all six", TIMEOUT, async || {
        cluster(&hosts, 1, "nodes").await["storage"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["disk_total_bytes"].as_u64() > Some(0))
            .count()
            == 6
    })
    .await;
    let writers = Writers::start(&[hosts.plain(1), hosts.plain(2)], count);
    let plan = cluster(&hosts, 1, "grow --dry-run").await;
    assert!(plan["is_first_split"] == true && plan["new_groups"].as_array().unwrap().len() == 1, "{plan}");
    assert_eq!(plan["outlook"]["loses"][0]["who"], "cluster-clients");
    assert_eq!(group_ids(&hosts, 1).await.len(), 1);

    ask(&hosts, 1, "cluster grow --groups 6 --yes").unwrap();
    let grown = groups(&hosts, 1).await;
    assert!(
        grown.len() == 6
            && grown.iter().all(|group| (2730..=2731).contains(&group["slots"].as_u64().unwrap()))
    );
    for host in 1..=6 {
        let name = format!("{}:7400", hosts.address(host));
        let is_here =
            |group: &&Value| group["replicas"].as_array().unwrap().iter().any(|it| it["store"] == name);
        assert_eq!(grown.iter().filter(is_here).count(), 3, "{grown:#?}");
    }
    let leaders =
        async || groups(&hosts, 1).await.iter().map(|it| it["leader"].to_string()).collect::<BTreeSet<_>>();
    wait::until_true("each host leads a group", TIMEOUT, async || leaders().await.len() == 6).await;
    let mut master = sentinels_master(&hosts, 6).await;
    assert!(flat(&master.run("ROLE").await.unwrap()).starts_with("master "));
    let some: Vec<_> = (0..100).map(|number| format!("key:{number}")).collect();
    assert_eq!(run(&mut master, &format!("EXISTS {}", some.join(" "))).await, "100");
    assert_eq!(cluster(&hosts, 1, "grow --yes").await["moves"], Value::Array(Vec::new()));

    let ids = group_ids(&hosts, 1).await;
    for id in &ids[1..] {
        cluster(&hosts, 1, &format!("merge {} {id} --yes --no-wait", ids[0])).await;
    }
    cluster(&hosts, 1, "moves --wait").await;
    assert_eq!(group_ids(&hosts, 1).await, ids[..1]);
    for host in 4..=6 {
        ask(&hosts, 1, &format!("cluster retire {} --yes", hosts.address(host))).unwrap();
        assert_eq!(hosts.ended(host).await, Some(2));
    }
    let written = writers.finish(&mut client).await;
    assert_eq!(run(&mut client, "DBSIZE").await, (keys + written).to_string());
    assert_eq!(run(&mut client, "GET key:4711").await, format!("{:0100}", 4711));
    let replicas = |host| std::fs::read_dir(hosts.data_dir(host).join("storage/groups")).unwrap().count();
    wait::until_true("the emptied groups are deleted", TIMEOUT, async || {
        (1..=3).map(replicas).sum::<usize>() == 3
    })
    .await;
    until_healthy(&hosts, 1).await;
}

// covers: R9
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moves_outlive_the_death_of_any_server() {
    let rounds = test_kit::by_tier(4, 20);
    let (mut hosts, rate) = (Hosts::new(3), 500_000);
    (1..=3).for_each(|host| start(&mut hosts, host, rate));
    until_members(&hosts, &[1, 2, 3], &[]).await;
    start(&mut hosts, 4, rate);
    let mut client = plain(&hosts, 4).await;
    fill(&mut client, 10_000).await;
    let writers = Writers::start(&[hosts.plain(4)], 4);
    for round in 0..rounds {
        let wish = match group_ids(&hosts, 4).await[..] {
            [one] => format!("split {one}"),
            [one, other, ..] => format!("merge {one} {other}"),
            [] => unreachable!(),
        };
        cluster(&hosts, 4, &format!("{wish} --yes --no-wait")).await;
        until_last_move(&hosts, 4, "it copies", |it| it["copied_bytes"] != 0 || it["phase"] == "done").await;
        let victim = round % 3 + 1;
        hosts.kill(victim);
        until_last_move(&hosts, 4, "it is done", |it| it["phase"] == "done").await;
        start(&mut hosts, victim, rate);
        until_healthy(&hosts, 4).await;
    }
    let written = writers.finish(&mut client).await;
    assert_eq!(run(&mut client, "DBSIZE").await, (10_000 + written).to_string());
}

#[tokio::test]
async fn a_move_is_throttled_repeatable_and_can_be_cancelled() {
    let mut hosts = Hosts::new(1);
    start(&mut hosts, 1, 10_000);
    let mut client = plain(&hosts, 1).await;
    fill(&mut client, 20_000).await;
    let (id, meta) = (group_ids(&hosts, 1).await[0], hosts.meta(1));
    let unconfirmed = miraft(["cluster", "split", &id.to_string(), "--meta", &meta]).unwrap_err();
    assert!(
        unconfirmed.contains("`across-groups` is strict") && unconfirmed.contains("add --yes"),
        "{unconfirmed}"
    );

    let listed = cluster(&hosts, 1, &format!("split {id} --yes --no-wait")).await;
    assert_eq!(
        cluster(&hosts, 1, &format!("split {id} --no-wait")).await["moves"][0]["id"],
        listed["moves"][0]["id"]
    );
    let copying =
        until_last_move(&hosts, 1, "it copies", |it| it["copied_bytes"].as_u64() > Some(5000)).await;
    assert!(copying["total_bytes"].as_u64() > Some(1_000_000), "{copying}");
    assert!(copying["bytes_per_second"].as_u64() < Some(20_000), "{copying}");
    assert!(miraft(["cluster", "moves", "--meta", &meta]).unwrap().contains(" left"));
    let (moving, staying) = (key("a", true), key("a", false));
    play(&mut client, &format!("SET {moving} 1 => OK\nCOPY {moving} {staying} => 1\nDBSIZE => 20002")).await;
    for (words, refusal) in [
        (format!("move 16000 {id} --yes --repair"), "slots are moving"),
        ("namespaces add some".to_owned(), "slots are moving"),
        (format!("move 0 {}", id + 100), "there is no group"),
        (format!("merge {id} {id}"), "cannot move slots to itself"),
        ("moves cancel 999".to_owned(), "there is no move 999"),
    ] {
        let said = ask(&hosts, 1, &format!("cluster {words}")).unwrap_err();
        assert!(said.contains(refusal), "{words}: {said}");
    }

    assert_eq!(cluster(&hosts, 1, "moves cancel --yes").await["moves"][0]["phase"], "cancelled");
    assert_eq!(group_ids(&hosts, 1).await, [id]);
    play(&mut client, &format!("RENAME {moving} {staying} => OK\nDBSIZE => 20001")).await;
}

#[tokio::test]
async fn waiting_clients_scripts_and_expiry_follow_their_slots() {
    let mut hosts = Hosts::new(1);
    start(&mut hosts, 1, 0);
    let mut client = plain(&hosts, 1).await;
    fill(&mut client, 2000).await;
    let [queue, channel, cached, watched, counter, brief] =
        ["queue", "channel", "cached", "watched", "counter", "brief"].map(|name| key(name, true));
    let (mut blocked, mut subscriber) = (plain(&hosts, 1).await, plain(&hosts, 1).await);
    let (mut caching, mut watching) = (plain(&hosts, 1).await, plain(&hosts, 1).await);
    blocked.write(&encode(["BLPOP", &queue, "0"])).await.unwrap();
    subscriber.run(&format!("SUBSCRIBE {channel}")).await.unwrap();
    subscriber.run("PSUBSCRIBE __keyevent*expired").await.unwrap();
    for command in ["HELLO 3", "CLIENT TRACKING ON", &format!("GET {cached}")] {
        caching.run(command).await.unwrap();
    }
    play(&mut watching, &format!("WATCH {watched} => OK")).await;
    play(&mut client, &format!("CONFIG SET notify-keyspace-events Ex => OK\nSET {brief} 1 EX 1000 => OK"))
        .await;
    let digest = run(&mut client, "SCRIPT LOAD return(redis.call('incr',KEYS[1]))").await;
    let library = "#!lua name=lib\nredis.register_function('incr', function(keys) return redis.call('incr', keys[1]) end)";
    client.call(["FUNCTION", "LOAD", library]).await.unwrap();
    let first_page = client.run("SCAN 0 COUNT 700").await.unwrap();

    let id = group_ids(&hosts, 1).await[0];
    cluster(&hosts, 1, &format!("split {id} --yes")).await;
    play(&mut client, &format!("RPUSH {queue} job => 1\nPUBLISH {channel} news => 1\nSET {watched} 1 => OK"))
        .await;
    assert_eq!(flat(&blocked.read().await.unwrap()), format!("{queue} job"));
    assert_eq!(flat(&subscriber.read().await.unwrap()), format!("message {channel} news"));
    play(&mut client, &format!("PUBLISH {} news => 0", key("channel", false))).await;
    assert!(caching.read().await.unwrap().to_string().contains("invalidate"));
    play(&mut watching, &format!("MULTI => OK\nSET {watched} 2 => QUEUED")).await;
    assert!(watching.run("EXEC").await.unwrap().items().is_empty());
    play(&mut client, &format!("EVALSHA {digest} 1 {counter} => 1\nFCALL incr 1 {counter} => 2")).await;
    play(
        &mut client,
        &format!("EVAL return(redis.call('incr','{counter}')) 0 => 3\nPEXPIRE {brief} 50 XX => 1"),
    )
    .await;
    assert!(flat(&subscriber.read().await.unwrap()).ends_with(&format!("expired {brief}")));

    let (mut page, mut found) = (first_page, BTreeSet::new());
    loop {
        found.extend(
            page.items()[1].items().iter().map(|key| key.text()).filter(|key| key.starts_with("key:")),
        );
        match page.items()[0].text().as_str() {
            "0" => break,
            cursor => page = client.run(&format!("SCAN {cursor} COUNT 700")).await.unwrap(),
        }
    }
    assert_eq!(found.len(), 2000);
    play(&mut client, "FLUSHALL => OK\nDBSIZE => 0").await;
}

#[tokio::test]
async fn namespaces_exports_and_eviction_stay_right_during_a_move() {
    let mut hosts = Hosts::new(1);
    start(&mut hosts, 1, 150_000);
    let mut client = plain(&hosts, 1).await;
    cluster(&hosts, 1, "namespaces add users").await;
    client
        .call(["HSET", "users"].map(str::to_owned).into_iter().chain((0..4000).map(|n| (n / 2).to_string())))
        .await
        .unwrap();
    fill(&mut client, 10_000).await;
    let id = group_ids(&hosts, 1).await[0];
    cluster(&hosts, 1, &format!("split {id} --yes --force --no-wait")).await;
    until_last_move(&hosts, 1, "it copies", |it| it["copied_bytes"].as_u64() > Some(100_000)).await;

    let file = hosts.dir().join("export.rdb");
    let mut export = tool("redis-cli");
    assert!(export.args(["-h", &hosts.address(1), "--rdb"]).arg(&file).output().unwrap().status.success());
    let checked = tool("redis-check-rdb").arg(&file).output().unwrap();
    assert!(String::from_utf8_lossy(&checked.stdout).contains("10001 keys read"), "{checked:?}");
    play(&mut client, "HLEN users => 2000\nHSET users a 1 b 2 => 2\nHLEN users => 2002").await;
    assert_eq!(last_move(&hosts, 1).await["phase"], "copying");

    // Only keys with an expiry are evicted, so all others must arrive.
    play(&mut client, "CONFIG SET maxmemory-policy volatile-lru maxmemory 6mb => OK").await;
    let cached = |number: u32| encode(["SET", &format!("cached:{number}"), &"x".repeat(1000), "EX", "1000"]);
    for first in (0..20_000).step_by(500) {
        let replies = client.pipeline(&(first..first + 500).map(cached).collect::<Vec<_>>()).await.unwrap();
        assert_eq!(replies.iter().find_map(|reply| reply.error()), None);
    }
    assert_eq!(cluster(&hosts, 1, "moves --wait").await["moves"][0]["phase"], "done");
    assert_eq!(client.run("KEYS key:*").await.unwrap().items().len(), 10_000);
    assert!((1000..6000).contains(&client.run("KEYS cached:*").await.unwrap().items().len()));
    assert_eq!(client.run("HGETALL users").await.unwrap().items().len(), 2 * 2002);
}
