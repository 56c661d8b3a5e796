//! The leader's eviction of keys between batches.

use std::sync::Arc;

use proto::v1::Batch;

use super::{Evaluator, batches::ENTRY_BYTES_MAX};
use crate::group::queues::Incoming;

impl Evaluator {
    /// Adds a slice of evictions to the pending entry if the group exceeds its share of `maxmemory`. The next slice
    /// follows when that entry is settled.
    pub(super) fn evict_excess(&mut self) {
        let is_due = self.shared.meta.desired().settings.maxmemory > 0
            && self.is_serving()
            && self.may_evaluate()
            && self.proposals.is_empty()
            && self.hold.is_none()
            && self.pending.len() < ENTRY_BYTES_MAX;
        if is_due {
            let (shared, empty_batch) =
                (self.shared.clone(), Incoming::new(Batch::default(), Arc::default()));
            self.execution(&shared.state.lock(), &empty_batch).evict_slice();
            self.hold_served();
        }
    }

    /// Lets the table of accesses grow with the number of keys.
    pub(super) fn reserve_usage(&mut self) {
        let keys = self.shared.state.lock().applied.key_counts.sum();
        self.pending.usage().reserve(keys);
    }
}
