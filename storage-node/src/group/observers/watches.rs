//! The keys that clients WATCH. They are kept in the leader's memory for one leadership.
//!
//! WATCH returns a token that names the key's current version under this leadership. A transaction is
//! executed only if all its tokens are still current. A token from another leadership, or one that was
//! forgotten because too many keys were watched, is never current. So WATCH may abort a transaction
//! unnecessarily, but never lets a conflicting one pass.

use std::collections::HashMap;

use bytes::Bytes;
use daemon::memory::{Holder, Purpose, Quota};

/// The most bytes of one group's watched keys. Once the table is full, all watches are forgotten.
const BYTES_MAX: usize = 16 << 20;
/// The estimated memory, in bytes, that a watch takes in addition to its key.
const KEY_BYTES: usize = 100;

/// The current version of a watched key.
#[derive(Debug)]
struct Watched {
    version: u64,
    /// True if the key existed when any client began to watch this version.
    existed: bool,
}

/// The table of watched keys, indexed by the storage keys of their head records.
#[derive(Debug)]
pub struct Watches {
    /// The id of this table's contents. It changes when all watches are forgotten, which invalidates all
    /// earlier tokens.
    generation: u64,
    changes: u64,
    keys: HashMap<Bytes, Watched>,
    memory: Holder,
}

impl Watches {
    /// Creates an empty table. `generation` must differ from that of every other table of the group.
    pub fn new(generation: u64, quota: &Quota) -> Self {
        let memory = quota.holder(Purpose::WatchedKeys, BYTES_MAX);
        Self { generation, changes: 0, keys: HashMap::new(), memory }
    }

    /// Forgets all watches. `generation` must be new, as in [`Self::new`].
    pub fn forget(&mut self, generation: u64) {
        self.generation = generation;
        self.keys = HashMap::new();
        self.memory.set(0);
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Starts watching a key and returns the token for its current version.
    pub fn watch(&mut self, head: Bytes, exists: bool) -> [u8; 16] {
        if self.memory.is_full() {
            self.forget(self.generation.wrapping_add(1));
        }
        let changes = self.changes;
        let bytes = KEY_BYTES + head.len();
        let watched = self.keys.entry(head).or_insert_with(|| {
            self.memory.grow(bytes);
            Watched { version: changes, existed: exists }
        });
        // An expired key that is not deleted yet can exist for one watcher and be missing for the next.
        watched.existed |= exists;
        token(self.generation, watched.version)
    }

    /// Invalidates the tokens of a key that was written.
    pub fn changed(&mut self, head: &[u8]) {
        if let Some(watched) = self.keys.get_mut(head) {
            self.changes += 1;
            // A new version invalidates all earlier tokens of the key.
            *watched = Watched { version: self.changes, existed: false };
        }
    }

    /// Invalidates the tokens of a key that was deleted by expiry, unless it had already expired when it was
    /// watched.
    pub fn expired(&mut self, head: &[u8]) {
        if self.keys.get(head).is_some_and(|watched| watched.existed) {
            self.changed(head);
        }
    }

    /// Returns the watched keys that existed when a client began to watch them.
    pub fn existing(&self) -> Vec<Bytes> {
        let existing = self.keys.iter().filter(|(_, watched)| watched.existed);
        existing.map(|(head, _)| head.clone()).collect()
    }

    /// Returns the watched keys of these databases, and whether each existed when a client began to watch it.
    pub fn of_databases(&self, databases: &[u8]) -> Vec<(Bytes, bool)> {
        let keys = self.keys.iter().filter(|(head, _)| databases.contains(&datatypes::key::place(head)[2]));
        keys.map(|(head, watched)| (head.clone(), watched.existed)).collect()
    }

    /// Returns the current token of a watched key, and true if the key existed when a client began to watch it.
    pub fn token_of(&self, head: &[u8]) -> Option<([u8; 16], bool)> {
        self.keys.get(head).map(|watched| (token(self.generation, watched.version), watched.existed))
    }

    /// Returns true if the key has not changed since the token `given` was issued. `exists` says whether the
    /// key exists now.
    pub fn is_current(&self, head: &[u8], given: &[u8], exists: bool) -> bool {
        self.keys.get(head).is_some_and(|watched| {
            // A key that existed and is missing now has expired, even if it is not deleted yet.
            given == token(self.generation, watched.version) && (exists || !watched.existed)
        })
    }
}

fn token(generation: u64, version: u64) -> [u8; 16] {
    let mut token = [0; 16];
    token[..8].copy_from_slice(&generation.to_le_bytes());
    token[8..].copy_from_slice(&version.to_le_bytes());
    token
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_invalidates_every_token_of_its_key() {
        let mut watches = Watches::new(7, &Quota::default());
        let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        let (first, other) = (watches.watch(a.clone(), true), watches.watch(b, true));
        assert!(watches.is_current(b"a", &first, true));
        watches.changed(b"a");
        assert!(!watches.is_current(b"a", &first, true));
        assert!(watches.is_current(b"b", &other, true));
        let second = watches.watch(a, true);
        assert!(watches.is_current(b"a", &second, true) && !watches.is_current(b"a", &second, false));
    }

    #[test]
    fn expiry_of_a_key_that_was_missing_keeps_its_token() {
        let mut watches = Watches::new(7, &Quota::default());
        let token = watches.watch(Bytes::from_static(b"a"), false);
        watches.expired(b"a");
        assert!(watches.is_current(b"a", &token, false));
        let token = watches.watch(Bytes::from_static(b"b"), true);
        assert_eq!(watches.existing(), [&b"b"[..]]);
        watches.expired(b"b");
        assert!(!watches.is_current(b"b", &token, true));
    }

    #[test]
    fn existence_before_the_last_change_is_ignored() {
        let mut watches = Watches::new(7, &Quota::default());
        let a = Bytes::from_static(b"a");
        let first = watches.watch(a.clone(), true);
        watches.changed(b"a");
        let second = watches.watch(a.clone(), false);
        assert!(watches.existing().is_empty());
        watches.expired(b"a");
        assert!(!watches.is_current(b"a", &first, false) && watches.is_current(b"a", &second, false));
        // The key has expired, but is not deleted yet, when the second client watches it.
        let there = watches.watch(a.clone(), true);
        watches.watch(a, false);
        watches.expired(b"a");
        assert!(!watches.is_current(b"a", &there, false));
    }

    #[test]
    fn too_many_keys_invalidate_all_tokens() {
        let mut watches = Watches::new(7, &Quota::default());
        let token = watches.watch(Bytes::from_static(b"a"), true);
        for key in 0..BYTES_MAX / KEY_BYTES {
            watches.watch(Bytes::from(key.to_le_bytes().to_vec()), true);
        }
        assert!(!watches.is_current(b"a", &token, true));
        assert!(watches.memory.bytes() < BYTES_MAX / 2);
        for key in 0..40_u8 {
            watches.watch(Bytes::from(vec![key; 1 << 20]), true);
        }
        assert!(watches.memory.bytes() <= BYTES_MAX + (1 << 20));
    }

    #[test]
    fn tokens_of_another_leadership_are_invalid() {
        let token = Watches::new(1, &Quota::default()).watch(Bytes::from_static(b"a"), true);
        let mut watches = Watches::new(2, &Quota::default());
        watches.watch(Bytes::from_static(b"a"), true);
        assert!(!watches.is_current(b"a", &token, true));
        assert!(!watches.is_current(b"z", &token, true));
    }
}
