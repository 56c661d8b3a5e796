//! Tests that send batches to a group with a single replica and check the replies.
//!
//! Time stands still while a command runs, unless a test of time slices starts its leader in real time.

mod clock;
mod databases;
mod direct;
mod facts;
mod hold;
mod imports;
mod jobs;
mod journal;
mod loads;
mod loans;
mod moves;
mod parked;
mod progress;
mod search;
mod sessions;
mod streams;
mod time;
mod transactions;

use std::{collections::BTreeMap, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use commands::{
    Id,
    wire::{self, FLAG_BLOCK, FLAG_TRACKED, FLAG_TRY},
};
use daemon::env::{Clock as _, Env};
use planted::Planted;
use proto::v1::{Batch, BatchReply, DataReply, Refusal};
use raft_rocks::{ChangeMembers, Member};
use tempfile::TempDir;
use test_kit::{TIMEOUT, lockstep::Lockstep};
use tokio::time::{sleep, timeout};
use topology::{ClusterState, Format, GroupId, Namespaces, ReplicaId, SlotSet};

use self::clock::TestClock;
use crate::{
    group::{Desired, Incoming, Replica, ReplicaConfig, ReplyQueue},
    node::{TestSwitches, replica_config},
    options::{Durability, Options},
};

/// The pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(1);
/// A script that runs for many time slices.
const SLOW_SCRIPT: &str = "local begun = os.clock() while os.clock() - begun < 0.1 do end";
/// The length of a value whose LCS with itself outlasts a time slice.
const SLOW_LCS_BYTES: usize = if cfg!(debug_assertions) { 1200 } else { 6000 };

struct Leader {
    replica: Replica,
    config: ReplicaConfig,
    clock: Arc<TestClock>,
    dir: TempDir,
}

impl Leader {
    async fn start() -> Self {
        Self::start_with(Options::default()).await
    }

    async fn start_with(options: Options) -> Self {
        Self::start_in(topology::FORMAT, options).await
    }

    async fn start_in(format: u32, options: Options) -> Self {
        Self::start_planted(format, options, Planted::default()).await
    }

    async fn start_planted(format: u32, options: Options, planted: Planted) -> Self {
        Lockstep::start();
        Self::start_group(GroupId(1), all_slots(format), options, planted).await
    }

    /// Starts a leader whose long commands are suspended after each time slice.
    async fn start_in_real_time(options: Options) -> Self {
        Self::start_group(GroupId(1), all_slots(topology::FORMAT), options, Planted::default()).await
    }

    async fn start_group(group: GroupId, desired: Desired, options: Options, planted: Planted) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(TestClock::new(1_700_000_000_000));
        // Slow syncs would move the log to a thread of its own, where a commit may take any time.
        let options = Options { data_dir: dir.path().to_owned(), durability: Durability::Os, ..options };
        let env = Env { clock: clock.clone(), ..Env::real() };
        let config =
            replica_config(options, &env, TestSwitches { planted, ..TestSwitches::default() }).unwrap();
        let heartbeat = config.options.timings().heartbeat;
        tokio::spawn(raft_rocks::run_heartbeat_timer(config.registry.clone(), heartbeat));
        let replica = Replica::start(&config, group, ReplicaId(1)).await.unwrap();
        replica.set_desired(desired);
        replica.initialize(BTreeMap::from([(1, member(1))])).await.unwrap();
        let leader = Self { replica, config, clock, dir };
        until(|| leader.replica.is_serving()).await;
        leader
    }

    /// Replaces the replica by one that knows only its files.
    async fn restart(self) -> Self {
        let Self { replica, config, clock, dir } = self;
        let group = replica.shared().group;
        replica.stop(false).await.unwrap();
        drop(replica);
        until(|| !config.engine.is_open(group)).await;
        let replica = Replica::start(&config, group, ReplicaId(1)).await.unwrap();
        Self { replica, config, clock, dir }
    }

    /// Sends a batch on a new stream and returns that stream. A batch with sequence number 0 may only read.
    fn send(&self, session: u64, seq: u64, commands: &[Command<'_>]) -> Arc<ReplyQueue> {
        self.submit(session, seq, encoded(commands))
    }

    fn submit(&self, session: u64, seq: u64, commands: Vec<u8>) -> Arc<ReplyQueue> {
        self.submit_batch(Batch { group: 1, session, seq, commands: commands.into(), ..Batch::default() })
    }

    fn submit_batch(&self, batch: Batch) -> Arc<ReplyQueue> {
        let replies = Arc::<ReplyQueue>::default();
        self.replica.submit(Incoming::new(batch, replies.clone()));
        replies
    }

    /// Sends one command as the first write batch of `session` and returns its reply.
    async fn write(&self, session: u64, id: Id, args: &[&str]) -> String {
        text(reply(&self.send(session, 1, &[(id, 0, args)])).await)
    }

    async fn read(&self, id: Id, args: &[&str]) -> String {
        text(reply(&self.send(0, 0, &[(id, 0, args)])).await)
    }

    /// Makes the leader lose its quorum by adding two voters that do not exist.
    async fn lose_quorum(&self) {
        let raft = self.replica.raft().clone();
        for id in [2, 3] {
            raft.add_learner(id, member(id), false).await.unwrap();
        }
        let voters = ChangeMembers::ReplaceAllVoters([1, 2, 3].into());
        tokio::spawn(async move { raft.change_membership(voters, false).await });
        until(|| !self.replica.leads_alone()).await;
    }
}

/// A command's id, flags and arguments.
type Command<'a> = (Id, wire::Flags, &'a [&'a str]);

fn encoded(commands: &[Command<'_>]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (id, flags, args) in commands {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        wire::put_command(&mut encoded, *id as u16, *flags, 0, &args);
    }
    encoded
}

fn all_slots(format: u32) -> Desired {
    Desired::sample(1, SlotSet::all()).with(|facts| facts.format = Format(format))
}

fn member(id: u64) -> Member {
    Member { store: id, addr: "127.0.0.1:1".to_owned() }
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(POLL).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect("the condition becomes true");
}

async fn any_message(replies: &ReplyQueue) -> DataReply {
    timeout(TIMEOUT, poll_fn(|cx| replies.poll_message(cx))).await.expect("an answer")
}

/// Returns the next message that says more than that batches are waiting.
async fn message(replies: &ReplyQueue) -> DataReply {
    loop {
        let message = DataReply { waiting: Vec::new(), ..any_message(replies).await };
        if message != DataReply::default() {
            return message;
        }
    }
}

async fn reply(replies: &ReplyQueue) -> BatchReply {
    loop {
        if let Some(reply) = message(replies).await.replies.pop() {
            return reply;
        }
    }
}

fn text(reply: BatchReply) -> String {
    assert_eq!(reply.refusal, i32::from(Refusal::None));
    let first = wire::take_bytes(&mut &reply.replies[..]).unwrap().to_vec();
    String::from_utf8(first).unwrap()
}

#[tokio::test]
async fn batches_behind_a_stuck_entry_are_refused() {
    let leader = Leader::start().await;
    leader.lose_quorum().await;
    let set = |session| leader.send(session, 1, &[(Id::Set, 0, &["k", "v"])]);
    for session in 5..8 {
        let refused = reply(&set(session)).await.refusal;
        let expected = [Refusal::UnknownOutcome, Refusal::NotLeader].map(i32::from);
        assert!(expected.contains(&refused), "{refused}");
    }
}

#[tokio::test]
async fn a_command_served_by_an_unfinished_batch_is_refused_on_stop() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    let popper = leader.send(5, 1, &[(Id::Blpop, FLAG_BLOCK, &["k", "0"])]);
    let eval: &[&str] = &["while true do end", "0"];
    let busy = leader.send(6, 1, &[(Id::Rpush, 0, &["k", "x"]), (Id::Eval, 0, eval)]);
    assert!(!message(&busy).await.running.is_empty());
    leader.replica.stop(false).await.unwrap();
    assert_eq!(reply(&popper).await.refusal, i32::from(Refusal::UnknownOutcome));
    let late = leader.send(7, 1, &[(Id::Blpop, FLAG_BLOCK, &["k", "0"])]);
    assert_eq!(reply(&late).await.refusal, i32::from(Refusal::NotLeader));
}

#[tokio::test]
async fn reads_that_are_answered_in_parts_are_answered_in_order() {
    let leader = Leader::start().await;
    let long = "x".repeat(4 << 20);
    leader.write(5, Id::Set, &["long", &long]).await;
    leader.write(6, Id::Set, &["last", "z"]).await;
    // Only the first read depends on this write; the read after the long value does not, and must still be
    // answered last.
    let write = leader.send(7, 1, &[(Id::Set, 0, &["hot", "v"])]);
    let read = leader.send(0, 0, &[(Id::Get, 0, &["hot"]), (Id::Get, 0, &["long"]), (Id::Get, 0, &["last"])]);
    let mut replies = Vec::new();
    loop {
        let part = reply(&read).await;
        replies.extend_from_slice(&part.replies);
        if !part.more {
            break;
        }
    }
    let mut rest = &replies[..];
    let lengths = [(); 3].map(|()| wire::take_bytes(&mut rest).unwrap().len());
    assert_eq!((lengths, rest.len()), (["$1\r\nv\r\n".len(), long.len() + 12, "$1\r\nz\r\n".len()], 0));
    assert_eq!(text(reply(&write).await), "+OK\r\n");
}

#[tokio::test]
async fn a_read_does_not_wait_for_the_other_reads_of_its_batch() {
    let leader = Leader::start().await;
    leader.write(5, Id::Set, &["cold", "old"]).await;
    let write = leader.send(6, 1, &[(Id::Set, 0, &["hot", "new"])]);
    let commands = encoded(&[(Id::Get, 0, &["hot"]), (Id::Get, 0, &["cold"])]).into();
    let read =
        leader.submit_batch(Batch { group: 1, commands, takes_early_replies: true, ..Batch::default() });
    let early = message(&read).await.replies.remove(0);
    assert!(write.take().is_empty(), "the write is not committed yet");
    assert_eq!(early.early.as_ref().unwrap().commands, [1]);
    assert_eq!(text(early), "$3\r\nold\r\n");
    assert_eq!(text(reply(&read).await), "$3\r\nnew\r\n");
}

#[tokio::test]
async fn a_long_value_is_kept_though_the_next_batch_changes_it_and_is_lost() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    let value = "x".repeat(2000);
    let set = leader.send(5, 1, &[(Id::Set, 0, &["k", &value])]);
    let eval: &[&str] = &["while true do end", "0"];
    let _busy = leader.send(6, 1, &[(Id::Append, 0, &["k", "more"]), (Id::Eval, 0, eval)]);
    assert_eq!(text(reply(&set).await), "+OK\r\n");
    let stored = leader.replica.shared().state.lock().get(&datatypes::key::head(0, b"k")).unwrap();
    let expected = datatypes::record::encode_string(value.as_bytes(), Default::default(), None);
    assert!(stored == Some(expected), "{:?}", stored.map(|stored| stored.len()));
}

