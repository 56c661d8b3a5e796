//! Tests real meta nodes over loopback, with fake storage nodes and proxies.

mod addresses;
mod formation;
mod formats;
mod health;
mod membership;
mod recovery;
mod registration;
mod support;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use proto::{
    OwnCluster,
    v1::{GetStateRequest, Heartbeat, MembersRequest, heartbeat},
};
use support::{FakeProxy, FakeStore, Metas, ProxyView, eventually, has_id, is_settled, registration};
use test_kit::TIMEOUT;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use topology::{Change, ClusterState, Command, FORMAT, Proxy, ProxyId, Slot, SlotSet, StoreId};

fn default_options(_: &mut meta::Options) {}

/// Shortens proxy leases so that a test can wait for them to expire.
fn short_leases(options: &mut meta::Options) {
    options.proxy_lease_ms = 1_000;
}

/// Returns a command that moves slot 0 to a live proxy other than its current master and `except`.
fn move_slot(state: &ClusterState, except: Option<&ProxyId>) -> Command {
    let slots = SlotSet::from_slots(Slot::new(0));
    let may = |(id, proxy): &(&ProxyId, &Proxy)| !proxy.slots.intersects(&slots) && Some(*id) != except;
    let (to, _) = state.live_proxies().find(may).expect("another proxy");
    Command::Cluster { at: to.clone(), changes: vec![Change::MoveSlots { slots, node: to.to_string() }] }
}

/// Tests that a cluster forms without a create command, and that the proxies share the slots of one group.
// covers: T2
#[tokio::test]
async fn a_cluster_bootstraps_itself() {
    let metas = Metas::start(3, default_options);
    let (_stores, proxies) = metas.populate(3, 3).await;
    let state = metas.state().await;
    assert_eq!(state.groups.len(), 1);
    assert!(!state.cluster_id.is_empty());
    for group in state.groups.values() {
        assert_eq!(group.replicas.iter().map(|r| r.store).collect::<BTreeSet<_>>().len(), 3);
    }
    let mut shares: Vec<usize> = state.proxies.values().map(|proxy| proxy.slots.len()).collect();
    shares.sort_unstable();
    assert_eq!(shares, [5461, 5461, 5462]);
    until("every proxy may answer", || proxies.iter().all(|p| p.view(ProxyView::may_answer))).await;
    let members = metas.admin(2).members(MembersRequest {}).await.unwrap().into_inner();
    assert_eq!(members.members.iter().filter(|m| m.voter).count(), 3);
}

#[tokio::test]
async fn one_node_is_a_cluster_too() {
    let mut metas = Metas::start(1, default_options);
    let (_stores, _proxies) = metas.populate(3, 1).await;
    let before = metas.state().await;
    metas.stop(1).await;
    metas.start_node(1);
    let after = metas.until("the state is back", |state| is_settled(state, 1)).await;
    assert_eq!(after.cluster_id, before.cluster_id);
    assert_eq!(after.groups, before.groups);
}

// covers: R1
#[tokio::test]
async fn changes_continue_when_the_leader_dies() {
    let mut metas = Metas::start(3, default_options);
    let (_stores, proxies) = metas.populate(3, 3).await;
    let before = metas.state().await;
    let leader = metas.leader().await;
    metas.kill(leader);
    let died = Instant::now();
    let change = Command::RegisterStore { store: StoreId(77), name: "s77".into(), rpc_addr: "s77:1".into() };
    let answer = metas.apply("after", &change).await;
    assert_eq!(answer.error, "");
    println!("writable again after {:?}", died.elapsed());
    assert!(answer.version > before.version.0);
    until("every proxy follows the new leader", || {
        proxies.iter().all(|p| p.view(|view| view.version >= answer.version && view.may_answer()))
    })
    .await;
    metas.start_node(leader);
    metas.until("still settled", |state| is_settled(state, 3)).await;
}

/// Tests that all acknowledged changes survive killing every node, and that a retry gets the first result.
// covers: R3, T5
#[tokio::test]
async fn a_killed_cluster_comes_back_as_it_was() {
    let mut metas = Metas::start(3, default_options);
    let (_stores, _proxies) = metas.populate(3, 2).await;
    let change = Command::RegisterStore { store: StoreId(77), name: "s77".into(), rpc_addr: "s77:1".into() };
    let first = metas.apply("op-1", &change).await;
    let refused = metas.apply("op-2", &Command::RemoveStore { store: StoreId(99) }).await;
    assert_eq!(refused.error, "ERR Unknown store 99");
    let before = metas.state().await;
    for id in 1..=3 {
        metas.kill(id);
    }
    for id in 1..=3 {
        metas.start_node(id);
    }
    let after = metas.state().await;
    assert!(after.version >= before.version);
    assert_eq!((after.cluster_id, after.groups), (before.cluster_id, before.groups));
    let again = metas.apply("op-1", &change).await;
    assert_eq!((again.version, again.error), (first.version, first.error));
    assert_eq!(metas.apply("op-2", &change).await.error, "ERR Unknown store 99", "by id, whatever is asked");
}

