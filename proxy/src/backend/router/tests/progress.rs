//! Tests that a deadline counts from the last progress of a command's queue.

use proto::v1::{Batch, Refusal, WaitingBatch};

use super::{
    scripted::{A, numbers, ok, refusal, router, sent, tag},
    *,
};

fn waits(batch: &Batch) -> WaitingBatch {
    WaitingBatch { group: batch.group, id: batch.id }
}

#[test]
fn a_write_waits_while_the_leader_reports_it_and_fails_a_deadline_after_the_last_report() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    for now_ms in (900..9000).step_by(900) {
        router.batch_waits(now_ms, waits(&batch));
        router.tick(now_ms + 899);
        assert!(answers(&mut router).is_empty() && router.collect(now_ms + 899, A).is_empty());
        assert!(router.has_heard(now_ms, GroupId(batch.group), 100));
    }
    router.tick(9100);
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::Unknown))]);
}

#[test]
fn the_replies_to_earlier_batches_are_progress_but_not_those_to_later_reads() {
    let mut router = router();
    let batches = [0, 1, 2].map(|number| sent(&mut router, 0, number));
    for (now_ms, batch) in [900, 1800].into_iter().zip(&batches) {
        router.reply(now_ms, ok(batch));
        router.tick(now_ms + 800);
    }
    assert_eq!(numbers(&answers(&mut router)), [(0, true), (1, true)]);
    submit(&mut router, 2700, 0, Tag { client: 2, number: 3 }, false);
    let read = router.collect(2700, A);
    router.reply(2700, ok(&read[0]));
    router.tick(2800);
    assert_eq!(numbers(&answers(&mut router)), [(3, true), (2, false)]);
}

#[test]
fn a_command_that_its_group_keeps_refusing_fails_although_the_group_advances() {
    let mut router = router();
    submit(&mut router, 0, 0, tag(0), true);
    let fails = |now_ms: &u64| {
        router.tick(*now_ms);
        for batch in router.collect(*now_ms, A) {
            router.batch_waits(*now_ms, waits(&batch));
            let is_withdrawal = batch.commands.is_empty();
            router.reply(
                *now_ms,
                if is_withdrawal { ok(&batch) } else { refusal(&batch, Refusal::WrongGroup) },
            );
        }
        !answers(&mut router).is_empty()
    };
    assert_eq!((0..5000).step_by(50).find(fails), Some(1000));
}

#[test]
fn a_command_that_moves_to_another_group_keeps_its_renewed_deadline() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router.batch_waits(5000, waits(&batch));
    router.routes_changed(5000, routes(2, &[(7, &[1], &[1, 2, 3]), (8, &[0], &[1, 2, 3])]));
    router.reply(5000, refusal(&batch, Refusal::WrongGroup));
    let mut groups = Vec::new();
    for now_ms in [5200, 5400, 5600] {
        router.tick(now_ms);
        for batch in router.collect(now_ms, A) {
            groups.push(batch.group);
            router.reply(now_ms, ok(&batch));
        }
    }
    assert_eq!((groups, numbers(&answers(&mut router))), (vec![7, 8], vec![(0, true)]));
}
