//! Tests groups whose messages take a round trip of 250 ms, by the test's own clock.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(250);

/// Starts groups whose couriers have measured the distance.
async fn distant_groups() -> Groups {
    let groups = Groups::start().await;
    groups.outgoing.iter().for_each(|(_, destination)| destination.round_trip.record(ROUND_TRIP));
    groups
}

#[tokio::test]
async fn a_run_keeps_one_key_while_another_comes_from_afar() {
    const LEND_OF_A: fn(&Body) -> bool =
        |body| matches!(body, Body::Lend(it) if it.loan.as_ref().is_some_and(|it| it.key.ends_with(b"a")));
    let mut groups = distant_groups().await;
    let replies = groups.submit(1, in_wait_queue(run(5, any_slots(Id::Mset, &["a", "1", "c", "1"]))));
    for _ in 0..2 {
        groups.carry_a_while(LEND_OF_A).await;
    }
    assert_eq!(groups.last(RETURNS), None);
    assert_eq!(text(groups.carry_until(NONE, |_| arrived(&replies)).await), "+OK\r\n");
}

#[tokio::test]
async fn a_request_is_repeated_no_more_than_once_in_a_round_trip() {
    let mut groups = distant_groups().await;
    let _replies = groups.submit(1, in_wait_queue(incr(5, "a")));
    let end = Instant::now() + 8 * ROUND_TRIP;
    groups.carry_until(REQUESTS, |_| (Instant::now() >= end).then_some(())).await;
    let requests = groups.sent.iter().filter(|(_, it)| it.body.as_ref().is_some_and(REQUESTS)).count();
    assert!((4..=9).contains(&requests), "{requests} requests");
}

#[tokio::test]
async fn transfers_between_distant_groups_meet_the_default_deadline() {
    const CLIENTS: u64 = 12;
    let mut groups = distant_groups().await;
    // Each of twelve accounts is used by two clients, whose homes have neither of their keys.
    let transfer = |groups: &Groups, number: u64| {
        let [from, to] = [1, 2].map(|step| {
            let tag = ["{b}", "{c}", "{a}"][((number + step) % 3) as usize];
            format!("{tag}{}", number % 4)
        });
        let script = "redis.call('DECR', KEYS[1]) redis.call('INCR', KEYS[2]) return 1";
        let batch = run(1 + number, any_slots(Id::Eval, &[script, "2", &from, &to]));
        (number, groups.submit(1 + number % 3, Batch { queue_wait_ms: 9000, ..batch }))
    };
    let mut running = Vec::from_iter((0..CLIENTS).map(|number| transfer(&groups, number)));
    let mut travelling = VecDeque::<(Instant, _)>::new();
    while !running.is_empty() {
        let messages = groups.collect().await;
        let now = Instant::now();
        travelling.extend(messages.into_iter().map(|message| (now + ROUND_TRIP / 2, message)));
        while let Some((_, message)) = travelling.pop_front_if(|(due, _)| *due <= now) {
            groups.deliver(&message);
        }
        for (number, replies) in std::mem::take(&mut running) {
            let Some(answer) = arrived(&replies) else {
                running.push((number, replies));
                continue;
            };
            assert_eq!(text(answer), ":1\r\n", "transfer {number}");
            running.extend((number < CLIENTS).then(|| transfer(&groups, number + CLIENTS)));
        }
    }
}
