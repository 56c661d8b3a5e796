//! Stores the short elements of a hash or set that is written at once in *packs*, many to a part (ADR 111).
//!
//! ```text
//! part     … id:u64be  first:u24be  →  element*                     ordered by position and name
//! element  position:u32be  length name  length value                length := LEB128
//! ```
//!
//! The positions are divided into 2^`bits` equal ranges. `first` has the upper bytes of a range's first position, so a pack
//! sorts just before the single parts of its range. An element is either in its pack or a single part. A pack only ever loses
//! elements, and is deleted with its last.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::large::{Large, Part};
use crate::key::{PART_PREFIX, Parts};
use crate::kv::{Kv, KvMut, Splice, StoreError};
use crate::varint;

/// The bytes that the packs of a new collection have on average, at most. They have at least half as many.
const AVERAGE_BYTES_MAX: u64 = if cfg!(test) { 32 } else { 2 << 10 };
/// The most bytes of a pack. Further elements of its range become single parts.
const BYTES_MAX: usize = 4 * AVERAGE_BYTES_MAX as usize;
/// The most bytes of the name and value of an element in a pack.
const ELEMENT_BYTES_MAX: usize = if cfg!(test) { 6 } else { 256 };
/// The bytes of an element in a pack, beyond its name and value.
pub const ELEMENT_OVERHEAD_BYTES: usize = 6;
const FIRST_BYTES: usize = 3;
const BITS_MAX: u8 = 8 * FIRST_BYTES as u8;
/// The number of positions.
pub const POSITIONS: u64 = 1 << 32;

fn corrupt() -> StoreError {
    StoreError::Corrupt("pack of elements")
}

/// The division of a collection's positions among packs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Packs {
    bits: u8,
}

impl Packs {
    /// Decodes the byte of a head record, which is 0 for a collection without packs.
    pub fn decode(byte: u8) -> Result<Option<Self>, StoreError> {
        match byte.checked_sub(1) {
            Some(bits) if bits > BITS_MAX => Err(corrupt()),
            bits => Ok(bits.map(|bits| Self { bits })),
        }
    }

    pub fn encode(packs: Option<Self>) -> u8 {
        packs.map_or(0, |packs| packs.bits + 1)
    }

    /// Returns the first position of the range that has `position`.
    fn first(self, position: u32) -> u32 {
        position & !(u32::MAX >> self.bits)
    }

    fn key(self, parts: &Parts, position: u32) -> [u8; PART_PREFIX + FIRST_BYTES] {
        let mut key = [0; PART_PREFIX + FIRST_BYTES];
        key[..PART_PREFIX].copy_from_slice(&parts.from);
        key[PART_PREFIX..].copy_from_slice(&self.first(position).to_be_bytes()[..FIRST_BYTES]);
        key
    }

    /// Returns true if this is the store key of a pack.
    pub fn is_key(stored: &[u8]) -> bool {
        stored.len() == PART_PREFIX + FIRST_BYTES
    }

    /// Reads the pack of the range that has `position`.
    pub fn read(self, kv: &mut dyn Kv, parts: &Parts, position: u32) -> Result<Bytes, StoreError> {
        Ok(kv.get(&self.key(parts, position))?.unwrap_or_default())
    }

    /// Returns the value of an element, if that is in a pack.
    pub fn get(
        self,
        kv: &mut dyn Kv,
        parts: &Parts,
        (position, name): (u32, &[u8]),
    ) -> Result<Option<Bytes>, StoreError> {
        let pack = self.read(kv, parts, position)?;
        Ok(find(&pack, position, name)?.map(|(part, _)| pack.slice_ref(part.value)))
    }

    /// Takes an element out of its pack. Returns false if it is in none.
    pub fn remove(
        self,
        kv: &mut dyn KvMut,
        parts: &Parts,
        (position, name): (u32, &[u8]),
    ) -> Result<bool, StoreError> {
        let pack = self.read(kv, parts, position)?;
        let Some((_, range)) = find(&pack, position, name)? else { return Ok(false) };
        let key = Bytes::copy_from_slice(&self.key(parts, position));
        if range.len() == pack.len() {
            kv.delete(key);
        } else {
            kv.splice(key, pack, &[Splice { range, bytes: Default::default() }]);
        }
        Ok(true)
    }
}

/// Decodes the first element of `rest`, and advances `rest`.
#[inline(always)]
fn take<'a>(rest: &mut &'a [u8]) -> Option<Part<'a>> {
    let position = u32::from_be_bytes(rest.split_off(..size_of::<u32>())?.try_into().ok()?);
    let mut text = || {
        let len = varint::take(rest)?;
        rest.split_off(..len as usize)
    };
    Some(Part { position, name: text()?, value: text()?, expiry_ms: None })
}