#[tokio::test]
async fn a_long_transaction_is_suspended_and_stays_atomic() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    let value = "ab".repeat(SLOW_LCS_BYTES / 2);
    leader.write(4, Id::Set, &["long", &value]).await;
    let incr: Command<'_> = (Id::Incr, 0, &["n"]);
    let slow: Command<'_> = (Id::Lcs, 0, &["long", "long", "LEN"]);
    let eval: Command<'_> = (Id::Eval, 0, &["return redis.call('INCR', KEYS[1])", "1", "n"]);
    let commands = encoded(&[vec![incr], vec![slow; 12], vec![eval, incr]].concat());
    let before = leader.send(5, 1, &[(Id::Set, 0, &["k", "v"])]);
    let mut transaction = Vec::new();
    wire::put_command(&mut transaction, Id::Transaction as u16, 0, 0, &[b"", &commands]);
    let exec = leader.submit(6, 1, transaction);
    let after = leader.send(7, 1, &[incr]);
    assert_eq!(text(reply(&before).await), "+OK\r\n");
    let heard = poll_fn(|cx| Poll::Ready(exec.poll_message(cx))).await;
    let is_answered = matches!(heard, Poll::Ready(message) if !message.replies.is_empty());
    assert!(!is_answered, "what came before does not wait for it");
    let expected = format!("*15\r\n:1\r\n{}:2\r\n:3\r\n", format!(":{SLOW_LCS_BYTES}\r\n").repeat(12));
    assert_eq!(text(reply(&exec).await), expected);
    assert_eq!(text(reply(&after).await), ":4\r\n");
}

