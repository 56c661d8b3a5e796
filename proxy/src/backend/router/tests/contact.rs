//! Tests of how the router follows the leader that answers probes, and refuses commands while it is cut off.

use super::{
    scripted::{A, B, ok, router, sent, tag},
    *,
};
use crate::{backend::router::activity::SCRIPT_GRACE_MS, transport::Contact};

const GROUP: GroupId = GroupId(7);

fn led_by(leader: StoreId) -> Contact {
    Contact::Led { leader, round: 1 }
}

#[test]
fn a_batch_leaves_a_silent_store_for_the_leader_that_answers() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router.contact_changed(1, GROUP, &led_by(A));
    assert!(router.collect(1, A).is_empty(), "a batch at the leader is not repeated");
    router.contact_changed(2, GROUP, &led_by(B));
    assert_eq!(effects(&mut router).wake, [B]);
    let again = router.collect(2, B);
    assert_eq!((again.len(), again[0].session, again[0].seq), (1, batch.session, batch.seq));
}

#[test]
fn a_leader_that_answers_ends_the_backoff() {
    let mut router = router();
    sent(&mut router, 0, 0);
    router.disconnected(1, A);
    assert!(router.collect(1, B).is_empty());
    router.contact_changed(1, GROUP, &led_by(B));
    assert_eq!(router.collect(1, B).len(), 1);
}

#[test]
fn a_router_that_is_cut_off_waits_only_for_writes_that_may_have_happened() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    submit(&mut router, 0, 0, tag(1), false);
    router.collect(0, A);
    submit(&mut router, 0, 0, tag(2), true);
    router.contact_changed(1, GROUP, &Contact::CutOff { unreachable: vec![A] });
    submit(&mut router, 1, 0, tag(3), true);
    let (timeout, cut_off) = (Err(RouteError::Timeout), Err(RouteError::CUT_OFF));
    assert_eq!(answers(&mut router), [(tag(1), timeout.clone()), (tag(2), timeout), (tag(3), cut_off)]);
    router.contact_changed(2, GROUP, &led_by(A));
    assert!(router.collect(2, A).is_empty(), "refused commands are never sent");
    router.reply(2, ok(&batch));
    assert_eq!(answers(&mut router), [(tag(0), Ok(Bytes::from_static(b"+OK\r\n")))]);
    sent(&mut router, 3, 4);
}

#[test]
fn replies_and_running_scripts_are_signs_of_life() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    assert!(!router.has_heard(1, GROUP, 100));
    router.reply(2, ok(&batch));
    assert!(router.has_heard(101, GROUP, 100) && !router.has_heard(102, GROUP, 100));
    router.script_running(200, GROUP);
    assert!(router.has_heard(SCRIPT_GRACE_MS, GROUP, 100));
}
