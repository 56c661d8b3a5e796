//! Tests that put the router through one scripted failure at a time.

use commands::Id;
use proto::v1::{Batch, BatchReply, LeaderHint, Refusal};
use topology::slot_of;

use super::*;
use crate::backend::router::{activity::SCRIPT_GRACE_MS, batch::ClosedCommands};

pub(super) const A: StoreId = StoreId(1);
pub(super) const B: StoreId = StoreId(2);

pub(super) fn tag(number: u64) -> Tag {
    Tag { client: 1, number }
}

/// Returns a router for one group that serves slots 0 and 1 and has replicas on stores 1, 2 and 3.
pub(super) fn router() -> BatchRouter<Tag> {
    with_limits(Limits { deadline_ms: 1000, ..Limits::default() })
}

fn with_limits(limits: Limits) -> BatchRouter<Tag> {
    let mut router = BatchRouter::new(limits, 42);
    router.routes_changed(0, routes(1, &[(7, &[0, 1], &[1, 2, 3])]));
    router
}

pub(super) fn ok(batch: &Batch) -> BatchReply {
    let replies = replies_to(&batch.commands, |_| b"+OK\r\n".to_vec());
    BatchReply { id: batch.id, replies, ..BatchReply::default() }
}

pub(super) fn refusal(batch: &Batch, refusal: Refusal) -> BatchReply {
    BatchReply { id: batch.id, refusal: refusal.into(), ..BatchReply::default() }
}

/// Submits a write, and returns the batch in which it is sent to store A.
pub(super) fn sent(router: &mut BatchRouter<Tag>, now_ms: u64, number: u64) -> Batch {
    submit(router, now_ms, 0, tag(number), true);
    assert!(effects(router).replies.is_empty());
    let mut batches = router.collect(now_ms, A);
    assert_eq!(batches.len(), 1);
    batches.remove(0)
}

pub(super) fn numbers(answers: &[Answer]) -> Vec<(u64, bool)> {
    answers.iter().map(|(tag, result)| (tag.number, result.is_ok())).collect()
}

pub(super) fn commands_in(batch: &Batch) -> usize {
    wire::commands(&batch.commands).count()
}