/// Tests that a change fails promptly without a quorum, and that its retry is applied once after the quorum
/// returns.
// covers: T5
#[tokio::test]
async fn without_a_quorum_changes_fail_in_time() {
    let mut metas = Metas::start(3, default_options);
    metas.populate(3, 0).await;
    let leader = metas.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for &id in &others {
        metas.kill(id);
    }
    let change = Command::RegisterStore { store: StoreId(77), name: "s77".into(), rpc_addr: "s77:1".into() };
    let asked = metas.apply_at(leader, "op", &change, 0);
    timeout(TIMEOUT, asked).await.unwrap().expect_err("no quorum, no change");
    for &id in &others {
        metas.start_node(id);
    }
    let first = metas.apply("op", &change).await;
    assert_eq!(first.error, "");
    let again = metas.apply("op", &change).await;
    assert_eq!(again.version, first.version);
}

/// Tests that no proxy answers from the old topology once a change has been reported as done.
// covers: T4
#[tokio::test]
async fn a_change_is_done_when_every_proxy_shows_it() {
    let metas = Metas::start(3, short_leases);
    let (_stores, proxies) = metas.populate(3, 3).await;
    for trial in 0..12u64 {
        for (n, proxy) in proxies.iter().enumerate() {
            proxy.delay(Some(Duration::from_millis((trial * 37 + n as u64 * 113) % 300)));
        }
        let state = metas.state().await;
        let answer = metas.apply(&format!("trial-{trial}"), &move_slot(&state, None)).await;
        assert_eq!((answer.error.as_str(), answer.replies[0].text.as_str()), ("", "OK"));
        for proxy in &proxies {
            proxy.view(|view| {
                let shows = view.version >= answer.version;
                assert!(shows || !view.may_answer(), "trial {trial}: {view:?}, want {}", answer.version);
            });
        }
    }
}

/// Tests that a dead proxy delays a change only until its lease expires.
#[tokio::test]
async fn a_dead_proxy_delays_a_change_by_its_lease_at_most() {
    let metas = Metas::start(1, short_leases);
    let (_stores, mut proxies) = metas.populate(3, 3).await;
    let state = metas.state().await;
    let dead = proxies.pop().unwrap();
    let change = move_slot(&state, Some(&dead.id));
    drop(dead);
    let answer = timeout(TIMEOUT, metas.apply("", &change)).await.expect("the lease ends");
    assert_eq!(answer.error, "");
}

/// Tests that a connected proxy that has not applied the new topology keeps a change from completing.
#[tokio::test]
async fn a_change_is_not_done_before_a_slow_proxy_has_it() {
    let metas = Metas::start(1, default_options);
    let (_stores, proxies) = metas.populate(3, 2).await;
    let state = metas.state().await;
    proxies[0].delay(None);
    let change = move_slot(&state, None);
    let early = metas.apply_at(1, "op", &change, 300).await;
    assert_eq!(early.expect_err("not in force").code(), tonic::Code::DeadlineExceeded);
    proxies[0].delay(Some(Duration::ZERO));
    // Cause one more version, which the slow proxy now receives.
    let nudge = Command::RegisterStore { store: StoreId(77), name: "s77".into(), rpc_addr: "s77:1".into() };
    metas.apply("", &nudge).await;
    assert_eq!(metas.apply_at(1, "op", &change, 4_000).await.unwrap().error, "");
}

/// Tests that other proxies take over the slots of a dead proxy, and return them when it comes back.
// covers: T17
#[tokio::test]
async fn a_dead_proxy_is_relieved() {
    let metas = Metas::start(3, short_leases);
    let (_stores, mut proxies) = metas.populate(3, 3).await;
    let before = metas.state().await;
    let dead = proxies.pop().unwrap().id.clone();
    let after = metas.until("two proxies have every slot", |state| is_settled(state, 2)).await;
    assert!(!after.proxies[&dead].live);
    for proxy in &proxies {
        assert!(before.announced_slots(&proxy.id).is_subset(&after.announced_slots(&proxy.id)));
    }
    let port = 7002;
    assert_eq!(ProxyId::of_address("127.0.0.1", port), dead);
    let _back = FakeProxy::start(metas.client(), port);
    let after = metas.until("it is back", |state| is_settled(state, 3)).await;
    for id in before.proxies.keys() {
        assert_eq!(after.announced_slots(id), before.announced_slots(id));
    }
}

