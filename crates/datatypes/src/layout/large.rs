//! Reads and writes the elements of a large collection, each of which is a separate key-value pair (a part),
//! unless the collection has [pages](super::tree) or [packs](super::packs).

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};

use super::Chunked;
use super::field_expiry::FieldExpiry;
use super::packs::{OpenPack, Packer, Packs, packed_bytes};
use super::tree::{Key, Pages, Start, Tree};
use crate::key::{self, KeyBuf, PART_PREFIX, Range};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::{Record, Type, corrupt};

const FORM_PLAIN: u8 = 0;
/// The format byte of a stored field that expires. The expiry time precedes the value.
const FORM_EXPIRING: u8 = 1;
const POSITION_BYTES: usize = 4;
/// The key prefix, within a collection, of parts that are not elements. Sorts after every element's position.
pub(crate) const OTHER_PARTS: [u8; POSITION_BYTES] = [0xFF; POSITION_BYTES];
/// The number of parts that COPY reads in one scan.
const COPY_CHUNK: usize = 512;
/// The bytes that COPY packs in one scan, and the elements from which it estimates the size of all.
const PACKED_CHUNK_BYTES: usize = if cfg!(test) { 32 } else { 1 << 20 };
const SAMPLE_ELEMENTS: u64 = 64;
/// The bits of the length in the head record of a hash or set.
const LEN_BITS: u32 = 56;

/// The callback of a scan over a large collection, called with the position, name and value of each element.
pub type VisitPart<'a> = dyn FnMut(u32, &[u8], &[u8]) -> ControlFlow<()> + 'a;

/// One stored element of a large collection, borrowed from the store.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    pub position: u32,
    pub name: &'a [u8],
    pub value: &'a [u8],
    pub expiry_ms: Option<u64>,
}

/// A handle to a large collection: the metadata from its head record and the key range of its parts.
#[derive(Debug, Clone)]
pub struct Large {
    id: u64,
    len: u64,
    /// The field expiry metadata of a hash in which a field has ever had an expiry; see
    /// [`super::field_expiry`].
    pub(crate) expiring: Option<FieldExpiry>,
    /// The type-specific bytes that follow the length in the head record.
    rest: Bytes,
    is_sorted: bool,
    pub(super) packs: Option<Packs>,
    pub(super) range: Range<PART_PREFIX>,
    /// The time at which the collection is read. Fields that have expired by then are hidden.
    now_ms: u64,
    /// The number of expired fields that are still stored, or 0 if they have not been counted.
    expired: u64,
}

impl Large {
    /// Creates a handle to a new, empty collection `id` in the slot and database of `head`.
    pub fn new(head: &[u8], id: u64) -> Self {
        let range = key::parts(head, id);
        Self {
            id,
            len: 0,
            expiring: None,
            rest: Bytes::new(),
            is_sorted: false,
            packs: None,
            range,
            now_ms: 0,
            expired: 0,
        }
    }

    /// Decodes the handle from `record`, stored under `head`. Returns `None` unless the record is a large
    /// collection.
    pub fn of(record: &Record, head: &[u8]) -> Result<Option<Self>, StoreError> {
        let Some(id) = record.collection_id() else { return Ok(None) };
        let (fields, _) = record.payload.split_first_chunk::<16>().ok_or_else(corrupt)?;
        let len = u64::from_be_bytes(*fields.last_chunk().ok_or_else(corrupt)?);
        let (packs, len) = match record.kind {
            Type::Hash | Type::Set => (Packs::decode((len >> LEN_BITS) as u8)?, len % (1 << LEN_BITS)),
            _ => (None, len),
        };
        let rest = record.payload.slice(16..);
        let expiring = FieldExpiry::read(&rest).filter(|_| record.kind == Type::Hash);
        let rest = if expiring.is_some() { Bytes::new() } else { rest };
        let range = key::parts(&record.place_of_parts(head), id);
        Ok(Some(Self {
            id,
            len,
            expiring,
            rest,
            is_sorted: record.kind == Type::SortedSet,
            packs,
            range,
            now_ms: 0,
            expired: 0,
        }))
    }

