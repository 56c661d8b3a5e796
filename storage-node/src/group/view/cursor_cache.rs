//! A cache from SCAN cursors to the keys at which the scans continue. A cursor is computed from a key, but
//! the key cannot be computed from the cursor.
//!
//! If a cursor was evicted or came from another leader, its key is searched among the keys of its slot.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;

/// The most cursors that are cached, and so the number of concurrent scans of large slots that continue
/// without a search.
const CURSORS_MAX: usize = 1024;
/// The longest key, in bytes, that is cached.
const KEY_BYTES_MAX: usize = 4 << 10;

/// The keys at which the most recent SCAN cursors continue.
#[derive(Default, Clone)]
pub struct CursorCache {
    keys: HashMap<u64, Bytes>,
    /// The cached cursors, oldest first.
    order: VecDeque<u64>,
}

impl CursorCache {
    pub fn set(&mut self, number: u64, key: &[u8]) {
        if key.len() > KEY_BYTES_MAX || self.keys.insert(number, Bytes::copy_from_slice(key)).is_some() {
            return;
        }
        self.order.push_back(number);
        if self.order.len() > CURSORS_MAX {
            self.order.pop_front().into_iter().for_each(|oldest| drop(self.keys.remove(&oldest)));
        }
    }

    /// Returns the cursor that was added last, with its key.
    pub fn latest(&self) -> Option<(u64, Bytes)> {
        let &number = self.order.back()?;
        Some((number, self.get(number)?))
    }

    pub fn get(&self, number: u64) -> Option<Bytes> {
        self.keys.get(&number).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_recent_cursors_are_cached() {
        let mut cursors = CursorCache::default();
        for number in 0..2 * CURSORS_MAX as u64 {
            cursors.set(number, &number.to_be_bytes());
            cursors.set(number, b"the same again");
        }
        assert_eq!(cursors.get(CURSORS_MAX as u64 - 1), None);
        assert_eq!(cursors.get(CURSORS_MAX as u64).as_deref(), Some(&b"the same again"[..]));
        assert_eq!((cursors.keys.len(), cursors.order.len()), (CURSORS_MAX, CURSORS_MAX));
    }
}
