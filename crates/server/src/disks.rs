//! Guards a server against a data directory that is not the intended one: waits for a disk that `/etc/fstab`
//! promises, points to data elsewhere, and notices when a disk is mounted under it.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf, absolute},
    time::Duration,
};

use daemon::reminder::Reminder;
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::{sleep, timeout},
};

use crate::{options::Options, roles::Roles};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MOUNTS: &str = "/proc/self/mounts";
/// The data directory of the package's service.
const PACKAGE_DIR: &str = "/var/lib/miraft";

/// Waits while the server has no data and one of its directories lies on a disk of `/etc/fstab` that is not
/// mounted. If all hosts are in that state, nothing else shows that their cluster exists.
pub(crate) async fn wait_until_mounted(options: &Options, roles: &Roles) {
    let mut reminder = Reminder::default();
    while !roles.has_data() {
        let [Ok(promised), Ok(mounted)] = ["/etc/fstab", MOUNTS].map(fs::read_to_string) else {
            return;
        };
        let missing = |dir: &PathBuf| missing_mount(&promised, &mounted, &resolved(dir));
        let Some(disk) = directories(options, roles).iter().find_map(missing) else { return };
        let reason = format!(
            "waits because its data belongs on the disk at {}, which /etc/fstab lists but is not mounted: mount it, \
             or correct `data_dir`",
            disk.display()
        );
        if reminder.is_due_for(&reason) {
            tracing::warn!("{reason}");
        }
        sleep(10 * POLL_INTERVAL).await;
    }
}

/// Logs a warning if the server has no data, while a directory that servers use by default has some.
pub(crate) fn warn_of_data_elsewhere(options: &Options, roles: &Roles) {
    let default = Options::default().data_dir;
    let usual = [
        Some(PathBuf::from(PACKAGE_DIR)),
        std::env::home_dir().map(|home| home.join(&default)),
        Some(default),
    ];
    let is_used = |dir: &PathBuf| storage_node::cluster_of(&dir.join("storage")).is_some();
    if let Some(other) =
        usual.into_iter().flatten().find(is_used).filter(|_| roles.storage.is_some() && !roles.has_data())
    {
        tracing::warn!(
            "{} has no data, but {} has: if that is this server's, stop it and correct `data_dir`",
            resolved(&options.data_dir).display(),
            resolved(&other).display()
        );
    }
}

/// The directories of a server by path, each held open from the time it exists so that its inode number stays.
pub(crate) struct Directories(Vec<(PathBuf, Option<File>)>);

impl Directories {
    pub fn open(options: &Options, roles: &Roles) -> Self {
        Self(
            directories(options, roles)
                .into_iter()
                .map(|path| (path.clone(), File::open(path).ok()))
                .collect(),
        )
    }

    /// Waits until another directory is at one of the paths, and returns that path. With `watches_mounts`, which needs a
    /// runtime with I/O, the kernel reports each mount at once.
    pub async fn until_exchanged(&mut self, watches_mounts: bool) -> PathBuf {
        let mounts = watches_mounts.then(watch_mounts).flatten();
        loop {
            if let Some(path) = self.exchanged() {
                return path;
            }
            match mounts.as_ref().filter(|_| self.0[0].1.is_some()) {
                Some(mounts) => {
                    if let Ok(Ok(mut change)) =
                        timeout(10 * POLL_INTERVAL, mounts.ready(Interest::PRIORITY)).await
                    {
                        change.clear_ready();
                    }
                }
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns a path at which there is now another directory.
    pub fn exchanged(&mut self) -> Option<PathBuf> {
        let inode = |file: &File| file.metadata().map(|it| (it.dev(), it.ino())).ok();
        for (path, held) in &mut self.0 {
            let Ok(current) = File::open(&*path) else { continue };
            if held.as_ref().and_then(inode).zip(inode(&current)).is_some_and(|(old, new)| old != new) {
                return Some(path.clone());
            }
            *held = Some(current);
        }
        None
    }
}

#[allow(unsafe_code)]
fn watch_mounts() -> Option<AsyncFd<File>> {
    let table = File::open(MOUNTS).ok()?;
    // SAFETY: the file owns its descriptor, and nothing replaces the file.
    unsafe { AsyncFd::register_with_interest(table, Interest::PRIORITY) }.ok()
}

fn directories(options: &Options, roles: &Roles) -> Vec<PathBuf> {
    let of_roles =
        [roles.storage.as_ref().map(|it| &it.data_dir), roles.meta.as_ref().map(|it| &it.data_dir)];
    [&options.data_dir].into_iter().chain(of_roles.into_iter().flatten()).cloned().collect()
}

/// Returns the absolute path without the symbolic links in the part of it that exists.
fn resolved(path: &Path) -> PathBuf {
    let path = absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |part: &Path| {
        let mut real = part.canonicalize().ok()?;
        real.extend(path.strip_prefix(part).ok()?);
        Some(real)
    };
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.clone())
}

/// Returns the mount point above `dir` that the table `promised` has and the table `mounted` lacks.
fn missing_mount(promised: &str, mounted: &str, dir: &Path) -> Option<PathBuf> {
    let points = |table: &str| -> Vec<PathBuf> {
        let rows = table.lines().filter(|line| !line.trim_start().starts_with('#'));
        let points = rows.filter_map(|line| line.split_whitespace().nth(1));
        points
            .filter(|point| point.starts_with('/'))
            .map(|point| point.replace("\\040", " ").into())
            .collect()
    };
    let promised = points(promised).into_iter().map(|point| resolved(&point));
    let mounted = points(mounted);
    let innermost =
        promised.filter(|point| dir.starts_with(point)).max().filter(|point| point != Path::new("/"))?;
    let is_covered = mounted.iter().any(|point| dir.starts_with(point) && point.starts_with(&innermost));
    (!is_covered).then_some(innermost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_missing_if_it_is_promised_above_the_directory_and_not_mounted() {
        let promised = "UUID=1 / ext4 defaults 0 1\n#UUID=2 /old xfs defaults\nUUID=3 none swap sw\n\
                        UUID=4\t/big\\040disk/ xfs nofail 0 2\nUUID=5 /small xfs nofail 0 2\n";
        let missing = |mounted: &str, dir: &str| missing_mount(promised, mounted, Path::new(dir));
        assert_eq!(missing("a /small xfs rw", "/big disk/miraft"), Some("/big disk".into()));
        assert_eq!(missing("a /big\\040disk xfs rw", "/big disk/miraft"), None);
        assert_eq!(missing("a /small/miraft xfs rw", "/small/miraft/meta"), None);
        for elsewhere in ["/old/miraft", "/smaller", "/nowhere"] {
            assert_eq!(missing("", elsewhere), None, "{elsewhere}");
        }
    }
}
