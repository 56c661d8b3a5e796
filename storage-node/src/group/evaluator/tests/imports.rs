//! Tests of the steps of a live import.

use commands::{Id, wire};
use daemon::env::Clock as _;
use planted::Bug;
use prost::Message as _;
use proto::v1::{ImportPhase, ImportStep, MarkerRequest, PhaseChange, marker_request::Step};

use super::{Leader, POLL, TIMEOUT, encoded, moves::assert_only_broken_by, reply, text};
use crate::transfer::freeze::Prepared;

fn marker(attempt: u64, step: Step) -> Vec<u8> {
    marker_command(&MarkerRequest { attempt, step: Some(step), ..MarkerRequest::default() })
}

fn marker_command(request: &MarkerRequest) -> Vec<u8> {
    let mut command = Vec::new();
    wire::put_command(&mut command, Id::Marker as u16, wire::FLAG_IMPORT, 0, &[&request.encode_to_vec()]);
    command
}

impl Leader {
    async fn mark(&self, session: u64, attempt: u64, step: Step) {
        let replies = reply(&self.submit(session, 1, marker(attempt, step))).await.replies;
        assert!(wire::take_bytes(&mut &replies[..]).unwrap().starts_with(b"$"));
    }

    /// Makes the group follow an origin, in attempt 1.
    async fn follow(&self) {
        let (from, to) = (ImportPhase::ImportLoading.into(), ImportPhase::ImportFollowing.into());
        self.mark(1, 1, Step::Begin(true)).await;
        self.mark(2, 1, Step::Change(PhaseChange { from, to, way_back: None })).await;
    }

    /// Sends the step of attempt 1 that begins at the position `from`.
    async fn import_step(&self, session: u64, from: u64, commands: &[(Id, &[&str])]) -> String {
        let opening = marker(1, Step::Advance(ImportStep { name: "stream".into(), from, to: from + 1 }));
        let commands =
            encoded(&Vec::from_iter(commands.iter().map(|&(id, args)| (id, wire::FLAG_IMPORT, args))));
        let mut step = Vec::new();
        wire::put_command(
            &mut step,
            Id::Transaction as u16,
            wire::FLAG_IMPORT,
            0,
            &[b"", &[opening, commands].concat()],
        );
        text(reply(&self.submit(session, 1, step)).await)
    }
}

const INCR: (Id, &[&str]) = (Id::Incr, &["n"]);

#[tokio::test]
async fn a_step_takes_effect_once_and_in_order() {
    let leader = Leader::start().await;
    leader.follow().await;
    assert!(leader.import_step(3, 1, &[INCR]).await.starts_with("-TRYAGAIN"));
    for session in [4, 5] {
        assert_eq!(leader.import_step(session, 0, &[INCR]).await, "+OK\r\n");
    }
    assert_eq!(leader.import_step(7, 1, &[INCR]).await, "+OK\r\n");
    assert_eq!(leader.read(Id::Get, &["n"]).await, "$1\r\n2\r\n");
}

#[tokio::test]
async fn imported_commands_may_have_the_numbers_that_older_servers_accept() {
    let leader = Leader::start().await;
    leader.follow().await;
    let commands: [(Id, &[&str]); 6] = [
        (Id::Xadd, &["stream", "5", "f", "v"]),
        (Id::Xdel, &["stream", "5"]),
        (Id::Xsetid, &["stream", "2"]),
        (Id::Rpush, &["from", "x", " 2", "", "-1", "x"]),
        (Id::Lrem, &["from", "-9223372036854775808", "x"]),
        (Id::Sort, &["from", "STORE", "to"]),
    ];
    assert_eq!(leader.import_step(3, 0, &commands).await, "+OK\r\n");
    assert_eq!(leader.read(Id::Lrange, &["to", "0", "-1"]).await, "*3\r\n$2\r\n-1\r\n$0\r\n\r\n$2\r\n 2\r\n");
    assert!(leader.read(Id::SortRo, &["from"]).await.starts_with("-ERR"));
}

#[tokio::test]
async fn the_steps_of_a_replaced_proxy_are_refused() {
    assert_only_broken_by(Bug::ReplacedImporter, async |leader| {
        leader.follow().await;
        leader.mark(3, 2, Step::Claim(true)).await;
        leader.import_step(4, 0, &[INCR]).await.starts_with("-REPLACED")
    })
    .await;
}

