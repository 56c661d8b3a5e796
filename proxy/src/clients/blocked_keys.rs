//! Counts blocked clients and the keys that they block on, for INFO.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct BlockedKeys(Mutex<Waits>);

#[derive(Debug, Default)]
struct Waits {
    clients: usize,
    keys: BTreeMap<(u8, Bytes), Key>,
}

/// The number of clients blocked on one key.
#[derive(Debug, Default)]
struct Key {
    clients: usize,
    /// The number of those clients that are also unblocked when the key is deleted.
    on_nokey: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    pub clients: usize,
    pub keys: usize,
    /// The number of keys whose deletion unblocks a client.
    pub keys_on_nokey: usize,
}

impl BlockedKeys {
    /// Records that a client has started to block on `keys`.
    pub fn add(&self, db: u8, keys: &[Bytes], on_nokey: bool) {
        let mut waits = self.0.lock();
        waits.clients += 1;
        for key in keys {
            let key = waits.keys.entry((db, key.clone())).or_default();
            key.clients += 1;
            key.on_nokey += usize::from(on_nokey);
        }
    }

    /// Records that a client has stopped blocking on `keys`; the arguments are those given to [`Self::add`].
    pub fn remove(&self, db: u8, keys: &[Bytes], on_nokey: bool) {
        let mut waits = self.0.lock();
        waits.clients -= 1;
        for key in keys {
            let place = (db, key.clone());
            if let Some(key) = waits.keys.get_mut(&place) {
                key.clients -= 1;
                key.on_nokey -= usize::from(on_nokey);
                if key.clients == 0 {
                    waits.keys.remove(&place);
                }
            }
        }
    }

    /// Returns a consistent snapshot of the numbers of blocked clients and keys.
    pub fn counts(&self) -> Counts {
        let waits = self.0.lock();
        let keys_on_nokey = waits.keys.values().filter(|key| key.on_nokey > 0).count();
        Counts { clients: waits.clients, keys: waits.keys.len(), keys_on_nokey }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_and_keys_are_counted_together() {
        let blocked_keys = BlockedKeys::default();
        let (one, both) = ([Bytes::from_static(b"a")], [Bytes::from_static(b"a"), Bytes::from_static(b"b")]);
        blocked_keys.add(0, &one, false);
        blocked_keys.add(0, &both, true);
        blocked_keys.add(1, &one, false);
        blocked_keys.add(0, &[], false);
        assert_eq!(blocked_keys.counts(), Counts { clients: 4, keys: 3, keys_on_nokey: 2 });
        blocked_keys.remove(0, &both, true);
        assert_eq!(blocked_keys.counts(), Counts { clients: 3, keys: 2, keys_on_nokey: 0 });
        blocked_keys.remove(0, &one, false);
        blocked_keys.remove(1, &one, false);
        blocked_keys.remove(0, &[], false);
        assert_eq!(blocked_keys.counts(), Counts { clients: 0, keys: 0, keys_on_nokey: 0 });
    }
}
