//! Restores the moments and copies from before, during and after moves of slots.

use local_cluster::Role;
use miraft_tests::{
    cluster::TestCluster,
    miraft,
    resp::{Value, encode, run, send_all},
    wait,
};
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

// covers: D10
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
    // XINFO counts a producer's messages only for this many seconds, and the test may outlast the default.
    send_all(&mut source.connect().await, ["CONFIG SET stream-idmp-duration 86400".to_owned()]).await;
    moments::begin(&source).await;
    // The groups then store the databases under different numbers.
    for (cluster, swap) in [(&source, "SWAPDB 0 5"), (&target, "SWAPDB 5 2")] {
        send_all(&mut cluster.connect().await, [swap.to_owned()]).await;
    }
    send_all(
        &mut source.connect().await,
        ["FT.CREATE hashes SCHEMA meanwhile TAG", "FT.ALIASADD alias hashes"].map(str::to_owned),
    )
    .await;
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

    for (at, (moment, expected)) in expected.iter().enumerate() {
        moments::restore(&target, setup.archive(), moment).await;
        assert_same(&contents(&target).await, expected);
        let found = run(&mut target.connect().await, "FT.SEARCH alias @meanwhile:{1} LIMIT 0 0").await;
        assert_eq!(found, if at == 0 { "[0]" } else { "[50]" });
    }
    backup_alone(&format!("verify --read --archive {}", setup.archive())).await.ok();
}

#[tokio::test]
async fn a_stream_forgets_its_producers_by_their_age_and_not_by_a_restore() {
    let dir = tempdir().unwrap();
    let setup = Setup::directory(dir.path());
    let source = setup.start().await;
    let target = Setup::without_archive().start().await;
    moments::begin(&source).await;
    let mut client = source.connect().await;
    let add = |key| format!("XADD {key} IDMP producer message * f v");
    let info = "XINFO STREAM brief FULL COUNT 0";

    send_all(&mut client, ["CONFIG SET stream-idmp-duration 86400".to_owned()]).await;
    let lasting_id = run(&mut client, &add("lasting")).await;
    send_all(&mut client, ["CONFIG SET stream-idmp-duration 1".to_owned()]).await;
    // No time passes within a transaction.
    let transaction = ["MULTI", &add("brief"), info, "EXEC"].map(|command| encode(command.split(' ')));
    let replies = client.pipeline(&transaction).await.unwrap();
    let [brief_id, young] = replies[3].items() else { panic!("{replies:?}") };
    let moment = moments::next(&source).await;

    let has_changed = async || client.run(info).await.unwrap() != *young;
    wait::until_true("the source forgets the message", TIMEOUT, has_changed).await;
    let old = client.run(info).await.unwrap();
    let fields = young.items().chunks(2).zip(old.items().chunks(2));
    let changed = fields.filter(|(young, old)| young != old).flat_map(|(_, old)| old).map(Value::to_string);
    assert_eq!(Vec::from_iter(changed), ["pids-tracked", "0", "iids-tracked", "0"]);

    moments::restore(&target, setup.archive(), &moment).await;
    assert_same(&contents(&target).await, &contents(&source).await);
    let mut client = target.connect().await;
    assert_eq!(run(&mut client, &add("lasting")).await, lasting_id);
    assert_ne!(run(&mut client, &add("brief")).await, brief_id.text());
    assert_eq!(run(&mut client, "XLEN lasting").await, "1");
    assert_eq!(run(&mut client, "XLEN brief").await, "2");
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
