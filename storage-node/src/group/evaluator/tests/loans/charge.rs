//! Tests how many bytes loans carry, and the refusal of commands that would borrow too much.

use std::collections::BTreeSet;

use super::*;
use crate::group::loans::group_named_by;

const LIMIT: usize = 4 << 20;
/// The number and the length of values that together exceed the limit.
const KEYS: usize = 300;
const VALUE_BYTES: usize = 15_000;
const READS: fn(&Body) -> bool = |body| matches!(body, Body::Read(_));
const WIDE_REQUESTS: fn(&Body) -> bool =
    |body| matches!(body, Body::Request(it) if group_named_by(&it.key).is_some());

async fn start() -> Groups {
    Lockstep::start();
    Groups::start_with(|| Options { command_memory_bytes: LIMIT, ..Options::default() }).await
}

async fn start_filled() -> Groups {
    let groups = start().await;
    let value = "v".repeat(VALUE_BYTES);
    for first in (0..KEYS).step_by(50) {
        let sets = (first..first + 50).flat_map(|at| any_slots(Id::Set, &[&format!("{{a}}{at}"), &value]));
        groups.ask(3, run(100 + first as u64, sets.collect())).await;
    }
    groups
}

/// Returns a command with these first arguments, and then `count` keys of group 3.
fn on_keys(id: Id, first: &[&str], count: usize) -> Vec<u8> {
    let keys = Vec::from_iter((0..count).map(|at| format!("{{a}}{at}")));
    any_slots(id, &Vec::from_iter(first.iter().copied().chain(keys.iter().map(String::as_str))))
}

/// Returns the bytes of the records that lenders have sent, without repetitions.
fn carried(groups: &Groups) -> usize {
    let fetched_ranges = groups.sent.iter().filter_map(|(_, message)| match &message.body {
        Some(Body::Lend(lend)) => Some(&lend.fetched_ranges),
        Some(Body::Records(records)) => Some(&records.fetched_ranges),
        _ => None,
    });
    BTreeSet::from_iter(fetched_ranges.flatten().map(|it| &it.pairs[..])).into_iter().map(<[u8]>::len).sum()
}

#[tokio::test]
async fn no_value_travels_for_a_command_that_does_not_read_it() {
    let mut groups = start_filled().await;
    let all = format!(":{KEYS}\r\n");
    let cases = [
        (on_keys(Id::Exists, &[], KEYS), all.as_str()),
        (on_keys(Id::Type, &[], 1), "+string\r\n"),
        (on_keys(Id::Set, &[], 2), "+OK\r\n"),
        (on_keys(Id::Mset, &[], 10), "+OK\r\n"),
        (on_keys(Id::Del, &[], KEYS), all.as_str()),
        (on_keys(Id::Touch, &[], KEYS), ":0\r\n"),
    ];
    for (session, (command, expected)) in (5..).zip(cases) {
        assert_eq!(groups.execute(1, run(session, command), NONE).await, expected);
    }
    assert!(carried(&groups) < VALUE_BYTES);
}

#[tokio::test]
async fn a_command_that_shares_the_loan_of_an_outline_gets_the_value_from_any_leader() {
    let mut groups = start_filled().await;
    let _exists = groups.submit(1, in_wait_queue(run(5, on_keys(Id::Exists, &[], 1))));
    let append = groups.submit(1, in_wait_queue(run(6, any_slots(Id::Append, &["{a}0", "v"]))));
    groups.carry_until(READS, |groups| groups.last(READS)).await;
    groups.restart(3).await;
    let length = text(groups.carry_until(NONE, |_| arrived(&append)).await);
    assert_eq!(length, format!(":{}\r\n", VALUE_BYTES + 1));
}

#[tokio::test]
async fn too_many_keys_or_bytes_are_refused_before_they_are_requested() {
    let mut groups = start_filled().await;
    for (count, request) in [(130_000, REQUESTS), (KEYS, READS)] {
        let refusal = groups.execute(1, run(0, on_keys(Id::Mget, &[], count)), NONE).await;
        assert!(refusal.contains("command_memory_bytes"), "{refusal:.99}");
        assert_eq!(groups.last(request), None);
    }
    assert_eq!(carried(&groups), 0);
}

