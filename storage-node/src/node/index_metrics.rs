//! The metrics of search indexes. Only a group's leader has them, so that their sum over all nodes is that of the cluster.

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

use crate::{group::IndexFigures, replicas::Replicas};

pub(super) struct Indexes(pub Replicas);

impl std::fmt::Debug for Indexes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Indexes")
    }
}

type Reading = (&'static str, &'static str, MetricType, fn(&IndexFigures) -> u64);

const READINGS: [Reading; 6] = [
    ("miraft_storage_index_documents", "Keys in the index", MetricType::Gauge, |it| it.totals.documents),
    ("miraft_storage_index_bytes", "Size of the index's records", MetricType::Gauge, |it| it.totals.bytes()),
    ("miraft_storage_index_failures", "Covered keys that cannot be indexed", MetricType::Gauge, |it| {
        it.totals.failures
    }),
    ("miraft_storage_index_stale_slots", "Slots that have yet to be indexed", MetricType::Gauge, |it| {
        it.stale_slots as u64
    }),
    ("miraft_storage_index_long_queries", "Queries that ran on another thread", MetricType::Counter, |it| {
        it.long_queries.0
    }),
    (
        "miraft_storage_index_long_query_microseconds",
        "Time of the queries on reader threads",
        MetricType::Counter,
        |it| it.long_queries.1,
    ),
];

/// Returns the label of an index: the first digits of its name's SHA-1. Metrics need no login, and a name may be a customer's.
fn label(name: &[u8]) -> String {
    scripting::sha1_hex(name)[..12].to_owned()
}

impl Collector for Indexes {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let leaders = self.0.all().into_iter().filter(|replica| replica.is_serving());
        let groups =
            Vec::from_iter(leaders.map(|replica| (replica.shared().group, replica.shared().indexes())));
        for (name, help, kind, read) in READINGS {
            let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
            for (group, index) in groups.iter().flat_map(|(group, all)| all.iter().map(move |it| (group, it)))
            {
                let labels = [("group", group.to_string()), ("index", label(&index.name))];
                let sample = metric.encode_family(&labels)?;
                match kind {
                    MetricType::Counter => ConstCounter::new(read(index)).encode(sample)?,
                    _ => ConstGauge::new(read(index)).encode(sample)?,
                }
            }
        }
        Ok(())
    }
}
