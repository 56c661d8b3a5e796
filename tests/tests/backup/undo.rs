//! Finds where keys vanished, and brings them back into the running cluster.

use local_cluster::{Listener, Role};
use miraft_tests::{
    cluster::{TestCluster, metrics},
    resp::{play, run, send_all},
    wait,
};

use crate::{
    moments::{self, items, list_until},
    support::{Setup, TIMEOUT, assert_same, backup, backup_json, contents},
};

/// Sets a policy whose next moment is an hour away, and waits for the first copy.
async fn begin_slowly(cluster: &TestCluster) {
    moments::wait_for_archive(cluster).await;
    backup(cluster, "policy --moment-every 1h").await.ok();
    let is_made = async || cluster.state().await.is_ok_and(|state| state.backups.completed > 0);
    wait::until_true("the first copy", TIMEOUT, is_made).await;
}

fn lines(script: &str) -> impl Iterator<Item = String> {
    script.split(", ").map(str::to_owned)
}

// covers: R10
#[tokio::test]
async fn every_key_of_a_flush_comes_back() {
    let archive = tempfile::tempdir().unwrap();
    let cluster = Setup::directory(&archive).groups(2).start().await;
    begin_slowly(&cluster).await;
    let mut client = cluster.connect().await;
    send_all(&mut client, lines("SWAPDB 0 3, SWAPDB 3 9")).await;
    send_all(&mut client, (0..300).map(|at| format!("SET user:{at} {at}"))).await;
    send_all(&mut client, (0..2000).map(|at| format!("HSET cart {at} item"))).await;
    let others = "RPUSH jobs a b, ZADD ranks 1 a, XADD log 1-1 f v, XGROUP CREATE log g 0, ARSET array 7 x, \
                  SET lease x EX 9999, SELECT 3, SET user:1 elsewhere, SELECT 0";
    send_all(&mut client, lines(others)).await;
    let before = contents(&cluster).await;
    send_all(&mut client, lines("FLUSHALL, SET user:7 newer")).await;

    let list = backup(&cluster, "list").await.ok();
    assert!(list.contains("KEYS VANISHED AFTER") && list.contains(" flush "), "{list}");
    let loss = backup_json(&cluster, "list").await["losses"][0].clone();
    assert_eq!(loss["keys_before"], before.len());
    let restore = format!("restore --at {}", loss["moment"].as_str().unwrap());

    for (words, said) in [
        (format!("{restore} --keys nothing* --yes"), "no key matches"),
        (format!("{restore} --keys cart --db 3 --yes"), "no key matches"),
        (format!("{restore} --keys user:*"), "--yes"),
        ("restore --keys * --at 2001-01-01T00:00:00Z --yes".to_owned(), "2001-01-01"),
        ("restore --keys * --at 2999-01-01T00:00:00Z --yes".to_owned(), "in the future"),
        (restore.clone(), "--keys"),
    ] {
        let refusal = backup(&cluster, &words).await.failed();
        assert!(refusal.contains(said), "{words}: {refusal}");
    }
    let preview = backup(&cluster, &format!("{restore} --keys user:? --dry-run")).await;
    assert!(
        preview.is_ok() && preview.stderr.contains("10 are missing") && preview.stderr.contains("1 exist"),
        "{preview:?}"
    );
    assert_eq!(contents(&cluster).await.len(), 1);

    assert_eq!(backup_json(&cluster, &format!("{restore} --keys user:? --db 0 --yes")).await["restored"], 9);
    play(&mut client, "GET user:1 => 1\nGET user:7 => newer\nDBSIZE => 10").await;
    assert_eq!(backup_json(&cluster, "restore --at before-loss --keys * --yes").await["kept"], 10);
    play(&mut client, "GET user:7 => newer").await;
    backup(&cluster, &format!("{restore} --keys user:7 --replace --yes")).await.ok();
    assert_same(&contents(&cluster).await, &before);
}

// covers: R10
#[tokio::test]
async fn a_flush_does_not_wait_for_the_archive() {
    let place = tempfile::tempdir().unwrap();
    let (archive, away) = (place.path().join("archive"), place.path().join("away"));
    std::fs::create_dir(&archive).unwrap();
    let cluster = Setup::directory(&archive).start().await;
    moments::begin(&cluster).await;
    std::fs::rename(&archive, &away).unwrap();
    let mut client = cluster.connect().await;
    send_all(
        &mut client,
        lines("SWAPDB 2 4, SELECT 2, SET last written, MULTI, FLUSHDB, SET later written, EXEC"),
    )
    .await;
    let node = cluster.addresses(Role::Storage, Listener::Http).remove(0);
    wait::until_true("several moments have failed", TIMEOUT, async || {
        metrics::sum(&node, "miraft_backup_failures_total").await.is_ok_and(|failures| failures > 4)
    })
    .await;
    std::fs::rename(&away, &archive).unwrap();

    list_until(&cluster, "the flush is listed", async |list| !items(list, "losses").is_empty()).await;
    assert_eq!(backup_json(&cluster, "restore --at before-loss --keys * --yes").await["restored"], 1);
    play(&mut client, "MGET last later => [written written]").await;
    backup(&cluster, "verify --read").await.ok();
}

