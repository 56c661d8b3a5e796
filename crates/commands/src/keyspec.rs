//! Key specs, which locate the keys among a command's arguments.

use crate::options::Options;

/// The bits of [`KeySpec::flags`], which table rows combine with `|`.
pub mod key_flag {
    pub const RO: u16 = 1 << 0;
    pub const RW: u16 = 1 << 1;
    pub const OW: u16 = 1 << 2;
    pub const RM: u16 = 1 << 3;
    pub const ACCESS: u16 = 1 << 4;
    pub const UPDATE: u16 = 1 << 5;
    pub const INSERT: u16 = 1 << 6;
    pub const DELETE: u16 = 1 << 7;
    /// The argument is not a key but is routed like one: a channel of sharded pub/sub.
    pub const NOT_KEY: u16 = 1 << 8;
    /// The command may access keys that this key spec does not find.
    pub const INCOMPLETE: u16 = 1 << 9;
    pub const VARIABLE_FLAGS: u16 = 1 << 10;
}

/// The names of the key flags, in the order in which COMMAND INFO lists them.
const NAMES: [(u16, &str); 11] = [
    (key_flag::RO, "RO"),
    (key_flag::RW, "RW"),
    (key_flag::OW, "OW"),
    (key_flag::RM, "RM"),
    (key_flag::ACCESS, "access"),
    (key_flag::UPDATE, "update"),
    (key_flag::INSERT, "insert"),
    (key_flag::DELETE, "delete"),
    (key_flag::NOT_KEY, "not_key"),
    (key_flag::INCOMPLETE, "incomplete"),
    (key_flag::VARIABLE_FLAGS, "variable_flags"),
];

/// The rule that finds the first key of a key spec (Redis's `begin_search`). Position 0 is the command's
/// name, as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begin {
    Index(u8),
    /// The key is at this position, unless that argument is empty (as in MIGRATE with the KEYS option).
    IndexOrEmpty(u8),
    /// The keys follow the first occurrence of the keyword `word` (in any case) from position `start` on; a
    /// negative `start` searches backwards from the end. Redis reports such specs to clients, although the
    /// match may be the value of another option.
    Keyword {
        word: &'static str,
        start: i8,
    },
    /// The keys follow the final option that takes all remaining arguments, such as STREAMS. The `options`
    /// begin at position `start`.
    Rest {
        options: &'static Options,
        start: u8,
        /// The position from which COMMAND INFO tells clients to search for the option's name.
        reported_start: i8,
    },
    /// The key is the value of the last option that names a destination key, if that option is `word` (such
    /// as STORE). The `options` begin at position `start`.
    Target {
        word: &'static str,
        start: i8,
        options: &'static Options,
        /// True if COMMAND INFO reports the spec as a search for the keyword `word`; otherwise it reports
        /// `unknown`.
        is_reported: bool,
    },
    /// The keys are not among the arguments; they depend on stored data.
    Unknown,
}

/// The rule that selects the keys once their start is found (Redis's `find_keys`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Find {
    Range {
        /// The position of the last key: relative to the first key, or to the end if negative (-1 is the last
        /// argument).
        last: i8,
        /// The number of arguments from one key to the next.
        step: u8,
        /// The divisor that limits the keys to the first 1/`limit` of the remaining arguments when `last` is
        /// -1; 0 and 1 mean no limit.
        limit: u8,
    },
    /// The argument at `at` gives the number of keys, which start at `first` and lie `step` arguments apart.
    /// Both positions are relative to where the key spec begins.
    Count { at: u8, first: u8, step: u8 },
}

/// A key spec: the location of one or more keys among a command's arguments, and how the command uses them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeySpec {
    pub begin: Begin,
    pub find: Find,
    /// The [`key_flag`] bits that say how the command uses these keys.
    pub flags: u16,
    /// A remark on this key spec that COMMAND INFO returns.
    pub notes: Option<&'static str>,
}

