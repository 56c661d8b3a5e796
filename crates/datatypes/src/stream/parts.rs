//! Builds and scans the store keys of a stream's parts.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::id::{ID_BYTES, StreamId};
use crate::key::{self, KeyBuf, PART_PREFIX};
use crate::kv::{Kv, StoreError};
use crate::record::corrupt;

const ANCHOR: u8 = 0x00;
const ENTRY: u8 = 0x01;
const LEAF: u8 = 0x02;
const GROUP: u8 = 0x03;
const IN_GROUP: u8 = 0x04;
const OF_PRODUCERS: u8 = 0x05;

const CONSUMER: u8 = 0x01;
const PENDING: u8 = 0x02;
const PENDING_OF: u8 = 0x03;
const BY_DELIVERY: u8 = 0x04;

/// The callback of a scan over stream parts, called with the key suffix and value of each part.
pub(super) type VisitPart<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, StoreError> + 'a;

/// The callback of a scan over parts whose keys end with a stream id, called with that id and the value.
pub(super) type VisitId<'a> = dyn FnMut(StreamId, &[u8]) -> Result<ControlFlow<()>, StoreError> + 'a;

/// A builder of the store keys of one stream's parts, which holds their common prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Parts {
    prefix: [u8; PART_PREFIX],
}

/// The decoded key of a stream part, used by the invariant checks of the tests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PartName {
    Anchor,
    Entry(StreamId),
    Leaf(StreamId),
    Group(Vec<u8>),
    Consumer(u64, Vec<u8>),
    Pending(u64, StreamId),
    PendingOf(u64, Vec<u8>, StreamId),
    ByDelivery(u64, StreamId),
    OfProducers(Vec<u8>),
}

impl Parts {
    /// Creates the key builder for the stream with collection `id` in the slot and database of `head`.
    pub fn new(head: &[u8], id: u64) -> Self {
        Self { prefix: key::parts(head, id).from }
    }

    fn key(&self, pieces: &[&[u8]]) -> KeyBuf {
        let mut key = KeyBuf::from(&self.prefix[..]);
        pieces.iter().for_each(|piece| key.extend_from_slice_copy(piece));
        key
    }

    pub fn anchor(&self) -> KeyBuf {
        self.key(&[&[ANCHOR]])
    }

    pub fn entry(&self, id: StreamId) -> KeyBuf {
        self.key(&[&[ENTRY], &id.to_bytes()])
    }

    /// Returns the store key at which the entries with ids greater than `id` start.
    pub fn entries_after(&self, id: StreamId) -> KeyBuf {
        id.next().map_or_else(|| self.key(&[&[ENTRY + 1]]), |next| self.entry(next))
    }

    /// Returns the store key of the leaf that starts at `first`. Leaves sort in reverse: the newest has the
    /// smallest key.
    pub fn leaf(&self, first: StreamId) -> KeyBuf {
        self.key(&[&[LEAF], &first.complement().to_bytes()])
    }

    pub fn leaves_end(&self) -> KeyBuf {
        self.key(&[&[LEAF + 1]])
    }

    pub fn group(&self, name: &[u8]) -> KeyBuf {
        self.key(&[&[GROUP], name])
    }

    pub fn groups_end(&self) -> KeyBuf {
        self.key(&[&[GROUP + 1]])
    }

    /// Returns the key range that contains the consumers and pending entries of the consumer group `number`.
    pub fn all_of_group(&self, number: u64) -> (KeyBuf, KeyBuf) {
        let from = [CONSUMER];
        let to = [BY_DELIVERY + 1];
        (self.in_group(number, &[&from]), self.in_group(number, &[&to]))
    }

    fn in_group(&self, number: u64, pieces: &[&[u8]]) -> KeyBuf {
        let mut key = self.key(&[&[IN_GROUP], &number.to_be_bytes()]);
        pieces.iter().for_each(|piece| key.extend_from_slice_copy(piece));
        key
    }

    pub fn consumer(&self, group: u64, name: &[u8]) -> KeyBuf {
        self.in_group(group, &[&[CONSUMER], name])
    }

    pub fn consumers_end(&self, group: u64) -> KeyBuf {
        self.in_group(group, &[&[CONSUMER + 1]])
    }

    pub fn pending(&self, group: u64, id: StreamId) -> KeyBuf {
        self.in_group(group, &[&[PENDING], &id.to_bytes()])
    }

    /// Returns the store key at which a group's pending entries with ids greater than `id` start.
    pub fn pending_after(&self, group: u64, id: StreamId) -> KeyBuf {
        let end = || self.in_group(group, &[&[PENDING + 1]]);
        id.next().map_or_else(end, |next| self.pending(group, next))
    }

    /// Returns the key of a pending entry in the index by consumer. The name's length fits in 32 bits because
    /// a command is shorter than 4 GiB.
    pub fn pending_of(&self, group: u64, consumer: &[u8], id: StreamId) -> KeyBuf {
        let len = (consumer.len() as u32).to_be_bytes();
        self.in_group(group, &[&[PENDING_OF], &len, consumer, &id.to_bytes()])
    }

