//! Tests that a search waits for the loans whose changes may have been acknowledged before it arrived.

use planted::Bug;

use super::*;

/// Returns groups of which the first has acknowledged a write of an indexed key, and the third lacks its return.
async fn with_lost_return(planted: Planted) -> Groups {
    let mut groups = Groups::start_planted(Options::default, planted).await;
    groups.execute(1, run(5, any_slots(Id::FtCreate, &["idx", "SCHEMA", "t", "TAG"])), NONE).await;
    groups.carry_a_while(NONE).await;
    assert_eq!(
        groups.execute(1, run(6, any_slots(Id::Hset, &["a", "t", "x"])), STORED_RETURNS).await,
        ":1\r\n"
    );
    groups
}

/// Returns a search of the third group for all its keys.
pub fn search(session: u64) -> Batch {
    let (id, slots, mut search) =
        ((Id::FtSearch as u16).to_le_bytes(), desired(3).slots.to_bytes(), Vec::new());
    wire::put_command(&mut search, Id::SearchPart as u16, wire::FLAG_SLOTS, 0, &[&id, b"idx", b"*", &slots]);
    Batch { seq: 0, ..run(session, search) }
}

/// Checks that a search in the wait queue ends only after the return, and has the written value.
async fn expect_after_return(groups: &mut Groups, replies: &ReplyQueue) {
    for _ in 0..3 {
        groups.carry_a_while(STORED_RETURNS).await;
    }
    assert_eq!(arrived(replies), None);
    let found = groups.carry_until(NONE, |_| arrived(replies)).await.replies;
    assert!(found.contains(&b'x'), "{found:?}");
}

#[tokio::test]
async fn a_search_waits_for_the_return_of_an_acknowledged_write_and_a_planted_bug_is_found() {
    for (planted, waits) in [(Planted::default(), true), (Planted::new(Bug::SearchPassesLoan), false)] {
        let replies = reply(&with_lost_return(planted).await.submit(3, search(0))).await.replies;
        assert_eq!(replies[..] == [&[1], DEFERRED.as_bytes()].concat(), waits, "{replies:?}");
    }
}

#[tokio::test]
async fn a_search_that_arrives_right_after_an_election_waits_for_the_loans_of_the_earlier_leader() {
    let mut groups = with_lost_return(Planted::default()).await;
    let replies = groups.restart_and_submit(3, in_wait_queue(search(9))).await;
    expect_after_return(&mut groups, &replies).await;
}

#[tokio::test]
async fn a_search_that_replaces_an_abandoned_batch_waits_for_the_loans_since_that_arrived() {
    let mut groups = with_lost_return(Planted::default()).await;
    groups.carry_a_while(NONE).await;
    let _abandoned = groups.submit(3, in_wait_queue(Batch { session: 9, ..get("c") }));
    let from_third =
        |groups: &Groups| groups.sent.iter().any(|(to, it)| (*to, it.from) == (2, 3)).then_some(());
    groups.sent.clear();
    groups.carry_until(REQUESTS, from_third).await;
    let lost =
        |body: &Body| STORED_RETURNS(body) || matches!(body, Body::Request(it) if it.key.ends_with(b"c"));
    assert_eq!(groups.execute(1, run(7, any_slots(Id::Hset, &["a", "u", "y"])), lost).await, ":1\r\n");
    let replies = groups.submit(3, in_wait_queue(search(9)));
    expect_after_return(&mut groups, &replies).await;
}
