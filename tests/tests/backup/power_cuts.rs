//! Power cuts of a whole cluster and its archive, in the middle of copies, tails and restores.
//!
//! Each node and the archive has a file system of its own, which loses all that was not synced.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use local_cluster::{Config, Listener, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, metrics},
    disk::Disk,
    resp::{Connection, Value, send_all},
    wait,
};
use tokio::time::{Instant, sleep};

use crate::{
    moments::{self, filler, items},
    support::{
        Running, Setup, TIMEOUT, assert_same, assert_same_contents, backup, backup_alone, backup_json,
        contents,
    },
    writers::Writers,
};

/// The number of cuts for each of copy, tail and restore.
const CUTS: usize = 10;
const DISK_BYTES: u64 = 1 << 30;
const NODES: [MemberId; 4] =
    [MemberId::meta(1), MemberId::storage(1), MemberId::storage(2), MemberId::storage(3)];

/// The disks of `NODES`, and then that of the archive.
struct Disks(Vec<Disk>);

impl Disks {
    fn mount() -> Option<Self> {
        (0..=NODES.len()).map(|_| Disk::in_file(DISK_BYTES)).collect::<Option<_>>().map(Self)
    }

    fn archive(&self) -> &Path {
        &self.0[NODES.len()].place
    }

    /// Configures a cluster to live on these disks, and to come back quickly.
    fn carry(&self, setup: &Setup, config: Config) -> Config {
        NODES.into_iter().zip(&self.0).for_each(|(node, disk)| disk.give_to(node, &config));
        let mut config = setup.clone().nodes(3).separate().configure(config);
        for (key, ms) in [("heartbeat_ms", 50), ("election_min_ms", 200), ("election_max_ms", 350)] {
            config = config.option(Role::Storage, key, ms).option(Role::Meta, key, ms);
        }
        config.option(Role::Storage, "log_segment_bytes", 4 << 20).option(Role::Meta, "proxy_lease_ms", 500)
    }

    /// Stops all members at once, drops all that is not synced, and starts the members again.
    async fn cut_power(&self, cluster: &mut TestCluster) {
        let members: Vec<_> = cluster.members().iter().map(|member| member.id).collect();
        members.iter().for_each(|&id| cluster.pause(id).unwrap());
        members.iter().for_each(|&id| cluster.kill(id).unwrap());
        let mut has_lost = false;
        for disk in &self.0 {
            let probe = disk.place.join("not-synced");
            fs::write(&probe, "data").unwrap();
            disk.cut_power().await;
            has_lost |= fs::read(&probe).unwrap_or_default() != b"data";
            let _is_usually_gone = fs::remove_file(probe);
        }
        assert!(has_lost, "the cut loses nothing, so it proves nothing");
        members.iter().for_each(|&id| cluster.restart(id).unwrap());
    }
}

/// Returns all files below `folder`, including those that are being written.
fn files(folder: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}

/// Returns as soon as `count` new files have appeared below `folder`. The last one is then hardly synced.
async fn new_files(folder: &Path, count: usize) {
    let (known, deadline) = (files(folder), Instant::now() + TIMEOUT);
    while files(folder).difference(&known).count() < count {
        assert!(Instant::now() < deadline, "nothing is written to {}", folder.display());
        sleep(Duration::from_millis(1)).await;
    }
}

/// The ids of all copies and moments that a command has called complete or restorable.
#[derive(Default)]
struct Promised(BTreeSet<String>);

