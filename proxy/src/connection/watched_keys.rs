//! The keys that a client has put under WATCH.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use commands::wire;
use topology::{Slot, slot_of};

/// The maximum number of keys that one client may watch.
const KEYS_MAX: usize = 100_000;

/// The maximum total size in bytes of the key names that one client may watch.
const KEYS_BYTES_MAX: usize = 64 << 20;

/// The keys that a client watches, with their tokens.
#[derive(Debug, Default)]
pub struct WatchedKeys {
    /// The watch token of each (database, key). Watching a key again keeps its first token.
    keys: BTreeMap<(u8, Bytes), Bytes>,
    /// The total size in bytes of the watched keys' names.
    bytes: usize,
}

impl WatchedKeys {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns true if `keys` can be watched without exceeding the limits.
    pub fn has_room(&self, keys: &[&[u8]]) -> bool {
        let bytes: usize = keys.iter().map(|key| key.len()).sum();
        self.keys.len() + keys.len() <= KEYS_MAX && self.bytes + bytes <= KEYS_BYTES_MAX
    }

    pub fn add(&mut self, key: (u8, Bytes), token: Bytes) {
        if let Entry::Vacant(entry) = self.keys.entry(key) {
            self.bytes += entry.key().1.len();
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
    use super::*;

    #[test]
    fn watched_keys_are_bounded() {
        let (mut watched, many) = (WatchedKeys::default(), vec![&b""[..]; KEYS_MAX]);
        assert!(watched.has_room(&many));
        let long = Bytes::from(vec![b'x'; KEYS_BYTES_MAX - 1]);
        // A key that is watched twice counts once towards the limit.
        for token in [b"1", b"2"] {
            watched.add((0, long.clone()), Bytes::from_static(token));
        }
        assert!(watched.has_room(&[b"a"]) && !watched.has_room(&[b"ab"]));
        assert!(!watched.has_room(&many));
    }
}
