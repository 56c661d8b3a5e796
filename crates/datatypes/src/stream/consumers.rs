//! Edits a consumer group: its consumers, deliveries and acknowledgements.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Stream;
use super::group::{Consumer, Group};
use super::id::StreamId;
use super::order::ORDERED_FROM;
use super::parts::owned;
use super::pending::Pending;
use crate::kv::{KvMut, StoreError};

/// An open edit of a consumer group. Pending entries are written immediately; the group and its consumers are
/// written once, by [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct GroupEdit {
    pub(super) stream: Stream,
    name: Bytes,
    pub(super) group: Group,
    stored: Group,
    consumers: BTreeMap<Bytes, Loaded>,
    /// True if a consumer was created or deleted, or a pending entry changed.
    modified: bool,
}

/// A consumer that this edit has loaded or created.
struct Loaded {
    consumer: Consumer,
    /// The consumer's state in the store, or `None` if the consumer is new.
    stored: Option<Consumer>,
}

impl GroupEdit {
    /// Opens the consumer group `name` of `stream` for editing. Returns `None` if the group does not exist.
    pub fn open(stream: &Stream, kv: &mut dyn KvMut, name: &[u8]) -> Result<Option<Self>, StoreError> {
        let Some(group) = stream.group(kv, name)? else { return Ok(None) };
        let name = Bytes::copy_from_slice(name);
        let consumers = BTreeMap::new();
        Ok(Some(Self { stream: *stream, name, group, stored: group, consumers, modified: false }))
    }

    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Sets the group's last delivered id and its entries-read counter.
    pub fn set_last(&mut self, last: StreamId, entries_read: Option<u64>) {
        self.group.last = last;
        self.group.entries_read = entries_read.map(|read| read.min(self.stream.state.added));
    }

    /// Raises the group's last delivered id to `last` if it is lower. Leaves the entries-read counter
    /// unchanged.
    pub fn raise_last(&mut self, last: StreamId) {
        self.group.last = self.group.last.max(last);
    }

    /// Advances the group's read position past the delivered entry `id`. Does nothing for an entry delivered
    /// before.
    pub fn advance(&mut self, id: StreamId) {
        self.group.advance(&self.stream.state, id);
    }

    /// Returns the consumer `name` for modification, loading it if needed, or `None` if it does not exist.
    pub fn consumer(&mut self, kv: &mut dyn KvMut, name: &[u8]) -> Result<Option<&mut Consumer>, StoreError> {
        if !self.consumers.contains_key(name) {
            let Some(consumer) = self.stream.consumer(kv, &self.group, name)? else {
                return Ok(None);
            };
            let loaded = Loaded { consumer, stored: Some(consumer) };
            self.consumers.insert(Bytes::copy_from_slice(name), loaded);
        }
        Ok(self.consumers.get_mut(name).map(|loaded| &mut loaded.consumer))
    }

    /// Creates the consumer `name` unless it exists. Returns true if the consumer was created.
    pub fn create_consumer(
        &mut self,
        kv: &mut dyn KvMut,
        name: &[u8],
        now_ms: u64,
    ) -> Result<bool, StoreError> {
        if self.consumer(kv, name)?.is_some() {
            return Ok(false);
        }
        let consumer = Consumer::new(now_ms.cast_signed());
        self.consumers.insert(Bytes::copy_from_slice(name), Loaded { consumer, stored: None });
        self.group.consumers += 1;
        self.modified = true;
        Ok(true)
    }

    /// Sets a consumer's seen time to now, creating the consumer if needed. Returns true if it was created.
    pub fn touch_consumer(
        &mut self,
        kv: &mut dyn KvMut,
        name: &[u8],
        now_ms: u64,
    ) -> Result<bool, StoreError> {
        let is_new = self.create_consumer(kv, name, now_ms)?;
        if let Some(consumer) = self.consumer(kv, name)? {
            consumer.seen_ms = now_ms.cast_signed();
        }
        Ok(is_new)
    }

    /// Sets a consumer's active time to now, because the consumer has received an entry.
    pub fn mark_active(&mut self, kv: &mut dyn KvMut, name: &[u8], now_ms: u64) -> Result<(), StoreError> {
        if let Some(consumer) = self.consumer(kv, name)? {
            consumer.active_ms = Some(now_ms.cast_signed());
        }
        Ok(())
    }

