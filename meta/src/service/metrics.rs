//! The Prometheus metrics of the whole cluster, which only meta's leader has: the figures of the console, without the
//! names of keys.

use std::fmt;

use admin::{Health, Relation};
use daemon::console::FindingCounts;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use proto::v1::{ClusterActivity, Sample, cluster_event::Kind, move_status::Phase};

use super::Service;

/// The number of keys and of prefixes that have a series.
const RANKS: usize = 10;

pub(crate) struct ClusterMetrics {
    pub service: Service,
    pub finding_counts: FindingCounts,
}

impl fmt::Debug for ClusterMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterMetrics")
    }
}

/// The labels and the value of one series.
type Series = (Vec<(&'static str, String)>, f64);

fn gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    all: impl IntoIterator<Item = Series>,
) -> fmt::Result {
    let name = format!("miraft_cluster_{name}");
    let mut metric = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
    let mut all = all.into_iter().peekable();
    if let Some((_, value)) = all.next_if(|(labels, _)| labels.is_empty()) {
        return ConstGauge::new(value).encode(metric);
    }
    all.try_for_each(|(labels, value)| ConstGauge::new(value).encode(metric.encode_family(&labels)?))
}

fn labelled(label: &'static str, value: impl ToString, number: f64) -> Series {
    (vec![(label, value.to_string())], number)
}

fn ranked(values: impl Iterator<Item = f64>) -> impl Iterator<Item = Series> {
    (1..=RANKS).zip(values).map(|(rank, value)| labelled("rank", rank, value))
}

fn encode_sample(encoder: &mut DescriptorEncoder<'_>, now: Sample) -> fmt::Result {
    let ratio = |percent: Option<f64>| percent.map(|percent| percent / 100.0);
    for (name, help, value) in [
        ("commands_per_second", "Commands of all proxies", Some(now.commands_per_s)),
        ("errors_per_second", "Error replies of all proxies", Some(now.errors_per_s)),
        ("clients", "Clients of all proxies", Some(now.clients as f64)),
        ("key_hit_ratio", "Share of the lookups that found their key", ratio(now.key_hit_percent)),
        ("block_hit_ratio", "Share of the blocks that were in RocksDB's cache", ratio(now.block_hit_percent)),
        (
            "across_groups_ratio",
            "Share of the commands that needed keys from several groups",
            ratio(now.across_groups_percent),
        ),
        ("cpu_cores", "Cores that the proxies and storage nodes keep busy", ratio(Some(now.cpu_percent))),
        ("memory_bytes", "Resident memory of the proxies and storage nodes", Some(now.memory_bytes as f64)),
        ("keys", "Keys, each counted once", Some(now.keys as f64)),
        ("data_bytes", "Stored bytes of the keys, each counted once", Some(now.data_bytes as f64)),
        ("disk_used_bytes", "Size of all databases and logs", Some(now.disk_used_bytes as f64)),
    ] {
        gauge(encoder, name, help, value.map(|value| (Vec::new(), value)))?;
    }
    let percentile = |(percent, duration_us): (&str, Option<u64>)| {
        Some(labelled("percentile", percent, duration_us? as f64 / 1e6))
    };
    let latencies = [("50", now.latency_p50_us), ("99", now.latency_p99_us), ("99.9", now.latency_p999_us)];
    gauge(
        encoder,
        "latency_seconds",
        "Time of the commands that do not block",
        latencies.into_iter().filter_map(percentile),
    )?;
    let syncs = [("50", now.sync_p50_us), ("99", now.sync_p99_us)];
    gauge(encoder, "sync_seconds", "Time of one sync of a log", syncs.into_iter().filter_map(percentile))
}

fn encode_keys(encoder: &mut DescriptorEncoder<'_>, activity: ClusterActivity) -> fmt::Result {
    let hot = activity.hot_keys.iter().map(|hot| hot.rate);
    let survey = activity.survey.unwrap_or_default();
    gauge(encoder, "hot_key_commands_per_second", "Commands on the most used keys", ranked(hot))?;
    let borrowed = activity.borrowed_keys.iter().map(|key| key.rate);
    gauge(encoder, "borrowed_key_loans_per_second", "Loans of the most borrowed keys", ranked(borrowed))?;
    gauge(
        encoder,
        "large_key_bytes",
        "Size of the largest keys",
        ranked(survey.large_keys.iter().map(|key| key.bytes as f64)),
    )?;
    gauge(
        encoder,
        "prefix_bytes",
        "Size of the keys with the largest prefixes",
        ranked(survey.prefixes.iter().map(|it| it.bytes as f64)),
    )?;
    gauge(
        encoder,
        "prefix_keys",
        "Number of the keys with the largest prefixes",
        ranked(survey.prefixes.iter().map(|it| it.keys as f64)),
    )
}

impl ClusterMetrics {
    fn encode_groups(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        state: &topology::ClusterState,
    ) -> fmt::Result {
        let slots = state.groups.iter().map(|(id, group)| labelled("group", id, group.slots.len() as f64));
        gauge(encoder, "group_slots", "Slots whose keys the group stores", slots)?;
        let health = Health::from(self.service.health());
        let lags = state.groups.keys().filter_map(|&id| {
            let applied = health.of_group(id).map(|report| report.applied_index).min()?;
            Some(labelled("group", id, health.leader_of(id)?.last_index.saturating_sub(applied) as f64))
        });
        gauge(
            encoder,
            "group_lag_entries",
            "Entries that the slowest running replica has not applied",
            lags,
        )?;
        let (standby, import): (Vec<_>, Vec<_>) =
            health.import(state).into_iter().partition(|it| it.is_standby);
        let lag = standby.iter().map(|report| {
            labelled("origin", &report.origin, report.lag_ms.map_or(f64::INFINITY, |ms| ms as f64 / 1000.0))
        });
        gauge(
            encoder,
            "standby_lag_seconds",
            "Age of the copy that this standby has of its origin; infinite while it has no complete one",
            lag,
        )?;
        let regions = |relation| health.regions(state).filter(move |region| region.relation() == relation);
        gauge(
            encoder,
            "standby_unseen_seconds",
            "Time since a standby of this origin was last known to follow it",
            regions(Relation::Standby).map(|it| labelled("standby", it.url(), it.unseen_ms as f64 / 1000.0)),
        )?;
        gauge(
            encoder,
            "fenced",
            "1 if the cluster refuses writes because this standby has been promoted",
            regions(Relation::Successor).map(|it| labelled("standby", it.url(), 1.0)),
        )?;
        let import = import.iter().map(|report| {
            let direction = if report.phase().is_unfinished() { "in" } else { "back" };
            labelled("direction", direction, f64::from(report.has_problem()))
        });
        gauge(
            encoder,
            "import_problem",
            "1 if a live import or its way back has stalled, or the wrong side has taken writes",
            import,
        )?;
        let mut moves = self.service.moves().moves;
        moves.retain(|status| !matches!(status.phase(), Phase::Done | Phase::Cancelled));
        gauge(
            encoder,
            "move_bytes",
            "Bytes that the move has to copy",
            moves.iter().map(|it| labelled("move", it.id, it.total_bytes as f64)),
        )?;
        gauge(
            encoder,
            "move_copied_bytes",
            "Bytes that the move has copied",
            moves.iter().map(|it| labelled("move", it.id, it.copied_bytes as f64)),
        )
    }

    fn encode_findings(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let Some(counts) = (self.finding_counts)() else { return Ok(()) };
        let counts = counts.into_iter().map(|(severity, count)| labelled("severity", severity, count as f64));
        gauge(
            encoder,
            "findings",
            "Findings of the doctor, which runs about once a minute while this is scraped",
            counts,
        )
    }
}

impl Collector for ClusterMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let core = &self.service.core;
        if core.leadership().is_none() {
            return Ok(());
        }
        let published = core.states.borrow().clone();
        let (activity, counts) = {
            let activity = core.activity.lock();
            (
                activity.summary(&published.state, Default::default(), core.env.clock.now_ms()),
                activity.events.counts,
            )
        };
        let help = "The events that the console lists, such as elections, flushes and switches";
        let mut events =
            encoder.encode_descriptor("miraft_cluster_events", help, None, MetricType::Counter)?;
        for (kind, count) in (0..).map_while(|number| Kind::try_from(number).ok()).zip(counts) {
            ConstCounter::new(count)
                .encode(events.encode_family(&[("kind", kind.as_str_name().to_lowercase())])?)?;
        }
        encode_sample(&mut encoder, activity.now.unwrap_or_default())?;
        encode_keys(&mut encoder, activity)?;
        self.encode_groups(&mut encoder, &published.state)?;
        let integrity = &published.state.integrity;
        let stores = core.tracker.lock().store_health(&published.state, tokio::time::Instant::now());
        for (name, help, value) in [
            (
                "damaged_replicas",
                "Replicas and logs that are damaged and not yet replaced",
                stores.iter().map(|it| it.damage.len() as u64).sum(),
            ),
            (
                "rebuilt_replicas",
                "Replicas that were ever replaced because of damage",
                integrity.repair_count,
            ),
            (
                "verified_timestamp_seconds",
                "Beginning of the last check in which all replicas were equal",
                integrity.passed.time_ms / 1000,
            ),
            (
                "unverified_checks",
                "Checks since the last in which all replicas were equal",
                integrity.check.number - integrity.passed.number,
            ),
        ] {
            gauge(&mut encoder, name, help, [(Vec::new(), value as f64)])?;
        }
        self.encode_findings(&mut encoder)
    }
}
