//! The data directory of a storage node: its layout, locking and initialization.
//!
//! | entry | content |
//! |---|---|
//! | `identity.json` | the [`Identity`]; written first, and required before anything else is used |
//! | `log`, `groups` | the Raft log of all groups, and the database of each group |
//! | `replaced` | the old content, after the node rejoined as a new one; safe to delete |
//! | `has-password` or `no-password` | empty; says whether the cluster demands a login |
//! | `LOCK` | locked by the process that uses the directory |
//!
//! Nothing is created before meta has accepted the node, because a missing or empty directory may belong to a
//! disk that is not mounted yet.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, ensure};
use daemon::{env::Entropy, files};
use raft_rocks::log::RealDisk;

use super::identity::{self, Identity};
use crate::paths::{GROUPS, LOG, REPLACED};

const LOCK: &str = "LOCK";

/// The result of inspecting the path of a data directory: an initialized directory, or none.
pub enum Inspection {
    Initialized(DataDir),
    Uninitialized(Uninitialized),
}

/// Inspects the path of a data directory, and locks the directory against other processes if it exists.
pub fn inspect(dir: &Path) -> anyhow::Result<Inspection> {
    let Some(lock) = lock_directory(dir)? else {
        check_writable(dir)?;
        return Ok(Inspection::Uninitialized(Uninitialized { dir: dir.to_owned(), lock: None }));
    };
    if let Some(identity) = Identity::load(dir)? {
        files::close_dir(dir);
        return Ok(Inspection::Initialized(DataDir {
            dir: dir.to_owned(),
            identity,
            _locks: [lock, lock_file(dir)?],
        }));
    }
    finish_moving(dir)?;
    check_writable(dir)?;
    Ok(Inspection::Uninitialized(Uninitialized { dir: dir.to_owned(), lock: Some(lock) }))
}

/// A path that is not a data directory yet: the directory is missing or has no identity file.
pub struct Uninitialized {
    dir: PathBuf,
    lock: Option<fs::File>,
}

impl Uninitialized {
    /// Returns true if the directory does not exist at all.
    pub fn is_missing(&self) -> bool {
        self.lock.is_none()
    }

    pub fn initialize(self, identity: Identity) -> anyhow::Result<DataDir> {
        let Self { dir, lock } = self;
        files::create_private_dir(&dir).map_err(|error| unusable(&dir, &error))?;
        let lock = match lock {
            Some(lock) => lock,
            None => {
                lock_directory(&dir)?.with_context(|| format!("data_dir {} has vanished", dir.display()))?
            }
        };
        let file = lock_file(&dir)?;
        let is_uninitialized = Identity::load(&dir)?.is_none();
        ensure!(
            is_uninitialized,
            "data_dir {} now contains the data of a node: restart this node",
            dir.display()
        );
        identity.save(&dir)?;
        Ok(DataDir { dir, identity, _locks: [lock, file] })
    }
}

/// The initialized data directory of a storage node. The directory stays locked until this value is dropped.
pub struct DataDir {
    dir: PathBuf,
    identity: Identity,
    _locks: [fs::File; 2],
}

impl DataDir {
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Records a new start in the identity file. This must happen before the start is registered with meta.
    pub fn record_start(&mut self, entropy: &dyn Entropy) -> anyhow::Result<()> {
        self.replace_identity(self.identity.started_again(entropy))
    }

    /// Records in the identity file that meta of the cluster `cluster_id` has accepted the last start.
    pub fn record_accepted(&mut self, cluster_id: &str) -> anyhow::Result<()> {
        self.replace_identity(self.identity.accepted(cluster_id)?)
    }

    /// Replaces the identity file. Fails if the file is not the expected one: after the disk was unmounted,
    /// another directory may be visible at the same path.
    fn replace_identity(&mut self, identity: Identity) -> anyhow::Result<()> {
        let is_here = Identity::load(&self.dir)?.as_ref() == Some(&self.identity);
        ensure!(
            is_here,
            "data_dir {} was replaced by another directory: mount its disk again",
            self.dir.display()
        );
        identity.save(&self.dir)?;
        self.identity = identity;
        Ok(())
    }

    /// Returns true if this process still has the Raft log in this directory open.
    pub fn has_open_log(&self) -> bool {
        let log = self.dir.join(LOG);
        log.exists() && RealDisk::open(&log).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
    }

