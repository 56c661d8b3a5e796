//! Tests meta members that restart with different addresses.

use std::{collections::BTreeMap, path::Path, time::Duration};

use proto::v1::{ChangeAddressRequest, GetStateRequest, MembersRequest};
use tonic::Code;
use topology::{ClusterState, Command, StoreId};

use super::{
    default_options,
    support::{Metas, eventually, has_id, holds_for, name, voters},
};

fn moved(id: u64) -> String {
    format!("moved-{id}:1")
}

/// Waits until meta's membership lists exactly these addresses.
async fn until_listed(metas: &Metas, places: &BTreeMap<u64, String>) {
    eventually("the group knows the addresses", async || {
        let members = metas.members().await.members;
        let listed: BTreeMap<u64, String> = members.into_iter().map(|m| (m.id, m.addr)).collect();
        (listed == *places).then_some(())
    })
    .await;
}

async fn change(metas: &Metas, n: u64) {
    let (store, name, rpc_addr) = (StoreId(100 + n), format!("x{n}"), format!("x{n}:1"));
    let answer = metas.apply(&format!("change-{n}"), &Command::RegisterStore { store, name, rpc_addr }).await;
    assert_eq!(answer.error, "");
}

// covers: R6
#[tokio::test]
async fn a_member_is_found_at_its_new_address_and_a_stranger_at_the_old_one_is_not_taken_for_it() {
    let mut metas = Metas::start(3, default_options);
    let own = metas.until("there is a cluster", has_id).await.cluster_id;
    let leader = metas.leader().await;
    let [one, other] = <[u64; 2]>::try_from((1..=3).filter(|id| *id != leader).collect::<Vec<_>>()).unwrap();
    // Start another cluster whose only node has the same id as the member that moves.
    metas.start_foreign(9, one, &name(9));
    let foreign =
        eventually("another cluster", async || state_at(&metas, &name(9)).await.filter(has_id)).await;
    metas.kill(9);
    metas.kill(one);
    let mut places: BTreeMap<u64, String> = (1..=3).map(|id| (id, name(id))).collect();
    places.insert(one, moved(one));
    metas.ask_at(&own, &places);
    metas.start_foreign(9, one, &name(one));
    metas.start_moved(one, &places);
    until_listed(&metas, &places).await;
    metas.kill(other);
    change(&metas, 1).await;
    assert_eq!(metas.state().await.cluster_id, own);
    let stranger = eventually("it serves", async || state_at(&metas, &name(one)).await).await;
    assert_eq!((&stranger.cluster_id, stranger.stores.len()), (&foreign.cluster_id, 0));
}

// covers: R6
#[tokio::test]
async fn all_members_may_move_at_once() {
    let mut metas = Metas::start(3, default_options);
    let before = metas.until("there is a cluster", has_id).await;
    for id in 1..=3 {
        metas.kill(id);
    }
    let places: BTreeMap<u64, String> = (1..=3).map(|id| (id, moved(id))).collect();
    for id in 1..=3 {
        metas.start_moved(id, &places);
    }
    metas.ask_at(&before.cluster_id, &places);
    until_listed(&metas, &places).await;
    assert_eq!(metas.state().await.cluster_id, before.cluster_id);

    // Two members swap addresses, so all configured addresses are ones that the group already lists.
    for id in 1..=3 {
        metas.kill(id);
    }
    let exchanged: BTreeMap<u64, String> = [(1, moved(1)), (2, moved(3)), (3, moved(2))].into();
    for id in 1..=3 {
        metas.start_moved(id, &exchanged);
    }
    until_listed(&metas, &exchanged).await;
    change(&metas, 1).await;
    assert_eq!(voters(&metas.members().await), [1, 2, 3]);
}

/// Tests that a node started from a copy of a running member's directory waits, since it would vote twice
/// under one id. Once the original has stopped, only its own directory may move.
#[tokio::test]
async fn a_copy_of_a_member_that_runs_waits() {
    let mut metas = Metas::start(3, default_options);
    let own = metas.until("there is a cluster", has_id).await.cluster_id;
    let leader = metas.leader().await;
    let one = leader % 3 + 1;
    metas.kill(one);
    copy(&metas.data_dir(one), &metas.data_dir(9));
    metas.start_node(one);
    eventually("it is back", async || metas.is_ready(one).await.then_some(())).await;

    let mut places: BTreeMap<u64, String> = (1..=3).map(|id| (id, name(id))).collect();
    places.insert(one, moved(one));
    metas.ask_at(&own, &places);
    metas.start_copy(9, one, &places);
    eventually("it serves", async || metas.admin_at(&moved(one)).members(MembersRequest {}).await.ok()).await;
    holds_for(Duration::from_secs(5), "it is no member", async || !metas.is_ready(9).await).await;
    let listed = metas.members().await.members.into_iter().find(|member| member.id == one);
    assert_eq!(listed.unwrap().addr, name(one));
    metas.stop(one).await;
    let member = async || metas.members().await.members.into_iter().find(|member| member.id == one).unwrap();
    eventually("it is reported", async || (member().await.older_copy == moved(one)).then_some(())).await;
    holds_for(Duration::from_secs(3), "the original keeps its place", async || {
        member().await.addr == name(one) && !metas.is_ready(9).await
    })
    .await;
    metas.kill(9);
    metas.start_moved(one, &places);
    until_listed(&metas, &places).await;
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        match entry.path().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).unwrap()),
        }
    }
}

#[tokio::test]
async fn an_address_at_which_a_member_does_not_answer_is_refused() {
    let metas = Metas::start(3, default_options);
    metas.until("there is a cluster", has_id).await;
    let leader = metas.leader().await;
    let (one, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let mut admin = metas.admin(leader);
    for addr in [moved(one), name(other)] {
        let refused = admin.change_address(ChangeAddressRequest { id: one, addr }).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains("does not answer at"), "{refused}");
    }
    let same = ChangeAddressRequest { id: one, addr: name(one) };
    assert_eq!(admin.change_address(same).await.unwrap().into_inner().members.len(), 3);
}

/// Returns the cluster state from the node at `addr`, or `None` if that node does not lead.
async fn state_at(metas: &Metas, addr: &str) -> Option<ClusterState> {
    let answer = metas.admin_at(addr).get_state(GetStateRequest {}).await.ok()?.into_inner();
    serde_json::from_slice(&answer.state).ok()
}
