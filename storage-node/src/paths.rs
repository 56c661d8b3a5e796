//! The places of the log and of the groups' databases inside a data directory.

use std::path::{Path, PathBuf};

use topology::GroupId;

pub const LOG: &str = "log";
pub const GROUPS: &str = "groups";
/// The directory to which a node moves the data that it has given up.
pub const REPLACED: &str = "replaced";
/// The file in a group's directory that keeps a replica from starting, because it has writes that its group has lost.
pub const LOST_WRITES: &str = "HAS-LOST-WRITES";

pub fn group_dir(data_dir: &Path, group: GroupId) -> PathBuf {
    data_dir.join(GROUPS).join(group.to_string())
}
