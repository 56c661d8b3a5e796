//! Tests the steps of a restore, and the marker that fences them.

use commands::{
    Id,
    wire::{FLAG_BLOCK, put_bytes},
};
use daemon::env::Clock as _;
use datatypes::{key, record::encode_string};
use proto::v1::{
    Refusal, RestoreBegin, RestoreLoad, RestoreRequest, RestoreSignal, RestoreState, restore_request::Step,
};
use tokio::time::timeout;
use tonic::Code;
use topology::SlotSet;

use super::{Leader, TIMEOUT, reply, until};
use crate::{group::Desired, transfer::load};

const INSPECT: Step = Step::Inspect(RestoreSignal {});
const FINISH: Step = Step::Finish(RestoreSignal {});
const ABORT: Step = Step::Abort(RestoreSignal {});

impl Leader {
    async fn state_after(&self, attempt: u64, step: Step) -> Result<RestoreState, Code> {
        let answer = load::submit(&self.replica, RestoreRequest { group: 1, attempt, step: Some(step) });
        timeout(TIMEOUT, answer).await.unwrap().unwrap().map_err(|status| status.code())
    }

    /// Returns the number of keys after a step, or the code of its refusal.
    async fn step(&self, attempt: u64, step: Step) -> Result<u64, Code> {
        self.state_after(attempt, step).await.map(|state| state.keys)
    }

    /// Returns the step that begins a restore from `source`, given the current marker.
    async fn begin(&self, source: &str) -> Step {
        let seen = self.state_after(0, INSPECT).await.unwrap().marker;
        Step::Begin(RestoreBegin { seen, source: source.to_owned() })
    }
}

fn pairs(pairs: &[(&[u8], &[u8])]) -> Step {
    let mut encoded = Vec::new();
    pairs.iter().flat_map(|&(key, value)| [key, value]).for_each(|bytes| put_bytes(&mut encoded, bytes));
    Step::Load(RestoreLoad { pairs: encoded.into(), ..RestoreLoad::default() })
}

fn string(name: &str, expiry_ms: Option<u64>) -> Step {
    pairs(&[(&key::head(0, name.as_bytes()), &encode_string(b"v", Default::default(), expiry_ms))])
}

#[tokio::test]
async fn a_late_step_cannot_undo_what_clients_have_done() {
    let leader = Leader::start().await;
    let begin = leader.begin("a").await;
    for step in [begin.clone(), string("k", None), string("k", None), begin.clone(), FINISH] {
        leader.step(1, step).await.unwrap();
    }
    assert_eq!(leader.step(1, FINISH).await, Ok(1));
    assert_eq!(leader.write(1, Id::Del, &["k"]).await, ":1\r\n");
    for (attempt, late) in [(1, string("k", None)), (1, begin.clone()), (2, begin), (1, ABORT)] {
        assert_eq!(leader.step(attempt, late).await, Err(Code::Aborted));
    }
    assert_eq!(leader.read(Id::Exists, &["k"]).await, ":0\r\n");
}

#[tokio::test]
async fn a_new_attempt_fences_the_earlier_one_and_keeps_only_keys_of_its_own_source() {
    let leader = Leader::start().await;
    leader.step(1, leader.begin("a").await).await.unwrap();
    leader.step(1, string("k", None)).await.unwrap();
    assert_eq!(leader.step(2, leader.begin("a").await).await, Ok(1));
    for late in [string("late", None), FINISH, ABORT] {
        assert_eq!(leader.step(1, late).await, Err(Code::Aborted));
    }
    assert_eq!(leader.step(3, leader.begin("b").await).await, Ok(0));
    assert_eq!(leader.step(3, string("k", None)).await, Ok(1));
    assert_eq!(leader.step(3, ABORT).await, Ok(0));
    leader.write(1, Id::Set, &["own", "v"]).await;
    assert_eq!(leader.step(3, ABORT).await, Ok(1), "a repeated abort deletes nothing");
    assert_eq!(leader.step(3, string("k", None)).await, Err(Code::Aborted));
    assert_eq!(leader.step(4, leader.begin("b").await).await, Err(Code::FailedPrecondition));
}

#[tokio::test]
async fn a_loading_group_refuses_clients_and_expires_nothing() {
    let leader = Leader::start().await;
    let blocked = leader.send(1, 1, &[(Id::Blpop, FLAG_BLOCK, &["list", "0"])]);
    leader.write(2, Id::Del, &["k"]).await;
    leader.step(1, leader.begin("a").await).await.unwrap();
    assert_eq!(reply(&blocked).await.refusal, i32::from(Refusal::NotLeader));
    leader.step(1, string("k", Some(leader.clock.now_ms() - 1))).await.unwrap();
    assert!(leader.read(Id::Get, &["k"]).await.starts_with("-LOADING"));
    assert!(leader.write(3, Id::Flushall, &[]).await.starts_with("-LOADING"));
    assert!(leader.read(Id::Figures, &[]).await.starts_with('*'));
    // Ticks would delete the key, and nothing shows that one has passed.
    tokio::time::sleep(3 * super::super::TICK).await;
    assert_eq!(leader.step(1, FINISH).await, Ok(1));
    until(|| leader.replica.shared().state.lock().applied.key_counts == Default::default()).await;
}

#[tokio::test]
async fn a_refused_load_stores_nothing() {
    let leader = Leader::start().await;
    leader.step(1, leader.begin("a").await).await.unwrap();
    let (head, value) = (key::head(0, b"k"), encode_string(b"v", Default::default(), None));
    let misplaced = [&head[..], b"other"].concat();
    let bad: [(&[u8], &[u8]); 5] = [
        (&[0xFF, 0x01], b"{}"),
        (b"", b""),
        (&head, b""),
        (&key::head(topology::DATABASES_MAX, b"k"), &value),
        (&misplaced, &value),
    ];
    for pair in bad {
        assert_eq!(leader.step(1, pairs(&[(&head, &value), pair])).await, Err(Code::InvalidArgument));
    }
    let truncated = Step::Load(RestoreLoad { pairs: vec![9, 1].into(), ..RestoreLoad::default() });
    assert_eq!(leader.step(1, truncated).await, Err(Code::InvalidArgument));

    let slots = SlotSet::from_ranges([(0, 0)]);
    leader.replica.set_desired(Desired::sample(2, slots));
    until(|| !leader.replica.owns(topology::slot_of(b"k"))).await;
    assert_eq!(leader.step(1, string("k", None)).await, Err(Code::Unavailable));
    leader.replica.shared().node.disk_space.set(10);
    assert_eq!(leader.step(1, string("k", None)).await, Err(Code::ResourceExhausted));
    assert_eq!(leader.step(0, INSPECT).await, Ok(0));
}
