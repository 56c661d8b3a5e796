//! Tests moves as a program asks for them, with a plain client of meta's admin gRPC.

use proto::v1::{
    CancelMoveRequest, GrowRequest, ListMovesRequest, MergeGroupsRequest, MoveSlotsRequest, PlanOptions,
    SlotRange, SplitGroupRequest, meta_admin_client::MetaAdminClient, move_status::Phase,
};
use tonic::{Code, transport::Channel};

use super::*;

async fn until_done(admin: &mut MetaAdminClient<Channel>) {
    wait::until_true("the moves are done", TIMEOUT, async || {
        let listed = admin.list_moves(ListMovesRequest {}).await.unwrap().into_inner();
        listed.moves.iter().all(|it| it.phase() == Phase::Done)
    })
    .await;
}

#[tokio::test]
async fn the_admin_service_plans_lists_and_refuses_moves() {
    let mut hosts = Hosts::new(1);
    start(&mut hosts, 1, 0);
    let mut client = plain(&hosts, 1).await;
    fill(&mut client, 1000).await;
    let group = group_ids(&hosts, 1).await[0];
    let channel = Channel::from_shared(format!("http://{}", hosts.meta(1))).unwrap().connect().await.unwrap();
    let mut admin = MetaAdminClient::new(channel);

    let options = Some(PlanOptions { dry_run: true, ..PlanOptions::default() });
    let plan = admin.grow(GrowRequest { groups: 4, options }).await.unwrap().into_inner();
    assert!(plan.is_first_split && plan.new_groups.len() == 3, "{plan:?}");

    let options = Some(PlanOptions { operation_id: "once".to_owned(), ..PlanOptions::default() });
    let split = SplitGroupRequest { group, options };
    let first = admin.split_group(split.clone()).await.unwrap().into_inner().moves.remove(0);
    until_done(&mut admin).await;
    assert_eq!(admin.split_group(split).await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(group_ids(&hosts, 1).await, [group, first.target], "a retry splits nothing again");
    let late = admin.cancel_move(CancelMoveRequest { id: first.id }).await.unwrap_err();
    assert_eq!(late.code(), Code::FailedPrecondition, "{late}");

    let to_target = |last| MoveSlotsRequest {
        slots: vec![SlotRange { first: 0, last }],
        group: first.target,
        options: None,
    };
    assert_eq!(admin.move_slots(to_target(16_384)).await.unwrap_err().code(), Code::InvalidArgument);
    admin.move_slots(to_target(99)).await.unwrap();
    until_done(&mut admin).await;
    assert_eq!(groups(&hosts, 1).await[1]["slots"], 8192 + 100);

    admin.merge_groups(MergeGroupsRequest { one: group, other: first.target, options: None }).await.unwrap();
    until_done(&mut admin).await;
    assert_eq!(group_ids(&hosts, 1).await, [group]);
    play(&mut client, "DBSIZE => 1000").await;
}
