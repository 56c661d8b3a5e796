//! Tests batches that wait for memory: reads whose stream has too many queued replies, and writes while other groups have long entries.

use std::sync::Arc;

use commands::{Id, wire};
use daemon::memory::{Budget, Purpose, Quota};
use proto::v1::{Batch, BatchReply, Refusal};
use tokio::time::{Duration, sleep};

use super::{Command, Leader, encoded, message, reply, text};
use crate::group::{Incoming, ReplyQueue};

/// The id of the batches that the tests send.
const ID: u64 = 7;
/// The length of the replies that fill a stream, each of which fills a message too.
const FILLER_BYTES: usize = 1 << 20;

/// Returns a stream that has room again once it has taken `messages` messages.
fn full_stream(messages: usize) -> Arc<ReplyQueue> {
    let quota = Quota::of(&Budget::of(0));
    let stream = Arc::new(ReplyQueue::new(&quota));
    let filler = BatchReply { replies: vec![0; FILLER_BYTES].into(), ..BatchReply::default() };
    (1..quota.bytes_max(Purpose::Replies) / FILLER_BYTES + messages)
        .for_each(|_| stream.push(filler.clone()));
    stream
}

impl Leader {
    fn read_on(&self, stream: &Arc<ReplyQueue>, commands: &[Command<'_>]) {
        let batch = Batch { id: ID, group: 1, commands: encoded(commands).into(), ..Batch::default() };
        self.replica.submit(Incoming::new(batch, stream.clone()));
    }
}

/// Takes messages until the last part of the test's batch has come, and returns all its parts.
async fn parts(stream: &ReplyQueue) -> Vec<BatchReply> {
    let mut parts: Vec<BatchReply> = Vec::new();
    while parts.last().is_none_or(|part| part.more) {
        parts.extend(message(stream).await.replies.into_iter().filter(|reply| reply.id == ID));
    }
    parts
}

#[tokio::test]
async fn other_streams_pass_a_read_that_waits_for_its_own() {
    let leader = Leader::start().await;
    let slow = full_stream(1);
    leader.read_on(&slow, &[(Id::Get, 0, &["k"])]);
    assert_eq!(leader.write(1, Id::Set, &["k", "v"]).await, "+OK\r\n");
    assert_eq!(leader.read(Id::Get, &["k"]).await, "$1\r\nv\r\n");
    assert!(slow.is_catching_up(), "the others have not waited until the read was refused");
    assert_eq!(text(parts(&slow).await.remove(0)), "$1\r\nv\r\n");
}

#[tokio::test]
async fn other_streams_pass_the_rest_of_a_read_that_has_filled_its_stream() {
    let leader = Leader::start().await;
    leader.write(1, Id::Set, &["long", &"x".repeat(4 * FILLER_BYTES)]).await;
    let slow = full_stream(0);
    leader.read_on(&slow, &[(Id::Get, 0, &["long"]), (Id::Get, 0, &["k"])]);
    leader.write(2, Id::Set, &["k", "v"]).await;
    assert!(slow.is_catching_up());
    let last = parts(&slow).await.pop().unwrap();
    assert_eq!(wire::take_bytes(&mut &last.replies[..]).unwrap(), b"$1\r\nv\r\n");
}

#[tokio::test]
async fn a_read_waits_while_its_stream_takes_replies_and_is_refused_once_it_takes_none() {
    let leader = Leader::start().await;
    for (taken, expected) in [(4, Refusal::None), (0, Refusal::Overloaded)] {
        let slow = full_stream(4);
        leader.read_on(&slow, &[(Id::Get, 0, &["k"])]);
        for step in 0..4 {
            sleep(Duration::from_millis(400)).await;
            if step < taken {
                message(&slow).await;
            }
        }
        assert_eq!(parts(&slow).await[0].refusal(), expected);
    }
}

#[tokio::test]
async fn a_group_writes_one_batch_at_a_time_while_others_have_all_memory_for_entries() {
    let leader = Leader::start().await;
    let quota = &leader.config.env.quota;
    // So many holders make this group's part shorter than one of its batches.
    let others = quota.bytes_max(Purpose::Entries) / (64 << 10);
    let others = Vec::from_iter((0..others).map(|_| quota.holder(Purpose::Entries, usize::MAX)));
    let value = "x".repeat(128 << 10);
    leader.write(9, Id::Set, &["k", "v"]).await;
    for (first, held_bytes, expected) in [(1, 0, 1), (4, quota.bytes_max(Purpose::Entries), 3)] {
        others[0].set(held_bytes);
        let applied = || leader.replica.summary().applied_index.unwrap();
        let before = applied();
        let set = |session: u64| leader.send(session, 1, &[(Id::Set, 0, &[&session.to_string(), &value])]);
        for stream in [first, first + 1, first + 2].map(set) {
            assert_eq!(text(reply(&stream).await), "+OK\r\n");
        }
        assert_eq!(applied() - before, expected);
    }
}