    /// Returns the key of a pending entry in the index by delivery.
    pub fn by_delivery(&self, group: u64, (time, serial): (u64, u64), id: StreamId) -> KeyBuf {
        self.in_group(group, &[&[BY_DELIVERY], &time.to_be_bytes(), &serial.to_be_bytes(), &id.to_bytes()])
    }

    pub fn by_delivery_end(&self, group: u64) -> KeyBuf {
        self.in_group(group, &[&[BY_DELIVERY + 1]])
    }

    /// Returns the key of a record about idempotent producers, of the given `kind`.
    pub fn of_producers(&self, kind: u8, pieces: &[&[u8]]) -> KeyBuf {
        let mut key = self.key(&[&[OF_PRODUCERS, kind]]);
        pieces.iter().for_each(|piece| key.extend_from_slice_copy(piece));
        key
    }

    /// Returns the store key at which the pending entries of `consumer` with ids greater than `id` start.
    pub fn pending_of_after(&self, group: u64, consumer: &[u8], id: StreamId) -> KeyBuf {
        let mut key = self.pending_of(group, consumer, id);
        // Appending a zero byte gives the smallest key after that of `id`.
        key.push(0);
        key
    }
}

impl PartName {
    /// Decodes the part of a store key that follows the collection id.
    pub fn parse(part: &[u8]) -> Option<Self> {
        let (&kind, rest) = part.split_first()?;
        match kind {
            ANCHOR => rest.is_empty().then_some(Self::Anchor),
            ENTRY => Some(Self::Entry(StreamId::from_bytes(rest.try_into().ok()?))),
            LEAF => Some(Self::Leaf(StreamId::from_bytes(rest.try_into().ok()?).complement())),
            GROUP => Some(Self::Group(rest.to_vec())),
            IN_GROUP => Self::parse_in_group(rest),
            OF_PRODUCERS => Some(Self::OfProducers(rest.to_vec())),
            _ => None,
        }
    }

    fn parse_in_group(part: &[u8]) -> Option<Self> {
        let (number, rest) = part.split_first_chunk()?;
        let number = u64::from_be_bytes(*number);
        let (&kind, rest) = rest.split_first()?;
        match kind {
            CONSUMER => Some(Self::Consumer(number, rest.to_vec())),
            PENDING => Some(Self::Pending(number, StreamId::from_bytes(rest.try_into().ok()?))),
            BY_DELIVERY => Some(Self::ByDelivery(number, StreamId::from_bytes(*rest.last_chunk()?))),
            PENDING_OF => {
                let (len, rest) = rest.split_first_chunk()?;
                let (name, id) = rest.split_last_chunk()?;
                let len_matches = u32::from_be_bytes(*len) as usize == name.len();
                len_matches.then(|| Self::PendingOf(number, name.to_vec(), StreamId::from_bytes(*id)))
            }
            _ => None,
        }
    }
}

/// Visits the parts with `from <= key < to`, passing each key without its first `prefix_len` bytes.
pub(super) fn scan(
    kv: &mut dyn Kv,
    from: &[u8],
    to: &[u8],
    prefix_len: usize,
    visit: &mut VisitPart<'_>,
) -> Result<(), StoreError> {
    let mut result = Ok(());
    kv.scan(from, to, &mut |stored, value| {
        let rest = stored.get(prefix_len..).ok_or_else(corrupt);
        rest.and_then(|rest| visit(rest, value)).unwrap_or_else(|error| {
            result = Err(error);
            ControlFlow::Break(())
        })
    })?;
    result
}

/// Visits the parts with `from <= key < to`, passing the stream id at the end of each key.
pub(super) fn scan_ids(
    kv: &mut dyn Kv,
    from: &[u8],
    to: &[u8],
    visit: &mut VisitId<'_>,
) -> Result<(), StoreError> {
    scan(kv, from, to, 0, &mut |stored, value| visit(id_of(stored)?, value))
}

/// Visits the parts with `from <= key < to` like [`scan_ids`], in descending order.
pub(super) fn scan_ids_back(
    kv: &mut dyn Kv,
    from: &[u8],
    to: &[u8],
    visit: &mut VisitId<'_>,
) -> Result<(), StoreError> {
    let mut flow = Ok(ControlFlow::Continue(()));
    kv.scan_back(from, to, &mut |stored, value| {
        flow = id_of(stored).and_then(|id| visit(id, value));
        *flow.as_ref().unwrap_or(&ControlFlow::Break(()))
    })?;
    flow.map(drop)
}

/// Returns the stream id at the end of a key.
pub(super) fn id_of(stored: &[u8]) -> Result<StreamId, StoreError> {
    stored.last_chunk::<ID_BYTES>().map(|id| StreamId::from_bytes(*id)).ok_or_else(corrupt)
}

/// Returns the stream id at the end of the first key in `from <= key < to`.
pub(super) fn first_id(kv: &mut dyn Kv, from: &[u8], to: &[u8]) -> Result<Option<StreamId>, StoreError> {
    let mut found = None;
    scan_ids(kv, from, to, &mut |id, _| {
        found = Some(id);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

pub(super) fn owned(key: &KeyBuf) -> Bytes {
    Bytes::copy_from_slice(key)
}
