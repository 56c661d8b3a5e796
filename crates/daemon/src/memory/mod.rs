//! The memory budget of the process, and the shares into which it is divided (ADR 56).
//!
//! The shares are those of a process that runs all parts. An option that sets one share leaves the others as they are.

mod figures;
mod purpose;
mod quota;

use std::{fs, path::Path, sync::LazyLock};

pub use self::{
    figures::Buffers,
    purpose::Purpose,
    quota::{Debit, Holder, Quota},
};
use crate::cgroups;

const MIB: usize = 1 << 20;
/// The memory, in bytes, that is assumed when the operating system does not report any.
const FALLBACK_BYTES: u64 = 8 << 30;
/// The bytes that are kept for the program, its small buffers and the allocator's slack.
const RESERVED_BYTES: usize = 256 * MIB;
/// The fewest bytes that are shared out, however small the budget is.
const SPARE_BYTES_MIN: usize = 128 * MIB;

/// The shares of a memory budget, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    pub total: usize,
    /// The cached records, and RocksDB's blocks, filters and indexes.
    pub block_cache: usize,
    /// The recently scanned ranges of all groups.
    pub scan_cache: usize,
    /// The changes of all groups that are not in RocksDB yet. A flush holds up to four times as much.
    pub delta: usize,
    /// One memtable of one group.
    pub memtable: usize,
    /// The memtables of all groups.
    pub memtables: usize,
    /// The memory that one command may use.
    pub command: usize,
    /// The longest request. A written value is held about six times on its way to the disk.
    pub request: usize,
    /// The requests and replies that wait for all clients together.
    pub clients: usize,
    /// The commands that wait in one worker of a proxy for storage nodes.
    pub queue: usize,
    /// The budget without its reserve.
    spare: usize,
}

impl Budget {
    /// Returns the budget of this process: the lowest limit of its container, its systemd unit and the machine.
    pub fn of_process() -> &'static Self {
        static OWN: LazyLock<Budget> = LazyLock::new(|| {
            Budget::of(usize::try_from(process_memory().unwrap_or(FALLBACK_BYTES)).unwrap_or(usize::MAX))
        });
        &OWN
    }

    pub fn of(total: usize) -> Self {
        let spare = total.saturating_sub(RESERVED_BYTES).max(SPARE_BYTES_MIN);
        Self {
            total,
            block_cache: spare / 5,
            scan_cache: spare / 32,
            delta: (spare / 24).min(128 * MIB),
            memtable: (spare / 48).min(32 * MIB),
            memtables: spare / 16,
            command: spare / 4,
            request: spare / 7,
            clients: spare / 4,
            queue: spare / 8,
            spare,
        }
    }

    /// Returns the share of all queues or tables with this purpose.
    pub fn share(&self, purpose: Purpose) -> usize {
        self.spare / purpose.divisor()
    }
}

/// Returns the lowest memory limit of the process's control groups, or the machine's memory if that is less, in
/// bytes.
fn process_memory() -> Option<u64> {
    cgroup_limit(Path::new(cgroups::MOUNT), &cgroups::memberships()).into_iter().chain(machine_memory()).min()
}

/// Returns the lowest memory limit, in bytes, of the control groups in `memberships` and of their ancestors.
fn cgroup_limit(mount: &Path, memberships: &str) -> Option<u64> {
    let versions = [("", "memory.max"), ("", "memory.high"), ("memory", "memory.limit_in_bytes")];
    let texts = versions
        .into_iter()
        .flat_map(|(controller, file)| cgroups::read(mount, memberships, controller, file));
    let limits = texts.filter_map(|text| text.trim().parse().ok());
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
        set("system.slice/miraft.service/memory.high", "850\n");
        assert_eq!(limit(service), Some(850));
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
    fn small_budgets_leave_room_and_large_ones_go_to_the_cache() {
        for total in [512 * MIB, 1 << 30, 8 << 30, 256 << 30] {
            let shares = Budget::of(total);
            let lasting = shares.block_cache + shares.scan_cache + 4 * shares.delta + shares.memtables;
            assert!(RESERVED_BYTES + lasting + shares.clients + shares.command < total, "{shares:?}");
        }
        assert!(Budget::of(256 << 30).block_cache > 50 << 30);
        assert!(Budget::of(4 << 30).request > 512 * MIB);
        assert!(Budget::of_process().total > 0);
    }
}
