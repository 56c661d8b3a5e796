//! Reads the files of the control groups that this process is in.

use std::{fs, path::Path};

pub const MOUNT: &str = "/sys/fs/cgroup";

/// Returns the text that names the control groups of this process.
pub fn memberships() -> String {
    fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// Returns the texts of a file in a control group of `memberships` and in its ancestors. A container may see only its own
/// group, as the root. Version 2 has one hierarchy, whose `controller` is empty, and version 1 has one for each controller.
pub fn read(mount: &Path, memberships: &str, controller: &str, file: &str) -> Vec<String> {
    let own = memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then(|| path.trim_start_matches('/'))
    });
    let groups = Path::new(own.unwrap_or_default()).ancestors();
    groups
        .filter_map(|group| fs::read_to_string(mount.join(controller).join(group).join(file)).ok())
        .collect()
}
