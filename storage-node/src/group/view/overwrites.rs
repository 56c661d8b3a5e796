//! Edits a long value in place if the same batch has already put it whole (ADR 72).
//!
//! The overlay and the pending entry share that value, and no entry can have the put without the edit. So the edit needs
//! neither a copy nor an operation of its own.

use bytes::Bytes;
use datatypes::kv::{Overwrite, overwritten};

use super::{Overlay, Undo, View};
use crate::group::store::{
    effects::EffectsBuilder,
    memory::{Key, Value},
};

/// The bytes that an edit in place has replaced.
pub(super) struct Replaced {
    key: Key,
    /// The position of the put among the effects.
    pub position: u64,
    at: usize,
    bytes: Value,
}

impl Replaced {
    /// Puts the bytes back. If the key has a later value, the rollback is also about to undo the put.
    pub fn restore(&self, overlay: &mut Overlay, effects: &mut EffectsBuilder) {
        if overlay.layer.peek(&self.key).is_some_and(|(_, tag)| tag.position == self.position) {
            edit(overlay, effects, &self.key, &[(self.at, self.bytes.get().unwrap_or_default())]);
        }
    }
}

/// Edits the value that the overlay and the effects share.
fn edit(overlay: &mut Overlay, effects: &mut EffectsBuilder, key: &[u8], edits: &[Overwrite<'_>]) {
    let Some((value, tag)) = overlay.layer.long_mut(key) else { return };
    let Some(logged) = effects.shared_mut(tag.position) else { return };
    *logged = Bytes::new();
    *logged = overwritten(std::mem::take(value), edits);
    value.clone_from(logged);
    overlay.scan_cache.write(key, Some(value));
}

impl View<'_> {
    /// Overwrites bytes of `old`, which is the value of a part.
    pub(super) fn overwrite_part(&mut self, key: Bytes, old: Bytes, edits: &[Overwrite<'_>]) {
        let Some(position) = self.own_put(&key) else {
            return self.store(key, overwritten(old, edits), true);
        };
        let key = Key::from(&key[..]);
        self.progress.undo.extend(edits.iter().map(|&(at, new)| {
            let bytes = Value::copy_of(&old[at..at + new.len()]);
            Undo::Bytes(Replaced { key: key.clone(), position, at, bytes })
        }));
        drop(old);
        edit(self.overlay, self.effects, &key, edits);
        self.overlay.read_stamps.note(&key);
        self.depend_on(self.progress.entry_seq);
    }

    /// Returns the position of the put by which this batch has given a part its long value, if nothing else follows the part.
    fn own_put(&mut self, key: &[u8]) -> Option<u64> {
        let facts = &self.overlay.facts;
        if self.is_guarded() || facts.staged.is_some() || facts.separation.is_some() {
            return None;
        }
        let (_, tag) =
            self.overlay.layer.peek(key).filter(|(_, tag)| tag.entry_seq == self.progress.entry_seq)?;
        datatypes::key::parse_part(key)?;
        self.effects.shared_mut(tag.position).map(|_| tag.position)
    }
}
