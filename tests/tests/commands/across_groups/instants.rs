//! Tests that KEYS, DBSIZE, a whole namespace, a search and an aggregation see all groups at one instant.

use std::cell::Cell;

use futures::future::join_all;
use local_cluster::Role;
use miraft_tests::{
    cluster::{TestCluster, one_server, three_groups},
    instant,
    resp::{Connection, Value, encode, play, run, send_all},
    rng::Rng,
    wait,
};
use test_kit::{TIMEOUT, by_tier};

use super::{pipe, start};

const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

/// Lets three clients repeat their commands, until `read` has been called often enough with a fourth.
async fn read_beside(
    cluster: &TestCluster,
    commands: impl Fn(&str, &str) -> Vec<String>,
    read: impl AsyncFn(&mut Connection),
) {
    let is_over = Cell::new(false);
    let write = async |at: usize| {
        let mut client = cluster.connect().await;
        while !is_over.get() {
            send_all(&mut client, commands(TAGS[at], TAGS[(at + 1) % 3])).await;
        }
    };
    let reads = async {
        let mut client = cluster.connect().await;
        for _ in 0..by_tier(40, 1000) {
            read(&mut client).await;
        }
        is_over.set(true);
    };
    tokio::join!(join_all((0..3).map(write)), reads);
}

fn sum<'a>(numbers: impl Iterator<Item = &'a Value>) -> i64 {
    numbers.map(|number| number.text().trim_start_matches('#').parse::<i64>().unwrap()).sum()
}

// covers: D12
#[tokio::test]
async fn short_and_long_reads_keep_the_rules_of_all_writers() {
    // With the least work, each read and each transaction is a job.
    for short_work in [1, 100_000] {
        let cluster = TestCluster::start_with(|config| {
            let config = three_groups(one_server(config)).option(Role::Proxy, "deadline_ms", 60_000);
            config.option(Role::Storage, "short_work", short_work)
        })
        .await;
        let client = async |number: u64| {
            let (mut connection, mut keys) = (cluster.connect().await, instant::Client::default());
            let mut rng = Rng::new(number, "instants");
            while keys.checks < by_tier(40, 2000) {
                let replies = connection.pipeline(&keys.next(&mut rng)).await.unwrap();
                assert_eq!(replies.iter().find_map(Value::first_error), None);
                keys.check(&replies).unwrap();
            }
        };
        join_all((0..6).map(client)).await;
    }
}

// covers: D12
#[tokio::test]
async fn a_key_that_changes_its_group_is_counted_once() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    for tag in TAGS {
        // The changes to this key are too large to travel with a read.
        client.call(["SET", &format!("{tag}large:{tag}"), &"x".repeat(400_000)]).await.unwrap();
        play(&mut client, &format!("SET {tag}small:{tag} 1 => OK")).await;
    }
    for key in ["small", "large"] {
        let there_and_back = |from: &str, to: &str| {
            [(from, to), (to, from)]
                .map(|(old, new)| format!("RENAME {old}{key}:{from} {new}{key}:{from}"))
                .into()
        };
        read_beside(&cluster, there_and_back, async |client| {
            play(client, "DBSIZE => 6").await;
            assert_eq!(client.run("KEYS *").await.unwrap().items().len(), 6);
        })
        .await;
    }
}

// covers: D12
#[tokio::test]
async fn a_whole_namespace_has_no_part_of_a_transfer() {
    let cluster = start().await;
    cluster.miraft("cluster namespaces add users").unwrap();
    let transfers = |from: &str, to: &str| {
        let transfer = |n| {
            let [from, to] = [from, to].map(|name| name.trim_matches(['{', '}']));
            [
                "MULTI".to_owned(),
                format!("HINCRBY users {from}{n} -1"),
                format!("HINCRBY users {to}{n} 1"),
                "EXEC".to_owned(),
            ]
        };
        (0..4).flat_map(transfer).collect()
    };
    read_beside(&cluster, transfers, async |client| {
        let all = client.run("HGETALL users").await.unwrap();
        assert_eq!(sum(all.items().iter().skip(1).step_by(2)), 0, "{all}");
    })
    .await;
}

// covers: D12
#[tokio::test]
async fn a_search_sees_the_commands_of_a_bundled_pipeline_in_their_order() {
    let cluster = start().await;
    play(&mut cluster.connect().await, "FT.CREATE all SCHEMA n NUMERIC => OK").await;
    let steps = |from: &str, to: &str| {
        let step = [format!("HINCRBY {from}up n 1"), format!("HINCRBY {to}down n -1")];
        std::iter::repeat_n(step, 8).flatten().collect()
    };
    read_beside(&cluster, steps, async |client| {
        let found = client.run("FT.SEARCH all * NOCONTENT WITHSORTKEYS SORTBY n").await.unwrap();
        assert!((0..=3).contains(&sum(found.items().iter().skip(2).step_by(2))), "{found}");
    })
    .await;
}

#[tokio::test]
async fn a_read_of_all_groups_keeps_its_place_in_a_pipeline() {
    let cluster = start().await;
    let mut client = cluster.connect().await;
    let round = [
        "SET a 1",
        "DBSIZE",
        "SET b 1",
        "KEYS b",
        "DBSIZE",
        "DEL a b",
        "RANDOMKEY",
        "SET c 1",
        "RANDOMKEY",
        "DEL c",
    ];
    let replies = pipe(&mut client, &round.repeat(10)).await;
    assert_eq!(replies, ["OK", "1", "OK", "[b]", "2", "2", "nil", "OK", "c", "1"].repeat(10));
}

#[tokio::test]
async fn a_client_that_caches_a_whole_namespace_learns_of_a_change() {
    let cluster = start().await;
    cluster.miraft("cluster namespaces add users").unwrap();
    let (mut writer, mut caching) = (cluster.connect().await, cluster.connect().await);
    play(&mut writer, "HSET users ann 1 bob 2 => 2").await;
    caching.pipeline(&["HELLO 3", "CLIENT TRACKING ON"].map(|line| encode(line.split(' ')))).await.unwrap();
    // In a new cluster, the whole cache may be invalidated at first.
    let mut fields = 2;
    wait::until_true("the namespace is invalidated", TIMEOUT, async || {
        caching.write(&encode(["HLEN", "users"])).await.unwrap();
        let mut reply = caching.read().await.unwrap();
        while reply.to_string().starts_with("[invalidate ") {
            reply = caching.read().await.unwrap();
        }
        assert_eq!(reply.int(), Some(fields), "{reply}");
        fields += 1;
        assert_eq!(run(&mut writer, &format!("HSET users guest{fields} 3")).await, "1");
        caching.read().await.unwrap().to_string() == "[invalidate [users]]"
    })
    .await;
}
