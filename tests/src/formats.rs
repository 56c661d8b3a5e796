//! Provides what earlier builds leave to this one: their data, archived in `tests/formats`, and their programs.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use local_cluster::{Config, Mode, Role};
use tempfile::TempDir;

/// Returns the path of a file or directory in `tests/formats`.
pub fn stored(name: &str) -> PathBuf {
    test_kit::repository_path("tests/formats").join(name)
}

/// Unpacks an archived `miraft dev` data directory into `dir`. `archive` is a name such as `0/0c22d61/three`.
pub fn unpack(archive: &str, dir: &Path) {
    std::fs::create_dir_all(dir).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(stored(&format!("{archive}.tar.xz"))).arg("--strip-components=1").arg("-C").arg(dir);
    assert!(tar.status().unwrap().success(), "{archive} cannot be unpacked");
}

/// A directory of programs that a test upgrades, as a package manager would. Running processes keep their program.
pub struct Installation(TempDir);

impl Installation {
    /// Installs the program from `MIRAFT_EARLIER_PROGRAMS`. Without that directory, reports a skip and returns `None`.
    pub fn of_last_release() -> Option<Self> {
        let Some(earlier) = std::env::var_os("MIRAFT_EARLIER_PROGRAMS") else {
            test_kit::skip(
                "MIRAFT_EARLIER_PROGRAMS names no directory; `./run test slow` builds the last release",
            );
            return None;
        };
        let installation = Self(tempfile::tempdir().unwrap());
        installation.link(|name| Path::new(&earlier).join(name));
        Some(installation)
    }

    /// Makes a cluster start its processes from this directory.
    pub fn configure(&self, config: Config) -> Config {
        Config { mode: Mode::Processes { binaries: self.0.path().to_owned() }, ..config }
    }

    /// Returns the path of the installed `miraft`.
    pub fn program(&self) -> PathBuf {
        self.0.path().join("miraft")
    }

    /// Replaces the programs by those of this build.
    pub fn upgrade(&self) {
        self.link(crate::binary);
    }

    fn link(&self, program: impl Fn(&str) -> PathBuf) {
        for name in Role::ALL.map(Role::binary).into_iter().chain(["miraft"]) {
            let link = self.0.path().join(name);
            let _is_absent_at_first = std::fs::remove_file(&link);
            std::os::unix::fs::symlink(program(name), link).unwrap();
        }
    }
}
