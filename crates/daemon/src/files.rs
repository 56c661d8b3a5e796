//! Atomic and durable replacement of files, and the creation of directories for data.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
};

/// The permission bits for files without secrets. The process's umask still applies.
pub const DEFAULT_MODE: u32 = 0o666;

/// Replaces a file atomically and durably: a reader sees either the old content or the new. Callers must not
/// replace the same file concurrently.
pub fn replace(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    // A file that is left there would keep its owner and permissions. If it stays, the creation says so.
    let _ = fs::remove_file(&temporary);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    File::open(directory_of(path))?.sync_all()
}

/// Creates a directory and its missing parents so that only their owner can enter them. An existing directory
/// keeps its permissions.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates the directory of a node like [`create_dir`], and [closes](close_dir) an existing one.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    create_dir(dir).map(|()| close_dir(dir))
}

/// Closes a directory to the users outside of its group, unless it is meant for all of them, as `/tmp` is.
pub fn close_dir(dir: &Path) {
    const OTHERS: u32 = 0o007;
    const STICKY: u32 = 0o1000;
    let mode = fs::metadata(dir).map_or(0, |found| found.permissions().mode());
    if mode & OTHERS == 0 {
        return;
    }
    // Only the owner may do this, and a mounted volume often belongs to another user.
    if mode & STICKY != 0 || fs::set_permissions(dir, Permissions::from_mode(mode & !OTHERS)).is_err() {
        tracing::warn!(
            "other users of this machine can enter {}: use a directory with mode 0700",
            dir.display()
        );
    }
}

/// Fails if the process may not create files in `dir`, or in its nearest parent that exists. The check uses an
/// unnamed temporary file and leaves nothing behind.
pub fn check_writable(dir: &Path) -> io::Result<()> {
    let parent = dir.ancestors().find(|parent| parent.is_dir()).unwrap_or(Path::new("."));
    match File::options().write(true).custom_flags(libc::O_TMPFILE).open(parent) {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => {
            Err(error)
        }
        Err(error) if parent.starts_with("/proc") || parent.starts_with("/sys") => Err(error),
        // Other errors are ignored, because not every file system supports `O_TMPFILE`.
        _ => Ok(()),
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_content_takes_the_place_of_the_old() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file.json");
        for content in [&b"a long one"[..], b"short"] {
            replace(&path, 0o600, content).unwrap();
            assert_eq!(fs::read(&path).unwrap(), content);
        }
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing else is left");
    }

    #[test]
    fn a_mere_name_is_in_the_current_directory() {
        assert_eq!(directory_of(Path::new("file")), Path::new("."));
        assert_eq!(directory_of(Path::new("data/file")), Path::new("data"));
    }
}
