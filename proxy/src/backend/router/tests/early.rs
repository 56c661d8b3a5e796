//! Tests the replies that a leader sends while other reads of their batch wait for a commit.

use proto::v1::{Batch, BatchReply, EarlyReplies};

use super::{
    scripted::{A, numbers, ok, router},
    *,
};

fn early(batch: &Batch, commands: &[u32]) -> BatchReply {
    let mut replies = Vec::new();
    commands.iter().for_each(|_| wire::put_bytes(&mut replies, b":1\r\n"));
    let early = Some(EarlyReplies { commands: commands.to_vec() });
    BatchReply { id: batch.id, replies: replies.into(), early, ..BatchReply::default() }
}

#[test]
fn a_client_is_answered_early_unless_one_of_its_own_reads_waits() {
    let mut router = router();
    for (number, client) in (0..).zip([1, 2, 2, 3, 3]) {
        submit(&mut router, 0, 0, Tag { client, number }, false);
    }
    let batch = router.collect(0, A).remove(0);
    router.reply(1, early(&batch, &[0, 2, 3, 4, 99]));
    assert_eq!(numbers(&answers(&mut router)), [0, 3, 4].map(|number| (number, true)));
    router.reply(2, ok(&batch));
    assert_eq!(numbers(&answers(&mut router)), [1, 2].map(|number| (number, true)));
    assert_eq!(router.queued_bytes(), 0);
}

#[test]
fn reads_that_wait_for_a_commit_hold_up_no_further_batch() {
    let mut router = router();
    for number in 0..20 {
        submit(&mut router, 0, 0, Tag { client: number, number }, false);
        let batch = router.collect(0, A).pop().expect("the read is sent");
        router.reply(0, early(&batch, &[]));
    }
    assert!(answers(&mut router).is_empty());
}
