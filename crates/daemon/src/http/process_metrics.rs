//! Process metrics (CPU time, resident memory, open files), read from `/proc/self` at each scrape, and the
//! expiry of certificates.

use std::fmt::Error;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::{Registry, Unit},
};

use super::Condition;
use crate::tls::Expiry;

/// Adds the metrics of a process that started at `started_ms`, in Unix milliseconds.
pub(super) fn register(registry: &mut Registry, condition: Condition, started_ms: u64) {
    registry
        .register_collector(Box::new(Process { condition, started_s: (started_ms / 1000).cast_signed() }));
}

#[derive(Debug)]
struct Process {
    condition: Condition,
    started_s: i64,
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let help = "Always 1; the label is the version of the program";
        let mut build = encoder.encode_descriptor("miraft_build_info", help, None, MetricType::Gauge)?;
        ConstGauge::new(1i64).encode(build.encode_family(&[("version", env!("CARGO_PKG_VERSION"))])?)?;
        let ready = Some(self.condition.obstacle().is_none().into());
        gauge(&mut encoder, "miraft_ready", "1 while /readyz returns 200", None, ready)?;
        expiries(&mut encoder, &self.condition.env.security.expiries())?;
        let started = Some(self.started_s);
        gauge(&mut encoder, "process_start_time", "Unix time of the start", Some(&Unit::Seconds), started)?;
        if let Some(seconds) = cpu_seconds() {
            let metric = ConstCounter::new(seconds);
            let help = "User and system time spent";
            let inner =
                encoder.encode_descriptor("process_cpu", help, Some(&Unit::Seconds), metric.metric_type())?;
            metric.encode(inner)?;
        }
        gauge(&mut encoder, "process_resident_memory", "Resident set", Some(&Unit::Bytes), resident_bytes())?;
        gauge(&mut encoder, "process_open_fds", "Open file descriptors", None, open_fds())
    }
}

fn expiries(encoder: &mut DescriptorEncoder<'_>, expiries: &[Expiry]) -> Result<(), Error> {
    if expiries.is_empty() {
        return Ok(());
    }
    let help = "Unix time at which a certificate, or the first authority in a file, expires";
    let name = "miraft_certificate_expiry_timestamp";
    let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
    for expiry in expiries {
        let file = expiry.file.display().to_string();
        let kind = if expiry.is_authority { "authority" } else { "certificate" };
        let labels = [("file", file.as_str()), ("kind", kind)];
        ConstGauge::new(expiry.not_after_s.cast_signed()).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

fn gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    value: Option<i64>,
) -> Result<(), Error> {
    let Some(value) = value else { return Ok(()) };
    let metric = ConstGauge::new(value);
    metric.encode(encoder.encode_descriptor(name, help, unit, metric.metric_type())?)
}

/// Returns the process's user plus system CPU seconds, from fields 14 and 15 of `/proc/self/stat` (ticks of
/// 10 ms).
fn cpu_seconds() -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The second field, the process name in parentheses, may contain spaces, so count the fields after it.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some((user + system) as f64 / TICKS_PER_SECOND)
}

fn resident_bytes() -> Option<i64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: i64 = line.trim().trim_end_matches("kB").trim().parse().ok()?;
    Some(kib * 1024)
}

fn open_fds() -> Option<i64> {
    i64::try_from(std::fs::read_dir("/proc/self/fd").ok()?.count()).ok()
}
