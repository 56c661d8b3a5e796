//! Limits the memory that one command allocates, using the allocator's per-thread counters.
//!
//! A command builds its whole reply in memory, and a collection can be larger than memory. Reading such a
//! collection would kill the node, and then the next leader. So the reads and writes of a command fail once
//! it exceeds its quota. Without jemalloc there is no limit.

use std::{fs, path::Path};

use tikv_jemalloc_ctl::thread::{ThreadLocal, allocatedp, deallocatedp};

/// The divisor of the node's memory that gives a command's default quota. A reply is copied a few times
/// before it is sent.
const MEMORY_DIVISOR: u64 = 4;
/// The memory size, in bytes, that is assumed when the operating system does not report one.
const FALLBACK_MEMORY_BYTES: u64 = 8 << 30;

/// The allocator's counters of all bytes that this thread has allocated and freed.
#[derive(Clone, Copy)]
struct Counters {
    allocated: ThreadLocal<u64>,
    freed: ThreadLocal<u64>,
}

thread_local! {
    static COUNTERS: Option<Counters> =
        allocatedp::read().ok().zip(deallocatedp::read().ok()).map(|(allocated, freed)| Counters { allocated, freed });
}

impl Counters {
    fn held(self) -> u64 {
        self.allocated.get().wrapping_sub(self.freed.get())
    }
}

/// The memory that one command may still allocate on this thread.
pub struct MemoryQuota {
    counters: Option<Counters>,
    ceiling: u64,
}

impl MemoryQuota {
    /// Creates a quota of `bytes` beyond the thread's current usage; 0 means no limit.
    pub fn new(bytes: u64) -> Self {
        let counters = COUNTERS.with(|counters| *counters).filter(|_| bytes > 0);
        let ceiling = counters.map_or(0, |counters| counters.held().wrapping_add(bytes));
        Self { counters, ceiling }
    }

    pub fn is_used_up(&self) -> bool {
        self.counters.is_some_and(|counters| self.ceiling.wrapping_sub(counters.held()).cast_signed() < 0)
    }
}

/// Returns the default memory quota of a command, in bytes.
pub fn default_command_bytes() -> u64 {
    node_memory().unwrap_or(FALLBACK_MEMORY_BYTES) / MEMORY_DIVISOR
}

/// Returns the lowest memory limit of the process's control groups, or the machine's memory if that is less, in
/// bytes.
fn node_memory() -> Option<u64> {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_limit(Path::new("/sys/fs/cgroup"), &memberships).into_iter().chain(machine_memory()).min()
}

/// Returns the lowest memory limit, in bytes, of the control groups in `memberships` (the text of
/// `/proc/self/cgroup`) and of their ancestors. A container may see only its own group, as the root.
fn cgroup_limit(mount: &Path, memberships: &str) -> Option<u64> {
    // Version 2 has one hierarchy, which names no controller. Version 1 has one for each controller.
    let versions = [("", "memory.max"), ("memory", "memory.limit_in_bytes")];
    let limits = versions.into_iter().flat_map(|(controller, file)| {
        let own = memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then(|| path.trim_start_matches('/'))
        });
        Path::new(own.unwrap_or_default()).ancestors().filter_map(move |group| {
            fs::read_to_string(mount.join(controller).join(group).join(file)).ok()?.trim().parse().ok()
        })
    });
    limits.min()
}

fn machine_memory() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let kibibytes = text.strip_prefix("MemTotal:")?.split_whitespace().next()?;
    Some(kibibytes.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    #[test]
    fn the_lowest_limit_of_a_control_group_and_its_ancestors_counts() {
        let mount = tempfile::tempdir().unwrap();
        let limit = |memberships| cgroup_limit(mount.path(), memberships);
        let set = |file: &str, text: &str| {
            let file = mount.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        let (service, old) =
            ("0::/system.slice/miraft.service\n", "5:cpu:/a\n4:hugetlb,memory:/b/c:d\n0::/\n");
        set("system.slice/miraft.service/memory.max", "max\n");
        set("system.slice/other.service/memory.max", "1\n");
        assert_eq!(limit(service), None);
        set("system.slice/miraft.service/memory.max", "900\n");
        assert_eq!(limit(service), Some(900));
        set("system.slice/memory.max", "800\n");
        assert_eq!(limit(service), Some(800));
        set("memory/a/memory.limit_in_bytes", "1\n");
        set("memory/b/c:d/memory.limit_in_bytes", "700\n");
        assert_eq!(limit(old), Some(700));
        set("memory/b/memory.limit_in_bytes", "600\n");
        assert_eq!(limit(old), Some(600));
        set("memory.max", "500\n");
        assert_eq!([limit("0::/docker/unseen\n"), limit("")], [Some(500); 2]);
    }

    #[test]
    fn freed_memory_does_not_count() {
        let quota = MemoryQuota::new(1 << 20);
        for _ in 0..10 {
            drop(std::hint::black_box(vec![1u8; 512 << 10]));
        }
        assert!(!quota.is_used_up());
        let held = std::hint::black_box(vec![1u8; 2 << 20]);
        assert!(quota.is_used_up() && !MemoryQuota::new(0).is_used_up());
        drop(held);
        assert!(!quota.is_used_up());
        assert!(default_command_bytes() > 0);
    }
}