#[test]
fn queued_commands_are_sent_in_one_batch() {
    let mut router = router();
    for number in 0..10 {
        submit(&mut router, 0, (number % 2) as u16, tag(number), true);
    }
    assert_eq!(effects(&mut router).wake, [A], "woken once");
    let batches = router.collect(0, A);
    assert_eq!((batches.len(), batches[0].seq, commands_in(&batches[0])), (1, 1, 10));
    assert!(router.collect(0, A).is_empty());
    router.reply(1, ok(&batches[0]));
    assert_eq!(answers(&mut router).len(), 10);
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn only_single_reads_share_a_batch_while_the_group_uses_its_disk() {
    let mut router = with_limits(Limits { disk_batches_in_flight_max: 3, ..Limits::default() });
    let mut sizes = |uses_disk| {
        for (number, client) in (0..).zip([1, 2, 3, 3, 4, 4, 5, 5]) {
            submit(&mut router, 0, 0, Tag { client, number }, false);
        }
        let batches = router.collect(0, A);
        batches.iter().for_each(|batch| router.reply(0, BatchReply { uses_disk, ..ok(batch) }));
        assert_eq!(numbers(&answers(&mut router)), [0, 1, 2, 3, 4, 5, 6, 7].map(|number| (number, true)));
        assert_eq!(router.queued_bytes(), 0);
        batches.iter().map(|batch| (commands_in(batch), batch.are_independent)).collect::<Vec<_>>()
    };
    assert_eq!(sizes(true), [(8, false)]);
    assert_eq!(sizes(false), [(2, true), (2, false), (4, false)]);
    assert_eq!(sizes(false), [(8, false)]);
}

/// Builds a successful reply to `batch`, split into chunks with the given numbers of replies.
fn chunks(batch: &Batch, lengths: &[usize]) -> Vec<BatchReply> {
    let mut commands = wire::commands(&batch.commands).map(|command| command.expect("well formed"));
    let mut left = commands_in(batch);
    let mut chunk = |length: usize| {
        let mut replies = Vec::new();
        commands.by_ref().take(length).for_each(|_| wire::put_bytes(&mut replies, b"+OK\r\n"));
        left -= length;
        BatchReply { id: batch.id, replies: replies.into(), more: left > 0, ..BatchReply::default() }
    };
    lengths.iter().map(|&length| chunk(length)).collect()
}

#[test]
fn a_script_report_is_valid_for_the_grace_period() {
    let mut router = router();
    let group = GroupId(7);
    assert!(!router.runs_script(0, group));
    router.script_running(5, group);
    assert!(router.runs_script(SCRIPT_GRACE_MS, group) && !router.runs_script(5 + SCRIPT_GRACE_MS, group));
}

#[test]
fn a_long_reply_is_delivered_in_chunks() {
    let mut router = router();
    (0..10).for_each(|number| submit(&mut router, 0, 0, tag(number), false));
    effects(&mut router);
    let batches = router.collect(0, A);
    let [first, second, third] = &chunks(&batches[0], &[3, 1, 6])[..] else { panic!("three pieces") };
    router.reply(900, first.clone());
    assert_eq!(numbers(&answers(&mut router)), [(0, true), (1, true), (2, true)]);
    // Each chunk extends the deadline of the commands that are still unanswered.
    router.tick(1500);
    assert!(answers(&mut router).is_empty());
    router.reply(1800, second.clone());
    assert_eq!(numbers(&answers(&mut router)), [(3, true)]);
    router.tick(2500);
    router.reply(2600, third.clone());
    assert_eq!(answers(&mut router).len(), 6);
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn tracked_keys_are_reported_with_the_reply_of_their_command() {
    let mut router = router();
    for number in 0..5 {
        let args: [&[u8]; 1] = [b"k"];
        let (target, flags) = (Target::Slot(slot(0)), wire::FLAG_TRACKED);
        let command = Outgoing {
            promise: None,
            slots: None,
            target,
            id: READ,
            flags,
            db: 0,
            args: &args,
            write: false,
            writer: 0,
            announced: false,
        };
        router.submit(0, &command, Tag { client: number, number });
    }
    let batch = router.collect(0, A).remove(0);
    let mut all = Vec::new();
    (0..5).for_each(|at| wire::put_read(&mut all, at, b"k"));
    let reported = [Some(all.into()), Some(Bytes::new()), Some(Bytes::new()), None];
    let learned = chunks(&batch, &[2, 1, 1, 1]).into_iter().zip(reported).map(|(chunk, reads)| {
        router.reply(1, BatchReply { reads, ..chunk });
        let Effects { tracked_reads, untracked_clients, .. } = effects(&mut router);
        (tracked_reads.into_iter().map(|(client, _)| client).collect::<Vec<_>>(), untracked_clients)
    });
    let expected = [(vec![0, 1], vec![]), (vec![2], vec![]), (vec![3], vec![]), (vec![], vec![4])];
    assert_eq!(learned.collect::<Vec<_>>(), expected);
}

#[test]
fn more_replies_than_tracked_commands_are_ignored() {
    let mut router = router();
    let (target, flags, args) = (Target::Slot(slot(0)), wire::FLAG_TRACKED, [&b"k"[..]]);
    let command = Outgoing {
        promise: None,
        slots: None,
        target,
        id: READ,
        flags,
        db: 0,
        args: &args,
        write: false,
        writer: 0,
        announced: false,
    };
    router.submit(0, &command, tag(0));
    let batch = router.collect(0, A).remove(0);
    let chunk = chunks(&batch, &[1]).remove(0);
    router.reply(1, BatchReply { replies: chunk.replies.repeat(3).into(), more: true, reads: None, ..chunk });
    assert_eq!(answers(&mut router).len(), 1);
}

#[test]
fn a_partly_answered_batch_is_resent() {
    for write in [false, true] {
        let mut router = router();
        (0..4).for_each(|number| submit(&mut router, 0, 0, tag(number), write));
        let batches = router.collect(0, A);
        router.reply(1, chunks(&batches[0], &[2, 2]).remove(0));
        assert_eq!(answers(&mut router).len(), 2);
        router.disconnected(2, A);
        let again = (2..900)
            .find_map(|now| [A, B, StoreId(3)].iter().find_map(|&store| router.collect(now, store).pop()));
        let again = again.expect("sent again");
        assert_eq!((again.seq, commands_in(&again)), (u64::from(write), 4));
        let answered = chunks(&again, &[1, 3]).into_iter().map(|chunk| {
            router.reply(900, chunk);
            numbers(&answers(&mut router))
        });
        assert_eq!(answered.collect::<Vec<_>>(), [vec![], vec![(2, true), (3, true)]]);
        assert_eq!(router.queued_bytes(), 0);
    }
}

#[test]
fn a_batch_names_the_announced_slots_only_if_a_command_concerns_them() {
    let mut router = router();
    let me = topology::ProxyId::of_address("h", 1);
    for (version, number) in [(2, 5), (3, 7)] {
        let mut state = router.routes().state.clone();
        (state.version, state.format) = (Version(version), topology::FORMAT);
        let slots = topology::SlotSet::from_slots([slot(1), slot(number)]);
        let proxy = topology::Proxy { slots, live: true, ..topology::Proxy::default() };
        state.proxies = [(me.clone(), proxy)].into();
        router.routes_changed(0, Arc::new(Routes::of(state, &me)));
        for announced in [false, true] {
            let (target, args) = (Target::Group(GroupId(7)), []);
            let id = Id::Dbsize as u16;
            let command = Outgoing {
                promise: None,
                slots: None,
                target,
                id,
                flags: 0,
                db: 0,
                args: &args,
                write: false,
                writer: 0,
                announced,
            };
            router.submit(0, &command, tag(1));
            let batch = router.collect(0, A).remove(0);
            router.reply(0, ok(&batch));
            let bounds = batch.announced.map(|slots| slots.bounds);
            let number = u32::from(number);
            assert_eq!(bounds, announced.then(|| vec![1, 1, number, number]));
        }
    }
}

#[test]
fn batches_in_flight_are_bounded_and_the_rest_grows() {
    let mut router = router();
    let limit = Limits::default().write_batches_in_flight_max;
    let first = sent(&mut router, 0, 0);
    for number in 1..limit {
        sent(&mut router, 0, number as u64);
    }
    for number in 0..5 {
        submit(&mut router, 0, 0, tag(100 + number), true);
    }
    assert!(router.collect(0, A).is_empty());
    effects(&mut router);
    router.reply(1, ok(&first));
    assert_eq!(effects(&mut router).wake, [A]);
    let next = router.collect(1, A);
    assert_eq!((next.len(), commands_in(&next[0]), next[0].seq), (1, 5, limit as u64 + 1));
    assert_eq!(next[0].acked_seq, 1);
}

#[test]
fn batches_are_bounded_in_bytes() {
    let limits = Limits { batch_bytes_max: 64, message_bytes_max: 128, ..Limits::default() };
    let mut router = with_limits(limits);
    for number in 0..40 {
        submit(&mut router, 0, 0, tag(number), true);
    }
    let first = router.collect(0, A);
    assert!(first.len() < 4 && first.iter().all(|b| b.commands.len() < 128));
    let mut total: usize = first.iter().map(commands_in).sum();
    let mut open = first;
    while let Some(batch) = open.pop() {
        router.reply(0, ok(&batch));
        let more = router.collect(0, A);
        total += more.iter().map(commands_in).sum::<usize>();
        open.extend(more);
    }
    assert_eq!(total, 40);
}

#[test]
fn reads_do_not_wait_for_other_clients_writes() {
    let mut router = router();
    submit(&mut router, 0, 0, Tag { client: 1, number: 0 }, true);
    submit(&mut router, 0, 0, Tag { client: 2, number: 1 }, false);
    submit(&mut router, 0, 0, Tag { client: 1, number: 2 }, false);
    let batches = router.collect(0, A);
    let shape: Vec<_> = batches.iter().map(|b| (b.seq, commands_in(b))).collect();
    assert_eq!(
        shape,
        [(0, 1), (1, 1)],
        "the reader's own batch first; the writer's read stays behind its write"
    );
}

#[test]
fn a_refused_batch_follows_the_hint_at_once_under_its_number() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router.reply(5, BatchReply { leader_hint: B.0, ..refusal(&batch, Refusal::NotLeader) });
    assert_eq!(effects(&mut router).wake, [B]);
    assert!(router.collect(5, A).is_empty());
    let again = router.collect(5, B);
    assert_eq!((again.len(), again[0].seq, &again[0].commands), (1, 1, &batch.commands));
    assert_eq!(again[0].session, batch.session);
    assert_ne!(again[0].id, batch.id);
    router.reply(6, ok(&batch));
    assert!(answers(&mut router).is_empty(), "the answer of a given-up attempt");
    router.reply(7, ok(&again[0]));
    assert_eq!(numbers(&answers(&mut router)), [(0, true)]);
}

#[test]
fn without_a_hint_replicas_are_tried_in_turn_with_pauses() {
    let mut router = router();
    let mut batch = sent(&mut router, 0, 0);
    let mut now_ms = 0;
    let mut seen = vec![A];
    for _ in 0..6 {
        router.reply(now_ms, refusal(&batch, Refusal::NotLeader));
        let next = router.next_timer_ms(now_ms).expect("a pause");
        assert!(next > now_ms, "never at once");
        now_ms = next;
        effects(&mut router);
        router.tick(now_ms);
        let store = effects(&mut router).wake[0];
        seen.push(store);
        batch = router.collect(now_ms, store).remove(0);
    }
    assert_eq!(seen.iter().map(|s| s.0).collect::<Vec<_>>(), [1, 2, 3, 1, 2, 3, 1]);
    assert!(now_ms < 400);
}

#[test]
fn pauses_grow_while_no_replica_accepts_connections() {
    let mut router = router();
    submit(&mut router, 0, 0, tag(0), true);
    let (mut now_ms, mut pauses) = (0, Vec::new());
    let mut woken = effects(&mut router).wake;
    for _ in 0..5 {
        router.disconnected(now_ms, woken[0]);
        assert!(effects(&mut router).wake.is_empty(), "not at once: {pauses:?}");
        let next_ms = router.next_timer_ms(now_ms).expect("a pause");
        pauses.push(next_ms - now_ms);
        now_ms = next_ms;
        router.tick(now_ms);
        woken = effects(&mut router).wake;
    }
    assert!(pauses[0] <= 2 && pauses[4] >= 16, "{pauses:?}");
}

#[test]
fn everything_unanswered_is_repeated_in_order_when_a_stream_breaks() {
    let mut router = router();
    let first = sent(&mut router, 0, 0);
    let second = sent(&mut router, 0, 1);
    submit(&mut router, 0, 0, tag(2), true);
    router.reply(1, ok(&second));
    let now_ms = 10;
    router.disconnected(now_ms, A);
    router.tick(now_ms + 3);
    let again = router.collect(now_ms + 3, B);
    let seqs: Vec<_> = again.iter().map(|b| b.seq).collect();
    assert_eq!(seqs, [1, 3], "the unanswered batch first, then the new one");
    assert_eq!(again[0].commands, first.commands);
    assert_eq!(again[0].acked_seq, 0, "nothing below an un-answered number is acknowledged");
}

#[test]
fn nothing_new_overtakes_a_refused_batch() {
    let mut router = router();
    let first = sent(&mut router, 0, 0);
    let second = sent(&mut router, 0, 1);
    router.reply(1, refusal(&first, Refusal::Overloaded));
    submit(&mut router, 1, 0, tag(2), true);
    assert!(router.collect(400, A).is_empty(), "the second attempt is still under way");
    router.reply(400, refusal(&second, Refusal::OutOfOrder));
    let again: Vec<_> = router.collect(400, A).iter().map(|b| b.seq).collect();
    assert_eq!(again, [1, 2, 3]);
}

#[test]
fn an_answer_that_never_comes_is_not_waited_for_forever() {
    let mut router = router();
    let first = sent(&mut router, 0, 0);
    sent(&mut router, 0, 1);
    router.reply(1, refusal(&first, Refusal::Overloaded));
    let due = (1..1000).find(|&now| !router.collect(now, A).is_empty());
    assert!(due.is_some_and(|at| (100..900).contains(&at)), "{due:?}");
}

#[test]
fn a_read_and_a_write_of_one_client_are_never_in_flight_together() {
    for writes_first in [true, false] {
        let mut router = router();
        submit(&mut router, 0, 0, tag(0), writes_first);
        let first = router.collect(0, A).remove(0);
        submit(&mut router, 0, 0, tag(1), !writes_first);
        assert!(router.collect(0, A).is_empty());
        router.reply(1, refusal(&first, Refusal::NotLeader));
        let [again] = router.collect(20, B).try_into().unwrap();
        router.reply(21, ok(&again));
        let [second] = router.collect(21, B).try_into().unwrap();
        assert_eq!([again.seq, second.seq], [writes_first, !writes_first].map(u64::from));
    }
}

#[test]
fn a_lost_session_fails_only_writes_that_may_have_happened() {
    let mut router = router();
    let first = sent(&mut router, 0, 0);
    router.disconnected(1, A);
    effects(&mut router);
    submit(&mut router, 5, 0, tag(1), true);
    let again = router.collect(10, B);
    assert_eq!(again.iter().map(|b| b.seq).collect::<Vec<_>>(), [1, 2]);
    router.reply(11, refusal(&again[0], Refusal::SessionExpired));
    router.reply(11, refusal(&again[1], Refusal::SessionExpired));
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::Unknown))]);
    let renewed = router.collect(200, B);
    assert_eq!(renewed.len(), 1);
    assert_eq!((renewed[0].seq, renewed[0].acked_seq), (1, 0));
    assert_ne!(renewed[0].session, first.session);
    router.reply(201, ok(&renewed[0]));
    assert_eq!(numbers(&answers(&mut router)), [(1, true)]);
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn a_session_that_expired_while_idle_fails_no_command() {
    let mut router = router();
    let first = sent(&mut router, 0, 0);
    router.reply(0, ok(&first));
    effects(&mut router);
    let late = sent(&mut router, 100_000, 1);
    router.reply(100_001, refusal(&late, Refusal::SessionExpired));
    let renewed = router.collect(100_001, A);
    assert_eq!((renewed.len(), renewed[0].seq), (1, 1));
    router.reply(100_002, ok(&renewed[0]));
    assert_eq!(numbers(&answers(&mut router)), [(1, true)]);
}

