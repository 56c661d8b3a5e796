//! Tests that blocked commands see each value of their keys, whichever groups hold and write those.

use super::*;

type Words = (Id, &'static [&'static str]);

const POP: Words = (Id::Blpop, &["b", "a", "0"]);
const READ: Words = (Id::Xread, &["BLOCK", "0", "STREAMS", "b", "a", "0", "0"]);
const PUSH: Words = (Id::Rpush, &["a", "job"]);
const ADD: Words = (Id::Xadd, &["a", "MAXLEN", "1", "*", "job", "1"]);
const REPLACE: Words = (Id::Xadd, &["a", "MAXLEN", "1", "*", "other", "1"]);
const DELETE: Words = (Id::Del, &["a"]);

fn piped(session: u64, commands: &[Words]) -> Batch {
    run(session, commands.iter().flat_map(|(id, args)| any_slots(*id, args)).collect())
}

async fn block(groups: &mut Groups, home: u64, session: u64, (id, args): Words) -> Arc<ReplyQueue> {
    let replies = groups.submit(home, run(session, encoded(&[(id, FLAG_BLOCK, args)])));
    groups.carry_a_while(NONE).await;
    replies
}

/// Sends a batch of two commands, and the `second` again if it is deferred, as a proxy does.
async fn write(groups: &mut Groups, group: u64, batch: Batch, second: Words) {
    let again = piped(batch.session + 1, &[second]);
    let replies = groups.submit(group, batch);
    if groups.carry_until(NONE, |_| arrived(&replies)).await.replies.ends_with(DEFERRED.as_bytes()) {
        groups.execute(group, again, NONE).await;
    }
}

async fn assert_served(groups: &mut Groups, blocked: &ReplyQueue) {
    let reply = text(groups.carry_until(NONE, |_| arrived(blocked)).await);
    assert!(reply.contains("job"), "{reply}");
}

/// Checks that a waiter at `home` sees the first of two writes, in an ordinary batch and in the wait queue of each group.
async fn assert_seen(home: u64, waiter: Words, writes: [Words; 2]) {
    let mut groups = Groups::start().await;
    for (session, group, is_in_wait_queue) in [(10, 3, false), (20, 3, true), (30, 2, true), (40, 1, true)] {
        let blocked = block(&mut groups, home, session, waiter).await;
        let batch = piped(session + 1, &writes);
        write(&mut groups, group, if is_in_wait_queue { in_wait_queue(batch) } else { batch }, writes[1])
            .await;
        assert_served(&mut groups, &blocked).await;
        groups.execute(3, piped(session + 3, &[DELETE]), NONE).await;
    }
}

#[tokio::test]
async fn a_blocked_pop_gets_a_short_lived_element_of_its_last_key() {
    assert_seen(1, (Id::Blpop, &["b", "c", "a", "0"]), [PUSH, DELETE]).await;
}

#[tokio::test]
async fn a_blocked_pop_gets_a_short_lived_member_of_its_only_key() {
    assert_seen(3, (Id::Bzpopmin, &["a", "0"]), [(Id::Zadd, &["a", "1", "job"]), DELETE]).await;
}

#[tokio::test]
async fn a_blocked_move_takes_a_short_lived_element_to_another_group() {
    assert_seen(3, (Id::Blmove, &["a", "b", "LEFT", "LEFT", "0"]), [PUSH, DELETE]).await;
}

#[tokio::test]
async fn a_blocked_read_gets_a_short_lived_entry() {
    assert_seen(1, READ, [ADD, REPLACE]).await;
}

#[tokio::test]
async fn the_readers_of_two_homes_get_a_short_lived_entry() {
    let mut groups = Groups::start().await;
    let first = block(&mut groups, 1, 5, READ).await;
    let second = block(&mut groups, 2, 6, (Id::Xread, &["BLOCK", "0", "STREAMS", "c", "a", "0", "0"])).await;
    write(&mut groups, 3, piped(7, &[ADD, REPLACE]), REPLACE).await;
    assert_served(&mut groups, &first).await;
    assert_served(&mut groups, &second).await;
}

#[tokio::test]
async fn a_reserved_key_takes_pushes_and_is_not_lent_to_a_silent_home() {
    let mut groups = Groups::start().await;
    let _blocked = block(&mut groups, 1, 5, POP).await;
    groups.sent.clear();
    let script: Words = (Id::Eval, &["return redis.call('RPUSH', 'a', 'job')", "0"]);
    let answer = reply(&groups.submit(3, piped(6, &[PUSH, PUSH, script, DELETE]))).await;
    assert_eq!(answer.replies, "\x04:1\r\n\x04:2\r\n\x04:3\r\n\x01\x04");
    assert_eq!(groups.execute(3, piped(7, &[DELETE]), |_| true).await, ":1\r\n");
    assert_eq!(groups.last(LENDS), None);
}
