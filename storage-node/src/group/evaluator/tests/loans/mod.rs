//! Tests the invariants of loans at the moments at which they are hardest to keep.

mod blocked;
mod bundles;
mod charge;
mod delays;
mod distances;
mod groups;
mod jobs;
mod model;
mod searches;
mod wide;

use std::sync::atomic::Ordering;

use bytes::Bytes;
use datatypes::Random;
use proto::v1::loan_message::Body;
use topology::{EvictionPolicy, moves::Move};

use self::groups::{Groups, any_slots, arrived, desired, in_wait_queue, run};
use super::*;
use crate::{
    group::Thread,
    transfer::{freeze::Prepared, moves::source},
};

const DEFERRED: &str = "\x04";
const NONE: fn(&Body) -> bool = |_| false;
const REQUESTS: fn(&Body) -> bool = |body| matches!(body, Body::Request(_));
const LENDS: fn(&Body) -> bool = |body| matches!(body, Body::Lend(_));
const RECALLS: fn(&Body) -> bool = |body| matches!(body, Body::Recall(_));
const RETURNS: fn(&Body) -> bool = |body| matches!(body, Body::GiveBack(_));
const STORED_RETURNS: fn(&Body) -> bool = |body| matches!(body, Body::GiveBack(it) if it.number != 0);
const CONFIRMATIONS: fn(&Body) -> bool = |body| matches!(body, Body::Done(_));

fn incr(session: u64, key: &str) -> Batch {
    run(session, any_slots(Id::Incr, &[key]))
}

fn get(key: &str) -> Batch {
    run(0, any_slots(Id::Get, &[key]))
}

#[tokio::test]
async fn a_lender_does_not_touch_a_lent_key_however_long_it_waits_and_whoever_leads() {
    let mut groups = Groups::start().await;
    groups.ask(3, run(5, any_slots(Id::Set, &["a", "1", "EX", "60"]))).await;
    let persist = run(6, [any_slots(Id::Persist, &["a"]), any_slots(Id::Incr, &["a"])].concat());
    assert_eq!(groups.execute(1, persist, STORED_RETURNS).await, ":1\r\n");
    let replies = Arc::<ReplyQueue>::default();
    let direct = || Incoming::new(get("a"), replies.clone());
    until(|| groups.leader(3).replica.shared().read_directly(direct(), Thread::Node).is_none()).await;
    assert_eq!(text(reply(&replies).await), DEFERRED);
    groups.restart(3).await;
    let (lender, mut full) = (groups.leader(3), desired(3));
    lender.clock.set_ahead_by(120_000);
    (full.facts.settings.maxmemory, full.facts.settings.maxmemory_policy) =
        (1, EvictionPolicy::AllkeysRandom);
    lender.replica.set_desired(full);
    groups.carry_a_while(STORED_RETURNS).await;
    let mut flush = Vec::new();
    wire::put_command(&mut flush, Id::Flushall as u16, wire::FLAG_SLOTS, 0, &[&desired(3).slots.to_bytes()]);
    for batch in [get("a"), incr(7, "a"), run(8, flush)] {
        assert_eq!(groups.ask(3, batch).await, DEFERRED);
    }
    let stats = &groups.leader(3).replica.shared().stats;
    assert_eq!([&stats.expired_keys, &stats.evicted_keys].map(|count| count.load(Ordering::Relaxed)), [0, 0]);
    groups.leader(3).replica.set_desired(desired(3));
    assert_eq!(groups.execute(3, get("a"), NONE).await, "$1\r\n2\r\n");
    assert_eq!(groups.ask(3, incr(7, "a")).await, DEFERRED, "the proxy may have got this outcome");
}

#[tokio::test]
async fn a_committed_change_reaches_its_lender_although_the_home_has_a_new_leader() {
    let mut groups = Groups::start().await;
    assert_eq!(groups.execute(1, incr(5, "a"), STORED_RETURNS).await, ":1\r\n");
    groups.restart(1).await;
    groups.carry_a_while(STORED_RETURNS).await;
    let prepared = Prepared::to_freeze(&groups.leader(1).replica).await.unwrap();
    assert!(prepared.hold(TIMEOUT).await.is_none(), "a moment would lack the change");
    assert_eq!(groups.execute(1, incr(5, "a"), NONE).await, ":1\r\n");
    assert_eq!(groups.execute(3, get("a"), NONE).await, "$1\r\n1\r\n");
}