    /// Reinitializes the directory for a new, empty node. Moves the current content into `replaced`, deleting
    /// any content that was moved there earlier. Returns the new directory and the path of the old content.
    pub fn reinitialize(self, identity: Identity) -> anyhow::Result<(DataDir, PathBuf)> {
        let Self { dir, _locks: [lock, file], .. } = self;
        let aside = dir.join(REPLACED);
        let cleared = if aside.exists() { fs::remove_dir_all(&aside) } else { Ok(()) };
        cleared.and_then(|()| fs::create_dir(&aside)).map_err(|error| {
            anyhow!("cannot clear {} ({error}): delete it, and start the node again", aside.display())
        })?;
        // The identity file moves first, so after a crash the directory belongs to no store.
        move_aside(&dir, &[identity::FILE, LOG, GROUPS])?;
        drop(file);
        Ok((Uninitialized { dir, lock: Some(lock) }.initialize(identity)?, aside))
    }
}

/// The locked data directory of a stopped node. No node can start on it while this value exists. Nothing is
/// written.
pub struct Stopped {
    pub identity: Identity,
    _locks: Vec<fs::File>,
}

impl Stopped {
    pub fn find(dir: &Path) -> anyhow::Result<Self> {
        let directory = lock_directory(dir)?;
        // Lock the `LOCK` file too: an earlier build that runs here locks only that file. A copied directory
        // may lack it.
        let file = fs::File::open(dir.join(LOCK)).ok();
        let is_free = |file: &fs::File| !matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
        ensure!(file.as_ref().is_none_or(is_free), in_use(dir));
        let identity = if directory.is_some() { Identity::load(dir)? } else { None };
        let identity = identity.with_context(|| {
            format!(
                "{} is no data directory of a storage node: name one that has {}",
                dir.display(),
                identity::FILE
            )
        })?;
        Ok(Self { identity, _locks: directory.into_iter().chain(file).collect() })
    }
}

/// Finishes moving old data into `replaced` if the process died after moving only the identity file. Fails if
/// the directory has data but no identity for any other reason.
fn finish_moving(dir: &Path) -> anyhow::Result<()> {
    let left: Vec<&str> = [LOG, GROUPS].into_iter().filter(|name| dir.join(name).exists()).collect();
    let Some(first) = left.first() else { return Ok(()) };
    let aside = dir.join(REPLACED);
    let was_moving =
        aside.join(identity::FILE).exists() && left.iter().all(|name| !aside.join(name).exists());
    ensure!(
        was_moving,
        "data_dir {} has `{first}` but no {}: restore that file, or name another directory with `data_dir`",
        dir.display(),
        identity::FILE
    );
    move_aside(dir, &left)
}

/// Moves the named entries of `dir` into `replaced`, in the given order, and makes each move durable.
fn move_aside(dir: &Path, names: &[&str]) -> anyhow::Result<()> {
    let aside = dir.join(REPLACED);
    for name in names.iter().filter(|name| dir.join(name).exists()) {
        let from = dir.join(name);
        let to = aside.join(name);
        fs::rename(&from, &to).map_err(|error| {
            anyhow!("cannot move {} aside ({error}): move it away, and start the node again", from.display())
        })?;
        fs::File::open(dir)?.sync_all()?;
    }
    Ok(fs::File::open(&aside)?.sync_all()?)
}

/// Fails if the process may not create files at this path, so that a node that cannot store data does not
/// join.
fn check_writable(dir: &Path) -> anyhow::Result<()> {
    files::check_writable(dir).map_err(|error| unusable(dir, &error))
}

/// Locks the directory itself against other processes, without writing to it. Returns `None` if it does not
/// exist.
fn lock_directory(dir: &Path) -> anyhow::Result<Option<fs::File>> {
    let handle = match fs::File::open(dir) {
        Ok(handle) => handle,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unusable(dir, &error)),
    };
    ensure!(handle.metadata()?.is_dir(), "data_dir {} is a file: name a directory", dir.display());
    match handle.try_lock() {
        Err(fs::TryLockError::WouldBlock) => anyhow::bail!(in_use(dir)),
        // Not every file system can lock a directory; the `LOCK` file then provides the exclusion.
        Ok(()) | Err(fs::TryLockError::Error(_)) => Ok(Some(handle)),
    }
}

