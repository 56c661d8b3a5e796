//! Tests of batches that arrive late.

use super::*;

#[tokio::test]
async fn a_late_batch_is_not_executed_between_two_withdrawals() {
    let leader = Leader::start().await;
    let incr = |seq| leader.send(5, seq, &[(Id::Incr, 0, &["n"])]);
    let first = leader.submit_batch(Batch { session: 5, seq: 1, withdraws_through: 3, ..Batch::default() });
    for stream in [incr(2), first] {
        let answer = reply(&stream).await;
        assert_eq!((answer.refusal(), answer.replies.len()), (Refusal::None, 0));
    }
    assert!(reply(&incr(3)).await.replies.is_empty());
    assert_eq!(text(reply(&incr(4)).await), ":1\r\n");
}

#[tokio::test]
async fn a_pop_that_is_in_doubt_for_longer_than_its_session_is_kept_is_not_repeated() {
    let leader = Leader::start_with(Options { session_idle_s: 1, ..Options::default() }).await;
    leader.write(5, Id::Rpush, &["jobs", "first", "second"]).await;
    let commands = encoded(&[(Id::Blpop, FLAG_BLOCK, &["jobs", "0"])]).into();
    let pop = Batch { session: 6, seq: 1, commands, ..Batch::default() };
    assert!(text(reply(&leader.submit_batch(pop.clone())).await).contains("first"));
    until(|| leader.replica.shared().state.lock().sessions.len() == 0).await;
    let again = leader.submit_batch(Batch { in_doubt_ms: 1500, ..pop });
    assert_eq!(reply(&again).await.refusal(), Refusal::SessionExpired);
    assert_eq!(leader.read(Id::Llen, &["jobs"]).await, ":1\r\n");
}

/// Returns a batch of session 5 whose earlier batches are all acknowledged.
fn pop(seq: u64, is_only_attempt: bool) -> Batch {
    let commands = encoded(&[(Id::Rpop, 0, &["jobs"])]).into();
    Batch { session: 5, seq, acked_seq: seq - 1, commands, is_only_attempt, ..Batch::default() }
}

fn logged_seq(leader: &Leader) -> u64 {
    leader.replica.shared().state.lock().sessions.get(5).unwrap().last_seq
}

#[tokio::test]
async fn a_write_that_changes_nothing_is_only_logged_when_it_is_resent() {
    let leader = Leader::start().await;
    for seq in 1..=3 {
        assert_eq!(reply(&leader.submit_batch(pop(seq, true))).await.is_unlogged, seq > 1);
    }
    leader.write(6, Id::Rpush, &["jobs", "first"]).await;
    assert_eq!(logged_seq(&leader), 1);
    assert_eq!(text(reply(&leader.submit_batch(pop(3, false))).await), "$-1\r\n");
    assert_eq!(logged_seq(&leader), 3);
    // Another leader has answered the batches in between.
    assert!(text(reply(&leader.submit_batch(pop(9, true))).await).contains("first"));
    assert_eq!(logged_seq(&leader), 9);
}

#[tokio::test]
async fn a_late_first_attempt_takes_no_effect_at_the_next_leader() {
    for (planted, left) in
        [(Planted::default(), ":1\r\n"), (Planted::new(planted::Bug::UnloggedRetry), ":0\r\n")]
    {
        let mut leader = Leader::start_planted(topology::FORMAT, Options::default(), planted).await;
        for attempt in [pop(1, true), pop(2, false)] {
            assert_eq!(text(reply(&leader.submit_batch(attempt)).await), "$-1\r\n");
        }
        leader.write(6, Id::Rpush, &["jobs", "first"]).await;
        leader.replica.stop(false).await.unwrap();
        drop(leader.replica);
        until(|| !leader.config.engine.is_open(GroupId(1))).await;
        leader.replica = Replica::start(&leader.config, GroupId(1), ReplicaId(1)).await.unwrap();
        until(|| leader.replica.is_serving()).await;
        reply(&leader.submit_batch(pop(2, true))).await;
        assert_eq!(leader.read(Id::Llen, &["jobs"]).await, left);
    }
}

/// Returns a batch of session 5 that several clients share, with a long script between two increments.
fn shared_with_script(is_in_transaction: bool) -> Batch {
    let incr: Command<'_> = (Id::Incr, 0, &["n"]);
    let eval: Command<'_> = (Id::Eval, 0, &["redis.call('INCR', KEYS[1]) while true do end", "1", "n"]);
    let mut commands = encoded(&[incr]);
    match is_in_transaction {
        true => {
            wire::put_command(&mut commands, Id::Transaction as u16, 0, 0, &[b"", &encoded(&[incr, eval])])
        }
        false => commands.extend(encoded(&[eval])),
    }
    commands.extend(encoded(&[incr]));
    Batch { session: 5, seq: 1, commands: commands.into(), defers_long: true, ..Batch::default() }
}

#[tokio::test]
async fn no_leader_executes_a_command_behind_a_cut_batch_until_that_is_acknowledged() {
    for is_in_transaction in [false, true] {
        let mut leader = Leader::start_in_real_time(Options::default()).await;
        let shared = leader.submit_batch(shared_with_script(is_in_transaction));
        let later = leader.send(5, 2, &[(Id::Incr, 0, &["n"])]);
        let replies = reply(&shared).await.replies;
        assert_eq!(replies, &b"\x04:1\r\n\x01\x06\x01\x06"[..]);
        assert_eq!(reply(&later).await.refusal(), Refusal::OutOfOrder);

        leader = leader.restart().await;
        until(|| leader.replica.is_serving()).await;
        assert_eq!(reply(&leader.send(5, 2, &[(Id::Incr, 0, &["n"])])).await.refusal(), Refusal::OutOfOrder);
        assert_eq!(reply(&leader.submit_batch(shared_with_script(is_in_transaction))).await.replies, replies);
        assert_eq!(reply(&leader.send(5, 2, &[])).await.refusal(), Refusal::None);
        let commands = encoded(&[(Id::Incr, 0, &["n"])]).into();
        let next = Batch { session: 5, seq: 3, acked_seq: 2, commands, ..Batch::default() };
        assert_eq!(text(reply(&leader.submit_batch(next)).await), ":2\r\n");
    }
}

#[tokio::test]
async fn a_long_script_defers_only_its_run_in_a_shared_batch_with_runs() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    let batch = Batch { follows: vec![0, 0, 0].into(), ..shared_with_script(false) };
    assert_eq!(reply(&leader.submit_batch(batch)).await.replies, &b"\x04:1\r\n\x01\x07\x04:2\r\n"[..]);
}