/// Returns an element of a pack, with the range of its bytes.
fn find<'a>(
    pack: &'a [u8],
    position: u32,
    name: &[u8],
) -> Result<Option<(Part<'a>, std::ops::Range<usize>)>, StoreError> {
    let mut rest = pack;
    while !rest.is_empty() {
        let start = pack.len() - rest.len();
        let part = take(&mut rest).ok_or_else(corrupt)?;
        if part.position > position {
            break;
        }
        if part.position == position && part.name == name {
            return Ok(Some((part, start..pack.len() - rest.len())));
        }
    }
    Ok(None)
}

/// The pack that a scan has reached, whose elements it visits between the single parts.
#[derive(Default)]
pub(super) struct OpenPack {
    bytes: Vec<u8>,
    visited: usize,
}

impl OpenPack {
    pub fn open(&mut self, pack: &[u8]) {
        self.bytes.clear();
        self.bytes.extend_from_slice(pack);
        self.visited = 0;
    }

    /// Visits the remaining elements before a position and name, or all of them.
    #[inline]
    pub fn visit_before(
        &mut self,
        end: Option<(u32, &[u8])>,
        visit: &mut dyn FnMut(Part<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let mut rest = &self.bytes[self.visited..];
        while !rest.is_empty() {
            let part = take(&mut rest).ok_or_else(corrupt)?;
            if end.is_some_and(|end| (part.position, part.name) >= end) {
                break;
            }
            self.visited = self.bytes.len() - rest.len();
            if visit(part).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Returns the bytes that an element takes in a pack, or 0 if it is too long for one.
#[inline]
pub fn packed_bytes(name: &[u8], value: &[u8]) -> u64 {
    let bytes = name.len() + value.len();
    if bytes <= ELEMENT_BYTES_MAX { (bytes + ELEMENT_OVERHEAD_BYTES) as u64 } else { 0 }
}

/// Writes a new hash or set, whose distinct elements come in the order of their positions and names.
pub struct Packer {
    large: Large,
    packs: Packs,
    len: u64,
    /// The unfinished pack, and the first position of its range.
    pack: Vec<u8>,
    first: u32,
    /// The finished parts that are not in the store yet, and their bytes.
    parts: Vec<(Bytes, Bytes)>,
    parts_bytes: usize,
}

impl Packer {
    /// Begins to fill an empty collection, whose elements are expected to have `bytes` [in packs](packed_bytes).
    pub fn new(large: Large, bytes: u64) -> Self {
        let count = bytes.div_ceil(AVERAGE_BYTES_MAX).clamp(1, 1 << BITS_MAX);
        let packs = Packs { bits: count.next_power_of_two().ilog2() as u8 };
        Self { large, packs, len: 0, pack: Vec::new(), first: 0, parts: Vec::new(), parts_bytes: 0 }
    }

    #[inline]
    pub fn push(&mut self, position: u32, name: &[u8], value: &[u8]) {
        if self.packs.first(position) != self.first {
            self.finish_pack();
            self.first = self.packs.first(position);
        }
        self.len += 1;
        let bytes = packed_bytes(name, value) as usize;
        if bytes == 0 || self.pack.len() + bytes > BYTES_MAX {
            return self.add_part(self.large.single_part(position, name, value));
        }
        self.pack.extend_from_slice(&position.to_be_bytes());
        varint::put_bytes(&mut self.pack, name);
        varint::put_bytes(&mut self.pack, value);
    }

    fn finish_pack(&mut self) {
        if !self.pack.is_empty() {
            let key = self.packs.key(self.large.parts(), self.first);
            self.add_part((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&self.pack)));
            self.pack.clear();
            self.large.packs = Some(self.packs);
        }
    }

    fn add_part(&mut self, part: (Bytes, Bytes)) {
        self.parts_bytes += part.0.len() + part.1.len();
        self.parts.push(part);
    }

    /// Returns the bytes that [`Self::write`] would free.
    pub fn unwritten_bytes(&self) -> usize {
        self.parts_bytes
    }

    /// Stores the finished parts.
    pub fn write(&mut self, kv: &mut dyn KvMut) {
        for (key, value) in self.parts.drain(..) {
            kv.note_length(&key, None);
            kv.put(key, value);
        }
        self.parts_bytes = 0;
    }

    /// Stores all remaining parts, and returns the collection.
    pub fn finish(mut self, kv: &mut dyn KvMut) -> Large {
        self.finish_pack();
        self.write(kv);
        self.large.with_len(self.len)
    }
}
