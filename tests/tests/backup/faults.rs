//! Backups of clusters whose leaders die, and whose archive is away or full.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use local_cluster::{Listener, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, info_field, metrics},
    disk::Disk,
    relay::Link,
    resp::{run, send_all},
    wait,
};
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::{
    moments::{self, filler, items, list_until},
    s3::{BUCKET, S3},
    support::{SECRET_ACCESS_KEY, Setup, TIMEOUT, assert_same_contents, backup, backup_alone, backup_json},
    writers::Writers,
};

const SLOW_DOWN: &str = "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 36\r\n\r\n\
                         <Error><Code>SlowDown</Code></Error>";

/// An archive directory that can vanish with all its contents, and return.
struct Removable {
    dir: TempDir,
    place: PathBuf,
}

impl Removable {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("contents")).unwrap();
        let archive = Self { place: dir.path().join("archive"), dir };
        archive.put_back();
        archive
    }

    fn take_away(&self) {
        fs::remove_file(&self.place).unwrap();
    }

    fn put_back(&self) {
        symlink(self.dir.path().join("contents"), &self.place).unwrap();
    }
}

/// Returns a metric of the first storage node.
pub async fn metric(cluster: &TestCluster, name: &str) -> u64 {
    let address = cluster.addresses(Role::Storage, Listener::Http).swap_remove(0);
    metrics::sum(&address, name).await.unwrap()
}

/// Waits until the first storage node has failed to archive `count` more times.
async fn more_failures(cluster: &TestCluster, count: u64) {
    let failures = async || metric(cluster, "miraft_backup_failures_total").await;
    let goal = failures().await + count;
    wait::until_true("archiving fails", TIMEOUT, async || failures().await >= goal).await;
}

/// Panics unless `miraft backup now` fails with one line that contains `cause`.
pub async fn assert_now_fails(cluster: &TestCluster, cause: &str) {
    let ran = backup(cluster, "now").await;
    let said = ran.stderr.trim_end();
    assert!(!ran.is_ok() && said.contains(cause) && !said.contains('\n'), "{ran:?}");
    assert!(!format!("{ran:?}").contains(SECRET_ACCESS_KEY));
}

/// Sends BGSAVE, waits for its end, and returns its status in INFO.
async fn background_save(cluster: &TestCluster) -> String {
    let mut client = cluster.connect().await;
    assert_eq!(run(&mut client, "BGSAVE").await, "Background saving started");
    let mut field = async |name| info_field(&mut client, "INFO persistence", name).await.unwrap();
    wait::until_true("the save ends", TIMEOUT, async || field("rdb_bgsave_in_progress").await == "0").await;
    field("rdb_last_bgsave_status").await
}

/// Panics unless the archive has `copies` copies, and its moments form one chain.
async fn assert_unbroken(cluster: &TestCluster, copies: usize) {
    let list = backup_json(cluster, "list").await;
    assert_eq!(["copies", "ranges", "gaps"].map(|name| items(&list, name).len()), [copies, 1, 0], "{list}");
}

/// Panics unless the archive is sound, and a moment after this call restores to the cluster's contents.
pub async fn assert_restorable(cluster: &TestCluster, setup: &Setup) {
    let moment = moments::next(cluster).await;
    backup(cluster, "verify --read").await.ok();
    let target = Setup::without_archive().start().await;
    moments::restore(&target, setup.archive(), &moment).await;
    assert_same_contents(&target, cluster).await;
}

// covers: R7
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_moment_is_an_instant_and_the_chain_survives_failovers() {
    let archive = tempfile::tempdir().unwrap();
    let setup = Setup::directory(&archive).nodes(3).groups(3).separate();
    let mut cluster = setup.start().await;
    let mut writers = Writers::start(&cluster).await;
    moments::begin(&cluster).await;
    let mut bounds = Vec::new();
    // The first group's leader is also the coordinator.
    for group in [0, 2, 0] {
        let earliest = writers.acknowledged();
        let leader = wait::until("all groups have leaders", TIMEOUT, async || {
            let mut leaders = cluster.leaders().await?;
            anyhow::ensure!(leaders.len() == 3, "{leaders:?}");
            leaders.sort_by_key(|(group, _)| *group);
            Ok(leaders[group].1)
        })
        .await;
        cluster.kill(leader).unwrap();
        bounds.push((moments::next(&cluster).await, earliest, writers.sent()));
        cluster.restart(leader).unwrap();
        cluster.wait_ready(|_| ()).await.unwrap();
    }
    writers.stop().await;
    assert_unbroken(&cluster, 1).await;

    let target = Setup::without_archive().groups(2).start().await;
    let list = backup_json(&cluster, "list --moments").await;
    for moment in items(&list, "moments").iter().map(|id| id.as_str().unwrap()) {
        let known = bounds.iter().find(|(id, ..)| id == moment);
        let (earliest, latest) = known.map_or((Default::default(), writers.sent()), |b| (b.1, b.2));
        moments::restore(&target, setup.archive(), moment).await;
        writers.assert_instant(&target, earliest, latest).await;
    }
}