#[tokio::test]
async fn a_script_gets_all_withheld_values_at_once_and_no_more_than_its_limit() {
    let mut groups = start_filled().await;
    let sum =
        "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + #redis.call('GET', key) end return sum";
    let script =
        |session: u64, count: usize| run(session, on_keys(Id::Eval, &[sum, &count.to_string()], count));
    assert_eq!(groups.execute(1, script(5, 50), NONE).await, format!(":{}\r\n", 50 * VALUE_BYTES));
    assert_eq!(groups.last(WIDE_REQUESTS), None);
    let refusal = groups.execute(1, script(6, KEYS), NONE).await;
    assert!(refusal.contains("command_memory_bytes"), "{refusal}");
    assert!(carried(&groups) < LIMIT + 2 * VALUE_BYTES);
}

#[tokio::test]
async fn a_script_that_fails_at_each_missed_field_gets_the_hash_without_borrowing_its_group() {
    let mut groups = Groups::start().await;
    let fill = "for i = 1, 2000 do redis.call('HSET', 'a', i, string.rep('v', 500)) end";
    groups.ask(3, run(5, any_slots(Id::Eval, &[fill, "1", "a"]))).await;
    let sum = "local sum = 0 for i = 1, 2000 do sum = sum + #redis.call('HGET', 'a', i) end return sum";
    assert_eq!(groups.execute(1, run(6, any_slots(Id::Eval, &[sum, "1", "a"])), NONE).await, ":1000000\r\n");
    assert_eq!(groups.last(WIDE_REQUESTS), None);
}

#[tokio::test]
async fn a_script_that_holds_a_group_borrows_no_value_that_it_deletes() {
    let mut groups = start_filled().await;
    // The counters make the run wide. Single loans would carry the values.
    let delete = "for i = 1, 10 do assert(redis.call('INCR', '{a}n' .. i) > 1) end
        for i = 0, 299 do assert(redis.call('DEL', '{a}' .. i) == 1) end return 1";
    let counters = (1..=10).flat_map(|at| any_slots(Id::Incr, &[&format!("{{a}}n{at}")]));
    groups.ask(3, run(4, counters.collect())).await;
    assert_eq!(groups.execute(1, run(5, any_slots(Id::Eval, &[delete, "0"])), NONE).await, ":1\r\n");
    assert!(carried(&groups) < VALUE_BYTES);
    assert_eq!(groups.execute(3, run(6, on_keys(Id::Exists, &[], KEYS)), NONE).await, ":0\r\n");
}

#[tokio::test]
async fn a_command_with_very_many_keys_borrows_their_group_from_any_leader() {
    let mut groups = start_filled().await;
    let replies = groups.submit(1, in_wait_queue(run(5, on_keys(Id::Del, &[], 20_000))));
    groups.carry_until(READS, |groups| groups.last(READS)).await;
    groups.restart(3).await;
    assert_eq!(text(groups.carry_until(NONE, |_| arrived(&replies)).await), format!(":{KEYS}\r\n"));
    assert!(carried(&groups) < VALUE_BYTES);
    assert_eq!(groups.execute(1, run(6, on_keys(Id::Exists, &[], 101_000)), NONE).await, ":0\r\n");
    assert!(groups.last(|body| REQUESTS(body) && !WIDE_REQUESTS(body)).is_none());
}

#[tokio::test]
async fn a_hash_with_expiring_fields_is_deleted_without_its_value() {
    let mut groups = start().await;
    let fill = "for i = 1, 100 do redis.call('HSET', 'a', i, string.rep('v', 50)) end
        return redis.call('HEXPIRE', 'a', 1000, 'FIELDS', 1, 1)[1]";
    assert_eq!(groups.execute(3, run(4, any_slots(Id::Eval, &[fill, "0"])), NONE).await, ":1\r\n");
    for (session, expected) in [(5, ":1\r\n"), (6, ":0\r\n")] {
        assert_eq!(groups.execute(1, run(session, any_slots(Id::Del, &["a"])), NONE).await, expected);
    }
    assert_eq!(carried(&groups), 0);
}
