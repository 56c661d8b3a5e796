//! INFO's sections about clients and their commands: clients and stats.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use super::{Fields, GroupStats, fields, numbers, zeros};
use crate::{
    clients::ClientInfo,
    pubsub::Kind,
    settings::Number,
    stats::{Counters, rates::Totals},
    users::Reason,
    worker::Shared,
};

/// INFO counters that are always 0, because they count Redis's own replication, eviction, forks,
/// defragmentation and I/O threads.
const IDLE: [&str; 26] = [
    "total_net_repl_input_bytes",
    "total_net_repl_output_bytes",
    "sync_full",
    "sync_partial_ok",
    "sync_partial_err",
    "expired_time_cap_reached_count",
    "expire_cycle_cpu_milliseconds",
    "evicted_clients",
    "total_eviction_exceeded_time",
    "current_eviction_exceeded_time",
    "latest_fork_usec",
    "total_forks",
    "migrate_cached_sockets",
    "slave_expires_tracked_keys",
    "active_defrag_hits",
    "active_defrag_misses",
    "active_defrag_key_hits",
    "active_defrag_key_misses",
    "total_active_defrag_time",
    "current_active_defrag_time",
    "unexpected_error_replies",
    "dump_payload_sanitizations",
    "io_threaded_reads_processed",
    "io_threaded_writes_processed",
    "reply_buffer_shrinks",
    "reply_buffer_expands",
];

/// The time after its last read or write for which a client counts as active, as in Redis.
const ACTIVE_MS: u64 = 512;

pub fn clients(shared: &Shared) -> Fields {
    let blocked_keys = shared.clients.blocked_keys.counts();
    let tracking = shared.tracking.sizes();
    let all = shared.clients.all();
    let longest = |buffer: fn(&ClientInfo) -> &AtomicUsize| {
        all.iter().map(|client| buffer(client).load(Relaxed)).max().unwrap_or(0).to_string()
    };
    let now_ms = shared.now_ms();
    let pause = &shared.clients.pause;
    let count =
        |of: &dyn Fn(&ClientInfo) -> usize| all.iter().map(|client| of(client)).sum::<usize>().to_string();
    let paused_ms = pause.holds(|| true, || now_ms).map(|until_ms| until_ms - now_ms);
    let paused = paused_ms.map_or("none", |_| if pause.holds_all() { "all" } else { "write" });
    fields([
        ("connected_clients", shared.clients.len().to_string()),
        // Proxies have no cluster bus.
        ("cluster_connections", "0".to_owned()),
        ("maxclients", shared.settings.number(Number::MaxClients).to_string()),
        ("client_recent_max_input_buffer", longest(|client| &client.buffers.query_bytes)),
        ("client_recent_max_output_buffer", longest(|client| &client.buffers.output_bytes)),
        ("blocked_clients", shared.clients.blocked().to_string()),
        ("tracking_clients", tracking.clients.to_string()),
        // The proxy has no equivalent of Redis's table of blocked clients' timeouts.
        ("clients_in_timeout_table", "0".to_owned()),
        ("total_blocking_keys", blocked_keys.keys.to_string()),
        ("total_blocking_keys_on_nokey", blocked_keys.keys_on_nokey.to_string()),
        ("pubsub_clients", shared.pubsub.clients().to_string()),
        ("watching_clients", count(&|client| client.buffers.watched.load(Relaxed).min(1))),
        ("total_watched_keys", count(&|client| client.buffers.watched.load(Relaxed))),
        ("active_clients", count(&|client| (now_ms < client.active_ms.load(Relaxed) + ACTIVE_MS).into())),
        ("paused_reason", paused_ms.map_or("none", |_| "client_pause").to_owned()),
        ("paused_actions", paused.to_owned()),
        ("paused_timeout_milliseconds", paused_ms.unwrap_or(0).to_string()),
    ])
}

