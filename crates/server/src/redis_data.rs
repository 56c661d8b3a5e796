//! Loads the files of the Redis whose place a new server takes, before any client is served (ADR 105).
//!
//! ```text
//! check the files ─► mark LOADING ─► start the roles ─► write ─► mark LOADED ─► move the files aside ─► unmark ─► serve
//! ```
//!
//! No client is served while a mark exists. The first one gets the id of the cluster once that is seen to have no keys. So a start
//! that finds the id of its own cluster there may delete all keys and begin again, and no other start deletes or overwrites any.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use daemon::{env::Env, files};
use import::{Destination, FileSet, Import, Imported, ShowPass, Source, Stopped, Survey};
use proxy::FirstClient;
use tokio::sync::oneshot;

use crate::{
    options::Options,
    redis::{RedisFiles, RedisSettings, last_change, size},
    roles::Roles,
};

/// The names of the marks in the data directory.
const LOADING: &str = "redis-files.loading";
const LOADED: &str = "redis-files.loaded";
/// The name of the file in the data directory with a line for each file of Redis that the server has loaded or started beside.
const SEEN: &str = "redis-files.seen";
/// The name of the subdirectory of Redis's directory to which its files are moved.
const ASIDE: &str = "loaded-from-redis";
/// The time for which a server must have run beside a new file of Redis, as after an import, so that the file stops no start.
const ACCEPTED_AFTER: Duration = Duration::from_secs(600);
/// The names of the programs that keep such files.
const SERVERS: [&str; 3] = ["redis-server", "valkey-server", "keydb-server"];
/// The stack size of the thread that loads, equal to that of `miraft import`.
const STACK_BYTES: usize = 8 << 20;
const BY_IMPORT: &str = "move Redis's files away, start the server empty, and load them with `miraft import`";

/// The files of a Redis, and the server that may take its place.
pub(crate) struct RedisData {
    files: RedisFiles,
    data_dir: PathBuf,
    storage_dir: Option<PathBuf>,
    /// True if the server has a cluster, which an interrupted load may have founded.
    has_data: bool,
    /// True if the server is a whole cluster, so that no other can serve a client.
    is_alone: bool,
}

impl RedisData {
    pub fn of(options: &Options, roles: &Roles, redis: &RedisSettings) -> Self {
        let has_own_proxy = roles.proxy.as_ref().is_some_and(|proxy| proxy.meta == roles.meta_addresses);
        Self {
            files: redis.files(options),
            data_dir: options.data_dir.clone(),
            storage_dir: roles.storage.as_ref().map(|storage| storage.data_dir.clone()),
            has_data: roles.has_data(),
            is_alone: options.join.is_empty() && has_own_proxy && roles.storage.is_some(),
        }
    }

    fn has_mark(&self, name: &str) -> bool {
        self.data_dir.join(name).exists()
    }

    fn cluster_id(&self) -> Option<String> {
        storage_node::cluster_of(self.storage_dir.as_ref()?)
    }

    /// Returns true if all keys of the cluster come from a load that was interrupted.
    fn is_interrupted(&self) -> bool {
        self.cluster_id()
            .is_some_and(|id| fs::read_to_string(self.data_dir.join(LOADING)).is_ok_and(|it| it == id))
    }

    /// Returns the files that this start must load. Fails if the operator must choose first. Nothing is changed.
    pub fn to_load(&self) -> anyhow::Result<Option<FileSet>> {
        if self.has_data && !self.has_mark(LOADING) {
            self.refuse_newer_files()?;
            return Ok(None);
        }
        self.refuse_data_beside()?;
        let set = self.files.choose()?;
        ensure!(
            !self.is_interrupted() || set.is_some() && self.is_alone,
            "{} has only a part of the data of Redis, because its load was interrupted: start the server as before, with \
             Redis's files in their place, or delete `meta` and `storage` there to give that data up",
            self.data_dir.display()
        );
        let Some(set) = set else { return Ok(None) };
        let path = set.path.display();
        ensure!(
            self.is_alone,
            "{path} has data of Redis, which only a server without `join` loads: {BY_IMPORT}"
        );
        ensure!(
            !self.files.is_of_cluster,
            "with `cluster-enabled yes`, {path} may have only the keys of one node of Redis: {BY_IMPORT}"
        );
        Ok(Some(set))
    }