#[test]
fn a_session_that_is_forever_out_of_order_is_renewed() {
    let mut router = router();
    let mut batch = sent(&mut router, 0, 0);
    let first = batch.session;
    let mut now_ms = 0;
    while batch.session == first {
        assert!(now_ms < 900, "still the old session");
        router.reply(now_ms, refusal(&batch, Refusal::OutOfOrder));
        batch = loop {
            now_ms += 1;
            router.tick(now_ms);
            if let Some(batch) = router.collect(now_ms, A).pop() {
                break batch;
            }
        };
    }
    assert_eq!(batch.seq, 1);
}

#[test]
fn a_moved_slot_is_routed_again_after_its_number_is_used_up() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router.reply(1, BatchReply { topology_version: 2, ..refusal(&batch, Refusal::WrongGroup) });
    router.routes_changed(1, routes(2, &[(7, &[1], &[1]), (8, &[0], &[2])]));
    assert!(router.collect(1, B).is_empty(), "an attempt of it may still be executed");
    let empty = router.collect(1, A).remove(0);
    assert_eq!((empty.seq, empty.commands.len()), (1, 0));
    router.reply(2, ok(&empty));
    let moved = router.collect(2, B).remove(0);
    assert_eq!((moved.group, moved.seq, &moved.commands), (8, 1, &batch.commands));
    assert_eq!(moved.topology_version, 2);
    router.reply(3, ok(&moved));
    assert_eq!(numbers(&answers(&mut router)), [(0, true)]);
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn a_withdrawn_batch_that_was_executed_answers_after_all() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router.reply(1, refusal(&batch, Refusal::WrongGroup));
    let empty = router.collect(1, A).remove(0);
    assert!(empty.commands.is_empty());
    router.reply(2, BatchReply { id: empty.id, ..ok(&batch) });
    let late = BatchReply { id: empty.id, ..ok(&batch) };
    router.reply(2, late);
    assert_eq!(numbers(&answers(&mut router)), [(0, true)]);
}

