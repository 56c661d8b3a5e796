//! Keyspace notifications: their channels, and the event classes of `notify-keyspace-events`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The kinds of channel on which events are published, each with the start of its names.
const CHANNELS: [(Classes, &str); 6] = [
    (Classes::KEYSPACE, "__keyspace@"),
    (Classes::KEYEVENT, "__keyevent@"),
    (Classes::SUBKEYSPACE, "__subkeyspace@"),
    (Classes::SUBKEYEVENT, "__subkeyevent@"),
    (Classes::SUBKEYSPACE_ITEM, "__subkeyspaceitem@"),
    (Classes::SUBKEYSPACE_EVENT, "__subkeyspaceevent@"),
];

/// Returns true if `channel` is a keyspace notification channel. Each group's leader emits its own events, so
/// a subscription must go to every leader.
pub fn announces_events(channel: &[u8]) -> bool {
    CHANNELS.iter().any(|(_, prefix)| channel.starts_with(prefix.as_bytes()))
}

/// Returns true if a channel or pattern is meant for keyspace notifications, as `__key*__:*` is.
pub fn is_about_events(name: &[u8]) -> bool {
    name.starts_with(b"__key") || name.starts_with(b"__subkey")
}

/// Returns true if a pattern can match the channel of a keyspace notification, as `*:set` does.
pub fn may_match_events(pattern: &[u8]) -> bool {
    let start = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    start.len() < pattern.len() && CHANNELS.iter().any(|(_, prefix)| prefix.as_bytes().starts_with(start))
}

/// Returns the key that a keyspace notification refers to, or `None` if the message is not one.
pub fn key_of<'a>(channel: &'a [u8], payload: &'a [u8]) -> Option<&'a [u8]> {
    let (kind, place) =
        CHANNELS.iter().find_map(|(kind, prefix)| Some((*kind, channel.strip_prefix(prefix.as_bytes())?)))?;
    let digits = place.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let name = place[digits..].strip_prefix(b"__:")?;
    let split =
        |text: &'a [u8], mark| text.iter().position(|&b| b == mark).map(|at| (&text[..at], &text[at + 1..]));
    match kind {
        Classes::KEYEVENT => Some(payload),
        Classes::SUBKEYEVENT => {
            let (len, rest) = split(payload, b':')?;
            rest.get(..std::str::from_utf8(len).ok()?.parse().ok()?)
        }
        Classes::SUBKEYSPACE_ITEM => split(name, b'\n').map(|(key, _)| key),
        Classes::SUBKEYSPACE_EVENT => split(name, b'|').map(|(_, key)| key),
        _ => Some(name),
    }
}

/// Returns the channel and payload of each message about `event` on the kinds of channel in `wanted`, in Redis's
/// order. `fields` are the hash fields that the event concerns.
pub fn messages(
    wanted: Classes,
    db: u8,
    key: &[u8],
    event: &str,
    fields: &[impl AsRef<[u8]>],
) -> Vec<[Vec<u8>; 2]> {
    let counted = |text: &[u8]| [format!("{}:", text.len()).as_bytes(), text].concat();
    let list = || fields.iter().map(|field| counted(field.as_ref())).collect::<Vec<_>>().join(&b',');
    let event = event.as_bytes();
    let mut messages = Vec::new();
    for (kind, prefix) in CHANNELS.into_iter().filter(|(kind, _)| wanted.contains(*kind)) {
        let mut add = |name: &[&[u8]], payload: &[&[u8]]| {
            messages
                .push([[format!("{prefix}{db}__:").as_bytes(), &name.concat()].concat(), payload.concat()]);
        };
        match kind {
            Classes::KEYSPACE => add(&[key], &[event]),
            Classes::KEYEVENT => add(&[event], &[key]),
            _ if fields.is_empty() => {}
            Classes::SUBKEYSPACE => add(&[key], &[event, b"|", &list()]),
            Classes::SUBKEYEVENT => add(&[event], &[&counted(key), b"|", &list()]),
            Classes::SUBKEYSPACE_EVENT => add(&[event, b"|", key], &[&list()]),
            _ if key.contains(&b'\n') => {}
            _ => fields.iter().for_each(|field| add(&[key, b"\n", field.as_ref()], &[event])),
        }
    }
    messages
}