#[tokio::test]
async fn many_deletions_are_listed_and_expired_keys_stay_away() {
    let archive = tempfile::tempdir().unwrap();
    let cluster = Setup::directory(&archive).start().await;
    moments::begin(&cluster).await;
    let mut client = cluster.connect().await;
    send_all(&mut client, (0..500).map(|at| format!("SET user:{at} {at}"))).await;
    moments::next(&cluster).await;
    assert!(backup(&cluster, "restore --at before-loss --keys * --yes").await.failed().contains("no flush"));
    let doomed: Vec<_> = (0..400).map(|at| format!("user:{at}")).collect();
    send_all(&mut client, [format!("DEL {}", doomed.join(" "))]).await;
    let list =
        list_until(&cluster, "the loss is listed", async |list| !items(list, "losses").is_empty()).await;
    let loss = &list["losses"][0];
    assert_eq!(
        (&loss["keys_before"], &loss["keys_after"], &loss["flushed"]),
        (&500.into(), &100.into(), &false.into())
    );

    send_all(&mut client, lines("SET lock held PX 1500, FLUSHALL, SET timer runs PX 1500")).await;
    wait::until_true("the lock has expired", TIMEOUT, async || run(&mut client, "EXISTS timer").await == "0")
        .await;
    let report = backup_json(&cluster, "restore --at before-loss --keys * --yes").await;
    assert_eq!(report["restored"], 100, "{report}");
    play(&mut client, "EXISTS lock => 0").await;
}

#[tokio::test]
async fn the_second_of_two_deletions_is_undone_alone() {
    let archive = tempfile::tempdir().unwrap();
    let cluster = Setup::directory(&archive).start().await;
    moments::begin(&cluster).await;
    let mut client = cluster.connect().await;
    send_all(&mut client, (0..200).map(|at| format!("MSET trial:{at} old user:{at} old"))).await;
    for (prefix, value) in [("trial", "old"), ("user", "new")] {
        send_all(&mut client, [format!("SET user:0 {value}")]).await;
        moments::next(&cluster).await;
        let doomed: Vec<_> = (0..200).map(|at| format!("{prefix}:{at}")).collect();
        send_all(&mut client, [format!("DEL {}", doomed.join(" "))]).await;
        moments::next(&cluster).await;
    }
    assert_eq!(items(&backup_json(&cluster, "list").await, "losses").len(), 2);
    backup(&cluster, "restore --at before-loss --keys * --yes").await.ok();
    play(&mut client, "GET user:0 => new\nEXISTS trial:0 => 0\nDBSIZE => 200").await;
}

#[tokio::test]
async fn undo_passes_over_a_flush_of_nothing_and_brings_a_busy_queue_back_beside_its_successor() {
    let archive = tempfile::tempdir().unwrap();
    let cluster = Setup::directory(&archive).groups(2).start().await;
    begin_slowly(&cluster).await;
    let mut client = cluster.connect().await;
    let script = "SET user 1, RPUSH jobs a b, FLUSHALL, RPUSH jobs c, SELECT 5, FLUSHDB, MULTI, FLUSHDB, EXEC, SELECT 0";
    send_all(&mut client, lines(script)).await;
    let said = backup(&cluster, "restore --at before-loss --keys * --yes").await.ok();
    assert!(
        said.contains("restored 1 key") && said.contains("--prefix") && said.contains("    jobs\n"),
        "{said}"
    );
    backup(&cluster, "restore --at before-loss --keys jobs --prefix old: --yes").await.ok();
    play(&mut client, "GET user => 1\nLRANGE jobs 0 -1 => [c]\nLRANGE old:jobs 0 -1 => [a b]").await;

    send_all(&mut client, lines("FLUSHALL, SET few 1, FLUSHALL")).await;
    let preview = backup(&cluster, "restore --at before-loss --keys * --dry-run").await;
    assert!(preview.stderr.contains("keys also vanished"), "{preview:?}");
}

#[tokio::test]
async fn a_cluster_with_backups_takes_those_of_another_only_on_request() {
    let archive = tempfile::tempdir().unwrap();
    let setup = Setup::directory(&archive);
    let (own, other) = tokio::join!(setup.start(), setup.start());
    for (cluster, write) in [(&other, "SET owner other"), (&own, "SET owner own")] {
        send_all(&mut cluster.connect().await, lines(write)).await;
        moments::wait_for_archive(cluster).await;
        backup(cluster, "now").await.ok();
    }
    let (mut client, id) = (own.connect().await, own.state().await.unwrap().cluster_id);
    play(&mut client, "FLUSHALL => OK").await;
    let refusal = backup(&own, "restore").await.failed();
    assert!(refusal.contains(&format!("this cluster, {id}")) && refusal.contains("--from"), "{refusal}");
    backup(&own, &format!("restore --from {id}")).await.ok();
    play(&mut client, "GET owner => own").await;
}

#[tokio::test]
async fn the_keys_of_a_flush_bring_their_indexes_back() {
    let archive = tempfile::tempdir().unwrap();
    let cluster = Setup::directory(&archive).groups(2).start().await;
    begin_slowly(&cluster).await;
    let mut client = cluster.connect().await;
    send_all(&mut client, (0..300).map(|at| format!("HSET doc:{at} n {at}"))).await;
    let others = "FT.CREATE docs PREFIX 1 doc: SCHEMA n NUMERIC, FT.CREATE users PREFIX 1 user: SCHEMA n NUMERIC, \
                  HSET user:1 n 1, VADD doc:set VALUES 1 1 a, FLUSHALL";
    send_all(&mut client, lines(others)).await;
    let loss = backup_json(&cluster, "list").await["losses"][0].clone();
    let restore = format!("restore --at {} --keys doc:* --yes", loss["moment"].as_str().unwrap());
    assert_eq!(backup_json(&cluster, &restore).await["indexes"], 1);
    play(&mut client, "FT._LIST => [docs]\nFT.SEARCH docs * LIMIT 0 0 => [300]\nVCARD doc:set => 1").await;
}
