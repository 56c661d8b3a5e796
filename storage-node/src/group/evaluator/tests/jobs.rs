//! Tests of long commands: the keys that their jobs hold, and what remains of those after a restart or a failure.

use bytes::Bytes;
use commands::wire::{LongReply, Outcome};
use datatypes::System;
use planted::Bug;
use proto::v1::{JobRequest, job_request::Action};

use super::*;

const MEMBERS: usize = 3000;
const COPY_FOR_EVER: &str = "redis.call('COPY', KEYS[1], KEYS[2]) while true do end";

fn batch(session: u64, seq: u64, commands: &[Command<'_>]) -> Batch {
    let commands = encoded(commands).into();
    Batch { group: 1, session, seq, commands, defers_long: true, ..Batch::default() }
}

fn run(session: u64, seq: u64, commands: &[Command<'_>]) -> Batch {
    let follows = (0..commands.len()).map(|at| u8::from(at > 0)).collect();
    Batch { follows, ..batch(session, seq, commands) }
}

fn waiting(session: u64, seq: u64, command: Command<'_>) -> Batch {
    Batch { queue_wait_ms: 60_000, ..run(session, seq, &[command]) }
}

fn job(session: u64, seq: u64, command: Command<'_>) -> Batch {
    Batch { is_job: true, takes_pieces: true, defers_long: false, ..waiting(session, seq, command) }
}

impl Leader {
    /// Starts a leader with the large set `big`.
    async fn for_jobs(planted: Planted) -> Self {
        let options = Options { short_work: 16, ..Options::default() };
        let leader = Self::start_group(GroupId(1), all_slots(topology::FORMAT), options, planted).await;
        let members = Vec::from_iter((0..MEMBERS).map(|member| format!("member:{member}")));
        leader
            .write(
                1,
                Id::Sadd,
                &Vec::from_iter(["big"].into_iter().chain(members.iter().map(String::as_str))),
            )
            .await;
        leader
    }

    async fn outcomes(&self, batch: Batch) -> Vec<Bytes> {
        let replies = reply(&self.submit_batch(batch)).await.replies;
        let mut rest = &replies[..];
        std::iter::from_fn(|| wire::take_bytes(&mut rest).ok()).map(Bytes::copy_from_slice).collect()
    }

    async fn outcome(&self, batch: Batch) -> Bytes {
        self.outcomes(batch).await.remove(0)
    }

    fn count_records(&self, from: &[u8], to: &[u8]) -> usize {
        let mut count = 0;
        let visit = &mut |_: &[u8], _: &[u8]| {
            count += 1;
            std::ops::ControlFlow::Continue(())
        };
        self.replica.shared().state.lock().scan_applied(from, to, visit).unwrap();
        count
    }

    fn job_records(&self) -> usize {
        self.count_records(&System::Job.range().from, &System::Job.range().to)
    }

    fn key_records(&self) -> usize {
        self.count_records(&datatypes::key::all_slots().from, &datatypes::key::all_slots().to)
    }

    async fn restart_and_serve(self) -> Self {
        let leader = self.restart().await;
        leader.replica.set_desired(all_slots(topology::FORMAT));
        until(|| leader.replica.is_serving()).await;
        leader
    }

    async fn ask(&self, action: Action, id: u64, offset: u64) -> BatchReply {
        let replies = Arc::<ReplyQueue>::default();
        let request = JobRequest { action: action.into(), id, offset };
        self.replica.answer_job_request(request, Incoming::new(Batch::default(), replies.clone()));
        reply(&replies).await
    }

    async fn fetch(&self, outcome: &[u8]) -> Vec<u8> {
        let LongReply { id, length, .. } = LongReply::decode(outcome).expect("the reply is long");
        let mut whole = Vec::new();
        while whole.len() < length as usize {
            let piece = self.ask(Action::Read, id, whole.len() as u64).await.replies;
            assert!(!piece.is_empty());
            whole.extend_from_slice(&piece);
        }
        self.ask(Action::Release, id, 0).await;
        whole
    }
}

fn encoding_of(outcome: &Outcome) -> Bytes {
    let mut encoded = Vec::new();
    outcome.encode(0, &mut encoded);
    encoded.into()
}

#[tokio::test]
async fn a_long_command_changes_nothing_and_keeps_its_followers_back() {
    let leader = Leader::for_jobs(Planted::default()).await;
    let incr: Command<'_> = (Id::Incr, 0, &["n"]);
    let commands = [incr, (Id::Copy, 0, &["big", "copy"]), incr];
    let [cut, long, deferred] = [Outcome::Cut, Outcome::Long, Outcome::Deferred].map(|it| encoding_of(&it));
    assert_eq!(leader.outcomes(batch(2, 1, &commands)).await, [&b":1\r\n"[..], &cut, &cut]);
    assert_eq!(leader.outcomes(run(3, 1, &commands)).await, [&b":2\r\n"[..], &long, &deferred]);
    assert_eq!(leader.read(Id::Exists, &["copy"]).await, ":0\r\n");
}

#[tokio::test]
async fn a_script_that_allocates_much_in_one_step_is_long_even_if_it_catches_errors() {
    let leader = Leader::for_jobs(Planted::default()).await;
    for (session, text) in (2..).zip(["string.rep('x', 5e7)", "select(2, pcall(string.rep, 'x', 5e7))"]) {
        let script = format!("return #{text}");
        let eval: Command<'_> = (Id::EvalRo, 0, &[&script, "0"]);
        assert_eq!(leader.outcome(run(0, 0, &[eval])).await, encoding_of(&Outcome::Long));
        assert_eq!(leader.outcome(job(session, 0, eval)).await, ":50000000\r\n");
    }
}

#[tokio::test]
async fn a_patch_applies_in_the_entry_whose_deletion_of_a_range_seals_the_delta() {
    let leader = Leader::for_jobs(Planted::default()).await;
    let value = "x".repeat(2000);
    leader.write(2, Id::Set, &["{big}text", &value]).await;
    let commands = [(Id::Append, 0, &["{big}text", "more"][..]), (Id::Del, 0, &["big"])];
    assert_eq!(text(reply(&leader.send(3, 1, &commands)).await), ":2004\r\n");
    let leader = leader.restart_and_serve().await;
    assert_eq!(leader.read(Id::Getrange, &["{big}text", "1999", "-1"]).await, "$5\r\nxmore\r\n");
    assert_eq!(leader.read(Id::Scard, &["big"]).await, ":0\r\n");
}

#[tokio::test]
async fn a_job_keeps_only_the_writers_of_its_keys_waiting() {
    let leader = Leader::for_jobs(Planted::default()).await;
    let before = leader.key_records();
    let script = leader.submit_batch(job(
        2,
        1,
        (Id::Eval, wire::FLAG_ANY_SLOTS, &[COPY_FOR_EVER, "2", "big", "copy"]),
    ));
    until(|| leader.job_records() > 0).await;
    assert_eq!(leader.outcome(run(3, 1, &[(Id::Set, 0, &["other", "1"])])).await, "+OK\r\n");
    assert_eq!(leader.outcome(run(0, 0, &[(Id::Exists, 0, &["big", "copy"])])).await, ":1\r\n");
    assert_eq!(leader.outcome(run(0, 0, &[(Id::Dbsize, 0, &[])])).await, ":2\r\n");
    let remove: Command<'_> = (Id::Srem, 0, &["big", "member:7"]);
    for (session, command) in (4..).zip([remove, (Id::Set, 0, &["copy", "1"]), (Id::Flushall, 0, &[])]) {
        assert_eq!(leader.outcome(run(session, 1, &[command])).await, encoding_of(&Outcome::Deferred));
    }
    let waiter = leader.submit_batch(waiting(7, 1, remove));
    assert_eq!(leader.read(Id::StopScript, &["script"]).await, "+OK\r\n");
    assert!(text(reply(&script).await).contains("killed"));
    assert_eq!(text(reply(&waiter).await), ":1\r\n");
    until(|| leader.job_records() == 0 && leader.key_records() == before + 1).await;
}

#[tokio::test]
async fn a_resent_job_takes_effect_once() {
    let leader = Leader::for_jobs(Planted::default()).await;
    let script =
        format!("{SLOW_SCRIPT} redis.call('COPY', KEYS[1], KEYS[2]) return redis.call('INCR', KEYS[3])");
    let job = job(2, 1, (Id::Eval, wire::FLAG_ANY_SLOTS, &[&script, "3", "big", "copy", "n"]));
    let _lost = leader.submit_batch(job.clone());
    for _ in 0..2 {
        assert_eq!(leader.outcome(job.clone()).await, ":1\r\n");
    }
    assert_eq!(leader.read(Id::Scard, &["copy"]).await, format!(":{MEMBERS}\r\n"));
    assert_eq!(leader.read(Id::Sdiff, &["big", "copy"]).await, "*0\r\n");
    assert_eq!(leader.job_records(), 0);
}

#[tokio::test]
async fn the_next_leader_deletes_what_was_staged_unless_a_planted_bug_hides_it() {
    for planted in [Planted::default(), Planted::new(Bug::ForgottenStaging)] {
        let leader = Leader::for_jobs(planted).await;
        let before = leader.key_records();
        let _script = leader.submit_batch(job(
            2,
            1,
            (Id::Eval, wire::FLAG_ANY_SLOTS, &[COPY_FOR_EVER, "2", "big", "copy"]),
        ));
        until(|| leader.key_records() > before).await;
        let leader = leader.restart_and_serve().await;
        until(|| leader.job_records() == 0).await;
        assert_eq!(leader.key_records() > before, planted.has(Bug::ForgottenStaging));
    }
}

#[tokio::test]
async fn the_next_leader_applies_the_rest_of_committed_changes_before_anybody_reads() {
    let leader = Leader::for_jobs(Planted::default()).await;
    let script = "for at = 1, 5000 do redis.call('SET', at, at) end";
    let eval = job(2, 1, (Id::Eval, wire::FLAG_ANY_SLOTS, &[script, "0"]));
    assert_eq!(leader.outcome(eval).await, "$-1\r\n");
    assert_eq!(
        leader.outcome(run(0, 0, &[(Id::Exists, 0, &["big"])])).await,
        ":1\r\n",
        "it has not used that key"
    );
    assert!(leader.job_records() > 1, "the changes are only stored");
    let leader = leader.restart_and_serve().await;
    assert_eq!(leader.outcome(waiting(3, 0, (Id::Dbsize, 0, &[]))).await, ":5001\r\n");
    until(|| leader.job_records() == 0).await;
}

#[tokio::test]
async fn a_job_that_fills_the_disk_fails_and_leaves_nothing() {
    let leader = Leader::for_jobs(Planted::default()).await;
    let before = leader.key_records();
    let script = "for at = 1, 1e9 do redis.call('COPY', KEYS[1], KEYS[2], 'REPLACE') end";
    let copying =
        leader.submit_batch(job(2, 1, (Id::Eval, wire::FLAG_ANY_SLOTS, &[script, "2", "big", "copy"])));
    until(|| leader.job_records() > 0).await;
    leader.replica.shared().node.disk_space.set(0);
    assert!(text(reply(&copying).await).starts_with("-MISCONF"));
    until(|| leader.job_records() == 0 && leader.key_records() == before).await;
}

#[tokio::test]
async fn a_long_reply_is_fetched_in_pieces_and_that_of_a_write_outlasts_its_leader() {
    let leader = Leader::for_jobs(Planted::default()).await;
    let members = leader.read(Id::Smembers, &["big"]).await;
    let spooled = leader.outcome(job(2, 0, (Id::Smembers, 0, &["big"]))).await;
    assert!(leader.fetch(&spooled).await == members.as_bytes());
    let pop = job(3, 1, (Id::Spop, 0, &["big", "9999"]));
    let stored = leader.outcome(pop.clone()).await;
    let leader = leader.restart_and_serve().await;
    assert_eq!(leader.outcome(pop).await, stored);
    assert_eq!(leader.fetch(&stored).await.len(), members.len());
    until(|| leader.job_records() == 0 && leader.key_records() == 0).await;
}

#[tokio::test]
async fn a_read_ends_when_its_client_has_gone() {
    let leader = Leader::for_jobs(Planted::default()).await;
    let jobs = || leader.replica.shared().stats.jobs.load(std::sync::atomic::Ordering::Relaxed);
    let script =
        leader.submit_batch(Batch { id: 9, ..job(2, 0, (Id::EvalRo, 0, &["while true do end", "0"])) });
    until(|| jobs() == 1).await;
    script.cancel(9);
    assert!(text(reply(&script).await).contains("cancelled"));
    until(|| jobs() == 0).await;
}

#[tokio::test]
async fn a_leader_without_its_lease_takes_no_snapshot_unless_a_bug_is_planted() {
    for planted in [Planted::default(), Planted::new(Bug::SnapshotWithoutLease)] {
        let leader = Leader::for_jobs(planted).await;
        leader.lose_quorum().await;
        let read = async |batch| reply(&leader.submit_batch(batch)).await.refusal();
        while read(run(0, 0, &[(Id::Scard, 0, &["big"])])).await != Refusal::NotLeader {
            sleep(POLL).await;
        }
        // A leader without a quorum refuses its jobs from time to time, so the bug may not show at once.
        let mut is_answered = false;
        for session in 2..22 {
            is_answered =
                is_answered || read(job(session, 0, (Id::Scard, 0, &["big"]))).await == Refusal::None;
        }
        assert_eq!(is_answered, planted.has(Bug::SnapshotWithoutLease));
    }
}

#[tokio::test]
async fn no_read_sees_a_key_expire_whose_life_a_job_may_extend() {
    let leader = Leader::for_jobs(Planted::default()).await;
    leader.write(2, Id::Set, &["lease", "1", "PX", "1500"]).await;
    let script = format!("redis.call('PERSIST', KEYS[3]) {COPY_FOR_EVER}");
    let script = leader.submit_batch(job(
        3,
        1,
        (Id::Eval, wire::FLAG_ANY_SLOTS, &[&script, "3", "big", "copy", "lease"]),
    ));
    until(|| leader.job_records() > 0).await;
    leader.clock.set_ahead_by(1600);
    let undeclared = "return redis.call('EXISTS', 'lease')";
    let keys = "return #redis.call('KEYS', 'lease')";
    let reads: [Command<'_>; 3] =
        [(Id::Exists, 0, &["lease"]), (Id::EvalRo, 0, &[undeclared, "0"]), (Id::EvalRo, 0, &[keys, "0"])];
    let mut waiters = Vec::new();
    for (session, read) in (4..).zip(reads) {
        assert_eq!(leader.outcome(run(0, 0, &[read])).await, encoding_of(&Outcome::Deferred));
        waiters.push(leader.submit_batch(job(session, 0, read)));
    }
    until(|| {
        leader.replica.shared().stats.runs_in_wait_queue.load(std::sync::atomic::Ordering::Relaxed) == 3
    })
    .await;
    assert_eq!(leader.read(Id::StopScript, &["script"]).await, "+OK\r\n");
    assert!(text(reply(&script).await).contains("killed"));
    for waiter in waiters {
        assert_eq!(text(reply(&waiter).await), ":0\r\n");
    }
}

#[tokio::test]
async fn a_reply_that_nobody_has_fetched_does_not_keep_a_stopped_replica_open() {
    let leader = Leader::for_jobs(Planted::default()).await;
    assert!(LongReply::decode(&leader.outcome(job(2, 0, (Id::Smembers, 0, &["big"]))).await).is_some());
    let leader = leader.restart_and_serve().await;
    assert_eq!(leader.read(Id::Scard, &["big"]).await, format!(":{MEMBERS}\r\n"));
}
