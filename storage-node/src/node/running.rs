//! The main loop of an admitted storage node: runs the replicas found on disk and those that meta places
//! here.

use std::{
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use daemon::{
    http::Readiness,
    logins::PasswordMark,
    meta_client::{HeartbeatSender, SILENCE_MAX},
    periodic::next_tick,
};
use futures::{StreamExt, future::join_all};
use raft_rocks::LogStore;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    Replicas,
    admission::{Admission, Admitted, Approval},
    damage,
    data_dir::DataDir,
    leader_places::Placer,
    reconcile::{Reconciler, remove_retired},
    report::Reporter,
    round_trips::RoundTrips,
};
use crate::{
    backup::Backups,
    group::{ReplicaConfig, Shared},
};

const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum time to wait for the log and the databases to close after meta has rejected the data
/// directory.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running storage node, from its admission until it stops or meta rejects its data directory.
pub struct Node {
    reporter: Reporter,
    readiness: Readiness,
    backups: Arc<Backups>,
}

impl Node {
    pub fn new(
        config: ReplicaConfig,
        replicas: Replicas,
        store: u64,
        readiness: Readiness,
        backups: Arc<Backups>,
    ) -> Self {
        backups.set_store(store);
        Self { reporter: Reporter { config, replicas, store }, readiness, backups }
    }

    /// Runs the node until `stop` is cancelled or meta rejects the data directory, and returns the directory
    /// in the second case. Transfers leadership and flushes all replicas before returning.
    pub async fn run(
        self,
        admission: &Admission,
        admitted: Admitted,
        stop: &CancellationToken,
    ) -> anyhow::Result<Option<RejectedDir>> {
        let Reporter { config, replicas, store } = &self.reporter;
        let Admitted { mut data_dir, approval } = admitted;
        let mut is_confirmed = approval != Approval::Pending;
        match is_confirmed {
            true => config.registry.allow_votes(),
            false => config.registry.withhold_votes(),
        }
        start_known_replicas(config, replicas).await?;
        let mut is_accepted = true;
        while is_accepted && !stop.is_cancelled() {
            let mut reconciler = Reconciler::new(config.clone(), replicas.clone(), *store);
            if !is_confirmed {
                tokio::select! {
                    () = stop.cancelled() => break,
                    confirmed = admission.confirm(&mut data_dir) => is_accepted = confirmed?,
                    () = follow_logs(&mut reconciler, &config.log) => {}
                }
                self.check_log()?;
            }
            if is_accepted {
                config.registry.allow_votes();
                is_accepted = self.follow_meta(reconciler, admission, &mut data_dir, stop).await?;
                self.readiness.set(false);
                is_confirmed = false;
            }
        }
        let running = replicas.all();
        join_all(running.iter().map(|replica| replica.hand_over_for_good())).await;
        let stopped = running.iter().map(|replica| Arc::downgrade(replica.shared())).collect();
        for replica in running {
            if let Err(error) = replica.stop(true).await {
                tracing::error!(%error, "cannot flush the state: it will be replayed from the log");
            }
            replicas.remove(replica.shared().group);
        }
        Ok((!is_accepted).then_some(RejectedDir {
            data_dir,
            replicas: stopped,
            damage: damage::of_log(config),
        }))
    }