#[test]
fn a_closed_slot_is_tried_again_after_a_pause() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router.reply(0, BatchReply { topology_version: 1, ..refusal(&batch, Refusal::WrongGroup) });
    let empty = router.collect(0, A).remove(0);
    router.reply(0, ok(&empty));
    let due = (0..100).find(|&now| {
        router.tick(now);
        router.collect(now, A).iter().any(|b| b.seq == 2 && b.commands == batch.commands)
    });
    assert!(due.is_some_and(|at| at > 0), "{due:?}");
}

#[test]
fn newer_commands_for_a_moved_slot_queue_behind_those_under_way() {
    let mut router = router();
    let old = sent(&mut router, 0, 0);
    router.routes_changed(1, routes(2, &[(7, &[1], &[1]), (8, &[0], &[2])]));
    submit(&mut router, 1, 0, tag(1), true);
    assert!(router.collect(1, B).is_empty());
    router.reply(2, ok(&old));
    let next = router.collect(2, B);
    assert_eq!((next.len(), next[0].group), (1, 8));
    submit(&mut router, 3, 0, tag(2), true);
    assert_eq!(router.collect(3, B).len(), 1, "the barrier is gone");
}

fn submit_mset(router: &mut BatchRouter<Tag>, now_ms: u64, number: u64) {
    let args: [&[u8]; 4] = [b"a", b"1", b"b", b"2"];
    let (target, id) = (Target::Slot(slot_of(b"a")), Id::Mset as u16);
    let command = Outgoing {
        promise: None,
        slots: None,
        target,
        id,
        flags: 0,
        db: 0,
        args: &args,
        write: true,
        writer: 0,
        announced: false,
    };
    router.submit(now_ms, &command, tag(number));
}

