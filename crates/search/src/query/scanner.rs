//! Reads the tokens of a query. A parameter is always one value, and is never read as syntax.

use bytes::Bytes;

use super::Syntax;
use crate::{
    error::{Error, check_limit},
    text::{is_separator, take_term},
};

/// The marks that have a meaning between clauses. As in a document, all others only separate words.
const MARKS: &[u8] = b"()|-~@\"'*%${}[]:\\";
/// The most bytes of all uses of parameters in one query.
const SUBSTITUTED_MAX: usize = 8 << 20;

#[derive(Clone, Copy)]
pub struct Scanner<'a> {
    text: &'a [u8],
    pub rest: &'a [u8],
    syntax: &'a Syntax,
    substituted: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a [u8], syntax: &'a Syntax) -> Self {
        Self { text, rest: text, syntax, substituted: 0 }
    }

    pub fn offset(&self) -> usize {
        self.text.len() - self.rest.len()
    }

    pub fn expected(&self, expected: &'static str) -> Error {
        Error::syntax(self.offset(), self.rest, expected)
    }

    /// Skips to the next clause or operator, and returns its first byte.
    pub fn peek_clause(&mut self) -> Option<u8> {
        loop {
            let is_after_word = self.text[..self.offset()].last().is_some_and(|byte| !is_separator(*byte));
            let has_meaning = match *self.rest {
                [] => return None,
                [b'=', b'>', ..] => true,
                [b'\\'] => false,
                [b'\'', ..] => self.syntax.dialect > 1 && !is_after_word,
                [b'$', ..] => self.syntax.dialect > 1,
                [byte, ..] => !is_separator(byte) || MARKS.contains(&byte),
            };
            if has_meaning {
                return Some(self.rest[0]);
            }
            self.rest = &self.rest[1..];
        }
    }

    /// Returns true if a word begins here.
    pub fn is_at_word(&self) -> bool {
        match *self.rest {
            [b'\\', _, ..] | [b'-', b'0'..=b'9', ..] => true,
            [b'$', ..] => self.syntax.dialect > 1,
            [byte, ..] => !is_separator(byte),
            [] => false,
        }
    }

    /// Takes a token that follows at once.
    pub fn take_adjacent(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    /// Takes a token that may follow white space. Takes nothing if it is not there.
    pub fn take(&mut self, token: &str) -> bool {
        self.rest.trim_ascii_start().strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    pub fn require(&mut self, token: &'static str) -> Result<(), Error> {
        self.rest = self.rest.trim_ascii_start();
        if self.take(token) { Ok(()) } else { Err(self.expected(token)) }
    }

    /// Takes the next word if it is this one, in any case.
    pub fn take_keyword(&mut self, keyword: &str) -> bool {
        let mut rest = self.rest.trim_ascii_start();
        let is_there = take_term(&mut rest).eq_ignore_ascii_case(keyword.as_bytes());
        if is_there {
            self.rest = rest;
        }
        is_there
    }

    /// Takes the name of a field, a parameter or an attribute.
    pub fn name(&mut self) -> Result<Vec<u8>, Error> {
        Some(take_term(&mut self.rest)).filter(|name| !name.is_empty()).ok_or_else(|| self.expected("a name"))
    }

    /// Takes a parameter if one follows, and returns its value.
    pub fn parameter(&mut self) -> Result<Option<Bytes>, Error> {
        if self.syntax.dialect == 1 || !self.take("$") {
            return Ok(None);
        }
        let name = self.name()?;
        let value = self.syntax.parameters.get(&name[..]).ok_or(Error::UnknownParameter((&name).into()))?;
        self.substituted += value.len();
        check_limit(
            self.substituted,
            SUBSTITUTED_MAX,
            "bytes of parameters in a query, where each use counts: divide it into several",
        )?;
        Ok(Some(value.clone()))
    }

    /// Takes a word or a parameter.
    pub fn word(&mut self) -> Result<Vec<u8>, Error> {
        if !self.is_at_word() {
            return Err(self.expected("a word"));
        } else if let Some(value) = self.parameter()? {
            return Ok(value.into());
        }
        let sign = if self.take_adjacent("-") { &b"-"[..] } else { b"" };
        Ok([sign, &take_term(&mut self.rest)].concat())
    }

    /// Takes a parameter, or all bytes up to white space or one of `,;]}()|`.
    pub fn value(&mut self, expected: &'static str) -> Result<Bytes, Error> {
        if let Some(value) = self.parameter()? {
            return Ok(value);
        }
        self.rest = self.rest.trim_ascii_start();
        let length = self
            .rest
            .iter()
            .take_while(|byte| !byte.is_ascii_whitespace() && !b",;]}()|".contains(byte))
            .count();
        let value = self.rest.split_off(..length).filter(|value| !value.is_empty());
        value.map(Bytes::copy_from_slice).ok_or_else(|| self.expected(expected))
    }

    /// Takes a value, and converts it. An error names the place at which the value begins.
    pub fn parsed<T>(
        &mut self,
        expected: &'static str,
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<T, Error> {
        self.rest = self.rest.trim_ascii_start();
        let start = *self;
        parse(&self.value(expected)?).ok_or_else(|| start.expected(expected))
    }

    /// Takes the bytes up to the first of `ends` that no backslash precedes, and keeps their backslashes.
    pub fn until(&mut self, ends: &[u8], expected: &'static str) -> Result<&'a [u8], Error> {
        let mut length = 0;
        loop {
            match self.rest.get(length) {
                Some(b'\\') => length += 2,
                Some(byte) if !ends.contains(byte) => length += 1,
                Some(_) => return Ok(self.rest.split_off(..length).unwrap_or_default()),
                None => return Err(self.expected(expected)),
            }
        }
    }

    /// Takes a text in quotes if one begins here, and returns it with its backslashes.
    pub fn quoted(&mut self) -> Result<Option<&'a [u8]>, Error> {
        let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.take(quote)) else { return Ok(None) };
        let text = self.until(quote.as_bytes(), "a closing quote")?;
        self.take_adjacent(quote);
        Ok(Some(text))
    }

    /// Takes a pattern of the form `w'…'` if one begins here, with or without double quotes around it.
    pub fn wildcard(&mut self) -> Result<Option<Bytes>, Error> {
        let is_quoted = self.syntax.dialect > 1 && self.take("\"w'");
        if !is_quoted && (self.syntax.dialect == 1 || !self.take("w'")) {
            return Ok(None);
        }
        let pattern = match self.parameter()? {
            Some(value) => value,
            None => Bytes::copy_from_slice(self.until(b"'", "a closing quote")?),
        };
        self.require(if is_quoted { "'\"" } else { "'" })?;
        Ok(Some(pattern))
    }
}
