//! Edits a long value without copying it (ADR 72).
//!
//! - If the same batch has put the value whole, the overlay and the pending entry share it, and no entry can have the put
//!   without the edit. So the edit is made in place, and needs no operation of its own.
//! - If the value is the committed one, the overlay gets [only the patch](super::patches).

use bytes::Bytes;
use datatypes::kv::{Splice, append_spliced, spliced, spliced_len};
use smallvec::SmallVec;

use super::{Overlay, Undo, View};
use crate::group::store::{effects::EffectsBuilder, memory::Key, patch::Patch};

/// The splice that undoes an edit in place.
pub(super) struct Replaced {
    key: Key,
    /// The position of the put among the effects.
    pub position: u64,
    inverse: Splice,
}

impl Replaced {
    /// Puts the bytes back. If the key has a later value, the rollback is also about to undo the put.
    pub fn restore(self, overlay: &mut Overlay, effects: &mut EffectsBuilder) {
        if overlay.layer.peek(&self.key).is_some_and(|(_, tag)| tag.position == self.position) {
            edit(overlay, effects, &self.key, &[self.inverse]);
        }
    }
}

/// Edits the value that the overlay and the effects share.
fn edit(overlay: &mut Overlay, effects: &mut EffectsBuilder, key: &[u8], splices: &[Splice]) {
    overlay.layer.edit_long(key, |value, tag| {
        effects.edit_shared(tag.position, |logged| {
            *logged = Bytes::new();
            *logged = spliced(std::mem::take(value), splices);
            value.clone_from(logged);
        });
        overlay.scan_cache.write(key, Some(value));
    });
}

impl View<'_> {
    /// Splices `old`, which is the value of a part.
    pub(super) fn splice_part(&mut self, key: Bytes, old: Bytes, splices: &[Splice]) {
        let facts = &self.overlay.facts;
        let is_job = self.overlay.job.is_some();
        if (is_job || !self.is_guarded()) && facts.staged.is_none() && facts.separation.is_none() {
            match self.overlay.layer.peek(&key).map(|(_, tag)| *tag) {
                None if !is_job && self.patch_committed(&key, &old, splices) => return,
                Some(tag)
                    if tag.entry_seq == self.progress.entry_seq
                        && self.effects.is_shared(tag.position)
                        && datatypes::key::parse_part(&key).is_some() =>
                {
                    return self.edit_in_place(key[..].into(), old, splices, tag.position);
                }
                _ => {}
            }
        }
        self.store(key, spliced(old, splices), true);
    }

    fn edit_in_place(&mut self, key: Key, old: Bytes, splices: &[Splice], position: u64) {
        let len = spliced_len(old.len(), splices);
        if len != old.len() {
            self.resize(&key, Some(len));
        }
        self.progress.undo.extend(splices.iter().rev().map(|Splice { range, bytes }| {
            let (range, bytes) = (range.start..range.start + bytes.len(), old[range.clone()].into());
            Undo::Bytes(Replaced { key: key.clone(), position, inverse: Splice { range, bytes } })
        }));
        drop(old);
        edit(self.overlay, self.effects, &key, splices);
        self.overlay.read_stamps.note(&key);
        self.depend_on(self.progress.entry_seq);
    }

    /// Writes the splices of a committed value as one patch. Returns false if that is not worth it.
    fn patch_committed(&mut self, key: &[u8], old: &[u8], splices: &[Splice]) -> bool {
        let (Some(first), Some(last)) = (splices.first(), splices.last()) else { return false };
        let head = first.range.start;
        let end = last.range.end;
        let mut middle = SmallVec::<u8, 64>::new();
        append_spliced(old, head..end, splices, |piece| middle.extend_from_slice_copy(piece));
        self.store_patch(key, &Patch { before: old.len(), head, tail: old.len() - end, middle: &middle })
    }
}
