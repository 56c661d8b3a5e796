//! The life cycle of one replica: starting it, querying its status and stopping it.

mod archived;
mod checkpoints;
mod cut_off;
mod erase;
mod long_replies;
mod membership;
mod scrub;
mod space;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use anyhow::Context;
use daemon::env::Env;
use futures::FutureExt as _;
use planted::Planted;
use raft_rocks::{GroupLog, LogStore, Member, Peers, Raft, Registry, raft_config, raft_handle};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use topology::{GroupId, ReplicaId};

pub use self::{archived::ArchivedIndexes, cut_off::CutOff, erase::Patience, scrub::Scrubs};
use self::{checkpoints::Checkpoints, scrub::Scrub};
use super::{
    Workers,
    assignment::Desired,
    evaluator::Evaluator,
    machine::{self, Blocking, FlushPermit, StateMachine},
    queues::{Incoming, Post},
    shared::{CommitDelay, DiskSpace, ExpiryPermit, NodeServices, Phase, Settings, Shared, Summary},
    store::{
        memory::Pool,
        record_cache::RecordCache,
        state::{GroupState, stored_applied},
    },
};
use crate::{
    engine::{self, Engine, Fetcher},
    events::Hub,
    options::{Options, Reads},
    paths::group_dir,
};

/// The number of entries that a replica may lag behind and still count as up to date.
const LAG_MAX: u64 = 1000;
/// The time to wait for a leadership transfer, which normally takes one round trip. If it fails, the group
/// has to wait for an election.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time without a message from the leader after which a follower counts as disconnected.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(3);

/// The settings and services that all replicas of a node share.
#[derive(Clone)]
pub struct ReplicaConfig {
    pub options: Options,
    pub env: Env,
    pub engine: Engine,
    /// The node's memory budget for changes that are not in RocksDB yet.
    pub delta: Arc<Pool>,
    /// The node's memory budget for the leaders' caches of scanned ranges.
    pub scan_cache: Arc<Pool>,
    pub records: Arc<RecordCache>,
    pub fetcher: Fetcher,
    pub log: LogStore,
    pub peers: Peers,
    pub commit_delay: Arc<CommitDelay>,
    pub expiry_permit: Arc<ExpiryPermit>,
    pub workers: Arc<Workers>,
    pub registry: Registry,
    pub blocking: Blocking,
    pub disk_space: Arc<DiskSpace>,
    /// Notified when a replica has something new to report to meta.
    pub report: Arc<Notify>,
    pub events: Arc<Hub>,
    pub post: Arc<Post>,
    pub archived: Arc<ArchivedIndexes>,
    pub scrubs: Arc<Scrubs>,
    /// The damaged replicas of this node, with the reasons. They are not started again while the node runs.
    pub damaged: Arc<parking_lot::Mutex<BTreeMap<GroupId, (ReplicaId, String)>>>,
    pub planted: Planted,
}

impl ReplicaConfig {
    /// Returns the node's services for a new replica, which takes a share of the memory budget.
    fn node_services(&self) -> NodeServices {
        NodeServices {
            entropy: self.env.entropy.clone(),
            quota: self.env.quota.clone(),
            health: self.registry.health().clone(),
            disk_space: self.disk_space.clone(),
            log_room: self.log.room(),
            delta_share: self.delta.share(),
            scan_share: self.scan_cache.share(),
            records: self.records.clone(),
            fetcher: (self.blocking == Blocking::Threads).then(|| self.fetcher.clone()),
            events: self.events.clone(),
            commit_delay: self.commit_delay.clone(),
            expiry_permit: self.expiry_permit.clone(),
            workers: self.workers.clone(),
            post: self.post.clone(),
        }
    }
}

/// The error of a replica that cannot start, because its files are damaged.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Damaged(pub String);

/// Opens the state of a group whose log is purged up to this index. Changes no file unless the two fit together.
fn open_state(engine: &Engine, group: GroupId, purged: u64) -> anyhow::Result<GroupState> {
    let stored =
        if engine.has_tables(group)? { stored_applied(&engine.open_to_read(group)?)?.index() } else { 0 };
    anyhow::ensure!(
        stored >= purged,
        "it ends at entry {stored} and the log begins after {purged}, so its MANIFEST was cut or its tables are missing"
    );
    Ok(GroupState::open(engine.open(group)?)?)
}

/// A running replica.
pub struct Replica {
    shared: Arc<Shared>,
    raft: Raft<StateMachine>,
    machine: StateMachine,
    log: LogStore,
    registry: Registry,
    stop: CancellationToken,
    /// Serializes membership changes.
    changing: Arc<tokio::sync::Mutex<()>>,
    cut_off: CutOff,
}

