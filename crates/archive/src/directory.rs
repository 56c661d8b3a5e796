//! Writes the objects of an archive in a directory: whole, durable, and closed to other users.
//!
//! The archive's own directory is never created, because that would hide a disk that is not mounted. Its group
//! rights are passed on to all that is below it, whatever the umask, so that machines with different user ids can
//! share it through a group.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
};

/// The bits of a mode that a folder takes from the archive's directory: the group's rights, and set-group-ID.
const GROUP_BITS: u32 = 0o2070;
const OTHERS_BITS: u32 = 0o007;

/// Creates the file `name` below `root`, with its folders.
pub(crate) fn put(root: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let mode = 0o700 | (root.metadata()?.permissions().mode() & GROUP_BITS);
    let mut folder = root.to_owned();
    for part in Path::new(name).parent().into_iter().flatten() {
        let parent = folder.clone();
        folder.push(part);
        if make_folder(&folder, mode)? {
            File::open(parent)?.sync_all()?;
        }
    }
    // Listings leave out a name that ends with `#` and digits.
    let path = root.join(name);
    let staged = root.join(format!("{name}#1"));
    let written = write(&staged, bytes, mode & 0o660).and_then(|()| fs::rename(&staged, path));
    written.inspect_err(|_| _ = fs::remove_file(&staged))?;
    File::open(folder)?.sync_all()
}

/// Creates a folder whose parent exists, and returns true if it is new. Closes an existing one to other users.
fn make_folder(folder: &Path, mode: u32) -> io::Result<bool> {
    let (is_new, mode) = match DirBuilder::new().mode(mode).create(folder) {
        Ok(()) => (true, mode),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            match folder.metadata()?.permissions().mode() {
                found if found & OTHERS_BITS == 0 => return Ok(false),
                found => (false, found & !OTHERS_BITS),
            }
        }
        Err(error) => return Err(error),
    };
    // Some shared file systems have fixed modes, and refuse this.
    let _ = fs::set_permissions(folder, Permissions::from_mode(mode));
    Ok(is_new)
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(path)?;
    let _ = file.set_permissions(Permissions::from_mode(mode));
    file.write_all(bytes)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: std::path::PathBuf) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn objects_get_the_rights_of_the_archives_group_and_none_for_others() {
        for (root, folder, file) in [(0o700, 0o700, 0o600), (0o755, 0o750, 0o640), (0o2777, 0o2770, 0o660)] {
            let dir = tempfile::tempdir().unwrap();
            fs::set_permissions(&dir, Permissions::from_mode(root)).unwrap();
            put(dir.path(), "a/b/c", b"data").unwrap();
            let modes = ["", "a", "a/b", "a/b/c"].map(|name| mode(dir.path().join(name)));
            assert_eq!(modes, [root, folder, folder, file]);
        }
    }

    #[test]
    fn an_open_folder_of_an_earlier_version_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::set_permissions(dir.path().join("a"), Permissions::from_mode(0o755)).unwrap();
        put(dir.path(), "a/b", b"data").unwrap();
        assert_eq!(mode(dir.path().join("a")), 0o750);
    }

    #[test]
    fn no_folder_is_created_with_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("vanished");
        assert!(make_folder(&root.join("a"), 0o700).is_err() && put(&root, "a/b", b"").is_err());
        assert!(!root.exists());
    }
}
