//! The storage node process: its data directory, its listeners, and the replicas that meta placed here.
//!
//! A node starts in this order:
//!
//! - bind the listeners ([`listeners`]);
//! - inspect the data directory ([`data_dir`]) and ask meta whether it may be used ([`admission`]);
//! - open the log and RocksDB ([`setup`]) and start the replicas ([`running`]).
//!
//! A running node returns to the second step if meta rejects its directory or its log is damaged.

mod activity;
mod admission;
mod allocator;
mod balance;
mod caches;
mod damage;
mod data_dir;
mod disk;
mod hand_over;
mod identity;
mod index_metrics;
mod leader_places;
mod listeners;
mod metrics;
mod reconcile;
mod report;
mod round_trips;
mod running;
mod setup;
mod surveys;
mod workers;

use std::{net::SocketAddr, time::Duration};

use anyhow::Context;
use daemon::{
    env::Env,
    http::Readiness,
    meta_client::MetaClient,
    service::{Service, Serving, Started},
};
use planted::Planted;
use raft_rocks::{HeartbeatWatchdog, LogStore};
use tokio_util::sync::CancellationToken;

use crate::{
    backup,
    group::{Blocking, Damaged, ReplicaConfig},
    options::Options,
    replicas::Replicas,
    services::watch_leadership,
};
use admission::{Admission, Approval};
pub(crate) use data_dir::Stopped;
pub use identity::cluster_of;
use listeners::Listeners;
use report::Reporter;
use running::Node;
#[cfg(test)]
pub(crate) use setup::replica_config;
use setup::{NodeState, open_log};

/// The addresses on which a started node listens.
#[derive(Debug, Clone)]
pub struct Addresses {
    pub rpc: SocketAddr,
    pub http: Option<SocketAddr>,
}

/// Settings that only tests and the simulation change.
pub struct TestSwitches {
    pub planted: Planted,
    pub blocking: Blocking,
    /// A simulated disk for the log, written on the caller's runtime. `None` selects the real disk.
    pub log_disk: Option<(raft_rocks::SimDisk, raft_rocks::InlineExecutor)>,
}

impl Default for TestSwitches {
    fn default() -> Self {
        Self { planted: Planted::default(), blocking: Blocking::Threads, log_disk: None }
    }
}

impl Service for Options {
    type Addresses = Addresses;
    type Switches = TestSwitches;

    fn run(
        self,
        env: Env,
        switches: TestSwitches,
        started: Started<Self>,
        stop: CancellationToken,
    ) -> Serving {
        Box::pin(run_node(self, env, switches, started, stop))
    }
}

