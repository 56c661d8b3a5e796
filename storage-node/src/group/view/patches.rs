//! Decides whether a write is logged whole, or as a patch of the key's old value.
//!
//! For the first [splice](super::splices) of a committed value, the overlay holds only the patch's middle, with a tag that says
//! what is [`Kept`]. Invariant: until that key is written again, the state has either the value before the patch or,
//! once its entry is applied, the one after it.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::kv::{StoreError, Visit};

use super::{DiskReads, Overlay, Tag, View, overlay::PendingCounts};
use crate::{
    engine::EngineError,
    group::store::{
        Span,
        memory::{Found, Value},
        patch::Patch,
        state::GroupState,
    },
};

/// The smallest value, in bytes, that is logged as a patch.
const PATCHED_MIN: usize = 256;
/// The smallest replacement, in bytes, that is worth a read of the old value from the disks of the other replicas.
const PATCHED_OLD_MIN: usize = if cfg!(test) { 1 << 10 } else { 64 << 10 };
/// The logged bytes that cost as much as applying a patch.
const APPLYING_BYTES: usize = 128;

/// The bytes at the beginning and at the end of the committed value that a patch keeps.
#[derive(Debug, Clone, Copy)]
pub struct Kept {
    head: u16,
    tail: u16,
}

impl Tag {
    /// Returns the length of the key's value, if the overlay holds `held` for it.
    pub(super) fn length_of(self, held: &[u8]) -> usize {
        held.len() + self.kept.map_or(0, |Kept { head, tail }| usize::from(head) + usize::from(tail))
    }

    /// Returns the key's value, if the overlay holds `middle` for it and the state has `committed`.
    fn patched(self, middle: &[u8], committed: Option<Bytes>, is_applied: bool) -> Bytes {
        let committed = committed.expect("a patched key exists");
        match self.kept {
            Some(Kept { head, tail }) if !is_applied => {
                [&committed[..head.into()], middle, &committed[committed.len() - usize::from(tail)..]]
                    .concat()
                    .into()
            }
            _ => committed,
        }
    }

    /// Returns the key's value, if the overlay holds `held` for it.
    pub(super) fn value_of(
        self,
        key: &[u8],
        held: Bytes,
        counts: &PendingCounts,
        state: &GroupState,
    ) -> Result<Bytes, EngineError> {
        if self.kept.is_none() {
            return Ok(held);
        }
        Ok(self.patched(&held, state.get(key)?, counts.is_applied(state, self.entry_seq)))
    }
}

impl Overlay {
    /// Scans the state with this overlay on top, as [`GroupState::scan`] does.
    pub(super) fn scan(
        &self,
        state: &GroupState,
        span: Span<'_>,
        visit: &mut Visit<'_>,
    ) -> Result<u64, EngineError> {
        if let Some(job) = &self.job {
            return job.scan(state, &self.layer, span, visit);
        }
        if self.latest_patch <= self.counts.settled {
            return state.scan(&self.layer, span, visit);
        }
        let mut failed = None;
        let passed = state.scan(&self.layer, span, &mut |key, held| match self.layer.peek(key) {
            Some((_, tag)) if tag.kept.is_some() => {
                match tag.value_of(key, Bytes::copy_from_slice(held), &self.counts, state) {
                    Ok(value) => visit(key, &value),
                    Err(error) => {
                        failed = Some(error);
                        ControlFlow::Break(())
                    }
                }
            }
            _ => visit(key, held),
        });
        failed.map_or(passed, Err)
    }
}

impl View<'_> {
    /// Writes a patch of a committed value, unless it saves too little or the scan cache needs the whole value. Returns
    /// false if it has done nothing.
    pub(super) fn store_patch(&mut self, key: &[u8], patch: &Patch<'_>) -> bool {
        let (Ok(head), Ok(tail)) = (patch.head.try_into(), patch.tail.try_into()) else { return false };
        let len = patch.head + patch.middle.len() + patch.tail;
        if len < PATCHED_MIN || patch.middle.len() > len / 2 || self.overlay.scan_cache.covers(key) {
            return false;
        }
        if self.admit_write(key.len() + patch.middle.len()) {
            self.resize(key, Some(len));
            let patch_cost = APPLYING_BYTES + patch.middle.len();
            let kept = Some(Kept { head, tail });
            let tag = Tag { patch_cost, kept, ..self.tag() };
            self.effects.patch(key, patch);
            self.overlay.latest_patch = self.progress.entry_seq;
            self.set(key, Value::copy_of(patch.middle), tag, false);
        }
        true
    }

    /// Returns the value of a key of which the overlay holds only a patch, and keeps it there for later reads.
    #[cold]
    pub(super) fn expand(&mut self, key: &[u8], middle: &[u8], tag: Tag) -> Result<Bytes, StoreError> {
        let committed = if self.overlay.disk == DiskReads::Allowed {
            self.state.get(key).map_err(|error| self.unreadable(error))?
        } else {
            let Some(found) = self.state.get_from_memory(key, usize::MAX) else {
                return self.fail_not_cached();
            };
            found
        };
        let value = tag.patched(middle, committed, self.overlay.counts.is_applied(self.state, tag.entry_seq));
        self.overlay.layer.set(key, value.clone().into(), Tag { kept: None, ..tag });
        Ok(value)
    }

    /// Returns a patch that gives a key this value, and the cost in bytes of all its patches in the pending entry. Once they
    /// would cost more than the value, that is logged instead, which the entry does only once however often it changes.
    #[inline]
    pub(super) fn patch<'v>(
        &self,
        key: &[u8],
        value: &'v [u8],
        is_edited: bool,
    ) -> Option<(Patch<'v>, usize)> {
        if value.len() < PATCHED_MIN || self.overlay.lengths.is_absent(key) || self.overlay.job.is_some() {
            return None;
        }
        let (old, earlier) = match self.overlay.layer.get(key) {
            Found::Here(_, tag) if tag.kept.is_some() || !self.effects.takes_patch(tag.position) => {
                return None;
            }
            Found::Here(old, tag) => (old, if self.effects.has(tag.position) { tag.patch_cost } else { 0 }),
            Found::Below if is_edited || value.len() >= PATCHED_OLD_MIN => (self.state.get(key).ok()?, 0),
            Found::Below => (self.state.get_unflushed(key)?, 0),
        };
        let patch = Patch::between(&old?, value);
        let cost = earlier + APPLYING_BYTES + patch.middle.len();
        (patch.middle.len() <= value.len() / 2 && cost <= value.len()).then_some((patch, cost))
    }
}