/// The division of a command's arguments into those before the keys, those of each key, and those after them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyShape {
    /// The number of arguments before the first key, such as `numkeys`.
    pub leading: usize,
    /// The number of arguments that belong to each key, including the key.
    pub per_key: usize,
    /// The number of arguments after those of the last key, which apply to all keys.
    pub trailing: usize,
}

/// Creates the key spec for a single key at position `first`.
pub const fn key(first: u8, flags: u16) -> KeySpec {
    keys(first, 0, 1, flags)
}

/// Creates the key spec for keys from position `first` to `last`, `step` arguments apart.
pub const fn keys(first: u8, last: i8, step: u8, flags: u16) -> KeySpec {
    KeySpec { begin: Begin::Index(first), find: Find::Range { last, step, limit: 0 }, flags, notes: None }
}

/// Creates the key spec for keys that follow a `numkeys` argument at position `at`.
pub const fn counted_keys(at: u8, flags: u16) -> KeySpec {
    let find = Find::Count { at: 0, first: 1, step: 1 };
    KeySpec { begin: Begin::Index(at), find, flags, notes: None }
}

/// Creates the key spec for a single key at position `first` that is absent if the argument is empty.
pub const fn key_or_empty(first: u8, flags: u16) -> KeySpec {
    KeySpec { begin: Begin::IndexOrEmpty(first), ..key(first, flags) }
}

/// Creates the key spec for all arguments after the final option, such as KEYS of MIGRATE. The `options`
/// begin at position `start`.
pub const fn rest(options: &'static Options, start: u8, reported_start: i8, flags: u16) -> KeySpec {
    KeySpec { begin: Begin::Rest { options, start, reported_start }, ..keys(0, -1, 1, flags) }
}

/// Creates the key spec for the first half of the arguments after the final option, such as STREAMS of XREAD.
pub const fn half_of_rest(options: &'static Options, start: u8, reported_start: i8, flags: u16) -> KeySpec {
    let find = Find::Range { last: -1, step: 1, limit: 2 };
    KeySpec { find, ..rest(options, start, reported_start, flags) }
}

/// Creates the key spec for the destination key that the option `word` (such as STORE) names. Only the last
/// destination option counts.
pub const fn target(word: &'static str, start: i8, options: &'static Options, flags: u16) -> KeySpec {
    KeySpec { begin: Begin::Target { word, start, options, is_reported: true }, ..key(0, flags) }
}

/// Creates a key spec like [`target`] whose location COMMAND INFO reports as `unknown`.
pub const fn hidden_target(word: &'static str, start: i8, options: &'static Options, flags: u16) -> KeySpec {
    KeySpec { begin: Begin::Target { word, start, options, is_reported: false }, ..key(0, flags) }
}

impl KeySpec {
    pub const fn notes(mut self, notes: &'static str) -> Self {
        self.notes = Some(notes);
        self
    }

    /// Sets the number of arguments from one key to the next, such as 2 for key-value pairs.
    pub const fn step(mut self, arguments: u8) -> Self {
        let (Find::Range { step, .. } | Find::Count { step, .. }) = &mut self.find;
        *step = arguments;
        self
    }

    /// Returns the key spec in the simpler form that Redis reports in COMMAND INFO.
    pub fn reported(&self) -> Self {
        match self.begin {
            Begin::Target { word, start, is_reported: true, .. } => {
                Self { begin: Begin::Keyword { word, start }, ..*self }
            }
            Begin::Rest { options, reported_start: start, .. } => {
                Self { begin: Begin::Keyword { word: options.last().unwrap_or_default(), start }, ..*self }
            }
            _ => *self,
        }
    }

    /// Returns the indices of this spec's keys in `args`, which exclude the command's name.
    pub fn indices(&self, args: &[&[u8]]) -> impl Iterator<Item = usize> + use<> {
        let (keys, step) = self.series(args).unwrap_or((0..0, 1));
        keys.step_by(step)
    }

