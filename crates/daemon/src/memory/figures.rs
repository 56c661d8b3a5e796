//! The memory by purpose as operators see it: in the metrics of a role, and in its reports to meta.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use proto::v1::BufferUse;

use super::{Purpose, Quota};
use crate::tls::Role;

/// The queues and tables of one role.
#[derive(Debug)]
pub struct Buffers(pub Quota, pub Role);

impl Buffers {
    /// Returns the use and the share of each purpose.
    pub fn uses(&self) -> Vec<BufferUse> {
        let Self(quota, role) = self;
        let of = |purpose: Purpose| BufferUse {
            purpose: purpose.name().to_owned(),
            bytes: quota.bytes(purpose) as u64,
            share_bytes: quota.bytes_max(purpose) as u64,
        };
        Purpose::of_role(*role).map(of).collect()
    }

    fn encode_gauge(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        read: fn(&BufferUse) -> u64,
    ) -> fmt::Result {
        let name = format!("miraft_{}_{name}", self.1.name());
        let mut metric = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
        for used in self.uses() {
            ConstGauge::new(read(&used))
                .encode(metric.encode_family(&[("purpose", used.purpose.as_str())])?)?;
        }
        Ok(())
    }
}

impl Collector for Buffers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_gauge(&mut encoder, "buffer_bytes", "Memory in queues and tables", |it| it.bytes)?;
        let help = "Share of the memory budget for queues and tables";
        self.encode_gauge(&mut encoder, "buffer_share_bytes", help, |it| it.share_bytes)
    }
}
