//! The layout of a large string: chunks of equal size, so that a command touches only those that it names.
//!
//! ```text
//! payload of the head record := id:u64be  len:u64be
//! part                       := … id:u64be  index:u32be  →  the bytes from `index · CHUNK_BYTES` on
//! ```
//!
//! Bytes that no chunk has are zero, so a sparse bitmap stores only the chunks with set bits. Chunk 0 is always
//! stored, and no chunk reaches beyond `len`. The head record may have the mark [`DENSE`], which says that every byte is
//! stored. The lengths of the chunks then follow from `len`, so a write need not read the chunks that it replaces. Builds
//! that do not know the mark drop it whenever they change `len`.

use std::ops::{ControlFlow, Range};

use bytes::{Buf as _, Bytes};

use crate::key::{self, PART_PREFIX};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::{Record, StringForm, Type};

/// The length of a chunk in bytes. It is part of the stored format.
pub const CHUNK_BYTES: usize = 8 << 10;
/// The most chunks that are deleted or overwritten one by one. A range deletion costs later reads more.
const SHORT_CHUNKS_MAX: usize = 128;
/// The length that no valid string reaches, in bytes.
const BYTES_MAX: u64 = 1 << 32;
/// The form of a large string without holes.
const DENSE: StringForm = StringForm::Text;

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// The callback of a walk over a string, called with the offset and the bytes of each piece.
pub type VisitChunk<'a> = dyn FnMut(usize, &[u8]) -> ControlFlow<()> + 'a;

/// A handle to a large string.
#[derive(Debug, Clone, Copy)]
pub struct Chunked {
    prefix: [u8; PART_PREFIX],
    pub len: usize,
    is_dense: bool,
}

impl Chunked {
    /// Creates a handle to a new, empty string `id` in the slot and database of `head`.
    pub fn new(head: &[u8], id: u64) -> Self {
        Self { prefix: key::parts(head, id).from, len: 0, is_dense: false }
    }

    /// Decodes the handle from `record`, stored under `head`. Returns `None` unless that is a valid large string.
    pub fn of(record: &Record, head: &[u8]) -> Option<Self> {
        let parts = record.parts(head).filter(|_| record.kind == Type::String)?;
        let len = u64::from_be_bytes(record.payload[8..].try_into().ok()?);
        let is_dense = record.form == DENSE;
        (len < BYTES_MAX).then_some(Self { prefix: parts.from, len: len as usize, is_dense })
    }

    /// Returns the head record of the string.
    pub fn record(&self, expiry_ms: Option<u64>) -> Record {
        let payload = [&self.prefix[PART_PREFIX - 8..], &(self.len as u64).to_be_bytes()].concat();
        let form = if self.is_dense { DENSE } else { StringForm::Natural };
        Record { large: true, form, expiry_ms, ..Record::string(payload.into()) }
    }

    /// Returns true if the string has few enough chunks to delete or overwrite each.
    pub fn is_short(&self) -> bool {
        self.len <= SHORT_CHUNKS_MAX * CHUNK_BYTES
    }

