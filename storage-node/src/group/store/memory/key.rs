//! The key type of the in-memory layers.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    hash::{Hash, Hasher},
    ops::Deref,
    sync::Arc,
};

/// The longest key, in bytes, that is stored inline. A [`Key`] then takes half a cache line.
const SHORT_MAX: usize = 30;

/// A storage key. Short keys are stored inline, so that comparing them causes no further cache miss; cache
/// misses dominate the cost of lookups.
#[derive(Debug, Clone)]
pub enum Key {
    Short { len: u8, bytes: [u8; SHORT_MAX] },
    Long(Arc<[u8]>),
}

const _: () = assert!(size_of::<Key>() == 32);

/// Returns the items in the order of their keys. It compares copied pieces of the keys, which causes no cache miss.
pub fn sorted<'a, V>(items: impl Iterator<Item = (&'a Key, V)>) -> impl Iterator<Item = (&'a Key, V)> {
    let mut items: Vec<_> = items.map(|(key, value)| (0, key, value)).collect();
    sort_from(0, &mut items);
    items.into_iter().map(|(_, key, value)| (key, value))
}

/// Sorts items whose keys have the same first `at` bytes, if they are padded with zeros.
fn sort_from<V>(at: usize, items: &mut [(u128, &Key, V)]) {
    const PIECE: usize = size_of::<u128>();
    if items.len() < 8 || at >= 4 * PIECE {
        return items.sort_unstable_by_key(|&(_, key, _)| key);
    }
    for (piece, key, _) in items.iter_mut() {
        let mut padded = [0; PIECE];
        let rest = key.get(at..).unwrap_or_default();
        padded.iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
        *piece = u128::from_be_bytes(padded);
    }
    items.sort_unstable_by_key(|item| item.0);
    items.chunk_by_mut(|a, b| a.0 == b.0).for_each(|same| sort_from(at + PIECE, same));
}

impl From<&[u8]> for Key {
    #[inline]
    fn from(key: &[u8]) -> Self {
        if key.len() > SHORT_MAX {
            return Self::Long(key.into());
        }
        let mut bytes = [0; SHORT_MAX];
        bytes[..key.len()].copy_from_slice(key);
        Self::Short { len: key.len() as u8, bytes }
    }
}

impl Deref for Key {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Short { len, bytes } => &bytes[..usize::from(*len)],
            Self::Long(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for Key {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_their_bytes_whatever_their_length() {
        for len in [0, 1, SHORT_MAX - 1, SHORT_MAX, SHORT_MAX + 1, 1000] {
            let bytes: Vec<u8> = (0..len).map(|n| n as u8).collect();
            let key = Key::from(&bytes[..]);
            assert_eq!(key[..], bytes[..]);
            assert_eq!(matches!(key, Key::Short { .. }), len <= SHORT_MAX);
            let longer = Key::from(&[&bytes[..], b"!"].concat()[..]);
            assert!(key < longer && key == key.clone());
        }
    }

    #[test]
    fn keys_are_sorted_whatever_they_share() {
        let key = |n: usize| [vec![0; n % 83], vec![(n % 5) as u8; n % 3], n.to_le_bytes()[..n % 4].to_vec()];
        let mut keys: Vec<_> = (0..5000).map(|n| Key::from(&key(n).concat()[..])).collect();
        let found: Vec<_> = sorted(keys.iter().map(|key| (key, ()))).map(|(key, ())| key.clone()).collect();
        keys.sort();
        assert_eq!(found, keys);
    }
}