    /// Returns how this spec's keys divide `args`, or `None` if the spec cannot locate its keys in them.
    pub fn shape(&self, args: &[&[u8]]) -> Option<KeyShape> {
        let (keys, per_key) = self.series(args)?;
        Some(KeyShape { leading: keys.start, per_key, trailing: args.len() - keys.end })
    }

    /// Returns true if the `numkeys` argument is invalid: not a number, zero, or greater than the number of
    /// keys that follow.
    pub fn has_invalid_count(&self, args: &[&[u8]]) -> bool {
        let (Find::Count { at, first, step }, Some(begin)) = (self.find, self.begin.index(args)) else {
            return false;
        };
        let count = args.get(begin + usize::from(at)).and_then(|word| std::str::from_utf8(word).ok());
        let count: Option<usize> = count.and_then(|word| word.parse().ok());
        let room = args.len().saturating_sub(begin + usize::from(first)) / usize::from(step.max(1));
        count.is_none_or(|count| count == 0 || count > room)
    }

    fn series(&self, args: &[&[u8]]) -> Option<(std::ops::Range<usize>, usize)> {
        let begin = self.begin.index(args)?;
        match self.find {
            Find::Range { last, step, limit } => {
                let end = match usize::try_from(last) {
                    Ok(last) => begin + last + 1,
                    Err(_) if limit > 1 => begin + args.len().saturating_sub(begin) / usize::from(limit),
                    Err(_) => (args.len() + 1).saturating_sub(usize::from(last.unsigned_abs())),
                };
                Some((begin..end.min(args.len()), usize::from(step)))
            }
            Find::Count { at, first, step } => {
                let word = args.get(begin + usize::from(at))?;
                let count: usize = std::str::from_utf8(word).ok()?.parse().ok()?;
                let first = begin + usize::from(first);
                let end = count.checked_mul(usize::from(step))?.checked_add(first)?;
                // If fewer keys follow than `numkeys` says, report none: the handler rejects the command, and
                // options must not be taken for keys.
                (end <= args.len()).then_some((first..end, usize::from(step)))
            }
        }
    }

    /// Returns `(first, last, step)` if the keys form a range that starts at a fixed position.
    fn plain(&self) -> Option<(u8, i8, u8)> {
        match (self.begin, self.find) {
            (Begin::Index(first) | Begin::IndexOrEmpty(first), Find::Range { last, step, .. }) => {
                Some((first, last, step))
            }
            _ => None,
        }
    }

    /// Returns the first position and the step if the keys run to the last argument with values between them,
    /// as in MSET.
    pub(crate) fn open_step(&self) -> Option<(usize, usize)> {
        let (first, last, step) = self.plain()?;
        (last == -1 && step > 1).then_some((usize::from(first), usize::from(step)))
    }

    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> + use<> {
        let flags = self.flags;
        NAMES.into_iter().filter(move |&(bit, _)| flags & bit != 0).map(|(_, name)| name)
    }
}

impl Begin {
    /// Returns the index in `args` at which the key spec begins, or `None` if the arguments contain no such
    /// place.
    fn index(self, args: &[&[u8]]) -> Option<usize> {
        let is = |word: &str, at: usize| args[at].eq_ignore_ascii_case(word.as_bytes());
        match self {
            Self::Index(first) => Some(usize::from(first) - 1),
            Self::IndexOrEmpty(first) => {
                let at = usize::from(first) - 1;
                args.get(at).is_some_and(|key| !key.is_empty()).then_some(at)
            }
            Self::Keyword { word, start } => match usize::try_from(start) {
                Ok(start) => (start.saturating_sub(1)..args.len()).find(|&at| is(word, at)),
                Err(_) => {
                    let end = (args.len() + 1).saturating_sub(usize::from(start.unsigned_abs()));
                    (0..end.min(args.len())).rev().find(|&at| is(word, at))
                }
            }
            .map(|at| at + 1),
            Self::Rest { options, start, .. } => {
                let start = usize::from(start).checked_sub(1)?;
                Some(start + options.rest(args.get(start..)?)?)
            }
            Self::Unknown => None,
            Self::Target { word, start, options, .. } => {
                let start = usize::try_from(start).ok()?.checked_sub(1)?;
                let target = options.target(args.get(start..)?)?;
                (target.name == word).then_some(start + target.at)
            }
        }
    }
}