#[tokio::test]
async fn a_lost_disk_is_replaced() {
    let metas = Metas::start(3, default_options);
    let (mut stores, _proxies) = metas.populate(3, 1).await;
    drop(stores.pop());
    stores.push(FakeStore::start(metas.client(), 33, "s3"));
    let state = metas
        .until("all replicas moved", |state| {
            let uses = |id: u64| {
                state.groups.values().filter(|g| g.replicas.iter().any(|r| r.store.0 == id)).count()
            };
            uses(33) == state.groups.len() && uses(3) == 0
        })
        .await;
    assert!(state.stores[&StoreId(3)].gone);
}

/// Tests that exactly one of three proxies wins when all claim the same slot at once.
// covers: T6
#[tokio::test]
async fn of_concurrent_claims_one_wins() {
    let metas = Metas::start(3, default_options);
    let (_stores, proxies) = metas.populate(3, 3).await;
    let slots = SlotSet::from_slots(Slot::new(5));
    let ask = |at: &ProxyId, change: Change| Command::Cluster { at: at.clone(), changes: vec![change] };
    let freed = metas.apply("free", &ask(&proxies[0].id, Change::DelSlots { slots: slots.clone() })).await;
    assert_eq!(freed.replies[0].text, "OK");
    let asked = proxies.iter().map(|proxy| {
        let claim = ask(&proxy.id, Change::AddSlots { slots: slots.clone() });
        let metas = &metas;
        async move { (&proxy.id, metas.apply(&format!("claim-{}", proxy.id), &claim).await) }
    });
    let answers = futures::future::join_all(asked).await;
    let state = metas.state().await;
    assert!(state.proxies.values().any(|proxy| proxy.slots.intersects(&slots)));
    for (proxy, answer) in answers {
        let won = state.proxies[proxy].slots.intersects(&slots);
        let wanted = if won { "OK" } else { "ERR Slot 5 is already busy" };
        assert_eq!(answer.replies[0].text, wanted, "{proxy}");
    }
}

#[tokio::test]
async fn foreign_nodes_and_invalid_requests_are_refused() {
    let metas = Metas::start(1, default_options);
    metas.state().await;
    let client = metas.client();
    let refused = |request| client.register_storage(request);
    let good = proto::v1::RegisterStorageRequest {
        store_id: 1,
        name: "s1".into(),
        rpc_addr: "s1:7100".into(),
        format: FORMAT,
        ..Default::default()
    };
    metas.until("there is a cluster id", has_id).await;
    let foreign = proto::v1::RegisterStorageRequest { cluster_id: "other".into(), ..good.clone() };
    assert!(refused(foreign).await.unwrap_err().to_string().contains("belongs to other"));
    for bad in [
        proto::v1::RegisterStorageRequest { store_id: 0, ..good.clone() },
        proto::v1::RegisterStorageRequest { name: String::new(), ..good.clone() },
        proto::v1::RegisterStorageRequest { rpc_addr: "nowhere".into(), ..good.clone() },
    ] {
        assert!(refused(bad).await.is_err());
    }
    let own = Command::ProxyLeaseExpired { proxy: ProxyId::of_address("h", 1), incarnation: 1 };
    let status = metas.apply_at(1, "", &own, 0).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::InvalidArgument);
    refused(good).await.unwrap();
}

/// Tests that a client skips a meta address that now belongs to another cluster.
#[tokio::test]
async fn a_client_skips_a_meta_node_of_another_cluster() {
    let mut metas = Metas::start(1, default_options);
    metas.start_alone(7);
    eventually("another cluster", async || state_at(&metas, 7).await.filter(has_id)).await;
    let own = metas.until("there is a cluster id", has_id).await.cluster_id;
    // Use several clients, because each one starts with a random one of the two addresses.
    for store_id in 1..=8 {
        let client = metas.client_to([7, 1]).belonging_to(OwnCluster::of(&own));
        let store = proto::v1::RegisterStorageRequest {
            store_id,
            name: format!("s{store_id}"),
            rpc_addr: format!("s{store_id}:7100"),
            cluster_id: own.clone(),
            format: FORMAT,
            ..Default::default()
        };
        let registered = timeout(TIMEOUT, client.register_storage(store)).await.expect("in time");
        assert_eq!(registered.expect("welcome").cluster_id, own);
    }
    assert!(state_at(&metas, 7).await.expect("it answers").stores.is_empty());
}