#[test]
fn a_command_fails_when_its_slots_move_to_different_groups() {
    let (a, b) = (slot_of(b"a").number(), slot_of(b"b").number());
    let mut router = BatchRouter::new(Limits::default(), 42);
    router.routes_changed(0, routes(1, &[(7, &[a, b], &[1])]));
    submit_mset(&mut router, 0, 0);
    let batch = router.collect(0, A).remove(0);
    router.reply(1, BatchReply { topology_version: 2, ..refusal(&batch, Refusal::WrongGroup) });
    let empty = router.collect(1, A).remove(0);
    router.reply(2, ok(&empty));
    router.routes_changed(3, routes(2, &[(7, &[a], &[1]), (8, &[b], &[2])]));
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::Scattered))]);
    assert_eq!((router.collect(3, A).len(), router.collect(3, B).len()), (0, 0));
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn a_command_queues_behind_those_under_way_for_any_of_its_slots() {
    let (a, b) = (slot_of(b"a").number(), slot_of(b"b").number());
    let mut router = BatchRouter::new(Limits::default(), 42);
    router.routes_changed(0, routes(1, &[(7, &[b], &[1]), (8, &[a], &[2])]));
    submit(&mut router, 0, b, tag(0), true);
    let old = router.collect(0, A).remove(0);
    router.routes_changed(1, routes(2, &[(7, &[], &[1]), (8, &[a, b], &[2])]));
    submit_mset(&mut router, 1, 1);
    assert!(router.collect(1, B).is_empty());
    router.reply(2, ok(&old));
    assert_eq!(router.collect(2, B).len(), 1);
}