impl Replica {
    /// Opens the replica's state and starts its Raft and its evaluator on the current runtime.
    pub async fn start(config: &ReplicaConfig, group: GroupId, replica: ReplicaId) -> anyhow::Result<Self> {
        let options = &config.options;
        let engine = config.engine.clone();
        let log = config.log.group(group).deferring_payloads();
        let dir = group_dir(&options.data_dir, group);
        let purged = log.purged_index();
        let state =
            config.blocking.run(move || open_state(&engine, group, purged)).await?.map_err(|error| {
                let error = format!("cannot open the database in {}: {error:#}", dir.display());
                if engine::is_damage(&error) { Damaged(error).into() } else { anyhow::Error::msg(error) }
            })?;
        let cut_off = CutOff::load(&group_dir(&options.data_dir, group), replica.0)?;
        let settings = Settings::new(options, config.planted);
        let shared = Arc::new(Shared::new(
            group,
            replica,
            state,
            config.report.clone(),
            settings,
            config.node_services(),
        ));
        let stop = CancellationToken::new();
        let machine = StateMachine::new(
            shared.clone(),
            config.engine.clone(),
            log.clone(),
            config.blocking,
            stop.clone(),
        );
        let ran_before = log.has_history();
        let raft_config = raft_config(options.timings());
        let raft = Raft::new(replica.0, raft_config, config.peers.network(group), log, machine.clone())
            .await
            .context("start Raft")
            .map_err(|error| {
                shared.damage().get().map_or(error, |reason| Damaged(reason.to_owned()).into())
            })?;
        config.registry.insert(group, replica.0, raft_handle(raft.clone()), ran_before);
        let elections = raft_rocks::enable_elections(raft.clone(), config.registry.clone(), group);
        let early =
            raft_rocks::elect_early(raft.clone(), config.registry.clone(), config.peers.clone(), group);
        let elections = elections.then(|()| early);
        tokio::spawn(stop.clone().run_until_cancelled_owned(elections));
        let evaluator =
            Box::new(Evaluator::new(shared.clone(), raft.clone(), machine.clone())).run(stop.clone());
        tokio::spawn(shared.place.clone().run(Box::pin(evaluator)));
        let checkpoints = Checkpoints::new(config, shared.clone(), machine.clone(), raft.clone());
        tokio::spawn(checkpoints.run(stop.clone()));
        tokio::spawn(stop.clone().run_until_cancelled_owned(machine.clone().ensure_slot_counts()));
        tokio::spawn(stop.clone().run_until_cancelled_owned(space::run(shared.clone(), machine.clone())));
        if config.blocking == Blocking::Threads {
            let log = config.log.clone();
            let scrubs = config.scrubs.clone();
            let dirs = [config.options.data_dir.clone(), config.engine.group_dir(group)];
            let scrub = Scrub {
                shared: shared.clone(),
                machine: machine.clone(),
                log,
                scrubs,
                dirs,
                generation: 0.into(),
            };
            tokio::spawn(stop.clone().run_until_cancelled_owned(scrub.run()));
        }
        let log = config.log.clone();
        let registry = config.registry.clone();
        Ok(Self { shared, raft, machine, log, registry, stop, changing: Arc::default(), cut_off })
    }

    pub fn id(&self) -> ReplicaId {
        self.shared.replica
    }

    pub fn submit(&self, incoming: Incoming) {
        self.shared.inbox.push(incoming);
    }

    pub fn summary(&self) -> Summary {
        self.shared.status.summary()
    }

    /// Returns true if a RocksDB read or write has failed since the last call.
    pub fn take_disk_failure(&self) -> bool {
        self.shared.status.take_disk_failure()
    }

    /// Waits for a running flush and blocks further ones. Returns `None` if the last flush has failed.
    pub async fn flush_permit(&self) -> Option<FlushPermit> {
        self.machine.flush_permit().await
    }

    pub fn set_desired(&self, desired: Desired) {
        self.shared.meta.set_desired(desired);
    }

    /// Returns true if this replica is the leader and accepts batches.
    pub fn is_serving(&self) -> bool {
        self.shared.is_serving()
    }

    /// Returns true if this replica is serving and, as far as clocks can be trusted, no other replica has
    /// become leader.
    pub fn leads_alone(&self) -> bool {
        self.serves_by(machine::holds_lease)
    }

    /// Returns true if this replica is serving and has heard its quorum of late, although a short lease may have lapsed.
    pub fn hears_quorum(&self) -> bool {
        self.serves_by(machine::hears_quorum)
    }

    fn serves_by(
        &self,
        check: fn(&Shared, &Raft<StateMachine>, &raft_rocks::CommittedLeaderId) -> bool,
    ) -> bool {
        let passes = || {
            raft_rocks::leads_as(&self.raft).is_some_and(|leader| check(&self.shared, &self.raft, &leader))
        };
        self.is_serving() && (self.shared.settings.reads == Reads::Quorum || passes())
    }

