//! Reads a RocksDB checkpoint page by page, to send it as a Raft snapshot.

use std::{io, ops::Bound};

use bytes::Bytes;
use commands::wire::put_bytes;

use super::Checkpoint;

/// The target size of a snapshot page in bytes. A page ends with the first key-value pair that reaches this
/// size.
const PAGE_BYTES: usize = 1 << 20;

/// A reader over a RocksDB checkpoint that returns its key-value pairs in pages. Dropping it deletes the
/// checkpoint.
pub struct Pages {
    checkpoint: Checkpoint,
    /// The position at which the next page starts. `None` after the last page.
    next: Option<Bound<Vec<u8>>>,
}

impl Pages {
    pub fn new(checkpoint: Checkpoint) -> Self {
        Self { checkpoint, next: Some(Bound::Included(Vec::new())) }
    }

    /// Returns the next page of pairs in key order (length-prefixed key, length-prefixed value, …), or `None`
    /// at the end.
    pub fn next_page(&mut self) -> io::Result<Option<Bytes>> {
        let Some(next) = &self.next else { return Ok(None) };
        let mut iterator = self.checkpoint.pairs();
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