    /// Fails if a start in the same directory has left data in another place, because only one of the two had `dir`.
    fn refuse_data_beside(&self) -> anyhow::Result<()> {
        let default = Options::default().data_dir;
        let other = if self.data_dir == default { PathBuf::from(".") } else { self.data_dir.join(default) };
        ensure!(
            self.has_data || !self.is_alone || storage_node::cluster_of(&other.join("storage")).is_none(),
            "the server would begin without the data of an earlier start in {0}: add `--data-dir {0}`, or move `meta` and \
             `storage` away from there to do without it",
            other.display()
        );
        Ok(())
    }

    /// Fails if a file of Redis was written or put here since this server last ran, because it may be the present data.
    fn refuse_newer_files(&self) -> anyhow::Result<()> {
        let ran = self.storage_dir.as_ref().filter(|_| self.is_alone).and_then(|dir| last_change(dir, 2));
        let Some(ran) = ran else { return Ok(()) };
        let seen = fs::read_to_string(self.data_dir.join(SEEN)).ok();
        let is_new = |path: &&Path| {
            let is_unseen = seen.as_ref().is_some_and(|seen| !seen.contains(&line_of(path)));
            last_change(path, 1) > Some(ran) || is_unseen && arrival(path) + ACCEPTED_AFTER > ran
        };
        let Some(path) = self.files.written_by_redis().into_iter().find(is_new) else { return Ok(()) };
        bail!(
            "{} of Redis has come or changed since this server last started with its own data in {}: to keep the server's data, \
             move Redis's files away, and to load those instead, move `meta` and `storage` away from there",
            path.display(),
            self.data_dir.display()
        )
    }

    /// Records the files of Redis that are here, so that a later start notices others, also if they keep an old date.
    fn remember_files(&self) -> io::Result<()> {
        let file = self.data_dir.join(SEEN);
        let before = fs::read_to_string(&file).ok();
        let mut seen = before.clone().unwrap_or_default();
        for line in self.files.written_by_redis().into_iter().map(line_of) {
            if !seen.contains(&line) {
                seen += &line;
            }
        }
        if before.as_ref() == Some(&seen) {
            return Ok(());
        }
        files::create_dir(&self.data_dir)?;
        files::replace(&file, files::DEFAULT_MODE, seen.as_bytes())
    }

    /// Checks the files that are to be loaded, and returns the switches with which the proxy has them loaded.
    pub async fn prepare(self, env: &Env) -> anyhow::Result<proxy::Switches> {
        let redis_dump = Some(self.files.dump.clone()).filter(|dump| dump.exists());
        let Some(set) = self.to_load()? else {
            if self.is_alone
                && !env.is_simulated
                && let Err(error) = self.remember_files()
            {
                tracing::warn!("{} ({error}): make room, and restart this server", self.unwritable());
            }
            self.tidy()?;
            return Ok(proxy::Switches { first_client: None, redis_dump });
        };
        if let Some(pid) = running_in(&self.files.dir) {
            bail!(
                "a Redis still runs in {} as process {pid}, and its later writes would be lost: stop it, or give this \
                 server another directory and copy it with `miraft import URL`",
                self.files.dir.display()
            );
        }
        let now_ms = env.clock.now_ms();
        let (checked, is_checked) = oneshot::channel();
        let (first_client, connection) = oneshot::channel();
        // The records of an import stay on one thread, and its calls block.
        let load = move || match self.check(&set, now_ms) {
            Err(error) => drop(checked.send(Err(error))),
            Ok((import, versions)) => {
                drop(checked.send(if self.has_mark(LOADING) { Ok(()) } else { self.mark("") }));
                if let Ok(FirstClient { io, done }) = connection.blocking_recv() {
                    let loaded =
                        Destination::of_process(io).and_then(|to| self.write(import, to, &set, &versions));
                    drop(done.send(loaded));
                }
            }
        };
        thread::Builder::new().name("redis files".to_owned()).stack_size(STACK_BYTES).spawn(load)?;
        is_checked.await.context("the check of Redis's files has failed")??;
        Ok(proxy::Switches { first_client: Some(first_client), redis_dump })
    }

