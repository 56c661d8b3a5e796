//! The places of the log and of the groups' databases inside a data directory.

use std::path::{Path, PathBuf};

pub const LOG: &str = "log";
pub const GROUPS: &str = "groups";

pub fn group_dir(data_dir: &Path, group: u64) -> PathBuf {
    data_dir.join(GROUPS).join(group.to_string())
}
