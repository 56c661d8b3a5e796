//! Stores consumer groups and their consumers, and tracks how far each group has read.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Stream;
use super::codec::{Source, put_i64, put_id, put_u64};
use super::id::StreamId;
use super::parts::{owned, scan};
use super::state::State;
use crate::kv::{Kv, KvMut, StoreError};

/// The stored state of a stream's consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Group {
    /// The number under which the group's consumers and pending entries are stored.
    pub(super) number: u64,
    /// The id of the last entry delivered to the group (Redis's `last-delivered-id`).
    pub last: StreamId,
    /// The number of entries ever added up to the last delivered one, or `None` if unknown.
    pub entries_read: Option<u64>,
    pub consumers: u64,
    pub pending: u64,
    /// The number of pending entries that have no consumer.
    pub released: u64,
    /// The serial of the latest delivery, or `None` if the group keeps no [order](super::order).
    pub(super) serials: Option<u64>,
}

/// The stored state of a consumer in a consumer group. Times are Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Consumer {
    /// The time of the consumer's last attempt to read or claim entries.
    pub seen_ms: i64,
    /// The time at which the consumer last received an entry, or `None` if it never has.
    pub active_ms: Option<i64>,
    pub pending: u64,
}

impl Group {
    pub(super) fn new(number: u64, last: StreamId, entries_read: Option<u64>) -> Self {
        Self { number, last, entries_read, consumers: 0, pending: 0, released: 0, serials: None }
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(32);
        put_u64(&mut out, self.number);
        put_id(&mut out, self.last);
        put_u64(&mut out, self.entries_read.map_or(0, |_| 1));
        put_u64(&mut out, self.entries_read.unwrap_or(0));
        put_u64(&mut out, self.consumers);
        put_u64(&mut out, self.pending);
        if let Some(serials) = self.serials {
            put_u64(&mut out, serials);
            put_u64(&mut out, self.released);
        }
        Bytes::from(out)
    }

    pub(super) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        let mut source = Source::new(value);
        let number = source.u64()?;
        let last = source.id()?;
        let known = source.u64()? != 0;
        let read = source.u64()?;
        let consumers = source.u64()?;
        let pending = source.u64()?;
        let (serials, released) =
            if source.is_empty() { (None, 0) } else { (Some(source.u64()?), source.u64()?) };
        source.end()?;
        Ok(Self { number, last, entries_read: known.then_some(read), consumers, pending, released, serials })
    }

    /// Returns the number of entries not yet delivered to the group, or `None` if the metadata cannot
    /// determine it. The group's own counter holds unless a deleted or trimmed entry may lie ahead of the group.
    pub fn lag(&self, stream: &State) -> Option<i64> {
        let is_all_ahead = self.last.max(stream.max_deleted) < stream.first;
        let unread = match self.entries_read {
            _ if stream.is_empty() => 0,
            _ if is_all_ahead => stream.len,
            Some(read) if !stream.has_gap_after(self.last) => stream.added.wrapping_sub(read),
            _ => stream.entries_after(self.last)?,
        };
        Some(unread.cast_signed())
    }

    /// Advances the last delivered id and the entries-read counter to the entry `id`, if that entry is newer.
    pub(super) fn advance(&mut self, stream: &State, id: StreamId) {
        if id <= self.last {
            return;
        }
        match self.entries_read {
            Some(read) if self.last >= stream.first && !stream.has_gap_after(self.last) => {
                self.entries_read = Some(read.wrapping_add(1));
            }
            _ if stream.added != 0 => self.entries_read = stream.added_until(id),
            _ => {}
        }
        self.last = id;
    }
}

impl Consumer {
    pub(super) fn new(now_ms: i64) -> Self {
        Self { seen_ms: now_ms, active_ms: None, pending: 0 }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(24);
        put_i64(&mut out, self.seen_ms);
        put_u64(&mut out, self.active_ms.map_or(0, |_| 1));
        put_i64(&mut out, self.active_ms.unwrap_or(0));
        put_u64(&mut out, self.pending);
        Bytes::from(out)
    }

    pub(super) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        let mut source = Source::new(value);
        let seen_ms = source.i64()?;
        let known = source.u64()? != 0;
        let active = source.i64()?;
        let pending = source.u64()?;
        source.end()?;
        Ok(Self { seen_ms, active_ms: known.then_some(active), pending })
    }
}

impl Stream {
    pub fn group(&self, kv: &mut dyn Kv, name: &[u8]) -> Result<Option<Group>, StoreError> {
        kv.get(&self.parts.group(name))?.map(|value| Group::decode(&value)).transpose()
    }

    /// Returns all consumer groups of the stream, ordered by name.
    pub fn groups(&self, kv: &mut dyn Kv) -> Result<Vec<(Bytes, Group)>, StoreError> {
        let mut found = Vec::new();
        if self.state.groups == 0 {
            return Ok(found);
        }
        let from = self.parts.group(b"");
        let to = self.parts.groups_end();
        scan(kv, &from, &to, from.len(), &mut |name, value| {
            found.push((Bytes::copy_from_slice(name), Group::decode(value)?));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    pub fn consumer(
        &self,
        kv: &mut dyn Kv,
        group: &Group,
        name: &[u8],
    ) -> Result<Option<Consumer>, StoreError> {
        kv.get(&self.parts.consumer(group.number, name))?.map(|value| Consumer::decode(&value)).transpose()
    }

    /// Returns all consumers of a group, ordered by name.
    pub fn consumers(&self, kv: &mut dyn Kv, group: &Group) -> Result<Vec<(Bytes, Consumer)>, StoreError> {
        let mut found = Vec::new();
        let from = self.parts.consumer(group.number, b"");
        let to = self.parts.consumers_end(group.number);
        scan(kv, &from, &to, from.len(), &mut |name, value| {
            found.push((Bytes::copy_from_slice(name), Consumer::decode(value)?));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    /// Creates a consumer group. Returns false if a group with that name already exists.
    pub fn create_group(
        &mut self,
        kv: &mut dyn KvMut,
        name: &[u8],
        last: StreamId,
        entries_read: Option<u64>,
    ) -> Result<bool, StoreError> {
        if self.group(kv, name)?.is_some() {
            return Ok(false);
        }
        let number = self.state.next_group;
        self.state.next_group += 1;
        self.state.groups += 1;
        self.put_group(
            kv,
            name,
            &Group::new(number, last, entries_read.map(|read| read.min(self.state.added))),
        );
        Ok(true)
    }

    /// Deletes a consumer group with its consumers and pending entries. Returns true if the group existed.
    pub fn destroy_group(&mut self, kv: &mut dyn KvMut, name: &[u8]) -> Result<bool, StoreError> {
        let Some(group) = self.group(kv, name)? else { return Ok(false) };
        kv.delete(owned(&self.parts.group(name)));
        if group.consumers > 0 || group.pending > 0 {
            let (from, to) = self.parts.all_of_group(group.number);
            kv.delete_range(owned(&from), owned(&to));
        }
        self.state.groups = self.state.groups.saturating_sub(1);
        Ok(true)
    }

    pub(super) fn put_group(&self, kv: &mut dyn KvMut, name: &[u8], group: &Group) {
        kv.put(owned(&self.parts.group(name)), group.encode());
    }
}