    /// Returns a handle that hides the fields which have expired at `now_ms`.
    pub fn at(self, now_ms: u64) -> Self {
        Self { now_ms, ..self }
    }

    /// Counts the expired fields that are still stored, so that the visible length excludes them.
    pub fn counted(self, kv: &mut dyn Kv) -> Result<Self, StoreError> {
        let expired = self.count_expired(kv, self.now_ms)?;
        Ok(Self { expired, ..self })
    }

    /// Encodes the collection's metadata as the payload of its head record.
    pub fn payload(&self) -> Bytes {
        let mut payload = BytesMut::with_capacity(32 + self.rest.len());
        payload.put_u64(self.id);
        payload.put_u64(u64::from(Packs::encode(self.packs)) << LEN_BITS | self.len);
        self.expiring.into_iter().for_each(|expiring| expiring.write(&mut payload));
        payload.put_slice(&self.rest);
        payload.freeze()
    }

    /// Returns the type-specific bytes that follow the length in the head record.
    pub fn rest(&self) -> &[u8] {
        &self.rest
    }

    pub fn with_rest(self, rest: Bytes) -> Self {
        Self { rest, ..self }
    }

    pub(crate) fn with_len(self, len: u64) -> Self {
        Self { len, ..self }
    }

    /// Returns the pages of a sorted set that has them. Their state is shorter than that of any rank index.
    pub(crate) fn pages(&self) -> Option<Pages> {
        let state = self.rest[..].try_into().ok().filter(|_| self.is_sorted)?;
        Some(Pages::open(&self.range, state))
    }

    pub(crate) fn has_packs(&self) -> bool {
        self.packs.is_some()
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the store keys of the collection's parts.
    pub fn parts(&self) -> &Range<PART_PREFIX> {
        &self.range
    }

    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns the number of elements. Excludes expired fields only if [`Self::counted`] was called first.
    pub fn live_len(&self) -> u64 {
        self.len.saturating_sub(self.expired)
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, kv: &mut dyn Kv, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.field(kv, name)?.map(|(value, _)| value))
    }

    /// Returns the value and expiry time of the element `name`, unless the element is missing or expired.
    pub fn field(&self, kv: &mut dyn Kv, name: &[u8]) -> Result<Option<(Bytes, Option<u64>)>, StoreError> {
        if let Some(pages) = self.pages() {
            return Ok(pages.get(kv, Tree::Members, member_key(name))?.map(|value| (value, None)));
        }
        let position = position(name);
        if let Some(packs) = self.packs
            && let Some(value) = packs.get(kv, &self.range, (position, name))?
        {
            return Ok(Some((value, None)));
        }
        let stored = kv.get(&self.part_at(position, name))?.map(decode).transpose()?;
        Ok(stored.filter(|(_, expiry_ms)| self.is_live(*expiry_ms)))
    }

    fn is_live(&self, expiry_ms: Option<u64>) -> bool {
        expiry_ms.is_none_or(|when| when > self.now_ms)
    }

    /// Takes an element out of its pack. Returns false if it is in none.
    fn unpack(&mut self, kv: &mut dyn KvMut, position: u32, name: &[u8]) -> Result<bool, StoreError> {
        let Some(packs) = self.packs else { return Ok(false) };
        let was_packed = packs.remove(kv, &self.range, (position, name))?;
        self.len = self.len.saturating_sub(was_packed.into());
        Ok(was_packed)
    }