#[tokio::test]
async fn a_key_that_the_home_has_forgotten_comes_back_once_an_entry_of_the_new_leader_is_applied() {
    let mut groups = Groups::start().await;
    let _lost = groups.submit(1, in_wait_queue(incr(5, "a")));
    groups.carry_until(LENDS, |groups| groups.last(LENDS)).await;
    groups.restart(1).await;
    let held = Prepared::to_freeze(&groups.leader(1).replica).await.unwrap().hold(TIMEOUT).await.unwrap();
    groups.carry_until(LENDS, |groups| groups.last(RECALLS)).await;
    groups.carry_a_while(LENDS).await;
    assert_eq!(groups.last(RETURNS), None);
    held.release(0).await.unwrap();
    groups.carry_until(LENDS, |groups| groups.last(RETURNS)).await;
    assert_eq!(groups.execute(3, get("a"), NONE).await, "$-1\r\n");
}

#[tokio::test]
async fn neither_a_loan_nor_a_confirmation_leaves_before_its_entry_is_committed() {
    let mut groups = Groups::start().await;
    groups.execute(1, incr(4, "d"), NONE).await;
    groups.carry_until(NONE, |groups| groups.last(CONFIRMATIONS)).await;
    groups.carry_a_while(NONE).await;
    groups.sent.clear();
    let _replies = groups.submit(1, in_wait_queue(incr(5, "a")));
    for (cause, answer) in [(REQUESTS, LENDS), (STORED_RETURNS, CONFIRMATIONS)] {
        groups.carry_until(cause, |groups| groups.last(cause)).await;
        let held = Prepared::to_freeze(&groups.leader(3).replica).await.unwrap().hold(TIMEOUT).await.unwrap();
        groups.carry_a_while(NONE).await;
        assert_eq!(groups.last(answer), None);
        held.release(0).await.unwrap();
    }
    groups.carry_until(NONE, |groups| groups.last(CONFIRMATIONS)).await;
}

#[tokio::test]
async fn a_return_does_not_leave_before_its_entry_is_committed() {
    let mut groups = Groups::start().await;
    let replies = groups.submit(1, in_wait_queue(incr(5, "a")));
    let lend = groups.carry_until(LENDS, |groups| groups.last(LENDS)).await;
    groups.deliver(&lend);
    while groups.last(STORED_RETURNS).is_none() {
        tokio::task::yield_now().await;
        groups.take_messages();
    }
    assert!(arrived(&replies).is_some(), "the commit releases the reply and the return in one step");
}

#[tokio::test]
async fn a_leader_without_its_quorum_answers_no_message() {
    let mut groups = Groups::start().await;
    let read = run(0, any_slots(Id::Get, &["a"]));
    groups.execute(1, read, NONE).await;
    groups.carry_a_while(NONE).await;
    let lend = groups.last(LENDS).unwrap();
    groups.leader(1).lose_quorum().await;
    while reply(&groups.submit(1, get("b"))).await.refusal == i32::from(Refusal::None) {}
    groups.sent.clear();
    groups.deliver(&lend);
    groups.carry_a_while(NONE).await;
    assert_eq!(groups.last(RETURNS), None);
}

#[tokio::test]
async fn the_messages_of_an_earlier_loan_have_no_effect_on_a_later_one() {
    let mut groups = Groups::start().await;
    assert_eq!(groups.execute(1, incr(5, "a"), NONE).await, ":1\r\n");
    assert_eq!(groups.execute(3, incr(6, "a"), NONE).await, ":2\r\n");
    let [request, lend, given_back] = [REQUESTS, LENDS, RETURNS].map(|kind| groups.last(kind).unwrap());
    groups.sent.clear();
    groups.deliver(&request);
    groups.carry_until(LENDS, |groups| groups.last(LENDS)).await;
    groups.deliver(&given_back);
    let replies = groups.submit(1, in_wait_queue(incr(7, "a")));
    groups.carry_until(REQUESTS, |groups| groups.last(REQUESTS)).await;
    groups.deliver(&lend);
    assert_eq!(text(groups.carry_until(NONE, |_| arrived(&replies)).await), ":3\r\n");
}

#[tokio::test]
async fn a_large_value_is_read_in_parts_during_its_loan_and_renamed_whole() {
    let mut groups = Groups::start().await;
    let value = "0123456789".repeat(20_000);
    groups.ask(3, run(5, any_slots(Id::Set, &["a", &value]))).await;
    assert_eq!(groups.execute(1, run(6, any_slots(Id::Rename, &["a", "b"])), NONE).await, "+OK\r\n");
    assert!(groups.ask(1, get("b")).await.contains(&value));
    assert_eq!(groups.execute(3, get("a"), NONE).await, "$-1\r\n");
    let read = groups.last(|body| matches!(body, Body::Read(_))).unwrap();
    groups.sent.clear();
    groups.deliver(&read);
    groups.carry_until(NONE, |groups| groups.last(|body| matches!(body, Body::Decline(_)))).await;
}

