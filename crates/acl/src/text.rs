//! The two text forms of an ACL user.
//!
//! The **listed** form is used by ACL LIST and in ACL files: one line, with additional selectors in
//! parentheses. A pattern that contains a parenthesis makes it ambiguous, as in Redis.
//!
//! The **stored** form is kept in the cluster state: rules separated by spaces, which no rule contains. The
//! user's own rules are on the first line, and each additional selector has a line of its own.

use crate::{Channels, RuleError, Selector, User};

/// The error for a stored user definition that this version cannot parse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed rules of a user")]
pub struct StoredError;

impl User {
    /// Returns the user's rules as ACL LIST shows them after the user name.
    pub fn listed(&self) -> Vec<u8> {
        in_one_line(self.lines().iter().map(Vec::as_slice))
    }

    /// Returns the user's rules for an ACL file: as listed, but with `%RW~*` as it was given.
    pub(crate) fn saved(&self) -> Vec<u8> {
        in_one_line(self.stored().split(|&byte| byte == b'\n'))
    }

    pub fn stored(&self) -> Vec<u8> {
        let stored = |line: Vec<u8>| -> Vec<u8> {
            let words = line.split(|&byte| byte == b' ');
            // Store a read-write `*` pattern as `%RW~*`, because `~*` would be read back as `allkeys`, which
            // excludes other patterns.
            let mut words = words.map(|word| if word == b"~*" { &b"%RW~*"[..] } else { word });
            let mut text = words.next().unwrap_or_default().to_vec();
            for word in words {
                text.push(b' ');
                text.extend_from_slice(word);
            }
            text
        };
        let lines = self.lines().into_iter().zip(&self.selectors);
        let lines: Vec<Vec<u8>> =
            lines.map(|(line, selector)| if selector.all_keys { line } else { stored(line) }).collect();
        lines.join(&b'\n')
    }

    /// Serializes the user together with its name, for the storage node that runs a script with the user's
    /// permissions.
    pub fn named(&self, name: &[u8]) -> Vec<u8> {
        // A user name cannot contain a newline, so a newline can end it.
        [name, b"\n", &self.stored()].concat()
    }

    /// Parses the name and the user from the output of [`User::named`].
    pub fn from_named(text: &[u8]) -> Result<(&[u8], Self), StoredError> {
        let end = text.iter().position(|&byte| byte == b'\n').ok_or(StoredError)?;
        Ok((&text[..end], Self::from_stored(&text[end + 1..])?))
    }

    fn lines(&self) -> Vec<Vec<u8>> {
        let mut words: Vec<Vec<u8>> =
            self.flags().into_iter().flatten().map(|flag| flag.as_bytes().to_vec()).collect();
        words.extend(self.passwords().map(|hex| format!("#{hex}").into_bytes()));
        let mut lines = Vec::with_capacity(self.selectors.len());
        for selector in &self.selectors {
            words.extend(selector.words());
            lines.push(words.join(&b' '));
            words.clear();
        }
        lines
    }

    /// Parses a user from its stored form. Rules for commands that this version does not know are kept but
    /// have no effect.
    pub fn from_stored(text: &[u8]) -> Result<Self, StoredError> {
        let mut lines = text.split(|&byte| byte == b'\n');
        let mut user = Self::new(Channels::None);
        for word in words(lines.next().unwrap_or_default()) {
            // The stored form puts each selector on its own line, so parentheses are invalid here.
            let known =
                if word[0] == b'(' { Err(RuleError::Syntax) } else { user.apply(word, Channels::None) };
            tolerate(known, &mut user.selectors[0], word)?;
        }
        for line in lines {
            let mut selector = Selector::new(false);
            for word in words(line) {
                let known = selector.apply(word);
                tolerate(known, &mut selector, word)?;
            }
            user.selectors.push(selector);
        }
        Ok(user)
    }
}

/// Joins a user's own rules and its further selectors, each in parentheses.
fn in_one_line<'a>(mut lines: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let own = lines.next().unwrap_or_default().to_vec();
    own.into_iter().chain(lines.flat_map(|line| [b" (", line, b")"].concat())).collect()
}

fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|&byte| byte == b' ').filter(|word| !word.is_empty())
}

/// Accepts a stored rule for an unknown command, and fails for any other invalid rule. An unknown category is
/// an error because ignoring its rule could leave many denied commands allowed.
fn tolerate(result: Result<(), RuleError>, selector: &mut Selector, word: &[u8]) -> Result<(), StoredError> {
    match result {
        Ok(()) => Ok(()),
        Err(RuleError::Unknown) if word.get(1) != Some(&b'@') => {
            selector.commands.keep_unknown(word);
            Ok(())
        }
        Err(_) => Err(StoredError),
    }
}

/// Joins the arguments of each parenthesized selector into one rule. Fails with the index of an argument
/// whose parenthesis is never closed.
pub(crate) fn merge_selectors(args: &[&[u8]]) -> Result<Vec<Vec<u8>>, usize> {
    let mut merged = Vec::with_capacity(args.len());
    let mut rest = args;
    while let Some(first) = rest.first() {
        let ends_rule = |arg: &&[u8]| !first.starts_with(b"(") || arg.ends_with(b")");
        let last = rest.iter().position(ends_rule).ok_or(args.len() - rest.len())?;
        merged.push(rest[..=last].join(&b' '));
        rest = &rest[last + 1..];
    }
    Ok(merged)
}

/// Decodes bytes as Latin-1 characters, so that arbitrary bytes can be put into a JSON string.
pub fn latin1(bytes: &[u8]) -> String {
    bytes.iter().map(|&byte| char::from(byte)).collect()
}

/// Reverses [`latin1`]; returns `None` if the text contains a character above U+00FF.
pub fn unlatin1(text: &str) -> Option<Vec<u8>> {
    text.chars().map(|character| u8::try_from(u32::from(character)).ok()).collect()
}
