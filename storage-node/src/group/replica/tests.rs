//! Tests of log retention, snapshots and failure of replicas.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use proto::v1::Batch;
use raft_rocks::{
    ApplyItem, Entry, EntryPayload, InlineExecutor, LogId, Payload, RaftSnapshotBuilder, RaftStateMachine,
    SimDisk, Snapshot, SnapshotData, committed_leader_id,
};
use test_kit::TIMEOUT;
use topology::{GroupId, ReplicaId, Slot};

use super::{checkpoints::LOG_KEPT, *};
use crate::{
    group::{EffectsBuilder, Incoming, ReplyQueue},
    node::{TestSwitches, replica_config},
};

const SEGMENT_BYTES: u64 = 4 << 10;
const CHECKPOINT_BYTES: u64 = 2 * SEGMENT_BYTES;

fn config(dir: &std::path::Path) -> ReplicaConfig {
    let options = Options {
        data_dir: dir.to_owned(),
        log_segment_bytes: SEGMENT_BYTES,
        checkpoint_log_bytes: CHECKPOINT_BYTES,
        ..Options::default()
    };
    let log_disk = Some((SimDisk::default(), InlineExecutor::immediate()));
    let switches = TestSwitches { blocking: Blocking::Inline, log_disk, ..TestSwitches::default() };
    replica_config(options, &Env::real(), switches).expect("configured")
}

fn effects(term: u64, key: u64, value_bytes: usize) -> Payload {
    let mut effects = EffectsBuilder::default();
    effects.put(&[&[0xFF, 3], &key.to_be_bytes()[..]].concat(), &vec![7; value_bytes]);
    effects.count(Slot::new(key as u16).expect("a slot"), 0, 1);
    Payload(effects.finish(term, 0))
}

/// Starts a replica as the only member of its group, and waits until it leads.
async fn alone(config: &ReplicaConfig, group: GroupId) -> Replica {
    let replica = Replica::start(config, group, ReplicaId(1)).await.expect("started");
    replica.initialize(BTreeMap::from([(1, Member::default())])).await.expect("formed");
    let leads = |metrics: &raft_rocks::RaftMetrics| metrics.current_leader == Some(1);
    replica.raft.wait(Some(TIMEOUT)).metrics(leads, "it leads").await.expect("it leads");
    replica
}

async fn write(replica: &Replica, key: u64) {
    let term = raft_rocks::metrics(&replica.raft).current_term;
    replica.raft.client_write(effects(term, key, 1000)).await.expect("written");
}

#[tokio::test]
async fn an_idle_group_does_not_keep_the_shared_log_from_being_purged() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = config(dir.path());
    let (quiet, busy) = (alone(&config, GroupId(1)).await, alone(&config, GroupId(2)).await);
    write(&quiet, 0).await;
    for key in 0..200 {
        write(&busy, key).await;
    }
    let freed = async {
        while config.log.usage().bytes > LOG_KEPT * CHECKPOINT_BYTES + 2 * SEGMENT_BYTES {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, freed).await.expect("old segments are freed");
    // On a nearly full disk, the replicas purge as much of the log as possible.
    config.disk_space.set(0);
    let freed = async {
        while config.log.usage().segments > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, freed).await.expect("all but the open segment is freed");
}

#[tokio::test]
async fn a_replica_stops_when_its_database_keeps_refusing_writes() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let replica = alone(&config(dir.path()), GroupId(1)).await;
    write(&replica, 0).await;
    let (groups, elsewhere) = (dir.path().join("groups"), dir.path().join("elsewhere"));
    std::fs::rename(&groups, &elsewhere).expect("moved");
    assert!(replica.machine.checkpoint().await.is_err());
    std::fs::rename(&elsewhere, &groups).expect("moved back");
    assert!(replica.machine.checkpoint().await.is_err(), "RocksDB does not forget an error");
    let ended = async {
        for key in 1.. {
            let term = raft_rocks::metrics(&replica.raft).current_term;
            if replica.has_failed() || replica.raft.client_write(effects(term, key, 1000)).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, ended).await.expect("it ends");
}

