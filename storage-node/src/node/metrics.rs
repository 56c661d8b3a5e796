//! Prometheus metrics of a storage node, read from the replicas at each scrape.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use super::disk;
use crate::{backup::Backups, group::Replica, replicas::Replicas};

pub fn registry(
    replicas: Replicas,
    peers: raft_rocks::Registry,
    data_dir: PathBuf,
    backups: Arc<Backups>,
) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Groups(replicas)));
    registry.register_collector(Box::new(Machine { peers, data_dir }));
    registry.register_collector(Box::new(Archiving(backups)));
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
        let (name, help) = (
            "miraft_backup_failures",
            "Moments, copies, deletions and checks of the archive that have failed",
        );
        let failures = ConstCounter::new(self.0.failures.load(Ordering::Relaxed));
        failures.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        let name = "miraft_backup_restorable_timestamp_seconds";
        let help = "Time up to which the archive can be restored; 0 unless this node follows a backup policy";
        let restorable = ConstGauge::new(self.0.status.lock().restorable_ms as f64 / 1e3);
        restorable.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }
}

/// The collector of the metrics of the node's disk and clock.
struct Machine {
    peers: raft_rocks::Registry,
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
        let ahead_s = -self.peers.health().clock_correction_ms() as f64 / 1e3;
        gauge(
            "miraft_storage_clock_skew_seconds",
            "How far the clock is ahead of the majority; 0 if in tolerance",
            ahead_s,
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

const READINGS: [Reading; 12] = [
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
    counter("miraft_storage_group_evicted_keys", "Keys deleted to stay within maxmemory", |r| {
        r.shared().stats.evicted_keys.load(Ordering::Relaxed)
    }),
    gauge(
        "miraft_storage_group_stored_bytes",
        "Bytes of keys and values that count towards maxmemory",
        |r| r.summary().stored_bytes,
    ),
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
        Ok(())
    }
}
