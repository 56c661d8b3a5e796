//! Tests upgrading the data format of a cluster from an earlier build, one process at a time.

use proto::v1::{BehindFormat, GetHealthRequest, RegisterStorageRequest};
use raft_rocks::StoredMembership;
use serde_json::json;
use tonic::Code;
use topology::{ClusterState, Command, FORMAT, OLDEST_FORMAT, Refused, StorageNode, StoreId};

use super::{
    default_options,
    support::{FakeProxy, FakeStore, Metas, eventually, has_id, is_settled, registration},
};

/// Returns a checkpoint file as an earlier build wrote it, for a cluster with one storage node.
pub fn old_checkpoint() -> Vec<u8> {
    let store = StorageNode { name: "s1".into(), rpc_addr: "s1:7100".into(), ..StorageNode::default() };
    let state = ClusterState {
        cluster_id: "old".into(),
        replication: 3,
        next_id: 1,
        stores: [(StoreId(1), store)].into(),
        ..ClusterState::default()
    };
    let mut state = serde_json::to_value(state).unwrap();
    state.as_object_mut().unwrap().remove("format").expect("unknown to that build");
    let document = json!({ "applied": null, "membership": StoredMembership::default(), "state": state });
    let document = document.to_string();
    let crc = crc32fast::hash(document.as_bytes());
    format!("miraft-meta-checkpoint 1 {crc:08x}\n{document}").into_bytes()
}

async fn behind(metas: &Metas) -> Vec<BehindFormat> {
    let asked = metas.ask(async |mut admin| admin.get_health(GetHealthRequest {}).await);
    asked.await.unwrap().behind_format
}

fn store_of(reads: u32) -> RegisterStorageRequest {
    let (name, rpc_addr) = ("s9".to_owned(), "s9:7100".to_owned());
    RegisterStorageRequest { store_id: 9, name, rpc_addr, format: reads, ..RegisterStorageRequest::default() }
}

#[tokio::test]
async fn the_format_rises_once_every_process_reads_the_next() {
    let metas = Metas::start_from(&old_checkpoint(), 3, default_options);
    let start_store = |id: u64, reads| FakeStore::start_reading(metas.client(), id, &format!("s{id}"), reads);
    let mut stores: Vec<FakeStore> = (1..=3).map(|id| start_store(id, OLDEST_FORMAT)).collect();
    let mut proxy = FakeProxy::start_reading(metas.client(), 7000, OLDEST_FORMAT);
    let at = proxy.id.clone();
    let formed = |state: &ClusterState| {
        !state.groups.is_empty() && state.groups.values().all(|g| g.formed) && state.proxies.contains_key(&at)
    };
    let before = metas.until("groups and the proxy", formed).await;
    assert_eq!((before.format, before.cluster_id.as_str()), (OLDEST_FORMAT, "old"));

    for id in 1..=3 {
        stores.remove(0);
        stores.push(start_store(id, FORMAT));
    }
    eventually("only the proxy is behind", async || {
        let behind = behind(&metas).await;
        (behind.len() == 1 && behind[0].reads == Some(OLDEST_FORMAT)).then_some(())
    })
    .await;
    assert_eq!(metas.state().await.format, OLDEST_FORMAT);
    drop(proxy);
    proxy = FakeProxy::start(metas.client(), 7000);
    let after = metas.until("the new format", |state| state.format == FORMAT && is_settled(state, 1)).await;
    assert_eq!(after.groups, before.groups);
    assert_eq!(behind(&metas).await, []);
    drop(proxy);
}

#[tokio::test]
async fn a_cluster_that_is_too_old_takes_no_older_process_and_no_change() {
    let metas = Metas::start_from(&old_checkpoint(), 1, default_options);
    metas.until("there is a cluster", has_id).await;
    let mut meta_service = metas.meta_service(1);
    let refused = meta_service.register_storage(store_of(OLDEST_FORMAT - 1)).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "it goes on serving the older cluster");
    assert!(refused.message().ends_with(&topology::way_to_oldest_format()), "{refused}");
    let proxy = topology::ProxyId::of_address("127.0.0.1", 7000);
    let refused = meta_service.register_proxy(registration(&proxy, 7000)).await.unwrap_err();
    assert_eq!(refused.message(), Refused::TooOld.to_string());
    assert_eq!(metas.apply("", &Command::ShareEvenly {}).await.error, Refused::TooOld.to_string());
    assert_eq!(metas.state().await.format, 0);
}

#[tokio::test]
async fn a_process_that_cannot_read_the_format_is_refused() {
    let mut metas = Metas::start(1, default_options);
    metas.until("there is a cluster", has_id).await;
    let mut meta_service = metas.meta_service(1);
    let store = meta_service.register_storage(store_of(FORMAT - 1)).await.unwrap_err();
    let unknown = topology::ProxyId::of_address("127.0.0.1", 7000);
    let old = proto::v1::RegisterProxyRequest { format: FORMAT - 1, ..registration(&unknown, 7000) };
    let proxy = meta_service.register_proxy(old).await.unwrap_err();
    let advice = format!("start it with {}", topology::version_for(FORMAT));
    for refused in [store, proxy] {
        assert_eq!(refused.code(), Code::PermissionDenied);
        assert!(refused.message().ends_with(&advice), "{refused}");
    }
    meta_service.register_storage(store_of(FORMAT)).await.expect("welcome");
    metas.kill(1);
}
