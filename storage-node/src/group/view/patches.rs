//! Decides whether a write is logged whole, or as a patch of the key's old value.

use super::View;
use crate::group::store::{memory::Found, patch::Patch};

/// The smallest value, in bytes, that is logged as a patch.
const PATCHED_MIN: usize = 256;
/// The smallest replacement, in bytes, that is worth a read of the old value from the disks of the other replicas.
const PATCHED_OLD_MIN: usize = if cfg!(test) { 1 << 10 } else { 64 << 10 };
/// The logged bytes that cost as much as applying a patch.
const APPLYING_BYTES: usize = 128;

impl View<'_> {
    /// Returns a patch that gives a key this value, and the cost in bytes of all its patches in the pending entry. Once they
    /// would cost more than the value, that is logged instead, which the entry does only once however often it changes.
    #[inline]
    pub(super) fn patch<'v>(
        &self,
        key: &[u8],
        value: &'v [u8],
        is_edited: bool,
    ) -> Option<(Patch<'v>, usize)> {
        if value.len() < PATCHED_MIN || self.overlay.lengths.is_absent(key) {
            return None;
        }
        let (old, earlier) = match self.overlay.layer.get(key) {
            Found::Here(_, tag) if !self.effects.takes_patch(tag.position) => return None,
            Found::Here(old, tag) => (old, if self.effects.has(tag.position) { tag.patch_cost } else { 0 }),
            Found::Below if is_edited || value.len() >= PATCHED_OLD_MIN => (self.state.get(key).ok()?, 0),
            Found::Below => (self.state.get_unflushed(key)?, 0),
        };
        let patch = Patch::between(&old?, value);
        let cost = earlier + APPLYING_BYTES + patch.middle.len();
        (patch.middle.len() <= value.len() / 2 && cost <= value.len()).then_some((patch, cost))
    }
}
