//! Creates the resources that all replicas of a node share: the log, RocksDB, peer connections and the
//! pub/sub hub.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use daemon::{env::Env, grpc, memory};
use parking_lot::Mutex;
use planted::Bug;
use proto::v1::Latencies;
use raft_rocks::{
    LogOptions, LogStore, NodeHealth, Peers, Registry, TimedExecutor,
    log::{Corruption, is_lost},
};
use tokio::time::Instant;

use super::{TestSwitches, allocator};
use crate::{
    backup::Backups,
    engine::{Engine, Fetcher},
    events::Hub,
    group::{CommitDelay, Damaged, DiskSpace, Pool, Post, RecordCache, ReplicaConfig, Scrubs, Workers},
    options::{Durability, Options},
    paths::{GROUPS, LOG},
    replicas::Replicas,
};

/// The shared state that the listeners serve from. It is created empty, before the data directory is opened.
#[derive(Clone)]
pub struct NodeState {
    pub replicas: Replicas,
    pub registry: Registry,
    pub events: Arc<Hub>,
    pub backups: Arc<Backups>,
    pub fetcher: Fetcher,
    pub disk_space: Arc<DiskSpace>,
    /// The durations of the log's syncs, and their sum.
    pub syncs: Arc<Mutex<(Latencies, Duration)>>,
}

impl NodeState {
    pub fn new(options: &Options, env: &Env) -> Self {
        let clock = env.clock.clone();
        let health = NodeHealth::new(Arc::new(move || clock.now_ms()));
        let registry = Registry::spooling_in(&options.data_dir).with_health(health);
        Self {
            replicas: Replicas::default(),
            registry,
            events: Arc::new(Hub::new(env.quota.clone())),
            backups: Arc::new(Backups::new(options)),
            fetcher: Fetcher::within(memory::Budget::of_process().command / 2),
            disk_space: Arc::default(),
            syncs: Arc::default(),
        }
    }

    /// Opens the storage engine and returns the configuration that all replicas on `log` share.
    pub fn open(
        &self,
        options: Options,
        env: &Env,
        log: LogStore,
        switches: &TestSwitches,
    ) -> anyhow::Result<ReplicaConfig> {
        let memory = memory::Budget::of_process();
        allocator::fit_to(memory);
        let caches = super::caches::Sizes::of(&options, 0);
        let cache_bytes = caches.blocks + caches.records;
        let memtable_bytes = options.memtable_bytes.unwrap_or(memory.memtable);
        tracing::debug!(budget_bytes = memory.total, cache_bytes, "shares out the memory");
        let engine =
            Engine::new(options.data_dir.join(GROUPS), caches.blocks, memtable_bytes, &options.compression)
                .map(|engine| engine.with_memtables_within(memory.memtables))
                .inspect(|engine| engine.set_room_for_filters(caches.has_room_for_filters));
        let registry = self.registry.clone();
        registry.set_log_room(log.room());
        registry.watch_log(log.progress());
        let peers =
            Peers::new(Arc::new(grpc::dialer(env, daemon::tls::Role::Storage)), registry.cluster().clone());
        Ok(ReplicaConfig {
            delta: Pool::new(options.delta_bytes.unwrap_or(memory.delta)),
            scan_cache: Pool::new(memory.scan_cache),
            records: RecordCache::new(caches.records),
            fetcher: self.fetcher.clone(),
            scrubs: Arc::new(Scrubs::new(options.scrub_rate)),
            damaged: Arc::default(),
            options,
            env: env.clone(),
            engine: engine.context("cannot open the groups")?,
            log,
            peers: peers.with_health(registry.health().clone()),
            commit_delay: Arc::new(CommitDelay::new(Instant::now())),
            expiry_permit: Arc::default(),
            workers: Arc::new(Workers::new(registry.threads().clone())),
            registry,
            blocking: switches.blocking,
            disk_space: self.disk_space.clone(),
            report: Arc::default(),
            post: Arc::new(Post::new(env.quota.clone())),
            events: self.events.clone(),
            archived: self.backups.archived.clone(),
            planted: switches.planted,
        })
    }
}

/// Opens the node's Raft log. A simulated disk is taken out of `switches`, so it can be opened only once.
pub fn open_log(
    options: &Options,
    state: &NodeState,
    switches: &mut TestSwitches,
) -> anyhow::Result<LogStore> {
    let log_options = LogOptions {
        durability: if switches.planted.has(Bug::FsyncLie) { Durability::Os } else { options.durability },
        segment_bytes: options.log_segment_bytes,
        ..LogOptions::default()
    };
    let syncs = state.syncs.clone();
    let executor = TimedExecutor(Box::new(move |took| {
        let (durations, sum) = &mut *syncs.lock();
        durations.record(took.as_micros() as u64, 1);
        *sum += took;
    }));
    let dir = options.data_dir.join(LOG);
    let log = match switches.log_disk.take() {
        Some((disk, executor)) => LogStore::open_on(Arc::new(disk), log_options, executor),
        None if is_lost(&dir)
            && std::fs::read_dir(options.data_dir.join(GROUPS)).is_ok_and(|mut it| it.next().is_some()) =>
        {
            return Err(Damaged(format!("the log in {} is missing or empty", dir.display())).into());
        }
        None => LogStore::open(&dir, log_options, executor),
    };
    log.map_err(|error| match Corruption::of(&error) {
        Some(damage) => Damaged(format!("in {}, {damage}", dir.display())).into(),
        None => anyhow::Error::from(error).context("cannot open the log"),
    })
}

/// Opens the log and the storage engine, and returns the replica configuration for a test.
#[cfg(test)]
pub(crate) fn replica_config(
    options: Options,
    env: &Env,
    mut switches: TestSwitches,
) -> anyhow::Result<ReplicaConfig> {
    let state = NodeState::new(&options, env);
    let log = open_log(&options, &state, &mut switches)?;
    state.open(options, env, log, &switches)
}
