//! Builds the heartbeats in which a storage node reports its replicas and disk space to meta.

use std::time::Duration;

use daemon::meta_client::HeartbeatSender;
use proto::v1::{Heartbeat, Region, ReplicaReport, SlotsReport, heartbeat};
use raft_rocks::LogStore;

use super::{Replicas, disk};
use crate::group::{GroupState, Replica, ReplicaConfig, Shared, move_record::MoveRecord};
use crate::group::{marker::Marker, regions::Regions};

/// The time without an answer after which a leader reports that it does not reach a member.
const UNREACHED_AFTER: Duration = Duration::from_secs(3);

/// Builds the heartbeats that one storage node sends to meta.
pub struct Reporter {
    pub config: ReplicaConfig,
    pub replicas: Replicas,
    pub store: u64,
}

impl Reporter {
    /// Returns a heartbeat with the current state of all replicas and of the disk.
    pub fn heartbeat(&self) -> Heartbeat {
        let space = disk::space(&self.config.options.data_dir).unwrap_or_default();
        let log = &self.config.log;
        Heartbeat {
            node: Some(heartbeat::Node::StoreId(self.store)),
            replicas: self.replicas.all().iter().map(|replica| report_of(replica, log)).collect(),
            damage: super::damage::report(&self.config, &self.replicas),
            disk_free_bytes: space.free,
            disk_total_bytes: space.total,
            disk_used_bytes: self.config.disk_space.usage.lock().used,
            disk_reserve_bytes: Some(self.config.options.disk_reserve_bytes),
            format: topology::FORMAT,
            zone: self.config.options.zone.clone(),
            ..Heartbeat::default()
        }
    }

    /// Stores the current state of the replicas and the disk in `sender`, for its next heartbeats to meta.
    pub fn update(&self, sender: &HeartbeatSender) {
        let now = self.heartbeat();
        sender.update(|h| {
            h.replicas = now.replicas;
            h.damage = now.damage;
            h.disk_used_bytes = now.disk_used_bytes;
            h.disk_free_bytes = now.disk_free_bytes;
            h.disk_total_bytes = now.disk_total_bytes;
        });
    }
}

fn report_of(replica: &Replica, log: &LogStore) -> ReplicaReport {
    let metrics = raft_rocks::metrics(replica.raft());
    let shared = replica.shared();
    // Ask the log, because the Raft metrics of a replica that has just started are still empty.
    let has_formed = log.has_formed(shared.group);
    let summary = replica.summary();
    let membership = metrics.membership_config.membership();
    let leads = replica.is_serving();
    let namespaces = shared.meta.conflicts();
    let load = *shared.place.load.lock();
    let answering: Vec<u64> =
        raft_rocks::answering(&metrics, UNREACHED_AFTER).chain([shared.replica.0]).collect();
    let members = membership.nodes().map(|(id, _)| *id);
    let regions = leads.then(|| shared.with_state(Regions::applied).ok()).flatten().unwrap_or_default();
    ReplicaReport {
        group: shared.group.0,
        replica: shared.replica.0,
        is_leader: leads,
        term: metrics.current_term,
        last_index: metrics.last_log_index.unwrap_or(0),
        applied_index: summary.applied_index.unwrap_or(0),
        voters: if leads { membership.voter_ids().collect() } else { Vec::new() },
        learners: if leads { membership.non_write_voter_ids().collect() } else { Vec::new() },
        cut_off: shared.meta.desired().filter(|_| leads).map_or_else(Vec::new, |it| it.cut_off.clone()),
        unreached: members.filter(|id| leads && !answering.contains(id)).collect(),
        keys: if leads { shared.served_keys() } else { summary.keys },
        slots: leads.then(|| shared.with_state(|state| slots_report(shared, state).ok())).flatten(),
        load_percent: load.map(|load| load.group_percent),
        thread_percent: load.map_or(0, |load| load.thread_percent),
        slots_version: summary.slots_version,
        libraries_version: summary.libraries_version,
        check: *shared.check.lock(),
        loading: summary.is_loading,
        import: leads.then(|| shared.with_state(Marker::applied).ok()?.report(shared.clock_ms())).flatten(),
        regions: regions.state(shared.clock_ms()).into_iter().map(Region::without_login).collect(),
        failed: replica.has_failed(),
        namespaces_version: if leads { namespaces.version.0 } else { 0 },
        namespaces_in_use: namespaces.in_use.into_iter().collect(),
        blank: !has_formed && summary.applied_index.is_none(),
    }
}

fn slots_report(shared: &Shared, state: &GroupState) -> anyhow::Result<SlotsReport> {
    let record = MoveRecord::applied(state)?;
    let served = &state.applied.slots;
    let mut lending = shared.lending.lock();
    let now = tokio::time::Instant::now();
    Ok(SlotsReport {
        served: served.to_bytes().into(),
        bytes: state.sizes.of_slots(served),
        runs: state.sizes.runs(served).into_flattened(),
        hot_slots: lending.hot_slots(now),
        stuck_loan: lending.stuck_loan(now),
        move_started: record.started,
        move_stage: record.stage as u32,
        move_reason: record.reason,
        progress: Some(shared.meta.move_progress.lock().clone()),
    })
}

#[cfg(test)]
mod tests {
    use daemon::{env::Env, meta_client::Update};
    use raft_rocks::{InlineExecutor, RaftMetrics, SimDisk};
    use test_kit::TIMEOUT;
    use topology::{ClusterState, Command, StoreId};

    use super::*;
    use crate::{
        Blocking, Options, TestSwitches,
        node::{reconcile::Reconciler, replica_config},
    };

    /// Returns the report of one replica in a group of `stores` nodes, of which only this one runs.
    async fn reported(stores: u64) -> ReplicaReport {
        let dir = tempfile::tempdir().expect("temporary directory");
        let options =
            Options { data_dir: dir.path().to_owned(), log_segment_bytes: 4 << 10, ..Options::default() };
        let log_disk = Some((SimDisk::default(), InlineExecutor::immediate()));
        let switches = TestSwitches { blocking: Blocking::Inline, log_disk, ..TestSwitches::default() };
        let config = replica_config(options, &Env::real(), switches).expect("configured");

        let mut state = ClusterState::default();
        let register = |store| Command::RegisterStore {
            store: StoreId(store),
            name: format!("store-{store}"),
            rpc_addr: "127.0.0.1:1".to_owned(),
        };
        let init = Command::Init { cluster_id: "test".to_owned(), replication: 3, format: topology::FORMAT };
        let commands = [init].into_iter().chain((1..=stores).map(register));
        for command in commands.chain([Command::Bootstrap { groups: 1 }]) {
            state.apply(&command).expect("applied");
        }
        let update = Update {
            state: serde_json::to_vec(&state).expect("encoded").into(),
            version: state.version.0,
            lease_until: None,
            leaders: Vec::new(),
            libraries: None,
        };
        let replicas = Replicas::default();
        Reconciler::new(config.clone(), replicas.clone(), 1).take_update(&update).await;
        let replica = replicas.all().pop().expect("it runs");
        let is_alone = stores == 1;
        let is_ready = move |metrics: &RaftMetrics| {
            metrics.last_log_index.is_some() && metrics.last_applied.is_some() == is_alone
        };
        replica.raft().wait(Some(TIMEOUT)).metrics(is_ready, "it is ready").await.expect("it is ready");
        report_of(&replica, &config.log)
    }

    #[tokio::test]
    async fn a_replica_is_blank_until_its_group_has_formed() {
        assert!(reported(3).await.blank, "it waits for the others");
        assert!(!reported(1).await.blank);
    }
}
