//! Reads the pieces of a move from the source's log and applied state.
//!
//! The log only supplies names, and the state their current values. So patches need no handling, a hot key is sent once
//! per piece, and the source's writes do no extra work.

use std::{
    collections::{HashSet, VecDeque},
    ops::ControlFlow,
    time::Duration,
};

use bytes::Bytes;
use commands::wire::put_bytes;
use datatypes::{key, size::pair_bytes};
use planted::{Bug, Planted};
use proto::v1::{MovePiece, MovePosition};
use raft_rocks::{Entry, EntryPayload, GroupLog};
use search::Catalog;
use tokio::time::Instant;
use topology::SlotSet;

use super::END;
use crate::group::{Effects, GroupState, Op};

/// The bytes of changes at which a piece ends, and the most that it copies.
pub(super) const PIECE_BYTES: usize = 256 << 10;
/// The bytes that a pair and a deleted range count as in addition to their own, for the target's work on them.
const PAIR_BYTES: usize = 64;
const RANGE_BYTES: usize = 256;
/// The most operations and entries of the log that are examined for one piece.
const OPS_MAX: usize = 32 << 10;
/// The most pairs that a piece copies while clients write, in addition to two for each pair that they have written
/// since the last piece. A write that waits for a piece then waits about as long as it does for other writes.
const PAIRS_BESIDE_WRITES: usize = 128;
/// The time of a round for which that number is meant. Where rounds take longer, so do writes, and pieces grow with them.
const NEAR_ROUND: Duration = Duration::from_millis(2);
/// The time without writes after which pieces have their full size.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The reader of one move's pieces.
pub struct Pieces {
    log: GroupLog,
    planted: Planted,
    slots: SlotSet,
    /// The index of the first entry that is kept from the last read, so that a long one is read only once.
    first: u64,
    entries: VecDeque<Option<Effects>>,
    /// The time until which the group counts as written to.
    busy_until: Instant,
    /// The shortest time in which the target has committed a piece.
    round: Option<Duration>,
}

/// Returns the position at which a copy of `state` begins.
pub fn start(state: &GroupState) -> MovePosition {
    let read_index = state.applied.index();
    let read_term = term(state);
    MovePosition {
        index: read_index + 1,
        read_index,
        read_term,
        databases: state.applied.databases.clone().into(),
        ..MovePosition::default()
    }
}

/// Returns the record with the definitions of the search indexes, which may be empty.
pub fn catalog(state: &GroupState) -> anyhow::Result<Bytes> {
    Ok(state.get(Catalog::KEY)?.unwrap_or_default())
}

fn term(state: &GroupState) -> u64 {
    state.applied.log_id.map_or(0, |id| id.committed_leader_id().term)
}

impl Pieces {
    pub fn new(log: GroupLog, slots: SlotSet, planted: Planted) -> Self {
        Self {
            log,
            planted,
            slots,
            first: 0,
            entries: VecDeque::new(),
            busy_until: Instant::now(),
            round: None,
        }
    }

    /// Records the time in which the target has committed a piece.
    pub fn note_round(&mut self, took: Duration) {
        self.round = Some(self.round.map_or(took, |shortest| shortest.min(took)));
    }

    /// Returns true if a copy was read from the history that `state` has. `miraft recover` may have set that back.
    pub fn continues(&self, state: &GroupState, position: &MovePosition) -> bool {
        let logged = || self.log.id_at(position.read_index).map(|id| id.committed_leader_id().term);
        term(state) == position.read_term || logged() == Some(position.read_term)
    }

    /// Reads the piece after `from`, which copies about `copy_bytes`. Returns `None` if the log does not reach `from`.
    pub fn read(
        &mut self,
        state: &GroupState,
        from: &MovePosition,
        copy_bytes: usize,
    ) -> anyhow::Result<Option<MovePiece>> {
        anyhow::ensure!(from.read_index <= state.applied.index(), "a later leader of the source has gone on");
        // A leader that had not heard of the move may have swapped databases.
        if from.databases != state.applied.databases {
            return Ok(None);
        }
        let mut to = from.clone();
        let Some((mut piece, written)) = self.read_changes(state, &mut to)? else { return Ok(None) };
        let now = Instant::now();
        if written > 0 {
            self.busy_until = now + IDLE_AFTER;
        }
        let distance = (self.round.unwrap_or_default().div_duration_f32(NEAR_ROUND) as usize).max(1);
        let copy_pairs =
            if now < self.busy_until { distance * PAIRS_BESIDE_WRITES + 2 * written } else { usize::MAX };
        piece.copied = self.copy(state, &mut to, copy_bytes, copy_pairs)?.into();
        (to.read_index, to.read_term) = (state.applied.index(), term(state));
        Ok(Some(MovePiece { from: Some(from.clone()), to: Some(to), ..piece }))
    }

