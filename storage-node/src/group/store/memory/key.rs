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

impl Key {
    /// Returns the key's first 16 bytes as a number. If the prefixes of two keys differ, they are ordered
    /// like the keys.
    pub fn prefix(&self) -> u128 {
        let bytes: &[u8] = match self {
            Self::Short { bytes, .. } => bytes,
            Self::Long(bytes) => bytes,
        };
        bytes.first_chunk().map_or(0, |prefix| u128::from_be_bytes(*prefix))
    }
}

impl From<&[u8]> for Key {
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

    fn deref(&self) -> &[u8] {
        match self {
            Self::Short { len, bytes } => &bytes[..usize::from(*len)],
            Self::Long(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for Key {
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
            assert!(key.prefix() <= longer.prefix());
        }
    }
}
