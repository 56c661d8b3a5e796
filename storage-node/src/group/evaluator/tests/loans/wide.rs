//! Tests scripts that find their keys one by one, and so come to borrow whole groups.

use std::collections::BTreeSet;

use super::*;

const KEYS: usize = 40;
const READS: fn(&Body) -> bool = |body| matches!(body, Body::Read(_));
const RECORDS: fn(&Body) -> bool = |body| matches!(body, Body::Records(_));
/// Lua code that increments a key, and fails if it is missing. Its name has the number twice, so that it is not guessed.
const VISIT: &str = "local sum = 0
    local function name(i) return ARGV[1] .. i .. ':' .. i end
    local function visit(i) local n = redis.call('INCR', name(i)) assert(n > 1) sum = sum + n end";

async fn fill(groups: &Groups, group: u64, tag: &str) {
    let sets = (1..=KEYS).flat_map(|number| any_slots(Id::Set, &[&format!("{tag}{number}:{number}"), "1"]));
    groups.ask(group, run(1, sets.collect())).await;
}

/// Returns a script that runs `step` for each key of a tag, and then `end`.
fn walk(session: u64, tag: &str, step: &str, end: &str) -> Batch {
    let script = format!("{VISIT} for i = 1, {KEYS} do {step} end {end}");
    in_wait_queue(run(session, any_slots(Id::Eval, &[&script, "0", tag])))
}

fn sum(session: u64, tag: &str) -> Batch {
    walk(session, tag, "visit(i)", "return sum")
}

/// Returns the reply of a script that has left every key with this value.
fn all_at(value: usize) -> String {
    format!(":{}\r\n", value * KEYS)
}

/// Carries messages until a script has written some keys of a held group, and waits for another.
async fn carry_to_the_middle(groups: &mut Groups) {
    const MIDDLE: fn(&Body) -> bool =
        |body| matches!(body, Body::Read(it) if it.ranges[0].from.ends_with(b"20"));
    groups.carry_until(MIDDLE, |groups| groups.last(MIDDLE)).await;
}

#[tokio::test]
async fn a_script_borrows_few_keys_singly_wherever_it_calls_its_commands() {
    let mut groups = Groups::start().await;
    fill(&groups, 3, "{a}").await;
    let steps = [
        "visit(i)",
        "assert(pcall(visit, i))",
        "assert(not pcall(redis.call, 'LLEN', name(i))) visit(i)",
        "coroutine.wrap(visit)(i)",
        // A script cannot be suspended in a callback, and a later wait must not hide the miss.
        "if i % 20 == 19 then pcall(string.gsub, 'x', 'x', function() visit(i) end) else visit(i) end",
        "string.gsub('x', 'x', function() coroutine.wrap(visit)(i) end)",
    ];
    for (at, step) in steps.into_iter().enumerate() {
        let script = walk(5 + at as u64, "{a}", step, "return sum");
        assert_eq!(groups.execute(1, script, NONE).await, all_at(at + 2), "{step}");
    }
    let asked = BTreeSet::from_iter(groups.sent.iter().filter_map(|(_, message)| match &message.body {
        Some(Body::Request(request)) => Some(request.key.to_vec()),
        _ => None,
    }));
    assert!(asked.len() < KEYS / 2, "{} keys", asked.len());
    groups.sent.retain(|(_, message)| !matches!(message.body, Some(Body::Script(_))));
    assert!(groups.sent.iter().all(|(to, _)| *to != 2), "a group without a key of the script is left alone");
}

#[tokio::test]
async fn a_waiting_script_counts_once_despite_lost_and_repeated_messages_and_new_leaders() {
    let mut groups = Groups::start().await;
    fill(&groups, 3, "{a}").await;
    let mut earlier = Vec::new();
    for fault in 0..4 {
        let script = sum(5 + fault as u64, "{a}");
        let mut replies = groups.submit(1, script.clone());
        carry_to_the_middle(&mut groups).await;
        match fault {
            0 => groups.carry_a_while(RECORDS).await,
            1 => groups.restart(3).await,
            2 => {
                groups.restart(1).await;
                replies = groups.submit(1, script);
            }
            _ => {
                let own = groups.submit(1, get("b"));
                assert_eq!(
                    text(groups.carry_until(READS, |_| arrived(&own)).await),
                    "$-1\r\n",
                    "the home goes on"
                );
            }
        }
        earlier.iter().chain(&groups.sent).for_each(|message| groups.deliver(message));
        assert_eq!(text(groups.carry_until(NONE, |_| arrived(&replies)).await), all_at(fault + 2));
        earlier = std::mem::take(&mut groups.sent);
    }
    assert_eq!(groups.execute(3, sum(20, "{a}"), NONE).await, all_at(6));
}