#[tokio::test]
async fn scripts_write_nothing_more_where_the_disk_is_full() {
    let leader = Leader::start().await;
    leader.write(5, Id::Set, &["k", "v"]).await;
    leader.replica.shared().node.disk_space.set(0);
    let eval = async |session, script| leader.write(session, Id::Eval, &[script, "1", "k"]).await;
    let refused = eval(6, "return redis.call('APPEND', KEYS[1], 'more')").await;
    assert!(refused.starts_with("-MISCONF "), "{refused}");
    assert_eq!(eval(7, "return redis.call('GET', KEYS[1])").await, "$1\r\nv\r\n");
    assert_eq!(eval(8, "return redis.call('DEL', KEYS[1])").await, ":1\r\n");
}

/// The disk check counts the bytes that a command would add to the log, not the length of its arguments.
#[tokio::test]
async fn writes_that_do_not_fit_on_the_disk_are_rolled_back() {
    let leader = Leader::start().await;
    leader.write(5, Id::Set, &["k", "v"]).await;
    leader.write(6, Id::Set, &["{k}long", &"x".repeat(100_001)]).await;
    leader.replica.shared().node.disk_space.set(128 << 10);
    let script = "return redis.call('SET', KEYS[1], string.rep('x', 100000))";
    let refused: [(Id, &[&str]); 4] = [
        (Id::Bitop, &["NOT", "k", "{k}long"]),
        (Id::Copy, &["{k}long", "k", "REPLACE"]),
        (Id::Eval, &[script, "1", "k"]),
        // A read in a write batch counts too, because its reply is stored in the entry.
        (Id::Get, &["{k}long"]),
    ];
    for (session, (id, args)) in (7..).zip(refused) {
        let reply = leader.write(session, id, args).await;
        assert!(reply.starts_with("-MISCONF "), "{args:?}: {reply:.100}");
    }
    assert_eq!(leader.read(Id::Get, &["k"]).await, "$1\r\nv\r\n");
    assert_eq!(leader.read(Id::Get, &["{k}long"]).await.len(), 100_001 + "$100001\r\n\r\n".len());
    assert_eq!(leader.write(20, Id::Append, &["k", "w"]).await, ":2\r\n");
    assert_eq!(leader.write(21, Id::Del, &["{k}long"]).await, ":1\r\n");
}

