//! Collects the effects of commands and encodes them in the entry format that the parent module describes.

use bytes::Bytes;
use commands::wire::{put_bytes, put_varint, take_bytes};
use topology::{Namespaces, Slot};

use super::{OP_DELETE, OP_DELETE_RANGE, OP_PATCH, OP_PUT, Op, Version, take_op};
use crate::group::store::{
    counts::{ChangeKind, CountChange},
    patch::Patch,
    sizes::SizeChange,
};

/// A put whose value is held outside the operations buffer. Used only inside the builder, never in a finished
/// entry.
const OP_PUT_SHARED: u8 = u8::MAX;

const HEAD_BYTES: usize = 17;

/// The most bytes that the encoded length of a section takes.
const LENGTH_BYTES_MAX: usize = 10;

/// The smallest value, in bytes, that the builder holds by reference instead of copying it.
pub(super) const SHARED_BYTES_MIN: usize = 256;

/// The most bytes that commands may add to an entry. The margin covers uncounted bytes such as lengths and
/// session numbers.
const BYTES_MAX: usize = raft_rocks::ENTRY_BYTES_MAX - (1 << 20);

/// A position in an [`EffectsBuilder`] that it can be rewound to or split at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    ops: usize,
    shared: usize,
    superseded: usize,
    counts: usize,
    sizes: usize,
    growth: i64,
    sessions: usize,
}

impl Mark {
    /// Returns this position as it is after everything before `front` was split off.
    pub fn minus(&self, front: &Self) -> Self {
        Self {
            ops: self.ops - front.ops,
            shared: self.shared - front.shared,
            superseded: self.superseded - front.superseded,
            counts: self.counts - front.counts,
            sizes: self.sizes - front.sizes,
            growth: self.growth - front.growth,
            sessions: self.sessions - front.sessions,
        }
    }
}

/// The long value of a put, held by reference until the entry is finished.
struct SharedValue {
    position: u64,
    /// The value; emptied once a later write has replaced it and no rollback can restore it.
    value: Bytes,
}

/// Collects the effects of commands and encodes them as a log entry.
#[derive(Default)]
pub struct EffectsBuilder {
    ops: Vec<u8>,
    /// The long values that are held outside `ops`.
    shared: Vec<SharedValue>,
    shared_bytes: usize,
    /// The position of the first byte of `ops`, counted over all entries.
    start: u64,
    /// The position of the current batch's first operation.
    batch: u64,
    /// The positions of operations that a later operation on the same key has replaced. Some may belong to
    /// entries already split off.
    superseded: Vec<u64>,
    counts: Vec<u8>,
    sizes: Vec<u8>,
    /// The bytes by which the changes in `sizes` make the group grow.
    growth: i64,
    sessions: Vec<u8>,
    slots: Vec<u8>,
    namespaces: Vec<u8>,
    /// The bytes of the current batch's replies, which will be stored in its session record.
    replies: usize,
    /// The bytes of the changes to borrowed keys, which are added when the entry is sealed.
    pub borrowed_bytes: usize,
    /// The bytes of the journal's commands, which join the entry when it is sealed.
    pub journal_bytes: usize,
    /// True if the entry sets group time back.
    sets_time: bool,
    #[cfg(test)]
    pub bytes_max: Option<usize>,
}

impl EffectsBuilder {
    /// Starts a new batch and resets the count of its reply bytes.
    pub fn begin_batch(&mut self) {
        self.replies = 0;
        self.batch = self.position();
    }

    /// Reserves space in the entry for a reply of the current batch.
    pub fn reserve_reply(&mut self, bytes: usize) {
        self.replies += bytes;
    }

    /// Returns the bytes that are reserved for the current batch's replies.
    pub fn reserved_bytes(&self) -> usize {
        self.replies
    }

    /// Releases reserved reply bytes, because the reply has been added to the entry or will not be stored.
    pub fn release_reply(&mut self, bytes: usize) {
        self.replies = self.replies.saturating_sub(bytes);
    }

