//! Tests storage nodes that join and leave a running cluster.

use std::collections::BTreeMap;

use local_cluster::{Listener, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, metrics, separate},
    hosts::text,
    keys::Keys,
    load::{Load, Plan},
    wait,
};
use test_kit::TIMEOUT;

const FOURTH: MemberId = MemberId::storage(4);
/// The number of successful writes that shows that the load is making progress.
const FLOWING: u64 = 300;

/// Waits until the replica counts of the running storage nodes satisfy `is_right`, and returns them.
async fn until_placed(
    cluster: &TestCluster,
    what: &str,
    is_right: impl Fn(&BTreeMap<MemberId, usize>) -> bool,
) {
    wait::until(what, TIMEOUT, async || {
        let mut replicas = BTreeMap::new();
        let running = cluster.members().iter().filter(|member| cluster.pid(member.id).is_some());
        for node in running.filter(|member| member.id.role == Role::Storage) {
            let address = node.address(Listener::Http).unwrap_or_default();
            replicas.insert(node.id, metrics::replicas(&address).await?.len());
        }
        anyhow::ensure!(is_right(&replicas), "{replicas:?}");
        anyhow::Ok(())
    })
    .await;
}

/// The replicas of a storage node that stays down move to the spare node, and the returning node becomes the
/// spare.
// covers: R5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spare_takes_the_place_of_a_node_that_stays_away() {
    let mut cluster =
        TestCluster::start_separate(|config| config.option(Role::Meta, "rebuild_after_s", 3)).await;
    let mut keys = Keys::default();
    keys.write(&cluster.plain()).await;
    assert_eq!(cluster.add_storage().unwrap(), FOURTH);
    wait::until("it has registered", TIMEOUT, async || {
        let stores = cluster.state().await?.stores.len();
        anyhow::ensure!(stores == 4, "{stores} stores");
        anyhow::Ok(())
    })
    .await;
    until_placed(&cluster, "it is a spare", |replicas| replicas.get(&FOURTH) == Some(&0)).await;

    let away = cluster.a_leader().await;
    cluster.kill(away).unwrap();
    keys.write(&cluster.plain()).await;
    cluster.wait_replicated(TIMEOUT).await;
    cluster.restart(away).unwrap();
    until_placed(&cluster, "they have changed places", |replicas| {
        replicas.len() == 4 && replicas[&away] == 0 && replicas[&FOURTH] == 1
    })
    .await;
    keys.assert_there(&cluster.plain()).await;
}

/// Four groups are rebalanced over four storage nodes, and then one node is drained and removed.
// covers: R5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_gets_its_share_and_another_is_removed_under_load() {
    let mut cluster =
        TestCluster::start_for_faults(|config| separate(config).option(Role::Meta, "groups", 4)).await;
    let load = Load::start(Plan::new(cluster.plain_addresses()));
    load.more_writes(FLOWING).await;
    cluster.add_storage().unwrap();
    until_placed(&cluster, "every node has its share", |replicas| {
        replicas.len() == 4 && replicas.values().all(|count| *count == 3)
    })
    .await;
    load.more_writes(FLOWING).await;

    let leaving = cluster.a_leader().await;
    cluster.miraft(&format!("cluster storage drain {leaving}")).unwrap();
    until_placed(&cluster, "it is empty", |replicas| replicas[&leaving] == 0).await;
    load.more_writes(FLOWING).await;
    cluster.miraft(&format!("cluster storage remove {leaving}")).unwrap();
    cluster.kill(leaving).unwrap();
    load.more_writes(FLOWING).await;
    let mut report = load.stop().await;
    assert_eq!(report.errors(), Vec::<&str>::new());
    assert_eq!(report.lost_replies(), 0);
    cluster.wait_replicated(TIMEOUT).await;
    report.read_back(&cluster.plain()).await.unwrap();
    report.assert_consistent(&cluster.plain()).await;

    // The removed node is refused with its old data directory, but joins as a new node with an empty one.
    cluster.restart(leaving).unwrap();
    wait::until_true("the log says that it was removed", TIMEOUT, async || {
        text(&cluster.log(leaving)).contains("was removed from the cluster")
    })
    .await;
    // The refused node may have exited already.
    if cluster.take_dead().is_empty() {
        cluster.kill(leaving).unwrap();
    }
    cluster.wipe(leaving).unwrap();
    cluster.restart(leaving).unwrap();
    until_placed(&cluster, "it has its share again", |replicas| {
        replicas.get(&leaving).is_some_and(|count| *count > 0)
    })
    .await;
}