#[tokio::test]
async fn a_script_refused_for_disk_space_is_not_cached_as_stored() {
    let leader = Leader::start().await;
    let script = format!("return 1 --{}", "x".repeat(100_000));
    let store = async |session| leader.write(session, Id::StoreScript, &[script.as_str()]).await;
    leader.replica.shared().node.disk_space.set(128 << 10);
    let refused = store(5).await;
    assert!(refused.starts_with("-MISCONF "), "{refused}");
    leader.replica.shared().node.disk_space.set(u64::MAX);
    let digest = store(6).await;
    let digest = digest.lines().next_back().unwrap();
    let known = leader.read(Id::KnowScripts, &[digest]).await;
    assert!(known.contains(&script), "{known:.100}");
}

#[tokio::test]
async fn no_two_scripts_see_the_same_time() {
    let leader = Leader::start().await;
    let eval: (Id, wire::Flags, &[&str]) = (Id::Eval, 0, &["return redis.call('TIME')[2]", "0"]);
    let replies = reply(&leader.send(5, 1, &[eval; 3])).await.replies;
    let mut rest = &replies[..];
    let replied: std::collections::BTreeSet<_> =
        [(); 3].map(|()| wire::take_bytes(&mut rest).unwrap()).into();
    assert_eq!(replied.len(), 3, "{replied:?}");
}

