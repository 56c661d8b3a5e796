//! Collects changed keys for broadcast client tracking, where clients are notified of all keys with a given
//! prefix.

use std::{
    collections::BTreeMap,
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;
use proto::v1::EventChanged;
use topology::GroupId;

/// The keys that one log entry changed.
#[derive(Debug, Default)]
pub struct ChangedKeys {
    /// Maps each changed key to the id of the client that changed it and is not to be notified (`NOLOOP`).
    /// The id 0 means that all clients are notified.
    keys: BTreeMap<Bytes, u64>,
    /// True if the entry flushed a database, which invalidates all keys.
    pub flushed: bool,
}

impl ChangedKeys {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.flushed
    }

    pub fn add(&mut self, key: Bytes, writer: u64) {
        let known = self.keys.entry(key).or_insert(writer);
        if *known != writer {
            // Two different clients changed the key, and each must be notified of the other's change.
            *known = 0;
        }
    }

    /// Builds the invalidation event for the changed keys that start with `prefix`. Returns `None` if there
    /// are none.
    pub fn event(&self, group: GroupId, prefix: &Bytes) -> Option<EventChanged> {
        let from_there = self.keys.range::<[u8], _>((Included(&prefix[..]), Unbounded));
        let (keys, writers): (Vec<Bytes>, Vec<u64>) = from_there
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, &writer)| (key.clone(), writer))
            .unzip();
        let has_keys = !keys.is_empty();
        has_keys.then(|| EventChanged {
            group: group.0,
            prefix: prefix.clone(),
            keys,
            writers,
            everything: false,
        })
    }
}

/// Returns the approximate memory size of a queued invalidation event, in bytes.
pub fn memory_bytes(changed: &EventChanged) -> usize {
    changed.keys.iter().map(|key| key.len() + size_of::<Bytes>() + size_of::<u64>()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clients_are_notified_of_a_key_with_several_writers() {
        let mut changed = ChangedKeys::default();
        for (key, writer) in [("a", 1), ("b", 1), ("a", 2), ("b", 1)] {
            changed.add(Bytes::from(key), writer);
        }
        let event = changed.event(GroupId(3), &Bytes::new()).unwrap();
        assert_eq!((event.keys.len(), &event.writers[..]), (2, &[0, 1][..]));
        assert!(changed.event(GroupId(3), &Bytes::from("c")).is_none());
    }
}
