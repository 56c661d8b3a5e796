//! The node's knowledge of how far each group's log is in the backup archive. Replicas keep the rest.

use std::collections::HashMap;

use parking_lot::Mutex;
use topology::GroupId;

/// The index of each group's last archived entry, or `None` if logs are not archived.
#[derive(Default)]
pub struct ArchivedIndexes(Mutex<Option<HashMap<u64, u64>>>);

impl ArchivedIndexes {
    /// Sets whether logs are archived. No entry counts as archived until the coordinator says so.
    pub fn set_needed(&self, is_needed: bool) {
        let mut indexes = self.0.lock();
        *indexes = is_needed.then(|| indexes.take().unwrap_or_default());
    }

    /// Returns true if logs are archived.
    pub fn is_needed(&self) -> bool {
        self.0.lock().is_some()
    }

    pub fn set(&self, archived: HashMap<u64, u64>) {
        if let Some(indexes) = &mut *self.0.lock() {
            *indexes = archived;
        }
    }

    /// Returns true if the archive does not need the group's entries up to `index` from the log.
    pub fn covers(&self, group: GroupId, index: u64) -> bool {
        self.0.lock().as_ref().is_none_or(|indexes| indexes.get(&group.0).is_some_and(|&last| index <= last))
    }
}