#[tokio::test]
async fn a_failed_read_only_script_does_not_wait_for_an_entry() {
    let leader = Leader::start().await;
    let members: Vec<String> = (0..300).map(|member| format!("member:{member}")).collect();
    let add: Vec<&str> = std::iter::once("k").chain(members.iter().map(String::as_str)).collect();
    assert_eq!(leader.write(5, Id::Sadd, &add).await, ":300\r\n");
    let failed = leader.read(Id::EvalRo, &["redis.call('SMEMBERS', KEYS[1]) error('x')", "1", "k"]).await;
    assert!(failed.starts_with('-'), "{failed}");
}

#[tokio::test]
async fn a_key_read_and_changed_in_one_batch_is_invalidated_after_the_reply() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    leader.write(4, Id::Set, &["k", "old"]).await;
    let _before = leader.send(5, 1, &[(Id::Set, 0, &["other", "1"])]);
    let slow: &[&str] = &[SLOW_SCRIPT, "0"];
    let (get, set) = ((Id::Get, FLAG_TRACKED, &["k"][..]), (Id::Set, 0, &["k", "new"][..]));
    let batch = leader.send(6, 1, &[get, set, (Id::Eval, 0, slow)]);
    let mut is_answered = false;
    loop {
        let message = message(&batch).await;
        is_answered |= !message.replies.is_empty();
        assert!(is_answered || message.changes.is_empty(), "the invalidation came before the reply");
        if !message.changes.is_empty() {
            break;
        }
    }
}

#[tokio::test]
async fn an_evicted_key_is_invalidated_after_the_reply() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    leader.write(4, Id::Set, &["long", &"ab".repeat(SLOW_LCS_BYTES / 2)]).await;
    // The transaction's first read outlasts a time slice, and its second read tracks a key so large that all
    // other tracked keys are evicted.
    let large = "x".repeat(1 << 20);
    let slow: Command<'_> = (Id::Lcs, 0, &["long", "long", "LEN"]);
    let commands = encoded(&[slow, (Id::Get, 0, &[large.as_str()])]);
    let mut transaction = Vec::new();
    wire::put_command(&mut transaction, Id::Transaction as u16, FLAG_TRACKED, 0, &[b"", &commands]);
    let _write = leader.send(5, 1, &[(Id::Set, 0, &["k", "v"])]);
    let read = leader.send(0, 0, &[(Id::Get, FLAG_TRACKED, &["k"])]);
    let _reads = leader.submit(0, 0, transaction);
    assert!(!message(&read).await.replies.is_empty(), "the invalidation came before the reply");
}

#[tokio::test]
async fn a_leader_without_quorum_decides_nothing_about_sessions_and_slots() {
    let leader = Leader::start().await;
    leader.write(5, Id::Set, &["k", "v"]).await;
    leader.lose_quorum().await;
    let not_leader = i32::from(Refusal::NotLeader);
    let out_of_order = || leader.send(5, 4, &[(Id::Set, 0, &["k", "v"])]);
    let cut_off = async {
        while reply(&out_of_order()).await.refusal != not_leader {
            sleep(POLL).await;
        }
    };
    timeout(TIMEOUT, cut_off).await.expect("its lease ends");
    leader.replica.set_desired(Desired::sample(2, SlotSet::default()));
    let popper = leader.send(6, 1, &[(Id::Blpop, FLAG_BLOCK, &["list", "0"])]);
    assert_eq!(reply(&popper).await.refusal, not_leader);
}

#[tokio::test]
async fn a_leader_with_an_older_topology_than_the_log_keeps_the_members() {
    let leader = Leader::start().await;
    let assign = |version, ids: &[u64]| {
        let members = ids.iter().map(|&id| (id, member(id))).collect();
        leader.replica.set_desired(Desired { members, ..Desired::sample(version, SlotSet::all()) });
    };
    let members = || -> Vec<u64> {
        let metrics = raft_rocks::metrics(leader.replica.raft());
        metrics.membership_config.nodes().map(|(id, _)| *id).collect()
    };
    let reach = async |expected: &[u64]| {
        while members() != expected {
            leader.replica.drive_membership().await.unwrap();
            sleep(POLL).await;
        }
    };
    assign(9, &[1, 2]);
    timeout(TIMEOUT, reach(&[1, 2])).await.expect("the second one comes");
    assign(8, &[1]);
    leader.replica.drive_membership().await.unwrap();
    assert_eq!(members(), [1, 2]);
    assign(10, &[1]);
    timeout(TIMEOUT, reach(&[1])).await.expect("it goes again");
}

