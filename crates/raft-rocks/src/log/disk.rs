//! The file system interface of the log: a flat directory of files that are read and written at offsets.

use std::{
    fs::{File, OpenOptions},
    hash::{BuildHasher, RandomState},
    io,
    os::{fd::AsRawFd, unix::fs::FileExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// A directory that holds only the files of one log.
pub trait Disk: Send + Sync + 'static {
    /// Returns the names of all files in the directory.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates a file of `bytes` zeros and reserves its disk space.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn DiskFile>>;
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn remove(&self, name: &str) -> io::Result<()>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Makes earlier creations, renamings and deletions of files durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Returns a new random number, which clients cannot guess, to salt the checksums of a segment.
    fn salt(&self) -> u64;
}

/// A preallocated log file. It is written from front to back, and the unwritten rest reads as zeros.
pub trait DiskFile: Send + Sync + 'static {
    fn size(&self) -> io::Result<u64>;
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Reads exactly `buf.len()` bytes at `offset`, or fails.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;
    /// Truncates the file to `keep` bytes and then extends it with reserved zeros to `bytes`.
    fn reset_tail(&self, keep: u64, bytes: u64) -> io::Result<()>;
    /// Extends the file with reserved zeros to `bytes`, or leaves it as it is.
    fn grow(&self, bytes: u64) -> io::Result<()>;
    /// Makes the file's contents durable.
    fn sync(&self) -> io::Result<()>;
}

/// A log directory on the real file system, locked against other processes.
pub struct RealDisk {
    dir: PathBuf,
    handle: File,
    _lock: File,
}

const LOCK: &str = "LOCK";

impl RealDisk {
    /// Opens and locks the directory, creating it if necessary.
    pub fn open(dir: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(LOCK))?;
        lock.try_lock().map_err(|error| {
            io::Error::new(io::ErrorKind::ResourceBusy, format!("{} is in use: {error}", dir.display()))
        })?;
        Ok(Self { handle: File::open(dir)?, dir: dir.to_owned(), _lock: lock })
    }
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            if let Ok(name) = entry?.file_name().into_string()
                && name != LOCK
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.dir.join(name);
        let file = OpenOptions::new().create_new(true).read(true).write(true).open(&path)?;
        if let Err(error) = reserve(&file, bytes).and_then(|()| file.sync_all()) {
            // Deleting is best effort, because the next start removes an unfinished segment.
            let _ = std::fs::remove_file(&path);
            return Err(error);
        }
        Ok(Arc::new(RealFile::new(file)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.dir.join(name))?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.dir.join(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.dir.join(from), self.dir.join(to))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    fn salt(&self) -> u64 {
        // `RandomState` takes its keys from the operating system's random source.
        RandomState::new().hash_one(0)
    }
}

/// A real log file that writes zeros ahead of its data.
///
/// The first write to a reserved block changes file system metadata, which the next sync must journal.
/// Writing zeros in large steps pays that cost once for many syncs, unless the writes themselves are large.
struct RealFile {
    file: File,
    /// The offset up to which the file has been written with data or zeros.
    filled: AtomicU64,
}

const FILL_BYTES: u64 = 512 << 10;
static ZEROS: [u8; FILL_BYTES as usize] = [0; FILL_BYTES as usize];

impl RealFile {
    fn new(file: File) -> Self {
        Self { file, filled: AtomicU64::new(0) }
    }

    /// Writes up to `FILL_BYTES` zeros starting at the offset `end`.
    fn fill_from(&self, end: u64) -> io::Result<()> {
        let until = (end + FILL_BYTES).min(self.size()?);
        if until > end {
            self.file.write_all_at(&ZEROS[..(until - end) as usize], end)?;
        }
        self.filled.store(until.max(end), Ordering::Relaxed);
        Ok(())
    }
}

impl DiskFile for RealFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)?;
        let end = offset + bytes.len() as u64;
        let is_short = (bytes.len() as u64) < FILL_BYTES / 4;
        if end > self.filled.load(Ordering::Relaxed) && is_short { self.fill_from(end) } else { Ok(()) }
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn reset_tail(&self, keep: u64, bytes: u64) -> io::Result<()> {
        self.file.set_len(keep)?;
        self.filled.store(keep, Ordering::Relaxed);
        reserve(&self.file, bytes)?;
        self.file.sync_all()
    }

    fn grow(&self, bytes: u64) -> io::Result<()> {
        let size = self.size()?;
        // A reservation that fails may keep the blocks that it got.
        reserve(&self.file, bytes).or_else(|error| self.file.set_len(size).and(Err(error)))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Reserves disk space for a file, so that writes within it need no allocation and cannot run out of space.
#[allow(unsafe_code)]
fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    let len = libc::off_t::try_from(bytes).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open for the duration of the call, which touches no memory of ours.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, len) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}
