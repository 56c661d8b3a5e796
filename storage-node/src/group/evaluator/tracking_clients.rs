//! Invalidation of client-side caches, including when this replica can no longer observe changes.

use std::mem::take;

use super::Evaluator;
use crate::{events::ChangedKeys, group::tracking};

/// The number of ticks without a lease after which another replica may be leading. A single tick is not
/// enough, because the lease can lapse briefly on a busy machine.
const DOUBTFUL_TICKS_MAX: u32 = 2;

impl Evaluator {
    pub(super) fn announce_changes(&self, changed: &ChangedKeys) {
        if !changed.is_empty() {
            self.shared.events.announce_changes(self.shared.group, changed);
        }
    }

    /// Clears the client tracking table and notifies every stream in it that all its keys may have changed.
    pub(super) fn lose_readers(&mut self) {
        let mut told = take(&mut self.written.told);
        told.extend(self.in_flight.iter_mut().flat_map(|entry| entry.written.told.drain(..)));
        self.clients.tracking.forget_all(&mut told);
        self.suspended.iter_mut().for_each(|suspended| suspended.lost_readers = true);
        tracking::tell_lost(self.shared.group, told.into_iter());
        if self.shared.events.broadcasts() {
            self.shared.events.close(self.shared.group);
        }
    }

    /// Invalidates all tracked keys once the lease has been missing for several ticks. A leader that is cut
    /// off would otherwise never report the changes that a new leader makes.
    pub(super) fn doubt_readers(&mut self) {
        if self.clients.tracking.is_empty() || self.lease_holds() {
            self.doubtful_ticks = 0;
            return;
        }
        self.doubtful_ticks += 1;
        if self.doubtful_ticks >= DOUBTFUL_TICKS_MAX {
            self.doubtful_ticks = 0;
            self.lose_readers();
        }
    }
}