#[tokio::test]
async fn an_attempt_that_misses_a_key_leaves_no_trace_even_in_pcall() {
    let mut groups = Groups::start().await;
    groups.ask(3, incr(5, "a")).await;
    let script = "redis.call('INCR', 'b') redis.call('PUBLISH', 'c', 'news') return redis.pcall('GET', 'a')";
    let commands = [any_slots(Id::Eval, &[script, "0"]), any_slots(Id::Incr, &["b"])].concat();
    let answer = reply(&groups.submit(1, run(5, commands.clone()))).await;
    assert_eq!((&answer.replies[..], answer.aside), (&b"\x01\x04\x01\x04"[..], None));
    assert_eq!(groups.ask(1, get("b")).await, "$-1\r\n");

    // In the wait queue, the first attempt runs to its end as if the key were absent.
    let replies = groups.submit(1, in_wait_queue(run(6, commands)));
    let answer = groups.carry_until(NONE, |_| arrived(&replies)).await;
    assert_eq!(answer.replies, "\x07$1\r\n1\r\n\x04:2\r\n");
    let ordinals = answer.aside.unwrap().published.into_iter().map(|message| message.ordinal.unwrap().number);
    assert_eq!(Vec::from_iter(ordinals), [1]);
}

#[tokio::test]
async fn a_reply_is_not_committed_without_its_return_when_a_long_script_follows() {
    let mut groups = Groups::start_without_lockstep().await;
    let first = groups.submit(1, in_wait_queue(incr(5, "a")));
    let _busy =
        groups.submit(1, in_wait_queue(run(6, any_slots(Id::Eval, &["while true do end", "1", "a"]))));
    groups.carry_until(NONE, |groups| groups.last(LENDS)).await;
    groups.carry_a_while(NONE).await;
    assert!(arrived(&first).is_none() || groups.last(STORED_RETURNS).is_some());
}

#[tokio::test]
async fn a_watch_sees_a_write_of_the_same_pass() {
    let mut groups = Groups::start().await;
    let tokens = reply(&groups.submit(3, run(0, encoded(&[(Id::WatchTokens, 0, &["a"])])))).await.replies;
    let tokens = Bytes::copy_from_slice(wire::take_bytes(&mut &tokens[..]).unwrap());
    let Ok(Some((resp::Reply::Bulk(token), _))) =
        resp::parse(&resp::items(&tokens).unwrap()[0], resp::Protocol::Resp2)
    else {
        panic!("{tokens:?}")
    };
    let (mut watched, mut exec) = (Vec::new(), Vec::new());
    wire::put_watched(&mut watched, &wire::Watched { db: 0, token: &token, key: b"a" });
    wire::put_command(
        &mut exec,
        Id::Transaction as u16,
        wire::FLAG_ANY_SLOTS,
        0,
        &[&watched, &any_slots(Id::Incr, &["b"])],
    );
    assert_eq!(groups.execute(1, run(5, exec.clone()), NONE).await, "*1\r\n:1\r\n");
    let _write = groups.submit(1, in_wait_queue(incr(6, "a")));
    assert_eq!(groups.execute(1, run(7, exec), NONE).await, "*-1\r\n");
}

#[tokio::test]
async fn a_blocked_command_is_woken_by_the_next_leader_of_its_lender() {
    let mut groups = Groups::start().await;
    let blocked = groups.submit(1, run(5, encoded(&[(Id::Blpop, FLAG_BLOCK, &["b", "a", "0"])])));
    groups.carry_until(NONE, |groups| groups.last(|body| matches!(body, Body::AwaitChange(_)))).await;
    groups.carry_a_while(NONE).await;
    groups.restart(3).await;
    groups.execute(3, run(6, any_slots(Id::Rpush, &["a", "job"])), NONE).await;
    assert!(text(groups.carry_until(NONE, |_| arrived(&blocked)).await).contains("job"));
}

#[tokio::test]
async fn a_double_read_is_not_confirmed_after_a_write_a_loan_or_an_election() {
    let mut groups = Groups::start().await;
    for change in 0..4 {
        let first =
            reply(&groups.submit(3, run(0, encoded(&[(Id::Get, wire::FLAG_STAMP, &["a"])])))).await.replies;
        let outcome = wire::Outcome::of_run(&first.slice(1..));
        let Some(wire::Outcome::Stamped { stamp, .. }) = outcome else { panic!("{first:?}") };
        match change {
            0 => _ = groups.ask(3, incr(5, "d")).await,
            1 => _ = groups.ask(3, incr(6, "a")).await,
            2 => groups.restart(3).await,
            _ => _ = groups.execute(1, incr(7, "a"), RETURNS).await,
        }
        let mut second = Vec::new();
        wire::put_command_with_writer(stamp, &mut second, Id::Get as u16, wire::FLAG_CONFIRM, 0, &[b"a"]);
        assert_eq!(
            groups.ask(3, run(0, second)).await,
            if change == 0 { "+OK\r\n" } else { DEFERRED },
            "{change}"
        );
    }
}

