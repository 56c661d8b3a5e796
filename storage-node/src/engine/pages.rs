//! Reads a RocksDB checkpoint page by page, to send it as a Raft snapshot.

use std::{fs, io, ops::Bound, path::PathBuf};

use bytes::Bytes;
use commands::wire::put_bytes;
use rocksdb::{DB, checkpoint::Checkpoint};

/// The target size of a snapshot page in bytes. A page ends with the first key-value pair that reaches this
/// size.
const PAGE_BYTES: usize = 1 << 20;

/// A reader over a RocksDB checkpoint that returns its key-value pairs in pages. Dropping it deletes the
/// checkpoint.
pub struct Pages {
    db: Option<DB>,
    path: PathBuf,
    /// The position at which the next page starts. `None` after the last page.
    next: Option<Bound<Vec<u8>>>,
}

impl Pages {
    pub(super) fn of_checkpoint(db: &DB, path: PathBuf) -> io::Result<Self> {
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        let checkpoint = Checkpoint::new(db).map_err(io::Error::other)?;
        checkpoint.create_checkpoint(&path).map_err(io::Error::other)?;
        let frozen =
            DB::open_for_read_only(&rocksdb::Options::default(), &path, false).map_err(io::Error::other)?;
        Ok(Self { db: Some(frozen), path, next: Some(Bound::Included(Vec::new())) })
    }

    /// Returns the next page of pairs in key order (length-prefixed key, length-prefixed value, …), or `None`
    /// at the end.
    pub fn next_page(&mut self) -> io::Result<Option<Bytes>> {
        let (Some(db), Some(next)) = (&self.db, &self.next) else { return Ok(None) };
        let mut iterator = db.raw_iterator();
        match next {
            Bound::Included(key) => iterator.seek(key),
            Bound::Excluded(key) => {
                iterator.seek(key);
                if iterator.key() == Some(key) {
                    iterator.next();
                }
            }
            Bound::Unbounded => iterator.seek_to_first(),
        }
        let mut page = Vec::with_capacity(PAGE_BYTES + 4096);
        while page.len() < PAGE_BYTES {
            let Some((key, value)) = iterator.item() else {
                iterator.status().map_err(io::Error::other)?;
                self.next = None;
                break;
            };
            put_bytes(&mut page, key);
            put_bytes(&mut page, value);
            self.next = Some(Bound::Excluded(key.to_vec()));
            iterator.next();
        }
        Ok((!page.is_empty()).then(|| Bytes::from(page)))
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        self.db = None;
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot delete a snapshot directory");
        }
    }
}