    /// Returns true if the group can count on this replica: it leads, or it follows a leader closely and may vote.
    pub async fn is_up_to_date(&self) -> bool {
        if self.is_serving() {
            return self.hears_quorum();
        }
        let metrics = raft_rocks::metrics(&self.raft);
        let members = metrics.membership_config.membership();
        let has_its_place =
            members.voter_ids().any(|id| id == self.id().0) || !self.shared.meta.wants_other_members(members);
        has_its_place
            && raft_rocks::lag(&metrics) <= LAG_MAX
            && self.registry.may_vote(self.shared.group)
            && raft_rocks::follows(&self.raft, LEADER_SILENCE_MAX).await.unwrap_or(false)
    }

    /// Returns the store id of the group's leader, or 0 if it is unknown.
    pub fn leader_hint(&self) -> u64 {
        machine::leader_hint(&self.shared, &self.raft)
    }

    /// Passes on to the group's leader that a proxy cannot connect to it. Does nothing unless `store` leads and this
    /// replica hears from it.
    pub fn report_unreachable(&self, store: u64) {
        if store != 0 && store == self.leader_hint() {
            self.registry.health().report_unreachable(store);
        }
    }

    /// Returns true if this replica leads, proxies cannot connect to its node, and the other replicas could go on
    /// without it.
    pub fn leads_unreachably(&self) -> bool {
        self.is_serving()
            && self.registry.health().is_unreachable(self.leader_hint())
            && raft_rocks::has_majority_without_leader(&self.raft, self.shared.settings.lease)
    }

    /// Returns true if this replica is the leader and has not begun to transfer its leadership.
    pub fn keeps_leading(&self) -> bool {
        let leader = raft_rocks::leads_as(&self.raft);
        self.is_serving() && leader.is_some_and(|leader| !self.shared.status.has_handed_over(leader.term))
    }

    /// Returns true if the group takes the channels of the slot: it serves the slot according to its applied log, or is in
    /// a move of it.
    pub fn owns(&self, slot: topology::Slot) -> bool {
        let facts = self.shared.meta.facts();
        let started = facts.as_deref().and_then(|facts| facts.started_move.as_ref());
        started.is_some_and(|started| started.slots.contains(slot))
            || self.shared.state.lock().applied.slots.contains(slot)
    }

    /// Returns true if the replica has ended without being stopped, for example because Raft failed.
    pub fn has_failed(&self) -> bool {
        self.shared.status.phase() == Phase::Failed
    }

    /// Returns the record of the former members that `miraft recover` has excluded from this replica's group.
    pub fn cut_off(&self) -> &CutOff {
        &self.cut_off
    }

    /// Returns true if this replica is a voter in a membership that is not changing, so that a majority of
    /// that membership is decisive.
    pub fn votes(&self) -> bool {
        let metrics = raft_rocks::metrics(&self.raft);
        let members = metrics.membership_config.membership();
        let is_joint = members.get_joint_config().len() > 1;
        let is_settled =
            members.non_write_voter_ids().next().is_none() || !self.shared.meta.wants_other_members(members);
        !is_joint && is_settled && members.voter_ids().any(|id| id == self.id().0)
    }

    /// Returns the bytes of the log that the group still needs.
    pub fn log_bytes(&self) -> u64 {
        self.log.group_bytes(self.shared.group)
    }

    /// Returns the recent size of the replica's database, in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.shared.stats.file_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the estimated bytes of the filters and indexes of the replica's files.
    pub fn filter_bytes(&self) -> u64 {
        self.shared.stats.filter_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Writes the applied changes to RocksDB, so that a reader of the database sees them.
    pub async fn store_changes(&self) -> io::Result<()> {
        self.machine.store_changes().await
    }

    pub fn log(&self) -> GroupLog {
        self.log.group(self.shared.group)
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub fn raft(&self) -> &Raft<StateMachine> {
        &self.raft
    }

    /// Initializes the Raft group with these members, unless this replica is already initialized.
    pub async fn initialize(&self, members: BTreeMap<u64, Member>) -> anyhow::Result<()> {
        if self.raft.is_initialized().await? {
            return Ok(());
        }
        tracing::info!(group = self.shared.group.0, members = members.len(), "initializing the Raft group");
        self.raft.initialize(members).await?;
        Ok(())
    }

    /// Stops Raft and the evaluator. If `checkpoint` is true, also makes the state durable.
    pub async fn stop(&self, checkpoint: bool) -> io::Result<()> {
        self.stop.cancel();
        self.registry.remove(self.shared.group);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = self.shared.group.0, %error, "Raft did not stop cleanly");
        }
        if checkpoint { self.machine.checkpoint().await } else { Ok(()) }
    }
}
