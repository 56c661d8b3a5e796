//! Tests bundles whose home is group 1, with the key `b`, and whose other leg is for group 3, with `a` and `d`.

use proto::v1::Leg;

use super::*;

const REPORTS: fn(&Body) -> bool = |body| matches!(body, Body::Report(_));
const VERDICTS: fn(&Body) -> bool = |body| matches!(body, Body::Verdicts(_));

/// Returns a leg with one command, which has this index in the bundle's only run. The bundle's id is the session.
pub fn leg(batch: Batch, index: u32) -> Batch {
    let leg = Leg { bundle: batch.session, home: 1, legs: 2, places: vec![index] };
    Batch { leg: Some(Box::new(leg)), ..in_wait_queue(batch) }
}

/// Returns once a group's leader takes legs, which it does when it takes part in loans.
pub async fn join(groups: &mut Groups, group: u64) {
    groups.execute(group, get(if group == 1 { "f" } else { "d" }), VERDICTS).await;
}

async fn start() -> Groups {
    let mut groups = Groups::start().await;
    join(&mut groups, 1).await;
    join(&mut groups, 3).await;
    groups
}

/// Commits a bundle that increments `b` and then runs `second`, whose verdict is lost. Returns the stream of the latter.
async fn commit(groups: &mut Groups, second: Batch) -> Arc<ReplyQueue> {
    let first = groups.submit(1, leg(incr(second.session, "b"), 0));
    let second = groups.submit(3, leg(second, 1));
    assert!(text(groups.carry_until(VERDICTS, |_| arrived(&first)).await).starts_with(':'));
    second
}

async fn outcome(groups: &mut Groups, replies: &ReplyQueue) -> BatchReply {
    groups.carry_until(NONE, |_| arrived(replies)).await
}

