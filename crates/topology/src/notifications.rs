//! Keyspace notifications: their channels, and the event classes of `notify-keyspace-events`.

use std::fmt;

use serde::{Deserialize, Serialize};

const KEYSPACE: &str = "__keyspace@";
const KEYEVENT: &str = "__keyevent@";

/// Returns true if `channel` is a keyspace notification channel. Each group's leader emits its own events, so
/// a subscription must go to every leader.
pub fn announces_events(channel: &[u8]) -> bool {
    [KEYSPACE, KEYEVENT].iter().any(|prefix| channel.starts_with(prefix.as_bytes()))
}

/// Returns the key that a keyspace notification refers to, or `None` if the message is not one.
pub fn key_of<'a>(channel: &'a [u8], payload: &'a [u8]) -> Option<&'a [u8]> {
    if channel.starts_with(KEYEVENT.as_bytes()) {
        return Some(payload);
    }
    let place = channel.strip_prefix(KEYSPACE.as_bytes())?;
    let digits = place.iter().take_while(|byte| byte.is_ascii_digit()).count();
    place[digits..].strip_prefix(b"__:")
}

/// Returns the `__keyspace@<db>__:<key>` channel, which carries all events of one key.
pub fn keyspace_channel(db: u8, key: &[u8]) -> Vec<u8> {
    [format!("{KEYSPACE}{db}__:").as_bytes(), key].concat()
}

/// Returns the `__keyevent@<db>__:<event>` channel, which carries the keys to which one event happened.
pub fn keyevent_channel(db: u8, event: &str) -> String {
    format!("{KEYEVENT}{db}__:{event}")
}

/// A set of keyspace event classes and channel kinds, written with one letter each as in
/// `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Classes(u16);

/// Error: a letter in `notify-keyspace-events` names no event class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")]
pub struct UnknownClass;

impl Classes {
    pub const NONE: Self = Self(0);
    /// The flag `K`: publish events on `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: Self = Self(1);
    /// The flag `E`: publish events on `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: Self = Self(1 << 1);
    pub const GENERIC: Self = Self(1 << 2);
    pub const STRING: Self = Self(1 << 3);
    pub const LIST: Self = Self(1 << 4);
    pub const SET: Self = Self(1 << 5);
    pub const HASH: Self = Self(1 << 6);
    pub const SORTED_SET: Self = Self(1 << 7);
    pub const EXPIRED: Self = Self(1 << 8);
    pub const EVICTED: Self = Self(1 << 9);
    pub const STREAM: Self = Self(1 << 10);
    /// The class `m`: a command read a key that does not exist.
    pub const MISS: Self = Self(1 << 11);
    /// The class `d`: events of types that are modules in Redis, such as JSON.
    pub const MODULE: Self = Self(1 << 12);
    /// The class `n`: a new key was created.
    pub const NEW: Self = Self(1 << 13);
    /// The event classes that the letter `A` abbreviates.
    const ALL: Self = Self(0b1_0111_1111_1100);

    /// The class of each letter, in Redis's display order. If all of `A` is set, Redis omits the other
    /// letters before `K`.
    const LETTERS: [(char, Self); 15] = [
        ('A', Self::ALL),
        ('g', Self::GENERIC),
        ('$', Self::STRING),
        ('l', Self::LIST),
        ('s', Self::SET),
        ('h', Self::HASH),
        ('z', Self::SORTED_SET),
        ('x', Self::EXPIRED),
        ('e', Self::EVICTED),
        ('t', Self::STREAM),
        ('d', Self::MODULE),
        ('n', Self::NEW),
        ('K', Self::KEYSPACE),
        ('E', Self::KEYEVENT),
        ('m', Self::MISS),
    ];

    pub fn parse(letters: &[u8]) -> Result<Self, UnknownClass> {
        let mut classes = Self::NONE;
        for &letter in letters {
            let known = Self::LETTERS.iter().find(|(known, _)| *known == char::from(letter));
            classes = classes.with(known.ok_or(UnknownClass)?.1);
        }
        Ok(classes)
    }

    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns true if this set includes every class of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns true if any notification is published, which needs both an event class and `K` or `E`.
    pub const fn announces(self) -> bool {
        let channels = self.0 & (Self::KEYSPACE.0 | Self::KEYEVENT.0);
        channels != 0 && self.0 != channels
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.contains(Self::ALL);
        for (letter, class) in Self::LETTERS {
            let is_covered = has_all && letter != 'A' && !"KEm".contains(letter);
            if self.contains(class) && !is_covered {
                write!(f, "{letter}")?;
            }
        }
        Ok(())
    }
}

impl From<Classes> for String {
    fn from(classes: Classes) -> Self {
        // Serialise every letter, because Redis's display form can omit `n`.
        let letters = Classes::LETTERS.iter().skip(1);
        letters.filter(|(_, class)| classes.contains(*class)).map(|(letter, _)| *letter).collect()
    }
}

impl TryFrom<String> for Classes {
    type Error = UnknownClass;

    fn try_from(letters: String) -> Result<Self, UnknownClass> {
        Self::parse(letters.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_as_redis_shows_them() {
        for (given, shown) in [
            ("", ""),
            ("gKE", "gKE"),
            ("$lshzxeKE", "$lshzxeKE"),
            ("KA", "AK"),
            ("EA", "AE"),
            ("KEmn", "nKEm"),
            ("AnK", "AK"),
            ("g$lshzxetdEK", "AKE"),
        ] {
            let classes = Classes::parse(given.as_bytes()).unwrap();
            assert_eq!(classes.to_string(), shown, "{given}");
            assert_eq!(Classes::try_from(String::from(classes)), Ok(classes), "{given}");
        }
        assert_eq!(Classes::parse(b"KEq"), Err(UnknownClass));
    }

    #[test]
    fn channels_and_payloads_name_the_key() {
        assert_eq!(key_of(&keyspace_channel(12, b"a__:b"), b"set"), Some(&b"a__:b"[..]));
        assert_eq!(key_of(keyevent_channel(0, "set").as_bytes(), b"a"), Some(&b"a"[..]));
        assert_eq!(key_of(b"__keyspace@x__:a", b"set"), None);
        assert_eq!(key_of(b"news", b"set"), None);
    }

    #[test]
    fn events_need_a_class_and_a_channel() {
        for (letters, announces) in [("", false), ("KE", false), ("A", false), ("Kg", true), ("Em", true)] {
            assert_eq!(Classes::parse(letters.as_bytes()).unwrap().announces(), announces, "{letters}");
        }
    }
}
