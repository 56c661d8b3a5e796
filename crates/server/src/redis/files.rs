//! Finds the files that a Redis with these settings would load at its start (ADR 105).
//!
//! Redis loads its append-only files with `appendonly yes`, and otherwise its dump file. Where that rule would pass data over,
//! nothing is chosen.

use std::{
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

use anyhow::{Context as _, bail};
use import::FileSet;

use super::RedisSettings;
use crate::Options;

/// The places of a Redis's files, and the settings that say how to load them.
pub(crate) struct RedisFiles {
    pub dir: PathBuf,
    /// True if `dir` is only the working directory, in which other files than the named ones mean nothing.
    is_dir_assumed: bool,
    pub dump: PathBuf,
    /// The append-only directory of Redis 7 and later, and the manifest in it.
    log_dir: PathBuf,
    manifest: PathBuf,
    /// The append-only file of an older Redis.
    log: PathBuf,
    /// The places in the working directory at which a Redis without `dir` has its files.
    in_working_dir: Vec<PathBuf>,
    /// The value of `appendonly`, if it is given.
    is_append_only: Option<bool>,
    /// The value of `aof-load-truncated`.
    pub may_be_cut_off: bool,
    /// The value of `cluster-enabled`.
    pub is_of_cluster: bool,
}

impl RedisSettings {
    /// Returns the places of Redis's files. Without `dir` or `data_dir` they are in the working directory, as for Redis.
    pub fn files(&self, options: &Options) -> RedisFiles {
        let last = |name: &str| {
            let directive = self.directives.iter().rfind(|it| it.name == name)?;
            super::values::unquoted(name, &directive.args).into_iter().next().filter(|it| !it.is_empty())
        };
        let is_yes = |name: &str| last(name).map(|value| value.eq_ignore_ascii_case("yes"));
        let is_dir_assumed = last("dir").is_none()
            && !self.directives.is_empty()
            && options.data_dir == Options::default().data_dir;
        let dir = match last("dir") {
            Some(dir) => PathBuf::from(dir),
            None if is_dir_assumed => PathBuf::from("."),
            None => options.data_dir.clone(),
        };
        let log = last("appendfilename").unwrap_or_else(|| "appendonly.aof".to_owned());
        let log_dir = last("appenddirname").unwrap_or_else(|| "appendonlydir".to_owned());
        let dump = last("dbfilename").unwrap_or_else(|| "dump.rdb".to_owned());
        let names = [&dump, &log, &log_dir].into_iter().filter(|_| last("dir").is_none() && !is_dir_assumed);
        let in_working_dir = names.map(|name| Path::new(".").join(name)).collect();
        let log_dir = dir.join(log_dir);
        RedisFiles {
            is_dir_assumed,
            in_working_dir,
            dump: dir.join(dump),
            manifest: log_dir.join(format!("{log}.manifest")),
            log: dir.join(log),
            log_dir,
            dir,
            is_append_only: is_yes("appendonly"),
            may_be_cut_off: is_yes("aof-load-truncated").unwrap_or(true),
            is_of_cluster: self.cluster_enabled.is_some(),
        }
    }
}

/// Returns the time of the last write to a file, or to the files up to `depth` levels below a directory.
pub(crate) fn last_change(path: &Path, depth: u8) -> Option<SystemTime> {
    match fs::read_dir(path) {
        Ok(entries) => {
            entries.flatten().filter_map(|entry| last_change(&entry.path(), depth.checked_sub(1)?)).max()
        }
        Err(_) => path.metadata().and_then(|it| it.modified()).ok(),
    }
}

/// Returns the bytes of a file, or of the files in a directory.
pub(crate) fn size(path: &Path) -> u64 {
    let files = entries(path).ok().filter(|_| path.is_dir()).unwrap_or_else(|| vec![path.to_owned()]);
    files.iter().filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

impl RedisFiles {
    /// Returns those of the dump file, the append-only file and the append-only directory that exist.
    pub fn present(&self) -> Vec<&Path> {
        let all = [&self.dump, &self.log, &self.log_dir].into_iter().map(PathBuf::as_path);
        all.filter(|path| path.symlink_metadata().is_ok()).collect()
    }

    /// Returns those of the present files that a Redis has written. An export of Miraft under the dump's name does not count.
    pub fn written_by_redis(&self) -> Vec<&Path> {
        let is_export = |path: &Path| {
            // The first field follows the header of nine bytes. In a file of Redis it is the version.
            let mut head = [0; 16];
            fs::File::open(path).and_then(|mut file| file.read_exact(&mut head)).is_ok()
                && head.ends_with(b"ctime")
        };
        self.present().into_iter().filter(|path| !is_export(path)).collect()
    }

    /// Returns the files to load, or `None` if the directory has no data of Redis. Fails if the operator must choose.
    pub fn choose(&self) -> anyhow::Result<Option<FileSet>> {
        let dump = exists(&self.dump)?.then_some(&self.dump);
        let log = self.written_log()?;
        let others = self.others()?;
        let chosen = match (self.is_append_only, dump, log) {
            // A shutdown or `CONFIG SET appendonly no` leaves such a dump. The load checks that both have the same keys.
            (Some(true), Some(dump), Some(log)) if is_saved_after(dump, log) => dump,
            (Some(true), _, Some(log)) => log,
            (Some(false), Some(dump), Some(log)) if self.is_log_newer(log) => bail!(
                "{} was changed after {}, so it may have later writes of Redis: add `--appendonly yes` to load it, or move it away \
                 if it is outdated and only its date is new, as after a copy",
                if *log == self.manifest { &self.log_dir } else { log }.display(),
                dump.display()
            ),
            (Some(false), Some(dump), _) => dump,
            (None, Some(dump), None) if !others.iter().any(|path| path.is_dir()) => dump,
            (None, Some(dump), Some(log)) => bail!(
                "{} and {} may have different data of Redis: add `--appendonly yes` to load the second, or move that away \
                 to load the first",
                dump.display(),
                log.display()
            ),
            (_, None, Some(log)) => bail!(passed_over(log, "add `--appendonly yes`")),
            (_, dump, _) => match (others.first(), dump) {
                (Some(other), _) if other.is_dir() => {
                    bail!(passed_over(
                        other,
                        "correct `appenddirname` and `appendfilename`, or put its manifest back,"
                    ))
                }
                (_, Some(dump)) => bail!(passed_over(dump, "add `--appendonly no`")),
                (Some(other), None) => {
                    bail!(passed_over(other, "name it in `dbfilename` or `appendfilename`"))
                }
                (None, None) => match self.in_working_dir.iter().find(|path| size(path) > 0) {
                    Some(path) => bail!(passed_over(path, "add `--dir .`")),
                    None => return Ok(None),
                },
            },
        };
        FileSet::of_file(chosen).map(Some)
    }

    /// Returns the manifest or the append-only file, if Redis has written to it.
    fn written_log(&self) -> anyhow::Result<Option<&PathBuf>> {
        let log = if exists(&self.manifest)? {
            Some(&self.manifest)
        } else {
            exists(&self.log)?.then_some(&self.log)
        };
        // Redis makes its append-only files before the first write.
        Ok(log
            .filter(|path| !FileSet::of_file(path).is_ok_and(|set| set.files.iter().all(|it| is_empty(it)))))
    }

    /// Returns the append-only files that Redis would load, if a later dump was `chosen` in their place.
    pub fn replaced_log(&self, chosen: &FileSet) -> anyhow::Result<Option<FileSet>> {
        let is_replaced = self.is_append_only == Some(true) && chosen.path == self.dump;
        self.written_log()?.filter(|_| is_replaced).map(|log| FileSet::of_file(log)).transpose()
    }

    /// Returns true if an append-only file was written after the dump, as it is after `CONFIG SET appendonly yes`.
    fn is_log_newer(&self, log: &Path) -> bool {
        let saved = last_change(&self.dump, 0);
        FileSet::of_file(log).is_ok_and(|set| set.files.iter().any(|file| last_change(file, 0) > saved))
    }

    /// Returns the files and directories that look like data of Redis, and that the settings do not lead to.
    fn others(&self) -> anyhow::Result<Vec<PathBuf>> {
        let is_data = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let has_ending = [".rdb", ".aof"].iter().any(|ending| name.ends_with(ending));
            has_ending && !name.starts_with("temp-") && !is_empty(path)
        };
        let is_log_dir = |path: &Path| {
            let is_part = |file: &PathBuf| {
                [".base.", ".incr."].iter().any(|part| file.to_string_lossy().contains(part)) && is_data(file)
            };
            entries(path).unwrap_or_default().iter().any(is_part)
        };
        let mut paths = match self.is_dir_assumed {
            true => vec![self.log_dir.clone()],
            false => entries(&self.dir).with_context(|| unreadable(&self.dir))?,
        };
        paths.retain(|path| match path.is_dir() {
            true => is_log_dir(path) && !(*path == self.log_dir && self.manifest.exists()),
            false => path.is_file() && is_data(path) && *path != self.dump && *path != self.log,
        });
        paths.sort_by_key(|path| (!path.is_dir(), path.clone()));
        Ok(paths)
    }
}

fn is_saved_after(dump: &Path, log: &Path) -> bool {
    FileSet::of_file(dump).is_ok_and(|dump| FileSet::of_file(log).is_ok_and(|log| dump.is_saved_after(&log)))
}

fn passed_over(path: &Path, remedy: &str) -> String {
    format!(
        "with these settings the server would begin without the data of Redis in {}: {remedy} to load it, or move it \
         away to do without it",
        path.display()
    )
}

fn unreadable(path: &Path) -> String {
    format!("cannot look for data of Redis at {}: let this user read there", path.display())
}

/// Returns true if there is a file, or a link that leads nowhere, at a path.
fn exists(path: &Path) -> anyhow::Result<bool> {
    match path.symlink_metadata() {
        Err(error) if is_absent(&error) => Ok(false),
        found => found.map(|_| true).with_context(|| unreadable(path)),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn is_empty(file: &Path) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.len() == 0)
}

/// Returns the entries of a directory, or none if it does not exist.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        listed => listed?.map(|entry| Ok(entry?.path())).collect(),
    }
}