pub fn stats(shared: &Shared, group_stats: Option<&GroupStats>) -> Fields {
    let total = |counter: fn(&Counters) -> &AtomicU64| shared.stats.total(counter).to_string();
    let denied = |reason| shared.users.denied.get(reason).to_string();
    let rate = |of: fn(&Totals) -> u64| shared.stats.rates.lock().per_second(of);
    let milliseconds = |micros: u64| format!("{:.2}", micros as f64 / 1000.0);
    let kilobytes = |bytes: f64| format!("{:.2}", bytes / 1024.0);
    let commands = shared.stats.total(|c| &c.commands);
    let pipelines = shared.stats.total(|c| &c.pipelines);
    let tracking = shared.tracking.sizes();
    let mut shown = fields([
        ("total_connections_received", total(|c| &c.connections)),
        ("total_commands_processed", commands.to_string()),
        ("instantaneous_ops_per_sec", format!("{:.0}", rate(|totals| totals.commands))),
        ("total_net_input_bytes", total(|c| &c.input_bytes)),
        ("total_net_output_bytes", total(|c| &c.output_bytes)),
        ("instantaneous_input_kbps", kilobytes(rate(|totals| totals.input_bytes))),
        ("instantaneous_output_kbps", kilobytes(rate(|totals| totals.output_bytes))),
        ("instantaneous_input_repl_kbps", kilobytes(0.0)),
        ("instantaneous_output_repl_kbps", kilobytes(0.0)),
        ("rejected_connections", total(|c| &c.rejected_connections)),
        // Redis's estimate of the share of expired keys not yet deleted; it is not measured here.
        ("expired_stale_perc", "0.00".to_owned()),
        ("pubsub_channels", shared.pubsub.topics(Kind::Channel).to_string()),
        ("pubsub_patterns", shared.pubsub.topics(Kind::Pattern).to_string()),
        ("pubsubshard_channels", shared.pubsub.topics(Kind::Shard).to_string()),
        (
            "client_output_buffer_limit_disconnections",
            (shared.pubsub.counters.cut_off.load(Relaxed) + shared.stats.total(|c| &c.closed_for_output))
                .to_string(),
        ),
        ("client_query_buffer_limit_disconnections", total(|c| &c.closed_for_input)),
        // Each client has a task of its own, so a cycle processes one client.
        ("eventloop_cycles_with_clients_processing", pipelines.to_string()),
        ("total_client_processing_events", pipelines.to_string()),
        ("avg_pipeline_length_sum", commands.to_string()),
        ("avg_pipeline_length_cnt", pipelines.to_string()),
        ("avg_pipeline_length", format!("{:.2}", commands as f64 / pipelines.max(1) as f64)),
        ("slowlog_commands_count", total(|c| &c.slow_commands)),
        ("slowlog_commands_time_ms_max", milliseconds(shared.stats.slowest_us.load(Relaxed))),
        ("slowlog_commands_time_ms_sum", milliseconds(shared.stats.total(|c| &c.slow_us))),
        ("tracking_total_keys", tracking.keys.to_string()),
        ("tracking_total_items", tracking.items.to_string()),
        ("tracking_total_prefixes", tracking.prefixes.to_string()),
        ("total_error_replies", shared.stats.errors().total.to_string()),
        ("total_protocol_errors", total(|c| &c.protocol_errors)),
        ("acl_access_denied_auth", denied(Reason::Auth)),
        ("acl_access_denied_cmd", denied(Reason::Command)),
        ("acl_access_denied_key", denied(Reason::Key)),
        ("acl_access_denied_channel", denied(Reason::Channel)),
        ("acl_access_denied_db", denied(Reason::Database)),
        ("acl_access_denied_tls_cert", denied(Reason::TlsCert)),
    ]);
    shown.extend(zeros(&IDLE));
    if let Some(stats) = group_stats {
        shown.extend(fields([
            ("expired_keys", stats.expired_keys.to_string()),
            // Every expired key is deleted by the leader's search, never by an access.
            ("expired_keys_active", stats.expired_keys.to_string()),
            ("expired_subkeys", stats.expired_fields.to_string()),
            ("expired_subkeys_active", stats.expired_fields.to_string()),
            ("expired_fields", stats.expired_fields.to_string()),
            ("evicted_keys", stats.evicted_keys.to_string()),
            ("keyspace_hits", stats.hits.to_string()),
            ("keyspace_misses", stats.misses.to_string()),
            ("miraft_waiting_batches", numbers(&stats.waits)),
        ]));
    }
    shown
}
