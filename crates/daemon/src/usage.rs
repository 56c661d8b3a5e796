//! The resources that this process uses, read from `/proc/self` and from its control groups.

use std::path::Path;

use crate::cgroups;

/// Returns the process's user plus system CPU seconds, from fields 14 and 15 of `/proc/self/stat` (ticks of
/// 10 ms).
pub fn cpu_seconds() -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The second field, the process name in parentheses, may contain spaces, so count the fields after it.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some((user + system) as f64 / TICKS_PER_SECOND)
}

/// Returns the resident memory in bytes.
pub fn resident_bytes() -> Option<i64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: i64 = line.trim().trim_end_matches("kB").trim().parse().ok()?;
    Some(kib * 1024)
}

pub fn open_fds() -> Option<i64> {
    i64::try_from(std::fs::read_dir("/proc/self/fd").ok()?.count()).ok()
}

/// Returns the microseconds for which CPU limits have stopped the control groups of the process.
pub(crate) fn throttled_us() -> u64 {
    throttled_us_of(Path::new(cgroups::MOUNT), &cgroups::memberships())
}

fn throttled_us_of(mount: &Path, memberships: &str) -> u64 {
    let versions = [("", "throttled_usec ", 1), ("cpu", "throttled_time ", 1000)];
    let times = versions.into_iter().flat_map(|(controller, field, per_us)| {
        cgroups::read(mount, memberships, controller, "cpu.stat").into_iter().filter_map(move |text| {
            Some(text.lines().find_map(|line| line.strip_prefix(field))?.parse::<u64>().ok()? / per_us)
        })
    });
    times.fold(0, u64::saturating_add)
}

/// Returns the microseconds for which the calling thread has waited for a core, and the number of times that it got one.
pub(crate) fn run_queue() -> Option<(u64, u64)> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let mut numbers = text.split_whitespace().skip(1).map(|number| number.parse::<u64>().ok());
    Some((numbers.next()?? / 1000, numbers.next()??))
}

/// Returns the name of this machine or container; empty if the system does not tell it.
pub fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_throttled_time_of_a_control_group_and_its_ancestors_counts() {
        let mount = tempfile::tempdir().unwrap();
        for (group, text) in [
            ("pod", "usage_usec 9\nthrottled_usec 300\n"),
            ("pod/server", "nr_throttled 9\nthrottled_usec 20\n"),
            ("cpu/old", "throttled_time 5000\n"),
        ] {
            std::fs::create_dir_all(mount.path().join(group)).unwrap();
            std::fs::write(mount.path().join(group).join("cpu.stat"), text).unwrap();
        }
        assert_eq!(throttled_us_of(mount.path(), "0::/pod/server\n"), 320);
        assert_eq!(throttled_us_of(mount.path(), "2:cpu,cpuacct:/old\n0::/\n"), 5);
    }
}
