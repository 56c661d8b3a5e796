//! INFO's persistence section. Every acknowledged write is durable and there is no RDB or AOF file, so most
//! fields are constant. Those about saves describe the copies in the cluster's archive.

use topology::Backups;

use super::{Fields, fields, setting, zeros};
use crate::{local::save::last_save_s, worker::Worker};

/// INFO fields about loading, RDB dumps and child processes, which are always 0.
const IDLE: [&str; 14] = [
    "loading",
    "async_loading",
    "current_cow_peak",
    "current_cow_size",
    "current_cow_size_age",
    "current_save_keys_processed",
    "current_save_keys_total",
    "rdb_changes_since_last_save",
    "rdb_last_cow_size",
    "rdb_last_load_keys_expired",
    "rdb_last_load_keys_loaded",
    "aof_last_cow_size",
    "module_fork_in_progress",
    "module_fork_last_cow_size",
];

/// INFO fields about AOF rewrites, which are always 0.
const IDLE_AOF: [&str; 4] =
    ["aof_rewrite_in_progress", "aof_rewrite_scheduled", "aof_rewrites", "aof_rewrites_consecutive_failures"];

/// INFO fields about the AOF file, which are always 0 and shown only if `appendonly` is `yes`.
const AOF: [&str; 6] = [
    "aof_current_size",
    "aof_base_size",
    "aof_pending_rewrite",
    "aof_buffer_length",
    "aof_pending_bio_fsync",
    "aof_delayed_fsync",
];

pub fn persistence(worker: &Worker) -> Fields {
    let shared = &worker.shared;
    // Applications that set `appendonly` expect `aof_enabled` to reflect it.
    let has_aof = setting(shared, "appendonly") == "yes";
    let mut shown = zeros(&IDLE);
    shown.extend(saves(worker));
    shown.extend(fields([
        ("current_fork_perc", "0.00".to_owned()),
        ("aof_enabled", u8::from(has_aof).to_string()),
        ("aof_last_rewrite_time_sec", "-1".to_owned()),
        ("aof_current_rewrite_time_sec", "-1".to_owned()),
        ("aof_last_bgrewrite_status", "ok".to_owned()),
        ("aof_last_write_status", "ok".to_owned()),
    ]));
    shown.extend(zeros(&IDLE_AOF));
    shown.extend(zeros(if has_aof { &AOF } else { &[] }));
    shown
}

fn saves(worker: &Worker) -> Fields {
    let backups = worker.cluster.backups();
    let now_ms = worker.shared.env.clock.now_ms();
    let last_save_s = last_save_s(worker, backups.as_ref());
    let kind = match &backups {
        None => "none",
        Some(Backups { policy: None, .. }) => "on_request",
        Some(_) => "scheduled",
    };
    let Backups { requested, last, completed, .. } = backups.unwrap_or_default();
    let has_failed = last.as_ref().is_some_and(|end| end.outcome.is_err());
    let seconds = |ms: Option<u64>| ms.map_or_else(|| "-1".to_owned(), |ms| (ms / 1000).to_string());
    fields([
        ("miraft_backups", kind.to_owned()),
        ("rdb_bgsave_in_progress", u8::from(requested.is_some()).to_string()),
        ("rdb_saves", completed.to_string()),
        ("rdb_last_save_time", last_save_s.to_string()),
        ("rdb_last_bgsave_status", if has_failed { "err" } else { "ok" }.to_owned()),
        ("rdb_last_bgsave_time_sec", seconds(last.map(|end| end.ended_ms.saturating_sub(end.began_ms)))),
        (
            "rdb_current_bgsave_time_sec",
            seconds(requested.map(|request| now_ms.saturating_sub(request.time_ms))),
        ),
    ])
}
