//! The format of a data group's log entries: the effects of the commands that were evaluated together, and
//! the replies with which retried batches are answered.
//!
//! ```text
//! entry    := version:u8=2  term:u64le  time_ms:u64le
//!             len:varint ops  len:varint counts  len:varint sessions  len:varint slots
//!             [ len:varint namespaces ]
//! op       := 1 key value | 2 key | 3 from to            (byte strings: len:varint bytes)
//!           | 4 key before:varint head:varint tail:varint middle   a change of the value: [`Patch`]
//! counts   := changes of numbers of keys: [`counts`](super::counts)
//! session  := id:u64le  seq:u64le  acked:u64le  replies:bytes      seq 0: the session is dropped
//! slots    := version:u64le  n × ( first:u16le last:u16le )        present when slots changed
//! namespaces := version:u64le  JSON                           present when namespaces changed
//! ```
//!
//! Version 1 is written by clusters of format 0. Its key count changes are sums per database, without slots:
//! `db:u8 delta:i64le`.
//!
//! Version 3 is written when a leader sets group time back: `time_ms` then replaces group time even if that
//! was later. Older builds cannot read it, so it is written only from format 2 on.
//!
//! If a key is written several times, the entry contains only the last operation, or a series of patches of
//! the value from before the entry.
//!
//! `term` is the term in which the commands were evaluated; an entry that was logged under another term is
//! not applied. Decoding never panics: bytes that do not parse stop the replica.

use bytes::{Buf, Bytes};
use commands::wire::{put_bytes, put_varint, take_bytes, take_varint};
use topology::{Namespaces, Slot};

use super::{
    counts::{self, ByDatabase, Change, What, database_at, place_of},
    patch::Patch,
};

const VERSION: u8 = 2;
const FIRST_VERSION: u8 = 1;
const VERSION_SETTING_TIME: u8 = 3;
/// The first cluster format in which an entry may set group time back.
pub const FORMAT_SETTING_TIME: u32 = 2;
const OP_PUT: u8 = 1;
const OP_DELETE: u8 = 2;
const OP_DELETE_RANGE: u8 = 3;
const OP_PATCH: u8 = 4;
/// A put whose value is held outside the operations buffer. Used only inside the builder, never in a finished
/// entry.
const OP_PUT_SHARED: u8 = u8::MAX;
const HEAD_BYTES: usize = 17;
/// The most bytes that the encoded length of a section takes.
const LENGTH_BYTES_MAX: usize = 10;
/// The smallest value, in bytes, that the builder holds by reference instead of copying it.
const SHARED_BYTES_MIN: usize = 1 << 10;
/// The most bytes that commands may add to an entry. The margin covers uncounted bytes such as lengths and
/// session numbers.
const BYTES_MAX: usize = raft_rocks::ENTRY_BYTES_MAX - (1 << 20);

/// The error for a log entry that cannot be decoded, because it is damaged or this build is too old.
#[derive(Debug, thiserror::Error)]
#[error("malformed log entry: {0}")]
pub struct Malformed(pub &'static str);

/// Inclusive ranges of slots.
pub type SlotRanges = Vec<(u16, u16)>;

/// A position in an [`EffectsBuilder`] that it can be rewound to or split at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    ops: usize,
    shared: usize,
    superseded: usize,
    counts: usize,
    sessions: usize,
}

impl Mark {
    /// Returns this position as it is after everything before `front` was split off.
    pub fn less(&self, front: &Self) -> Self {
        Self {
            ops: self.ops - front.ops,
            shared: self.shared - front.shared,
            superseded: self.superseded - front.superseded,
            counts: self.counts - front.counts,
            sessions: self.sessions - front.sessions,
        }
    }
}

/// The long value of a put, held by reference until the entry is finished.
struct Shared {
    place: u64,
    /// The value; emptied once a later write has replaced it and no rollback can restore it.
    value: Bytes,
}

