//! The RDB files that replace a full copy. They stay on the disk for as long as they may be the only copy (ADR 78).
//!
//! A file is named `copy-IMPORT-ATTEMPT-RANDOM.rdb`. Until it is whole and synced, it ends in `.part` and is locked.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;
use tokio::task::spawn_blocking;

use super::{ImportPlan, Status, machine::rules, spool::made};

/// Creates a file that only its owner can read, and that is removed when it is dropped.
pub(super) fn create(dir: &Path, import: u64, attempt: u64) -> io::Result<NamedTempFile> {
    let prefix = format!("copy-{import}-{attempt}-");
    let part = tempfile::Builder::new().prefix(&prefix).suffix(".part").tempfile_in(made(dir)?)?;
    part.as_file().lock()?;
    Ok(part)
}

/// Makes whole files outlast a crash, and returns their absolute paths.
pub(super) async fn keep(parts: Vec<NamedTempFile>) -> io::Result<Vec<PathBuf>> {
    let keep_one = |part: NamedTempFile| -> io::Result<PathBuf> {
        let path = std::path::absolute(part.path().with_extension("rdb"))?;
        part.as_file().sync_all()?;
        part.persist(&path)?;
        let mut dirs = path.ancestors().skip(1).map(File::open);
        dirs.next().map_or(Ok(()), |dir| dir?.sync_all())?;
        // The import may have created these directories too. Others need not permit a sync.
        dirs.flatten().for_each(|parent| drop(parent.sync_all()));
        Ok(path)
    };
    spawn_blocking(move || parts.into_iter().map(keep_one).collect::<io::Result<Vec<_>>>()).await?
}

/// Returns the sentence that says where the files are, and how to load them through the proxy at `address`.
pub(super) fn advice(paths: &[PathBuf], address: &str, plan: &ImportPlan) -> String {
    let (name, files) = place_of(paths);
    let skip = match plan.skipped.is_empty() {
        true => String::new(),
        false => format!(" --skip {}", quoted(&plan.skipped.join(","))),
    };
    let extra = if plan.skipped_keys.is_empty() { "" } else { ", with the skipped keys," };
    let to = quoted(address);
    format!(
        "a full copy of the origin{extra} is saved on the host {name} ({address}): if the origin has lost data, run there, with \
         your flags for the login, `miraft import close --yes --to {to}`, then \
         `miraft import {files} --replace{skip} --to {to}`, and once that has succeeded `rm {files}`"
    )
}

/// Returns the sentence that says where the file of a standby is, and how to load it.
pub(super) fn advice_for_standby(paths: &[PathBuf]) -> String {
    let (name, files) = place_of(paths);
    format!(
        "a full copy of the origin is saved on the host {name}, and its load needs no origin: wait for that; only if it has \
         stopped and the origin is lost, send the standby REPLICAOF NO ONE, which deletes the unfinished full copy, and run \
         `miraft import {files} --replace` on that host"
    )
}

/// Returns the name of this host, and the paths as words for a shell.
fn place_of(paths: &[PathBuf]) -> (String, String) {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    (
        name.trim().to_owned(),
        Vec::from_iter(paths.iter().map(|path| quoted(&path.to_string_lossy()))).join(" "),
    )
}

/// Returns a word in the form that a shell needs.
fn quoted(word: &str) -> String {
    match word.chars().all(|it| it.is_ascii_alphanumeric() || "/._-:,".contains(it)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Returns the files with this extension, each with its import and its attempt.
fn list(dir: &Path, extension: &str) -> Vec<(PathBuf, u64, u64)> {
    let parse = |entry: fs::DirEntry| -> Option<(PathBuf, u64, u64)> {
        let name = entry.file_name();
        let mut words = name.to_str()?.strip_circumfix("copy-", extension)?.split('-');
        Some((entry.path(), words.next()?.parse().ok()?, words.next()?.parse().ok()?))
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(parse).collect()
}

async fn remove(path: PathBuf) {
    let _ = spawn_blocking(move || match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!("cannot remove {}, which the import no longer needs: {error}", path.display());
        }
        _ => {}
    })
    .await;
}

/// The whole files that a spool's directory had at one moment.
pub struct SavedFiles(Vec<(PathBuf, u64, u64)>);

impl SavedFiles {
    pub fn in_dir(dir: &Path) -> Self {
        Self(list(dir, ".rdb"))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the files that the cluster can do without. `status` must have been read after they were listed.
    pub async fn remove_needless(self, status: &Status) {
        for (path, import, attempt) in self.0 {
            if rules::is_file_needless(status, import, attempt) {
                remove(path).await;
            }
        }
    }

    /// Removes the files that a dead process was receiving. No copy was deleted for their sake.
    pub async fn remove_parts(dir: &Path) {
        for (path, ..) in list(dir, ".part") {
            if File::options().write(true).open(&path).is_ok_and(|file| file.try_lock().is_ok()) {
                remove(path).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::ImportPhase::{ImportFinished, ImportFollowing, ImportLoading, NoImport};

    use super::*;
    use crate::live::machine::EarlierCopy::{Deleted, Kept};

    #[tokio::test]
    async fn a_file_stays_while_it_may_be_the_only_copy() {
        for (import, attempt, access, earlier, stays) in [
            (1, 5, ImportFollowing, Kept, true),
            (1, 5, ImportLoading, Deleted, true),
            (1, 6, ImportLoading, Deleted, true),
            (0, 5, NoImport, Deleted, true),
            (6, 6, ImportFollowing, Deleted, true),
            (1, 4, ImportFollowing, Deleted, true),
            (1, 5, ImportFollowing, Deleted, false),
            (1, 6, ImportFollowing, Kept, false),
            (1, 6, ImportFinished, Deleted, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let paths = keep(vec![create(dir.path(), 1, 5).unwrap()]).await.unwrap();
            let mut status = Status { attempt, access, ..Status::default() };
            (status.notes.first_attempt, status.notes.earlier_copy) = (import, earlier);
            SavedFiles::remove_parts(dir.path()).await;
            SavedFiles::in_dir(dir.path()).remove_needless(&status).await;
            assert_eq!(paths[0].exists(), stays, "{status:?}");
        }
    }

    #[tokio::test]
    async fn only_an_abandoned_part_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (arriving, abandoned) = (create(dir.path(), 1, 5).unwrap(), dir.path().join("copy-1-4-x.part"));
        fs::write(&abandoned, "REDIS").unwrap();
        SavedFiles::remove_parts(dir.path()).await;
        assert!(arriving.path().exists() && !abandoned.exists());
    }
}