    /// Makes the entry `id` pending as `delivery` describes, taking it from any previous consumer. A released entry
    /// needs [`Self::keep_order`] first.
    pub fn deliver(&mut self, kv: &mut dyn KvMut, id: StreamId, delivery: Pending) -> Result<(), StoreError> {
        let former = self.stream.pending(kv, &self.group, id)?;
        self.replace_delivery(kv, id, former, delivery)
    }

    /// Delivers an entry that the caller knows not to be pending, without reading the store.
    pub fn deliver_first(
        &mut self,
        kv: &mut dyn KvMut,
        id: StreamId,
        delivery: Pending,
    ) -> Result<(), StoreError> {
        self.replace_delivery(kv, id, None, delivery)
    }

    fn replace_delivery(
        &mut self,
        kv: &mut dyn KvMut,
        id: StreamId,
        former: Option<Pending>,
        mut delivery: Pending,
    ) -> Result<(), StoreError> {
        if former.as_ref().is_none_or(|former| former.consumer != delivery.consumer) {
            match &former {
                Some(former) => self.set_owner(kv, former, id, false)?,
                None => self.group.pending += 1,
            }
            self.set_owner(kv, &delivery, id, true)?;
        }
        former.iter().for_each(|former| self.stream.leave_order(kv, &self.group, id, former));
        self.stream.put_pending(kv, &mut self.group, (id, former.is_none()), &mut delivery);
        self.modified = true;
        // A group that was already larger in an earlier format waits for its first CLAIM.
        if self.group.pending == ORDERED_FROM {
            self.keep_order(kv)?;
        }
        Ok(())
    }

    /// Removes the entry `id` from the group's pending entries. Returns true if the entry was pending.
    pub fn acknowledge(&mut self, kv: &mut dyn KvMut, id: StreamId) -> Result<bool, StoreError> {
        let Some(former) = self.stream.pending(kv, &self.group, id)? else { return Ok(false) };
        kv.delete(owned(&self.stream.parts.pending(self.group.number, id)));
        self.stream.leave_order(kv, &self.group, id, &former);
        self.group.pending = self.group.pending.saturating_sub(1);
        self.modified = true;
        self.set_owner(kv, &former, id, false)?;
        Ok(true)
    }

    /// Adds the entry `id` to those of the consumer in `delivery`, or takes it from them.
    fn set_owner(
        &mut self,
        kv: &mut dyn KvMut,
        delivery: &Pending,
        id: StreamId,
        owns: bool,
    ) -> Result<(), StoreError> {
        let change = if owns { 1 } else { -1 };
        let Some(name) = &delivery.consumer else {
            self.group.released = self.group.released.saturating_add_signed(change);
            return Ok(());
        };
        let index = owned(&self.stream.parts.pending_of(self.group.number, name, id));
        kv.note_length(&index, (!owns).then_some(0));
        if owns {
            kv.put(index, Bytes::new())
        } else {
            kv.delete(index)
        }
        if let Some(consumer) = self.consumer(kv, name)? {
            consumer.pending = consumer.pending.saturating_add_signed(change);
        }
        Ok(())
    }

    /// Deletes a consumer and its pending entries. Returns the number of pending entries that it had.
    pub fn delete_consumer(&mut self, kv: &mut dyn KvMut, name: &[u8]) -> Result<u64, StoreError> {
        let Some(pending) = self.consumer(kv, name)?.map(|consumer| consumer.pending) else { return Ok(0) };
        let all = (StreamId::MIN, StreamId::MAX);
        for id in self.stream.pending_ids_of(kv, &self.group, name, all, usize::MAX)? {
            self.acknowledge(kv, id)?;
        }
        self.consumers.remove(name);
        kv.delete(owned(&self.stream.parts.consumer(self.group.number, name)));
        self.group.consumers = self.group.consumers.saturating_sub(1);
        self.modified = true;
        Ok(pending)
    }

    /// Writes the modified consumers and the group. Returns true if anything changed other than the
    /// consumers' seen and active times.
    pub fn save(self, kv: &mut dyn KvMut) -> bool {
        for (name, Loaded { consumer, stored }) in &self.consumers {
            if *stored != Some(*consumer) {
                kv.put(owned(&self.stream.parts.consumer(self.group.number, name)), consumer.encode());
            }
        }
        if self.group != self.stored {
            self.stream.put_group(kv, &self.name, &self.group);
        }
        self.modified || self.group != self.stored
    }
}
