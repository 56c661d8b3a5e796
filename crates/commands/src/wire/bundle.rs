//! The commands that can be in a bundle, and their places in it (ADR 90).

use super::{FLAG_BLOCK, FLAG_CONFIRM, FLAG_IMPORT, FLAG_JOINED, FLAG_STAMP, Flags, WireCommand};
use crate::{Id, Kind, Spec};

const UNBOOKABLE: Flags = FLAG_BLOCK | FLAG_JOINED | FLAG_STAMP | FLAG_CONFIRM | FLAG_IMPORT;

/// Returns the place of the command with this index in a run. Places sort by run, and then by index.
pub fn place(run: u16, index: u16) -> u32 {
    (u32::from(run) << u16::BITS) | u32::from(index)
}

#[inline]
pub fn run_of(place: u32) -> u32 {
    place >> u16::BITS
}

/// Returns true if the command may use a key that its key specs do not show: by a pattern, in another database, or by a
/// repeated STORE.
fn has_hidden_keys(spec: &Spec) -> bool {
    matches!(spec.id, Id::Sort | Id::SortRo | Id::Move | Id::Copy | Id::Georadius | Id::Georadiusbymember)
}

impl WireCommand<'_> {
    /// Returns true if the command names all its keys and never blocks, or is a transaction of such commands without WATCH.
    pub fn is_bookable(&self) -> bool {
        let watches =
            self.id == Id::Transaction as u16 && self.args.first().is_some_and(|keys| !keys.is_empty());
        let mut is_bookable = self.flags & UNBOOKABLE == 0 && self.slots.is_empty() && !watches;
        self.each_inner(&mut |spec, inner| {
            is_bookable &= matches!(spec.kind, Kind::Read(_) | Kind::Write(_))
                && spec.timeout.is_none()
                && !has_hidden_keys(spec)
                && spec.key_positions(&inner.args).next().is_some();
        });
        is_bookable
    }
}