    /// Stores an element with an optional expiry time. Returns true if the element is new.
    pub fn put_expiring(
        &mut self,
        kv: &mut dyn KvMut,
        name: &[u8],
        value: &[u8],
        expiry_ms: Option<u64>,
    ) -> Result<bool, StoreError> {
        let position = position(name);
        if self.unpack(kv, position, name)? {
            self.put_new_expiring(kv, name, value, expiry_ms);
            return Ok(false);
        }
        let part = self.part_at(position, name);
        let old = kv.get(&part)?.map(decode).transpose()?.map(|(_, expiry_ms)| expiry_ms);
        self.reindex(kv, name, old.flatten(), expiry_ms);
        self.put_part(kv, &part, value, expiry_ms);
        self.len += u64::from(old.is_none());
        Ok(old.is_none_or(|expiry_ms| !self.is_live(expiry_ms)))
    }

    /// Stores an element that the caller knows to be new, without reading the store.
    pub fn put_new(&mut self, kv: &mut dyn KvMut, name: &[u8], value: &[u8]) {
        self.put_new_expiring(kv, name, value, None);
    }

    /// Stores a field that the caller knows to be new, with an optional expiry time.
    pub fn put_new_expiring(
        &mut self,
        kv: &mut dyn KvMut,
        name: &[u8],
        value: &[u8],
        expiry_ms: Option<u64>,
    ) {
        self.reindex(kv, name, None, expiry_ms);
        let part = self.part(name);
        kv.note_length(&part, None);
        self.put_part(kv, &part, value, expiry_ms);
        self.len += 1;
    }

    /// Deletes an element that the caller knows to be a single part, without reading the store.
    pub fn remove_existing(&mut self, kv: &mut dyn KvMut, name: &[u8]) {
        kv.delete(Bytes::copy_from_slice(&self.part(name)));
        self.len = self.len.saturating_sub(1);
    }

    /// Deletes the element `name`. Returns true if the element existed and had not expired.
    pub fn remove(&mut self, kv: &mut dyn KvMut, name: &[u8]) -> Result<bool, StoreError> {
        let position = position(name);
        if self.unpack(kv, position, name)? {
            return Ok(true);
        }
        let part = self.part_at(position, name);
        let Some((_, expiry_ms)) = kv.get(&part)?.map(decode).transpose()? else { return Ok(false) };
        self.reindex(kv, name, expiry_ms, None);
        kv.delete(Bytes::copy_from_slice(&part));
        self.len = self.len.saturating_sub(1);
        Ok(self.is_live(expiry_ms))
    }

    /// Visits the live elements in order of position, starting at the position `from`.
    pub fn scan(&self, kv: &mut dyn Kv, from: u32, visit: &mut VisitPart<'_>) -> Result<(), StoreError> {
        self.scan_parts(kv, from, &mut |part| visit(part.position, part.name, part.value))
    }

