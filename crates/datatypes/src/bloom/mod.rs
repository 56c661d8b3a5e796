//! Stores scalable Bloom filters, with the sizes and hashes of RedisBloom, so that filters travel both ways.
//!
//! ```text
//! head record   payload := id:u64be  bytes:u64be  header          always large; see [`Header`]
//! part          … id:u64be  block:u32be  →  the bytes from `block · BLOCK_BYTES` on; missing ones are 0
//! ```
//!
//! The bits of all layers lie one after another. A block without set bits is not stored, except block 0. So creating
//! a filter costs the same whatever its capacity, and adding an item writes at most one block for each hash.

mod header;

use std::collections::{BTreeMap, btree_map};
use std::ops::Range;

use bytes::Bytes;

pub use self::header::{BloomError, Header, Layer};
use crate::key::{self, PART_PREFIX};
use crate::keyspace::{Entry, Keyspace};
use crate::kv::{Kv, StoreError};
use crate::murmur::murmur64a;
use crate::record::{Record, Type, corrupt};

/// The length of a block in bytes. It is part of the stored format.
const BLOCK_BYTES: usize = 256;
const SEED: u64 = 0xc6a4_a793_5bd1_e995;

/// A handle to a Bloom filter.
#[derive(Debug, Clone)]
pub struct Bloom {
    prefix: [u8; PART_PREFIX],
    pub header: Header,
    /// The blocks that an edit has changed.
    changed: BTreeMap<usize, Vec<u8>>,
}

/// An entire filter in memory, as RESTORE decodes it.
#[derive(Debug, Clone, PartialEq)]
pub struct BloomValue {
    pub header: Header,
    /// The bits of each layer.
    pub bits: Vec<Bytes>,
}

impl Bloom {
    /// Opens the filter in `record`, which is stored at `key` in database `db`.
    pub fn of(record: &Record, db: u8, key: &[u8]) -> Result<Self, StoreError> {
        Self::under(record, &key::head_buf(db, key))
    }

    pub(crate) fn under(record: &Record, head: &[u8]) -> Result<Self, StoreError> {
        let header = record.payload.get(16..).and_then(Header::decode).ok_or_else(corrupt)?;
        Ok(Self { prefix: record.parts(head).ok_or_else(corrupt)?.from, header, changed: BTreeMap::new() })
    }

    /// Returns false if `item` was never added, and true if it probably was.
    pub fn contains(&self, kv: &mut dyn Kv, item: &[u8]) -> Result<bool, StoreError> {
        let hashes = hashes_of(item);
        'layers: for (range, layer) in self.header.placed() {
            for bit in layer.bits_of(hashes) {
                let (block, at) = split(range.start + bit / 8);
                let byte = match self.changed.get(&block) {
                    Some(changed) => changed[at],
                    None => kv.get(&self.key(block))?.and_then(|stored| stored.get(at).copied()).unwrap_or(0),
                };
                if byte >> (bit % 8) & 1 == 0 {
                    continue 'layers;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Returns these bytes of the stored layers.
    pub fn read(&self, kv: &mut dyn Kv, range: Range<usize>) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; range.len()];
        let first = range.start / BLOCK_BYTES;
        let end = self.key(range.end.div_ceil(BLOCK_BYTES));
        kv.scan(&self.key(first), &end, &mut |stored, block| {
            let start =
                stored.last_chunk().map_or(0, |block| u32::from_be_bytes(*block) as usize) * BLOCK_BYTES;
            let shared = start.max(range.start)..(start + block.len()).min(range.end);
            if !shared.is_empty() {
                bytes[shared.start - range.start..][..shared.len()]
                    .copy_from_slice(&block[shared.start - start..][..shared.len()]);
            }
            std::ops::ControlFlow::Continue(())
        })?;
        Ok(bytes)
    }

    fn block_mut(&mut self, kv: &mut dyn Kv, block: usize) -> Result<&mut Vec<u8>, StoreError> {
        let key = self.key(block);
        Ok(match self.changed.entry(block) {
            btree_map::Entry::Occupied(changed) => changed.into_mut(),
            btree_map::Entry::Vacant(vacant) => {
                let mut bytes = kv.get(&key)?.map(Vec::from).unwrap_or_default();
                bytes.resize(BLOCK_BYTES, 0);
                vacant.insert(bytes)
            }
        })
    }

    fn key(&self, block: usize) -> [u8; PART_PREFIX + 4] {
        let mut key = [0; PART_PREFIX + 4];
        key[..PART_PREFIX].copy_from_slice(&self.prefix);
        key[PART_PREFIX..].copy_from_slice(&(block as u32).to_be_bytes());
        key
    }
}

fn hashes_of(item: &[u8]) -> [u64; 2] {
    let first = murmur64a(item, SEED);
    [first, murmur64a(item, first)]
}

/// Returns the block of a byte, and its position in that block.
fn split(offset: usize) -> (usize, usize) {
    (offset / BLOCK_BYTES, offset % BLOCK_BYTES)
}

/// An open edit of a Bloom filter. Nothing is written before [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct BloomEdit<'a, 'kv> {
    keyspace: &'a mut Keyspace<'kv>,
    entry: Entry,
    expiry_ms: Option<u64>,
    bloom: Bloom,
}