#[test]
fn a_store_is_woken_again_after_its_stream_broke() {
    let mut router = router();
    submit(&mut router, 0, 0, tag(0), false);
    assert_eq!(effects(&mut router).wake, [A]);
    router.tick(1000);
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::Timeout))]);
    router.disconnected(1001, A);
    submit(&mut router, 2000, 0, tag(1), false);
    assert_eq!(effects(&mut router).wake, [A]);
}

#[test]
fn a_leader_that_dies_during_a_script_is_not_waited_for() {
    let mut router = router();
    sent(&mut router, 0, 0);
    router.script_running(1, GroupId(7));
    router.disconnected(2, A);
    effects(&mut router);
    router.tick(12);
    assert_eq!(effects(&mut router).wake, [B]);
}

#[test]
fn more_replies_than_commands_do_not_panic_the_slow_report() {
    let router = with_limits(Limits { late_us: Arc::default(), ..Limits::default() });
    router.report_slow(0, &ClosedCommands::default(), 3);
}

#[test]
fn deadline_errors_distinguish_unsent_from_possibly_executed() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    submit(&mut router, 0, 0, tag(1), false);
    router.collect(0, A);
    for number in 10..13 {
        sent(&mut router, 0, number);
    }
    submit(&mut router, 0, 0, tag(2), true);
    router.tick(999);
    assert!(answers(&mut router).is_empty());
    router.tick(1000);
    let mut answers = answers(&mut router);
    answers.sort_by_key(|(tag, _)| *tag);
    let errors: Vec<_> = answers.into_iter().map(|(tag, result)| (tag.number, result.err())).collect();
    let (unknown, timeout) = (Some(RouteError::Unknown), Some(RouteError::Timeout));
    let expected = [
        (0, unknown.clone()),
        (1, timeout.clone()),
        (2, timeout),
        (10, unknown.clone()),
        (11, unknown.clone()),
        (12, unknown),
    ];
    assert_eq!(errors, expected);
    router.disconnected(1001, A);
    router.tick(1010);
    let again = router.collect(1010, B);
    assert_eq!(
        again.iter().map(|b| b.seq).collect::<Vec<_>>(),
        [1, 2, 3, 4],
        "numbers are used up in any case"
    );
    assert!(again.iter().all(|b| b.commands.is_empty()), "timed-out commands are not resent");
    assert_eq!(again[0].session, batch.session);
    for batch in &again {
        router.reply(1011, ok(batch));
    }
    assert!(self::answers(&mut router).is_empty());
    assert_eq!((router.queued_bytes(), router.next_timer_ms(1011)), (0, None));
}

