//! Tests the reads that a proxy in the same process executes on its own thread.

use std::sync::Arc;

use commands::{Id, wire::FLAG_TRACKED};
use proto::v1::Batch;
use tokio::{task::yield_now, time::timeout};

use super::{Command, Leader, TIMEOUT, encoded, text, until};
use crate::group::{Incoming, ReplyQueue, Thread};

const GET: Command<'static> = (Id::Get, 0, &["k"]);

impl Leader {
    /// Tries a direct read, and returns the first reply unless the read is declined.
    fn read_directly(&self, commands: &[Command<'_>]) -> Option<String> {
        let replies = Arc::<ReplyQueue>::default();
        let batch = Batch { group: 1, commands: encoded(commands).into(), ..Batch::default() };
        let declined =
            self.replica.shared().read_directly(Incoming::new(batch, replies.clone()), Thread::Proxy);
        let reply = replies.take().pop();
        assert_ne!(declined.is_some(), reply.is_some(), "a batch is either answered at once or returned");
        reply.map(text)
    }

    /// Waits until the evaluator is lent, which lasts until the test yields again.
    async fn lent(&self) {
        until(|| self.read_directly(&[(Id::Exists, 0, &["probe"])]).is_some()).await;
    }
}

#[tokio::test]
async fn a_direct_read_waits_for_no_write_of_another_key_and_sees_none_before_its_commit() {
    let leader = Leader::start().await;
    leader.write(1, Id::Mset, &["k", "1", "other", "1"]).await;
    leader.lent().await;
    let write = leader.send(2, 1, &[(Id::Set, 0, &["k", "2"])]);
    // The write passes through the inbox, the pending entry and the log. A pause between two reads would skip stages.
    let stages = async {
        let mut stages = Vec::new();
        loop {
            let read =
                |key| leader.read_directly(&[(Id::Get, 0, &[key])]).map(|reply| reply[4..5].to_owned());
            let is_answered = !write.take().is_empty();
            stages.push((read("k"), read("other"), is_answered));
            if is_answered {
                return stages;
            }
            yield_now().await;
        }
    };
    let mut stages = timeout(TIMEOUT, stages).await.unwrap();
    stages.retain(|(_, other, _)| other.is_some());
    stages.dedup();
    let stage = |k: Option<&str>, is_answered| (k.map(str::to_owned), Some("1".to_owned()), is_answered);
    assert_eq!(stages, [stage(Some("1"), false), stage(None, false), stage(Some("2"), true)]);
}

#[tokio::test]
async fn reads_that_may_take_long_or_leave_state_are_declined() {
    let leader = Leader::start().await;
    leader.write(1, Id::Set, &["long", &"x".repeat(1 << 20)]).await;
    leader.lent().await;
    let declined: [&[Command<'_>]; 5] = [
        &[GET, (Id::Get, 0, &["long"])],
        &[(Id::Keys, 0, &["*"])],
        &[(Id::Incr, 0, &["k"])],
        &[(Id::Get, FLAG_TRACKED, &["k"])],
        &[GET; 5],
    ];
    for commands in declined {
        assert_eq!(leader.read_directly(commands), None, "{commands:?}");
    }
    assert!(leader.read(Id::Get, &["long"]).await.len() > 1 << 20);
}

#[tokio::test]
async fn an_expired_key_is_left_to_the_log() {
    let leader = Leader::start().await;
    leader.write(1, Id::Set, &["k", "1", "PX", "100000"]).await;
    leader.lent().await;
    leader.clock.set_ahead_by(200_000);
    assert_eq!(leader.read_directly(&[GET]), None);
    assert_eq!(leader.read(Id::Get, &["k"]).await, "$-1\r\n");
}

#[tokio::test]
async fn a_lent_evaluator_still_holds_and_stops() {
    let leader = Leader::start().await;
    let prepared = crate::transfer::freeze::Prepared::to_freeze(&leader.replica).await.unwrap();
    leader.lent().await;
    assert!(prepared.hold(TIMEOUT).await.unwrap().release(0).await.is_some());
    leader.lent().await;
    leader.replica.stop(false).await.unwrap();
    assert_eq!(leader.read_directly(&[GET]), None);
}

#[tokio::test]
async fn a_leader_without_its_lease_declines() {
    let leader = Leader::start().await;
    leader.lent().await;
    leader.lose_quorum().await;
    assert_eq!(leader.read_directly(&[GET]), None);
}