    /// Returns the data of the files, and their [`versions`] before it was read. Fails if it has other keys than Redis would load.
    fn check(&self, set: &FileSet, now_ms: u64) -> anyhow::Result<(Import, Versions)> {
        let before = versions(set);
        let mut import = self.read(set, now_ms)?;
        if let Some(log) = self.files.replaced_log(set)? {
            let of_log = self.read(&log, now_ms)?.key_names()?;
            let of_dump = import.key_names()?;
            ensure!(
                of_dump == of_log,
                "{} was saved after the last write to {}, and has other keys, {} instead of {}: add `--appendonly no` to load \
                 the first, or move it away to load the second",
                set.path.display(),
                log.path.display(),
                of_dump.0,
                of_log.0
            );
        }
        Ok((import, before))
    }

    /// Reads the files to their end, and executes their commands in memory.
    fn read(&self, set: &FileSet, now_ms: u64) -> anyhow::Result<Import> {
        let path = set.path.display();
        let checked = || {
            let source = Source::open(set, &self.data_dir, log_pass)?;
            let survey = Survey::of(&source)?;
            tracing::info!("{path} of Redis has {survey}");
            survey.check(&[])?;
            ensure!(
                self.files.may_be_cut_off || !survey.is_cut_off(),
                "it ends in the middle of a command, which `aof-load-truncated no` forbids; try redis-check-aof"
            );
            let mut import = Import::new(now_ms);
            import.add(source, survey).map(|()| import)
        };
        checked().map_err(|error| {
            anyhow!("cannot load {path} of Redis whole ({error:#}): mend that, or {BY_IMPORT}")
        })
    }

    fn mark(&self, cluster_id: &str) -> anyhow::Result<()> {
        files::create_dir(&self.data_dir)
            .and_then(|()| {
                files::replace(&self.data_dir.join(LOADING), files::DEFAULT_MODE, cluster_id.as_bytes())
            })
            .with_context(|| self.unwritable())
    }

    fn write(
        &self,
        import: Import,
        mut to: Destination,
        set: &FileSet,
        before: &Versions,
    ) -> anyhow::Result<()> {
        let path = set.path.display();
        if self.is_interrupted() {
            to.clear().context("cannot delete the keys of an interrupted load: start the server again")?;
        } else if to.has_keys()? {
            // A disk with the server's data was mounted after the mark had been made.
            return self.tidy();
        }
        self.mark(&self.cluster_id().context("the storage node has no cluster: start the server again")?)?;
        let evicted = to.evicted_keys()?;
        let Imported { keys, libraries, expired, .. } = import.write(&mut to).map_err(|error| {
            // That context advises a flag of `miraft import`.
            let causes = error.chain().skip(error.is::<Stopped>().into()).map(ToString::to_string);
            anyhow!(
                "cannot load {path} of Redis whole ({}): remove the cause, and start the server again",
                Vec::from_iter(causes).join(": ")
            )
        })?;
        ensure!(
            evicted.is_some() && to.evicted_keys()? == evicted,
            "the keys of {path} need more than `maxmemory` here, so some would be evicted: raise that and start the server again"
        );
        ensure!(
            versions(set) == *before,
            "{path} has changed while it was loaded: stop the Redis that writes it, and start the server again"
        );
        self.remember_files()
            .and_then(|()| fs::rename(self.data_dir.join(LOADING), self.data_dir.join(LOADED)))
            .and_then(|()| sync(&self.data_dir))
            .with_context(|| self.unwritable())?;
        tracing::info!(
            "loaded {keys} keys and {libraries} function libraries from {path}; {expired} keys had expired"
        );
        self.move_aside();
        self.unmark(LOADED)
    }

