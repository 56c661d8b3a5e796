//! Chooses between the RDB file and the append-only data in the data directory of a Redis server.
//!
//! Redis loads the append-only data if `appendonly` is on, and the directory does not show that setting. So the
//! append-only data is taken, unless the RDB file's snapshot is later than its last write: that snapshot is then
//! either equal to it or newer. The choice is always reported.

use std::{
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use anyhow::{bail, ensure};
use chrono::DateTime;

use crate::{
    file_set::FileSet,
    input::Input,
    manifest::{self, plain_name},
    source,
};

/// The most by which the kernel's clock for file times is behind the server's, in milliseconds.
const FILE_CLOCK_LAG_MS: u64 = 20;

/// Returns the files in `dir` that have the server's latest data.
pub(crate) fn choose(dir: &Path) -> anyhow::Result<FileSet> {
    let mut dumps = Vec::new();
    let mut logs = Vec::new();
    for path in manifest::entries(dir)?.into_iter().filter(|path| !manifest::is_unfinished(path)) {
        let name = plain_name(&path);
        if path.is_file() {
            dumps.extend(name.ends_with(".rdb").then(|| FileSet::of_file(&path)).transpose()?);
            logs.extend(name.ends_with(".aof").then(|| FileSet::of_file(&path)).transpose()?);
        } else if path.is_dir() && name != "lost+found" {
            logs.extend(FileSet::of_append_only_dir(&path)?);
        }
    }
    for sets in [&dumps, &logs] {
        let names = sets.iter().map(|set| set.path.display().to_string()).collect::<Vec<_>>().join(", ");
        ensure!(sets.len() <= 1, "{} has several data sets ({names}); name those to import", dir.display());
    }
    let (set, reason) = match (dumps.pop(), logs.pop()) {
        (Some(dump), Some(log)) => later(dump, log),
        (Some(set), None) | (None, Some(set)) => (set, "the only data in its directory".to_owned()),
        (None, None) => bail!(
            "{} has no .manifest, .rdb or .aof file and no appendonlydir; name the directory that Redis's \
             `CONFIG GET dir` shows",
            dir.display()
        ),
    };
    Ok(FileSet { choice: Some(format!("taking {}, {reason}", set.path.display())), ..set })
}

impl FileSet {
    /// Returns true if this RDB file has a snapshot from after the last write to the append-only data `log`.
    pub fn is_saved_after(&self, log: &Self) -> bool {
        let log_ms = modified_ms(&log.files);
        // A copy can give a file a later time, so the time that the dump states counts too.
        modified_ms(&self.files) > log_ms && stated_ms(self).is_some_and(|ms| ms > log_ms + FILE_CLOCK_LAG_MS)
    }
}

fn stated_ms(dump: &FileSet) -> Option<u64> {
    let input = Input::open(&dump.path, &std::env::temp_dir()).ok()?;
    Some(source::saved_s(&input)?.saturating_mul(1000))
}

/// Returns the one to import of an RDB file and append-only data, with the reason.
fn later(dump: FileSet, log: FileSet) -> (FileSet, String) {
    let saved = time(stated_ms(&dump).unwrap_or_else(|| modified_ms(&dump.files)));
    let written = time(modified_ms(&log.files));
    if dump.is_saved_after(&log) {
        let other = log.path.display();
        let reason = format!("which was saved at {saved}, after the last write to {other} at {written}");
        return (dump, reason);
    }
    let reason = format!(
        "last changed at {written}, as Redis does with `appendonly yes`; if the server ran with `appendonly no`, \
         name {} instead, which was saved at {saved} and is left out",
        dump.path.display()
    );
    (log, reason)
}

/// Returns the latest time at which one of the files was changed, in Unix milliseconds.
fn modified_ms(files: &[PathBuf]) -> u64 {
    let age = |file: &PathBuf| file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok();
    files.iter().filter_map(age).max().unwrap_or_default().as_millis() as u64
}

fn time(unix_ms: u64) -> String {
    DateTime::from_timestamp_millis(unix_ms.cast_signed()).unwrap_or_default().format("%F %T UTC").to_string()
}