/// Returns the cluster state from the meta node `id`, or `None` if that node does not lead.
async fn state_at(metas: &Metas, id: u64) -> Option<ClusterState> {
    let answer = metas.admin(id).get_state(GetStateRequest {}).await.ok()?.into_inner();
    serde_json::from_slice(&answer.state).ok()
}

/// Tests that storage nodes are not sent changes that only affect the slots of proxies.
#[tokio::test]
async fn storage_nodes_get_only_the_changes_that_affect_them() {
    let metas = Metas::start(1, default_options);
    let (_stores, _proxies) = metas.populate(3, 2).await;
    let store = |id: u64| Command::RegisterStore {
        store: StoreId(id),
        name: format!("s{id}"),
        rpc_addr: "h:1".into(),
    };
    assert_eq!(metas.apply("", &store(8)).await.error, "");
    let node = Some(heartbeat::Node::StoreId(8));
    let (_heartbeats, updates) =
        metas.client().watch(Heartbeat { node, format: FORMAT, ..Heartbeat::default() });
    let with_state = updates.filter(|update| !update.state.is_empty());
    let mut states = with_state.map(|update| serde_json::from_slice::<ClusterState>(&update.state).unwrap());
    let first = states.next().await.unwrap();
    assert_eq!((first.groups.len(), first.proxies.len()), (1, 0));
    let moved = metas.apply("", &move_slot(&metas.state().await, None)).await;
    let stored = metas.apply("", &store(9)).await;
    assert!(first.version.0 < moved.version && moved.version < stored.version);
    assert_eq!(states.next().await.unwrap().version.0, stored.version);
}

/// Tests that a copied data directory, or a proxy announcing another's address, is refused while the original
/// runs.
#[tokio::test]
async fn a_running_node_cannot_be_displaced_by_a_duplicate() {
    let metas = Metas::start(1, default_options);
    let (_stores, proxies) = metas.populate(3, 1).await;
    let mut meta_service = metas.meta_service(1);
    let store = proto::v1::RegisterStorageRequest {
        store_id: 1,
        name: "s9".into(),
        rpc_addr: "s9:7100".into(),
        format: FORMAT,
        ..Default::default()
    };
    assert_eq!(meta_service.register_storage(store).await.unwrap_err().code(), tonic::Code::Unavailable);
    let proxy = proto::v1::RegisterProxyRequest { incarnation: 1, ..registration(&proxies[0].id, 7000) };
    let refused = meta_service.register_proxy(proxy.clone()).await.unwrap_err();
    assert!(refused.message().contains("announces this address"), "{refused}");
    drop(proxies);
    timeout(TIMEOUT, metas.client().register_proxy(proxy)).await.expect("it has left").unwrap();
}

/// Tests that thousands of changes cause checkpoints, and that a node that was down catches up by snapshot.
#[tokio::test]
#[ignore = "applies thousands of changes"]
async fn checkpoints_carry_what_the_log_no_longer_holds() {
    let mut metas = Metas::start(3, default_options);
    metas.state().await;
    let away = (1..=3).find(|id| *id != 1).unwrap();
    metas.kill(away);
    let store =
        |n: u64| Command::RegisterStore { store: StoreId(n), name: format!("s{n}"), rpc_addr: "h:1".into() };
    metas.until("there is a cluster id", has_id).await;
    let leader = metas.leader().await;
    for n in 0..2_500 {
        assert_eq!(metas.apply("", &store(n % 50 + 1)).await.error, "");
    }
    let checkpoint = metas.data_dir(leader).join("checkpoint");
    until("a checkpoint", || checkpoint.exists()).await;
    metas.start_node(away);
    let received = metas.data_dir(away).join("checkpoint");
    until("the snapshot arrives", || received.exists()).await;
    for id in 1..=3 {
        metas.stop(id).await;
    }
    for id in 1..=3 {
        metas.start_node(id);
    }
    let state = metas.state().await;
    assert_eq!(state.stores.len(), 50);
}

async fn until(what: &str, wanted: impl Fn() -> bool) {
    eventually(what, async || wanted().then_some(())).await;
}
