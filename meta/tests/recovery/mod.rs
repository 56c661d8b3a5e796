//! Tests recovering meta after the majority of its nodes is lost, and the return of the lost nodes.

use std::time::Duration;

use meta::recover::{inspect, make_only_member};
use topology::{ClusterState, Command, StoreId};

use super::{
    default_options,
    support::{Metas, eventually, has_id, holds_for, name, voters},
};

async fn change(metas: &Metas, n: u64) {
    let (store, name, rpc_addr) = (StoreId(100 + n), format!("x{n}"), format!("x{n}:1"));
    let answer = metas.apply(&format!("change-{n}"), &Command::RegisterStore { store, name, rpc_addr }).await;
    assert_eq!(answer.error, "");
}

/// Starts three nodes, applies changes, kills all, then recovers meta from node 1 and starts that node.
async fn recovered() -> Metas {
    let mut metas = Metas::start(3, default_options);
    let before = metas.until("there is a cluster", has_id).await;
    change(&metas, 1).await;
    change(&metas, 2).await;
    eventually("the first has it", async || {
        let (first, leader) = (metas.members_at(1).await, metas.members().await);
        (first.applied_index >= leader.applied_index).then_some(())
    })
    .await;
    for id in 1..=3 {
        metas.kill(id);
    }
    let directory = metas.data_dir(1);
    let stored = inspect(&directory).unwrap();
    assert_eq!((stored.id, stored.voters.len()), (1, 3));
    assert_eq!(stored.cluster_id, before.cluster_id);
    assert!(stored.last_index >= stored.applied_index && stored.version > 0);
    assert_eq!(inspect(&directory).unwrap(), stored, "nothing has changed");

    make_only_member(&directory).unwrap();
    let alone = inspect(&directory).unwrap();
    assert!(alone.voters.keys().eq([&1]) && alone.term > stored.term);
    metas.start_node(1);
    assert!(metas.state().await.stores.contains_key(&StoreId(101)), "what the copy has is there");
    metas
}

/// Waits until the node has recorded that meta was recovered without it.
async fn until_outdated(metas: &Metas, id: u64) {
    eventually("it knows", async || {
        metas.identity(id)?["is_left_behind"].as_bool().filter(|is_left_behind| *is_left_behind)
    })
    .await;
}

// covers: R6
#[tokio::test]
async fn outdated_nodes_form_no_second_group() {
    let mut metas = recovered().await;
    for new in [4, 5] {
        metas.start_joining(new);
        metas.join(new).await;
    }
    for old in [2, 3] {
        metas.start_node(old);
    }
    for old in [2, 3] {
        until_outdated(&metas, old).await;
    }
    assert_eq!(voters(&metas.members().await), [1, 4, 5]);
    change(&metas, 3).await;
    let refused = metas.add_learner(2, &name(2)).await.unwrap_err().to_string();
    assert!(refused.contains("ids are never used again"), "{refused}");

    // The outdated nodes must stay passive even while the recovered group is down.
    for id in 1..=5 {
        metas.kill(id);
    }
    for old in [2, 3] {
        metas.start_node(old);
    }
    eventually("they serve", async || {
        let mut admin = metas.admin(2);
        admin.members(proto::v1::MembersRequest {}).await.ok()
    })
    .await;
    holds_for(Duration::from_secs(5), "nobody leads", async || {
        !metas.is_ready(2).await && !metas.is_ready(3).await
    })
    .await;
    metas.start_node(1);
    for new in [4, 5] {
        metas.start_joining(new);
    }
    assert!(metas.state().await.stores.contains_key(&StoreId(103)));
}

/// Tests that outdated nodes that elected a leader while the recovered node was down stop when that node
/// returns.
#[tokio::test]
async fn a_second_group_stops_when_the_recovered_node_returns() {
    let mut metas = recovered().await;
    change(&metas, 3).await;
    metas.kill(1);
    for old in [2, 3] {
        metas.start_node(old);
    }
    let has_second = |state: &ClusterState| state.stores.contains_key(&StoreId(103));
    assert!(!has_second(&metas.state().await), "they do not know of that");
    metas.start_node(1);
    for old in [2, 3] {
        let why = metas.failure(old).await;
        assert!(why.contains("recovered without this node"), "{why}");
    }
    metas.until("what was recovered goes on", has_second).await;
    for old in [2, 3] {
        metas.start_node(old);
    }
    change(&metas, 4).await;
    assert_eq!(voters(&metas.members().await), [1]);
}

/// Tests that outdated nodes that pick their own ids rejoin once their directories are emptied.
#[tokio::test]
async fn an_outdated_node_rejoins_with_an_empty_directory() {
    let mut metas = Metas::prepare(3, default_options);
    for id in 1..=3 {
        metas.start_unnumbered(id);
    }
    metas.until("there is a cluster", has_id).await;
    eventually("all have a vote", async || (voters(&metas.members().await).len() == 3).then_some(())).await;
    eventually("all know their cluster", async || {
        (1..=3).all(|id| metas.identity(id).is_some_and(|own| own["lineage"].is_string())).then_some(())
    })
    .await;
    for id in 1..=3 {
        metas.kill(id);
    }
    make_only_member(&metas.data_dir(1)).unwrap();
    let own = inspect(&metas.data_dir(1)).unwrap().id;
    for id in 1..=3 {
        metas.start_unnumbered(id);
    }
    for old in [2, 3] {
        until_outdated(&metas, old).await;
        metas.kill(old);
        std::fs::remove_dir_all(metas.data_dir(old)).unwrap();
        metas.start_unnumbered(old);
    }
    eventually("all have a vote again", async || {
        let voters = voters(&metas.members().await);
        (voters.len() == 3 && voters.contains(&own)).then_some(())
    })
    .await;
}

#[test]
fn a_directory_without_data_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let refused = inspect(directory.path()).unwrap_err().to_string();
    assert!(refused.contains("holds no data of a meta node"), "{refused}");
    std::fs::create_dir(directory.path().join("log")).unwrap();
    let refused = make_only_member(directory.path()).unwrap_err().to_string();
    assert!(refused.contains("start that node once"), "of an earlier build: {refused}");
}
