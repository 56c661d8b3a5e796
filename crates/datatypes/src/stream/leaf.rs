//! Groups stream entries into leaves, which approximate the nodes of Redis's radix tree.
//!
//! Each entry is stored separately. Leaves only provide the boundaries for approximate trimming (`~`).

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Stream;
use super::codec::{Source, put_id, put_u64};
use super::id::StreamId;
use super::limits::StreamLimits;
use super::parts::{owned, scan_ids, scan_ids_back};
use super::trim::SINGLY_MAX;
use crate::kv::{Kv, KvMut, StoreError};

/// The approximate listpack overheads in Redis, in bytes: of a leaf, of each entry, and of each string.
const LEAF_BYTES: u64 = 16;
const ENTRY_BYTES: u64 = 8;
const TEXT_BYTES: u64 = 2;

/// The metadata of a run of consecutive stream entries: all entries with `first <= id <= last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leaf {
    /// The id of the first entry added to the leaf. That entry may since have been deleted.
    pub first: StreamId,
    /// The id of the last entry added to the leaf.
    pub last: StreamId,
    /// The number of entries in the leaf that have not been deleted; at least one.
    pub live: u64,
    /// The number of entries ever added to the leaf.
    pub added: u64,
    /// The approximate size in bytes that the leaf would have in Redis.
    pub bytes: u64,
}

impl Leaf {
    /// Creates an empty leaf that starts at `id`.
    pub(super) fn starting(id: StreamId) -> Self {
        Self { first: id, last: id, live: 0, added: 0, bytes: 0 }
    }

    /// Counts a new entry in the leaf's metadata. `fields` alternates names and values.
    pub(super) fn add<T: AsRef<[u8]>>(&mut self, id: StreamId, fields: &[T]) {
        let size = |text: &T| text.as_ref().len() as u64 + TEXT_BYTES;
        if self.added == 0 {
            self.bytes = LEAF_BYTES + fields.iter().step_by(2).map(size).sum::<u64>();
        }
        self.bytes += ENTRY_BYTES + fields.iter().skip(1).step_by(2).map(size).sum::<u64>();
        self.last = id;
        self.live += 1;
        self.added += 1;
    }

    /// Returns true if an entry with `bytes` bytes of fields does not fit in this leaf and must start a new
    /// one.
    fn is_full(&self, bytes: u64, limits: StreamLimits) -> bool {
        let by_count = limits.node_entries > 0 && self.added >= limits.node_entries;
        let by_size = limits.node_bytes > 0 && self.bytes + bytes >= limits.node_bytes;
        by_count || by_size
    }

    /// Encodes the leaf's metadata except for its first id, which is stored in the key.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_id(out, self.last);
        for number in [self.live, self.added, self.bytes] {
            put_u64(out, number);
        }
    }

    pub(super) fn decode(first: StreamId, source: &mut Source<'_>) -> Result<Self, StoreError> {
        let last = source.id()?;
        let live = source.u64()?;
        Ok(Self { first, last, live, added: source.u64()?, bytes: source.u64()? })
    }
}

/// Decodes a stored leaf, whose key ends with the complement of its first id.
fn decode_stored(complement: StreamId, value: &[u8]) -> Result<Leaf, StoreError> {
    let mut source = Source::new(value);
    let leaf = Leaf::decode(complement.complement(), &mut source)?;
    source.end()?;
    Ok(leaf)
}

