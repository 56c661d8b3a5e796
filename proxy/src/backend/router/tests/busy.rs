//! Tests which commands behind a long script get BUSY.

use proto::v1::{Batch, OwnScript, Refusal, RunningScript};

use super::{
    scripted::{A, commands_in, numbers, ok, refusal, router, sent, tag},
    *,
};

const BUSY: Result<Bytes, RouteError> = Err(RouteError::Script { is_function: false });

/// Returns a router whose first client has sent a script, and the batch of that.
fn with_script() -> (BatchRouter<Tag>, Batch) {
    let mut router = router();
    router.busy_after_ms = 500;
    let script = sent(&mut router, 0, 0);
    (router, script)
}

fn other(number: u64) -> Tag {
    Tag { client: 10 + number, number }
}

#[test]
fn refused_commands_get_busy_and_use_up_their_number_but_the_client_of_the_script_waits() {
    let (mut router, script) = with_script();
    assert_eq!(router.sender_of(&OwnScript { batch: script.id, ..OwnScript::default() }), Some(1));
    let mut waiting = Vec::new();
    for tags in [&[other(1), tag(2)][..], &[other(3)]] {
        tags.iter().for_each(|&tag| submit(&mut router, 0, 0, tag, true));
        waiting.extend(router.collect(0, A));
    }
    submit(&mut router, 0, 0, other(4), false);
    waiting.extend(router.collect(0, A));
    for batch in &waiting {
        assert_eq!(batch.busy_after_ms, 500);
        router.reply(500, refusal(batch, Refusal::BusyScript));
    }
    assert_eq!(answers(&mut router), [1, 3, 4].map(|number| (other(number), BUSY)));
    let again = router.collect(500, A);
    let shown =
        Vec::from_iter(again.iter().map(|batch| (batch.seq, commands_in(batch), batch.busy_after_ms)));
    assert_eq!(shown, [(2, 1, 0), (3, 0, 0)]);
    [&script].into_iter().chain(&again).for_each(|batch| router.reply(600, ok(batch)));
    assert_eq!(numbers(&answers(&mut router)), [(0, true), (2, true)]);
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn unsent_commands_get_busy_from_the_threshold_on() {
    let (mut router, script) = with_script();
    for (tag, write) in [(other(1), true), (other(2), false), (tag(3), true)] {
        submit(&mut router, 0, 0, tag, write);
    }
    let running = |ran_ms| RunningScript { group: script.group, ran_ms, ..RunningScript::default() };
    router.fail_behind_script(499, &running(499));
    assert!(answers(&mut router).is_empty());
    router.fail_behind_script(500, &running(500));
    assert_eq!(answers(&mut router), [2, 1].map(|number| (other(number), BUSY)));
    let rest = router.collect(500, A);
    [&script, &rest[0]].into_iter().for_each(|batch| router.reply(600, ok(batch)));
    assert_eq!(numbers(&answers(&mut router)), [(0, true), (3, true)]);
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn a_write_that_may_have_been_executed_never_gets_busy() {
    let (mut router, _) = with_script();
    router.disconnected(1, A);
    router.tick(200);
    let again = [1, 2, 3].into_iter().flat_map(|store| router.collect(200, StoreId(store))).last().unwrap();
    assert_eq!(again.busy_after_ms, 0);
    router.reply(600, refusal(&again, Refusal::BusyScript));
    assert!(answers(&mut router).is_empty());
}
