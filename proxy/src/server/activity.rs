//! Reports the proxy's figures, most used keys and slowest commands to the meta nodes, for the console.

use std::sync::Arc;

use commands::{flags::flag, table};
use daemon::meta_client::{MetaClient, Reporter};
use proto::v1::{ActivityReport, Figures, Latencies, activity_report::Node};
use topology::ProxyId;

use crate::worker::Shared;

/// Sends reports until it is dropped.
pub async fn report(shared: Arc<Shared>, meta: MetaClient, id: ProxyId) {
    let (stats, mut reporter) = (&shared.stats, Reporter::new(meta));
    loop {
        let elapsed = reporter.due().await;
        let report = ActivityReport {
            node: Some(Node::ProxyId(id.to_string())),
            hot_keys: stats.key_rates.take(elapsed),
            slow: stats.slowest.take(),
            ..ActivityReport::default()
        };
        reporter.send(report, totals(&shared)).await;
    }
}

fn totals(shared: &Shared) -> Figures {
    let mut latencies = Latencies::default();
    // A blocking command takes as long as its client wants.
    for durations in table::all()
        .filter(|spec| !spec.flags.has(flag::BLOCKING))
        .filter_map(|spec| shared.stats.durations(spec))
    {
        durations.buckets().for_each(|(duration_us, count)| latencies.record(duration_us, count));
    }
    Figures {
        commands: shared.stats.total(|counters| &counters.commands),
        errors: shared.stats.errors().total,
        latencies: Some(latencies),
        clients: shared.clients.len() as u64,
        ..Figures::default()
    }
}