/// Collects the effects of commands and encodes them as a log entry.
#[derive(Default)]
pub struct EffectsBuilder {
    ops: Vec<u8>,
    /// The long values that are held outside `ops`.
    shared: Vec<Shared>,
    shared_bytes: usize,
    /// The position of the first byte of `ops`, counted over all entries.
    start: u64,
    /// The position of the current batch's first operation.
    batch: u64,
    /// The positions of operations that a later operation on the same key has replaced. Some may belong to
    /// entries already split off.
    superseded: Vec<u64>,
    counts: Vec<u8>,
    sessions: Vec<u8>,
    slots: Vec<u8>,
    namespaces: Vec<u8>,
    /// The bytes of the current batch's replies, which will be stored in its session record.
    replies: usize,
    /// True if the entry sets group time back.
    sets_time: bool,
    /// True if the cluster writes format 0, so that the entry is encoded as version 1.
    pub in_first_format: bool,
    #[cfg(test)]
    pub bytes_max: Option<usize>,
}

impl EffectsBuilder {
    /// Starts a new batch and resets the count of its reply bytes.
    pub fn begin_batch(&mut self) {
        self.replies = 0;
        self.batch = self.place();
    }

    /// Reserves space in the entry for a reply of the current batch.
    pub fn expect_reply(&mut self, bytes: usize) {
        self.replies += bytes;
    }

    /// Releases reserved reply bytes, because the reply has been added to the entry or will not be stored.
    pub fn forget_reply(&mut self, bytes: usize) {
        self.replies = self.replies.saturating_sub(bytes);
    }