#[tokio::test]
async fn a_committed_leg_runs_once_before_any_other_use_of_its_key_whoever_leads() {
    let mut groups = start().await;
    let lost = commit(&mut groups, incr(5, "a")).await;
    groups.restart(1).await;
    groups.restart(3).await;
    assert_eq!(reply(&lost).await.refusal(), Refusal::UnknownOutcome);
    assert_eq!(groups.ask(3, get("a")).await, DEFERRED);
    let prepared = Prepared::to_freeze(&groups.leader(1).replica).await.unwrap();
    assert!(prepared.hold(TIMEOUT).await.is_none(), "a moment would have half the bundle");
    assert_eq!(groups.execute(2, incr(6, "a"), NONE).await, ":2\r\n");
    assert_eq!(groups.ask(3, leg(incr(5, "a"), 1)).await, ":1\r\n");
    assert_eq!(groups.leader(3).replica.shared().stats.bundled_commands.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn only_a_logged_booking_outlasts_its_leader() {
    Lockstep::start();
    for (planted, value) in
        [(Planted::default(), "$1\r\n1\r\n"), (Planted::new(planted::Bug::BookingOnlyInMemory), "$-1\r\n")]
    {
        let mut groups = Groups::start_planted(Options::default, planted).await;
        join(&mut groups, 1).await;
        join(&mut groups, 3).await;
        commit(&mut groups, incr(5, "a")).await;
        groups.restart(3).await;
        assert_eq!(groups.execute(3, get("a"), NONE).await, value);
    }
}

#[tokio::test]
async fn neither_a_closed_stream_nor_a_withdrawal_ends_a_booking() {
    let mut groups = start().await;
    commit(&mut groups, incr(5, "a")).await.close();
    let withdrawal = groups.submit(3, leg(run(5, Vec::new()), 1));
    groups.carry_a_while(VERDICTS).await;
    assert_eq!(text(outcome(&mut groups, &withdrawal).await), ":1\r\n");
}

#[tokio::test]
async fn a_lent_or_awaited_key_cuts_its_run_in_all_groups() {
    let mut groups = start().await;
    groups.execute(2, incr(4, "a"), STORED_RETURNS).await;
    let _blocked = groups.submit(3, run(9, encoded(&[(Id::Blpop, FLAG_BLOCK, &["d", "0"])])));
    for (session, name) in [(5, "a"), (6, "d")] {
        let first = groups.submit(3, leg(incr(session, name), 0));
        let second = groups.submit(1, leg(incr(session, "b"), 1));
        for replies in [first, second] {
            assert_eq!(text(groups.carry_until(STORED_RETURNS, |_| arrived(&replies)).await), DEFERRED);
        }
    }
}

#[tokio::test]
async fn a_bundle_whose_leg_comes_too_late_is_cancelled_in_all_groups() {
    let mut groups = start().await;
    for (group, name, index) in [(3, "a", 0), (1, "b", 1)] {
        let replies = groups.submit(group, leg(incr(5, name), index));
        let cancelled = outcome(&mut groups, &replies).await;
        assert!(cancelled.refusal() == Refusal::None && cancelled.replies.is_empty());
        assert_eq!(groups.ask(group, get(name)).await, "$-1\r\n");
    }
}

#[tokio::test]
async fn a_booking_is_not_reported_before_its_entry_is_committed() {
    let mut groups = start().await;
    let held = Prepared::to_freeze(&groups.leader(3).replica).await.unwrap().hold(TIMEOUT).await.unwrap();
    let _replies = groups.submit(3, leg(incr(5, "a"), 0));
    groups.carry_a_while(NONE).await;
    assert_eq!(groups.last(REPORTS), None);
    held.release(0).await.unwrap();
    groups.carry_until(NONE, |groups| groups.last(REPORTS)).await;
}

#[tokio::test]
async fn a_lone_command_waits_only_for_the_bookings_that_it_has_found() {
    let mut groups = start().await;
    commit(&mut groups, incr(5, "a")).await;
    let first_verdict = groups.carry_until(VERDICTS, |groups| groups.last(VERDICTS)).await;
    let waiter = groups.submit(3, in_wait_queue(incr(6, "a")));
    let later = commit(&mut groups, incr(7, "a")).await;
    groups.deliver(&first_verdict);
    assert_eq!(text(reply(&waiter).await), ":2\r\n");
    assert_eq!(text(outcome(&mut groups, &later).await), ":3\r\n");
}

#[tokio::test]
async fn a_booked_key_does_not_expire_before_a_leg_that_was_committed_in_time() {
    let mut groups = start().await;
    groups.ask(3, run(4, any_slots(Id::Set, &["a", "1", "EX", "60"]))).await;
    let persist = commit(&mut groups, run(5, any_slots(Id::Persist, &["a"]))).await;
    groups.leader(3).clock.set_ahead_by(120_000);
    groups.carry_a_while(VERDICTS).await;
    assert_eq!(text(outcome(&mut groups, &persist).await), ":1\r\n");
}

#[tokio::test]
async fn a_move_waits_for_the_bookings_and_stops_further_ones() {
    let mut groups = start().await;
    let booked = commit(&mut groups, incr(5, "a")).await;
    let give = async |groups: &Groups| {
        let listed = Move { slots: SlotSet::from_slots([topology::slot_of(b"a")]), ..moves::listed() };
        groups
            .leader(3)
            .replica
            .shared()
            .load(move |group| source::give(group, &listed))
            .await
            .unwrap()
            .is_ok()
    };
    assert!(!give(&groups).await);
    let declined = reply(&groups.submit(3, leg(incr(6, "a"), 0))).await;
    assert!(declined.refusal() == Refusal::None && declined.replies.is_empty());
    outcome(&mut groups, &booked).await;
    assert!(give(&groups).await);
}

#[tokio::test]
async fn a_bundle_is_cancelled_if_its_verdict_would_precede_a_booking_in_time() {
    let mut groups = start().await;
    groups.leader(3).clock.set_ahead_by(120_000);
    let first = groups.submit(1, leg(incr(5, "b"), 0));
    // At the home's time, this lock would have expired before it is granted.
    let second = groups.submit(3, leg(run(5, any_slots(Id::Set, &["a", "1", "EX", "60"])), 1));
    for replies in [first, second] {
        let cancelled = outcome(&mut groups, &replies).await;
        assert!(cancelled.refusal() == Refusal::None && cancelled.replies.is_empty());
    }
}

#[tokio::test]
async fn a_home_that_does_not_answer_gets_no_further_keys() {
    let mut groups = start().await;
    let stuck = commit(&mut groups, incr(5, "a")).await;
    for _ in 0..8 {
        groups.carry_a_while(VERDICTS).await;
    }
    let declined = reply(&groups.submit(3, leg(incr(6, "d"), 1))).await;
    assert!(declined.refusal() == Refusal::None && declined.replies.is_empty());
    assert_eq!(groups.ask(3, get("d")).await, "$-1\r\n");
    outcome(&mut groups, &stuck).await;
    commit(&mut groups, incr(7, "d")).await;
}
