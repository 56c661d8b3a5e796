//! The keys that a client has put under WATCH.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use commands::wire;
use daemon::memory::{Debit, Holder, Purpose, Quota};
use topology::{Slot, slot_of};

/// The maximum number of keys that one client may watch.
const KEYS_MAX: usize = 100_000;

/// The most bytes of the keys that one client watches.
const KEYS_BYTES_MAX: usize = 64 << 20;
/// The estimated memory, in bytes, that a watched key takes in addition to its name.
const KEY_BYTES: usize = 128;

/// The keys that a client watches, with their tokens.
#[derive(Debug, Default)]
pub struct WatchedKeys {
    /// The watch token of each (database, key). Watching a key again keeps its first token.
    keys: BTreeMap<(u8, Bytes), Bytes>,
    /// The memory of the keys; `None` before the first WATCH.
    memory: Option<Holder>,
}

impl WatchedKeys {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Keeps room for `keys` while their tokens are fetched. Returns `None` if they would exceed a limit.
    pub fn reserve(&mut self, keys: &[&[u8]], quota: &Quota) -> Option<Debit> {
        let bytes = keys.iter().map(|key| KEY_BYTES + key.len()).sum();
        let memory = self.memory.get_or_insert_with(|| quota.holder(Purpose::Transactions, KEYS_BYTES_MAX));
        (self.keys.len() + keys.len() <= KEYS_MAX && memory.fits(bytes)).then(|| memory.charge(bytes))
    }

    pub fn add(&mut self, key: (u8, Bytes), token: Bytes) {
        if let Entry::Vacant(entry) = self.keys.entry(key) {
            if let Some(memory) = &self.memory {
                memory.grow(KEY_BYTES + entry.key().1.len());
            }
            entry.insert(token);
        }
    }

    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        self.keys.keys().map(|(_, key)| slot_of(key))
    }

    /// Encodes the watched keys and tokens as the first argument of the internal transaction command.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for ((db, key), token) in &self.keys {
            wire::put_watched(&mut out, &wire::Watched { db: *db, token, key });
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use daemon::memory::Budget;

    use super::*;

    #[test]
    fn watched_keys_are_bounded() {
        let (mut watched, many) = (WatchedKeys::default(), vec![&b""[..]; KEYS_MAX]);
        let quota = Quota::of(&Budget::of(8 << 30));
        assert!(watched.reserve(&many, &quota).is_some());
        let long = Bytes::from(vec![b'x'; KEYS_BYTES_MAX - 2 * KEY_BYTES - 1]);
        // A key that is watched twice counts once towards the limit.
        for token in [b"1", b"2"] {
            watched.add((0, long.clone()), Bytes::from_static(token));
        }
        assert!(watched.reserve(&[b"a"], &quota).is_some() && watched.reserve(&[b"ab"], &quota).is_none());
        assert!(watched.reserve(&many, &quota).is_none());
    }

    #[test]
    fn the_keys_of_all_clients_have_one_share() {
        let quota = Quota::of(&Budget::of(512 << 20));
        let long = vec![b'x'; quota.bytes_max(Purpose::Transactions) - KEY_BYTES];
        let [mut first, mut second] = [(); 2].map(|()| WatchedKeys::default());
        let reserved = first.reserve(&[&long], &quota);
        assert!(reserved.is_some() && second.reserve(&[&long], &quota).is_none());
        assert!(second.reserve(&[b"short"], &quota).is_some());
    }
}
