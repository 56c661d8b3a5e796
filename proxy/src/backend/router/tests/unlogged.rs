//! Tests the replies to write batches that the leader has not logged.

use proto::v1::BatchReply;

use super::{
    answers,
    scripted::{A, numbers, ok, router, sent},
};

#[test]
fn an_unlogged_reply_counts_only_after_the_earlier_writes() {
    let mut router = router();
    let unlogged = |batch| BatchReply { is_unlogged: true, ..ok(batch) };
    let [first, second, third] = [0, 1, 2].map(|number| sent(&mut router, 0, number));
    assert!(first.is_only_attempt && third.is_only_attempt);
    router.reply(1, unlogged(&first));
    router.reply(1, unlogged(&third));
    assert_eq!(numbers(&answers(&mut router)), [(0, true)]);
    router.reply(2, ok(&second));
    assert_eq!(numbers(&answers(&mut router)), [(1, true)]);
    router.tick(200);
    let again = router.collect(200, A);
    let again: Vec<_> = again.iter().map(|batch| (batch.seq, batch.is_only_attempt)).collect();
    assert_eq!(again, [(third.seq, false)]);
}