    /// Applies meta's updates and sends heartbeats until `stop` is cancelled or meta no longer knows this
    /// node. Returns false if meta has rejected the data directory, or its log is damaged.
    async fn follow_meta(
        &self,
        mut reconciler: Reconciler,
        admission: &Admission,
        data_dir: &mut DataDir,
        stop: &CancellationToken,
    ) -> anyhow::Result<bool> {
        let Reporter { config, replicas, store } = &self.reporter;
        let (heartbeat, mut updates) = admission.meta.watch(self.reporter.heartbeat());
        let mut renewal = pin!(admission.renew(data_dir));
        let mut placer = Placer::default();
        let mut round_trips = RoundTrips::default();
        let mut mark = PasswordMark::new(&config.options.data_dir);
        let mut last_update = Instant::now();
        let mut tick = interval(HOUSEKEEPING_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(true),
                update = updates.next() => {
                    let Some(update) = update else { return Ok(true) };
                    last_update = Instant::now();
                    mark.set(config.env.local.logins.has_password() == Some(true));
                    reconciler.take_update(&update).await;
                    if !update.leaders.is_empty() {
                        self.backups.set_leaders(&update.leaders);
                    }
                    if !update.state.is_empty() {
                        self.backups.set_state(reconciler.state());
                        round_trips.follow(config, reconciler.state(), topology::StoreId(*store));
                        // Refresh the replica reports first, so that they are at least as new as the
                        // acknowledged version.
                        self.reporter.update(&heartbeat);
                    }
                    heartbeat.update(|h| h.acked_version = reconciler.version());
                }
                () = config.report.notified() => {
                    self.reporter.update(&heartbeat);
                    reconciler.drive_moves();
                }
                _ = tick.tick() => {
                    placer.check(reconciler.state(), replicas, config.registry.health());
                    heartbeat.update(|h| h.round_trips = round_trips.report(config));
                    self.housekeeping(&mut reconciler, &heartbeat, last_update).await?;
                    // An only voter goes on, because its memory has what its log has lost.
                    let has_peers = || replicas.all().iter().all(|replica| replica.summary().has_several_voters);
                    if config.log.damage().is_some() && has_peers() {
                        return Ok(false);
                    }
                }
                refused = &mut renewal => return refused.map(|()| false),
            }
        }
    }

    /// Runs the periodic work: checks the log, reconciles replicas, and updates the heartbeat and readiness.
    /// `last_update` is the time of the last update from meta.
    async fn housekeeping(
        &self,
        reconciler: &mut Reconciler,
        heartbeat: &HeartbeatSender,
        last_update: Instant,
    ) -> anyhow::Result<()> {
        self.check_log()?;
        if last_update.elapsed() >= SILENCE_MAX {
            reconciler.follow_logs();
        }
        reconciler.tick().await;
        self.reporter.update(heartbeat);
        self.readiness.set(last_update.elapsed() < SILENCE_MAX && reconciler.is_up_to_date().await);
        Ok(())
    }

    /// Returns an error if the Raft log has failed. The node cannot write again until the log is reopened.
    fn check_log(&self) -> anyhow::Result<()> {
        let is_failed = self.reporter.config.log.is_failed();
        anyhow::ensure!(!is_failed, "the log failed: check the disk and restart this node");
        Ok(())
    }
}

/// A data directory that meta has rejected, and the stopped replicas that may still have files open in it.
pub struct RejectedDir {
    data_dir: DataDir,
    replicas: Vec<Weak<Shared>>,
    /// The damage of the log, if that is why the node has left the directory.
    pub damage: Option<String>,
}

impl RejectedDir {
    /// Waits until the log and all databases in the rejected directory are closed.
    pub async fn closed(self) -> anyhow::Result<()> {
        let begun = Instant::now();
        while self.data_dir.has_open_log() || self.replicas.iter().any(|replica| replica.strong_count() > 0) {
            let is_in_time = begun.elapsed() < CLOSE_TIMEOUT;
            anyhow::ensure!(
                is_in_time,
                "the data directory that meta rejected is still open: restart this node"
            );
            sleep(CLOSE_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Starts the replicas found on disk, without waiting for meta. A replica that fails to start is logged and
/// skipped.
pub(super) async fn start_known_replicas(config: &ReplicaConfig, replicas: &Replicas) -> anyhow::Result<()> {
    if let Err(error) = remove_retired(config).await {
        tracing::warn!(%error, "cannot delete the files of removed groups");
    }
    for group in config.engine.groups()? {
        let Some(replica) = config.engine.replica_of(group)? else { continue };
        // This mends a damaged copy of the id, and may fail on a full disk.
        if let Err(error) = config.engine.set_replica(group, replica) {
            tracing::warn!(group = group.0, %error, "cannot write the id of the replica again");
        }
        damage::start(config, replicas, group, replica).await;
    }
    Ok(())
}

/// Works by the facts in the groups' logs. Returns once the Raft log has failed.
async fn follow_logs(reconciler: &mut Reconciler, log: &LogStore) {
    while !log.is_failed() {
        reconciler.follow_logs();
        next_tick(HOUSEKEEPING_INTERVAL).await;
    }
}