    /// Visits the live elements and their expiry times in order of position, starting at the position `from`.
    pub fn scan_parts(
        &self,
        kv: &mut dyn Kv,
        from: u32,
        visit: &mut dyn FnMut(Part<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        if let Some(pages) = self.pages() {
            let start = Start::Key(Key { number: u64::from(from) << 32, name: b"" });
            return pages.scan(kv, Tree::Members, start, &mut |Key { number, name }, value| {
                visit(Part { position: position_of(number), name, value, expiry_ms: None })
            });
        }
        let mut pack = OpenPack::default();
        if let Some(packs) = self.packs {
            pack.open(&packs.read(kv, &self.range, from)?);
            _ = pack.visit_before(Some((from, b"")), &mut |_| ControlFlow::Continue(()))?;
        }
        let mut visit_pair = |stored: &[u8], value: &[u8]| {
            if self.has_packs() && Packs::is_key(stored) {
                let flow = pack.visit_before(None, visit);
                pack.open(value);
                return flow;
            }
            let part = split_part(stored, value).ok_or_else(corrupt)?;
            let flow = pack.visit_before(Some((part.position, part.name)), visit)?;
            Ok(if flow.is_continue() && self.is_live(part.expiry_ms) { visit(part) } else { flow })
        };
        let mut flow = Ok(ControlFlow::Continue(()));
        let end = self.part_at(u32::from_be_bytes(OTHER_PARTS), b"");
        kv.scan(&self.part_at(from, b""), &end, &mut |stored, value| {
            flow = visit_pair(stored, value);
            *flow.as_ref().unwrap_or(&ControlFlow::Break(()))
        })?;
        if flow?.is_continue() {
            _ = pack.visit_before(None, visit)?;
        }
        Ok(())
    }

    /// Estimates the total bytes of the elements from the first `samples` of them.
    pub(crate) fn estimate_bytes(
        &self,
        kv: &mut dyn Kv,
        samples: u64,
        bytes_of: fn(&[u8], &[u8]) -> u64,
    ) -> Result<u64, StoreError> {
        let (mut seen, mut bytes) = (0, 0);
        self.scan(kv, 0, &mut |_, name, value| {
            (seen, bytes) = (seen + 1, bytes + bytes_of(name, value));
            if seen < samples { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(self.len.saturating_mul(bytes) / seen.max(1))
    }

    /// Copies a hash or set whose elements do not expire into the packs of a new collection `id`, in the slot and database of `head`.
    pub fn copy_packed(&self, kv: &mut dyn KvMut, head: &[u8], id: u64) -> Result<Self, StoreError> {
        let bytes = self.estimate_bytes(kv, SAMPLE_ELEMENTS, packed_bytes)?;
        let mut packer = Packer::new(Self::new(head, id), bytes);
        let mut next = Some(0);
        while let Some(from) = next.take() {
            let mut last = from;
            self.scan_parts(kv, from, &mut |Part { position, name, value, .. }| {
                if std::mem::replace(&mut last, position) != position
                    && packer.unwritten_bytes() >= PACKED_CHUNK_BYTES
                {
                    next = Some(position);
                    return ControlFlow::Break(());
                }
                packer.push(position, name, value);
                ControlFlow::Continue(())
            })?;
            packer.write(kv);
        }
        Ok(packer.finish(kv))
    }

    /// Copies all parts of this collection to a new collection `id` in the slot and database of `head`.
    pub fn copy_parts(&self, kv: &mut dyn KvMut, head: &[u8], id: u64) -> Result<Self, StoreError> {
        let copy = Self { id, range: key::parts(head, id), ..self.clone() };
        let mut from = self.range.from.to_vec();
        loop {
            let mut chunk = Vec::new();
            kv.scan(&from, &self.range.to, &mut |stored, value| {
                chunk.push((Bytes::copy_from_slice(stored), Bytes::copy_from_slice(value)));
                if chunk.len() < COPY_CHUNK { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            let Some((last, _)) = chunk.last() else { return Ok(copy) };
            // Resume the scan at the smallest key after the last copied one.
            from.clear();
            from.extend_from_slice(last);
            from.push(0);
            for (stored, value) in chunk {
                let stored = Bytes::from([&copy.range.from[..], &stored[PART_PREFIX..]].concat());
                kv.note_length(&stored, None);
                kv.put(stored, value);
            }
        }
    }

    /// Returns true if no part is stored under the collection `id` in the slot and database of `head`.
    pub fn is_vacant(kv: &mut dyn Kv, head: &[u8], id: u64) -> Result<bool, StoreError> {
        let range = key::parts(head, id);
        let mut vacant = true;
        kv.scan(&range.from, &range.to, &mut |_, _| {
            vacant = false;
            ControlFlow::Break(())
        })?;
        Ok(vacant)
    }

    /// Deletes all parts of the collection `id` in the slot and database of `head`, with one range delete.
    pub fn drop_id(kv: &mut dyn KvMut, head: &[u8], id: u64) {
        let range = key::parts(head, id);
        kv.delete_range(Bytes::copy_from_slice(&range.from), Bytes::copy_from_slice(&range.to));
    }

    fn part(&self, name: &[u8]) -> KeyBuf {
        self.part_at(position(name), name)
    }

    fn part_at(&self, position: u32, name: &[u8]) -> KeyBuf {
        let mut part = KeyBuf::with_capacity(PART_PREFIX + POSITION_BYTES + name.len());
        part.extend_from_slice_copy(&self.range.from);
        part.extend_from_slice_copy(&position.to_be_bytes());
        part.extend_from_slice_copy(name);
        part
    }

    /// Returns the key and value of the part for one element that does not expire.
    pub(super) fn single_part(&self, position: u32, name: &[u8], value: &[u8]) -> (Bytes, Bytes) {
        (Bytes::copy_from_slice(&self.part_at(position, name)), encode(value, None))
    }

    fn put_part(&self, kv: &mut dyn KvMut, part: &[u8], value: &[u8], expiry_ms: Option<u64>) {
        kv.put(Bytes::copy_from_slice(part), encode(value, expiry_ms));
    }
}

/// Deletes the parts of the record stored under `head`, if the record is a large collection.
pub fn drop_parts(kv: &mut dyn KvMut, head: &[u8], record: &Record) {
    if let Some(chunks) = Chunked::of(record, head).filter(Chunked::is_short) {
        chunks.truncate(kv, 0);
    } else if let Some(id) = record.collection_id() {
        Large::drop_id(kv, &record.place_of_parts(head), id);
    }
}

/// Returns the position that orders an element within a large collection: the upper 32 bits of a hash of its
/// name. Positions are stored on disk and used as cursors, so this function must never change. `u32::MAX` is
/// reserved for parts that are not elements.
pub fn position(name: &[u8]) -> u32 {
    position_of(member_key(name).number)
}

fn position_of(hash: u64) -> u32 {
    ((hash >> 32) as u32).min(u32::MAX - 1)
}

/// Returns the key of a member in [`Tree::Members`].
pub(crate) fn member_key(name: &[u8]) -> Key<'_> {
    Key { number: mixed(0xcbf2_9ce4_8422_2325, name), name }
}

/// Hashes `bytes` with FNV-1a, starting from `seed`, and mixes the result with the MurmurHash3 finalizer.
pub(crate) fn mixed(seed: u64, bytes: &[u8]) -> u64 {
    let hash = bytes.iter().fold(seed, |hash, &b| (hash ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
    let hash = (hash ^ hash >> 33).wrapping_mul(0xff51_afd7_ed55_8ccd);
    let hash = (hash ^ hash >> 33).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ hash >> 33
}

fn split_part<'a>(stored: &'a [u8], value: &'a [u8]) -> Option<Part<'a>> {
    let (position, name) = stored.get(PART_PREFIX..)?.split_first_chunk::<POSITION_BYTES>()?;
    let (value, expiry_ms) = split_value(value)?;
    Some(Part { position: u32::from_be_bytes(*position), name, value, expiry_ms })
}

fn split_value(stored: &[u8]) -> Option<(&[u8], Option<u64>)> {
    let (&form, value) = stored.split_first()?;
    match form {
        FORM_PLAIN => Some((value, None)),
        FORM_EXPIRING => {
            let (when, value) = value.split_first_chunk()?;
            Some((value, Some(u64::from_be_bytes(*when))))
        }
        _ => None,
    }
}

fn encode(value: &[u8], expiry_ms: Option<u64>) -> Bytes {
    Bytes::from(match expiry_ms {
        None => [&[FORM_PLAIN], value].concat(),
        Some(when) => [&[FORM_EXPIRING], &when.to_be_bytes()[..], value].concat(),
    })
}

fn decode(stored: Bytes) -> Result<(Bytes, Option<u64>), StoreError> {
    let (value, expiry_ms) = split_value(&stored).ok_or_else(corrupt)?;
    Ok((stored.slice_ref(value), expiry_ms))
}
