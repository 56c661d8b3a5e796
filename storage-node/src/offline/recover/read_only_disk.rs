//! A read-only disk for inspecting a Raft log: the log recovers as at a normal start, but all writes are
//! discarded.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::PathBuf, sync::Arc};

use raft_rocks::log::{Disk, DiskFile};

/// A log directory that is read from the file system and ignores all writes.
pub struct ReadOnlyDisk(PathBuf);

impl ReadOnlyDisk {
    pub fn new(dir: PathBuf) -> Self {
        Self(dir)
    }
}

impl Disk for ReadOnlyDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let entries = match self.0.read_dir() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn create(&self, _: &str, bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ReadOnlyFile { file: None, bytes }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = File::open(self.0.join(name))?;
        Ok(Arc::new(ReadOnlyFile { bytes: file.metadata()?.len(), file: Some(file) }))
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn salt(&self) -> u64 {
        0
    }
}

/// A log file that ignores writes: either an existing file, or a placeholder for one that the log wanted to
/// create.
struct ReadOnlyFile {
    file: Option<File>,
    bytes: u64,
}

impl DiskFile for ReadOnlyFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.bytes)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        match &self.file {
            Some(file) => file.read_exact_at(buf, offset),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn reset_tail(&self, _: u64, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn grow(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
