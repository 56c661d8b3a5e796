//! Tests which commands behind a long script get BUSY.

use proto::v1::{Batch, BatchReply, OwnScript, Refusal, RunningScript};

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

/// Returns the reply to a batch that was cut after so many commands.
fn cut(batch: &Batch, executed: usize) -> BatchReply {
    let mut answered = 0;
    let replies = replies_to(&batch.commands, |_| {
        answered += 1;
        let mut outcome = Vec::new();
        if answered > executed { wire::Outcome::Cut } else { wire::Outcome::Reply("+OK\r\n".into()) }
            .encode(0, &mut outcome);
        outcome
    });
    BatchReply { id: batch.id, replies, ..BatchReply::default() }
}

#[test]
fn the_script_of_a_cut_batch_goes_alone_and_no_later_command_overtakes_it() {
    let mut router = router();
    [other(0), tag(1), other(2)].into_iter().for_each(|tag| submit(&mut router, 0, 0, tag, true));
    let shared = router.collect(0, A).remove(0);
    let later = sent(&mut router, 0, 3);
    assert!(shared.is_shared && !later.is_shared);
    router.reply(100, refusal(&later, Refusal::OutOfOrder));
    router.reply(101, cut(&shared, 1));
    assert_eq!(numbers(&answers(&mut router)), [(0, true)]);

    let withdrawal = router.collect(101, A).remove(0);
    assert_eq!((withdrawal.seq, withdrawal.acked_seq, commands_in(&withdrawal)), (2, 0, 0));
    router.reply(102, ok(&withdrawal));
    let again = router.collect(102, A);
    let shown = Vec::from_iter(again.iter().map(|it| (it.seq, it.acked_seq, commands_in(it), it.is_shared)));
    assert_eq!(shown, [(3, 2, 1, false), (4, 2, 2, true)]);
    again.iter().for_each(|batch| router.reply(103, ok(batch)));
    assert_eq!(numbers(&answers(&mut router)), [(1, true), (2, true), (3, true)]);
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn a_cut_batch_of_reads_keeps_the_order_of_each_client() {
    let mut router = router();
    [other(0), tag(1), tag(2), other(3)].into_iter().for_each(|tag| submit(&mut router, 0, 0, tag, false));
    let shared = router.collect(0, A).remove(0);
    router.reply(100, cut(&shared, 1));
    let mut sizes = Vec::new();
    for _ in 0..2 {
        let batches = router.collect(100, A);
        batches.iter().for_each(|batch| router.reply(100, ok(batch)));
        sizes.push(Vec::from_iter(batches.iter().map(commands_in)));
    }
    assert_eq!(sizes, [vec![1, 1], vec![1]]);
    assert_eq!(numbers(&answers(&mut router)), [0, 1, 3, 2].map(|number| (number, true)));
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn cut_and_withdrawn_commands_get_busy_if_another_script_holds_up_the_withdrawal() {
    let mut router = router();
    router.busy_after_ms = 500;
    [tag(0), other(1)].into_iter().for_each(|tag| submit(&mut router, 0, 0, tag, true));
    let shared = router.collect(0, A).remove(0);
    let later = sent(&mut router, 0, 2);
    router.reply(100, refusal(&later, Refusal::OutOfOrder));
    router.reply(100, cut(&shared, 0));
    let withdrawal = router.collect(100, A).remove(0);
    router.fail_behind_script(
        600,
        &RunningScript { group: shared.group, ran_ms: 500, ..RunningScript::default() },
    );
    assert_eq!(answers(&mut router), [tag(0), other(1), tag(2)].map(|tag| (tag, BUSY)));
    router.reply(700, ok(&withdrawal));
    assert!(router.collect(700, A).is_empty());
    assert_eq!(router.queued_bytes(), 0);
}