#[test]
fn timed_out_commands_do_not_count_towards_the_limits() {
    let (write_batches_in_flight_max, queued_bytes_congested) = (4, 500);
    let limits = Limits {
        deadline_ms: 1000,
        write_batches_in_flight_max,
        queued_bytes_congested,
        ..Limits::default()
    };
    let mut router = with_limits(limits);
    let mut sent_batches = Vec::new();
    for number in 0..4 {
        sent_batches.push(sent(&mut router, 0, number));
    }
    for number in 4..8 {
        submit(&mut router, 0, 0, tag(number), true);
        submit(&mut router, 0, 1, Tag { client: 2, number }, false);
    }
    sent_batches.extend(router.collect(0, A));
    assert!(router.is_congested(true));
    router.tick(1000);
    assert_eq!(answers(&mut router).len(), 12);
    assert_eq!(
        (router.is_congested(true), router.queued_bytes()),
        (false, 0),
        "freed although the group has not replied"
    );
    // Two batches were executed after all: one's reply arrives late, the other's comes in response to its
    // empty resend.
    router.reply(1005, ok(&sent_batches[0]));
    router.disconnected(1005, A);
    let again = router.collect(1100, B);
    assert!(again.iter().all(|b| b.commands.is_empty()));
    router.reply(1101, BatchReply { id: again[0].id, ..ok(&sent_batches[1]) });
    again[1..].iter().for_each(|batch| router.reply(1101, ok(batch)));
    assert!(answers(&mut router).is_empty());
    submit(&mut router, 1101, 0, tag(9), true);
    let next = router.collect(1200, B).remove(0);
    assert_eq!((next.seq, next.acked_seq, commands_in(&next)), (5, 4, 1));
    router.reply(1201, ok(&next));
    assert_eq!(numbers(&answers(&mut router)), [(9, true)]);
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn an_attempt_that_is_never_answered_does_not_hold_its_place_forever() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router.tick(1000);
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::Unknown))]);
    submit(&mut router, 1000, 0, tag(1), true);
    let next: Vec<_> = router.collect(1010, A).iter().map(|b| (b.seq, commands_in(b))).collect();
    assert_eq!(next, [(1, 0), (2, 1)]);
    router.reply(1011, ok(&batch));
    assert!(answers(&mut router).is_empty());
}

