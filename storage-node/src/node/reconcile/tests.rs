//! Tests that replicas are started, restarted and deleted as the cluster state changes.

use std::path::Path;

use daemon::env::Env;
use raft_rocks::{InlineExecutor, Payload, RaftMetrics, SimDisk};
use test_kit::TIMEOUT;
use topology::{Command, GroupId, ReplicaId};

use super::*;
use crate::{
    Blocking, Options, TestSwitches,
    group::EffectsBuilder,
    node::{replica_config, running::start_known_replicas},
};

const STORE: u64 = 7;

fn apply(state: &mut ClusterState, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        state.apply(&command).expect("applied");
    }
}

/// Builds a cluster state in which these stores hold one group. Tests run only the first store.
fn state(stores: &[u64]) -> ClusterState {
    let mut state = ClusterState::default();
    let replication = stores.len() as u32;
    apply(
        &mut state,
        [Command::Init { cluster_id: "test".to_owned(), replication, format: topology::FORMAT }],
    );
    let register = |&store: &u64| Command::RegisterStore {
        store: StoreId(store),
        name: format!("store-{store}"),
        rpc_addr: "127.0.0.1:1".to_owned(),
    };
    apply(&mut state, stores.iter().map(register));
    apply(&mut state, [Command::Bootstrap { groups: 1 }]);
    state
}

fn group_of(state: &ClusterState) -> GroupId {
    *state.groups.keys().next().expect("a group")
}

fn update(state: &ClusterState) -> Update {
    Update {
        state: serde_json::to_vec(state).expect("encoded").into(),
        version: state.version.0,
        lease_until: None,
        leaders: Vec::new(),
        libraries: None,
    }
}

fn configured(dir: &Path, disk: &SimDisk) -> ReplicaConfig {
    let options = Options { data_dir: dir.to_owned(), log_segment_bytes: 4 << 10, ..Options::default() };
    let log_disk = Some((disk.clone(), InlineExecutor::immediate()));
    let switches = TestSwitches { blocking: Blocking::Inline, log_disk, ..TestSwitches::default() };
    replica_config(options, &Env::real(), switches).expect("configured")
}

fn groups(replicas: &Replicas) -> Vec<u64> {
    replicas.all().iter().map(|replica| replica.shared().group.0).collect()
}

async fn until_applied(replica: &Replica) {
    let applied = |metrics: &RaftMetrics| metrics.last_applied.is_some();
    replica.raft().wait(Some(TIMEOUT)).metrics(applied, "it has formed").await.expect("it has formed");
}

#[tokio::test]
async fn a_replica_that_failed_is_started_again() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = configured(dir.path(), &SimDisk::default());
    let replicas = Replicas::default();
    let mut reconciler = Reconciler::new(config, replicas.clone(), STORE);
    reconciler.set_state(state(&[STORE]));
    reconciler.start_missing().await;
    let replica = replicas.all().pop().expect("it runs");
    replica.raft().shutdown().await.expect("stopped");
    let failed = Arc::downgrade(&replica);
    drop(replica);
    let restarted = async {
        // The restart fails until the last task of the failed replica has released its database.
        while failed.strong_count() > 0 || replicas.all().is_empty() {
            reconciler.start_missing().await;
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, restarted).await.expect("started again");
}

#[tokio::test]
async fn nothing_is_left_of_a_group_that_never_formed() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let disk = SimDisk::default();
    let (config, replicas) = (configured(dir.path(), &disk), Replicas::default());
    let mut reconciler = Reconciler::new(config.clone(), replicas.clone(), STORE);
    let mut state = state(&[STORE, 8, 9]);
    let lost = group_of(&state);
    reconciler.take_update(&update(&state)).await;
    let older = ClusterState { next_id: lost.0, groups: BTreeMap::new(), ..state.clone() };
    reconciler.take_update(&update(&older)).await;
    assert_eq!(groups(&replicas), [lost.0], "an older state does not know it yet");

    apply(&mut state, [8, 9].map(|store| Command::RemoveStore { store: StoreId(store) }));
    apply(&mut state, [Command::RenewGroup { group: lost }]);
    let successor = group_of(&state).0;
    reconciler.take_update(&update(&state)).await;
    assert_eq!(groups(&replicas), [successor]);
    assert_eq!(config.log.recovered_groups(), [GroupId(successor)]);
    assert_eq!(config.engine.groups().expect("listed"), [GroupId(successor)]);

    let replica = replicas.get(GroupId(successor)).expect("it runs");
    until_applied(&replica).await;
    for key in 0..20 {
        let mut effects = EffectsBuilder::default();
        effects.put(&[0xFF, 3, key], &[7; 1000]);
        let term = raft_rocks::metrics(replica.raft()).current_term;
        replica.raft().client_write(Payload(effects.finish(term, 0))).await.expect("written");
    }
    // A nearly full disk makes the replica purge as much of its log as it can.
    config.disk_space.set(0);
    let freed = async {
        while config.log.usage().segments > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, freed).await.expect("all but the open segment is freed");

    replica.stop(false).await.expect("stopped");
    drop((replica, replicas, reconciler, config));
    let (config, replicas) = (configured(dir.path(), &disk), Replicas::default());
    let restarted = async {
        // The restart fails until the last task of the stopped replica has released its database.
        while replicas.all().is_empty() {
            start_known_replicas(&config, &replicas).await.expect("started");
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, restarted).await.expect("started again");
    assert_eq!(groups(&replicas), [successor]);
    assert_eq!(config.log.recovered_groups(), [GroupId(successor)]);
}