impl Promised {
    /// Panics unless the archive still has all that was promised, and nothing in it is damaged.
    async fn check(&mut self, archive: &str) {
        let list = backup_alone(&format!("list --moments --json --archive {archive}")).await.json();
        assert!(items(&list, "copies").iter().all(|copy| copy["complete"] == true), "{list}");
        let listed = items(&list, "moments").iter().map(|id| id.as_str().unwrap().to_owned()).collect();
        assert!(self.0.is_subset(&listed), "{list} lacks some of {:?}", self.0);
        self.0 = listed;
        backup_alone(&format!("verify --archive {archive}")).await.ok();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cuts_during_copies_and_tails_lose_nothing() {
    let Some(disks) = Disks::mount() else { return };
    let setup = Setup::directory(disks.archive()).groups(3).option(Role::Storage, "archive_rate", 1 << 20);
    let mut cluster = TestCluster::start_for_faults(|config| disks.carry(&setup, config)).await;
    let folder = disks.archive().join(cluster.state().await.unwrap().cluster_id);
    send_all(&mut cluster.connect().await, filler("key", 1000, 1000)).await;
    let (mut writers, mut promised) = (Writers::start(&cluster).await, Promised::default());
    moments::begin(&cluster).await;

    for cut in 0..CUTS {
        // A request outlives a cut, so this may only wait for the copy that has begun again.
        let now = Running::start(Some(&cluster), "now --json");
        match cut {
            0..7 => new_files(&folder.join("copy-data"), 1 + cut % 5).await,
            7 | 8 => new_files(&folder.join("copies"), 1).await,
            _ => {
                promised.0.insert(now.end().await.json()["moment"].as_str().unwrap().to_owned());
            }
        }
        disks.cut_power(&mut cluster).await;
        promised.check(setup.archive()).await;
        writers.go_on().await;
    }
    for cut in 0..CUTS {
        match cut % 3 {
            2 => new_files(&folder.join("moments"), 1).await,
            _ => new_files(&folder.join("tail-data"), 1 + cut % 2).await,
        }
        disks.cut_power(&mut cluster).await;
        promised.check(setup.archive()).await;
        writers.go_on().await;
    }

    writers.stop().await;
    writers.assert_instant(&cluster, writers.acknowledged(), writers.sent()).await;
    let last = moments::next(&cluster).await;
    let list = backup_json(&cluster, "list").await;
    assert_eq!(["ranges", "gaps"].map(|name| items(&list, name).len()), [1, 0], "{list}");
    backup(&cluster, "verify --read").await.ok();
    let target = Setup::without_archive().groups(2).start().await;
    moments::restore(&target, setup.archive(), &last).await;
    assert_same_contents(&target, &cluster).await;
}

/// Returns the sum of the applied indexes of all groups on the first storage node.
async fn applied(cluster: &TestCluster) -> u64 {
    let address = cluster.addresses(Role::Storage, Listener::Http).swap_remove(0);
    metrics::replicas(&address).await.unwrap().values().map(|replica| replica.applied_index).sum()
}

/// Waits until all groups answer. Returns the number of keys, or `None` if a group is loading.
async fn keys_unless_loading(cluster: &TestCluster) -> Option<usize> {
    wait::until("the cluster answers", TIMEOUT, async || {
        match Connection::open(&cluster.plain()).await?.run("KEYS *").await? {
            Value::Error(text) if text.starts_with("LOADING") && text.contains("restor") => Ok(None),
            Value::Array(keys) => Ok(Some(keys.len())),
            other => anyhow::bail!("{other}"),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cuts_during_a_restore_open_no_part_of_it() {
    // Each of two groups begins, loads from five groups, and finishes.
    const ENTRIES: u64 = 2 * 7;
    let Some(disks) = Disks::mount() else { return };
    let setup = Setup::directory(disks.archive()).groups(5);
    let source = setup.start().await;
    send_all(&mut source.connect().await, filler("key", 300, 1000)).await;
    let mut writers = Writers::start(&source).await;
    moments::begin(&source).await;
    writers.go_on().await;
    writers.stop().await;
    let moment = moments::next(&source).await;
    backup(&source, "policy --off").await.ok();
    let expected = contents(&source).await;

    let mut target =
        TestCluster::start_for_faults(|config| disks.carry(&Setup::without_archive().groups(2), config))
            .await;
    // The command loses power too, and leaves its scratch directory behind.
    let scratch = tempfile::tempdir().unwrap();
    let restore =
        format!("{} --scratch {}", moments::restoring(setup.archive(), &moment), scratch.path().display());
    let (mut cuts, mut attempts) = (0, 0);
    while cuts < CUTS {
        assert!(attempts < 10 * ENTRIES, "restores end before they can be cut");
        let goal = applied(&target).await + 1 + attempts * 5 % (ENTRIES - 1);
        attempts += 1;
        let mut running = Running::start(Some(&target), &restore);
        while applied(&target).await < goal && !running.has_ended() {
            sleep(Duration::from_millis(1)).await;
        }
        if running.has_ended() {
            running.end().await.ok();
        } else {
            drop(running);
        }
        disks.cut_power(&mut target).await;
        match keys_unless_loading(&target).await {
            None => cuts += 1,
            Some(0) => {}
            Some(_) => {
                assert_same(&contents(&target).await, &expected);
                send_all(&mut target.connect().await, ["FLUSHALL".to_owned()]).await;
            }
        }
    }
    eprintln!("{cuts} of {attempts} cuts came in the middle of a restore");
    backup(&target, &restore).await.ok();
    disks.cut_power(&mut target).await;
    assert_eq!(keys_unless_loading(&target).await, Some(expected.len()));
    assert_same(&contents(&target).await, &expected);
}
