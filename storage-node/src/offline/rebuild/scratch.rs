//! A private directory for one rebuilt group, which holds decrypted data and so must not outlive its use.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use super::Error;

const PREFIX: &str = "miraft-scratch-";

/// A directory that is locked while it is in use, and deleted when it is dropped.
pub struct Scratch {
    dir: PathBuf,
    _lock: File,
}

impl Scratch {
    /// Creates a directory in `parent`, named after a random `id`. First deletes those that killed processes have
    /// left there.
    pub fn new(parent: &Path, id: u64) -> Result<Self, Error> {
        let dir = parent.join(format!("{PREFIX}{id:016x}"));
        let create = || {
            remove_abandoned(parent)?;
            DirBuilder::new().mode(0o700).create(&dir)?;
            let lock = File::open(&dir)?;
            // On a file system without locks, no directory counts as abandoned.
            let _ = lock.lock();
            Ok(lock)
        };
        let lock = create().map_err(|cause| Error::Scratch { dir: parent.to_owned(), cause })?;
        Ok(Self { dir, _lock: lock })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn failure(&self, cause: io::Error) -> Error {
        Error::Scratch { dir: self.dir.parent().unwrap_or(&self.dir).to_owned(), cause }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn remove_abandoned(parent: &Path) -> io::Result<()> {
    let is_ours = |name: &str| {
        name.strip_prefix(PREFIX).is_some_and(|id| id.len() == 16 && u64::from_str_radix(id, 16).is_ok())
    };
    for entry in
        fs::read_dir(parent)?.flatten().filter(|entry| entry.file_name().to_str().is_some_and(is_ours))
    {
        // An empty directory may have been created a moment ago, and not be locked yet.
        let is_used = fs::read_dir(entry.path()).is_ok_and(|mut files| files.next().is_some());
        if is_used && File::open(entry.path()).is_ok_and(|dir| dir.try_lock().is_ok()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_that_nobody_uses_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let used = Scratch::new(parent.path(), 1).unwrap();
        let [left, foreign] =
            ["000000000000000f", "notes"].map(|id| parent.path().join(format!("{PREFIX}{id}")));
        for dir in [used.dir(), &left, &foreign] {
            fs::create_dir_all(dir.join("data")).unwrap();
        }
        drop(Scratch::new(parent.path(), 2).unwrap());
        assert_eq!([used.dir(), &left, &foreign].map(Path::exists), [true, false, true]);
        drop(used);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }
}
