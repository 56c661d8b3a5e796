//! Guesses the keys that a wide run will miss next, so that one request gets many (ADR 91).
//!
//! A *pattern* explains a missed key as a fixed prefix and suffix around a counter, or around an element of a list that the run
//! has seen. The best one is that whose earlier keys the run has used. A guess decides only which records travel early.

use std::cell::OnceCell;

use bytes::Bytes;
use commands::wire;
use datatypes::key::{self, HeadKey, KeyBuf};
use proto::v1::LoanRead;

use super::{
    Loans, group_named_by,
    home::{Detail, HEAD_BYTES, head_range},
};

/// The most lists that are kept, the fewest elements of one, and its most bytes.
const LISTS_MAX: usize = 4;
const ELEMENTS_MIN: usize = 8;
const LIST_BYTES_MAX: usize = 16 << 20;
/// The length of the longest key or element that takes part in a pattern.
const KEY_BYTES_MAX: usize = 256;
/// The most word boundaries in a prefix, and in a suffix.
const PREFIX_BOUNDS_MAX: usize = 16;
const SUFFIX_BOUNDS_MAX: usize = 8;
/// The number of earlier keys by which a pattern is judged.
const EARLIER_KEYS: isize = 16;
/// The most ranges of a request that gets guesses. A longer one is worth its round trip.
const RANGES_MAX: usize = 32;

/// The strings of one reply, or the arguments of a run.
#[derive(Default)]
struct List {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    /// The positions in the order of their elements, once one has been looked for.
    sorted: OnceCell<Vec<u32>>,
}

impl List {
    fn push(&mut self, element: &[u8], bytes_max: usize) {
        let bytes = self.bytes.len() + 2 * size_of_val(&self.ends[..]);
        if element.len() <= KEY_BYTES_MAX && bytes < bytes_max {
            self.bytes.extend_from_slice(element);
            self.ends.push(self.bytes.len() as u32);
        }
    }

    fn get(&self, at: usize) -> Option<&[u8]> {
        let end = *self.ends.get(at)?;
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        Some(&self.bytes[start as usize..end as usize])
    }

    fn position(&self, element: &[u8]) -> Option<usize> {
        let sorted = self.sorted.get_or_init(|| {
            let mut positions = Vec::from_iter(0..self.ends.len() as u32);
            positions.sort_unstable_by_key(|&at| self.get(at as usize));
            positions
        });
        let found = sorted.binary_search_by_key(&Some(element), |&at| self.get(at as usize)).ok()?;
        Some(sorted[found] as usize)
    }
}

/// The source of the part of a key that changes.
#[derive(Clone, Copy)]
enum Source<'a> {
    /// A number that is padded with zeros to this width.
    Counter {
        width: usize,
    },
    List(&'a List),
}

#[derive(Clone, Copy)]
struct Pattern<'a> {
    db: u8,
    prefix: &'a [u8],
    suffix: &'a [u8],
    source: Source<'a>,
    /// The number or the position that the missed key has, and 1 or -1 for the direction.
    at: usize,
    step: isize,
}

impl Pattern<'_> {
    /// Returns the name of the key that comes so many steps after the missed one.
    fn name(&self, steps: isize) -> Option<KeyBuf> {
        let at = self.at.checked_add_signed(steps * self.step)?;
        let mut name = KeyBuf::from(self.prefix);
        match self.source {
            Source::Counter { width } => name.extend_from_slice_copy(format!("{at:0width$}").as_bytes()),
            Source::List(list) => name.extend_from_slice_copy(list.get(at)?),
        }
        name.extend_from_slice_copy(self.suffix);
        Some(key::head_buf(self.db, &name))
    }
}

/// Returns the source and the value of a word that is a number.
fn counter<'a>(word: &[u8]) -> Option<(Source<'a>, usize)> {
    let number = std::str::from_utf8(word).ok()?.parse().ok()?;
    Some((Source::Counter { width: if word.starts_with(b"0") { word.len() } else { 0 } }, number))
}

/// Returns the offsets in a key that are inside neither a word nor a number.
fn bounds(key: &[u8]) -> Vec<usize> {
    let is_joined =
        |pair: &[u8]| pair.iter().all(u8::is_ascii_digit) || pair.iter().all(u8::is_ascii_alphabetic);
    (0..=key.len()).filter(|&at| at == 0 || at == key.len() || !is_joined(&key[at - 1..=at])).collect()
}

/// The lists that an attempt has seen: the latest, and the longest of the others.
#[derive(Default)]
pub(super) struct Lists {
    lists: Vec<List>,
    /// The most bytes of one list.
    bytes_max: usize,
}

impl Lists {
    /// Begins with the arguments of the run's commands. Each list may take half of the `window`.
    pub fn of(commands: &[u8], window: usize) -> Self {
        let bytes_max = LIST_BYTES_MAX.min(window / 2);
        let mut arguments = List::default();
        for command in wire::commands(commands).map_while(Result::ok) {
            command
                .each_inner(&mut |_, inner| inner.args.iter().for_each(|arg| arguments.push(arg, bytes_max)));
        }
        let mut lists = Self { lists: Vec::new(), bytes_max };
        lists.keep(arguments);
        lists
    }

