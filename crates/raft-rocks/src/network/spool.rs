//! Buffers an incoming snapshot until it is complete. openraft treats a failed installation as a disk error
//! and stops the replica, so an interrupted transfer must never reach the state machine.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures::{StreamExt, stream};

use crate::types::SnapshotData;

/// The number of snapshot bytes that are buffered in memory. The rest goes to a temporary file.
const MEMORY_BYTES: u64 = 16 << 20;
static NUMBER: AtomicU64 = AtomicU64::new(0);

/// A buffer for the chunks of an incoming snapshot, in memory at first and then in a temporary file.
pub(super) struct Spool {
    memory: Vec<Bytes>,
    memory_bytes: u64,
    /// The temporary file that holds, back to back, the chunks that did not fit into memory.
    file: Option<Arc<File>>,
    /// The offset and size of each chunk in the temporary file.
    places: Vec<(u64, usize)>,
    file_bytes: u64,
}

impl Spool {
    pub fn new() -> Self {
        Self { memory: Vec::new(), memory_bytes: 0, file: None, places: Vec::new(), file_bytes: 0 }
    }

    pub fn bytes(&self) -> u64 {
        self.memory_bytes + self.file_bytes
    }

    pub async fn push(&mut self, piece: Bytes, directory: &Path) -> io::Result<()> {
        if self.file.is_none() && self.memory_bytes + piece.len() as u64 <= MEMORY_BYTES {
            self.memory_bytes += piece.len() as u64;
            self.memory.push(piece);
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file.clone(),
            none => none.insert(Arc::new(unnamed_file(directory)?)).clone(),
        };
        let at = self.file_bytes;
        let size = piece.len();
        self.places.push((at, size));
        self.file_bytes += size as u64;
        run_blocking(move || file.write_all_at(&piece, at)).await
    }

    /// Returns the buffered chunks as a stream, in their original order and sizes.
    pub fn into_data(self) -> SnapshotData {
        let memory = stream::iter(self.memory.into_iter().map(Ok));
        let Some(file) = self.file else { return SnapshotData::new(memory) };
        let read = move |(at, size)| {
            let file = file.clone();
            run_blocking(move || {
                let mut piece = vec![0; size];
                file.read_exact_at(&mut piece, at)?;
                Ok(Bytes::from(piece))
            })
        };
        SnapshotData::new(memory.chain(stream::iter(self.places).then(read)))
    }
}

/// Runs blocking file I/O on tokio's blocking pool, so that other tasks do not wait for the disk.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Creates an unlinked temporary file in `directory`, which disappears when it is closed.
fn unnamed_file(directory: &Path) -> io::Result<File> {
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let path = directory.join(format!("incoming-{}-{number}.snapshot", std::process::id()));
    let file = OpenOptions::new().create(true).truncate(true).read(true).write(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn chunks_are_returned_unchanged() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let piece = |n: u8| Bytes::from(vec![n; (MEMORY_BYTES / 3) as usize + usize::from(n)]);
        let mut spool = Spool::new();
        for n in 0..7 {
            spool.push(piece(n), directory.path()).await.expect("written");
        }
        assert!(spool.file.is_some());
        let back: Vec<Bytes> = spool.into_data().try_collect().await.expect("read");
        assert_eq!(back, (0..7).map(piece).collect::<Vec<_>>());
        assert_eq!(std::fs::read_dir(directory.path()).expect("listed").count(), 0);
    }
}
