//! The replies of the MEMORY subcommands other than USAGE. They describe the proxy process, which stores no
//! data.

use resp::Reply;

/// The fields of MEMORY STATS that do not apply to a proxy and are reported as 0.
const ABSENT: [&str; 8] = [
    "replication.backlog",
    "clients.slaves",
    "cluster.links",
    "aof.buffer",
    "lua.caches",
    "functions.caches",
    "keys.bytes-per-key",
    "dataset.bytes",
];
/// The per-database fields of MEMORY STATS, which do not apply to a proxy and are reported as 0.
const ABSENT_TABLES: [&str; 3] =
    ["overhead.hashtable.main", "overhead.hashtable.expires", "overhead.hashtable.slot-to-keys"];

/// The MEMORY STATS field names for the ratios and byte counts of [`Memory::overheads`].
const OVERHEADS: [[&str; 2]; 4] = [
    ["allocator-fragmentation.ratio", "allocator-fragmentation.bytes"],
    ["allocator-rss.ratio", "allocator-rss.bytes"],
    ["rss-overhead.ratio", "rss-overhead.bytes"],
    ["fragmentation", "fragmentation.bytes"],
];

/// The memory usage of a process, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Memory {
    pub allocated: u64,
    /// The bytes in pages that contain at least one allocation.
    pub active: u64,
    /// The resident bytes that the allocator holds.
    pub heap: u64,
    /// The resident set size of the process.
    pub resident: u64,
    /// The highest memory usage of the process so far.
    pub peak: u64,
    /// The bytes that were allocated right after startup.
    pub startup: u64,
}

impl Memory {
    /// Returns four memory overheads, each as a ratio and in bytes: active over allocated, heap over active,
    /// resident over heap, and resident over allocated.
    pub fn overheads(&self) -> [(f64, i64); 4] {
        let Self { allocated, active, heap, resident, .. } = *self;
        let over = |(whole, part): (u64, u64)| {
            (whole as f64 / part.max(1) as f64, whole.cast_signed() - part.cast_signed())
        };
        [(active, allocated), (heap, active), (resident, heap), (resident, allocated)].map(over)
    }
}

/// The statistics of a proxy process that MEMORY STATS reports.
#[derive(Debug)]
pub struct Process {
    /// The memory usage of the process, or `None` if it is unavailable.
    pub memory: Option<Memory>,
    /// The bytes used by client connections and their buffers.
    pub clients_bytes: u64,
    /// The number and the key count of each non-empty database, or `None` if the counts are unavailable.
    pub keys: Option<Vec<(usize, u64)>>,
}

/// Returns the fixed reply of MEMORY DOCTOR.
pub fn doctor() -> Reply {
    let report = "Keys and values are on the disks of the storage nodes, behind caches of a fixed size; this proxy \
                  holds none. There is nothing to diagnose here.\n";
    Reply::Verbatim(*b"txt", report.into())
}

/// Returns the fixed reply of MEMORY MALLOC-STATS.
pub fn malloc_stats() -> Reply {
    Reply::bulk("Stats not supported for the current allocator")
}

/// Returns OK for MEMORY PURGE, which has nothing to do because the allocator releases memory on its own.
pub fn purge() -> Reply {
    Reply::OK
}

/// Builds the reply of MEMORY STATS, omitting values that are unavailable.
pub fn stats(process: &Process) -> Reply {
    let int = |number: u64| Reply::Int(number.cast_signed());
    let mut fields = zeros(&ABSENT);
    let mut add = |name: &str, value: Reply| fields.push((Reply::bulk(name), value));
    add("dataset.percentage", Reply::Double(0.0));
    add("clients.normal", int(process.clients_bytes));
    if let Some(memory) = &process.memory {
        for (name, bytes) in [
            ("peak.allocated", memory.peak),
            ("total.allocated", memory.allocated),
            ("startup.allocated", memory.startup),
            ("overhead.total", memory.allocated),
            ("allocator.allocated", memory.allocated),
            ("allocator.active", memory.active),
            ("allocator.resident", memory.heap),
        ] {
            add(name, int(bytes));
        }
        let peak_percentage = memory.allocated as f64 * 100.0 / memory.peak.max(1) as f64;
        add("peak.percentage", Reply::Double(peak_percentage));
        for ([ratio, bytes], over) in OVERHEADS.into_iter().zip(memory.overheads()) {
            add(ratio, Reply::Double(over.0));
            add(bytes, Reply::Int(over.1));
        }
    }
    if let Some(databases) = &process.keys {
        add("keys.count", int(databases.iter().map(|(_, keys)| keys).sum()));
        for (db, _) in databases {
            add(&format!("db.{db}"), Reply::Map(zeros(&ABSENT_TABLES)));
        }
    }
    Reply::Map(fields)
}

fn zeros(names: &[&str]) -> Vec<(Reply, Reply)> {
    names.iter().map(|name| (Reply::bulk(name), Reply::Int(0))).collect()
}
