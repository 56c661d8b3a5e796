//! Reports the node's figures, replicas and surveys to the meta nodes, for the console.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use daemon::{
    memory::Buffers,
    meta_client::{self, MetaClient},
    tls::Role,
};
use proto::v1::{
    ActivityReport, Figures, GroupWaits, HotKey, IndexActivity, StoreHealth, activity_report::Node,
};

use super::{report::Reporter, setup::NodeState, surveys::Surveys};
use crate::group::GroupStats;

/// The number of reports after which all surveys are sent again, for a meta node that has restarted.
const REPEAT_SURVEYS_EVERY: u64 = 15;
/// The most lent keys in a report.
const LENT_KEYS_MAX: usize = 100;
/// The most search indexes of each group in a report, which are the oldest.
const INDEXES_MAX: usize = 100;

/// Surveys the keys and sends reports until it is dropped.
pub async fn report(node: Reporter, state: NodeState, meta: MetaClient) {
    let surveys = Surveys::default();
    let mut reporter = meta_client::Reporter::new(meta);
    let reporting = async {
        for number in 0..u64::MAX {
            reporter.due().await;
            let health = health(&node);
            let disk_free_bytes = health.disk_free_bytes;
            let write_delay_us = node.config.engine.write_delay_us();
            let report = ActivityReport {
                node: Some(Node::Store(health)),
                hot_keys: most_lent(&state),
                indexes: indexes(&state),
                surveys: surveys.take(number.is_multiple_of(REPEAT_SURVEYS_EVERY)),
                ..ActivityReport::default()
            };
            let buffers = Buffers(node.config.env.quota.clone(), Role::Storage).uses();
            let figures = Figures { disk_free_bytes, write_delay_us, buffers, ..totals(&state) };
            surveys.set_watched(reporter.send(report, figures).await);
        }
    };
    tokio::join!(reporting, surveys.run(&state.replicas));
}

fn most_lent(state: &NodeState) -> Vec<HotKey> {
    let now = tokio::time::Instant::now();
    let replicas = state.replicas.all();
    let mut keys =
        Vec::from_iter(replicas.iter().flat_map(|it| it.shared().lending.lock().hot_keys(now).to_vec()));
    keys.sort_by(|one, other| other.rate.total_cmp(&one.rate));
    keys.truncate(LENT_KEYS_MAX);
    keys
}

/// Returns the waits of the group in which a batch has waited longest.
fn longest_waits(state: &NodeState) -> Option<GroupWaits> {
    let replicas = state.replicas.all();
    let all = replicas.iter().map(|replica| (replica.shared().group, replica.shared().waits()));
    let (group, waits) =
        all.filter(|(_, waits)| !waits.longest.is_zero()).max_by_key(|(_, waits)| waits.longest)?;
    let batches =
        waits.by_name().filter(|(_, count)| *count > 0).map(|(name, count)| (name.to_owned(), count));
    Some(GroupWaits {
        group: group.0,
        batches: batches.collect(),
        longest_ms: waits.longest.as_millis() as u64,
    })
}

fn indexes(state: &NodeState) -> Vec<IndexActivity> {
    let mut all = Vec::new();
    for replica in state.replicas.all().iter().filter(|replica| replica.is_serving()) {
        all.extend(replica.shared().indexes().into_iter().take(INDEXES_MAX).map(|index| IndexActivity {
            group: replica.shared().group.0,
            name: index.name,
            prefix: index.prefix,
            documents: index.totals.documents,
            bytes: index.totals.bytes(),
            failures: index.totals.failures,
            stale_slots: index.stale_slots as u32,
            long_queries: index.long_queries.0,
            long_queries_us: index.long_queries.1,
        }));
    }
    all
}

fn health(node: &Reporter) -> StoreHealth {
    let heartbeat = node.heartbeat();
    StoreHealth {
        store_id: node.store,
        disk_free_bytes: heartbeat.disk_free_bytes,
        disk_total_bytes: heartbeat.disk_total_bytes,
        disk_used_bytes: heartbeat.disk_used_bytes,
        disk_reserve_bytes: heartbeat.disk_reserve_bytes,
        replicas: heartbeat.replicas,
        process: Some(node.config.env.process_info()),
        ..StoreHealth::default()
    }
}

fn totals(state: &NodeState) -> Figures {
    let (replicas, [block_hits, block_misses]) = (state.replicas.all(), state.fetcher.blocks());
    let sum = |counter: fn(&GroupStats) -> &AtomicU64| {
        replicas.iter().map(|replica| counter(&replica.shared().stats).load(Relaxed)).sum()
    };
    Figures {
        syncs: Some(state.syncs.lock().0.clone()),
        key_hits: sum(|stats| &stats.key_hits),
        key_misses: sum(|stats| &stats.key_misses),
        block_hits,
        block_misses,
        line_runs: sum(|stats| &stats.wait_queue_runs),
        line_us: sum(|stats| &stats.wait_queue_us),
        disk_wait_us: sum(|stats| &stats.disk_wait_us),
        longest_waits: longest_waits(state),
        ..Figures::default()
    }
}