    /// Does what an earlier start has left undone, and points out the files that are not loaded.
    fn tidy(&self) -> anyhow::Result<()> {
        if self.has_data && self.has_mark(LOADED) {
            self.move_aside();
        } else if let Some(path) = self.files.present().first().filter(|_| self.has_data) {
            tracing::warn!(
                "{} is neither loaded nor kept up to date, because this server has data of its own: load it with \
                 `miraft import` if you need it, and move it away",
                path.display()
            );
        }
        [LOADING, LOADED]
            .into_iter()
            .filter(|name| self.has_mark(name))
            .try_for_each(|name| self.unmark(name))
    }

    fn unmark(&self, name: &str) -> anyhow::Result<()> {
        fs::remove_file(self.data_dir.join(name))
            .and_then(|()| sync(&self.data_dir))
            .with_context(|| self.unwritable())
    }

    /// Moves Redis's files to where no backup script takes them for current ones. A failure, as for a mounted file, stops nothing.
    fn move_aside(&self) {
        for path in self.files.present() {
            let name = path.file_name().unwrap_or_default();
            let dir = |number| {
                self.files.dir.join(if number == 1 { ASIDE.to_owned() } else { format!("{ASIDE}.{number}") })
            };
            let Some(dir) = (1..u32::MAX).map(dir).find(|dir| dir.join(name).symlink_metadata().is_err())
            else {
                continue;
            };
            let moved = fs::create_dir_all(&dir)
                .and_then(|()| fs::rename(path, dir.join(name)))
                .and_then(|()| sync(&dir))
                .and_then(|()| sync(&self.files.dir));
            let path = path.display();
            let dir = dir.display();
            match moved {
                Ok(()) => tracing::info!("moved {path} into {dir}, because it gets no further writes"),
                Err(error) => tracing::warn!(
                    "cannot move {path} into {dir} ({error}): it gets no further writes, so move it away"
                ),
            }
        }
    }

    fn unwritable(&self) -> String {
        format!("data_dir: cannot write to {}", self.data_dir.display())
    }
}

/// The length and the time of the last change of each file of a set, and of its manifest.
type Versions = Vec<Option<(u64, SystemTime)>>;

fn versions(set: &FileSet) -> Versions {
    let version = |path: &PathBuf| path.metadata().and_then(|it| Ok((it.len(), it.modified()?))).ok();
    set.files.iter().chain([&set.path]).map(version).collect()
}

/// Returns the line by which a file or directory of Redis is recognised. A copy has the same one.
fn line_of(path: &Path) -> String {
    format!("{} has {} bytes\n", path.file_name().unwrap_or_default().display(), size(path))
}

/// Returns the last change of a file's inode, which a move or a copy sets even if it keeps the file's date.
fn arrival(path: &Path) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(path.metadata().map_or(0, |metadata| metadata.ctime().unsigned_abs()))
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn log_pass(activity: &'static str, bytes: u64) -> ShowPass {
    tracing::info!("{activity} {bytes} bytes of Redis's files, before any client is served");
    Box::new(|_, _| ())
}

/// Returns the id of a Redis that works in this directory, if this user can see one.
fn running_in(dir: &Path) -> Option<String> {
    let dir = dir.canonicalize().ok()?;
    let is_such = |process: &fs::DirEntry| {
        let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
        SERVERS.contains(&name.trim_end())
            && fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| cwd == dir)
    };
    let found = fs::read_dir("/proc").ok()?.flatten().find(is_such)?;
    Some(found.file_name().to_string_lossy().into_owned())
}
