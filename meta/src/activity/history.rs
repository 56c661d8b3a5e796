//! Sums the figures of all processes into samples, and keeps a fixed number of them for each span of time.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use proto::v1::{Breakdown, Figures, History, Latencies, Sample};
use tokio::time::Instant;
use topology::ClusterState;

use super::{Node, breakdown};

/// The span and the step of each history, in seconds.
const SPANS: [(u32, u32); 3] = [(15 * 60, 5), (2 * 3600, 30), (12 * 3600, 180)];

/// The sizes of a cluster, which no single process knows.
#[derive(Clone, Copy, Default)]
pub struct Sizes {
    pub keys: u64,
    pub data_bytes: u64,
    pub disk_used_bytes: u64,
}

/// Returns the sample of several processes, given the figures of each.
pub fn sample_of(nodes: impl IntoIterator<Item = Figures>, sizes: Sizes, time_ms: u64) -> Sample {
    let Sizes { keys, data_bytes, disk_used_bytes } = sizes;
    let mut sample = Sample { time_ms, keys, data_bytes, disk_used_bytes, ..Sample::default() };
    let mut all = Figures::default();
    let mut processes = BTreeMap::new();
    for node in nodes {
        let per_s = |count: u64| count as f64 * 1000.0 / node.elapsed_ms.max(1) as f64;
        sample.commands_per_s += per_s(node.commands);
        sample.errors_per_s += per_s(node.errors);
        sample.clients = sample.clients.saturating_add(node.clients);
        processes.insert(node.process, (per_s(node.cpu_ms) / 10.0, node.memory_bytes));
        all = all.plus(&node);
    }
    let percentile = |of: &Option<Latencies>, percent| of.as_ref()?.percentile_us(percent);
    let share = |hits: u64, misses: u64| {
        (hits > 0 || misses > 0).then(|| 100.0 * hits as f64 / (hits as f64 + misses as f64))
    };
    Sample {
        latency_p50_us: percentile(&all.latencies, 50.0),
        latency_p99_us: percentile(&all.latencies, 99.0),
        latency_p999_us: percentile(&all.latencies, 99.9),
        sync_p50_us: percentile(&all.syncs, 50.0),
        sync_p99_us: percentile(&all.syncs, 99.0),
        key_hit_percent: share(all.key_hits, all.key_misses),
        block_hit_percent: share(all.block_hits, all.block_misses),
        across_groups_percent: share(all.across_groups, all.commands.saturating_sub(all.across_groups)),
        piped_across_groups_percent: share(
            all.piped_across_groups,
            all.commands.saturating_sub(all.piped_across_groups),
        ),
        cluster_listener_percent: share(
            all.cluster_listener,
            all.commands.saturating_sub(all.cluster_listener),
        ),
        piped_percent: share(all.piped, all.commands.saturating_sub(all.piped)),
        line_wait_us: all.line_us.checked_div(all.line_runs),
        cpu_percent: processes.values().map(|(percent, _)| percent).sum(),
        memory_bytes: processes.values().map(|(_, bytes)| bytes).sum(),
        ..sample
    }
}

/// The samples of one span, the oldest first, and the figures for the next one.
#[derive(Default)]
struct Series {
    samples: VecDeque<Sample>,
    breakdowns: VecDeque<Breakdown>,
    open: BTreeMap<Node, Figures>,
    /// The time at which the next sample ends.
    due: Option<Instant>,
}

#[derive(Default)]
pub struct Histories([Series; SPANS.len()]);

impl Histories {
    pub(super) fn record(&mut self, node: &Node, figures: &Figures) {
        for series in &mut self.0 {
            let sum = series.open.entry(node.clone()).or_default();
            *sum = figures.plus(sum);
        }
    }

