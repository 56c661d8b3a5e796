//! A queue of bytes on the disk, which takes what an origin sends as fast as it arrives.
//!
//! Its files have no names, so nothing is left of them when the process dies, unless it is given a file to fill.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    fs::File,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    rc::Rc,
    time::Duration,
};

use anyhow::Context as _;
use tokio::{sync::Notify, time::sleep};

use super::{Halt, stop};

/// The bytes that wait in memory before a file is used, the size of a file, and that of one read.
const MEMORY_BYTES: usize = 1 << 20;
const FILE_BYTES: u64 = 64 << 20;
const READ_BYTES: usize = 256 << 10;
/// The number of paced pieces that fill the room, and the interval at which one looks for space.
const PIECES: u64 = 256;
const ROOM_POLL: Duration = Duration::from_millis(2);

/// The place and the limit that the spools of an import share.
pub(super) struct Room {
    pub dir: PathBuf,
    bytes_max: u64,
    pub used: Cell<u64>,
}

/// Creates the directory for a new file. A cleaner of temporary files may have removed it since the last one.
pub(super) fn made(dir: &std::path::Path) -> std::io::Result<&std::path::Path> {
    std::fs::create_dir_all(dir).map(|()| dir)
}

impl Room {
    /// Creates the directory, and fails if it cannot be written.
    pub fn open(dir: PathBuf, bytes_max: u64) -> anyhow::Result<Self> {
        let usable = made(&dir).and_then(daemon::files::check_writable);
        usable.with_context(|| {
            format!("correct the option `spool_dir`, because {} cannot be written", dir.display())
        })?;
        Ok(Self { dir, bytes_max, used: Cell::new(0) })
    }
}

#[derive(Default)]
struct Contents {
    /// The oldest bytes.
    memory: Vec<u8>,
    /// The files after those, each with the bounds of its unread bytes.
    files: VecDeque<(File, u64, u64)>,
    is_closed: bool,
    /// True if all bytes go into one file.
    is_one_file: bool,
}

pub(super) struct Spool {
    room: Rc<Room>,
    contents: RefCell<Contents>,
    changed: Notify,
}

impl Spool {
    pub fn new(room: Rc<Room>) -> Self {
        Self { room, contents: RefCell::default(), changed: Notify::new() }
    }

    /// Makes a new spool put all its bytes into this file. None may be taken until it is closed.
    pub fn fill(&self, file: File) {
        let contents = &mut *self.contents.borrow_mut();
        contents.files.push_back((file, 0, 0));
        contents.is_one_file = true;
    }

    pub fn push(&self, bytes: &[u8]) -> Result<(), Halt> {
        let (Room { dir, bytes_max, used }, contents) = (&*self.room, &mut *self.contents.borrow_mut());
        if used.get() + bytes.len() as u64 > *bytes_max {
            return stop(format!(
                "the origin has filled the spool of {bytes_max} bytes: raise the option \
                 `spool_bytes` to the size of its data, or import while it writes less"
            ));
        }
        if contents.files.is_empty() && contents.memory.len() < MEMORY_BYTES {
            contents.memory.extend_from_slice(bytes);
        } else if let Err(error) = contents.append(dir, bytes) {
            let dir = dir.display();
            let used = used.get();
            return stop(format!(
                "the spool in {dir} takes no more than {used} bytes ({error}): give `spool_dir` room for the origin's data"
            ));
        }
        used.set(used.get() + bytes.len() as u64);
        self.changed.notify_one();
        Ok(())
    }

    /// Pushes bytes, and waits for the reader while half of the room is used. The rest is left for the origin's commands.
    pub async fn push_paced(&self, bytes: &[u8]) -> Result<(), Halt> {
        let Room { bytes_max, used, .. } = &*self.room;
        for piece in bytes.chunks((bytes_max / PIECES).max(1) as usize) {
            while !self.is_empty() && used.get() > bytes_max / 2 {
                sleep(ROOM_POLL).await;
            }
            self.push(piece)?;
        }
        Ok(())
    }

    pub fn close(&self) {
        self.contents.borrow_mut().is_closed = true;
        self.changed.notify_one();
    }

    pub fn is_closed(&self) -> bool {
        self.contents.borrow().is_closed
    }

    pub fn is_empty(&self) -> bool {
        let contents = self.contents.borrow();
        contents.memory.is_empty() && contents.files.is_empty()
    }

    /// Waits for bytes, and appends some to `buffer`. Returns false at the end of a closed spool.
    pub async fn take(&self, buffer: &mut Vec<u8>) -> Result<bool, Halt> {
        // The spool is often ready, and the connections of this thread must be served meanwhile.
        tokio::task::yield_now().await;
        while self.is_empty() {
            if self.contents.borrow().is_closed {
                return Ok(false);
            }
            self.changed.notified().await;
        }
        let contents = &mut *self.contents.borrow_mut();
        let start = buffer.len();
        buffer.append(&mut contents.memory);
        if let Some((file, read, written)) = contents.files.front_mut().filter(|_| buffer.len() == start) {
            buffer.resize(start + READ_BYTES.min((*written - *read) as usize), 0);
            file.read_exact_at(&mut buffer[start..], *read)?;
            *read += (buffer.len() - start) as u64;
            contents.files.pop_front_if(|(_, read, written)| read == written);
        }
        self.room.used.set(self.room.used.get() - (buffer.len() - start) as u64);
        Ok(true)
    }
}

impl Contents {
    fn append(&mut self, dir: &std::path::Path, bytes: &[u8]) -> std::io::Result<()> {
        if self.files.back().is_none_or(|(.., written)| *written >= FILE_BYTES && !self.is_one_file) {
            self.files.push_back((tempfile::tempfile_in(made(dir)?)?, 0, 0));
        }
        let (file, _, written) = self.files.back_mut().expect("there is a file");
        file.write_all_at(bytes, *written).map(|()| *written += bytes.len() as u64)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        let contents = self.contents.get_mut();
        let unread = contents.memory.len() as u64
            + contents.files.iter().map(|(_, read, written)| written - read).sum::<u64>();
        self.room.used.set(self.room.used.get() - unread);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn bytes_come_out_in_order_and_a_full_spool_stops() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("not made yet");
        let room = Rc::new(Room::open(dir, 5 << 20).unwrap());
        std::fs::remove_dir(&room.dir).unwrap();
        let (spool, mut taken) = (Spool::new(room.clone()), Vec::new());
        let bytes = Vec::from_iter((0..6_000_000u32).map(|at| (at % 251) as u8));
        for (at, chunk) in bytes.chunks(300_000).enumerate() {
            spool.push(chunk).unwrap();
            assert!(at % 5 != 4 || spool.take(&mut taken).await.unwrap());
        }
        assert_matches!(spool.push(&bytes), Err(Halt::Stop(_)));
        spool.close();
        while spool.take(&mut taken).await.unwrap() {}
        assert!(taken == bytes && room.used.get() == 0);
    }
}