    /// Returns true if `bytes` more bytes fit into the entry.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.len_with(bytes) <= self.bytes_max()
    }

    /// Returns the size of the entry with the current batch's replies and `bytes` more bytes.
    pub fn len_with(&self, bytes: usize) -> usize {
        self.len().saturating_add(self.replies).saturating_add(bytes)
    }

    #[cfg(not(test))]
    fn bytes_max(&self) -> usize {
        BYTES_MAX
    }

    #[cfg(test)]
    fn bytes_max(&self) -> usize {
        self.bytes_max.unwrap_or(BYTES_MAX)
    }

    /// Returns the position of the next operation, counted over all entries.
    pub fn place(&self) -> u64 {
        self.start + self.ops.len() as u64
    }

    /// Returns the position that the next operation had at `mark`, counted over all entries.
    pub fn place_at(&self, mark: &Mark) -> u64 {
        self.start + mark.ops as u64
    }

    /// Marks the single-key operation at `place` as replaced by a later one, so that it is left out of the
    /// entry.
    pub fn supersede(&mut self, place: u64) {
        if place >= self.start {
            self.superseded.push(place);
        }
    }

    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.ops.push(OP_PUT);
        put_bytes(&mut self.ops, key);
        put_bytes(&mut self.ops, value);
    }

    /// Adds a put like [`Self::put`], but holds a long value by reference instead of copying it.
    pub fn put_shared(&mut self, key: &[u8], value: &Bytes) {
        if value.len() < SHARED_BYTES_MIN {
            return self.put(key, value);
        }
        self.shared.push(Shared { place: self.place(), value: value.clone() });
        self.shared_bytes += value.len();
        self.ops.push(OP_PUT_SHARED);
        put_bytes(&mut self.ops, key);
    }

    /// Returns true if a patch may follow the operation at `place` on the same key. It may not if that
    /// operation puts or deletes the key in this entry.
    pub fn takes_patch(&self, place: u64) -> bool {
        let at = place.checked_sub(self.start).map(|at| at as usize);
        at.is_none_or(|at| self.ops.get(at) == Some(&OP_PATCH))
    }

    /// Adds a patch of the key's current value. A patch does not supersede earlier operations on the key.
    pub fn patch(&mut self, key: &[u8], patch: &Patch<'_>) {
        self.ops.push(OP_PATCH);
        put_bytes(&mut self.ops, key);
        [patch.before, patch.head, patch.tail].into_iter().for_each(|n| put_varint(&mut self.ops, n));
        put_bytes(&mut self.ops, patch.middle);
    }

    /// Frees the long values that were put at or after position `from` and superseded since `mark`; the
    /// caller will not roll back to them. This lets a long value change many times in one entry. Values put
    /// before the current batch are kept, because they may be split off into an entry without the batch.
    pub fn release(&mut self, mark: &Mark, from: u64) {
        if self.shared_bytes == 0 {
            return;
        }
        let from = from.max(self.batch);
        for place in self.superseded[mark.superseded..].iter().filter(|place| **place >= from) {
            if let Ok(at) = self.shared.binary_search_by_key(place, |shared| shared.place) {
                self.shared_bytes -= std::mem::take(&mut self.shared[at].value).len();
            }
        }
    }

    pub fn delete(&mut self, key: &[u8]) {
        self.ops.push(OP_DELETE);
        put_bytes(&mut self.ops, key);
    }

    pub fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        self.ops.push(OP_DELETE_RANGE);
        put_bytes(&mut self.ops, from);
        put_bytes(&mut self.ops, to);
    }

    /// Records that the number of keys of `db` in `slot` changes by `more`.
    #[inline]
    pub fn count(&mut self, slot: Slot, db: u8, more: i64) {
        Change { db, what: What::More(slot, more) }.encode(&mut self.counts);
    }

    /// Records that all `removed` keys of `db` in an inclusive range of slots were deleted.
    pub fn clear_count(&mut self, slots: (u16, u16), db: u8, removed: u64) {
        Change { db, what: What::Cleared(slots, removed) }.encode(&mut self.counts);
    }

    /// Returns the encoded key count changes collected so far.
    pub fn counts(&self) -> &[u8] {
        &self.counts
    }

    /// Adds the session record of a finished batch: the current one, or a blocked one that the current batch
    /// has served.
    pub fn session(&mut self, id: u64, seq: u64, acked: u64, replies: &[u8]) {
        self.forget_reply(replies.len());
        for n in [id, seq, acked] {
            self.sessions.extend_from_slice(&n.to_le_bytes());
        }
        put_bytes(&mut self.sessions, replies);
    }

    pub fn drop_session(&mut self, id: u64) {
        self.session(id, 0, 0, b"");
    }

    pub fn slots(&mut self, version: u64, ranges: &[(u16, u16)]) {
        self.slots.clear();
        self.slots.extend_from_slice(&version.to_le_bytes());
        for (first, last) in ranges {
            self.slots.extend_from_slice(&first.to_le_bytes());
            self.slots.extend_from_slice(&last.to_le_bytes());
        }
    }

    /// Records new namespace rules, with the topology version that they come from.
    pub fn namespaces(&mut self, version: u64, namespaces: &Namespaces) {
        self.namespaces.clear();
        self.namespaces.extend_from_slice(&version.to_le_bytes());
        let json = serde_json::to_vec(namespaces).expect("namespace rules serialize to JSON");
        self.namespaces.extend_from_slice(&json);
    }

    /// Makes the entry replace group time with its own time, even if that is earlier.
    pub fn set_time(&mut self) {
        self.sets_time = true;
    }

    /// Returns the current position of the builder.
    pub fn mark(&self) -> Mark {
        Mark {
            ops: self.ops.len(),
            shared: self.shared.len(),
            superseded: self.superseded.len(),
            counts: self.counts.len(),
            sessions: self.sessions.len(),
        }
    }

    /// Splits off and returns everything before `mark`, together with any changes of slots, namespaces and
    /// time.
    pub fn split(&mut self, mark: &Mark) -> Self {
        fn split<T>(section: &mut Vec<T>, at: usize) -> Vec<T> {
            let rest = section.split_off(at);
            std::mem::replace(section, rest)
        }
        let start = self.start;
        self.start += mark.ops as u64;
        let shared = split(&mut self.shared, mark.shared);
        let shared_bytes = bytes_of(&shared);
        self.shared_bytes -= shared_bytes;
        Self {
            start,
            batch: start,
            ops: split(&mut self.ops, mark.ops),
            shared,
            shared_bytes,
            superseded: split(&mut self.superseded, mark.superseded),
            counts: split(&mut self.counts, mark.counts),
            sessions: split(&mut self.sessions, mark.sessions),
            slots: std::mem::take(&mut self.slots),
            namespaces: std::mem::take(&mut self.namespaces),
            replies: 0,
            sets_time: std::mem::take(&mut self.sets_time),
            in_first_format: self.in_first_format,
            #[cfg(test)]
            bytes_max: self.bytes_max,
        }
    }

    /// Removes the operations and count changes added since `mark`. No session record may have been added
    /// since.
    pub fn rewind(&mut self, mark: Mark) {
        self.ops.truncate(mark.ops);
        self.shared_bytes -= bytes_of(&self.shared[mark.shared..]);
        self.shared.truncate(mark.shared);
        self.superseded.truncate(mark.superseded);
        self.counts.truncate(mark.counts);
    }

    pub fn len(&self) -> usize {
        let sections = [&self.ops, &self.counts, &self.sessions, &self.slots, &self.namespaces];
        self.shared_bytes + sections.iter().map(|section| section.len()).sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0 && !self.sets_time
    }

    /// Encodes and returns the entry. The builder is empty afterwards and keeps its buffers.
    pub fn finish(&mut self, term: u64, time_ms: u64) -> Bytes {
        let head_max = HEAD_BYTES + LENGTH_BYTES_MAX;
        let mut out = Vec::with_capacity(head_max + 20 + self.len());
        out.resize(head_max, 0);
        self.move_ops(&mut out);
        let mut head = vec![match std::mem::take(&mut self.sets_time) {
            true => VERSION_SETTING_TIME,
            false if self.in_first_format => FIRST_VERSION,
            false => VERSION,
        }];
        if self.in_first_format {
            self.counts = sums_of(&self.counts);
        }
        for n in [term, time_ms] {
            head.extend_from_slice(&n.to_le_bytes());
        }
        put_varint(&mut head, out.len() - head_max);
        let begin = head_max - head.len();
        out[begin..head_max].copy_from_slice(&head);
        for section in [&mut self.counts, &mut self.sessions, &mut self.slots] {
            put_bytes(&mut out, section);
            section.clear();
        }
        if !self.namespaces.is_empty() {
            put_bytes(&mut out, &self.namespaces);
            self.namespaces.clear();
        }
        Bytes::from(out).slice(begin..)
    }

    /// Moves the operations to `out`, leaving out superseded ones and inserting the long values held by
    /// reference.
    fn move_ops(&mut self, out: &mut Vec<u8>) {
        let start = self.start;
        self.start = self.place();
        let mut cuts: Vec<(u64, Option<Bytes>)> = self.superseded.drain(..).map(|at| (at, None)).collect();
        cuts.extend(self.shared.drain(..).map(|shared| (shared.place, Some(shared.value))));
        cuts.sort_unstable_by_key(|(place, value)| (*place, value.is_some()));
        let mut moved = 0;
        for (place, value) in cuts {
            // Skip positions that belong to an earlier entry, and long values whose operation was just left
            // out.
            let Some(at) = place.checked_sub(start).map(|at| at as usize).filter(|&at| at >= moved) else {
                continue;
            };
            out.extend_from_slice(&self.ops[moved..at]);
            moved =
                at + op_len(&self.ops[at..]).expect("only single-key operations are superseded or shared");
            if let Some(value) = value {
                out.push(OP_PUT);
                out.extend_from_slice(&self.ops[at + 1..moved]);
                put_bytes(out, &value);
            }
        }
        out.extend_from_slice(&self.ops[moved..]);
        self.ops.clear();
        self.shared_bytes = 0;
    }
}

