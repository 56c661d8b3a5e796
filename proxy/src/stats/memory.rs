//! Reads the memory usage of this process from jemalloc and from `/proc`.

use std::fs;

use commands::memory::Memory;
use tikv_jemalloc_ctl::{epoch, stats};

/// Returns the memory usage of the process, or `None` if it cannot be read. `startup` is the number of bytes
/// that were allocated at start-up.
pub fn process_memory(startup: u64) -> Option<Memory> {
    let [allocated, active, heap] = heap()?;
    let resident = read_proc_bytes("/proc/self/status", "VmRSS:")?;
    let peak = read_proc_bytes("/proc/self/status", "VmHWM:")?.max(allocated);
    Some(Memory { allocated, active, heap, resident, peak, startup })
}

/// Returns the number of bytes currently allocated, or 0 if jemalloc's statistics cannot be read.
pub fn allocated_bytes() -> u64 {
    heap().map_or(0, |[allocated, ..]| allocated)
}

/// Returns jemalloc's allocated, active and resident bytes.
fn heap() -> Option<[u64; 3]> {
    // jemalloc caches its statistics until the epoch is advanced.
    epoch::advance().ok()?;
    let figures = [stats::allocated::read(), stats::active::read(), stats::resident::read()];
    let [Ok(allocated), Ok(active), Ok(resident)] = figures else { return None };
    Some([allocated, active, resident].map(|bytes| bytes as u64))
}

/// Reads the entry `name` from a `/proc` file with lines such as `VmRSS: 1234 kB` and returns it in bytes.
pub fn read_proc_bytes(path: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let kib = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(kib.trim().trim_end_matches("kB").trim().parse::<u64>().ok()? * 1024)
}