    /// Returns true if `bytes` more bytes fit into the entry.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.len_with(bytes) <= self.bytes_max()
    }

    /// Returns the size of the entry with the current batch's replies, the changes to borrowed keys and `bytes` more bytes.
    pub fn len_with(&self, bytes: usize) -> usize {
        self.len()
            .saturating_add(self.replies + self.borrowed_bytes + self.journal_bytes)
            .saturating_add(bytes)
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
    pub fn position(&self) -> u64 {
        self.start + self.ops.len() as u64
    }

    /// Returns the position that the next operation had at `mark`, counted over all entries.
    pub fn position_at(&self, mark: &Mark) -> u64 {
        self.start + mark.ops as u64
    }

    /// Returns true if the operation at `position` belongs to this entry.
    pub fn has(&self, position: u64) -> bool {
        position >= self.start
    }

    /// Marks the single-key operation at `position` as replaced by a later one, so that it is left out of the
    /// entry.
    pub fn supersede(&mut self, position: u64) {
        if self.has(position) {
            self.superseded.push(position);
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
        self.shared.push(SharedValue { position: self.position(), value: value.clone() });
        self.shared_bytes += value.len();
        self.ops.push(OP_PUT_SHARED);
        put_bytes(&mut self.ops, key);
    }

    /// Returns true if this entry holds the value of the put at `position` by reference.
    pub fn is_shared(&self, position: u64) -> bool {
        self.shared.binary_search_by_key(&position, |shared| shared.position).is_ok()
    }

    /// Edits the value of the put at `position`, if that [is shared](Self::is_shared).
    pub fn edit_shared(&mut self, position: u64, edit: impl FnOnce(&mut Bytes)) {
        if let Ok(at) = self.shared.binary_search_by_key(&position, |shared| shared.position) {
            let value = &mut self.shared[at].value;
            self.shared_bytes -= value.len();
            edit(value);
            self.shared_bytes += value.len();
        }
    }

    /// Returns true if a patch may follow the operation at `position` on the same key. It may not if that
    /// operation puts or deletes the key in this entry.
    pub fn takes_patch(&self, position: u64) -> bool {
        let at = position.checked_sub(self.start).map(|at| at as usize);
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
        for position in self.superseded[mark.superseded..].iter().filter(|position| **position >= from) {
            if let Ok(at) = self.shared.binary_search_by_key(position, |shared| shared.position) {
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

    /// Records that the number of keys of `db` in `slot` changes by `delta`.
    #[inline]
    pub fn count(&mut self, slot: Slot, db: u8, delta: i64) {
        CountChange { db, kind: ChangeKind::InSlot(slot, delta) }.encode(&mut self.counts);
    }

    /// Records that all `removed` keys of `db` in an inclusive range of slots were deleted.
    pub fn clear_count(&mut self, slots: (u16, u16), db: u8, removed: u64) {
        CountChange { db, kind: ChangeKind::Cleared(slots, removed) }.encode(&mut self.counts);
    }

    /// Records a change of the slots' sizes, by which the group grows by `growth` bytes.
    #[inline]
    pub fn resize(&mut self, change: SizeChange, growth: i64) {
        change.encode(&mut self.sizes);
        self.growth += growth;
    }

    /// Returns the bytes by which the effects collected so far make the group grow.
    pub fn growth(&self) -> i64 {
        self.growth
    }

    /// Returns the encoded key count changes collected so far.
    pub fn counts(&self) -> &[u8] {
        &self.counts
    }

    /// Adds the session record of a finished batch: the current one, or a blocked one that the current batch
    /// has served.
    pub fn session(&mut self, id: u64, seq: u64, acked: u64, replies: &[u8]) {
        self.release_reply(replies.len());
        for n in [id, seq, acked] {
            self.sessions.extend_from_slice(&n.to_le_bytes());
        }
        put_bytes(&mut self.sessions, replies);
    }

    pub fn drop_session(&mut self, id: u64) {
        self.session(id, 0, 0, b"");
    }

    /// Drops a session's stored replies up to the batch `seq`, which must not be 0.
    pub fn forget_replies(&mut self, id: u64, seq: u64) {
        self.session(id, 0, seq, b"");
    }

    /// Makes sure that the entry is proposed, although it may have no other effect. No session has the id 0.
    pub fn force_entry(&mut self) {
        self.drop_session(0);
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
            sizes: self.sizes.len(),
            growth: self.growth,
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
        self.growth -= mark.growth;
        Self {
            start,
            batch: start,
            ops: split(&mut self.ops, mark.ops),
            shared,
            shared_bytes,
            superseded: split(&mut self.superseded, mark.superseded),
            counts: split(&mut self.counts, mark.counts),
            sizes: split(&mut self.sizes, mark.sizes),
            growth: mark.growth,
            sessions: split(&mut self.sessions, mark.sessions),
            slots: std::mem::take(&mut self.slots),
            namespaces: std::mem::take(&mut self.namespaces),
            replies: 0,
            borrowed_bytes: 0,
            journal_bytes: 0,
            sets_time: std::mem::take(&mut self.sets_time),
            #[cfg(test)]
            bytes_max: self.bytes_max,
        }
    }

    /// Removes the operations and the count and size changes added since `mark`. No session record may have been added
    /// since.
    pub fn rewind(&mut self, mark: Mark) {
        self.ops.truncate(mark.ops);
        self.shared_bytes -= bytes_of(&self.shared[mark.shared..]);
        self.shared.truncate(mark.shared);
        self.superseded.truncate(mark.superseded);
        self.counts.truncate(mark.counts);
        self.sizes.truncate(mark.sizes);
        self.growth = mark.growth;
    }

    pub fn len(&self) -> usize {
        let sections = [&self.ops, &self.counts, &self.sizes, &self.sessions, &self.slots, &self.namespaces];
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
        let version =
            if std::mem::take(&mut self.sets_time) { Version::SizedSetsTime } else { Version::Sized };
        let mut head = vec![version as u8];
        for n in [term, time_ms] {
            head.extend_from_slice(&n.to_le_bytes());
        }
        put_varint(&mut head, out.len() - head_max);
        let begin = head_max - head.len();
        out[begin..head_max].copy_from_slice(&head);
        for section in [&mut self.counts, &mut self.sessions, &mut self.slots, &mut self.sizes] {
            put_bytes(&mut out, section);
            section.clear();
        }
        self.growth = 0;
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
        self.start = self.position();
        let mut cuts: Vec<(u64, Option<Bytes>)> = self.superseded.drain(..).map(|at| (at, None)).collect();
        cuts.extend(self.shared.drain(..).map(|shared| (shared.position, Some(shared.value))));
        cuts.sort_unstable_by_key(|(position, value)| (*position, value.is_some()));
        let mut moved = 0;
        for (position, value) in cuts {
            // Skip positions that belong to an earlier entry, and long values whose operation was just left
            // out.
            let Some(at) = position.checked_sub(start).map(|at| at as usize).filter(|&at| at >= moved) else {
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

fn bytes_of(shared: &[SharedValue]) -> usize {
    shared.iter().map(|shared| shared.value.len()).sum()
}

/// Returns the length in bytes of the first operation in `ops`, or `None` if it is a range deletion or
/// malformed.
fn op_len(ops: &[u8]) -> Option<usize> {
    let mut rest = ops;
    if let [OP_PUT_SHARED, after_kind @ ..] = ops {
        rest = after_kind;
        take_bytes(&mut rest).ok()?;
    } else if let Op::DeleteRange(..) = take_op(&mut rest).ok()? {
        return None;
    }
    Some(ops.len() - rest.len())
}
