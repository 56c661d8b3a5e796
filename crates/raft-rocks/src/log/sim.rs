//! An in-memory disk for simulations. It tracks which writes were synced, loses the others at a simulated
//! power loss, and can inject failures.

use std::{collections::BTreeMap, io, sync::Arc};

use parking_lot::Mutex;

use super::disk::{Disk, DiskFile};

/// The contents of a simulated file without its trailing zeros, and the file's full size.
#[derive(Clone, Default)]
struct Image {
    bytes: Vec<u8>,
    size: u64,
}

impl Image {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[offset..end].copy_from_slice(bytes);
        self.size = self.size.max(end as u64);
    }
}

enum Change {
    Write(usize, Vec<u8>),
    Reset { keep: u64, size: u64 },
}

impl Change {
    fn apply(&self, image: &mut Image) {
        match self {
            Change::Write(offset, bytes) => image.write(*offset, bytes),
            Change::Reset { keep, size } => {
                image.bytes.truncate(*keep as usize);
                image.size = *size;
            }
        }
    }
}

/// A simulated file: the contents that reads see, the contents that survive a power loss, and the unsynced
/// changes.
#[derive(Default)]
struct Contents {
    seen: Image,
    durable: Image,
    pending: Vec<Change>,
}

#[derive(Default)]
struct Faults {
    fail_writes: Option<io::ErrorKind>,
    fail_syncs: Option<io::ErrorKind>,
    capacity: Option<u64>,
    lie_about_sync: bool,
}

#[derive(Default)]
struct State {
    files: BTreeMap<String, Arc<Mutex<Contents>>>,
    durable_files: BTreeMap<String, Arc<Mutex<Contents>>>,
    faults: Faults,
    syncs: u64,
    /// The number of salts generated so far.
    salts: u64,
}

/// An in-memory disk that can simulate power loss and I/O errors. Clones share the same files, which outlive
/// the log stores opened on them.
#[derive(Clone, Default)]
pub struct SimDisk(Arc<Mutex<State>>);

impl SimDisk {
    /// Simulates a power loss, which discards all unsynced writes. The log store on this disk must not be
    /// used afterwards.
    pub fn power_loss(&self) {
        self.power_loss_keeping(0);
    }

    /// Simulates a power loss in which the first `bytes` bytes of each file's unsynced writes still reach the
    /// disk.
    pub fn power_loss_keeping(&self, bytes: usize) {
        let mut state = self.0.lock();
        state.files = state.durable_files.clone();
        for file in state.files.values() {
            let file = &mut *file.lock();
            let mut left = bytes;
            for change in file.pending.drain(..) {
                match change {
                    Change::Write(offset, bytes) => {
                        let kept = left.min(bytes.len());
                        file.durable.write(offset, &bytes[..kept]);
                        left -= kept;
                    }
                    reset if left > 0 => reset.apply(&mut file.durable),
                    _ => {}
                }
                if left == 0 {
                    break;
                }
            }
            file.pending.clear();
            file.seen = file.durable.clone();
        }
    }

    /// Makes the next write fail with an error of this kind.
    pub fn fail_next_write(&self, kind: io::ErrorKind) {
        self.0.lock().faults.fail_writes = Some(kind);
    }

    /// Makes the next sync fail. The affected writes stay readable, but later syncs do not make them durable.
    pub fn fail_next_sync(&self, kind: io::ErrorKind) {
        self.0.lock().faults.fail_syncs = Some(kind);
    }

