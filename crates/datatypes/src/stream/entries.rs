//! Adds, deletes and reads stream entries.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Stream;
use super::codec::{Source, put_bytes};
use super::id::StreamId;
use super::limits::StreamLimits;
use super::parts::{VisitId, first_id, owned, scan_ids, scan_ids_back};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::corrupt;

/// The format byte of a stored stream entry. Only this format exists so far.
const FORM_PLAIN: u8 = 0;

/// A scan over entries in one direction.
type ScanIds = fn(&mut dyn Kv, &[u8], &[u8], &mut VisitId<'_>) -> Result<(), StoreError>;

/// A stream entry: its id, and its field names and values, alternating.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamEntry {
    pub id: StreamId,
    pub fields: Vec<Bytes>,
}

impl StreamEntry {
    fn decode(id: StreamId, value: Bytes) -> Result<Self, StoreError> {
        let (form, texts) = value.split_first().ok_or_else(corrupt)?;
        if *form != FORM_PLAIN {
            return Err(corrupt());
        }
        let mut source = Source::new(texts);
        let mut fields = Vec::new();
        while !source.is_empty() {
            let span = source.span()?;
            fields.push(value.slice(span.start + 1..span.end + 1));
        }
        Ok(Self { id, fields })
    }
}

fn encode<T: AsRef<[u8]>>(fields: &[T]) -> Bytes {
    let bytes: usize = fields.iter().map(|text| text.as_ref().len() + 2).sum();
    let mut value = Vec::with_capacity(1 + bytes);
    value.push(FORM_PLAIN);
    fields.iter().for_each(|text| put_bytes(&mut value, text.as_ref()));
    Bytes::from(value)
}

impl Stream {
    /// Appends an entry to the stream. `id` must be greater than the last id; `fields` alternates names and
    /// values.
    pub fn append(&mut self, kv: &mut dyn KvMut, id: StreamId, fields: &[&[u8]], limits: StreamLimits) {
        kv.note_length(&self.parts.entry(id), None);
        self.put_entry(kv, id, fields);
        self.add_to_leaf(kv, id, fields, limits);
        self.state.len += 1;
        self.state.added = self.state.added.wrapping_add(1);
        self.state.last = id;
        if self.state.len == 1 {
            self.state.first = id;
        }
    }

    pub(super) fn put_entry<T: AsRef<[u8]>>(&self, kv: &mut dyn KvMut, id: StreamId, fields: &[T]) {
        kv.put(owned(&self.parts.entry(id)), encode(fields));
    }

    /// Deletes the stream entry `id`. Returns true if the entry existed.
    pub fn delete(&mut self, kv: &mut dyn KvMut, id: StreamId) -> Result<bool, StoreError> {
        if !self.has(kv, id)? {
            return Ok(false);
        }
        self.remove(kv, id)?;
        self.state.max_deleted = self.state.max_deleted.max(id);
        Ok(true)
    }

    /// Deletes an entry that exists, as trimming does.
    pub(super) fn remove(&mut self, kv: &mut dyn KvMut, id: StreamId) -> Result<(), StoreError> {
        let mut leaf = self.leaf_before(kv, id)?.ok_or_else(corrupt)?;
        kv.delete(owned(&self.parts.entry(id)));
        leaf.live = leaf.live.saturating_sub(1);
        self.update_leaf(kv, leaf)?;
        self.state.len = self.state.len.saturating_sub(1);
        if self.state.first == id {
            self.find_first(kv, id)?;
        }
        Ok(())
    }

    /// Updates the stream's first-entry id after a deletion. The new first entry must come after `id`.
    pub(super) fn find_first(&mut self, kv: &mut dyn Kv, id: StreamId) -> Result<(), StoreError> {
        self.state.first = match self.state.len {
            0 => StreamId::MIN,
            _ => self.id_after(kv, id)?.ok_or_else(corrupt)?,
        };
        Ok(())
    }

    /// Returns the id of the first entry after `id`.
    pub fn id_after(&self, kv: &mut dyn Kv, id: StreamId) -> Result<Option<StreamId>, StoreError> {
        first_id(kv, &self.parts.entries_after(id), &self.parts.entries_after(StreamId::MAX))
    }

    pub fn has(&self, kv: &mut dyn Kv, id: StreamId) -> Result<bool, StoreError> {
        Ok(kv.get(&self.parts.entry(id))?.is_some())
    }

    pub fn get(&self, kv: &mut dyn Kv, id: StreamId) -> Result<Option<StreamEntry>, StoreError> {
        kv.get(&self.parts.entry(id))?.map(|value| StreamEntry::decode(id, value)).transpose()
    }

    /// Returns the first `limit` entries with ids in `start..=end`.
    pub fn range(
        &self,
        kv: &mut dyn Kv,
        start: StreamId,
        end: StreamId,
        limit: usize,
    ) -> Result<Vec<StreamEntry>, StoreError> {
        self.read_range(kv, scan_ids, (start, end), limit)
    }

    /// Returns the last `limit` entries with ids in `start..=end`, newest first.
    pub fn range_back(
        &self,
        kv: &mut dyn Kv,
        start: StreamId,
        end: StreamId,
        limit: usize,
    ) -> Result<Vec<StreamEntry>, StoreError> {
        // Start at the last leaf, so that the scan skips the tombstones of later ones.
        let end = self.state.tail.map_or(end, |tail| end.min(tail.last));
        self.read_range(kv, scan_ids_back, (start, end), limit)
    }

    fn read_range(
        &self,
        kv: &mut dyn Kv,
        scan: ScanIds,
        (start, end): (StreamId, StreamId),
        limit: usize,
    ) -> Result<Vec<StreamEntry>, StoreError> {
        let mut found = Vec::new();
        // Start at the first entry, so that the scan skips the tombstones of trimmed entries.
        let start = start.max(self.state.first);
        if start > end || limit == 0 || self.state.len == 0 {
            return Ok(found);
        }
        scan(kv, &self.parts.entry(start), &self.parts.entries_after(end), &mut |id, value| {
            found.push(StreamEntry::decode(id, Bytes::copy_from_slice(value))?);
            Ok(if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(found)
    }

    /// Returns the id of the newest entry that still exists.
    pub fn last_entry_id(&self, kv: &mut dyn Kv) -> Result<Option<StreamId>, StoreError> {
        Ok(self.range_back(kv, StreamId::MIN, StreamId::MAX, 1)?.first().map(|entry| entry.id))
    }
}
