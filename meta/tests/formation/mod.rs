//! Tests meta nodes that are configured with their peers' addresses but no ids.

use std::collections::BTreeSet;

use proto::v1::{MembersRequest, PromoteRequest};

use super::{
    default_options,
    support::{Metas, eventually, has_id},
};

/// Waits until there are three voters and no change is half done, and returns their ids. Before that, the
/// group may depend on the node that the test is about to kill.
async fn three_voters(metas: &Metas) -> BTreeSet<u64> {
    let voters = eventually("three nodes have a vote", async || {
        let asked = metas.ask(async |mut admin| admin.members(MembersRequest {}).await);
        let members = asked.await.unwrap().members;
        let voters: BTreeSet<u64> = members.iter().filter(|m| m.voter).map(|member| member.id).collect();
        (voters.len() == 3).then_some(voters)
    })
    .await;
    let request = PromoteRequest { ids: voters.iter().copied().collect() };
    // This request changes nothing, but is only answered after the previous membership change has finished.
    let _ = metas.ask(async |mut admin| admin.promote(request.clone()).await).await;
    voters
}

#[tokio::test]
async fn nodes_form_a_group_in_any_order_and_rejoin_after_losing_their_directory() {
    let mut metas = Metas::prepare(3, default_options);
    metas.start_unnumbered(3);
    metas.start_unnumbered(1);
    // Two of the three nodes are enough to form the group.
    let before = metas.until("there is a cluster", has_id).await;
    metas.start_unnumbered(2);
    let voters = three_voters(&metas).await;

    for lost in 1..=3 {
        metas.kill(lost);
        std::fs::remove_dir_all(metas.data_dir(lost)).unwrap();
        metas.start_unnumbered(lost);
        eventually("a new node has taken its place", async || {
            let now = three_voters(&metas).await;
            (now.difference(&voters).count() == lost as usize).then_some(())
        })
        .await;
    }
    for id in 1..=3 {
        metas.stop(id).await;
    }
    let ids = three_ids(&metas);
    for id in 1..=3 {
        metas.start_unnumbered(id);
    }
    assert_eq!(three_voters(&metas).await, ids, "a node keeps its id");
    assert_eq!(metas.state().await.cluster_id, before.cluster_id);
}

/// Tests a disk that is mounted one start late: the node that ran meanwhile has taken the directory's place.
#[tokio::test]
async fn a_node_with_a_stale_directory_gets_its_place_back_under_a_new_id() {
    let mut metas = Metas::prepare(3, default_options);
    (1..=3).for_each(|id| metas.start_unnumbered(id));
    let mut used = three_voters(&metas).await;
    eventually("it knows its cluster", async || metas.identity(3)?["lineage"].as_str().map(drop)).await;
    let (place, aside) = (metas.data_dir(3), metas.data_dir(9));
    let mut until_new_voter = async |metas: &Metas| {
        let is_new = async || three_voters(metas).await.difference(&used).next().copied();
        let new = eventually("a new node votes", is_new).await;
        used.insert(new);
    };
    metas.kill(3);
    std::fs::rename(&place, &aside).unwrap();
    metas.start_unnumbered(3);
    until_new_voter(&metas).await;

    metas.kill(3);
    std::fs::remove_dir_all(&place).unwrap();
    std::fs::rename(&aside, &place).unwrap();
    metas.start_unnumbered(3);
    let why = metas.failure(3).await;
    assert!(why.contains("start it again") && place.join("replaced/log").is_dir(), "{why}");
    metas.start_unnumbered(3);
    until_new_voter(&metas).await;
    assert_eq!(three_voters(&metas).await, three_ids(&metas));
}

/// Returns the node ids stored in the three data directories.
fn three_ids(metas: &Metas) -> BTreeSet<u64> {
    (1..=3).map(|number| metas.identity(number).unwrap()["id"].as_u64().unwrap()).collect()
}