/// SWAPDB could move keys from a database that the search for conflicting keys has not reached into one that
/// it has finished.
#[tokio::test]
async fn swapdb_is_refused_while_a_namespace_rule_is_being_added() {
    let leader = Leader::start().await;
    let mut state = ClusterState::default();
    let init =
        topology::Command::Init { cluster_id: "c".to_owned(), replication: 1, format: topology::FORMAT };
    for command in [init, topology::Command::AddNamespace { rule: "users".to_owned() }] {
        state.apply(&command).unwrap();
    }
    let assign = async |version, namespaces: Namespaces| {
        let desired = Desired { namespaces, ..Desired::sample(version, SlotSet::all()) };
        leader.replica.set_desired(desired);
        until(|| leader.replica.shared().state.lock().applied.namespaces_version == version).await;
    };
    assign(2, state.namespaces).await;
    let swapped = leader.write(5, Id::Swapdb, &["0", "1"]).await;
    assert!(swapped.starts_with("-TRYAGAIN"), "{swapped}");
    let swapped = leader.write(6, Id::Eval, &["return redis.call('SWAPDB', '0', '1')", "0"]).await;
    assert!(swapped.contains("TRYAGAIN"), "{swapped}");
    assign(3, Namespaces::default()).await;
    assert_eq!(leader.write(7, Id::Swapdb, &["0", "1"]).await, "+OK\r\n");
}

#[tokio::test]
async fn a_script_ends_though_the_clock_stands_still() {
    let leader = Leader::start_in_real_time(Options { script_limit_ms: 50, ..Options::default() }).await;
    leader.clock.stop();
    let stopped = leader.write(5, Id::Eval, &["while true do end", "0"]).await;
    assert!(stopped.starts_with('-'), "{stopped}");
}

/// The deletion must be logged before the reply, because the next leader's clock may be behind.
#[tokio::test]
async fn an_expired_key_is_deleted_in_the_log_before_the_reply() {
    let leader = Leader::start().await;
    leader.write(5, Id::Psetex, &["k", "100000", "v"]).await;
    leader.write(6, Id::Hset, &["h", "a", "1", "b", "2"]).await;
    leader.write(7, Id::Hpexpire, &["h", "200000", "FIELDS", "1", "a"]).await;
    let applied_ms = || leader.replica.shared().state.lock().applied.time_ms;
    for (id, args, nothing) in [(Id::Get, &["k"][..], "$-1\r\n"), (Id::Hget, &["h", "a"], "$-1\r\n")] {
        leader.clock.set_ahead_by(150_000);
        let now = leader.clock.now_ms();
        assert_eq!(leader.read(id, args).await, nothing);
        assert!(applied_ms() >= now, "{args:?}");
    }
}

/// A blocked command is resent after its connection broke, and is refused because the disk is full. Its first
/// copy must be unblocked too.
#[tokio::test]
async fn a_refused_retry_unblocks_its_first_copy() {
    let leader = Leader::start().await;
    leader.replica.shared().node.disk_space.set(u64::MAX);
    let _broken = leader.send(5, 1, &[(Id::Blmove, FLAG_BLOCK, &["from", "to", "LEFT", "LEFT", "0"])]);
    assert_eq!(leader.read(Id::Exists, &["from"]).await, ":0\r\n");
    leader.replica.shared().node.disk_space.set(0);
    let again = leader.send(5, 1, &[(Id::Blmove, FLAG_BLOCK, &["from", "to", "LEFT", "LEFT", "0"])]);
    assert!(text(reply(&again).await).starts_with("-MISCONF"));
    leader.replica.shared().node.disk_space.set(u64::MAX);
    leader.write(6, Id::Rpush, &["from", "x"]).await;
    assert_eq!(leader.read(Id::Exists, &["from"]).await, ":1\r\n");
}

