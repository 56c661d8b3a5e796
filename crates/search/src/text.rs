//! Splits texts into terms and tags, and finds the stems of terms.
//!
//! As in Redis, a term ends at white space and at any ASCII mark but `_`, unless a backslash precedes it.

use std::borrow::Cow;

use frostem::{Algorithm, Stemmer};

use crate::error::Error;

/// The version of the rules for terms and stems. Each index stores it, so that a build with other rules can tell which to build again.
pub const VERSION: u64 = 1;
/// The fewest and the most bytes of a term that has a stem.
const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=128;

/// The words that an index leaves out unless it has a list of its own, in alphabetical order.
pub const DEFAULT_STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no",
    "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to",
    "was", "will", "with",
];

/// The language by whose rules terms are reduced to their stems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Language(Algorithm);

impl Language {
    pub const ENGLISH: Self = Self(Algorithm::English);

    pub fn named(name: &[u8]) -> Result<Self, Error> {
        let is_named = |algorithm: &&Algorithm| algorithm.name().as_bytes().eq_ignore_ascii_case(name);
        let unsupported = || Error::Unsupported((&[b"the language ", name].concat()).into());
        Algorithm::all().iter().find(is_named).copied().map(Self).ok_or_else(unsupported)
    }

    pub fn name(self) -> &'static str {
        self.0.name()
    }

    /// Returns the stem of a term, or `None` if the term is its own stem.
    pub fn stem(self, term: &[u8]) -> Option<Vec<u8>> {
        let term = str::from_utf8(term).ok().filter(|term| STEMMED_BYTES.contains(&term.len()))?;
        let stem = Stemmer::new(self.0).stem(term);
        (stem != term && !stem.is_empty()).then(|| stem.into_owned().into_bytes())
    }
}

/// Returns a text in lower case. Bytes that are not UTF-8 stay as they are.
pub fn lower(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text.into();
    }
    let mut lower = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        // The lower case of a whole string depends on the neighbours of a sigma, so a prefix would not stay one.
        lower.extend(String::from_iter(chunk.valid().chars().flat_map(char::to_lowercase)).bytes());
        lower.extend(chunk.invalid());
    }
    lower.into()
}

pub fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric() && byte != b'_'
}

/// Takes the term with which `rest` begins, without its backslashes. The term is empty if a separator comes first.
pub fn take_term(rest: &mut &[u8]) -> Vec<u8> {
    let mut term = Vec::new();
    loop {
        let (byte, after) = match **rest {
            [b'\\', escaped, ref after @ ..] => (escaped, after),
            [byte, ref after @ ..] if !is_separator(byte) => (byte, after),
            _ => return term,
        };
        term.push(byte);
        *rest = after;
    }
}

/// Returns the terms of a text in their order, and in lower case.
pub fn terms(mut text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        loop {
            let term = take_term(&mut text);
            if !term.is_empty() {
                return Some(match lower(&term) {
                    Cow::Borrowed(_) => term,
                    Cow::Owned(lower) => lower,
                });
            }
            text.split_off_first()?;
        }
    })
}

/// Returns the tags of a value without the white space around them. Some may be empty.
pub fn tags(value: &[u8], separator: Option<u8>) -> impl Iterator<Item = &[u8]> {
    value.split(move |byte| Some(*byte) == separator).map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_end_terms_unless_they_are_escaped() {
        let found = Vec::from_iter(terms("Foo-bar...hello\\-World  ÄÖ_ü\t3.5\\".as_bytes()));
        assert_eq!(found, ["foo", "bar", "hello-world", "äö_ü", "3", "5"].map(str::as_bytes));
        assert_eq!(Vec::from_iter(terms(b"A\xFFB")), [b"a\xFFb"]);
        assert!(DEFAULT_STOP_WORDS.is_sorted());
    }

    #[test]
    fn stems_follow_the_language() {
        let stem =
            |language: &str, term: &str| Language::named(language.as_bytes()).unwrap().stem(term.as_bytes());
        assert_eq!(stem("English", "studies").unwrap(), b"studi");
        assert_eq!(stem("german", "kindern").unwrap(), b"kind");
        assert_eq!((stem("english", "kindern"), stem("english", "its")), (None, None));
        let refusal = Language::named(b"chinese").unwrap_err().to_string();
        assert_eq!(refusal, "ERR the language chinese is not supported");
    }
}
