//! Tests inspecting the replicas of a stopped node and making one of them the only member of its group.

use std::{fs, time::Duration};

use raft_rocks::{ChangeMembers, Member, Payload};
use tempfile::TempDir;
use test_kit::TIMEOUT;
use topology::{GroupId, ReplicaId, SlotSet};

use super::*;
use crate::{
    TestSwitches,
    group::{Desired, EffectsBuilder, Replica},
    node::replica_config,
};

const GROUP: GroupId = GroupId(5);
const REPLICA: u64 = 7;

/// The time of the written entry, which is later than that of the leader's own entries.
const TIME_MS: u64 = 4_102_444_800_000;

fn member(id: u64) -> Member {
    Member { store: id, addr: format!("127.0.0.1:{id}") }
}

async fn start(dir: &TempDir) -> Replica {
    let options =
        Options { data_dir: dir.path().to_owned(), log_segment_bytes: 64 << 10, ..Options::default() };
    let config = replica_config(options, &Env::real(), TestSwitches::default()).expect("configured");
    let heartbeat = config.options.timings().heartbeat;
    tokio::spawn(raft_rocks::run_heartbeat_timer(config.registry.clone(), heartbeat));
    config.engine.set_replica(GROUP, ReplicaId(REPLICA)).expect("written");
    Replica::start(&config, GROUP, ReplicaId(REPLICA)).await.expect("started")
}

async fn until_leading(replica: &Replica) {
    replica.set_desired(Desired::sample(0, SlotSet::default()));
    let leading = async {
        while !replica.is_serving() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, leading).await.expect("it leads");
}

/// Creates a stopped replica of a three-member group whose other two members are lost.
fn left_alone(dir: &TempDir) {
    let identity = r#"{"store_id": 3, "cluster_id": "c", "start": {"number": 2, "id": 9}}"#;
    fs::write(dir.path().join("identity.json"), identity).expect("written");
    in_a_process_of_its_own(async || {
        let replica = start(dir).await;
        replica.initialize([(REPLICA, member(REPLICA))].into()).await.expect("formed");
        until_leading(&replica).await;
        let term = raft_rocks::metrics(replica.raft()).current_term;
        let mut effects = EffectsBuilder::default();
        effects.put(&[0xFF, 3, 1], b"value");
        let written = replica.raft().client_write(Payload(effects.finish(term, TIME_MS))).await;
        written.expect("written");
        for id in [8, 9] {
            replica.raft().add_learner(id, member(id), false).await.expect("added");
        }
        let (raft, voters) = (replica.raft().clone(), ChangeMembers::ReplaceAllVoters([7, 8, 9].into()));
        tokio::spawn(async move { raft.change_membership(voters, false).await });
        let is_joint = |metrics: &raft_rocks::RaftMetrics| metrics.membership_config.voter_ids().count() == 3;
        replica.raft().wait(Some(TIMEOUT)).metrics(is_joint, "three vote").await.expect("three vote");
        replica.stop(true).await.expect("stopped");
    });
}

/// Runs `life` on its own runtime, so that all files it opened are closed when it returns, as if a process
/// had exited.
fn in_a_process_of_its_own<F: Future<Output = ()>>(life: impl FnOnce() -> F + Send) {
    block_on_new_thread(async || {
        life().await;
        io::Result::Ok(())
    })
    .expect("a runtime");
}

#[test]
fn a_replica_is_inspected_and_made_the_only_member() {
    let dir = tempfile::tempdir().expect("temporary directory");
    left_alone(&dir);
    let described = inspect(dir.path()).expect("shown");
    assert_eq!((described.store, described.cluster_id.as_str(), described.start_number), (3, "c", 2));
    let [group] = &described.groups[..] else { panic!("{described:?}") };
    assert_eq!((group.group, group.replica, group.time_ms), (GROUP.0, REPLICA, TIME_MS));
    assert_eq!(group.voters.keys().copied().collect::<Vec<_>>(), [7, 8, 9]);
    assert_eq!(group.voters[&8], "127.0.0.1:8");
    assert_eq!(inspect(dir.path()).expect("shown"), described, "it was only looked at");

    make_only_member(dir.path(), GROUP.0).expect("written");
    let alone = inspect(dir.path()).expect("shown");
    assert_eq!(alone.groups[0].voters.keys().copied().collect::<Vec<_>>(), [REPLICA]);
    assert!(alone.groups[0].term > group.term && alone.groups[0].last_index > group.last_index);
    in_a_process_of_its_own(async || {
        let replica = start(&dir).await;
        assert!(replica.cut_off().is_remembered());
        until_leading(&replica).await;
        replica.stop(true).await.expect("stopped");
    });
}

#[test]
fn only_directories_of_stopped_nodes_are_inspected() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let error_text = |dir: &TempDir| inspect(dir.path()).expect_err("refused").to_string();
    assert!(error_text(&dir).contains("is no data directory of a storage node"));
    fs::write(dir.path().join("identity.json"), r#"{"store_id": 3, "cluster_id": "c"}"#).expect("written");
    assert_eq!(inspect(dir.path()).expect("shown").groups, []);
    assert!(make_only_member(dir.path(), GROUP.0).is_err());
    let running = fs::File::create(dir.path().join("LOCK")).expect("created");
    running.try_lock().expect("locked");
    assert!(error_text(&dir).contains("in use by another process"));
}
