//! The format of a data group's log entries: the effects of the commands that were evaluated together, and
//! the replies with which retried batches are answered.
//!
//! ```text
//! entry    := version:u8=4  term:u64le  time_ms:u64le
//!             len:varint ops  len:varint counts  len:varint sessions  len:varint slots
//!             len:varint sizes  [ len:varint namespaces ]
//! op       := 1 key value | 2 key | 3 from to            (byte strings: len:varint bytes)
//!           | 4 key before:varint head:varint tail:varint middle   a change of the value: [`Patch`]
//! counts   := changes of numbers of keys: [`counts`](super::counts)
//! sizes    := changes of the stored bytes: [`sizes`](super::sizes)
//! session  := id:u64le  seq:u64le  acked:u64le  replies:bytes      seq 0: the session is dropped, or its replies up to acked
//! slots    := version:u64le  n × ( first:u16le last:u16le )        present when slots changed
//! namespaces := version:u64le  JSON                           present when namespaces changed
//! ```
//!
//! Version 5 is written when a leader sets group time back: `time_ms` then replaces group time even if that
//! was later.
//!
//! Stored logs of formats up to 3 have no `sizes`. They have version 2, and from format 2 on version
//! 3 to set the time. Those of format 0 have version 1, whose key count changes are sums per database, without
//! slots: `db:u8 delta:i64le`.
//!
//! If a key is written several times, the entry contains only the last operation, or a series of patches of
//! the value from before the entry.
//!
//! `term` is the term in which the commands were evaluated; an entry that was logged under another term is
//! not applied. Decoding never panics: bytes that do not parse stop the replica.

mod builder;

use bytes::{Buf, Bytes};
use commands::wire::{put_varint, take_bytes, take_varint};
use topology::{Feature, Format, Namespaces};

pub use self::builder::{EffectsBuilder, Mark};
use super::{
    counts::{self, ChangeKind, CountChange},
    patch::Patch,
    sizes::SizeChange,
};

const OP_PUT: u8 = 1;
const OP_DELETE: u8 = 2;
const OP_DELETE_RANGE: u8 = 3;
const OP_PATCH: u8 = 4;

/// The version of an entry's encoding, which is its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    /// The key count changes are totals per database.
    CountTotals = 1,
    /// The key count changes name their slots.
    CountsBySlot = 2,
    /// The key count changes name their slots, and the entry replaces group time.
    SetsTime = 3,
    /// The entry also has the changes of the slots' sizes.
    Sized = 4,
    /// The entry has the changes of sizes, and replaces group time.
    SizedSetsTime = 5,
}