impl<'kv> Keyspace<'kv> {
    /// Opens the filter at the entry's key for editing. The caller must have checked that the key has one.
    pub fn edit_bloom(&mut self, entry: Entry) -> Result<BloomEdit<'_, 'kv>, StoreError> {
        let record = entry.live().ok_or_else(corrupt)?;
        let bloom = Bloom::under(record, entry.head())?;
        let expiry_ms = record.expiry_ms;
        Ok(BloomEdit { keyspace: self, entry, expiry_ms, bloom })
    }

    /// Starts a filter without set bits that replaces the value at the entry's key when it is saved.
    pub fn create_bloom(
        &mut self,
        entry: Entry,
        header: Header,
        expiry_ms: Option<u64>,
    ) -> Result<BloomEdit<'_, 'kv>, StoreError> {
        let prefix = key::parts(entry.head(), self.fresh_id(&entry)?).from;
        let bloom = Bloom { prefix, header, changed: [(0, vec![0; BLOCK_BYTES])].into() };
        Ok(BloomEdit { keyspace: self, entry, expiry_ms, bloom })
    }
}

impl BloomEdit<'_, '_> {
    pub fn header(&self) -> &Header {
        &self.bloom.header
    }

    /// Adds an item, and returns true unless the filter probably had it. The inner error changes nothing.
    pub fn add(&mut self, item: &[u8]) -> Result<Result<bool, BloomError>, StoreError> {
        if self.bloom.contains(self.keyspace.kv, item)? {
            return Ok(Ok(false));
        }
        let (start, layer) = match self.bloom.header.count_item() {
            Ok(last) => last,
            Err(error) => return Ok(Err(error)),
        };
        for bit in layer.bits_of(hashes_of(item)) {
            let (block, at) = split(start + bit / 8);
            self.bloom.block_mut(self.keyspace.kv, block)?[at] |= 1 << (bit % 8);
        }
        Ok(Ok(true))
    }

    /// Overwrites the bytes of the layers from `offset` on.
    pub fn write(&mut self, mut offset: usize, mut bytes: &[u8]) -> Result<(), StoreError> {
        while !bytes.is_empty() {
            let (block, at) = split(offset);
            let (piece, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - at));
            let is_needed = piece.iter().any(|&byte| byte != 0)
                || self.bloom.changed.contains_key(&block)
                || self.keyspace.kv.get(&self.bloom.key(block))?.is_some();
            if is_needed {
                self.bloom.block_mut(self.keyspace.kv, block)?[at..at + piece.len()].copy_from_slice(piece);
            }
            (offset, bytes) = (offset + piece.len(), rest);
        }
        Ok(())
    }

    /// Writes the changed blocks and the head record. Returns true if anything changed.
    pub fn save(mut self) -> bool {
        let changed = std::mem::take(&mut self.bloom.changed);
        if changed.is_empty() {
            return false;
        }
        for (block, bytes) in changed {
            let last = bytes.iter().rposition(|&byte| byte != 0).unwrap_or(0);
            self.keyspace
                .kv
                .put(Bytes::copy_from_slice(&self.bloom.key(block)), Bytes::copy_from_slice(&bytes[..=last]));
        }
        let Bloom { prefix, header, .. } = self.bloom;
        let bytes = (header.bytes() as u64).to_be_bytes();
        let payload = Bytes::from([&prefix[PART_PREFIX - 8..], &bytes, &header.encode()].concat());
        let record =
            Record { kind: Type::Bloom, large: true, expiry_ms: self.expiry_ms, ..Record::string(payload) };
        self.keyspace.put(self.entry, &record);
        true
    }
}
