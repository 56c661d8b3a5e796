//! The layout of a large string: chunks of equal size, so that a command touches only those that it names.
//!
//! ```text
//! payload of the head record := id:u64be  len:u64be
//! part                       := … id:u64be  index:u32be  →  the bytes from `index · CHUNK_BYTES` on
//! ```
//!
//! Bytes that no chunk has are zero, so a sparse bitmap stores only the chunks with set bits. Chunk 0 is always
//! stored, and no chunk reaches beyond `len`.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use crate::key::{self, PART_PREFIX};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::{Record, Type};

/// The length of a chunk in bytes. It is part of the stored format.
pub const CHUNK_BYTES: usize = 8 << 10;
/// The most chunks that are deleted or overwritten one by one. A range deletion costs later reads more.
const SHORT_CHUNKS_MAX: usize = 128;
/// The length that no valid string reaches, in bytes.
const BYTES_MAX: u64 = 1 << 32;

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// The callback of a walk over a string, called with the offset and the bytes of each piece.
pub type VisitChunk<'a> = dyn FnMut(usize, &[u8]) -> ControlFlow<()> + 'a;

/// A handle to a large string.
#[derive(Debug, Clone, Copy)]
pub struct Chunked {
    prefix: [u8; PART_PREFIX],
    pub len: usize,
}

impl Chunked {
    /// Creates a handle to a new, empty string `id` in the slot and database of `head`.
    pub fn new(head: &[u8], id: u64) -> Self {
        Self { prefix: key::parts(head, id).from, len: 0 }
    }

    /// Decodes the handle from `record`, stored under `head`. Returns `None` unless that is a valid large string.
    pub fn of(record: &Record, head: &[u8]) -> Option<Self> {
        let parts = record.parts(head).filter(|_| record.kind == Type::String)?;
        let len = u64::from_be_bytes(record.payload[8..].try_into().ok()?);
        (len < BYTES_MAX).then_some(Self { prefix: parts.from, len: len as usize })
    }

    /// Returns the head record of the string.
    pub fn record(&self, expiry_ms: Option<u64>) -> Record {
        let payload = [&self.prefix[PART_PREFIX - 8..], &(self.len as u64).to_be_bytes()].concat();
        Record { large: true, expiry_ms, ..Record::string(payload.into()) }
    }

    /// Returns true if the string has few enough chunks to delete or overwrite each.
    pub fn is_short(&self) -> bool {
        self.len <= SHORT_CHUNKS_MAX * CHUNK_BYTES
    }

    /// Visits the bytes in `range` in pieces of at most one chunk.
    pub fn each(
        &self,
        kv: &mut dyn Kv,
        range: Range<usize>,
        visit: &mut VisitChunk<'_>,
    ) -> Result<(), StoreError> {
        for (index, within) in pieces(range) {
            let chunk = kv.get(&self.key(index))?.unwrap_or_default();
            let stored_end = chunk.len().clamp(within.start, within.end);
            let stored = chunk.get(within.start..stored_end).unwrap_or_default();
            for (at, bytes) in [(within.start, stored), (stored_end, &ZEROS[stored_end..within.end])] {
                if !bytes.is_empty() && visit(index * CHUNK_BYTES + at, bytes).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Overwrites the string from `offset` on. The bytes must end within `len`.
    pub fn write(&self, kv: &mut dyn KvMut, offset: usize, bytes: &[u8]) -> Result<(), StoreError> {
        let mut rest = bytes;
        for (index, within) in pieces(offset..offset + bytes.len()) {
            let (key, piece);
            (key, (piece, rest)) = (self.key(index), rest.split_at(within.len()));
            let old =
                if piece.len() < CHUNK_BYTES { kv.get(&key)?.unwrap_or_default() } else { Bytes::new() };
            let mut chunk = Vec::with_capacity(old.len().max(within.end));
            chunk.extend_from_slice(&old);
            chunk.resize(old.len().max(within.end), 0);
            chunk[within].copy_from_slice(piece);
            kv.put(Bytes::copy_from_slice(&key), chunk.into());
        }
        Ok(())
    }

    /// Makes `value` the whole string.
    pub fn replace(&mut self, kv: &mut dyn KvMut, value: &[u8]) {
        let count = value.len().div_ceil(CHUNK_BYTES).max(1);
        self.truncate(kv, count);
        for index in 0..count {
            let chunk = &value[index * CHUNK_BYTES..value.len().min((index + 1) * CHUNK_BYTES)];
            kv.put(Bytes::copy_from_slice(&self.key(index)), Bytes::copy_from_slice(chunk));
        }
        self.len = value.len();
    }

    /// Deletes all chunks but the first `kept`.
    pub(super) fn truncate(&self, kv: &mut dyn KvMut, kept: usize) {
        (kept..self.len.div_ceil(CHUNK_BYTES))
            .for_each(|index| kv.delete(Bytes::copy_from_slice(&self.key(index))));
    }

    /// Panics unless the stored chunks are valid. Returns their number.
    pub(crate) fn check(&self, kv: &mut dyn Kv) -> u64 {
        let mut count = 0;
        for (index, within) in pieces(0..self.len) {
            let chunk = kv.get(&self.key(index)).expect("a readable chunk");
            assert!(chunk.as_ref().map_or(index > 0, |chunk| chunk.len() <= within.end), "chunk {index}");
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
