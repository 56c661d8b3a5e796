//! Reports the proxy's figures, clients, most used keys and slowest commands to the meta nodes, for the console.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use commands::{flags::flag, table};
use daemon::{
    memory::Buffers,
    meta_client::{MetaClient, Reporter},
    tls::Role,
};
use proto::v1::{ActivityReport, ClientSet, Figures, Latencies, activity_report::Node};
use topology::ProxyId;

use crate::{clients::ListenerKind, worker::Shared};

/// The most sets of clients in a report, and the bytes that are kept of their names.
const CLIENT_SETS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 128;

/// Sends reports until it is dropped.
pub async fn report(shared: Arc<Shared>, meta: MetaClient, id: ProxyId) {
    let stats = &shared.stats;
    let mut reporter = Reporter::new(meta);
    let mut is_watched = false;
    loop {
        let elapsed = reporter.due().await;
        let report = ActivityReport {
            node: Some(Node::ProxyId(id.to_string())),
            hot_keys: stats.key_rates.take(elapsed),
            slow: stats.slowest.take(),
            clients: if is_watched { clients(&shared, &id) } else { Vec::new() },
            ..ActivityReport::default()
        };
        is_watched = reporter.send(report, totals(&shared)).await;
    }
}

pub(super) fn printable(name: &[u8]) -> String {
    name[..name.len().min(NAME_BYTES_MAX)].escape_ascii().to_string()
}

/// Returns the largest sets of similar connections.
fn clients(shared: &Shared, id: &ProxyId) -> Vec<ClientSet> {
    let mut sets = BTreeMap::new();
    let now_ms = shared.now_ms();
    for client in shared.clients.all() {
        let names = client.names.lock().clone();
        let last = (client.silent_ms(now_ms) / 1000, *client.last_command.lock());
        let key = (
            client.peer.ip().to_canonical(),
            [client.login.account().name.clone(), names.name, names.lib_name, names.lib_ver],
        );
        let (count, newest) = sets.entry(key).or_insert((0, last));
        (*count, *newest) = (*count + 1, last.min(*newest));
    }
    let mut sets = Vec::from_iter(sets);
    sets.sort_by_key(|(_, (count, last))| (Reverse(*count), *last));
    sets.into_iter()
        .take(CLIENT_SETS_MAX)
        .map(|((host, names), (connections, (idle_s, command)))| {
            let [user, name, library, version] = names.map(|name| printable(&name));
            let library = format!("{library} {version}").trim().to_owned();
            ClientSet {
                proxy_id: id.to_string(),
                host: host.to_string(),
                user,
                name,
                library,
                connections,
                idle_s,
                command: command.to_owned(),
            }
        })
        .collect()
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
    let calls = table::all()
        .map(|spec| (spec, shared.stats.command_total(spec)))
        .filter(|(_, total)| total.calls > total.failed);
    let errors = shared.stats.errors();
    let commands = shared.stats.total(|counters| &counters.commands);
    let pause = &shared.clients.pause;
    let now_ms = shared.now_ms();
    let clients = shared.clients.all();
    let count_at =
        |listener| Some(clients.iter().filter(|client| client.listener == listener).count() as u64);
    Figures {
        cluster_clients: count_at(ListenerKind::Cluster),
        plain_clients: count_at(ListenerKind::Plain),
        paused_ms: pause.holds(|| true, || now_ms).map_or(0, |until_ms| until_ms - now_ms),
        pauses_only_writes: !pause.holds_all(),
        by_command: calls
            .map(|(spec, total)| (spec.full_name.to_owned(), total.calls - total.failed))
            .collect(),
        by_error: errors.by_own_code(),
        by_user: shared
            .clients
            .by_user()
            .into_iter()
            .map(|(name, figures)| (printable(&name), figures))
            .collect(),
        long_scripts: shared.busy_scripts.of_own_clients(now_ms),
        commands,
        cluster_listener: shared.stats.total(|counters| &counters.cluster_listener_commands),
        piped: commands.saturating_sub(shared.stats.total(|counters| &counters.pipelines)),
        across_groups: shared.stats.total(|counters| &counters.across_groups),
        piped_across_groups: shared.stats.total(|counters| &counters.piped_across_groups),
        errors: errors.total,
        latencies: Some(latencies),
        clients: clients.len() as u64,
        thread_percent: shared.threads.highest_percent().into(),
        buffers: Buffers(shared.env.quota.clone(), Role::Proxy).uses(),
        ..Figures::default()
    }
}