// covers: R7
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_in_s3_catches_up_after_a_cut_and_after_503() {
    let s3 = S3::start().await;
    let setup = Setup::s3(&s3.relay.address(), BUCKET).groups(2).option(Role::Storage, "archive_retry_ms", 0);
    let cluster = setup.start().await;
    send_all(&mut cluster.connect().await, filler("key", 100, 1000)).await;
    let mut writers = Writers::start(&cluster).await;
    moments::begin(&cluster).await;
    for (link, cause) in [(Link::Cut, "cannot be used"), (Link::Answering(SLOW_DOWN), "(SlowDown)")] {
        s3.relay.set(link);
        assert_now_fails(&cluster, cause).await;
        writers.go_on().await;
    }
    s3.relay.set(Link::Up);
    writers.stop().await;
    writers.assert_no_write_failed();
    assert_restorable(&cluster, &setup).await;
    assert_unbroken(&cluster, 1).await;

    backup(&cluster, "now --name by-hand").await.ok();
    let listed = backup_alone(&format!("list --archive {}", setup.archive())).await.ok();
    assert!(listed.contains("by-hand") && !listed.contains(SECRET_ACCESS_KEY), "{listed}");
    let logs: String =
        cluster.members().iter().map(|m| fs::read_to_string(cluster.log(m.id)).unwrap()).collect();
    assert!(logs.contains("SlowDown") && !logs.contains(SECRET_ACCESS_KEY), "{logs}");

    let elsewhere = Setup::s3(&s3.relay.address(), "absent");
    let said = backup_alone(&format!("list --archive {}", elsewhere.archive())).await.failed();
    assert!(said.contains("no such bucket") && !said.contains(SECRET_ACCESS_KEY), "{said}");
    let other = elsewhere.start().await;
    moments::wait_for_archive(&other).await;
    assert_now_fails(&other, "no such bucket").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_archive_fails_backups_but_no_write() {
    let Some(disk) = Disk::in_memory(512 << 10) else { return };
    let setup = Setup::directory(&disk.place);
    let cluster = setup.start().await;
    let mut writers = Writers::start(&cluster).await;
    moments::begin(&cluster).await;
    send_all(&mut cluster.connect().await, filler("key", 150, 10_000)).await;
    assert_now_fails(&cluster, "is full; free some space").await;
    assert_eq!(background_save(&cluster).await, "err");
    writers.go_on().await;
    writers.stop().await;
    writers.assert_no_write_failed();

    disk.resize(64 << 20);
    assert_restorable(&cluster, &setup).await;
    assert_unbroken(&cluster, 1).await;
    assert_eq!(background_save(&cluster).await, "ok");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_long_absence_of_the_archive_leaves_a_gap_and_a_copy_closes_it() {
    // A node keeps eight times this much log.
    const CHECKPOINT_BYTES: usize = 256 << 10;
    const VALUE_BYTES: usize = 16 << 10;
    let archive = Removable::new();
    let setup = Setup::directory(&archive.place)
        .option(Role::Storage, "checkpoint_log_bytes", CHECKPOINT_BYTES)
        .option(Role::Storage, "log_segment_bytes", CHECKPOINT_BYTES)
        .option(Role::Storage, "log_keep_entries", 1);
    let cluster = setup.start().await;
    let mut client = cluster.connect().await;
    let mut write_checkpoints = async |count: usize| {
        for command in filler(&count.to_string(), count * CHECKPOINT_BYTES / VALUE_BYTES, VALUE_BYTES) {
            send_all(&mut client, [command]).await;
        }
    };
    let log_is_below = async |checkpoints: usize| {
        let limit = (checkpoints * CHECKPOINT_BYTES) as u64;
        let holds = async || metric(&cluster, "miraft_storage_group_log_bytes").await < limit;
        wait::until_true("the log is purged", TIMEOUT, holds).await;
    };
    moments::begin(&cluster).await;

    archive.take_away();
    write_checkpoints(3).await;
    // Moments are tried as often as checkpoints, so a checkpoint is made meanwhile.
    more_failures(&cluster, 3).await;
    assert_now_fails(&cluster, "does not exist; create or mount it").await;
    assert_eq!(background_save(&cluster).await, "err");
    archive.put_back();
    log_is_below(2).await;
    let before_gap = moments::next(&cluster).await;
    assert_unbroken(&cluster, 1).await;

    archive.take_away();
    write_checkpoints(12).await;
    log_is_below(11).await;
    archive.put_back();
    list_until(&cluster, "a new copy", async |list: &Json| items(list, "copies").len() == 2).await;
    assert_restorable(&cluster, &setup).await;
    let list = backup_json(&cluster, "list").await;
    let [gap] = items(&list, "gaps") else { panic!("{list}") };
    assert!(gap["after"].as_str().unwrap() >= before_gap.as_str(), "{list}");
    assert_eq!(gap["before"], list["copies"][1]["id"]);
    let log = fs::read_to_string(cluster.log(MemberId::storage(1))).unwrap();
    assert!(log.contains("the archive has a gap"), "{log}");
}
