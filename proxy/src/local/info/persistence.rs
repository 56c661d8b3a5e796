//! INFO's persistence section. Every acknowledged write is durable and there is no RDB or AOF file, so most
//! fields are constant.

use super::{Fields, fields, setting, zeros};
use crate::worker::Shared;

/// INFO fields about loading, RDB dumps and child processes, which are always 0.
const IDLE: [&str; 16] = [
    "loading",
    "async_loading",
    "current_cow_peak",
    "current_cow_size",
    "current_cow_size_age",
    "current_save_keys_processed",
    "current_save_keys_total",
    "rdb_changes_since_last_save",
    "rdb_bgsave_in_progress",
    "rdb_saves",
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

pub fn persistence(shared: &Shared) -> Fields {
    // Applications that set `appendonly` expect `aof_enabled` to reflect it.
    let has_aof = setting(shared, "appendonly") == "yes";
    let mut shown = zeros(&IDLE);
    shown.extend(fields([
        ("current_fork_perc", "0.00".to_owned()),
        // The last save is always now, as in LASTSAVE.
        ("rdb_last_save_time", (shared.env.clock.now_ms() / 1000).to_string()),
        ("rdb_last_bgsave_status", "ok".to_owned()),
        ("rdb_last_bgsave_time_sec", "-1".to_owned()),
        ("rdb_current_bgsave_time_sec", "-1".to_owned()),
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