#[tokio::test]
async fn a_leader_flags_a_failed_database_write() {
    let leader = Leader::start_with(Options { checkpoint_log_bytes: 1, ..Options::default() }).await;
    let data_dir = leader.dir.path();
    std::fs::rename(data_dir.join("groups"), data_dir.join("elsewhere")).unwrap();
    leader.write(5, Id::Set, &["k", "v"]).await;
    until(|| leader.replica.take_disk_failure()).await;
}

/// A stream ends when its proxy is gone or has opened another stream; its queued batches must then be
/// skipped.
#[tokio::test]
async fn batches_of_a_closed_stream_are_not_executed() {
    let leader = Leader::start().await;
    let ended = Arc::<ReplyQueue>::default();
    ended.close();
    let commands = encoded(&[(Id::Incr, 0, &["n"])]);
    let batch = Batch { group: 1, session: 5, seq: 1, commands: commands.into(), ..Batch::default() };
    leader.replica.submit(Incoming::new(batch.clone(), ended));
    assert_eq!(leader.read(Id::Exists, &["n"]).await, ":0\r\n");
    // The proxy resends the batch on a new stream.
    let replies = Arc::<ReplyQueue>::default();
    leader.replica.submit(Incoming::new(batch, replies.clone()));
    assert_eq!(text(reply(&replies).await), ":1\r\n");
}

#[tokio::test]
async fn a_blocked_read_leaves_no_session() {
    let leader = Leader::start().await;
    let sessions = || leader.replica.shared().state.lock().sessions.len();
    let wait =
        |session| leader.send(session, 0, &[(Id::Xread, FLAG_BLOCK, &["BLOCK", "0", "STREAMS", "k", "0"])]);
    let (served, _ended) = (wait(5), wait(6));
    assert_eq!(
        text(reply(&leader.send(6, 0, &[(Id::StopWaiting, 0, &[])])).await),
        "\x03",
        "it is cancelled"
    );
    assert_eq!(leader.write(7, Id::Xadd, &["k", "1-0", "field", "value"]).await, "$3\r\n1-0\r\n");
    assert!(text(reply(&served).await).contains("value"));
    assert_eq!(sessions(), 1);
}

#[tokio::test]
async fn blocked_xreadgroup_is_retried_only_for_new_entries() {
    let leader = Leader::start().await;
    leader.write(5, Id::Xadd, &["k", "1-0", "field", "old"]).await;
    leader.write(6, Id::XgroupCreate, &["create", "k", "g", "$"]).await;
    let read: &[&str] = &["GROUP", "g", "alice", "BLOCK", "0", "STREAMS", "k", ">"];
    let reader = leader.send(7, 1, &[(Id::Xreadgroup, FLAG_BLOCK, read)]);
    assert_eq!(leader.write(8, Id::XgroupSetid, &["setid", "k", "g", "0"]).await, "+OK\r\n");
    leader.write(9, Id::Xadd, &["k", "2-0", "field", "new"]).await;
    let entries = text(reply(&reader).await);
    assert!(entries.contains("old") && entries.contains("new"), "{entries}");
}

#[tokio::test]
async fn blocked_xreadgroup_creates_its_consumer_and_fails_when_the_stream_expires() {
    let leader = Leader::start().await;
    leader.write(5, Id::XgroupCreate, &["create", "k", "g", "0", "MKSTREAM"]).await;
    let read: &[&str] = &["GROUP", "g", "alice", "BLOCK", "0", "STREAMS", "k", ">"];
    let tried = reply(&leader.send(6, 1, &[(Id::Xreadgroup, FLAG_TRY, read)])).await;
    assert_eq!(wire::Outcome::decode(text(tried).into()), wire::Outcome::WouldBlock { args: Vec::new() });
    let seen = || leader.read(Id::XinfoConsumers, &["consumers", "k", "g"]);
    assert!(seen().await.contains("alice"));
    let reader = leader.send(7, 1, &[(Id::Xreadgroup, FLAG_BLOCK, read)]);
    assert_eq!(leader.write(8, Id::Pexpire, &["k", "50"]).await, ":1\r\n");
    leader.clock.set_ahead_by(100);
    let replied = text(reply(&reader).await);
    assert!(replied.starts_with("-NOGROUP"), "{replied}");
}