    fn note(&mut self, strings: &mut dyn Iterator<Item = &[u8]>) {
        let mut list = List::default();
        for element in strings {
            list.push(element, self.bytes_max);
        }
        self.keep(list);
    }

    fn keep(&mut self, list: List) {
        if list.ends.len() < ELEMENTS_MIN {
            return;
        }
        if self.lists.len() == LISTS_MAX
            && let Some(shortest) = (0..LISTS_MAX).min_by_key(|&at| self.lists[at].ends.len())
        {
            self.lists.remove(shortest);
        }
        self.lists.push(list);
    }

    /// Returns the pattern of a missed key of which the most earlier keys were used, unless none was.
    fn pattern<'a>(&'a self, missed: HeadKey<'a>, is_used: impl Fn(&[u8]) -> bool) -> Option<Pattern<'a>> {
        let HeadKey { db, key, .. } = missed;
        let bounds = bounds(key);
        let mut best = None;
        let mut most_used = 0;
        for &start in bounds.iter().take(PREFIX_BOUNDS_MAX) {
            for &end in bounds.iter().rev().take(SUFFIX_BOUNDS_MAX).take_while(|&&end| start < end) {
                let word = &key[start..end];
                let listed =
                    self.lists.iter().rev().filter_map(|it| Some((Source::List(it), it.position(word)?)));
                for (source, at) in listed.chain(counter(word)) {
                    for step in [1, -1] {
                        let pattern =
                            Pattern { db, prefix: &key[..start], suffix: &key[end..], source, at, step };
                        let earlier = (1..=EARLIER_KEYS).map_while(|steps| pattern.name(-steps));
                        let used = earlier.filter(|name| is_used(name.as_slice())).count();
                        if used > most_used {
                            (best, most_used) = (Some(pattern), used);
                        }
                    }
                }
            }
        }
        best
    }
}

impl Loans {
    /// Remembers the strings of a reply that the script of a wide run has got.
    pub fn note_strings(&mut self, strings: &mut dyn Iterator<Item = &[u8]>) {
        if let Some(turn) = &mut self.turn {
            turn.lists.note(strings);
        }
    }

    /// Adds the keys that are likely to follow to a request for a head record of a whole group. It is one of `requests` that
    /// share the room: unused guesses may take one window, but nothing beyond the limit.
    pub(super) fn add_guesses(&mut self, loan: &Bytes, read: &mut LoanRead, requests: usize) {
        if group_named_by(loan).is_none() || read.ranges.len() > RANGES_MAX {
            return;
        }
        let Some(turn) = &self.turn else { return };
        let Some(first) = read.ranges.first().filter(|range| range.listed_db.is_none()) else { return };
        let Some(missed) = key::parse_head(&first.from).filter(|it| it.key.len() <= KEY_BYTES_MAX) else {
            return;
        };
        let detail = if first.head_bytes_max == 0 { Detail::Whole } else { Detail::Outline };
        let Some(pattern) = turn.lists.pattern(missed, |name| self.home.is_used(name, detail)) else {
            return;
        };
        let free = self.home.bytes_max.saturating_sub(self.home.bytes());
        let room = self.window().min(free).saturating_sub(self.home.unused_bytes()) / requests;
        // One half of the room is for the entries, and the other for their records.
        let count = self.home.take_credit(loan).min(room / 2 / (HEAD_BYTES + first.from.len()));
        let steps_max = count * (self.home.held_slots().count() + 1);
        let names = (1..=steps_max as isize).map_while(|steps| pattern.name(steps));
        let lacking = names.filter(|name| self.home.group_lacking(name, detail) == Some(loan));
        read.guesses = lacking.take(count).map(|name| head_range(&name, first.head_bytes_max)).collect();
        read.guess_bytes_max = (room / 2) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pattern_that_explains_the_used_keys_gives_the_next_one() {
        let mut lists = Lists::of(&[], usize::MAX);
        lists.note(&mut "job 7 a-1 52 b-2 9 x y z".split(' ').map(str::as_bytes));
        for _ in 0..2 * LISTS_MAX {
            lists.note(&mut b"shortest".chunks(1));
        }
        let cases = [
            ("job:a-1:log", "job:52:log", Some("job:b-2:log")),
            ("job:9", "job:b-2", Some("job:52")),
            ("v7:51", "v7:52", Some("v7:53")),
            ("k011", "k010", Some("k009")),
            ("job:700", "job:52", None),
        ];
        let head = |name: &str| key::head_buf(3, name.as_bytes());
        for (used, missed, next) in cases {
            let name = head(missed);
            let pattern = lists.pattern(key::parse_head(&name).unwrap(), |it| it == head(used).as_slice());
            assert_eq!(pattern.and_then(|it| it.name(1)), next.map(head), "{missed}");
        }
    }
}
