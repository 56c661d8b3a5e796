//! Restores the moments and copies from before, during and after moves of slots.

use local_cluster::Role;
use miraft_tests::{cluster::TestCluster, miraft, resp::send_all, wait};
use serde_json::Value as Json;
use tempfile::tempdir;

use crate::{
    moments::{self, filler, items},
    support::{Setup, TIMEOUT, assert_same, backup, backup_alone, backup_json, contents},
};

fn cluster_command(cluster: &TestCluster, words: &str) -> Json {
    let meta = cluster.meta_addresses().join(",");
    let words = format!("cluster {words} --json --meta {meta}");
    serde_json::from_str(&miraft(words.split(' ')).unwrap()).unwrap()
}

/// Changes keys in all slots, and returns a later moment with the cluster's contents.
async fn change(cluster: &TestCluster, name: &str) -> (String, Vec<String>) {
    let writes = (0..50).flat_map(|n| {
        [
            format!("DEL first:{n}{}", name.len()),
            format!("HSET hash:{n} {name} 1"),
            format!("ARINSERT array:{n} {name}"),
            format!("BF.ADD filter:{n} {name}"),
            format!("XADD stream:{n} IDMP producer {} * f v", name.len()),
        ]
    });
    send_all(&mut cluster.connect().await, writes.chain(filler(name, 50, 32))).await;
    (moments::next(cluster).await, contents(cluster).await)
}

#[tokio::test]
async fn every_phase_of_a_move_can_be_restored() {
    let dir = tempdir().unwrap();
    let setup = Setup::directory(dir.path()).groups(1).option(Role::Storage, "move_rate", 20_000);
    let (source, target) = (setup.start().await, Setup::without_archive().groups(3).start().await);
    send_all(
        &mut source.connect().await,
        ["SELECT 5".to_owned()].into_iter().chain(filler("first", 2000, 256)),
    )
    .await;
    moments::begin(&source).await;
    // The groups then store the databases under different numbers.
    for (cluster, swap) in [(&source, "SWAPDB 0 5"), (&target, "SWAPDB 5 2")] {
        send_all(&mut cluster.connect().await, [swap.to_owned()]).await;
    }
    let mut expected = vec![change(&source, "before").await];

    let group = *source.state().await.unwrap().groups.keys().next().unwrap();
    let listed = cluster_command(&source, &format!("split {group} --yes --force --no-wait"));
    let first_move = || cluster_command(&source, "moves")["moves"][0].clone();
    wait::until_true("it copies", TIMEOUT, async || first_move()["copied_bytes"] != 0).await;
    expected.push(change(&source, "meanwhile").await);
    assert_eq!(first_move()["phase"], "copying");
    assert_eq!(items(&backup_json(&source, "list").await, "copies").len(), 1, "the chain of moments goes on");
    backup(&source, "now").await.ok();
    expected.push(change(&source, "after-a-copy").await);
    cluster_command(&source, "moves --wait");
    expected.push(change(&source, "after").await);

    cluster_command(&source, &format!("merge {group} {} --yes --no-wait", listed["moves"][0]["target"]));
    expected.push(change(&source, "merging").await);
    cluster_command(&source, "moves --wait");
    expected.push(change(&source, "when-it-is-merged").await);

    for (moment, expected) in &expected {
        moments::restore(&target, setup.archive(), moment).await;
        assert_same(&contents(&target).await, expected);
    }
    backup_alone(&format!("verify --read --archive {}", setup.archive())).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_moment_has_all_or_nothing_of_a_command_over_groups() {
    let dir = tempdir().unwrap();
    let setup = Setup::directory(dir.path()).groups(3).option(Role::Meta, "gather", false);
    let (source, target) = (setup.start().await, Setup::without_archive().groups(1).start().await);
    moments::begin(&source).await;
    let transfer = async |(from, to): (&str, &str)| {
        let mut client = source.connect().await;
        loop {
            let commands =
                ["MULTI".to_owned(), format!("DECR {from}"), format!("INCR {to}"), "EXEC".to_owned()];
            send_all(&mut client, commands).await;
        }
    };
    let transfers =
        futures::future::join_all([("a", "b"), ("b", "c"), ("c", "a"), ("f", "a"), ("g", "d")].map(transfer));
    let count = test_kit::by_tier(6, 60);
    let list = tokio::select! {
        _ = transfers => unreachable!(),
        list = moments::list_until(&source, "enough moments", async |list| items(list, "moments").len() >= count) => list,
    };
    for moment in items(&list, "moments") {
        moments::restore(&target, setup.archive(), moment.as_str().unwrap()).await;
        let accounts = target.connect().await.run("MGET a b c d f g").await.unwrap();
        let sum: i64 = accounts.items().iter().map(|it| it.text().parse().unwrap_or(0)).sum();
        assert_eq!(sum, 0, "{accounts} at {moment}");
    }
    assert_eq!(target.connect().await.run("DBSIZE").await.unwrap().int(), Some(6));
}