/// Converts encoded key count changes into the per-database sums of entry version 1.
fn sums_of(changes: &[u8]) -> Vec<u8> {
    let (mut sums, mut encoded): (ByDatabase<i64>, _) = (ByDatabase::default(), Vec::new());
    for change in counts::changes(changes).flatten() {
        sums[place_of(change.db)] += change.more();
    }
    for (place, sum) in sums.iter().enumerate().filter(|(_, sum)| **sum != 0) {
        encoded.push(database_at(place));
        encoded.extend_from_slice(&sum.to_le_bytes());
    }
    encoded
}

fn bytes_of(shared: &[Shared]) -> usize {
    shared.iter().map(|shared| shared.value.len()).sum()
}

/// Returns the length in bytes of the first operation in `ops`, or `None` if it is a range deletion or
/// malformed.
fn op_len(ops: &[u8]) -> Option<usize> {
    let mut rest = ops;
    if let [OP_PUT_SHARED, behind @ ..] = ops {
        rest = behind;
        take_bytes(&mut rest).ok()?;
    } else if let Op::DeleteRange(..) = take_op(&mut rest).ok()? {
        return None;
    }
    Some(ops.len() - rest.len())
}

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
    /// The batch's sequence number; 0 means that the session is dropped.
    pub seq: u64,
    pub acked: u64,
    pub replies: Bytes,
}

