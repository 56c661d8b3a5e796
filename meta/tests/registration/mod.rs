//! Tests how meta accepts, delays or rejects the data directories of registering storage nodes.

use proto::v1::{RegisterStorageRequest, StoreStanding};
use tonic::{Code, Status};
use topology::{Command, FORMAT, StoreId};

use super::{
    default_options,
    formats::old_checkpoint,
    support::{Metas, eventually, has_id},
};

/// Configures meta to create the first group as soon as one storage node has registered.
fn one_store(options: &mut meta::Options) {
    options.expected_nodes = 1;
}

/// Registers the store `store` under the node name `name`. `start` is the start's number and id.
async fn register(metas: &Metas, store: u64, name: &str, start: (u64, u64)) -> Result<StoreStanding, Status> {
    let request = RegisterStorageRequest {
        store_id: store,
        name: name.to_owned(),
        rpc_addr: format!("{name}:7100"),
        format: FORMAT,
        start_number: start.0,
        start_id: start.1,
        ..RegisterStorageRequest::default()
    };
    let answer = metas.meta_service(1).register_storage(request).await?;
    Ok(answer.into_inner().standing())
}

/// Registers a store, retrying until meta has noticed that the previous process with this name is gone.
async fn registered(metas: &Metas, store: u64, name: &str, start: (u64, u64)) -> StoreStanding {
    eventually("it is answered", async || match register(metas, store, name, start).await {
        Err(status) if status.code() == Code::Unavailable => None,
        answer => Some(answer.expect("welcome")),
    })
    .await
}

async fn apply(metas: &Metas, command: Command) {
    assert_eq!(metas.apply("", &command).await.error, "", "{command:?}");
}

#[tokio::test]
async fn a_directory_that_has_missed_a_start_is_an_older_copy() {
    use StoreStanding::{StoreAccepted, StoreOutdated};
    let metas = Metas::start(1, default_options);
    metas.until("there is a cluster", has_id).await;
    for (start, expected, why) in [
        ((1, 10), StoreAccepted, "a new one"),
        ((1, 10), StoreAccepted, "the answer was lost"),
        ((3, 11), StoreAccepted, "it crashed before it could tell"),
        ((3, 12), StoreOutdated, "a copy that was made before, as often started"),
        ((1, 10), StoreOutdated, "an old copy"),
    ] {
        assert_eq!(register(&metas, 1, "s1", start).await.unwrap(), expected, "{why}");
    }
    let before = metas.state().await;
    assert_eq!(register(&metas, 1, "other", (2, 13)).await.unwrap(), StoreOutdated);
    assert_eq!(metas.state().await, before, "it takes neither name nor address of the newer one");

    apply(&metas, Command::AcceptStore { store: StoreId(1) }).await;
    assert_eq!(register(&metas, 1, "s1", (2, 13)).await.unwrap(), StoreAccepted, "a person says so");
    assert_eq!(register(&metas, 1, "s1", (2, 14)).await.unwrap(), StoreOutdated);
}

#[tokio::test]
async fn a_new_directory_waits_for_the_one_that_has_data() {
    use StoreStanding::{StoreAccepted, StoreReplaced, StoreWaits};
    let metas = Metas::start(1, one_store);
    let (stores, _) = metas.populate(1, 0).await;
    let refused = register(&metas, 11, "s1", (1, 1)).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "both run: {refused}");
    drop(stores);
    assert_eq!(registered(&metas, 11, "s1", (1, 1)).await, StoreWaits);
    let refused = register(&metas, 12, "s1", (1, 2)).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "the first one that waits is there: {refused}");

    assert_eq!(register(&metas, 1, "s1", (1, 3)).await.unwrap(), StoreAccepted, "the disk was mounted");
    assert!(!metas.state().await.stores.contains_key(&StoreId(11)), "nobody waits any more");
    assert_eq!(registered(&metas, 11, "s1", (1, 1)).await, StoreWaits);

    apply(&metas, Command::GiveUpStore { store: StoreId(1) }).await;
    assert_eq!(register(&metas, 11, "s1", (1, 1)).await.unwrap(), StoreAccepted);
    assert_eq!(metas.state().await.stores[&StoreId(11)].name, "s1");
    assert_eq!(register(&metas, 1, "s1", (2, 4)).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(registered(&metas, 1, "s1", (2, 4)).await, StoreReplaced);

    apply(&metas, Command::RemoveStore { store: StoreId(11) }).await;
    let refused = register(&metas, 11, "s1", (2, 5)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(refused.message().contains("was removed from the cluster"), "{refused}");
}

/// Tests that meta keeps the old registration rules until every process reads the second data format.
#[tokio::test]
async fn a_cluster_of_the_first_format_keeps_its_rules() {
    use StoreStanding::{StoreAccepted, StoreReplaced};
    // The store in the checkpoint never connects, so meta must assume that it runs an earlier build.
    let metas = Metas::start_from(&old_checkpoint(), 1, default_options);
    for start in [(2, 1), (1, 2)] {
        assert_eq!(registered(&metas, 9, "s9", start).await, StoreAccepted, "starts are not counted");
    }
    assert_eq!(registered(&metas, 10, "s9", (1, 3)).await, StoreAccepted, "the disk is taken to be lost");
    assert_eq!(registered(&metas, 9, "s9", (3, 4)).await, StoreReplaced);
    apply(&metas, Command::RemoveStore { store: StoreId(10) }).await;
    let refused = register(&metas, 10, "s9", (2, 5)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "it does not come back by itself");
    let state = metas.state().await;
    assert_eq!(state.format, 0);
    assert!(state.stores.values().all(|node| node.start.is_none() && node.waits_for.is_none()));
}
