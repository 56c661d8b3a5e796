//! Reads a RocksDB checkpoint page by page, to send it as a Raft snapshot.

use std::io;

use bytes::Bytes;
use commands::wire::put_bytes;

use super::{Checkpoint, Position};

/// The target size of a snapshot page in bytes. A page ends with the first key-value pair that reaches this
/// size.
const PAGE_BYTES: usize = 1 << 20;

/// A reader over a RocksDB checkpoint that returns its key-value pairs in pages. Dropping it deletes the
/// checkpoint.
pub struct Pages {
    checkpoint: Checkpoint,
    /// The position at which the next page starts. `None` after the last page.
    next: Option<Position>,
}

impl Pages {
    pub fn new(checkpoint: Checkpoint) -> Self {
        Self { checkpoint, next: Some(Position::default()) }
    }

    /// Returns the next page of pairs in key order (length-prefixed key, length-prefixed value, …), or `None`
    /// at the end.
    pub fn next_page(&mut self) -> io::Result<Option<Bytes>> {
        let Some(next) = self.next.take() else { return Ok(None) };
        let mut pairs = self.checkpoint.pairs_at(next);
        let mut page = Vec::with_capacity(PAGE_BYTES + 4096);
        while let Some((key, value)) = pairs.item().filter(|_| page.len() < PAGE_BYTES) {
            put_bytes(&mut page, key);
            put_bytes(&mut page, value);
            pairs.next();
        }
        self.next = pairs.into_position().map_err(io::Error::other)?;
        Ok((!page.is_empty()).then(|| Bytes::from(page)))
    }
}