/// Creates and locks the `LOCK` file of a data directory. Earlier builds lock only this file.
fn lock_file(dir: &Path) -> anyhow::Result<fs::File> {
    let file = fs::File::options().create(true).truncate(false).write(true).open(dir.join(LOCK));
    let file = file.map_err(|error| unusable(dir, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => anyhow::bail!(in_use(dir)),
        Err(fs::TryLockError::Error(error)) => Err(unusable(dir, &error)),
    }
}

fn in_use(dir: &Path) -> String {
    format!(
        "data_dir {} is in use by another process: stop that one, or name another directory with `data_dir`",
        dir.display()
    )
}

fn unusable(dir: &Path, error: &io::Error) -> anyhow::Error {
    anyhow!("cannot use data_dir {} ({error}): let this process read and write there", dir.display())
}

#[cfg(test)]
mod tests {
    use topology::GroupId;

    use daemon::env::Env;

    use super::*;

    fn identity() -> Identity {
        Identity::new(&*Env::real().entropy)
    }

    fn uninitialized(dir: &Path) -> Uninitialized {
        match inspect(dir).expect("looked") {
            Inspection::Uninitialized(uninitialized) => uninitialized,
            Inspection::Initialized(initialized) => panic!("somebody is here: {:?}", initialized.identity),
        }
    }

    fn initialized(dir: &Path) -> DataDir {
        match inspect(dir).expect("looked") {
            Inspection::Initialized(initialized) => initialized,
            Inspection::Uninitialized(_) => panic!("nobody is here"),
        }
    }

    fn error_text(dir: &Path) -> String {
        inspect(dir).err().map(|error| format!("{error:#}")).expect("refused")
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("listed").map(|entry| entry.expect("listed").file_name());
        let mut names: Vec<String> = entries.map(|name| name.into_string().expect("a name")).collect();
        names.sort_unstable();
        names
    }

    /// Creates the subdirectories that a running node would create in `dir`.
    fn create_content(dir: &Path) {
        fs::create_dir_all(dir.join(LOG)).expect("created");
        fs::create_dir_all(crate::paths::group_dir(dir, GroupId(1))).expect("created");
    }

    #[test]
    fn inspecting_creates_nothing() {
        let dir = tempfile::tempdir().expect("temporary directory");
        assert!(!uninitialized(dir.path()).is_missing());
        assert!(names(dir.path()).is_empty());
        let missing = dir.path().join("a/b");
        assert!(uninitialized(&missing).is_missing());
        assert!(names(dir.path()).is_empty());
        let identity = identity();
        drop(uninitialized(&missing).initialize(identity.clone()).expect("settled"));
        assert_eq!(initialized(&missing).identity, identity);
    }

    #[test]
    fn a_directory_is_for_one_process() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let first = uninitialized(dir.path());
        assert!(error_text(dir.path()).contains("in use by another process"));
        let first = first.initialize(identity()).expect("settled");
        assert!(error_text(dir.path()).contains("in use by another process"));
        drop(first);
        // An earlier build locks only the `LOCK` file, not the directory.
        let earlier = lock_file(dir.path()).expect("locked");
        assert!(error_text(dir.path()).contains("in use by another process"));
        drop(earlier);
        initialized(dir.path());
    }

    #[test]
    fn a_path_that_is_not_a_data_directory_is_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        fs::create_dir(dir.path().join(LOG)).expect("created");
        assert!(error_text(dir.path()).contains("has `log` but no identity.json"));
        let file = dir.path().join("file");
        fs::write(&file, "").expect("written");
        assert!(error_text(&file).contains("is a file"));
    }

    #[test]
    fn reinitializing_keeps_only_the_last_content() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut last = uninitialized(dir.path()).initialize(identity()).expect("settled");
        for _ in 0..2 {
            create_content(dir.path());
            let replaced = last.identity.clone();
            let (new, aside) = last.reinitialize(identity()).expect("begun");
            assert_eq!(names(dir.path()), [LOCK, identity::FILE, "identity.json.copy", REPLACED]);
            assert_eq!(names(&aside), [GROUPS, identity::FILE, LOG]);
            assert_eq!(Identity::load(&aside).expect("read"), Some(replaced));
            last = new;
        }
    }

    #[test]
    fn a_move_that_was_interrupted_is_finished() {
        let dir = tempfile::tempdir().expect("temporary directory");
        drop(uninitialized(dir.path()).initialize(identity()).expect("settled"));
        create_content(dir.path());
        let aside = dir.path().join(REPLACED);
        fs::create_dir(&aside).expect("created");
        move_aside(dir.path(), &[identity::FILE, LOG]).expect("moved");
        uninitialized(dir.path());
        assert_eq!(names(&aside), [GROUPS, identity::FILE, LOG]);
    }

    #[test]
    fn starts_are_counted_on_the_disk_that_the_node_was_started_from() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("mounted");
        let entropy = Env::real().entropy;
        drop(uninitialized(&path).initialize(identity()).expect("settled"));
        let mut here = initialized(&path);
        here.record_accepted("c").expect("written");
        here.record_start(&*entropy).expect("written");
        let number = |initialized: &DataDir| initialized.identity.start.map(|start| start.number);
        assert_eq!((number(&here), here.identity.start_accepted), (Some(2), false));
        fs::rename(&path, dir.path().join("elsewhere")).expect("moved");
        fs::create_dir(&path).expect("created");
        assert!(here.record_start(&*entropy).is_err() && names(&path).is_empty());
    }
}