#[tokio::test]
async fn increments_count_once_while_messages_are_lost_repeated_and_overtaken() {
    const KEYS: [&str; 3] = ["a", "b", "c"];
    let (mut groups, mut random) = (Groups::start().await, Random::new(1));
    let (mut counts, mut running, mut waiting) = (BTreeMap::<&str, Vec<u64>>::new(), Vec::new(), Vec::new());
    let mut sessions = 1..=test_kit::rounds(40, 120, 3000);
    loop {
        while running.len() < 6
            && let Some(session) = sessions.next()
        {
            let (first, home) = (random.below(3) as usize, 1 + random.below(3));
            let keys = [KEYS[first], KEYS[(first + 1 + random.below(2) as usize) % 3]];
            let script = "return redis.call('INCR', KEYS[1]) .. ' ' .. redis.call('INCR', ARGV[1])";
            let batch = in_wait_queue(run(session, any_slots(Id::Eval, &[script, "1", keys[0], keys[1]])));
            running.push((keys, home, batch.clone(), groups.submit(home, batch)));
            if session % 40 == 20 {
                groups.restart(1 + random.below(3)).await;
            }
        }
        waiting.extend(groups.collect().await);
        while !waiting.is_empty() && random.below(8) > 0 {
            let message = waiting.swap_remove(random.below(waiting.len() as u64) as usize);
            match random.below(30) {
                0 => continue,
                1..6 => waiting.push(groups.sent[random.below(groups.sent.len() as u64) as usize].clone()),
                _ => {}
            }
            groups.deliver(&message);
        }
        running.retain_mut(|(keys, home, batch, replies)| match arrived(replies) {
            None => true,
            Some(refused) if refused.refusal() != Refusal::None => {
                *replies = groups.submit(*home, batch.clone());
                true
            }
            Some(answer) => {
                let text = text(answer);
                for (key, count) in keys.iter().zip(text.split_whitespace().skip(1)) {
                    counts.entry(key).or_default().push(count.parse().expect(&text));
                }
                false
            }
        });
        if running.is_empty() && sessions.is_empty() {
            break;
        }
    }
    for (key, mut seen) in counts {
        seen.sort_unstable();
        assert_eq!(seen, Vec::from_iter(1..=seen.len() as u64), "{key}");
        assert!(groups.execute(1, get(key), NONE).await.ends_with(&format!("\n{}\r\n", seen.len())));
    }
}

#[tokio::test]
#[ignore = "full: needs two large sets"]
async fn many_single_records_of_a_large_value_are_read_in_few_requests() {
    let mut groups = Groups::start().await;
    let members = Vec::from_iter((0..20_000).map(|number| format!("{number:050}")));
    for (group, key) in [(1, "b"), (3, "a")] {
        let args = Vec::from_iter([key].into_iter().chain(members.iter().map(String::as_str)));
        groups.ask(group, run(5, any_slots(Id::Sadd, &args))).await;
    }
    let removals = members.iter().rev().step_by(500).flat_map(|member| any_slots(Id::Srem, &["a", member]));
    for (session, commands) in [(6, any_slots(Id::Sintercard, &["2", "b", "a"])), (7, removals.collect())] {
        groups.sent.clear();
        let reply = groups.execute(1, run(session, commands), NONE).await;
        assert_eq!(reply, if session == 6 { ":20000\r\n" } else { ":1\r\n" });
        let mut reads =
            Vec::from_iter(groups.sent.iter().filter(|(_, it)| matches!(it.body, Some(Body::Read(_)))));
        reads.dedup_by_key(|(_, message)| &message.body);
        assert!(reads.len() <= 3, "{} requests", reads.len());
    }
    assert_eq!(groups.execute(3, run(0, any_slots(Id::Scard, &["a"])), NONE).await, ":19960\r\n");
}

#[tokio::test]
async fn a_move_gives_no_slot_away_before_its_loans_have_ended() {
    let mut groups = Groups::start().await;
    assert_eq!(groups.execute(1, incr(5, "a"), STORED_RETURNS).await, ":1\r\n");
    let listed = Move { slots: SlotSet::from_slots([topology::slot_of(b"a")]), ..moves::listed() };
    for has_returned in [false, true] {
        let listed = listed.clone();
        let given = groups.leader(3).replica.shared().load(move |group| source::give(group, &listed)).await;
        assert_eq!(given.unwrap().is_ok(), has_returned);
        groups.carry_a_while(NONE).await;
    }
}