    /// Limits the total size of all files, in bytes. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.lock().faults.capacity = bytes;
    }

    /// Enables or disables the deliberate bug in which syncs report success without making anything durable.
    pub fn lie_about_sync(&self, lie: bool) {
        self.0.lock().faults.lie_about_sync = lie;
    }

    /// Returns the number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Returns the contents of a file without its trailing zeros.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        Some(self.0.lock().files.get(name)?.lock().seen.bytes.clone())
    }

    /// Replaces the contents of a file durably, keeping the file's size.
    pub fn set_contents(&self, name: &str, bytes: &[u8]) {
        let state = self.0.lock();
        if let Some(file) = state.files.get(name) {
            let file = &mut *file.lock();
            file.seen.bytes = bytes.to_vec();
            file.durable = file.seen.clone();
            file.pending.clear();
        }
    }

    /// Returns an independent disk with the same contents, all of them durable.
    pub fn copy(&self) -> Self {
        let copy = |contents: &Arc<Mutex<Contents>>| {
            let seen = contents.lock().seen.clone();
            Arc::new(Mutex::new(Contents { durable: seen.clone(), seen, pending: Vec::new() }))
        };
        let files: BTreeMap<_, _> =
            self.0.lock().files.iter().map(|(name, file)| (name.clone(), copy(file))).collect();
        Self(Arc::new(Mutex::new(State { durable_files: files.clone(), files, ..State::default() })))
    }
}

impl State {
    fn reserve(&self, more: u64) -> io::Result<()> {
        let used: u64 = self.files.values().map(|file| file.lock().seen.size).sum();
        match self.faults.capacity {
            Some(capacity) if used + more > capacity => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }
}

impl Disk for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().files.keys().cloned().collect())
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.0.lock();
        state.reserve(bytes)?;
        let empty = Image { bytes: Vec::new(), size: bytes };
        let contents = Contents { seen: empty.clone(), durable: empty, pending: Vec::new() };
        let contents = Arc::new(Mutex::new(contents));
        state.files.insert(name.to_owned(), contents.clone());
        Ok(Arc::new(SimFile { contents, disk: self.0.clone() }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let contents = self.0.lock().files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(SimFile { contents, disk: self.0.clone() }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().files.remove(name).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        let file = state.files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.files.insert(to.to_owned(), file);
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        state.durable_files = state.files.clone();
        Ok(())
    }

    fn salt(&self) -> u64 {
        let mut state = self.0.lock();
        state.salts += 1;
        // Multiply so that consecutive salts differ in all of their bytes.
        state.salts.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }
}

struct SimFile {
    contents: Arc<Mutex<Contents>>,
    disk: Arc<Mutex<State>>,
}

impl SimFile {
    fn change(&self, change: Change) {
        let mut contents = self.contents.lock();
        change.apply(&mut contents.seen);
        contents.pending.push(change);
    }
}

impl DiskFile for SimFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.contents.lock().seen.size)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if let Some(kind) = self.disk.lock().faults.fail_writes.take() {
            return Err(kind.into());
        }
        self.change(Change::Write(offset as usize, bytes.to_vec()));
        Ok(())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let contents = self.contents.lock();
        if offset + buf.len() as u64 > contents.seen.size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let bytes = contents.seen.bytes.get(offset as usize..).unwrap_or_default();
        let known = bytes.len().min(buf.len());
        buf[..known].copy_from_slice(&bytes[..known]);
        buf[known..].fill(0);
        Ok(())
    }

    fn reset_tail(&self, keep: u64, bytes: u64) -> io::Result<()> {
        let size = self.size()?;
        self.disk.lock().reserve(bytes.saturating_sub(size))?;
        self.change(Change::Reset { keep, size: bytes });
        Ok(())
    }

    fn grow(&self, bytes: u64) -> io::Result<()> {
        self.reset_tail(self.size()?, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        let mut disk = self.disk.lock();
        disk.syncs += 1;
        let failure = disk.faults.fail_syncs.take();
        if disk.faults.lie_about_sync {
            return Ok(());
        }
        let contents = &mut *self.contents.lock();
        let pending = std::mem::take(&mut contents.pending);
        match failure {
            Some(kind) => Err(kind.into()),
            None => {
                pending.iter().for_each(|change| change.apply(&mut contents.durable));
                Ok(())
            }
        }
    }
}