/// The error for a log entry that cannot be decoded, because it is damaged or this build is too old.
#[derive(Debug, thiserror::Error)]
#[error("malformed log entry: {0}")]
pub struct Malformed(pub &'static str);

/// Appends a signed number as a zigzag varint.
#[inline]
pub(super) fn put_signed(out: &mut Vec<u8>, number: i64) {
    put_varint(out, (number << 1 ^ number >> 63) as usize);
}

#[inline]
pub(super) fn take_signed(rest: &mut &[u8]) -> Result<i64, Malformed> {
    let zigzag = take_varint(rest).map_err(|_| Malformed("truncated"))? as u64;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

/// Inclusive ranges of slots.
pub type SlotRanges = Vec<(u16, u16)>;

/// One change of the key-value state.
#[derive(Debug, PartialEq, Eq)]
pub enum Op<'a> {
    Put(&'a [u8], &'a [u8]),
    Patch(&'a [u8], Patch<'a>),
    Delete(&'a [u8]),
    DeleteRange(&'a [u8], &'a [u8]),
}

/// The record of one executed batch of a session: its sequence number and its replies.
#[derive(Debug, PartialEq, Eq)]
pub struct SessionRecord {
    pub id: u64,
    /// The batch's sequence number; 0 drops the session, or only its replies up to `acked` if that is not 0.
    pub seq: u64,
    pub acked: u64,
    pub replies: Bytes,
}

/// A decoded log entry, whose byte strings are slices of the encoded entry.
#[derive(Debug)]
pub struct Effects {
    pub term: u64,
    pub time_ms: u64,
    version: Version,
    ops: Bytes,
    counts: Bytes,
    sessions: Bytes,
    slots: Bytes,
    /// The size changes; `None` if the entry's version has none.
    sizes: Option<Bytes>,
    namespaces: Bytes,
}

impl Effects {
    pub fn decode(entry: &Bytes) -> Result<Self, Malformed> {
        let mut rest = entry.clone();
        let first = take_u8(&mut rest)?;
        use Version::{CountTotals, CountsBySlot, SetsTime, Sized, SizedSetsTime};
        let versions = [CountTotals, CountsBySlot, SetsTime, Sized, SizedSetsTime];
        let version = versions.into_iter().find(|version| *version as u8 == first);
        let version = version.ok_or(Malformed("unknown version"))?;
        let term = take_u64(&mut rest)?;
        let time_ms = take_u64(&mut rest)?;
        let effects = Self {
            term,
            time_ms,
            version,
            ops: take_string(&mut rest)?,
            counts: take_string(&mut rest)?,
            sessions: take_string(&mut rest)?,
            slots: take_string(&mut rest)?,
            sizes: matches!(version, Sized | SizedSetsTime).then(|| take_string(&mut rest)).transpose()?,
            namespaces: if rest.is_empty() { Bytes::new() } else { take_string(&mut rest)? },
        };
        if rest.is_empty() { Ok(effects) } else { Err(Malformed("trailing bytes")) }
    }

    /// Returns an entry as a log of format 0 has it.
    #[cfg(test)]
    pub fn in_first_format(entry: &Bytes) -> Bytes {
        let effects = Self::decode(entry).unwrap();
        let mut sums = std::collections::BTreeMap::<u8, i64>::new();
        for change in effects.counts().unwrap() {
            *sums.entry(change.db).or_default() += change.delta();
        }
        let counts =
            Vec::from_iter(sums.iter().flat_map(|(db, sum)| [&[*db][..], &sum.to_le_bytes()].concat()));
        let mut out = vec![Version::CountTotals as u8];
        out.extend([effects.term, effects.time_ms].map(u64::to_le_bytes).concat());
        for section in [&effects.ops[..], &counts, &effects.sessions, &effects.slots] {
            commands::wire::put_bytes(&mut out, section);
        }
        out.into()
    }

    /// Returns the oldest cluster format that can read this entry.
    pub fn format(&self) -> Format {
        match self.version {
            Version::CountTotals => Format(0),
            Version::CountsBySlot => Feature::CountsBySlot.format(),
            Version::SetsTime => Feature::SettingTime.format(),
            Version::Sized | Version::SizedSetsTime => Feature::SlotSizes.format(),
        }
    }

    /// Returns true if `time_ms` replaces group time even if that was later.
    pub fn sets_time(&self) -> bool {
        matches!(self.version, Version::SetsTime | Version::SizedSetsTime)
    }

    /// Returns true if the key count changes name their slots.
    pub fn names_slots(&self) -> bool {
        self.version != Version::CountTotals
    }

    pub fn ops(&self) -> impl Iterator<Item = Result<Op<'_>, Malformed>> {
        items(&self.ops[..], take_op)
    }

    /// Returns the operation that begins at the byte `offset`, and the offset of the next. Returns `None` at the end.
    pub fn op_at(&self, offset: usize) -> Result<Option<(Op<'_>, usize)>, Malformed> {
        let Some(mut rest) = self.ops.get(offset..).filter(|rest| !rest.is_empty()) else { return Ok(None) };
        Ok(Some((take_op(&mut rest)?, self.ops.len() - rest.len())))
    }

    /// Returns the entry's key count changes.
    pub fn counts(&self) -> Result<Vec<CountChange>, Malformed> {
        if self.names_slots() {
            return counts::changes(&self.counts).collect();
        }
        let total = |rest: &mut Bytes| {
            Ok(CountChange { db: take_u8(rest)?, kind: ChangeKind::Total(take_u64(rest)?.cast_signed()) })
        };
        items(self.counts.clone(), total).collect()
    }

    /// Returns the entry's size changes, or `None` if its version does not tell them.
    pub fn sizes(&self) -> Result<Option<Vec<SizeChange>>, Malformed> {
        self.sizes.as_ref().map(|sizes| items(&sizes[..], SizeChange::take).collect()).transpose()
    }

    pub fn sessions(&self) -> impl Iterator<Item = Result<SessionRecord, Malformed>> {
        items(self.sessions.clone(), |rest| {
            Ok(SessionRecord {
                id: take_u64(rest)?,
                seq: take_u64(rest)?,
                acked: take_u64(rest)?,
                replies: take_string(rest)?,
            })
        })
    }

    /// Returns the topology version and the slots that the group serves from this entry on, if the entry sets
    /// them.
    pub fn slots(&self) -> Result<Option<(u64, SlotRanges)>, Malformed> {
        if self.slots.is_empty() {
            return Ok(None);
        }
        let mut rest = self.slots.clone();
        let version = take_u64(&mut rest)?;
        let mut ranges = Vec::new();
        while !rest.is_empty() {
            ranges.push((take_u16(&mut rest)?, take_u16(&mut rest)?));
        }
        Ok(Some((version, ranges)))
    }

    /// Returns the topology version and the namespace rules that apply from this entry on, if the entry sets
    /// them.
    pub fn namespaces(&self) -> Result<Option<(u64, Namespaces)>, Malformed> {
        if self.namespaces.is_empty() {
            return Ok(None);
        }
        let mut rest = self.namespaces.clone();
        let version = take_u64(&mut rest)?;
        let namespaces = serde_json::from_slice(&rest).map_err(|_| Malformed("namespaces"))?;
        Ok(Some((version, namespaces)))
    }
}

/// Returns an iterator that decodes items with `take` and ends after the first error.
fn items<B: Buf, T>(
    rest: B,
    mut take: impl FnMut(&mut B) -> Result<T, Malformed>,
) -> impl Iterator<Item = Result<T, Malformed>> {
    let mut rest = Some(rest);
    std::iter::from_fn(move || {
        let item = take(rest.as_mut().filter(|rest| rest.has_remaining())?);
        if item.is_err() {
            rest = None;
        }
        Some(item)
    })
}

fn take_op<'a>(rest: &mut &'a [u8]) -> Result<Op<'a>, Malformed> {
    let (&kind, others) = rest.split_first().ok_or(Malformed("truncated"))?;
    *rest = others;
    let mut string = || take_bytes(rest).map_err(|_| Malformed("truncated"));
    Ok(match kind {
        OP_PATCH => {
            let key = string()?;
            let mut number = || take_varint(rest).map_err(|_| Malformed("truncated"));
            let before = number()?;
            let head = number()?;
            let tail = number()?;
            let middle = take_bytes(rest).map_err(|_| Malformed("truncated"))?;
            Op::Patch(key, Patch { before, head, tail, middle })
        }
        OP_PUT => Op::Put(string()?, string()?),
        OP_DELETE => Op::Delete(string()?),
        OP_DELETE_RANGE => Op::DeleteRange(string()?, string()?),
        _ => return Err(Malformed("unknown operation")),
    })
}

pub(crate) fn take_u8(rest: &mut Bytes) -> Result<u8, Malformed> {
    rest.try_get_u8().map_err(|_| Malformed("truncated"))
}

pub(crate) fn take_u16(rest: &mut Bytes) -> Result<u16, Malformed> {
    rest.try_get_u16_le().map_err(|_| Malformed("truncated"))
}

pub(crate) fn take_u64(rest: &mut Bytes) -> Result<u64, Malformed> {
    rest.try_get_u64_le().map_err(|_| Malformed("truncated"))
}

pub(crate) fn take_string(rest: &mut Bytes) -> Result<Bytes, Malformed> {
    let mut view: &[u8] = rest;
    let len = commands::wire::take_varint(&mut view).map_err(|_| Malformed("length"))?;
    let head = rest.len() - view.len();
    if len > view.len() {
        return Err(Malformed("truncated"));
    }
    rest.advance(head);
    Ok(rest.split_to(len))
}

#[cfg(test)]
mod tests;
