//! The metrics of every process: its readiness, its resources and the expiry of its certificates.

use std::fmt::Error;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::{Registry, Unit},
};

use super::parts::{Degree, Shown};
use crate::{
    tls::Expiry,
    usage::{cpu_seconds, open_fds, resident_bytes},
};

/// Returns the metrics of a process that started at `started_ms`, in Unix milliseconds.
pub(super) fn registry(shown: Shown, started_ms: u64) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Process { shown, started_s: (started_ms / 1000).cast_signed() }));
    registry
}

#[derive(Debug)]
struct Process {
    shown: Shown,
    started_s: i64,
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let help = "Always 1; the label is the version of the program";
        let mut build = encoder.encode_descriptor("miraft_build_info", help, None, MetricType::Gauge)?;
        ConstGauge::new(1i64).encode(build.encode_family(&[("version", env!("CARGO_PKG_VERSION"))])?)?;
        let ready = Some(self.shown.obstacle(None, Degree::Fully).is_none().into());
        gauge(&mut encoder, "miraft_ready", "1 while /readyz returns 200", None, ready)?;
        let help = "1 while /readyz/ROLE returns 200";
        let mut roles = encoder.encode_descriptor("miraft_role_ready", help, None, MetricType::Gauge)?;
        for &role in &self.shown.roles {
            let ready = i64::from(self.shown.obstacle(Some(role), Degree::Fully).is_none());
            ConstGauge::new(ready).encode(roles.encode_family(&[("role", role.name())])?)?;
        }
        expiries(&mut encoder, &self.shown.expiries())?;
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
