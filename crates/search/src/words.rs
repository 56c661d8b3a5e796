//! Reads the arguments of a search command one by one, and names the current option in each error.

use bytes::Bytes;

use crate::error::{Error, Shown, check_limit};

/// The most arguments of a command, and their most bytes. A proxy holds a copy of them for each group.
const ARGUMENTS_MAX: usize = 100_000;
const BYTES_MAX: usize = 8 << 20;

/// Fails if a command is too large to be copied and parsed.
pub fn check_size(arguments: &[&[u8]]) -> Result<(), Error> {
    check_limit(arguments.len(), ARGUMENTS_MAX, "arguments: divide it into several")?;
    check_limit(arguments.iter().map(|word| word.len()).sum(), BYTES_MAX, "bytes: divide it into several")
}

/// Parses a number of a command, a query or a hash field. Infinities are numbers, and NaN is none.
pub fn parse_number(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}

pub fn parse_count(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// The arguments that have not been read yet.
pub struct Words<'a> {
    rest: &'a [&'a [u8]],
    option: &'a [u8],
}

impl<'a> Words<'a> {
    /// Begins to read the arguments of the command or option `name`.
    pub fn new(name: &'a str, words: &'a [&'a [u8]]) -> Self {
        Self { rest: words, option: name.as_bytes() }
    }

    pub fn rest(&self) -> &'a [&'a [u8]] {
        self.rest
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Takes the next word as the name of an option, and returns it in upper case.
    pub fn option(&mut self) -> Option<String> {
        self.option = self.rest.split_off_first()?;
        Some(Shown::from(self.option).to_string().to_ascii_uppercase())
    }

    /// Takes the next word if it is this option.
    pub fn has(&mut self, name: &str) -> bool {
        self.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
            && self.option().is_some()
    }

    pub fn bad(&self, expected: &'static str) -> Error {
        Error::BadArgument { option: self.option.into(), expected }
    }

    /// Returns the error for a current option that no server knows.
    pub fn unknown(&self) -> Error {
        Error::UnknownArgument(self.option.into())
    }

    /// Returns the error for a current option that only Redis has.
    pub fn unsupported(&self) -> Error {
        Error::Unsupported((&self.option.to_ascii_uppercase()).into())
    }

    pub fn word(&mut self) -> Result<&'a [u8], Error> {
        self.rest.split_off_first().copied().ok_or_else(|| self.bad("a further argument"))
    }

    pub fn bytes(&mut self) -> Result<Bytes, Error> {
        self.word().map(Bytes::copy_from_slice)
    }

    pub fn count(&mut self) -> Result<usize, Error> {
        parse_count(self.word()?).ok_or_else(|| self.bad("an integer that is not negative"))
    }

    pub fn number(&mut self) -> Result<f64, Error> {
        parse_number(self.word()?).ok_or_else(|| self.bad("a number"))
    }

    /// Takes a count, and then that many words.
    pub fn counted(&mut self) -> Result<Self, Error> {
        let count = self.count()?;
        let rest =
            self.rest.split_off(..count).ok_or_else(|| self.bad("as many arguments as its count says"))?;
        Ok(Self { rest, option: self.option })
    }

    /// Takes a word, and returns the choice of that name.
    pub fn choice<T: Copy>(&mut self, choices: &[(&str, T)], expected: &'static str) -> Result<T, Error> {
        named(choices, self.word()?).ok_or_else(|| self.bad(expected))
    }

    /// Fails unless all words were read.
    pub fn end(&mut self) -> Result<(), Error> {
        self.option().map_or(Ok(()), |_| Err(self.unknown()))
    }
}

/// Returns the choice whose name is `word`, in any case.
pub fn named<T: Copy>(choices: &[(&str, T)], word: &[u8]) -> Option<T> {
    choices.iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(word)).map(|(_, choice)| *choice)
}

/// Returns the name of a choice.
pub fn name_of<T: PartialEq>(choices: &[(&'static str, T)], choice: &T) -> &'static str {
    choices.iter().find(|(_, other)| other == choice).expect("each choice has a name").0
}
