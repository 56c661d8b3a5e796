//! INFO's sections about the proxy process: server, memory and cpu.

use std::{
    env::{
        consts::{ARCH, OS},
        current_exe,
    },
    fs,
    sync::{LazyLock, atomic::Ordering::Relaxed},
};

use daemon::memory::Purpose;

use super::{GroupStats, InfoContext, fields, numbers, setting, zeros};
use crate::{
    stats::memory::{process_memory, read_proc_bytes},
    worker::Worker,
};

/// The maximum of Redis's 24-bit LRU clock, at which `lru_clock` wraps.
const LRU_CLOCK_MAX: u64 = (1 << 24) - 1;

/// INFO fields for the memory of scripts. They are always 0, because a proxy runs no scripts.
const SCRIPTS: [&str; 4] =
    ["used_memory_lua", "used_memory_vm_eval", "used_memory_vm_functions", "used_memory_functions"];
const BUFFERS: [&str; 4] = [
    "mem_not_counted_for_evict",
    "mem_replication_backlog",
    "mem_total_replication_buffers",
    "mem_clients_slaves",
];
const IDLE: [&str; 5] = [
    "mem_cluster_links",
    "mem_aof_buffer",
    "active_defrag_running",
    "lazyfree_pending_objects",
    "lazyfreed_objects",
];

/// Facts that are read once, because each costs several system calls.
static SYSTEM: LazyLock<String> = LazyLock::new(system);
static EXECUTABLE: LazyLock<String> =
    LazyLock::new(|| current_exe().map_or_else(|_| String::new(), |path| path.display().to_string()));
static SYSTEM_MEMORY: LazyLock<Option<u64>> = LazyLock::new(|| read_proc_bytes("/proc/meminfo", "MemTotal:"));

