//! The leader's work on the backlog of its search indexes, one slice at a time.
//!
//! Marks come before batches, as if the write that has left them had been time-sliced. So no stream of writes keeps a query
//! waiting. Stale slots share the time with batches.

use std::time::Duration;

use search::{Error, backlog};
use tokio::time::Instant;

use super::Evaluator;
use crate::group::view::{Cause, Rejection};

/// The time and the number of steps after which a slice ends.
const SLICE: Duration = Duration::from_millis(2);
const STEPS_MAX: usize = if cfg!(test) { 8 } else { 512 };
/// The pause after a slice has failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The reason why a slice is not kept.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Search(#[from] Error),
    #[error("the records of a key do not fit into a log entry")]
    TooLarge,
}

impl From<Rejection> for Failure {
    fn from(_: Rejection) -> Self {
        Self::TooLarge
    }
}

impl Evaluator {
    /// Returns true if there is a backlog, and nothing keeps the group from working on it.
    #[inline]
    pub(super) fn is_indexing(&self) -> bool {
        self.pending.indexing().is_due
            && self.is_serving()
            && self.indexing_paused_until.is_none_or(|until| until <= Instant::now())
            && !self.shared.node.disk_space.is_used_up()
            && !self.executor.room.is_last
            && !self.pending.has_half_changed_keys()
            && !self.shared.must_stop()
    }

    /// Returns true if batches must wait until the marks are worked off.
    #[inline]
    pub(super) fn has_marks(&self) -> bool {
        self.pending.indexing().has_marks && self.is_indexing()
    }

    /// Adds the next slice to the pending entry.
    pub(super) fn index(&mut self) {
        self.advance_time();
        self.begin_own_writes();
        let state = self.shared.state.lock();
        let until = Instant::now() + SLICE;
        let mut steps = 0..STEPS_MAX;
        // A slice that has stalled still takes the steps that any progress needs.
        let goes_on = &mut || steps.next().is_some_and(|step| step < 4 || Instant::now() < until);
        let served = self.assignment.in_force(&state.applied).slots;
        let worked = self.pending.write(&state, Cause::Indexing, |view| {
            let is_done = view.work_off(goes_on)?;
            Ok::<_, Failure>((!is_done, backlog::marked_slots(view).map_err(Error::from)?.intersects(served)))
        });
        let indexing = self.pending.indexing_mut();
        match worked {
            Ok(left) => (indexing.is_due, indexing.has_marks) = left,
            Err(error) => {
                tracing::error!(group = self.shared.group.0, %error, "cannot update a search index; if this repeats, drop the index and create it again");
                self.indexing_paused_until = Some(Instant::now() + RETRY_AFTER);
            }
        }
    }
}