/// Applies one entry for each number in `keys` to the state machine, as Raft would.
async fn apply(machine: &mut StateMachine, keys: std::ops::RangeInclusive<u64>) {
    let item = |index| -> io::Result<ApplyItem> {
        let payload = EntryPayload::Normal(effects(1, index, 10));
        Ok((Entry { log_id: LogId::new(committed_leader_id(1, 1), index), payload }, None))
    };
    machine.apply(stream::iter(keys.map(item))).await.expect("applied");
}

#[tokio::test]
async fn a_long_run_of_entries_is_flushed_while_it_is_applied() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = ReplicaConfig { delta: Pool::new(1 << 20), ..config(dir.path()) };
    let replica = Replica::start(&config, GroupId(1), ReplicaId(1)).await.expect("started");
    let item = |index| -> io::Result<ApplyItem> {
        assert!(index - replica.shared.state.lock().stored_index() < 25, "entry {index} finds a backlog");
        let payload = EntryPayload::Normal(effects(1, index, 100_000));
        Ok((Entry { log_id: LogId::new(committed_leader_id(1, 1), index), payload }, None))
    };
    replica.machine.clone().apply(stream::iter((1..=100).map(item))).await.expect("applied");
}

async fn purgeable(machine: &mut StateMachine) -> Option<LogId> {
    machine.build_snapshot().await.expect("built").meta.last_log_id
}

#[tokio::test]
async fn the_log_is_kept_after_a_snapshot_that_is_being_sent() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let replica = Replica::start(&config(dir.path()), GroupId(1), ReplicaId(1)).await.expect("started");
    let mut machine = replica.machine.clone();
    assert!(machine.get_current_snapshot().await.expect("asked").is_none(), "there is nothing");
    apply(&mut machine, 1..=5).await;
    machine.checkpoint().await.expect("flushed");
    let Snapshot { meta, mut snapshot } =
        machine.get_current_snapshot().await.expect("asked").expect("a snapshot");
    apply(&mut machine, 6..=9).await;
    machine.checkpoint().await.expect("flushed");
    assert_eq!(meta.last_log_id.map(|id| id.index), Some(5));
    assert_eq!(purgeable(&mut machine).await, meta.last_log_id);
    while snapshot.next().await.is_some() {}
    assert_eq!(purgeable(&mut machine).await, meta.last_log_id, "it is sent, and not installed");
    drop(snapshot);
    assert_eq!(purgeable(&mut machine).await.map(|id| id.index), Some(9));
}

#[tokio::test]
async fn a_snapshot_is_frozen_when_its_data_is_read() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = config(dir.path());
    let sender = Replica::start(&config, GroupId(1), ReplicaId(1)).await.expect("started");
    let receiver = Replica::start(&config, GroupId(2), ReplicaId(1)).await.expect("started");
    let (mut from, mut to) = (sender.machine.clone(), receiver.machine.clone());
    apply(&mut from, 1..=5).await;
    from.checkpoint().await.expect("flushed");
    let Snapshot { mut meta, mut snapshot } =
        from.get_current_snapshot().await.expect("asked").expect("a snapshot");
    apply(&mut from, 6..=9).await;
    let pages: Vec<Bytes> = (&mut snapshot).try_collect().await.expect("read");
    // Give the receiver the log id at which the data was actually frozen, as the transport does.
    meta.last_log_id = from.applied_state().await.expect("state").0;
    let pages = SnapshotData::new(stream::iter(pages.into_iter().map(Ok)));
    to.install_snapshot(&meta, pages).await.expect("installed");
    assert_eq!(receiver.shared.state.lock().applied.key_counts.sum(), 9);
    let by_slot = receiver.shared.state.lock().key_counts_in(0, 0..topology::SLOT_COUNT).expect("counted");
    assert_eq!(by_slot[..12], [0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 0, 0]);
}

#[tokio::test]
async fn a_failed_replica_refuses_further_batches() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let replica = alone(&config(dir.path()), GroupId(1)).await;
    replica.raft.shutdown().await.expect("stopped");
    let sink = Arc::new(ReplyQueue::default());
    for id in 1..=3 {
        replica.submit(Incoming::new(Batch { id, group: 1, ..Batch::default() }, sink.clone()));
        let answer = std::future::poll_fn(|cx| sink.poll_message(cx));
        let answer = tokio::time::timeout(TIMEOUT, answer).await.expect("answered");
        assert_ne!(answer.replies[0].refusal, 0);
    }
    assert!(replica.has_failed() && !replica.is_serving());
}