async fn run_node(
    options: Options,
    env: Env,
    mut switches: TestSwitches,
    started: Started<Options>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let env = env.secured(&options.security(), daemon::tls::Role::Storage)?;
    daemon::diagnostics::note_options(&env, &options);
    let state = NodeState::new(&options, &env);
    let readiness = Readiness::default();
    // The listeners have their own token: proxies and peers must be served until leadership has been
    // transferred.
    let serving = CancellationToken::new();
    let _end = serving.clone().drop_guard();
    let meta =
        MetaClient::new(env.clone(), options.meta.clone()).belonging_to(state.registry.cluster().clone());
    env.local.logins.recall_mark(&options.data_dir);
    let listeners = Listeners::start(&options, &env, &state, &meta, &readiness, &serving).await?;
    let http = listeners.addresses.http.map(tracing::field::display);
    tracing::info!(rpc = %listeners.addresses.rpc, http, "serves");
    started(listeners.addresses.clone());

    let cluster = state.registry.cluster().clone();
    let admission = Admission::new(&options, &env, meta, cluster, &listeners.advertise, switches.planted)?;
    let is_simulated = switches.log_disk.is_some();
    let mut simulated_log = None::<LogStore>;
    let mut damage = None;
    while !stop.is_cancelled() {
        let admitted = tokio::select! {
            () = stop.cancelled() => break,
            admitted = admission.admit(damage.take()) => admitted?,
        };
        let log = match simulated_log.take().map_or_else(|| open_log(&options, &state, &mut switches), Ok) {
            Ok(log) => log,
            Err(error) => {
                damage = Some(error.downcast::<Damaged>()?.0);
                continue;
            }
        };
        simulated_log = is_simulated.then(|| log.clone());
        if admitted.approval == Approval::New {
            // A simulated disk lies outside the data directory, so the previous node's log must be cleared
            // explicitly.
            for group in log.recovered_groups() {
                log.remove_group(group).await?;
            }
        }
        let config = state.open(options.clone(), &env, log, &switches)?;
        // This token stops the background tasks when the node's main loop returns.
        let background = serving.child_token();
        let watchdog = spawn_background_tasks(&config, &state.replicas, &background)?;
        let meta = admission.meta.clone();
        let backups = state.backups.clone();
        let coordinator = backup::coordinate(env.clone(), meta, backups.clone(), state.replicas.clone());
        tokio::spawn(background.clone().run_until_cancelled_owned(coordinator));
        let recording =
            audit::Recorder::default().start(&env, admission.meta.clone(), listeners.advertise.clone());
        tokio::spawn(background.clone().run_until_cancelled_owned(recording));
        let store = admitted.data_dir.identity().store_id;
        if options.report_activity {
            let reporter = Reporter { config: config.clone(), replicas: state.replicas.clone(), store };
            let reporting = activity::report(reporter, state.clone(), admission.meta.clone());
            tokio::spawn(background.clone().run_until_cancelled_owned(reporting));
        }
        let node = Node::new(config, state.replicas.clone(), store, readiness.clone(), backups);
        let rejected = node.run(&admission, admitted, &stop).await?;
        background.cancel();
        drop(watchdog);
        if let Some(mut rejected) = rejected {
            damage = rejected.damage.take();
            rejected.closed().await?;
        }
    }
    serving.cancel();
    listeners.ended().await;
    Ok(())
}

/// Starts the node's background tasks (Raft heartbeats, pub/sub leadership check, disk monitor), which run
/// until `end` is cancelled.
fn spawn_background_tasks(
    config: &ReplicaConfig,
    replicas: &Replicas,
    end: &CancellationToken,
) -> anyhow::Result<Option<HeartbeatWatchdog>> {
    let heartbeat = config.options.timings().heartbeat;
    config.registry.health().short_lease().allow(config.options.short_promise());
    let timer = raft_rocks::run_heartbeat_timer(config.registry.clone(), heartbeat);
    tokio::spawn(end.clone().run_until_cancelled_owned(timer));
    let watching = watch_leadership(config.events.clone(), replicas.clone());
    tokio::spawn(end.clone().run_until_cancelled_owned(watching));
    let guarding = disk::guard(config.clone(), replicas.clone());
    tokio::spawn(end.clone().run_until_cancelled_owned(guarding));
    if config.blocking == Blocking::Threads {
        let resizing = caches::follow_files(config.clone(), replicas.clone());
        tokio::spawn(end.clone().run_until_cancelled_owned(resizing));
        let purging = allocator::purge_idle_arenas(daemon::memory::Budget::of_process());
        tokio::spawn(end.clone().run_until_cancelled_owned(purging));
        tokio::spawn(
            end.clone().run_until_cancelled_owned(workers::balance(config.clone(), replicas.clone())),
        );
    }
    start_watchdog(config, heartbeat)
}

/// Starts the thread that sends heartbeats while the main thread is busy. Returns `None` in the
/// single-threaded simulation.
fn start_watchdog(config: &ReplicaConfig, heartbeat: Duration) -> anyhow::Result<Option<HeartbeatWatchdog>> {
    if config.blocking == Blocking::Inline {
        return Ok(None);
    }
    let started = HeartbeatWatchdog::start(config.registry.clone(), heartbeat, &config.peers);
    started.map(Some).context("cannot start a thread")
}
