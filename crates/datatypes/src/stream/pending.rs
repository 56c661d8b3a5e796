//! Reads a consumer group's pending entries: those delivered to a consumer and not yet acknowledged.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Stream;
use super::codec::{Source, put_bytes, put_i64, put_u64};
use super::group::Group;
use super::id::StreamId;
use super::parts::{scan_ids, scan_ids_back};
use crate::kv::{Kv, StoreError};

/// The number of pending entry ids that are read in one scan.
const PROBE: usize = 64;

/// The delivery state of a pending stream entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// The time of the last delivery, in Unix milliseconds.
    pub delivered_ms: i64,
    /// The number of times that the entry has been delivered.
    pub deliveries: u64,
    /// The name of the consumer that owns the pending entry, or `None` if XNACK has released it.
    pub consumer: Option<Bytes>,
    /// The entry's place among the deliveries of its group, or 0 if the group keeps no [order](super::order).
    pub(super) serial: u64,
}

/// The callback of a scan over pending entries, called with each id and delivery state in id order.
pub type VisitPending<'a> = dyn FnMut(StreamId, Pending) -> ControlFlow<()> + 'a;

impl Pending {
    /// Describes a delivery to `consumer`.
    pub fn new(consumer: &Bytes, delivered_ms: i64, deliveries: u64) -> Self {
        Self { delivered_ms, deliveries, consumer: Some(consumer.clone()), serial: 0 }
    }

    /// Describes an entry without a consumer, which any consumer may claim at once.
    pub fn released(deliveries: u64) -> Self {
        Self { delivered_ms: 0, deliveries, consumer: None, serial: 0 }
    }

    /// Returns the number of deliveries after one more.
    pub fn next_deliveries(&self) -> u64 {
        self.deliveries.saturating_add(1).min(i64::MAX as u64)
    }

    /// Returns true if the entry is released, or has been idle for `min_idle_ms`.
    pub fn is_idle_for(&self, min_idle_ms: i64, now_ms: u64) -> bool {
        self.consumer.is_none() || self.idle_ms(now_ms) >= min_idle_ms
    }

    pub(super) fn encode(&self) -> Bytes {
        let consumer = self.consumer.as_deref().unwrap_or_default();
        let mut out = Vec::with_capacity(24 + consumer.len());
        put_i64(&mut out, self.delivered_ms);
        put_u64(&mut out, self.deliveries);
        put_bytes(&mut out, consumer);
        if self.serial > 0 {
            put_u64(&mut out, self.serial);
            put_u64(&mut out, self.consumer.is_none().into());
        }
        Bytes::from(out)
    }

    pub(super) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        let mut source = Source::new(value);
        let delivered_ms = source.i64()?;
        let deliveries = source.u64()?;
        let consumer = Bytes::copy_from_slice(source.bytes()?);
        let (serial, is_released) =
            if source.is_empty() { (0, false) } else { (source.u64()?, source.u64()? != 0) };
        source.end()?;
        Ok(Self { delivered_ms, deliveries, consumer: (!is_released).then_some(consumer), serial })
    }

    /// Returns the milliseconds since the entry was last delivered.
    pub fn idle_ms(&self, now_ms: u64) -> i64 {
        now_ms.cast_signed().saturating_sub(self.delivered_ms)
    }
}

impl Stream {
    pub fn pending(
        &self,
        kv: &mut dyn Kv,
        group: &Group,
        id: StreamId,
    ) -> Result<Option<Pending>, StoreError> {
        kv.get(&self.parts.pending(group.number, id))?.map(|value| Pending::decode(&value)).transpose()
    }

    /// Visits the pending entries of a group with ids in `start..=end`.
    pub fn each_pending(
        &self,
        kv: &mut dyn Kv,
        group: &Group,
        start: StreamId,
        end: StreamId,
        visit: &mut VisitPending<'_>,
    ) -> Result<(), StoreError> {
        let from = self.parts.pending(group.number, start);
        let to = self.parts.pending_after(group.number, end);
        scan_ids(kv, &from, &to, &mut |id, value| Ok(visit(id, Pending::decode(value)?)))
    }

    /// Returns the first `limit` pending ids of a group that are at or after `start`.
    pub fn pending_ids(
        &self,
        kv: &mut dyn Kv,
        group: &Group,
        start: StreamId,
        limit: usize,
    ) -> Result<Vec<StreamId>, StoreError> {
        let from = self.parts.pending(group.number, start);
        first_ids(kv, &from, &self.parts.pending_after(group.number, StreamId::MAX), limit)
    }

    /// Returns the first `limit` pending ids of a consumer in `start..=end`.
    pub fn pending_ids_of(
        &self,
        kv: &mut dyn Kv,
        group: &Group,
        consumer: &[u8],
        (start, end): (StreamId, StreamId),
        limit: usize,
    ) -> Result<Vec<StreamId>, StoreError> {
        let from = self.parts.pending_of(group.number, consumer, start);
        first_ids(kv, &from, &self.parts.pending_of_after(group.number, consumer, end), limit)
    }

    /// Visits the pending entries of a consumer with ids in `start..=end`.
    pub fn each_pending_of(
        &self,
        kv: &mut dyn Kv,
        group: &Group,
        consumer: &[u8],
        (start, end): (StreamId, StreamId),
        visit: &mut VisitPending<'_>,
    ) -> Result<(), StoreError> {
        let mut from = Some(start);
        while let Some(start) = from {
            let ids = self.pending_ids_of(kv, group, consumer, (start, end), PROBE)?;
            for &id in &ids {
                if let Some(delivery) = self.pending(kv, group, id)?
                    && visit(id, delivery).is_break()
                {
                    return Ok(());
                }
            }
            from = ids.last().filter(|_| ids.len() == PROBE).and_then(|id| id.next());
        }
        Ok(())
    }

    /// Returns the largest pending id of a group.
    pub fn last_pending(&self, kv: &mut dyn Kv, group: &Group) -> Result<Option<StreamId>, StoreError> {
        let mut last = None;
        let from = self.parts.pending(group.number, StreamId::MIN);
        scan_ids_back(kv, &from, &self.parts.pending_after(group.number, StreamId::MAX), &mut |id, _| {
            last = Some(id);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(last)
    }
}

fn first_ids(kv: &mut dyn Kv, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<StreamId>, StoreError> {
    let mut found = Vec::new();
    if limit == 0 || from >= to {
        return Ok(found);
    }
    scan_ids(kv, from, to, &mut |id, _| {
        found.push(id);
        Ok(if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}