#[tokio::test]
async fn a_removal_that_was_interrupted_is_finished_at_the_next_start() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (config, replicas) = (configured(dir.path(), &SimDisk::default()), Replicas::default());
    let mut reconciler = Reconciler::new(config.clone(), replicas.clone(), STORE);
    reconciler.take_update(&update(&state(&[STORE, 8, 9]))).await;
    let replica = replicas.all().pop().expect("it runs");
    replica.stop(false).await.expect("stopped");
    config.engine.retire(replica.shared().group).expect("retired");
    let replicas = Replicas::default();
    start_known_replicas(&config, &replicas).await.expect("started");
    assert!(replicas.all().is_empty() && config.log.recovered_groups().is_empty());
    assert!(config.engine.retired().expect("listed").is_empty());
}

#[tokio::test]
async fn deleting_a_retired_group_keeps_the_log_of_a_live_group_with_its_id() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (config, replicas) = (configured(dir.path(), &SimDisk::default()), Replicas::default());
    let mut reconciler = Reconciler::new(config.clone(), replicas.clone(), STORE);
    let state = state(&[STORE]);
    let group = group_of(&state).0;
    config.engine.set_replica(GroupId(group), ReplicaId(1)).expect("it was here");
    config.engine.retire(GroupId(group)).expect("retired");
    reconciler.take_update(&update(&state)).await;
    until_applied(&replicas.all().pop().expect("it runs")).await;
    remove_retired(&config).await.expect("removed");
    assert!(config.engine.retired().expect("listed").is_empty());
    assert!(config.log.has_formed(GroupId(group)), "the log stays");
}

#[tokio::test]
async fn a_group_with_data_stays_though_meta_does_not_know_it() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (config, replicas) = (configured(dir.path(), &SimDisk::default()), Replicas::default());
    let mut reconciler = Reconciler::new(config, replicas.clone(), STORE);
    let mut state = state(&[STORE]);
    reconciler.take_update(&update(&state)).await;
    let replica = replicas.all().pop().expect("it runs");
    until_applied(&replica).await;
    // Simulate a meta that was restored from a backup without this group and has allocated higher ids since.
    state.groups.clear();
    reconciler.take_update(&update(&state)).await;
    assert_eq!(groups(&replicas), [replica.shared().group.0]);
    assert!(!replica.has_failed());
}

/// Starts one of three replicas of a leaderless group, and then marks that replica for removal in the cluster
/// state.
async fn replaced(
    config: &ReplicaConfig,
    replicas: &Replicas,
) -> (Reconciler, ClusterState, GroupId, ReplicaId) {
    let mut reconciler = Reconciler::new(config.clone(), replicas.clone(), STORE);
    let mut state = state(&[STORE, 8, 9]);
    reconciler.take_update(&update(&state)).await;
    let group = group_of(&state);
    let replica = state.groups[&group].replicas.iter().find(|replica| replica.store.0 == STORE);
    let replica = replica.expect("placed here").id;
    apply(&mut state, [Command::GroupFormed { group }, Command::RemoveReplica { group, replica }]);
    reconciler.take_update(&update(&state)).await;
    (reconciler, state, group, replica)
}

#[tokio::test]
async fn a_replica_runs_until_it_has_left_its_group() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (config, replicas) = (configured(dir.path(), &SimDisk::default()), Replicas::default());
    let (mut reconciler, mut state, group, replica) = replaced(&config, &replicas).await;
    assert_eq!(groups(&replicas), [group.0], "its group may still need it");
    apply(&mut state, [Command::ReplicaLeft { group, replica }]);
    reconciler.take_update(&update(&state)).await;
    assert!(replicas.all().is_empty() && config.log.recovered_groups().is_empty());
    assert!(config.engine.groups().expect("listed").is_empty());
}

#[tokio::test]
async fn a_recovered_replica_is_kept_although_it_had_left() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (config, replicas) = (configured(dir.path(), &SimDisk::default()), Replicas::default());
    let (mut reconciler, mut state, group, replica) = replaced(&config, &replicas).await;
    replicas.all()[0].cut_off().begin().expect("written");
    apply(&mut state, [Command::ReplicaLeft { group, replica }]);
    reconciler.take_update(&update(&state)).await;
    assert_eq!(groups(&replicas), [group.0]);
}
