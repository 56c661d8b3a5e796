//! Divides the figures of one sample by machine, command and error code.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use proto::v1::{Breakdown, Figures, Latencies, NamedFigure};
use topology::{ClusterState, host_of};

use super::Node;

/// The most parts of one figure that are kept.
const PARTS_MAX: usize = 8;

pub(super) fn of(nodes: &BTreeMap<Node, Figures>, state: &ClusterState, time_ms: u64) -> Breakdown {
    let mut machines = Vec::new();
    let mut commands = Vec::new();
    let mut errors = Vec::new();
    let mut processes = BTreeMap::new();
    let mut latencies = Vec::new();
    let mut syncs = Vec::new();
    let mut free = Vec::new();
    for (node, figures) in nodes {
        let per_s = |count: u64| count as f64 * 1000.0 / figures.elapsed_ms.max(1) as f64;
        let host = match node {
            Node::Store(id) => state.stores.get(id).map(|node| host_of(&node.rpc_addr)),
            Node::Proxy(id) => state.proxies.get(id).map(|proxy| proxy.announce_host.as_str()),
        };
        let Some(host) = host else { continue };
        machines.extend(matches!(node, Node::Proxy(_)).then(|| (host, per_s(figures.commands))));
        commands.extend(figures.by_command.iter().map(|(name, count)| (name.as_str(), per_s(*count))));
        errors.extend(figures.by_error.iter().map(|(code, count)| (code.as_str(), per_s(*count))));
        let percentile =
            |of: &Option<Latencies>, percent| Some((host, of.as_ref()?.percentile_us(percent)? as f64));
        latencies.extend(percentile(&figures.latencies, 99.0));
        syncs.extend(percentile(&figures.syncs, 50.0));
        free.extend((figures.disk_free_bytes > 0).then_some((host, figures.disk_free_bytes as f64)));
        processes.entry(figures.process).or_insert((host, per_s(figures.cpu_ms) / 10.0));
    }
    let [machines, commands, errors, cpu_percent] =
        [machines, commands, errors, processes.into_values().collect()].map(largest);
    let [latency_p99_us, sync_p50_us] =
        [latencies, syncs].map(|values| worst(values, |one, other| other.total_cmp(one)));
    let disk_free_bytes = worst(free, f64::total_cmp);
    Breakdown {
        time_ms,
        machines,
        commands,
        errors,
        cpu_percent,
        latency_p99_us,
        sync_p50_us,
        disk_free_bytes,
    }
}

/// Returns the values that come first in this order, and only one for each name.
fn worst(mut values: Vec<(&str, f64)>, order: fn(&f64, &f64) -> Ordering) -> Vec<NamedFigure> {
    values.sort_by(|one, other| order(&one.1, &other.1));
    let mut named = BTreeSet::new();
    let first = values.into_iter().filter(|(name, _)| named.insert(*name)).take(PARTS_MAX);
    first.map(|(name, value)| NamedFigure { name: name.to_owned(), value }).collect()
}

/// Sums the values of each name, and returns the largest sums.
fn largest(values: Vec<(&str, f64)>) -> Vec<NamedFigure> {
    let mut sums = BTreeMap::<&str, f64>::new();
    values.into_iter().for_each(|(name, value)| *sums.entry(name).or_default() += value);
    let mut sums = Vec::from_iter(sums);
    sums.sort_by(|one, other| other.1.total_cmp(&one.1));
    sums.into_iter()
        .take(PARTS_MAX)
        .map(|(name, value)| NamedFigure { name: name.to_owned(), value })
        .collect()
}