#[tokio::test]
async fn two_scripts_that_need_each_others_homes_both_end() {
    let mut groups = Groups::start().await;
    fill(&groups, 3, "{a}").await;
    fill(&groups, 1, "{b}").await;
    let both = [groups.submit(1, sum(5, "{a}")), groups.submit(3, sum(6, "{b}"))];
    for replies in both {
        assert_eq!(text(groups.carry_until(NONE, |_| arrived(&replies)).await), all_at(2));
    }
}

#[tokio::test]
async fn an_endless_script_that_holds_a_group_can_be_killed() {
    let mut groups = Groups::start_without_lockstep().await;
    fill(&groups, 3, "{a}").await;
    let replies = groups.submit(1, walk(5, "{a}", "visit(i)", "while true do end"));
    carry_to_the_middle(&mut groups).await;
    let mut kills = Vec::new();
    let kill = |groups: &Groups| {
        kills.push(groups.submit(1, run(0, encoded(&[(Id::StopScript, 0, &["script"])]))));
        arrived(&replies)
    };
    let answer = text(groups.carry_until(NONE, kill).await);
    assert!(answer.contains("killed"), "{answer}");
    assert_eq!(groups.execute(3, sum(6, "{a}"), NONE).await, all_at(2));
}

#[tokio::test]
async fn a_kill_is_to_be_repeated_while_a_script_is_between_two_attempts() {
    let mut groups = Groups::start().await;
    fill(&groups, 3, "{a}").await;
    let replies = groups.submit(1, sum(5, "{a}"));
    groups.carry_until(REQUESTS, |groups| groups.last(REQUESTS)).await;
    sleep(Duration::from_millis(300)).await;
    let kill = || run(0, encoded(&[(Id::StopScript, 0, &["script"])]));
    let early = groups.submit(1, kill());
    assert!(text(groups.carry_until(REQUESTS, |_| arrived(&early)).await).starts_with("-TRYAGAIN"));
    assert_eq!(text(groups.carry_until(NONE, |_| arrived(&replies)).await), all_at(2));
    let late = groups.submit(1, kill());
    assert!(text(groups.carry_until(NONE, |_| arrived(&late)).await).starts_with("-NOTBUSY"));
}

#[tokio::test]
async fn a_killed_script_is_not_tried_again_when_its_wait_is_in_vain() {
    let mut groups = Groups::start().await;
    fill(&groups, 3, "{a}").await;
    let replies = groups.submit(1, sum(5, "{a}"));
    carry_to_the_middle(&mut groups).await;
    let kill = groups.submit(1, run(0, encoded(&[(Id::StopScript, 0, &["script"])])));
    assert_eq!(text(groups.carry_until(READS, |_| arrived(&kill)).await), "+OK\r\n");
    let answer = text(groups.carry_until(READS, |_| arrived(&replies)).await);
    assert!(answer.contains("killed"), "{answer}");
    assert_eq!(groups.execute(3, sum(6, "{a}"), NONE).await, all_at(2));
}

#[tokio::test]
async fn a_transaction_finds_the_keys_of_all_its_scripts_without_borrowing_a_group() {
    let mut groups = Groups::start().await;
    let add = "local id = redis.call('INCR', 'b') return redis.call('INCRBY', '{a}' .. id, id)";
    let scripts = any_slots(Id::Eval, &[add, "0"]).repeat(KEYS);
    let mut exec = Vec::new();
    wire::put_command(
        &mut exec,
        Id::Transaction as u16,
        wire::FLAG_ANY_SLOTS,
        0,
        &[&Vec::<u8>::new(), &scripts],
    );
    let replies = groups.submit(1, in_wait_queue(run(5, exec)));
    let last: fn(&Body) -> bool =
        |body| matches!(body, Body::Request(request) if request.key.ends_with(b"40"));
    groups.carry_until(REQUESTS, |groups| groups.last(last)).await;
    let ids = Vec::from_iter((1..=KEYS).map(|id| format!(":{id}\r\n"))).concat();
    assert_eq!(text(groups.carry_until(NONE, |_| arrived(&replies)).await), format!("*{KEYS}\r\n{ids}"));
    assert_eq!(groups.last(READS), None);
}