impl Stream {
    /// Returns the last leaf that starts at or before `id`.
    pub(super) fn leaf_before(&self, kv: &mut dyn Kv, id: StreamId) -> Result<Option<Leaf>, StoreError> {
        if let Some(tail) = self.state.tail.filter(|tail| tail.first <= id) {
            return Ok(Some(tail));
        }
        if self.state.closed == 0 {
            return Ok(None);
        }
        let from = self.parts.leaf(id);
        let to = self.parts.leaves_end();
        let mut found = None;
        scan_ids(kv, &from, &to, &mut |complement, value| {
            found = Some(decode_stored(complement, value)?);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Visits all leaves except the tail, oldest first.
    pub(super) fn each_closed_leaf(
        &self,
        kv: &mut dyn Kv,
        visit: &mut dyn FnMut(Leaf) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        if self.state.closed == 0 {
            return Ok(());
        }
        let from = self.parts.leaf(StreamId::MAX);
        let to = self.parts.leaves_end();
        scan_ids_back(kv, &from, &to, &mut |complement, value| Ok(visit(decode_stored(complement, value)?)))
    }

    /// Deletes the metadata of the oldest leaves, given by their first ids. The caller deletes their entries.
    pub(super) fn delete_oldest_leaves(&mut self, kv: &mut dyn KvMut, firsts: &[StreamId]) {
        let count = firsts.len() as u64;
        match firsts.last() {
            Some(&last) if count > SINGLY_MAX => {
                kv.delete_range(owned(&self.parts.leaf(last)), owned(&self.parts.leaves_end()));
            }
            _ => firsts.iter().for_each(|&first| kv.delete(owned(&self.parts.leaf(first)))),
        }
        self.state.closed = self.state.closed.saturating_sub(count);
    }

    /// Returns the leaf that contains the first entry of the stream.
    pub(super) fn first_leaf(&self, kv: &mut dyn Kv) -> Result<Option<Leaf>, StoreError> {
        if self.state.len == 0 { Ok(None) } else { self.leaf_before(kv, self.state.first) }
    }

    /// Counts a newly appended entry in the tail leaf, starting a new tail if the current one is full.
    pub(super) fn add_to_leaf(
        &mut self,
        kv: &mut dyn KvMut,
        id: StreamId,
        fields: &[&[u8]],
        limits: StreamLimits,
    ) {
        let bytes = fields.iter().map(|text| text.len() as u64).sum();
        let mut tail = match self.state.tail {
            Some(tail) if !tail.is_full(bytes, limits) => tail,
            full => {
                self.close(kv, full);
                Leaf::starting(id)
            }
        };
        tail.add(id, fields);
        self.state.tail = Some(tail);
    }

    /// Makes `leaf` the new tail, and stores the previous tail as a part.
    pub(super) fn push_leaf(&mut self, kv: &mut dyn KvMut, leaf: Leaf) {
        self.close(kv, self.state.tail);
        self.state.tail = Some(leaf);
    }

    fn close(&mut self, kv: &mut dyn KvMut, tail: Option<Leaf>) {
        if let Some(leaf) = tail {
            self.put_leaf(kv, leaf);
            self.state.closed += 1;
        }
    }

    /// Saves a leaf after entries were deleted from it, or drops the leaf if it is empty.
    pub(super) fn update_leaf(&mut self, kv: &mut dyn KvMut, leaf: Leaf) -> Result<(), StoreError> {
        if leaf.live == 0 {
            return self.drop_leaf(kv, leaf);
        }
        if self.is_tail(leaf) {
            self.state.tail = Some(leaf);
        } else {
            self.put_leaf(kv, leaf);
        }
        Ok(())
    }

    /// Deletes the metadata of an emptied leaf. If the leaf was the tail, the previous leaf becomes the tail.
    pub(super) fn drop_leaf(&mut self, kv: &mut dyn KvMut, leaf: Leaf) -> Result<(), StoreError> {
        if self.is_tail(leaf) {
            self.state.tail = None;
            let Some(previous) = self.leaf_before(kv, StreamId::MAX)? else { return Ok(()) };
            self.state.tail = Some(previous);
            self.delete_leaf(kv, previous);
        } else {
            self.delete_leaf(kv, leaf);
        }
        Ok(())
    }

    fn is_tail(&self, leaf: Leaf) -> bool {
        self.state.tail.is_some_and(|tail| tail.first == leaf.first)
    }

    fn put_leaf(&self, kv: &mut dyn KvMut, leaf: Leaf) {
        let mut value = Vec::new();
        leaf.encode(&mut value);
        kv.put(owned(&self.parts.leaf(leaf.first)), Bytes::from(value));
    }

    fn delete_leaf(&mut self, kv: &mut dyn KvMut, leaf: Leaf) {
        kv.delete(owned(&self.parts.leaf(leaf.first)));
        self.state.closed = self.state.closed.saturating_sub(1);
    }
}
