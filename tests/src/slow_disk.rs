//! Delays the syncs of running child processes, by a small preloaded library (`slow_disk.c`).

use std::{
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

/// A disk that is as fast as the real one until delays are set.
pub struct SlowDisk {
    library: PathBuf,
    /// The file that contains the delays.
    file: PathBuf,
}

impl SlowDisk {
    /// Creates a disk whose library and file are stored in `dir`.
    pub fn new(dir: &Path) -> Self {
        let disk = Self { library: dir.join("slow_disk.so"), file: dir.join("slow_disk") };
        let source = test_kit::repository_path("tests/src/slow_disk.c");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&disk.library).arg(source);
        assert!(compiler.status().unwrap().success(), "slow_disk.c does not compile");
        disk.delay(0, 0);
        disk
    }

    /// Makes the process of `command` use this disk.
    pub fn attach(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library).env("SLOW_DISK", &self.file);
    }

    /// Sets the delay of each sync of RocksDB's tables, and of other files.
    pub fn delay(&self, tables_ms: u32, others_ms: u32) {
        // Overwrite the file in place, because running processes have it memory-mapped.
        let file =
            std::fs::File::options().create(true).truncate(false).write(true).open(&self.file).unwrap();
        file.write_all_at([tables_ms, others_ms].map(u32::to_ne_bytes).as_flattened(), 0).unwrap();
    }
}
