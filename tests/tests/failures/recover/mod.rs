//! Tests `miraft recover`, which restores a cluster from the surviving copies after the permanent loss of a
//! majority.

mod rebuilt;

use std::{ffi::OsStr, fs, path::PathBuf};

use local_cluster::{Config, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, separate},
    hosts::Hosts,
    joiner::Joiner,
    keys::Keys,
    miraft, wait,
};
use test_kit::TIMEOUT;

/// The copies that survive in a group of meta or storage nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Left {
    OneOfThree,
    OneOfTwo,
    /// Two copies of three survive, and the first lacks the most recent writes.
    OlderAndNewer,
}

const CASES: [Left; 3] = [Left::OneOfThree, Left::OneOfTwo, Left::OlderAndNewer];

/// Runs `miraft recover` on the directories, first read-only and then with `--write` to continue from the
/// best replica.
fn recover(directories: &[PathBuf]) {
    let arguments =
        || [OsStr::new("recover")].into_iter().chain(directories.iter().map(|dir| dir.as_os_str()));
    let shown = miraft(arguments()).unwrap();
    for directory in directories {
        assert!(shown.contains(&directory.display().to_string()), "{shown}");
    }
    assert_eq!(miraft(arguments()).unwrap(), shown, "it was only looked at");
    miraft(arguments().chain(["--write", "--yes"].map(OsStr::new))).unwrap();
}

fn kill(cluster: &mut TestCluster, ids: &[MemberId]) {
    for &id in ids {
        if cluster.pid(id).is_some() {
            cluster.kill(id).unwrap();
        }
    }
}

/// Wipes the data of all nodes except the survivors given by `left`, and returns the survivors' directories.
fn lose(cluster: &mut TestCluster, ids: &[MemberId], left: Left) -> Vec<PathBuf> {
    let is_left = |at: usize| at + 1 == ids.len() || at == 0 && left == Left::OlderAndNewer;
    let (kept, lost): (Vec<_>, Vec<_>) = ids.iter().enumerate().partition(|(at, _)| is_left(*at));
    lost.into_iter().for_each(|(_, &id)| cluster.wipe(id).unwrap());
    kept.into_iter().map(|(_, &id)| cluster.data_dir(id).unwrap()).collect()
}

// covers: R8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_recover_from_the_surviving_copy_and_grow_again() {
    for left in CASES {
        eprintln!("{left:?}");
        let nodes = if left == Left::OneOfTwo { 2 } else { 3 };
        let change = |config| {
            Config { nodes, ..config }.option(Role::Meta, "groups", 2).option(
                Role::Storage,
                "log_segment_bytes",
                4 << 20,
            )
        };
        let mut cluster = TestCluster::start_separate(change).await;
        let storage: Vec<MemberId> = (1..=nodes).map(MemberId::storage).collect();
        let (others, last) = (&storage[..storage.len() - 1], MemberId::storage(nodes));
        let mut keys = Keys::default();
        keys.write(&cluster.plain()).await;
        if nodes == 3 {
            // Kill the first node, so that later writes must reach the last node for a majority.
            kill(&mut cluster, &storage[..1]);
            keys.write(&cluster.plain()).await;
        }
        kill(&mut cluster, &storage);
        let directories = lose(&mut cluster, &storage, left);
        recover(&directories);

        cluster.restart(last).unwrap();
        keys.assert_there(&cluster.plain()).await;
        keys.write(&cluster.plain()).await;
        others.iter().for_each(|&id| cluster.restart(id).unwrap());
        cluster.wait_replicated(TIMEOUT).await;
        if nodes == 3 {
            // Kill the recovered node, so that only the new copies form the majority.
            kill(&mut cluster, &[last]);
            keys.assert_there(&cluster.plain()).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn meta_recovers_from_the_surviving_node_and_grows_again() {
    for left in CASES {
        eprintln!("{left:?}");
        let mut cluster =
            TestCluster::start_for_faults(|config| Config { proxies: 1, ..separate(config) }).await;
        let mut keys = Keys::default();
        keys.write(&cluster.plain()).await;
        let mut metas = vec![MemberId::meta(1), MemberId::meta(2), MemberId::meta(3)];
        if left == Left::OneOfTwo {
            wait::until("one is removed", TIMEOUT, async || cluster.miraft("cluster metaraft remove 1"))
                .await;
        }
        // Kill the first node, so that later changes must reach the last node for a majority.
        kill(&mut cluster, &metas[..1]);
        wait::until("a rule is added", TIMEOUT, async || cluster.miraft("cluster namespaces add users"))
            .await;
        if left == Left::OneOfTwo {
            metas.remove(0);
        }
        kill(&mut cluster, &metas);
        let directories = lose(&mut cluster, &metas, left);
        recover(&directories);

        let last = metas[metas.len() - 1];
        cluster.restart(last).unwrap();
        let rules =
            wait::until("meta serves", TIMEOUT, async || cluster.miraft("cluster namespaces list")).await;
        assert!(rules.contains("users"), "{rules}");
        let joiners = [4, 5].map(Joiner::start);
        for (id, joiner) in (4..).zip(&joiners) {
            for step in [format!("add-learner {id} {}", joiner.address), format!("promote {id}")] {
                let words = format!("cluster metaraft {step}");
                wait::until(&words, TIMEOUT, async || cluster.miraft(&words)).await;
            }
        }
        // Kill the recovered node, so that only the new nodes form the majority.
        kill(&mut cluster, &[last]);
        let others = joiners.each_ref().map(|joiner| joiner.address.as_str()).join(",");
        let list = ["cluster", "namespaces", "list", "--meta", &others];
        wait::until("meta serves without the one that was left", TIMEOUT, async || miraft(list)).await;
        keys.assert_there(&cluster.plain()).await;
    }
}

/// A cluster of three machines is recovered from the meta node and storage node of the only surviving
/// machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_again_from_one_machine() {
    let mut hosts = Hosts::new(3);
    let mut keys = Keys::default();
    hosts.form().await;
    keys.write(&hosts.plain(1)).await;
    // Stop the first host, so that later writes must reach the last host for a majority.
    hosts.stop(1).await;
    keys.write(&hosts.plain(3)).await;
    for lost in [1, 2] {
        hosts.kill(lost);
        fs::remove_dir_all(hosts.data_dir(lost)).unwrap();
    }
    hosts.kill(3);
    recover(&[hosts.data_dir(3)]);
    hosts.start(3);
    keys.assert_there(&hosts.plain(3)).await;
    // The second server gets its vote only together with the third.
    hosts.start(1);
    hosts.start(2);
    for host in [1, 2] {
        hosts.wait_for_vote(host).await;
    }
    keys.write(&hosts.plain(1)).await;
    keys.assert_there(&hosts.plain(2)).await;
}
