//! The leader's pass over the group that [converts](datatypes::conversion) older values, one slice at each tick.

use bytes::Bytes;
use datatypes::{
    Kv, KvMut, StoreError,
    conversion::{self, CURSOR_KEY, END},
};
use topology::Feature;

use super::Evaluator;
use crate::group::view::{Cause, View};

/// The number of slices after which the cursor is stored.
const STORED_EVERY: u64 = 32;

/// This leader's progress.
#[derive(Default)]
pub(super) struct Conversion {
    /// `None` until the stored cursor is read.
    cursor: Option<Bytes>,
    slices: u64,
}

impl Conversion {
    /// Converts a slice, and returns the progress that holds if the view is committed.
    fn advanced(&self, view: &mut View<'_>, now_ms: u64) -> Result<Self, StoreError> {
        let from = match self.cursor.clone() {
            Some(cursor) => cursor,
            None => view.get(CURSOR_KEY)?.unwrap_or_default(),
        };
        let cursor = conversion::advance(view, from, now_ms)?;
        let slices = self.slices + 1;
        // A pass that ends at once has found an empty group, or the end of an earlier pass.
        if slices.is_multiple_of(STORED_EVERY) || slices > 1 && cursor == END {
            view.put(Bytes::from_static(CURSOR_KEY), cursor.clone());
        }
        Ok(Self { cursor: Some(cursor), slices })
    }
}

impl Evaluator {
    /// Returns true if the pass is unfinished and may go on.
    pub(super) fn is_converting(&self) -> bool {
        self.conversion.cursor.as_deref() != Some(END)
            && self.leadership.facts().format.allows(Feature::SortedPages)
            && self.executor.slot_states.all_serve()
            && !self.pending.is_read_only()
            && self.pending.hidden_slots().is_none()
            && !self.leadership.facts().has_moves
            && !self.shared.node.disk_space.is_used_up()
    }

    /// Adds the next slice to the pending entry.
    pub(super) fn convert(&mut self) {
        // A booking has read no record, so its keys may be converted.
        let has_lent = self.pending.loans().lender().loans().next().is_some() || self.jobs.has_writes();
        if !self.is_converting() || !self.state().has_room() || self.hold.is_some() || has_lent {
            return;
        }
        self.begin_own_writes();
        let state = self.shared.state.lock();
        match self
            .pending
            .write(&state, Cause::Conversion, |view| self.conversion.advanced(view, self.time.now_ms()))
        {
            Ok(progress) => self.conversion = progress,
            Err(error) => {
                tracing::error!(group = self.shared.group.0, %error, "cannot convert older values; the next leader tries again");
                self.conversion.cursor = Some(Bytes::from_static(END));
            }
        }
    }
}