#[test]
fn a_refused_write_times_out_as_not_executed() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router.reply(1, refusal(&batch, Refusal::NotLeader));
    submit(&mut router, 500, 0, tag(1), true);
    router.tick(1000);
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::Timeout))]);
    let next: Vec<_> = router.collect(1000, B).iter().map(|b| (b.seq, commands_in(b))).collect();
    assert_eq!(next, [(1, 0), (2, 1)], "its number is used up, its command is gone");
}

#[test]
fn a_responsive_leader_is_kept_despite_an_outdated_hint() {
    let mut router = router();
    let first = sent(&mut router, 0, 0);
    router.reply(100, ok(&first));
    effects(&mut router);
    sent(&mut router, 110, 1);
    let hint = LeaderHint { group: 7, store_id: B.0, term: 5 };
    router.leaders_reported(120, &[hint]);
    assert!(router.collect(120, B).is_empty());
    router.leaders_reported(1000, &[hint]);
    assert_eq!(router.collect(1000, B).len(), 1, "the old leader has not replied since");
}

#[test]
fn commands_wait_for_the_first_topology() {
    let mut router = BatchRouter::new(Limits::default(), 1);
    submit(&mut router, 0, 0, tag(0), true);
    router.tick(50);
    assert!(answers(&mut router).is_empty());
    router.routes_changed(60, routes(1, &[(7, &[0], &[1])]));
    assert_eq!(router.collect(60, A).len(), 1);
}

#[test]
fn commands_for_unserved_slots_fail_at_once() {
    let mut router = router();
    submit(&mut router, 0, 9, tag(0), true);
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::ClusterDown("Hash slot not served")))]);
}

#[test]
fn removing_a_group_fails_writes_in_doubt_and_reroutes_the_rest() {
    let mut router = router();
    sent(&mut router, 0, 0);
    router.disconnected(1, A);
    submit(&mut router, 1, 0, tag(1), true);
    effects(&mut router);
    router.routes_changed(2, routes(2, &[(8, &[0, 1], &[2])]));
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::Unknown))]);
    let next = router.collect(2, B);
    assert_eq!((next.len(), next[0].group, next[0].seq), (1, 8, 1));
}

#[test]
fn the_leader_that_meta_names_is_followed() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    let hint = |store: StoreId, term| LeaderHint { group: 7, store_id: store.0, term };
    router.leaders_reported(1, &[hint(B, 5)]);
    let again = router.collect(1, B);
    assert_eq!((again.len(), again[0].seq), (1, batch.seq));
    router.leaders_reported(2, &[hint(A, 4), hint(StoreId(99), 9)]);
    assert!(router.collect(2, A).is_empty(), "old terms and unknown stores are ignored");
    router.reply(3, ok(&again[0]));
    assert_eq!(numbers(&answers(&mut router)), [(0, true)]);
}

#[test]
fn queued_bytes_are_bounded() {
    let limits = Limits { queued_bytes_congested: 500, queued_bytes_max: 1000, ..Limits::default() };
    let mut router = with_limits(limits);
    let mut number = 0;
    while answers(&mut router).is_empty() {
        submit(&mut router, 0, 0, tag(number), true);
        number += 1;
        assert!(number < 100);
    }
    assert!(router.is_congested(true) && router.is_congested(false));
    for batch in router.collect(0, A) {
        router.reply(0, ok(&batch));
    }
    assert!(!router.is_congested(true));
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn a_malformed_answer_fails_its_commands_only() {
    let mut router = router();
    let batch = sent(&mut router, 0, 0);
    router
        .reply(0, BatchReply { id: batch.id, replies: Bytes::from_static(&[200]), ..BatchReply::default() });
    assert_eq!(answers(&mut router), [(tag(0), Err(RouteError::Unknown))]);
    let unknown = BatchReply { id: u64::MAX, ..BatchReply::default() };
    router.reply(0, unknown);
    assert!(answers(&mut router).is_empty());
}
