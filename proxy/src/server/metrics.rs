//! The proxy's Prometheus metrics, which are read from its counters at each scrape.

use std::{
    fmt,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use commands::table;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use proto::v1::{UserFigures, wait::Cause};

use crate::{
    routing::digest,
    stats::{Counters, Total},
    worker::Shared,
};

/// The Prometheus collector that exports the proxy's counters.
pub struct ProxyMetrics(Arc<Shared>);

impl ProxyMetrics {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }
}

impl fmt::Debug for ProxyMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProxyMetrics")
    }
}

type Counter = (&'static str, &'static str, fn(&Counters) -> &AtomicU64);

const COUNTERS: [Counter; 9] = [
    ("miraft_proxy_commands", "Commands received", |c| &c.commands),
    ("miraft_proxy_commands_across_groups", "Commands that needed keys from several groups", |c| {
        &c.across_groups
    }),
    ("miraft_proxy_commands_piped_across_groups", "Commands in pipelines over several groups", |c| {
        &c.piped_across_groups
    }),
    ("miraft_proxy_commands_put_off", "Attempts of commands that found a key not at hand", |c| &c.deferred),
    ("miraft_proxy_connections", "Clients that connected", |c| &c.connections),
    ("miraft_proxy_rejected_connections", "Clients turned away", |c| &c.rejected_connections),
    ("miraft_proxy_protocol_errors", "Clients closed because they do not speak RESP", |c| &c.protocol_errors),
    ("miraft_proxy_input_bytes", "Bytes received from clients", |c| &c.input_bytes),
    ("miraft_proxy_output_bytes", "Bytes sent to clients", |c| &c.output_bytes),
];

type OfCommand = (&'static str, &'static str, fn(&Total) -> f64);

/// The metrics that are labelled by command name.
const OF_COMMANDS: [OfCommand; 4] = [
    ("miraft_proxy_command_calls", "Commands executed", |total| total.calls as f64),
    ("miraft_proxy_command_seconds", "Time from reading commands to their replies", |total| {
        total.usec as f64 / 1e6
    }),
    ("miraft_proxy_command_failed", "Commands executed that answered an error", |total| total.failed as f64),
    ("miraft_proxy_command_rejected", "Commands refused before they were executed", |total| {
        total.rejected as f64
    }),
];

type OfUser = (&'static str, &'static str, fn(&UserFigures) -> f64);

/// The counters that are labelled by user.
const OF_USERS: [OfUser; 4] = [
    ("miraft_proxy_user_commands", "Commands received from a user", |user| user.commands as f64),
    ("miraft_proxy_user_leader_seconds", "Time that leaders have spent on a user's commands", |user| {
        user.leader_us as f64 / 1e6
    }),
    ("miraft_proxy_user_input_bytes", "Bytes received from a user", |user| user.input_bytes as f64),
    ("miraft_proxy_user_output_bytes", "Bytes sent to a user", |user| user.output_bytes as f64),
];

/// Returns the label of a user: its name if that is a short word, and otherwise a digest. Metrics need no login, and a name such
/// as a mail address is a person's.
fn user_label(name: &[u8]) -> String {
    const WORD_BYTES_MAX: usize = 64;
    let is_word = name.len() <= WORD_BYTES_MAX
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.: ".contains(byte));
    if is_word { name.escape_ascii().to_string() } else { format!("#{:016x}", digest([name])) }
}

/// The exponents of the latency buckets: their limits double from 2^6 µs to 2^24 µs (17 s).
const BUCKET_EXPONENTS: RangeInclusive<u32> = 6..=24;

impl ProxyMetrics {
    fn encode_commands(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let totals = table::all().map(|spec| (spec.full_name, self.0.stats.command_total(spec)));
        let seen: Vec<_> = totals.filter(|(_, total)| total.calls + total.rejected > 0).collect();
        for (name, help, read) in OF_COMMANDS {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (command, total) in &seen {
                ConstCounter::new(read(total)).encode(metric.encode_family(&[("command", *command)])?)?;
            }
        }
        let help = "Errors that clients were told, by their code";
        let mut metric = encoder.encode_descriptor("miraft_proxy_errors", help, None, MetricType::Counter)?;
        for (code, count) in self.0.stats.errors().by_own_code() {
            ConstCounter::new(count).encode(metric.encode_family(&[("code", code)])?)?;
        }
        Ok(())
    }

    fn encode_users(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let users = self.0.clients.by_user().into_iter();
        let users =
            UserFigures::busiest(users.map(|(name, figures)| ([("user", user_label(&name))], figures)));
        for (name, help, read) in OF_USERS {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (labels, figures) in &users {
                ConstCounter::new(read(figures)).encode(metric.encode_family(labels)?)?;
            }
        }
        let help = "Clients of a user that are connected now";
        let mut metric =
            encoder.encode_descriptor("miraft_proxy_user_clients", help, None, MetricType::Gauge)?;
        for (labels, figures) in &users {
            ConstGauge::new(figures.clients.cast_signed()).encode(metric.encode_family(labels)?)?;
        }
        Ok(())
    }

    fn encode_waits(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let name = "miraft_proxy_slow_seconds";
        let help = "Time of the commands in the slow log, by what they waited for";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (cause, waited_us) in
            (0..).map_while(|number| Cause::try_from(number).ok()).zip(&self.0.stats.slowest.waited_us)
        {
            let labels = [("cause", cause.as_str_name().to_ascii_lowercase())];
            ConstCounter::new(waited_us.load(Relaxed) as f64 / 1e6).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn encode_latencies(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let name = "miraft_proxy_command_duration_seconds";
        let help = "Time from reading a command to its reply";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for spec in table::all() {
            let Some(durations) = self.0.stats.durations(spec) else { continue };
            let limits = BUCKET_EXPONENTS.map(|exponent| f64::from(1u32 << exponent) / 1e6);
            let mut buckets: Vec<(f64, u64)> =
                limits.chain([f64::INFINITY]).map(|limit| (limit, 0)).collect();
            let mut counted = 0;
            for (usec, cumulative) in durations.doubling() {
                let at = buckets.partition_point(|&(limit, _)| limit < usec as f64 / 1e6);
                buckets[at].1 += cumulative - counted;
                counted = cumulative;
            }
            let sum = self.0.stats.command_total(spec).usec as f64 / 1e6;
            let labels = [("command", spec.full_name)];
            metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, counted, &buckets, None)?;
        }
        Ok(())
    }
}

impl Collector for ProxyMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        self.encode_commands(&mut encoder)?;
        self.encode_latencies(&mut encoder)?;
        self.encode_waits(&mut encoder)?;
        self.encode_users(&mut encoder)?;
        for (name, help, counter) in COUNTERS {
            let metric = ConstCounter::new(self.0.stats.total(counter));
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        let counters = &self.0.pubsub.counters;
        for (name, help, count) in [
            (
                "miraft_proxy_pubsub_messages",
                "Messages received for clients that subscribe",
                &counters.messages,
            ),
            (
                "miraft_proxy_pubsub_cut_off",
                "Subscribers closed because they did not read",
                &counters.cut_off,
            ),
        ] {
            let metric = ConstCounter::new(count.load(Relaxed));
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        let clients = ConstGauge::new(self.0.clients.len() as i64);
        let help = "Clients connected now";
        clients.encode(encoder.encode_descriptor(
            "miraft_proxy_clients",
            help,
            None,
            clients.metric_type(),
        )?)
    }
}