#[tokio::test]
async fn a_script_gets_listed_and_counted_keys_in_few_requests() {
    let mut groups = Groups::start().await;
    let fill = "for i = 1, 1000 do
        local id = redis.sha1hex(tostring(i))
        redis.call('RPUSH', 'a', id) redis.call('MSET', '{a}:' .. id .. ':n', i, '{a}' .. i, i) end";
    groups.ask(3, run(4, any_slots(Id::Eval, &[fill, "0"]))).await;
    let loops = [
        "for _, id in ipairs(redis.call('LRANGE', 'a', 0, -1)) do add('{a}:' .. id .. ':n') end",
        "for i = 1000, 1, -1 do add('{a}' .. i) assert(not redis.call('GET', '{a}absent' .. i)) end",
    ];
    for (session, body) in (5..).zip(loops) {
        let script = format!(
            "local sum = 0 local function add(key) sum = sum + redis.call('GET', key) end {body} return sum"
        );
        groups.sent.clear();
        assert_eq!(
            groups.execute(1, run(session, any_slots(Id::Eval, &[&script, "0"])), NONE).await,
            ":500500\r\n"
        );
        let requests =
            groups.sent.iter().filter(|(_, message)| message.body.as_ref().is_some_and(READS)).count();
        assert!(requests < 50, "{requests} requests: {body}");
    }
}

/// Returns the reply of a script whose last keys come so slowly that they take twice the time until its deadline.
async fn slow_sum(options: fn() -> Options) -> String {
    Lockstep::start();
    let mut groups = Groups::start_with(options).await;
    fill(&groups, 3, "{a}").await;
    let replies = groups.submit(1, Batch { queue_wait_ms: 3000, ..sum(5, "{a}") });
    carry_to_the_middle(&mut groups).await;
    loop {
        sleep(Duration::from_millis(150)).await;
        if let Some(reply) = groups.carry_until(NONE, |_| Some(arrived(&replies))).await {
            return text(reply);
        }
    }
}

#[tokio::test]
async fn a_script_that_keeps_getting_keys_outlasts_its_deadline() {
    assert_eq!(slow_sum(Options::default).await, all_at(2));
}

#[tokio::test]
async fn a_script_gets_no_further_time_for_keys_beyond_the_limit_of_scripts() {
    let answer = slow_sum(|| Options { script_limit_ms: 500, ..Options::default() }).await;
    assert!(answer.contains("still reading"), "{answer}");
}

#[tokio::test]
async fn a_script_outlasts_its_deadline_while_each_attempt_gets_further() {
    let mut groups = Groups::start().await;
    fill(&groups, 3, "{a}").await;
    let replies = groups.submit(1, Batch { queue_wait_ms: 1000, ..sum(5, "{a}") });
    let mut notices = Vec::new();
    let answer = loop {
        // Only the single loans are slow.
        if groups.last(READS).is_none() {
            sleep(Duration::from_millis(100)).await;
        }
        groups.carry_until(NONE, |_| Some(())).await;
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let Poll::Ready(mut message) = replies.poll_message(&mut context) else { continue };
        notices.append(&mut message.running);
        if let Some(reply) = message.replies.pop() {
            break text(reply);
        }
    };
    assert_eq!(answer, all_at(2));
    assert!(notices[0].over, "the proxy waits too, and sends nobody BUSY");
}

#[tokio::test]
async fn a_script_that_reads_a_long_list_again_for_each_key_soon_borrows_the_group() {
    let mut groups = Groups::start().await;
    fill(&groups, 3, "{a}").await;
    let element = "x".repeat(100);
    let list = Vec::from_iter(["b"].into_iter().chain([element.as_str(); 500]));
    groups.ask(1, run(4, any_slots(Id::Rpush, &list))).await;
    let script = walk(5, "{a}", "if i == 1 then redis.call('LRANGE', 'b', 0, -1) end visit(i)", "return sum");
    assert_eq!(groups.execute(1, script, NONE).await, all_at(2));
    assert_eq!(groups.last(|body| matches!(body, Body::Request(it) if it.key.ends_with(b"4:4"))), None);
}
