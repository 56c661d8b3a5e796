//! Unpacks the data directories written by earlier builds, which are archived in `tests/formats`.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// Returns the path of a file or directory in `tests/formats`.
pub fn stored(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("formats").join(name)
}

/// Unpacks an archived `miraft dev` data directory into `dir`. `archive` is a name such as `0c22d61/three`.
pub fn unpack(archive: &str, dir: &Path) {
    std::fs::create_dir_all(dir).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(stored(&format!("{archive}.tar.xz"))).arg("--strip-components=1").arg("-C").arg(dir);
    assert!(tar.status().unwrap().success(), "{archive} cannot be unpacked");
}