#[tokio::test]
async fn only_the_first_of_two_proxies_takes_over_from_one_attempt() {
    let leader = Leader::start().await;
    leader.follow().await;
    for (session, attempt, answer) in [(3, 5, "$"), (4, 9, "-REPLACED"), (5, 5, "$")] {
        let step = Some(Step::Claim(true));
        let claim = MarkerRequest { attempt, step, replaced_attempt: 1, ..MarkerRequest::default() };
        let replies = reply(&leader.submit(session, 1, marker_command(&claim))).await.replies;
        assert!(wire::take_bytes(&mut &replies[..]).unwrap().starts_with(answer.as_bytes()), "{attempt}");
    }
}

#[tokio::test]
async fn a_failing_command_rolls_its_step_back() {
    assert_only_broken_by(Bug::SkippedFailure, async |leader| {
        leader.follow().await;
        let failed = leader.import_step(3, 0, &[INCR, (Id::Lpush, &["n", "a"])]).await;
        leader.import_step(4, 0, &[(Id::Incrby, &["n", "5"])]).await;
        failed.starts_with("-FAILED 1 WRONGTYPE") && leader.read(Id::Get, &["n"]).await == "$1\r\n5\r\n"
    })
    .await;
}

#[tokio::test]
async fn only_the_origin_deletes_an_expired_key() {
    assert_only_broken_by(Bug::ImportedKeyExpires, async |leader| {
        leader.follow().await;
        let soon = (leader.clock.now_ms() + 100_000).to_string();
        leader.import_step(3, 0, &[(Id::Set, &["n", "7", "PXAT", &soon])]).await;
        leader.clock.set_ahead_by(200_000);
        assert_eq!(leader.read(Id::Get, &["n"]).await, "$-1\r\n");
        leader.import_step(4, 1, &[INCR, (Id::Persist, &["n"])]).await;
        leader.read(Id::Get, &["n"]).await == "$1\r\n8\r\n"
    })
    .await;
}

#[tokio::test]
async fn an_imported_lset_uses_the_index_that_the_origin_has_used() {
    let leader = Leader::start().await;
    leader.follow().await;
    let sets = [["k", "4294967296", "x"], ["k", "9223372036854775807", "z"]];
    leader
        .import_step(3, 0, &[(Id::Rpush, &["k", "a", "b"]), (Id::Lset, &sets[0]), (Id::Lset, &sets[1])])
        .await;
    assert_eq!(leader.read(Id::Lrange, &["k", "0", "-1"]).await, "*2\r\n$1\r\nx\r\n$1\r\nz\r\n");
}

#[tokio::test]
async fn a_repeated_message_adds_nothing_however_late_it_is_imported() {
    let leader = Leader::start().await;
    leader.follow().await;
    let adds = ["1-1", "*"].map(|id| ["k", "IDMP", "producer", "message", id, "a", "1"]);
    assert_eq!(leader.import_step(3, 0, &[(Id::Xadd, &adds[0]), (Id::Xadd, &adds[1])]).await, "+OK\r\n");
    assert_eq!(leader.read(Id::Xlen, &["k"]).await, ":1\r\n");
}

#[tokio::test]
async fn no_client_reads_a_copy_before_its_end_is_committed() {
    let leader = Leader::start().await;
    leader.mark(1, 1, Step::Begin(true)).await;
    leader.import_step(2, 0, &[INCR]).await;
    let held = Prepared::to_hold(&leader.replica).hold(TIMEOUT).await.unwrap();
    let change = PhaseChange {
        from: ImportPhase::ImportLoading.into(),
        to: ImportPhase::ImportFollowing.into(),
        way_back: None,
    };
    let changed = leader.submit(3, 1, marker(1, Step::Change(change)));
    let read = leader.send(0, 0, &[(Id::Get, 0, &["n"])]);
    if let Ok(early) = tokio::time::timeout(100 * POLL, reply(&read)).await {
        assert!(text(early).starts_with("-LOADING"));
    }
    held.release(0).await.unwrap();
    reply(&changed).await;
    assert_eq!(leader.read(Id::Get, &["n"]).await, "$1\r\n1\r\n");
}
