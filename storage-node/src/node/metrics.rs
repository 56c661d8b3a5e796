//! Prometheus metrics of a storage node, read from the replicas at each scrape.

use std::{
    ops::RangeInclusive,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

use daemon::{
    memory::{Buffers, Quota},
    tls::Role,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use super::{disk, index_metrics::Indexes, setup::NodeState};
use crate::{backup::Backups, group::Replica, replicas::Replicas};

pub fn registry(state: &NodeState, data_dir: PathBuf, quota: Quota) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Buffers(quota, Role::Storage)));
    registry.register_collector(Box::new(Groups(state.replicas.clone())));
    registry.register_collector(Box::new(Indexes(state.replicas.clone())));
    registry.register_collector(Box::new(Machine { state: state.clone(), data_dir }));
    registry.register_collector(Box::new(Archiving(state.backups.clone())));
    registry
}

/// The collector of the metrics of backups.
struct Archiving(Arc<Backups>);

impl std::fmt::Debug for Archiving {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Archiving")
    }
}

impl Collector for Archiving {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let name = "miraft_backup_failures";
        let help = "Moments, copies, deletions and checks of the archive that have failed";
        let failures = ConstCounter::new(self.0.failures.load(Ordering::Relaxed));
        failures.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        let name = "miraft_backup_restorable_timestamp_seconds";
        let help = "Time up to which the archive can be restored; 0 unless this node follows a backup policy";
        let restorable = ConstGauge::new(self.0.status.lock().restorable_ms as f64 / 1e3);
        restorable.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }
}

/// The collector of the metrics of the node's disk, cache and clock.
struct Machine {
    state: NodeState,
    data_dir: PathBuf,
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Machine")
    }
}

impl Collector for Machine {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut gauge = |name, help, value: f64| {
            ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
        };
        // A node that waits for its data directory has no disk to report.
        if let Ok(space) = disk::space(&self.data_dir) {
            gauge("miraft_storage_disk_free_bytes", "Free space for the data directory", space.free as f64)?;
            gauge(
                "miraft_storage_disk_size_bytes",
                "Size of the data directory's file system",
                space.total as f64,
            )?;
        }
        let used = self.state.disk_space.usage.lock().used as f64;
        gauge("miraft_storage_disk_used_bytes", "Size of the node's databases and log", used)?;
        let ahead_s = -self.state.registry.health().clock_correction_ms() as f64 / 1e3;
        gauge(
            "miraft_storage_clock_skew_seconds",
            "How far the clock is ahead of the majority; 0 if in tolerance",
            ahead_s,
        )?;
        let counters = [
            ("miraft_storage_block_cache_hits", "Blocks that commands found in RocksDB's cache"),
            ("miraft_storage_block_cache_misses", "Blocks that commands read from files"),
        ];
        for ((name, help), count) in counters.into_iter().zip(self.state.fetcher.blocks()) {
            ConstCounter::new(count).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Counter,
            )?)?;
        }
        self.encode_syncs(&mut encoder)
    }
}

/// The exponents of the buckets of sync times: their limits double from 2^6 µs to 2^24 µs (17 s).
const SYNC_EXPONENTS: RangeInclusive<u32> = 6..=24;

impl Machine {
    fn encode_syncs(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let (durations, sum) = self.state.syncs.lock().clone();
        let limits = SYNC_EXPONENTS.map(|exponent| f64::from(1u32 << exponent) / 1e6);
        let mut buckets: Vec<(f64, u64)> = limits.chain([f64::INFINITY]).map(|limit| (limit, 0)).collect();
        for (longest_us, count) in durations.buckets() {
            let at = buckets.partition_point(|&(limit, _)| limit < longest_us as f64 / 1e6);
            buckets[at].1 += count;
        }
        let name = "miraft_storage_sync_duration_seconds";
        let help = "Time of one sync of the log";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        metric.encode_histogram::<NoLabelSet>(
            sum.as_secs_f64(),
            durations.counts.iter().sum(),
            &buckets,
            None,
        )
    }
}

struct Groups(Replicas);

impl std::fmt::Debug for Groups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Groups")
    }
}

struct Reading {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    read: fn(&Replica) -> u64,
}

const fn gauge(name: &'static str, help: &'static str, read: fn(&Replica) -> u64) -> Reading {
    Reading { name, help, kind: MetricType::Gauge, read }
}

const fn counter(name: &'static str, help: &'static str, read: fn(&Replica) -> u64) -> Reading {
    Reading { name, help, kind: MetricType::Counter, read }
}