/// A set of keyspace event classes and channel kinds, written with one letter each as in
/// `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Classes(u32);

/// Error: a letter in `notify-keyspace-events` names no event class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.")]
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
    /// The class `a`: events of arrays.
    pub const ARRAY: Self = Self(1 << 14);
    /// The class `o`: a key's whole value was replaced.
    pub const OVERWRITTEN: Self = Self(1 << 15);
    /// The class `c`: a key's value was replaced by one of another type.
    pub const TYPE_CHANGED: Self = Self(1 << 16);
    /// The flag `S`: publish events with their fields on `__subkeyspace@<db>__:<key>`.
    pub const SUBKEYSPACE: Self = Self(1 << 17);
    /// The flag `T`: publish keys with their fields on `__subkeyevent@<db>__:<event>`.
    pub const SUBKEYEVENT: Self = Self(1 << 18);
    /// The flag `I`: publish events on `__subkeyspaceitem@<db>__:<key>\n<field>`.
    pub const SUBKEYSPACE_ITEM: Self = Self(1 << 19);
    /// The flag `V`: publish fields on `__subkeyspaceevent@<db>__:<event>|<key>`.
    pub const SUBKEYSPACE_EVENT: Self = Self(1 << 20);
    /// The event classes that the letter `A` abbreviated before there were arrays. Together they imply `a`, so that
    /// `A` is stored in letters that every format has.
    const ALL_BUT_ARRAY: Self = Self(0b1_0111_1111_1100);
    const ALL: Self = Self::ALL_BUT_ARRAY.with(Self::ARRAY);
    const OF_FIELDS: Self = Self(0b1111 << 17);
    const OF_CHANNELS: Self = Self::KEYSPACE.with(Self::KEYEVENT).with(Self::OF_FIELDS);

    /// The class of each letter, in Redis's display order. If all of `A` is set, Redis omits the other
    /// letters before `K`.
    const LETTERS: [(char, Self); 22] = [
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
        ('a', Self::ARRAY),
        ('n', Self::NEW),
        ('o', Self::OVERWRITTEN),
        ('c', Self::TYPE_CHANGED),
        ('K', Self::KEYSPACE),
        ('E', Self::KEYEVENT),
        ('m', Self::MISS),
        ('S', Self::SUBKEYSPACE),
        ('T', Self::SUBKEYEVENT),
        ('I', Self::SUBKEYSPACE_ITEM),
        ('V', Self::SUBKEYSPACE_EVENT),
    ];

    pub fn parse(letters: &[u8]) -> Result<Self, UnknownClass> {
        let mut classes = Self::NONE;
        for &letter in letters {
            let known = Self::LETTERS.iter().find(|(known, _)| *known == char::from(letter));
            classes = classes.with(known.ok_or(UnknownClass)?.1);
        }
        Ok(if classes.contains(Self::ALL_BUT_ARRAY) { classes.with(Self::ARRAY) } else { classes })
    }

    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns true if this set includes every class of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns true if any notification is published, which needs both an event class and a kind of channel.
    pub const fn announces(self) -> bool {
        let channels = self.0 & Self::OF_CHANNELS.0;
        channels != 0 && self.0 != channels
    }

    /// Returns true if a kind of channel is set whose messages name hash fields.
    pub const fn announces_fields(self) -> bool {
        self.0 & Self::OF_FIELDS.0 != 0
    }

    /// Returns the set without the class that its other classes imply.
    const fn stored(self) -> Self {
        if self.contains(Self::ALL) { Self(self.0 & !Self::ARRAY.0) } else { self }
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.contains(Self::ALL);
        for (letter, class) in Self::LETTERS {
            let is_covered = has_all && letter != 'A' && !"KEmSTIV".contains(letter);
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
        letters.filter(|(_, class)| classes.stored().contains(*class)).map(|(letter, _)| *letter).collect()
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
        let all = messages(Classes::parse(b"KESTIV").unwrap(), 12, b"a__:|b", "hset", &["f|", "g"]);
        assert_eq!(all.len(), 7);
        for [channel, payload] in all {
            assert_eq!(key_of(&channel, &payload), Some(&b"a__:|b"[..]));
        }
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
