//! The patterns that match many terms or tags: prefixes, suffixes, infixes, wildcards and fuzzy words.

use std::{cell::OnceCell, sync::OnceLock};

use bytes::Bytes;
use levenshtein_automata::{DFA, Distance, LevenshteinAutomatonBuilder, SINK_STATE};
use memchr::memmem;

use crate::error::{Error, check_limit};

const FUZZY_BYTES_MAX: usize = 64;
const WILDCARD_BYTES_MAX: usize = 256;
/// The units of work in compiling one byte of a fuzzy word, by its distance.
const FUZZY_WORK: [usize; 3] = [10, 80, 500];
/// The number of compared bytes that count as one unit of work, and those that each value counts as in addition to its own.
const COMPARED_PER_WORK: usize = 128;
const VALUE_BYTES: usize = 8;

pub enum Pattern {
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Wildcard(Vec<Piece>),
    /// The automaton is compiled at its first use, so that a query's allowance covers that.
    Fuzzy {
        word: String,
        distance: usize,
        automaton: OnceCell<DFA>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Piece {
    Byte(u8),
    AnyCharacter,
    AnyText,
}

/// The result of trying a pattern on a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Matches,
    Differs,
    /// No value matches that begins with this many bytes of this one.
    StartDiffers(usize),
}

impl Pattern {
    /// Returns the pattern of a text with a star before it, after it, or both.
    pub fn starred(text: Vec<u8>, has_star_before: bool, has_star_after: bool) -> Self {
        match (has_star_before, has_star_after) {
            (true, true) => Self::Infix(text),
            (true, false) => Self::Suffix(text),
            (false, _) => Self::Prefix(text),
        }
    }

    /// Compiles a text in which `?` is any character and `*` any text, unless a backslash precedes them.
    pub fn wildcard(text: &[u8]) -> Result<Self, Error> {
        check_limit(text.len(), WILDCARD_BYTES_MAX, "bytes in a wildcard pattern")?;
        let mut bytes = text.iter();
        let pieces = std::iter::from_fn(|| {
            Some(match *bytes.next()? {
                b'?' => Piece::AnyCharacter,
                b'*' => Piece::AnyText,
                b'\\' => Piece::Byte(*bytes.next()?),
                byte => Piece::Byte(byte),
            })
        });
        Ok(Self::Wildcard(pieces.collect()))
    }

    /// Returns the pattern of the words within a Levenshtein distance from 1 to 3.
    pub fn fuzzy(word: &[u8], distance: usize) -> Result<Self, Error> {
        check_limit(word.len(), FUZZY_BYTES_MAX, "bytes in a fuzzy term")?;
        let word =
            str::from_utf8(word).map_err(|_| Error::BadArgument { option: "%".into(), expected: "UTF-8" })?;
        Ok(Self::Fuzzy { word: word.to_owned(), distance, automaton: OnceCell::new() })
    }

    /// Returns the units of work that the next use takes before it judges a value.
    pub fn compiling_work(&self) -> usize {
        match self {
            Self::Fuzzy { word, distance, automaton } if automaton.get().is_none() => {
                word.len() * FUZZY_WORK[distance - 1]
            }
            _ => 0,
        }
    }

    /// Returns the most units of work in judging these values.
    pub fn work<'a>(&self, values: impl Iterator<Item = &'a Bytes>) -> usize {
        let passes = if let Self::Wildcard(pieces) = self { pieces.len() } else { 1 };
        self.compiling_work()
            + values.map(|value| VALUE_BYTES + passes * value.len()).sum::<usize>() / COMPARED_PER_WORK
    }

    /// Returns the bytes with which all matches begin.
    pub fn start(&self) -> Vec<u8> {
        match self {
            Self::Prefix(start) => start.clone(),
            Self::Wildcard(pieces) => pieces
                .iter()
                .map_while(|piece| if let Piece::Byte(byte) = piece { Some(*byte) } else { None })
                .collect(),
            Self::Suffix(_) | Self::Infix(_) | Self::Fuzzy { .. } => Vec::new(),
        }
    }

    pub fn matches(&self, value: &[u8]) -> bool {
        self.judge(value) == Verdict::Matches
    }

    pub fn judge(&self, value: &[u8]) -> Verdict {
        let matches = match self {
            Self::Prefix(start) => value.starts_with(start),
            Self::Suffix(end) => value.ends_with(end),
            Self::Infix(part) => memmem::find(value, part).is_some(),
            Self::Wildcard(pieces) => matches_wildcard(pieces, value),
            Self::Fuzzy { word, distance, automaton } => {
                let automaton = automaton.get_or_init(|| compile_fuzzy(word, *distance));
                let mut state = automaton.initial_state();
                for (at, byte) in value.iter().enumerate() {
                    state = automaton.transition(state, *byte);
                    if state == SINK_STATE {
                        return Verdict::StartDiffers(at + 1);
                    }
                }
                matches!(automaton.distance(state), Distance::Exact(_))
            }
        };
        if matches { Verdict::Matches } else { Verdict::Differs }
    }
}

fn compile_fuzzy(word: &str, distance: usize) -> DFA {
    static BUILDERS: [OnceLock<LevenshteinAutomatonBuilder>; 3] = [const { OnceLock::new() }; 3];
    BUILDERS[distance - 1]
        .get_or_init(|| LevenshteinAutomatonBuilder::new(distance as u8, false))
        .build_dfa(word)
}

/// Returns a text without its first character.
fn skip_character(text: &[u8]) -> Option<&[u8]> {
    let rest = text.get(1..)?;
    Some(&rest[rest.iter().take_while(|byte| *byte & 0xC0 == 0x80).count()..])
}

/// Matches greedily, and on a mismatch lets only the last star take one more character, which suffices.
fn matches_wildcard(mut pieces: &[Piece], mut text: &[u8]) -> bool {
    let mut last_star = None;
    loop {
        let rest = match pieces.split_off_first() {
            None if text.is_empty() => return true,
            None => None,
            Some(Piece::Byte(byte)) => text.strip_prefix(&[*byte]),
            Some(Piece::AnyCharacter) => skip_character(text),
            Some(Piece::AnyText) => {
                last_star = Some((pieces, text));
                Some(text)
            }
        };
        if let Some(rest) = rest {
            text = rest;
            continue;
        }
        last_star = last_star.and_then(|(pieces, text)| Some((pieces, skip_character(text)?)));
        let Some(retry) = last_star else { return false };
        (pieces, text) = retry;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_fuzzy_words_count_characters() {
        for (pattern, text, expected) in [
            ("a*b?", "aXbYbü", true),
            ("a*b?", "ab", false),
            ("*", "", true),
            ("??", "ü", false),
            ("a\\*", "a*", true),
            ("a\\*", "ab", false),
        ] {
            assert_eq!(
                Pattern::wildcard(pattern.as_bytes()).unwrap().matches(text.as_bytes()),
                expected,
                "{pattern}"
            );
        }
        let fuzzy = Pattern::fuzzy("stück".as_bytes(), 1).unwrap();
        let verdicts = ["stuck", "stü", "xyzzy"].map(|word| fuzzy.judge(word.as_bytes()));
        assert_eq!(verdicts, [Verdict::Matches, Verdict::Differs, Verdict::StartDiffers(2)]);
    }
}