/// A decoded log entry, whose byte strings are slices of the encoded entry.
#[derive(Debug)]
pub struct Effects {
    pub term: u64,
    pub time_ms: u64,
    /// True if `time_ms` replaces group time even if that was later.
    pub sets_time: bool,
    /// True if the key count changes name their slots, which they do from entry version 2 on.
    pub tells_slots: bool,
    ops: Bytes,
    counts: Bytes,
    sessions: Bytes,
    slots: Bytes,
    namespaces: Bytes,
}

impl Effects {
    pub fn decode(entry: &Bytes) -> Result<Self, Malformed> {
        let mut rest = entry.clone();
        let version = take_u8(&mut rest)?;
        if !matches!(version, FIRST_VERSION | VERSION | VERSION_SETTING_TIME) {
            return Err(Malformed("unknown version"));
        }
        let (term, time_ms) = (take_u64(&mut rest)?, take_u64(&mut rest)?);
        let effects = Self {
            term,
            time_ms,
            sets_time: version == VERSION_SETTING_TIME,
            tells_slots: version != FIRST_VERSION,
            ops: take_string(&mut rest)?,
            counts: take_string(&mut rest)?,
            sessions: take_string(&mut rest)?,
            slots: take_string(&mut rest)?,
            namespaces: if rest.is_empty() { Bytes::new() } else { take_string(&mut rest)? },
        };
        if rest.is_empty() { Ok(effects) } else { Err(Malformed("trailing bytes")) }
    }

    /// Returns the oldest cluster format that can read this entry.
    pub fn format(&self) -> u32 {
        if self.sets_time { FORMAT_SETTING_TIME } else { u32::from(self.tells_slots) }
    }

    pub fn ops(&self) -> impl Iterator<Item = Result<Op<'_>, Malformed>> {
        items(&self.ops[..], take_op)
    }

    /// Returns the entry's key count changes.
    pub fn counts(&self) -> Result<Vec<Change>, Malformed> {
        if self.tells_slots {
            return counts::changes(&self.counts).collect();
        }
        let somewhere = |rest: &mut Bytes| {
            Ok(Change { db: take_u8(rest)?, what: What::Somewhere(take_u64(rest)?.cast_signed()) })
        };
        items(self.counts.clone(), somewhere).collect()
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
            let (before, head, tail) = (number()?, number()?, number()?);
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
