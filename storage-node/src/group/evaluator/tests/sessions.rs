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