    /// Visits the bytes in `range` in pieces of at most one chunk, each with its offset.
    pub fn each(
        &self,
        kv: &mut dyn Kv,
        range: Range<usize>,
        mut visit: impl FnMut(usize, Bytes) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        for (index, within) in pieces(range) {
            let mut stored = kv.get(&self.key(index))?.unwrap_or_default();
            stored.truncate(within.end);
            stored.advance(within.start.min(stored.len()));
            let stored_end = within.start + stored.len();
            let zeros = Bytes::from_static(&ZEROS[stored_end..within.end]);
            for (at, bytes) in [(within.start, stored), (stored_end, zeros)] {
                if !bytes.is_empty() && visit(index * CHUNK_BYTES + at, bytes).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Overwrites the string from `offset` on, and lengthens it as far as needed.
    pub fn write(&mut self, kv: &mut dyn KvMut, offset: usize, bytes: &[u8]) -> Result<(), StoreError> {
        let mut rest = bytes;
        for (index, within) in pieces(offset..offset + bytes.len()) {
            let piece;
            (piece, rest) = rest.split_at(within.len());
            if piece.len() == CHUNK_BYTES {
                self.put(kv, index, piece);
                continue;
            }
            let key = self.key(index);
            let old = kv.get(&key)?.unwrap_or_default();
            let mut chunk = Vec::with_capacity(old.len().max(within.end));
            chunk.extend_from_slice(&old);
            chunk.resize(old.len().max(within.end), 0);
            chunk[within].copy_from_slice(piece);
            kv.put(Bytes::copy_from_slice(&key), chunk.into());
        }
        self.is_dense &= offset <= self.len;
        self.len = self.len.max(offset + bytes.len());
        Ok(())
    }

    /// Makes `value` the whole string.
    pub fn replace(&mut self, kv: &mut dyn KvMut, value: &[u8]) {
        let count = value.len().div_ceil(CHUNK_BYTES).max(1);
        self.truncate(kv, count);
        for index in 0..count {
            self.put(kv, index, &value[index * CHUNK_BYTES..value.len().min((index + 1) * CHUNK_BYTES)]);
        }
        (self.len, self.is_dense) = (value.len(), true);
    }

    /// Appends to a new string whose chunks are all full.
    pub(crate) fn extend(&mut self, kv: &mut dyn KvMut, bytes: &[u8]) {
        for (index, chunk) in (self.len / CHUNK_BYTES..).zip(bytes.chunks(CHUNK_BYTES)) {
            self.put(kv, index, chunk);
        }
        (self.len, self.is_dense) = (self.len + bytes.len(), true);
    }

    /// Deletes all chunks but the first `kept`.
    pub(super) fn truncate(&self, kv: &mut dyn KvMut, kept: usize) {
        for index in kept..self.len.div_ceil(CHUNK_BYTES) {
            let key = self.key_to_replace(kv, index);
            kv.delete(key);
        }
    }

    fn put(&self, kv: &mut dyn KvMut, index: usize, chunk: &[u8]) {
        let key = self.key_to_replace(kv, index);
        let chunk = kv.share(chunk);
        kv.put(key, chunk);
    }

    /// Returns the key of a chunk that is about to be replaced, and tells the store its length if that is known.
    fn key_to_replace(&self, kv: &mut dyn KvMut, index: usize) -> Bytes {
        let key = self.key(index);
        match self.len.saturating_sub(index * CHUNK_BYTES) {
            0 if index > 0 => kv.note_length(&key, None),
            len @ 1.. if self.is_dense => kv.note_length(&key, Some(len.min(CHUNK_BYTES))),
            _ => {}
        }
        Bytes::copy_from_slice(&key)
    }

    /// Panics unless the stored chunks are valid. Returns their number.
    pub(crate) fn check(&self, kv: &mut dyn Kv) -> u64 {
        let mut count = 0;
        for (index, within) in pieces(0..self.len) {
            let chunk = kv.get(&self.key(index)).expect("a readable chunk");
            assert!(chunk.as_ref().map_or(index > 0, |chunk| chunk.len() <= within.end), "chunk {index}");
            let is_full = chunk.as_ref().is_some_and(|chunk| chunk.len() == within.end);
            assert!(is_full || !self.is_dense, "chunk {index} has a hole");
            count += u64::from(chunk.is_some());
        }
        count
    }

    fn key(&self, index: usize) -> [u8; PART_PREFIX + 4] {
        let mut key = [0; PART_PREFIX + 4];
        key[..PART_PREFIX].copy_from_slice(&self.prefix);
        key[PART_PREFIX..].copy_from_slice(&(index as u32).to_be_bytes());
        key
    }
}

/// Returns the index of each chunk that `range` touches, with the part of the chunk that it covers.
fn pieces(range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    let end = if range.is_empty() { 0 } else { range.end.div_ceil(CHUNK_BYTES) };
    (range.start / CHUNK_BYTES..end).map(move |index| {
        let first = index * CHUNK_BYTES;
        (index, range.start.saturating_sub(first)..CHUNK_BYTES.min(range.end - first))
    })
}
