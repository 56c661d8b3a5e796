//! Orders a group's pending entries by their last delivery, for XREADGROUP … CLAIM.
//!
//! Released entries come first. The index costs a write with every delivery and acknowledgement, so a group only keeps
//! it from its first CLAIM or XNACK on, or once it has so many pending entries that building it would take long.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::parts::{id_of, owned, scan};
use super::{Group, GroupEdit, Pending, Stream, StreamEntry, StreamId};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::corrupt;

/// The most ids that are read from the index in one scan.
const PAGE_MAX: usize = 256;

/// The number of pending entries from which on a group keeps the order unasked.
pub(super) const ORDERED_FROM: u64 = 1000;

/// The callback of a walk over the pending entries that the stream still has.
type VisitDelivered<'a> = dyn FnMut(StreamEntry, Pending) -> ControlFlow<()> + 'a;

impl Pending {
    fn place(&self) -> (u64, u64) {
        let time = self.consumer.as_ref().map_or(0, |_| self.delivered_ms.max(0).cast_unsigned() + 1);
        (time, self.serial)
    }
}

impl Group {
    /// Returns true if the group's pending entries are ordered by delivery.
    pub fn keeps_order(&self) -> bool {
        self.serials.is_some()
    }
}

impl GroupEdit {
    /// Starts to order the group's pending entries by delivery, unless it does so already.
    pub fn keep_order(&mut self, kv: &mut dyn KvMut) -> Result<(), StoreError> {
        if !self.group.keeps_order() {
            self.group.serials = Some(0);
            for (id, mut delivery) in self.stream.all_pending(kv, &self.group)? {
                self.stream.put_pending(kv, &mut self.group, (id, false), &mut delivery);
            }
        }
        Ok(())
    }
}

impl Stream {
    /// Stores a delivery, which `is_new` if its entry is known not to be pending, and gives it the next serial if the group keeps an order.
    pub(super) fn put_pending(
        &self,
        kv: &mut dyn KvMut,
        group: &mut Group,
        (id, is_new): (StreamId, bool),
        delivery: &mut Pending,
    ) {
        if let Some(serials) = &mut group.serials {
            *serials += 1;
            delivery.serial = *serials;
            let place = owned(&self.parts.by_delivery(group.number, delivery.place(), id));
            // No earlier delivery has had this serial.
            kv.note_length(&place, None);
            kv.put(place, Bytes::new());
        }
        let stored = owned(&self.parts.pending(group.number, id));
        if is_new {
            kv.note_length(&stored, None);
        }
        kv.put(stored, delivery.encode());
    }

    pub(super) fn leave_order(&self, kv: &mut dyn KvMut, group: &Group, id: StreamId, delivery: &Pending) {
        if group.keeps_order() {
            kv.delete(owned(&self.parts.by_delivery(group.number, delivery.place(), id)));
        }
    }

    /// Returns all pending entries of a group, in the order of their delivery.
    pub(super) fn all_pending(
        &self,
        kv: &mut dyn Kv,
        group: &Group,
    ) -> Result<Vec<(StreamId, Pending)>, StoreError> {
        let mut all = Vec::new();
        self.each_pending(kv, group, StreamId::MIN, StreamId::MAX, &mut |id, delivery| {
            all.push((id, delivery));
            ControlFlow::Continue(())
        })?;
        all.sort_by_key(|(_, delivery)| delivery.place());
        Ok(all)
    }

    /// Returns the time of the earliest delivery of a pending entry that the stream still has.
    pub fn earliest_delivery_ms(&self, kv: &mut dyn Kv, group: &Group) -> Result<Option<i64>, StoreError> {
        let mut earliest = None;
        if group.keeps_order() {
            self.each_delivered(kv, group, &mut |_, delivery| {
                earliest = Some(delivery.delivered_ms);
                ControlFlow::Break(())
            })?;
        } else {
            // A read that blocks writes nothing, so it has not started the order.
            for (id, delivery) in self.all_pending(kv, group)? {
                if self.has(kv, id)? {
                    return Ok(Some(delivery.delivered_ms));
                }
            }
        }
        Ok(earliest)
    }

    /// Visits the pending entries that the stream still has, in the order of their delivery. The group must keep
    /// that order.
    pub fn each_delivered(
        &self,
        kv: &mut dyn Kv,
        group: &Group,
        visit: &mut VisitDelivered<'_>,
    ) -> Result<(), StoreError> {
        let mut from = self.parts.by_delivery(group.number, (0, 0), StreamId::MIN).to_vec();
        let to = self.parts.by_delivery_end(group.number);
        let mut page = 1;
        loop {
            let mut ids = Vec::new();
            scan(kv, &from.clone(), &to, 0, &mut |stored, _| {
                ids.push(id_of(stored)?);
                from = [stored, &[0]].concat();
                Ok(if ids.len() < page { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
            for &id in &ids {
                if let Some(entry) = self.get(kv, id)?
                    && visit(entry, self.pending(kv, group, id)?.ok_or_else(corrupt)?).is_break()
                {
                    return Ok(());
                }
            }
            if ids.len() < page {
                return Ok(());
            }
            page = PAGE_MAX.min(page * 4);
        }
    }
}