const READINGS: [Reading; 23] = [
    gauge("miraft_storage_group_leader", "1 while this replica leads its group and answers", |r| {
        u64::from(r.is_serving())
    }),
    gauge(
        "miraft_storage_group_voter",
        "1 while this replica votes, and the membership is not changing",
        |r| u64::from(r.votes()),
    ),
    gauge("miraft_storage_group_applied_index", "Index of the last entry applied", |r| {
        r.summary().applied_index.unwrap_or(0)
    }),
    gauge("miraft_storage_group_worker", "Thread on which the group works; 0 is the node's own", |r| {
        r.shared().place.worker() as u64
    }),
    counter(
        "miraft_storage_group_busy_microseconds",
        "Time spent executing commands and applying entries",
        |r| r.shared().place.work().0.as_micros() as u64,
    ),
    gauge("miraft_storage_group_keys", "Keys of the group, all databases", |r| r.summary().keys),
    gauge("miraft_storage_group_sessions", "Proxy sessions in the exactly-once table", |r| {
        r.summary().sessions
    }),
    gauge("miraft_storage_group_log_bytes", "Bytes of log that the group still needs", |r| r.log_bytes()),
    counter("miraft_storage_group_expired_keys", "Keys deleted because they had expired", |r| {
        r.shared().stats.expired_keys.load(Ordering::Relaxed)
    }),
    counter("miraft_storage_group_fetches", "Records and ranges read from the disk ahead of commands", |r| {
        r.shared().stats.fetches.load(Ordering::Relaxed)
    }),
    counter("miraft_storage_group_lent_keys", "Keys lent to other groups", |r| {
        r.shared().stats.lent_keys.load(Ordering::Relaxed)
    }),
    counter(
        "miraft_storage_group_bundled_commands",
        "Commands executed in bundles of ordered pipelines",
        |r| r.shared().stats.bundled_commands.load(Ordering::Relaxed),
    ),
    counter("miraft_storage_group_jobs", "Long commands that ran on another thread", |r| {
        r.shared().stats.begun_jobs.load(Ordering::Relaxed)
    }),
    gauge("miraft_storage_group_line_length", "Runs of commands that wait for keys", |r| {
        r.shared().stats.runs_in_wait_queue.load(Ordering::Relaxed)
    }),
    counter("miraft_storage_group_line_runs", "Runs of commands that have waited for keys", |r| {
        r.shared().stats.wait_queue_runs.load(Ordering::Relaxed)
    }),
    counter(
        "miraft_storage_group_line_microseconds",
        "Time for which runs of commands have waited for keys",
        |r| r.shared().stats.wait_queue_us.load(Ordering::Relaxed),
    ),
    counter("miraft_storage_group_evicted_keys", "Keys deleted to stay within maxmemory", |r| {
        r.shared().stats.evicted_keys.load(Ordering::Relaxed)
    }),
    gauge(
        "miraft_storage_group_stored_bytes",
        "Bytes of keys and values that count towards maxmemory",
        |r| r.summary().stored_bytes,
    ),
    gauge("miraft_storage_group_file_bytes", "Size of the replica's database", Replica::file_bytes),
    gauge(
        "miraft_storage_group_compaction_pending_bytes",
        "Bytes that compactions must still rewrite",
        |r| r.shared().stats.compaction_bytes.load(Ordering::Relaxed),
    ),
    counter("miraft_storage_group_rebuilt_indexes", "Search indexes that differed from their keys", |r| {
        r.shared().stats.rebuilt_indexes.load(Ordering::Relaxed)
    }),
    counter("miraft_storage_group_key_hits", "Lookups that found their key", |r| {
        r.shared().stats.key_hits.load(Ordering::Relaxed)
    }),
    counter("miraft_storage_group_key_misses", "Lookups that found no key", |r| {
        r.shared().stats.key_misses.load(Ordering::Relaxed)
    }),
];

impl Collector for Groups {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let replicas = self.0.all();
        for Reading { name, help, kind, read } in READINGS {
            let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
            for replica in &replicas {
                let value = read(replica);
                let labels = [("group", replica.shared().group.to_string())];
                let sample = metric.encode_family(&labels)?;
                match kind {
                    MetricType::Counter => ConstCounter::new(value).encode(sample)?,
                    _ => ConstGauge::new(value).encode(sample)?,
                }
            }
        }
        let name = "miraft_storage_group_waiting_batches";
        let help = "Batches that wait at the leader, by what they wait for";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for shared in replicas.iter().map(|replica| replica.shared()) {
            let group = shared.group.to_string();
            for (wait, count) in shared.waits().by_name() {
                let labels = [("group", group.as_str()), ("wait", wait)];
                ConstGauge::new(count).encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
