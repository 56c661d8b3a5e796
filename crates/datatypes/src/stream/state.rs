//! The stream metadata that is stored in the head record.

use std::cmp::Ordering::{Equal, Less};

use bytes::Bytes;

use super::codec::{Source, put_id, put_u64};
use super::id::StreamId;
use super::leaf::Leaf;
use super::producers::Producers;
use crate::kv::StoreError;
use crate::record::corrupt;

/// The counters and ids of a stream, which correspond to the fields of XINFO STREAM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct State {
    /// The number of entries in the stream.
    pub len: u64,
    /// The id of the last added entry (Redis's `last-generated-id`).
    pub last: StreamId,
    /// The id of the first entry, or 0-0 if the stream is empty (Redis's `recorded-first-entry-id`).
    pub first: StreamId,
    /// The largest id that XDEL has deleted (Redis's `max-deleted-entry-id`).
    pub max_deleted: StreamId,
    /// The number of entries ever added (Redis's `entries-added`).
    pub added: u64,
    pub groups: u64,
    /// The number that the next new consumer group receives.
    pub(super) next_group: u64,
    /// The number of closed leaves, which are stored as parts: all leaves except the tail.
    pub(super) closed: u64,
    /// The last leaf, which receives new entries. Present exactly if the stream has entries.
    pub(super) tail: Option<Leaf>,
    pub producers: Producers,
}

impl State {
    /// Encodes the payload of the stream's head record: `id:u64be len:u64be` as in any large collection, then
    /// the other fields in order.
    pub(super) fn payload(&self, id: u64) -> Bytes {
        let mut out = Vec::with_capacity(80);
        out.extend_from_slice(&id.to_be_bytes());
        out.extend_from_slice(&self.len.to_be_bytes());
        for id in [self.last, self.first, self.max_deleted] {
            put_id(&mut out, id);
        }
        for number in [self.added, self.groups, self.next_group, self.closed] {
            put_u64(&mut out, number);
        }
        if let Some(tail) = &self.tail {
            put_id(&mut out, tail.first);
            tail.encode(&mut out);
        }
        self.producers.encode(&mut out);
        Bytes::from(out)
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, StoreError> {
        let (head, rest) = payload.split_first_chunk::<16>().ok_or_else(corrupt)?;
        let len = u64::from_be_bytes(*head.last_chunk().ok_or_else(corrupt)?);
        let mut source = Source::new(rest);
        let last = source.id()?;
        let first = source.id()?;
        let max_deleted = source.id()?;
        let added = source.u64()?;
        let groups = source.u64()?;
        let next_group = source.u64()?;
        let closed = source.u64()?;
        let tail = (len > 0).then(|| Leaf::decode(source.id()?, &mut source)).transpose()?;
        let producers = Producers::decode(&mut source)?;
        source.end()?;
        Ok(Self { len, last, first, max_deleted, added, groups, next_group, closed, tail, producers })
    }

    /// Returns the number of leaves, which XINFO STREAM reports as `radix-tree-keys`.
    pub fn leaves(&self) -> u64 {
        self.closed + u64::from(self.tail.is_some())
    }

    /// Returns true if an entry with an id at or after `from` may have been deleted by XDEL.
    pub fn has_gap_after(&self, from: StreamId) -> bool {
        self.len > 0 && self.max_deleted != StreamId::MIN && from <= self.max_deleted
    }

    /// Returns the number of entries ever added up to and including `id`, or `None` if the metadata cannot
    /// determine it.
    pub fn added_until(&self, id: StreamId) -> Option<u64> {
        self.entries_after(id).map(|later| self.added.wrapping_sub(later))
    }

    /// Returns the number of entries after `id`, if the metadata determines it. It does so at the stream's end, and at
    /// the start of a stream without gaps. An id before a deleted entry has no known place, except for 0-0.
    pub(super) fn entries_after(&self, id: StreamId) -> Option<u64> {
        if self.is_empty() {
            return (id <= self.last || self.added == 0).then_some(0);
        }
        let later = match (id.cmp(&self.first), id.cmp(&self.last), self.has_gap_after(self.first)) {
            (Less, Less, false) => self.len,
            (Equal, Less, false) => self.len - 1,
            (_, Equal, _) => 0,
            _ => return None,
        };
        (id >= self.max_deleted || id == StreamId::MIN).then_some(later)
    }

    /// Returns true if either counter says that there are no entries. The counters of a restored stream may disagree.
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0 || self.added == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn entries_are_counted_only_from_the_ends() {
        let id = |ms| StreamId { ms, seq: 0 };
        for (len, deleted, expected) in [
            (3, 0, [Some(3), Some(3), Some(2), None, Some(0), None]),
            (3, 2, [Some(3), None, Some(2), None, Some(0), None]),
            (2, 4, [None, None, None, None, Some(0), None]),
            (0, 5, [Some(0), Some(0), Some(0), Some(0), Some(0), None]),
        ] {
            let state = State {
                len,
                first: id(3),
                last: id(5),
                max_deleted: id(deleted),
                added: 5,
                ..State::default()
            };
            assert_eq!([0, 1, 3, 4, 5, 6].map(|ms| state.entries_after(id(ms))), expected, "{state:?}");
        }
    }

    proptest! {
        #[test]
        fn states_survive_the_round_trip(numbers in any::<[u64; 16]>(), has_tail in any::<bool>()) {
            let [a, b, c, d, e, f, len, added, groups, next_group, closed, g, h, live, total, bytes] = numbers;
            let id = |ms, seq| StreamId { ms, seq };
            let tail = Leaf { first: id(a, b), last: id(g, h), live, added: total, bytes };
            let (tail, len) = if has_tail { (Some(tail), len.max(1)) } else { (None, 0) };
            let (last, first, max_deleted) = (id(a, b), id(c, d), id(e, f));
            let state = State { len, last, first, max_deleted, added, groups, next_group, closed, tail, producers: Default::default() };
            prop_assert_eq!(State::decode(&state.payload(7)).unwrap(), state);
        }

        #[test]
        fn corrupt_heads_never_panic(noise in any::<Vec<u8>>()) {
            let _ = State::decode(&noise);
        }
    }
}