/// Returns the first key, last key and step for fields 4 to 6 of COMMAND INFO: the longest regular range that
/// the key specs form from the first one on. The last value is true if the command may have keys outside that
/// range.
pub fn legacy_range(specs: &[KeySpec]) -> (i64, i64, i64, bool) {
    let incomplete = |spec: &KeySpec| spec.flags & key_flag::INCOMPLETE != 0;
    let mut movable = specs.iter().any(incomplete);
    if let [spec] = specs
        && let Some((first, last, step)) = spec.plain()
    {
        let last = i64::from(last) + if last >= 0 { i64::from(first) } else { 0 };
        return (i64::from(first), last, i64::from(step), movable);
    }
    let mut range = None;
    for spec in specs {
        let joins = |first: u8| range.is_none_or(|(_, last)| last >= 0 && last + 1 == i64::from(first));
        match spec.plain() {
            Some((first, last, 1)) if joins(first) => {
                let last = i64::from(last) + if last >= 0 { i64::from(first) } else { 0 };
                range = Some((range.map_or(i64::from(first), |(first, _)| first), last));
            }
            _ => movable = true,
        }
    }
    let (first, last) = range.unwrap_or((0, 0));
    (first, last, i64::from(range.is_some()), movable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{GEORADIUS, MIGRATE, SORT, XREAD};

    fn at(spec: KeySpec, argc: usize) -> Vec<usize> {
        spec.indices(&vec![&b"x"[..]; argc]).collect()
    }

    fn found(spec: KeySpec, words: &str) -> Vec<usize> {
        let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        spec.indices(&args).collect()
    }

    #[test]
    fn positions_follow_the_spec() {
        assert_eq!(at(key(1, 0), 3), [0]);
        assert_eq!(at(key(2, 0), 3), [1]);
        assert!(at(key(2, 0), 1).is_empty());
        assert_eq!(at(keys(1, -1, 1, 0), 3), [0, 1, 2]);
        assert_eq!(at(keys(1, -1, 2, 0), 4), [0, 2]);
        assert_eq!(at(keys(1, 1, 1, 0), 4), [0, 1]);
        assert!(at(keys(1, -1, 1, 0), 0).is_empty());
    }

    #[test]
    fn keys_are_counted_by_an_argument() {
        assert_eq!(found(counted_keys(2, 0), "script 2 a b c"), [2, 3]);
        assert_eq!(found(counted_keys(1, 0), "2 a b"), [1, 2]);
        for count in ["0", "-1", "x", "3", "99999999999999999999"] {
            assert!(counted_keys(1, 0).has_invalid_count(&[count.as_bytes(), b"a", b"b"]), "{count}");
            assert!(found(counted_keys(1, 0), &format!("{count} a b")).is_empty());
        }
        assert!(found(counted_keys(1, 0), "18446744073709551615 a b").is_empty());
        assert!(found(counted_keys(3, 0), "a b").is_empty());
    }

    #[test]
    fn counted_keys_may_have_a_step() {
        let pairs = counted_keys(1, 0).step(2);
        assert_eq!(found(pairs, "2 a 1 b 2 EX 5"), [1, 3]);
        assert!(found(pairs, "2 a 1 b").is_empty());
        assert!(pairs.has_invalid_count(&[b"2", b"a", b"1", b"b"]));
        assert!(!pairs.has_invalid_count(&[b"1", b"a", b"1", b"NX"]));
    }

    #[test]
    fn the_shape_separates_keys_from_other_arguments() {
        let shape = |spec: KeySpec, words: &str| {
            let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            spec.shape(&args).map(|shape| (shape.leading, shape.per_key, shape.trailing))
        };
        assert_eq!(shape(keys(1, -1, 1, 0), "a b c"), Some((0, 1, 0)));
        assert_eq!(shape(keys(1, -1, 2, 0), "a 1 b 2"), Some((0, 2, 0)));
        assert_eq!(shape(keys(1, -2, 1, 0), "a b path"), Some((0, 1, 1)));
        assert_eq!(shape(counted_keys(1, 0).step(2), "2 a 1 b 2 NX EX 5"), Some((1, 2, 3)));
        assert_eq!(shape(counted_keys(1, 0).step(2), "2 a 1"), None);
    }

    #[test]
    fn keys_follow_keywords() {
        let streams = half_of_rest(&XREAD, 1, 4, 0);
        assert_eq!(found(streams, "COUNT 2 streams a b 0 0"), [3, 4]);
        assert_eq!(found(streams, "streams a b 0"), [1]);
        assert_eq!(found(streams, "COUNT 2 GROUP streams c streams secret >"), [6]);
        assert!(found(streams, "streams").is_empty());
        assert!(found(streams, "a b").is_empty());
        let keys = rest(&MIGRATE, 6, -2, 0);
        assert_eq!(found(keys, "h 1 k 0 5 keys a"), [6]);
        assert_eq!(found(keys, "h 1 k 0 5 auth KEYS keys a b"), [8, 9]);
        assert_eq!(found(keys, "h 1 k 0 5 KEYS secret keys a"), [6, 7, 8]);
        assert_eq!(found(keys.reported(), "h 1 k 0 5 KEYS secret keys a"), [8]);
        assert_eq!(key_or_empty(1, 0).indices(&[b"k"]).collect::<Vec<_>>(), [0]);
        assert_eq!(key_or_empty(1, 0).indices(&[b""]).count(), 0);
    }

    #[test]
    fn the_last_destination_option_names_the_key() {
        let store = target("STORE", 6, &GEORADIUS, 0);
        let storedist = target("STOREDIST", 6, &GEORADIUS, 0);
        assert_eq!(found(store, "k 1 1 10 km store d"), [6]);
        assert!(found(store, "k store 1 10 km").is_empty());
        assert!(found(store, "k 1").is_empty());
        assert_eq!(found(store, "k 1 1 10 km STORE x STORE other"), [8]);
        assert!(found(store, "k 1 1 10 km STORE x STOREDIST other").is_empty());
        assert_eq!(found(storedist, "k 1 1 10 km STORE x STOREDIST other"), [8]);
        assert_eq!(found(target("STORE", 5, &GEORADIUS, 0), "k m 10 km STORE x STORE other"), [7]);
        let sorted = hidden_target("STORE", 2, &SORT, 0);
        assert_eq!(found(sorted, "k store a store b"), [4]);
        assert_eq!(found(sorted, "k STORE secret BY store"), [2]);
        assert!(found(sorted, "k store").is_empty());
    }

    #[test]
    fn the_reported_spec_finds_the_first_keyword() {
        let store = target("STORE", 6, &GEORADIUS, 0);
        assert_eq!(found(store.reported(), "k 1 1 10 km STORE x STORE other"), [6]);
        let sorted = hidden_target("STORE", 2, &SORT, 0);
        assert_eq!(sorted.reported(), sorted);
    }

    #[test]
    fn adjacent_specs_merge_into_one_range() {
        assert_eq!(legacy_range(&[key(1, 0), key(2, 0)]), (1, 2, 1, false));
        assert_eq!(legacy_range(&[keys(1, -1, 2, 0)]), (1, -1, 2, false));
        assert_eq!(legacy_range(&[keys(1, 1, 1, 0)]), (1, 2, 1, false));
        assert_eq!(legacy_range(&[]), (0, 0, 0, false));
        assert_eq!(legacy_range(&[key(1, 0), counted_keys(2, 0)]), (1, 1, 1, true));
        assert_eq!(legacy_range(&[half_of_rest(&XREAD, 1, 1, 0)]), (0, 0, 0, true));
    }
}
