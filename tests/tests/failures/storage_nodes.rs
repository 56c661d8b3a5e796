//! Tests storage nodes that restart with a different data directory.

use local_cluster::MemberId;
use miraft_tests::{
    cluster::{TestCluster, separate},
    copy_directory,
    resp::{encode, play},
    wait,
};
use proto::v1::{GetHealthRequest, Heartbeat, RegisterStorageRequest, heartbeat::Node};
use test_kit::TIMEOUT;
use tokio_stream::StreamExt as _;
use topology::StoreId;

async fn write(cluster: &TestCluster, keys: usize) {
    let sets: Vec<_> = (0..keys).map(|number| encode(["INCR", &number.to_string()])).collect();
    for reply in cluster.connect().await.pipeline(&sets).await.unwrap() {
        assert!(reply.int().is_some(), "{reply}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_directory_is_brought_up_to_date() {
    let mut cluster = TestCluster::start_for_faults(separate).await;
    write(&cluster, 100).await;
    let leader = cluster.a_leader().await;
    let follower = (1..=3).map(MemberId::storage).find(|id| *id != leader).unwrap();
    let dir = cluster.data_dir(follower).unwrap();
    let older = dir.with_extension("older");
    cluster.terminate(follower).await.unwrap();
    copy_directory(&dir, &older);
    cluster.restart(follower).unwrap();
    cluster.wait_replicated(TIMEOUT).await;
    for _ in 0..10 {
        write(&cluster, 100).await;
    }
    cluster.wait_replicated(TIMEOUT).await;
    cluster.kill(follower).unwrap();
    cluster.wipe(follower).unwrap();
    std::fs::rename(&older, &dir).unwrap();
    cluster.restart(follower).unwrap();
    cluster.wait_replicated(TIMEOUT).await;
}

/// The copy is too recent to be recognised, so it elects a leader together with a node that has missed the writes.
// covers: R8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_a_snapshot_has_forgotten_are_kept_and_reported() {
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let [copied, witness, absent] = [1, 2, 3].map(MemberId::storage);
    write(&cluster, 10).await;
    cluster.wait_replicated(TIMEOUT).await;
    let dir = cluster.data_dir(copied).unwrap();
    let snapshot = dir.with_extension("snapshot");
    cluster.pause(copied).unwrap();
    copy_directory(&dir, &snapshot);
    cluster.resume(copied).unwrap();
    cluster.terminate(absent).await.unwrap();
    let served = async |cluster: &TestCluster| {
        let is_served =
            async || cluster.connect().await.run("MSETNX x 1").await.is_ok_and(|it| it.int().is_some());
        wait::until_true("the group serves", TIMEOUT, is_served).await;
    };
    served(&cluster).await;
    play(&mut cluster.connect().await, "SET lost 1 => OK").await;
    // A follower learns of a commit with later entries.
    for _ in 0..5 {
        write(&cluster, 10).await;
    }
    for id in [copied, witness] {
        cluster.kill(id).unwrap();
    }
    cluster.wipe(copied).unwrap();
    std::fs::rename(&snapshot, &dir).unwrap();
    for id in [copied, absent] {
        cluster.restart(id).unwrap();
    }
    served(&cluster).await;
    play(&mut cluster.connect().await, "EXISTS lost => 0").await;

    for _ in 0..2 {
        cluster.restart(witness).unwrap();
        wait::until("the doctor reports the loss", TIMEOUT, async || {
            let (Ok(said) | Err(said)) = cluster.miraft("doctor");
            anyhow::ensure!(
                said.contains("lost acknowledged writes, which only storage-2 still has"),
                "{said}"
            );
            anyhow::Ok(())
        })
        .await;
        write(&cluster, 10).await;
        cluster.terminate(witness).await.unwrap();
    }
    assert_eq!(cluster.state().await.unwrap().integrity.repairs, []);

    let dir = cluster.data_dir(witness).unwrap();
    let kept = dir.with_extension("kept");
    std::fs::rename(&dir, &kept).unwrap();
    cluster.restart(witness).unwrap();
    cluster.wait_replicated(TIMEOUT).await;

    for id in [copied, witness, absent] {
        cluster.kill(id).unwrap();
    }
    cluster.wipe(witness).unwrap();
    std::fs::rename(&kept, &dir).unwrap();
    for id in cluster.processes() {
        let _is_dead_already = cluster.kill(id);
    }
    let meta = cluster.data_dir(MemberId::meta(1)).unwrap();
    let [dir, meta] = [&dir, &meta].map(|path| path.to_str().unwrap());
    miraft_tests::miraft(["recover", dir, meta, "--write", "--yes"]).unwrap();
    for id in [MemberId::meta(1), witness, MemberId::proxy(1)] {
        cluster.restart(id).unwrap();
    }
    let listens = async || tokio::net::TcpStream::connect(cluster.plain()).await.is_ok();
    wait::until_true("the proxy listens", TIMEOUT, listens).await;
    served(&cluster).await;
    play(&mut cluster.connect().await, "GET lost => 1").await;
}

/// A lost storage node is rebuilt even if its first replacement dies before becoming a voter.
// covers: R5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_lost_while_it_is_rebuilt_is_rebuilt() {
    const STAND_IN: u64 = 4711;
    let mut cluster = TestCluster::start_for_faults(separate).await;
    write(&cluster, 100).await;
    let lost = MemberId::storage(3);
    cluster.kill(lost).unwrap();
    cluster.wipe(lost).unwrap();

    let client = cluster.meta_client();
    let request = RegisterStorageRequest {
        store_id: STAND_IN,
        name: lost.to_string(),
        rpc_addr: "127.0.0.1:1".to_owned(),
        format: topology::FORMAT,
        ..RegisterStorageRequest::default()
    };
    client.register_storage(request).await.unwrap();
    let heartbeat = Heartbeat { node: Some(Node::StoreId(STAND_IN)), ..Heartbeat::default() };
    let (alive, mut updates) = client.watch(heartbeat);
    let listening = tokio::spawn(async move { while updates.next().await.is_some() {} });
    wait::until("it is to have all groups", TIMEOUT, || async {
        let state = cluster.state().await?;
        let has_it = |group: &topology::Group| group.replicas.iter().any(|r| r.store == StoreId(STAND_IN));
        anyhow::ensure!(state.groups.values().all(has_it), "{:?}", state.groups);
        anyhow::Ok(())
    })
    .await;
    drop(alive);
    listening.await.unwrap();

    cluster.restart(lost).unwrap();
    cluster.wait_replicated(TIMEOUT).await;
    wait::until("nothing is left of the one in between", TIMEOUT, || async {
        let asked = client.admin(async |mut admin| admin.get_health(GetHealthRequest {}).await);
        let stores = asked.await?.stores;
        let learners: Vec<_> = stores.iter().flat_map(|s| &s.replicas).flat_map(|r| &r.learners).collect();
        anyhow::ensure!(learners.is_empty(), "{learners:?}");
        anyhow::Ok(())
    })
    .await;
}
