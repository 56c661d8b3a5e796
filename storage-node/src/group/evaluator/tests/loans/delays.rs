//! Tests loans on full disks, and the errors of runs whose keys are late.

use proto::v1::{LoanMessage, LoanScript};

use super::*;

fn leave_room(groups: &Groups, group: u64, bytes: Option<u64>) {
    groups.leader(group).replica.shared().node.disk_space.set_last_room(bytes);
}

#[tokio::test]
async fn keys_are_lent_from_the_last_room_of_a_log_until_that_runs_short() {
    let mut groups = Groups::start().await;
    for (group, key) in [(1, "b"), (2, "c"), (3, "a")] {
        groups.ask(group, incr(5, key)).await;
        leave_room(&groups, group, Some(1 << 20));
    }
    assert_eq!(groups.execute(1, get("a"), NONE).await, "$1\r\n1\r\n");
    assert_eq!(groups.execute(1, run(6, any_slots(Id::Del, &["a", "b", "c"])), NONE).await, ":3\r\n");
    assert_eq!(groups.execute(3, get("a"), NONE).await, "$-1\r\n");
    leave_room(&groups, 3, Some(32 << 10));
    let refusal = groups.execute(1, get("d"), NONE).await;
    assert!(refusal.starts_with("-MISCONF "), "{refusal}");
    assert_eq!(groups.ask(3, run(7, any_slots(Id::Del, &["d"]))).await, ":0\r\n");
}

#[tokio::test]
async fn a_change_that_its_lender_has_no_room_for_is_refused() {
    let mut groups = Groups::start().await;
    groups.ask(1, run(5, any_slots(Id::Set, &["b", &"x".repeat(50 << 10)]))).await;
    leave_room(&groups, 3, Some(80 << 10));
    let refusal = groups.execute(1, run(6, any_slots(Id::Rename, &["b", "a"])), NONE).await;
    assert!(refusal.starts_with("-MISCONF "), "{refusal}");
    assert_eq!(groups.execute(3, get("a"), NONE).await, "$-1\r\n");
}

#[tokio::test]
async fn a_return_waits_for_room_and_keeps_no_deletion_waiting() {
    let mut groups = Groups::start().await;
    let value = "x".repeat(50 << 10);
    assert_eq!(
        groups.execute(1, run(5, any_slots(Id::Set, &["a", &value])), STORED_RETURNS).await,
        "+OK\r\n"
    );
    leave_room(&groups, 3, Some(32 << 10));
    groups.carry_a_while(NONE).await;
    assert_eq!(groups.last(CONFIRMATIONS), None);
    assert_eq!(groups.ask(3, run(6, any_slots(Id::Del, &["d"]))).await, ":0\r\n");
    leave_room(&groups, 3, None);
    assert!(groups.execute(3, get("a"), NONE).await.contains(&value));
}

#[tokio::test]
async fn a_late_run_blames_only_a_group_that_does_not_answer() {
    // Each case loses the return, whose repeat would end the loan.
    const TO_LENDER: fn(&Body) -> bool = |body| RETURNS(body) || REQUESTS(body);
    const TO_AND_FROM_HOME: fn(&Body) -> bool = |body| RETURNS(body) || RECALLS(body);
    let mut groups = Groups::start().await;
    groups.execute(1, incr(5, "a"), RETURNS).await;
    for (group, lost, queue_wait_ms, expected) in [
        (2, TO_LENDER, 100, "-CLUSTERDOWN Group 3 has not lent"),
        (2, RETURNS, 1000, "-TRYAGAIN The command has waited"),
        (2, TO_AND_FROM_HOME, 2500, "-CLUSTERDOWN Group 1 has not returned"),
        (3, TO_AND_FROM_HOME, 100, "-CLUSTERDOWN Group 1 has not returned"),
    ] {
        let replies = groups.submit(group, Batch { queue_wait_ms, ..get("a") });
        let error = text(groups.carry_until(lost, |_| arrived(&replies)).await);
        assert!(error.starts_with(expected), "{error}");
    }
}

#[tokio::test]
async fn any_message_shows_that_a_group_has_a_leader() {
    const ALL_BUT_RECALLS: fn(&Body) -> bool = |body| !RECALLS(body);
    let mut groups = Groups::start().await;
    groups.execute(1, incr(5, "a"), RETURNS).await;
    let replies = groups.submit(1, Batch { queue_wait_ms: 2500, ..get("d") });
    let error = text(groups.carry_until(ALL_BUT_RECALLS, |_| arrived(&replies)).await);
    assert!(error.starts_with("-TRYAGAIN The command has waited"), "{error}");
}

#[tokio::test]
async fn runs_wait_beyond_their_deadlines_for_a_script_that_has_their_key() {
    let mut groups = Groups::start().await;
    groups.execute(1, incr(5, "a"), RETURNS).await;
    let waiting = [2, 3].map(|group| groups.submit(group, Batch { queue_wait_ms: 1500, ..get("a") }));
    let script = LoanScript { lenders: vec![3], ..LoanScript::default() };
    let notice = LoanMessage { from: 1, body: Some(Body::Script(script)), ..LoanMessage::default() };
    for _ in 0..6 {
        groups.carry_a_while(RETURNS).await;
        [2, 3].into_iter().for_each(|group| groups.deliver(&(group, notice.clone())));
    }
    for replies in waiting {
        assert_eq!(text(groups.carry_until(NONE, |_| arrived(&replies)).await), "$1\r\n1\r\n");
    }
}

#[tokio::test]
async fn a_pipeline_stays_whole_while_a_script_holds_up_its_lender() {
    let mut groups = Groups::start().await;
    let notice =
        LoanMessage { from: 3, body: Some(Body::Script(LoanScript::default())), ..LoanMessage::default() };
    let commands = [any_slots(Id::Incr, &["b"]), any_slots(Id::Incr, &["a"])].concat();
    let replies = groups.submit(1, in_wait_queue(run(5, commands)));
    let end = tokio::time::Instant::now() + Duration::from_secs(1);
    let keep_telling = |groups: &Groups| {
        groups.deliver(&(1, notice.clone()));
        (tokio::time::Instant::now() >= end).then_some(())
    };
    groups.carry_until(REQUESTS, keep_telling).await;
    let answer = groups.carry_until(NONE, |_| arrived(&replies)).await;
    assert_eq!((&answer.replies[..], answer.is_held_up), (&b"\x04:1\r\n\x04:1\r\n"[..], true));
}