    pub fn close_due(&mut self, state: &ClusterState, sizes: Sizes, now_ms: u64) {
        let now = Instant::now();
        for (series, (span_s, step_s)) in self.0.iter_mut().zip(SPANS) {
            let step = Duration::from_secs(step_s.into());
            let due = *series.due.get_or_insert(now + step);
            if now < due {
                continue;
            }
            series.due = Some((due + step).max(now + step / 2));
            if !series.open.is_empty() {
                // After the clock was set back, the later samples would be out of order.
                series.samples.retain(|sample| sample.time_ms < now_ms);
                series.breakdowns.retain(|parts| parts.time_ms < now_ms);
                series.breakdowns.push_back(breakdown::of(&series.open, state, now_ms));
                series.samples.push_back(sample_of(
                    std::mem::take(&mut series.open).into_values(),
                    sizes,
                    now_ms,
                ));
                series.trim(span_s / step_s);
            }
        }
    }

    /// Puts the older samples of another node before this node's own.
    pub fn inherit(&mut self, others: Vec<History>) {
        for (series, span) in self.0.iter_mut().zip(SPANS) {
            let first_ms = series.samples.front().map_or(u64::MAX, |sample| sample.time_ms);
            let same = others.iter().filter(|other| (other.span_s, other.step_s) == span);
            for older in same
                .clone()
                .flat_map(|other| other.breakdowns.iter().rev())
                .filter(|it| it.time_ms < first_ms)
            {
                series.breakdowns.push_front(older.clone());
            }
            for &older in same.flat_map(|other| other.samples.iter().rev()).filter(|it| it.time_ms < first_ms)
            {
                series.samples.push_front(older);
            }
            series.trim(span.0 / span.1);
        }
    }

    pub fn all(&self) -> Vec<History> {
        let history = |(series, (span_s, step_s)): (&Series, _)| History {
            span_s,
            step_s,
            samples: series.samples.clone().into(),
            breakdowns: series.breakdowns.clone().into(),
        };
        self.0.iter().zip(SPANS).map(history).collect()
    }
}

impl Series {
    fn trim(&mut self, samples_max: u32) {
        self.breakdowns.drain(..self.breakdowns.len().saturating_sub(samples_max as usize));
        self.samples.drain(..self.samples.len().saturating_sub(samples_max as usize));
    }
}

#[cfg(test)]
mod tests {
    use topology::StoreId;

    use super::*;

    #[test]
    fn the_roles_of_one_process_count_its_memory_once() {
        let role = |process, commands| Figures {
            elapsed_ms: 2000,
            commands,
            process,
            cpu_ms: 1000,
            memory_bytes: 7,
            ..Figures::default()
        };
        let sample = sample_of([role(1, 100), role(1, 0), role(2, 300)], Sizes::default(), 0);
        assert_eq!((sample.commands_per_s, sample.cpu_percent, sample.memory_bytes), (200.0, 100.0, 14));
    }

    #[tokio::test(start_paused = true)]
    async fn a_history_of_days_has_a_fixed_size_and_survives_a_restart() {
        let (mut histories, figures) =
            (Histories::default(), Figures { elapsed_ms: 5000, commands: 50, ..Figures::default() });
        let run = async |histories: &mut Histories, seconds: std::ops::Range<u64>| {
            for second in seconds.step_by(5) {
                histories.record(&Node::Store(StoreId(1)), &figures);
                histories.close_due(&ClusterState::default(), Sizes::default(), second * 1000);
                tokio::time::advance(Duration::from_secs(5)).await;
            }
        };
        run(&mut histories, 0..100_000).await;
        let mut restarted = Histories::default();
        run(&mut restarted, 100_000..100_060).await;
        restarted.inherit(histories.all());
        for history in restarted.all() {
            assert_eq!(history.samples.len() as u32, history.span_s / history.step_s);
            assert!(history.samples.is_sorted_by_key(|sample| sample.time_ms));
            assert!(history.samples.iter().all(|sample| sample.commands_per_s == 10.0));
        }
    }
}
