//! An entire stream as a value in memory, which DUMP serializes and RESTORE stores.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Stream;
use super::edit::StreamEdit;
use super::entries::StreamEntry;
use super::group::{Consumer, Group};
use super::id::StreamId;
use super::leaf::Leaf;
use super::order::ORDERED_FROM;
use super::parts::owned;
use super::pending::Pending;
use super::producers::{Message, Producers};
use super::state::State;
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::corrupt;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamValue {
    /// The leaves of the stream, in ascending order of entry ids.
    pub leaves: Vec<LeafValue>,
    pub last: StreamId,
    pub max_deleted: StreamId,
    pub added: u64,
    pub groups: Vec<GroupValue>,
    pub producers: Producers,
    /// The messages of idempotent producers, each producer's oldest first.
    pub messages: Vec<Message>,
}

/// A run of consecutive stream entries, held in memory; see [`Leaf`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafValue {
    pub first: StreamId,
    pub last: StreamId,
    pub added: u64,
    pub entries: Vec<StreamEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupValue {
    pub name: Bytes,
    pub last: StreamId,
    pub entries_read: Option<u64>,
    pub consumers: Vec<ConsumerValue>,
    /// The pending entries without a consumer, in the order of their release, each with its delivery count.
    pub released: Vec<(StreamId, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerValue {
    pub name: Bytes,
    pub seen_ms: i64,
    pub active_ms: Option<i64>,
    /// The consumer's pending entries in id order: id, delivery time in Unix milliseconds, and delivery
    /// count.
    pub pending: Vec<(StreamId, i64, u64)>,
}

impl StreamValue {
    /// Returns true if the stream has something that came with Redis 8.6 or later.
    pub fn is_recent(&self) -> bool {
        self.producers != Producers::default()
            || !self.messages.is_empty()
            || self.groups.iter().any(|group| !group.released.is_empty())
    }

    /// Computes the head record metadata of this stream, except for the fields that describe groups and
    /// leaves.
    pub fn state(&self) -> State {
        let first = self.leaves.iter().find_map(|leaf| leaf.entries.first());
        State {
            len: self.leaves.iter().map(|leaf| leaf.entries.len() as u64).sum(),
            last: self.last,
            first: first.map_or(StreamId::MIN, |entry| entry.id),
            max_deleted: self.max_deleted,
            added: self.added,
            producers: Producers { stored: 0, ..self.producers },
            ..State::default()
        }
    }
}

impl Stream {
    /// Returns true if the stream has something that came with Redis 8.6 or later.
    pub(crate) fn is_recent(&self, kv: &mut dyn Kv) -> Result<bool, StoreError> {
        Ok(self.state.producers != Producers::default()
            || self.groups(kv)?.iter().any(|(_, group)| group.released > 0))
    }

    /// Reads the entire stream into memory as of `now_ms`, including its consumer groups.
    pub fn value(&self, kv: &mut dyn Kv, now_ms: u64) -> Result<StreamValue, StoreError> {
        let state = &self.state;
        let mut groups = Vec::new();
        for (name, group) in self.groups(kv)? {
            groups.push(self.group_value(kv, name, &group)?);
        }
        let last = state.last;
        let max_deleted = state.max_deleted;
        let added = state.added;
        let producers = Producers { stored: 0, ..state.producers };
        let messages = self.messages(kv, now_ms)?;
        let leaves = self.leaves(kv)?.into_iter().map(|leaf| self.leaf_value(kv, leaf));
        Ok(StreamValue {
            leaves: leaves.collect::<Result<_, _>>()?,
            last,
            max_deleted,
            added,
            groups,
            producers,
            messages,
        })
    }

    /// Returns the leaves that have entries, in order, without reading the entries.
    pub(crate) fn leaves(&self, kv: &mut dyn Kv) -> Result<Vec<Leaf>, StoreError> {
        let mut leaves = Vec::new();
        let mut next = (self.state.len > 0).then_some(self.state.first);
        while let Some(id) = next {
            let leaf = self.leaf_before(kv, id)?.ok_or_else(corrupt)?;
            next = self.id_after(kv, leaf.last)?;
            leaves.push(leaf);
        }
        Ok(leaves)
    }

    pub(crate) fn leaf_value(&self, kv: &mut dyn Kv, leaf: Leaf) -> Result<LeafValue, StoreError> {
        let Leaf { first, last, added, .. } = leaf;
        Ok(LeafValue { first, last, added, entries: self.range(kv, first, last, usize::MAX)? })
    }

    pub(crate) fn group_value(
        &self,
        kv: &mut dyn Kv,
        name: Bytes,
        group: &Group,
    ) -> Result<GroupValue, StoreError> {
        let (mut pending, mut released) = (BTreeMap::<Bytes, Vec<_>>::new(), Vec::new());
        for (id, Pending { delivered_ms, deliveries, consumer, .. }) in self.all_pending(kv, group)? {
            match consumer {
                Some(consumer) => pending.entry(consumer).or_default().push((id, delivered_ms, deliveries)),
                None => released.push((id, deliveries)),
            }
        }
        pending.values_mut().for_each(|entries| entries.sort_unstable());
        let consumers = self.consumers(kv, group)?.into_iter().map(|(name, consumer)| ConsumerValue {
            seen_ms: consumer.seen_ms,
            active_ms: consumer.active_ms,
            pending: pending.remove(&name).unwrap_or_default(),
            name,
        });
        let consumers = consumers.collect();
        Ok(GroupValue { name, last: group.last, entries_read: group.entries_read, consumers, released })
    }

    fn fill(&mut self, kv: &mut dyn KvMut, value: &StreamValue) -> Result<(), StoreError> {
        self.state = value.state();
        for leaf in value.leaves.iter().filter(|leaf| !leaf.entries.is_empty()) {
            self.fill_leaf(kv, leaf);
        }
        self.adopt(kv, value)
    }

    /// Gives a stream without groups everything that `value` has besides entries.
    pub fn adopt(&mut self, kv: &mut dyn KvMut, value: &StreamValue) -> Result<(), StoreError> {
        let State { last, max_deleted, added, producers, .. } = value.state();
        self.state = State { last, max_deleted, added, producers, ..self.state };
        value.groups.iter().for_each(|group| self.fill_group(kv, group));
        value.messages.iter().try_for_each(|message| self.remember(kv, message))?;
        self.state.producers.added = value.producers.added;
        Ok(())
    }

    fn fill_leaf(&mut self, kv: &mut dyn KvMut, value: &LeafValue) {
        let mut leaf = Leaf::starting(value.first);
        for entry in &value.entries {
            self.put_entry(kv, entry.id, &entry.fields);
            leaf.add(entry.id, &entry.fields);
        }
        self.push_leaf(kv, Leaf { last: value.last, added: value.added.max(leaf.live), ..leaf });
    }

    fn fill_group(&mut self, kv: &mut dyn KvMut, value: &GroupValue) {
        let mut group = Group::new(self.state.next_group, value.last, value.entries_read);
        self.state.next_group += 1;
        self.state.groups += 1;
        let delivered: u64 = value.consumers.iter().map(|consumer| consumer.pending.len() as u64).sum();
        group.serials = (!value.released.is_empty() || delivered >= ORDERED_FROM).then_some(0);
        group.consumers = value.consumers.len() as u64;
        group.released = value.released.len() as u64;
        group.pending = group.released;
        for &(id, deliveries) in &value.released {
            self.put_pending(kv, &mut group, (id, false), &mut Pending::released(deliveries));
        }
        value.consumers.iter().for_each(|consumer| self.fill_consumer(kv, &mut group, consumer));
        self.put_group(kv, &value.name, &group);
    }

    fn fill_consumer(&self, kv: &mut dyn KvMut, group: &mut Group, value: &ConsumerValue) {
        for &(id, delivered_ms, deliveries) in &value.pending {
            self.put_pending(
                kv,
                group,
                (id, false),
                &mut Pending::new(&value.name, delivered_ms, deliveries),
            );
            kv.put(owned(&self.parts.pending_of(group.number, &value.name, id)), Bytes::new());
        }
        group.pending += value.pending.len() as u64;
        let seen_ms = value.seen_ms;
        let active_ms = value.active_ms;
        let consumer = Consumer { seen_ms, active_ms, pending: value.pending.len() as u64 };
        kv.put(owned(&self.parts.consumer(group.number, &value.name)), consumer.encode());
    }
}

impl StreamEdit<'_, '_> {
    /// Writes the entries and consumer groups of `value` into a newly created stream.
    pub fn fill(&mut self, value: &StreamValue) -> Result<(), StoreError> {
        let (stream, kv) = self.split();
        stream.fill(kv, value)
    }
}
