//! The proof that all storage nodes see one archive, and the saves of clusters that have just got one, or have none.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use local_cluster::{Config, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, info_field},
    resp::run,
    wait,
};
use tempfile::TempDir;

use crate::{
    control::{findings, findings_of},
    faults::assert_now_fails,
    moments::{self, items},
    support::{Setup, TIMEOUT, backup, backup_json},
};

/// The disks of several machines, each with a path for the archive that leads to one of the disks.
struct Machines(TempDir);

impl Machines {
    /// Starts a cluster in which each storage node has its archive on its own disk.
    async fn start(setup: Setup, nodes: u32) -> (Self, TestCluster) {
        let machines = Self(tempfile::tempdir().unwrap());
        let variables = (1..=nodes).map(|node| {
            fs::create_dir(machines.disk(node)).unwrap();
            machines.mount(node, node);
            (
                MemberId::storage(node),
                "MIRAFT_STORAGE_ARCHIVE".into(),
                machines.path(node).display().to_string(),
            )
        });
        let configure = |config| {
            let mut config: Config = setup.nodes(nodes).configure(config);
            config.variables.extend(variables);
            config
        };
        let cluster = TestCluster::start_for_faults(configure).await;
        (machines, cluster)
    }

    fn disk(&self, node: u32) -> PathBuf {
        self.0.path().join(format!("disk-{node}"))
    }

    fn path(&self, node: u32) -> PathBuf {
        self.0.path().join(format!("archive-{node}"))
    }

    /// Makes the archive of `node` lead to the disk of the node `of`.
    fn mount(&self, node: u32, of: u32) {
        let _is_the_first = fs::remove_file(self.path(node));
        symlink(self.disk(of), self.path(node)).unwrap();
    }
}

/// Returns the numbers of the storage nodes, that of the leader first.
async fn leader_first(cluster: &TestCluster, nodes: u32) -> Vec<u32> {
    let (leader, mut numbers) = (cluster.a_leader().await, Vec::from_iter(1..=nodes));
    numbers.sort_by_key(|&node| MemberId::storage(node) != leader);
    numbers
}

// covers: R7
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_backup_is_complete_until_all_nodes_that_are_up_see_the_archive() {
    let (machines, mut cluster) = Machines::start(Setup::without_archive().separate(), 3).await;
    assert_now_fails(&cluster, "give all storage nodes the same `archive`").await;
    backup(&cluster, "policy --moment-every 1s").await.ok();
    let is_reported =
        async || findings(&cluster).contains("backups are not being recorded: on the storage nodes");
    wait::until_true("the doctor names the nodes", TIMEOUT, is_reported).await;
    let list = backup_json(&cluster, "list --moments").await;
    assert_eq!(["copies", "moments", "problems"].map(|name| items(&list, name).len()), [0, 0, 1], "{list}");

    let [first, second, third] = leader_first(&cluster, 3).await[..] else { unreachable!() };
    machines.mount(second, first);
    let odd = MemberId::storage(third);
    assert_now_fails(&cluster, &format!("on the storage node {odd}, the archive is not the one")).await;
    fs::remove_file(machines.path(third)).unwrap();
    let said = findings(&cluster);
    assert!(said.contains(&format!("on the storage node {odd}, the archive directory")), "{said}");

    cluster.kill(odd).unwrap();
    backup(&cluster, "now").await.ok();
    moments::next(&cluster).await;
    let said = findings_of(&cluster, "notice");
    assert!(
        said.contains("has proved that it sees the archive") && said.contains(&odd.to_string()),
        "{said}"
    );

    machines.mount(third, first);
    cluster.restart(odd).unwrap();
    let is_content = async || findings_of(&cluster, "ok").contains("no backup has failed");
    wait::until_true("the doctor is content", TIMEOUT, is_content).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_alone_only_backs_up_into_a_directory_that_another_has_seen() {
    let setup = Setup::without_archive().separate().option(Role::Meta, "replication", 1).option(
        Role::Meta,
        "expected_nodes",
        2,
    );
    let (machines, mut cluster) = Machines::start(setup, 2).await;
    let [leader, spare] = leader_first(&cluster, 2).await[..] else { unreachable!() };
    cluster.kill(MemberId::storage(spare)).unwrap();
    assert_now_fails(&cluster, "no second storage node has ever seen the archive").await;

    machines.mount(spare, leader);
    cluster.restart(MemberId::storage(spare)).unwrap();
    wait::until_true("a copy is made", TIMEOUT, async || backup(&cluster, "now").await.is_ok()).await;
    cluster.kill(MemberId::storage(spare)).unwrap();
    backup(&cluster, "now").await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_command_of_a_cluster_saves() {
    let archive = tempfile::tempdir().unwrap();
    let cluster = Setup::directory(&archive).start().await;
    let mut client = cluster.connect().await;
    assert_eq!(run(&mut client, "SAVE").await, "OK");
    assert_eq!(items(&backup_json(&cluster, "list").await, "copies").len(), 1);
    assert_eq!(info_field(&mut client, "INFO persistence", "miraft_backups").await.unwrap(), "on_request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_without_an_archive_does_not_go_unnoticed() {
    let cluster = Setup::without_archive().start().await;
    let mut client = cluster.connect().await;
    assert_eq!(run(&mut client, "BGSAVE").await, "Background saving started");
    assert_eq!(info_field(&mut client, "INFO persistence", "miraft_backups").await.unwrap(), "none");
    let log = || fs::read_to_string(cluster.log(MemberId::proxy(1))).unwrap();
    wait::until_true("the proxy warns", TIMEOUT, async || log().contains("BGSAVE make no backup")).await;
    assert!(findings_of(&cluster, "notice").contains("the cluster has no backups"));
    assert_eq!(findings(&cluster), "");
}