    /// Drops the entries before `index`, and reads further ones if none is left. Returns false if it is purged.
    fn seek(&mut self, index: u64, end: u64) -> anyhow::Result<bool> {
        match index.checked_sub(self.first).filter(|&passed| passed < self.entries.len() as u64) {
            Some(passed) => drop(self.entries.drain(..passed as usize)),
            None => {
                let entries = self.log.read_some(index, end)?.into_iter().zip(index..);
                let decode = |(entry, index): (Entry, u64)| match entry.payload {
                    EntryPayload::Normal(payload)
                        if !self.planted.has(Bug::SkippedEntry) || index % 4 != 0 =>
                    {
                        Effects::decode(&payload.0).map(Some)
                    }
                    _ => Ok(None),
                };
                let consecutive = entries.take_while(|(entry, index)| entry.log_id.index == *index);
                self.entries = consecutive.map(decode).collect::<Result<_, _>>()?;
            }
        }
        self.first = index;
        Ok(!self.entries.is_empty())
    }

    /// Collects the changes below the cursor that the log has from `at` on, and advances `at` past them. Also
    /// returns the number of writes to pairs of any slot.
    fn read_changes(
        &mut self,
        state: &GroupState,
        at: &mut MovePosition,
    ) -> anyhow::Result<Option<(MovePiece, usize)>> {
        let mut ranges = Vec::new();
        let mut deleted = Vec::new();
        let mut changed = Vec::new();
        let mut written = 0;
        let mut seen = HashSet::<Vec<u8>>::new();
        let mut bytes = 0;
        let end = state.applied.index() + 1;
        let mut has_catalog = false;
        for _ in 0..OPS_MAX {
            if at.index >= end || bytes >= PIECE_BYTES {
                break;
            }
            if !self.seek(at.index, end)? {
                return Ok(None);
            }
            let op = self.entries[0].as_ref().map(|effects| effects.op_at(at.offset as usize)).transpose()?;
            let Some((op, next)) = op.flatten() else {
                (at.index, at.offset) = (at.index + 1, 0);
                continue;
            };
            at.offset = next as u64;
            match op {
                Op::DeleteRange(..) if self.planted.has(Bug::SkippedRange) => {}
                Op::DeleteRange(from, to) => {
                    for range in key::slot_set(&self.slots) {
                        let from = from.max(&range.from[..]);
                        let to = to.min(&range.to[..]);
                        if from < to && from < &at.cursor[..] {
                            put_bytes(&mut ranges, from);
                            put_bytes(&mut ranges, to);
                            bytes += from.len() + to.len() + RANGE_BYTES;
                        }
                    }
                }
                Op::Put(stored, _) | Op::Patch(stored, _) | Op::Delete(stored) => {
                    has_catalog |= stored == Catalog::KEY;
                    let Some(slot) = key::slot_of_stored(stored) else { continue };
                    written += 1;
                    let is_moving = self.slots.contains(slot);
                    if !is_moving || stored >= &at.cursor[..] || !seen.insert(stored.to_vec()) {
                        continue;
                    }
                    let value = state.get(stored)?;
                    put_bytes(if value.is_some() { &mut changed } else { &mut deleted }, stored);
                    value.iter().for_each(|value| put_bytes(&mut changed, value));
                    bytes += stored.len() + value.map_or(0, |value| value.len()) + PAIR_BYTES;
                }
            }
        }
        let [deleted_ranges, deleted, changed] = [ranges, deleted, changed].map(Bytes::from);
        let catalog = if has_catalog { catalog(state)? } else { Bytes::new() };
        Ok(Some((MovePiece { deleted_ranges, deleted, changed, catalog, ..MovePiece::default() }, written)))
    }

    /// Encodes the pairs from the cursor on until they reach either limit, and advances the cursor past them.
    fn copy(
        &self,
        state: &GroupState,
        at: &mut MovePosition,
        bytes_max: usize,
        pairs_max: usize,
    ) -> anyhow::Result<Vec<u8>> {
        let mut copied = Vec::new();
        let mut bytes = 0;
        let mut pairs = 0;
        let mut next = None;
        if bytes_max == 0 {
            return Ok(copied);
        }
        for range in key::slot_set(&self.slots) {
            state.scan_applied((&at.cursor[..]).max(&range.from[..]), &range.to, &mut |stored, value| {
                if bytes >= bytes_max || pairs == pairs_max {
                    next = Some(Bytes::copy_from_slice(stored));
                    return ControlFlow::Break(());
                }
                put_bytes(&mut copied, stored);
                put_bytes(&mut copied, value);
                (bytes, pairs) = (bytes + stored.len() + value.len() + PAIR_BYTES, pairs + 1);
                at.copied_bytes += pair_bytes(stored, value.len()).cast_unsigned();
                ControlFlow::Continue(())
            })?;
            if next.is_some() {
                break;
            }
        }
        at.cursor = next.unwrap_or(Bytes::from_static(END));
        Ok(copied)
    }
}