pub fn server(info: &InfoContext) -> super::Fields {
    let shared = &info.worker.shared;
    let seconds = shared.now_ms() / 1000;
    let now_ms = shared.env.clock.now_ms();
    let hz = setting(shared, "hz");
    let uses_tls = usize::from(info.client.uses_tls.load(Relaxed));
    let plain = shared.plain_addresses.get().and_then(|addresses| addresses[uses_tls]);
    fields([
        ("redis_version", shared.settings.version.clone()),
        // The build fields have the values of a Redis that was built from a tarball, without gcc.
        ("redis_git_sha1", "00000000".to_owned()),
        ("redis_git_dirty", "0".to_owned()),
        ("redis_build_id", format!("miraft-{}", env!("CARGO_PKG_VERSION"))),
        ("miraft_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("miraft_cluster_id", info.worker.cluster.routes().state.cluster_id.clone()),
        ("miraft_groups", info.worker.backend.groups().len().to_string()),
        ("miraft_plain_listener", plain.map(|address| address.to_string()).unwrap_or_default()),
        ("miraft_format", info.worker.cluster.routes().state.format.to_string()),
        ("valkey_version", ::commands::VALKEY_VERSION.to_owned()),
        ("redis_mode", info.client.listener.mode().to_owned()),
        ("os", SYSTEM.clone()),
        ("arch_bits", usize::BITS.to_string()),
        ("monotonic_clock", "POSIX clock_gettime".to_owned()),
        ("multiplexing_api", "epoll".to_owned()),
        ("atomicvar_api", "c11-builtin".to_owned()),
        ("gcc_version", "0.0.0".to_owned()),
        ("process_id", std::process::id().to_string()),
        ("process_supervised", "no".to_owned()),
        ("run_id", String::from_utf8_lossy(&shared.run_id).into_owned()),
        ("tcp_port", info.client.local.port().to_string()),
        ("server_time_usec", (now_ms * 1000).to_string()),
        ("uptime_in_seconds", seconds.to_string()),
        ("uptime_in_days", (seconds / 86_400).to_string()),
        ("hz", hz.clone()),
        ("configured_hz", hz),
        ("lru_clock", ((now_ms / 1000) & LRU_CLOCK_MAX).to_string()),
        ("executable", EXECUTABLE.clone()),
        ("config_file", String::new()),
        ("io_threads_active", u8::from(shared.threads.are_several_in_use()).to_string()),
        ("availability_zone", shared.settings.zone()),
    ])
}

/// Returns the operating system's name, release and architecture, like `uname -srm`.
fn system() -> String {
    let read = |name| fs::read_to_string(format!("/proc/sys/kernel/{name}"));
    match (read("ostype"), read("osrelease")) {
        (Ok(name), Ok(release)) => format!("{} {} {ARCH}", name.trim(), release.trim()),
        _ => format!("{OS} {ARCH}"),
    }
}

/// Returns the fields of INFO memory. `used_memory` is the stored data of the cluster, as the groups last reported
/// it; the fields about allocation describe this process.
pub fn memory(worker: &Worker, group_stats: Option<&GroupStats>) -> super::Fields {
    let shared = &worker.shared;
    let settings = worker.cluster.settings();
    let used = shared.stats.used_bytes.load(Relaxed);
    let peak = shared.stats.used_bytes_peak.fetch_max(used, Relaxed).max(used);
    let Some(memory) = process_memory(shared.stats.startup_bytes) else { return Vec::new() };
    let mut shown = Vec::new();
    for (name, size) in [
        ("used_memory", Some(used)),
        ("used_memory_rss", Some(memory.resident)),
        ("used_memory_peak", Some(peak)),
        ("total_system_memory", *SYSTEM_MEMORY),
        ("used_memory_vm_total", Some(0)),
        ("used_memory_scripts", Some(0)),
        ("maxmemory", Some(settings.maxmemory)),
    ] {
        let Some(size) = size else { continue };
        shown.push((name.to_owned(), size.to_string()));
        shown.push((format!("{name}_human"), human(size)));
    }
    let disk = group_stats.and_then(|stats| stats.disk).into_iter().flatten();
    let sizes =
        ["data", "disk_used", "disk_free", "disk_total"].into_iter().zip([used].into_iter().chain(disk));
    for (name, size) in sizes {
        shown.push((format!("miraft_{name}_bytes"), size.to_string()));
        shown.push((format!("miraft_{name}_human"), human(size)));
    }
    let clients = shared.clients.all();
    let peak_percentage = used as f64 * 100.0 / peak.max(1) as f64;
    shown.extend(fields([
        ("used_memory_peak_perc", format!("{peak_percentage:.2}%")),
        ("used_memory_overhead", "0".to_owned()),
        ("used_memory_startup", memory.startup.to_string()),
        ("used_memory_dataset", used.to_string()),
        ("used_memory_dataset_perc", "100.00%".to_owned()),
        ("allocator_allocated", memory.allocated.to_string()),
        ("allocator_active", memory.active.to_string()),
        ("allocator_resident", memory.heap.to_string()),
        ("used_memory_lua_human", human(0)),
        ("used_memory_scripts_eval", "0".to_owned()),
        ("maxmemory_policy", settings.maxmemory_policy.name().to_owned()),
        ("mem_clients_normal", clients.iter().map(|client| client.memory_bytes()).sum::<usize>().to_string()),
        ("mem_allocator", "jemalloc".to_owned()),
        ("miraft_buffer_bytes", numbers(Purpose::ALL.map(|it| (it.name(), shared.env.quota.bytes(it))))),
        (
            "miraft_buffer_share_bytes",
            numbers(Purpose::ALL.map(|it| (it.name(), shared.env.quota.bytes_max(it)))),
        ),
    ]));
    shown.extend([&SCRIPTS[..], &BUFFERS, &IDLE].into_iter().flat_map(zeros));
    let overheads = ["allocator_frag", "allocator_rss", "rss_overhead", "mem_fragmentation"];
    for (name, (ratio, bytes)) in overheads.into_iter().zip(memory.overheads()) {
        shown.push((format!("{name}_ratio"), format!("{ratio:.2}")));
        shown.push((format!("{name}_bytes"), bytes.to_string()));
    }
    if let Some(stats) = group_stats {
        shown.extend(fields([
            ("number_of_cached_scripts", stats.scripts.to_string()),
            ("number_of_functions", stats.functions.to_string()),
            ("number_of_libraries", stats.libraries.to_string()),
        ]));
    }
    shown
}

/// Returns the user and system CPU seconds of this process.
pub fn process_cpu_seconds() -> [f64; 2] {
    cpu_seconds("/proc/self/stat").map_or([0.0; 2], |[user, system, ..]| [user, system])
}

pub fn cpu() -> super::Fields {
    let shown = |seconds: f64| format!("{seconds:.6}");
    let mut all = Vec::new();
    if let Some([user, system, user_children, system_children]) = cpu_seconds("/proc/self/stat") {
        all.extend(fields([
            ("used_cpu_sys", shown(system)),
            ("used_cpu_user", shown(user)),
            ("used_cpu_sys_children", shown(system_children)),
            ("used_cpu_user_children", shown(user_children)),
        ]));
    }
    // The main thread's id equals the process id.
    if let Some([user, system, ..]) = cpu_seconds(&format!("/proc/self/task/{}/stat", std::process::id())) {
        all.extend(fields([
            ("used_cpu_sys_main_thread", shown(system)),
            ("used_cpu_user_main_thread", shown(user)),
        ]));
    }
    all
}

/// Reads user and system CPU seconds of a process, and of its finished children, from a `/proc` stat file
/// (fields 14 to 17, in ticks of 10 ms).
fn cpu_seconds(path: &str) -> Option<[f64; 4]> {
    let stat = fs::read_to_string(path).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut seconds = || Some(fields.next()?.parse::<f64>().ok()? / 100.0);
    Some([seconds()?, seconds()?, seconds()?, seconds()?])
}

fn human(bytes: u64) -> String {
    let units = [(1u64 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    match units.iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{:.2}{unit}", bytes as f64 / *size as f64),
        None => format!("{bytes}B"),
    }
}
