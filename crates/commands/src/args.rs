//! Accessors and parsers for the arguments of a command.

use datatypes::number::{parse_i64, parse_u64};

use crate::CommandError;

/// The arguments of a command, without its name. For a subcommand, the subcommand's name is the first
/// argument.
#[derive(Debug, Clone, Copy)]
pub struct Args<'a> {
    items: &'a [&'a [u8]],
}

impl<'a> Args<'a> {
    #[inline]
    pub fn new(items: &'a [&'a [u8]]) -> Self {
        Self { items }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.items.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns the argument at `index`, or a syntax error if it is missing. Arity is checked before a handler
    /// runs, so only optional arguments can be missing.
    #[inline]
    pub fn at(&self, index: usize) -> Result<&'a [u8], CommandError> {
        self.items.get(index).copied().ok_or(CommandError::Syntax)
    }

    pub fn int(&self, index: usize) -> Result<i64, CommandError> {
        int(self.at(index)?)
    }

    #[inline]
    pub fn all(&self) -> &'a [&'a [u8]] {
        self.items
    }

    /// Returns the arguments from `index` to the end; the slice is empty if there are fewer arguments.
    #[inline]
    pub fn from(&self, index: usize) -> &'a [&'a [u8]] {
        self.items.get(index..).unwrap_or_default()
    }

    /// Returns the arguments from `index` on, or a syntax error if there is none.
    pub fn one_or_more(&self, index: usize) -> Result<&'a [&'a [u8]], CommandError> {
        self.at(index).map(|_| self.from(index))
    }
}

/// Parses an argument as a signed 64-bit integer.
pub fn int(text: &[u8]) -> Result<i64, CommandError> {
    parse_i64(text).ok_or(CommandError::NotInteger)
}

/// Parses an argument as a signed 32-bit integer.
pub fn int32(text: &[u8]) -> Result<i32, CommandError> {
    i32::try_from(int(text)?).map_err(|_| CommandError::NotBetween(i32::MIN.into(), i32::MAX.into()))
}

/// Parses an argument as a database number and checks that it is below `databases`.
pub fn database(text: &[u8], databases: u8) -> Result<u8, CommandError> {
    let db = u8::try_from(int32(text)?).ok().filter(|&db| db < databases);
    db.ok_or(CommandError::DatabaseOutOfRange)
}

/// Parses a SCAN cursor.
pub fn cursor(text: &[u8]) -> Result<u64, CommandError> {
    parse_u64(text).ok_or(CommandError::InvalidCursor)
}

/// Returns true if `argument` equals `word`, ignoring ASCII case.
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Returns the index of the FIELDS keyword in `args`, or `None` unless `numfields` matches the fields that
/// follow, each of which takes `step` arguments.
pub fn counted_fields(args: &[&[u8]], step: usize) -> Option<usize> {
    let word = args.iter().skip(1).position(|arg| arg.eq_ignore_ascii_case(b"FIELDS"))? + 1;
    let count: usize = std::str::from_utf8(args.get(word + 1)?).ok()?.parse().ok()?;
    (count > 0 && count.checked_mul(step)? == args.len() - word - 2).then_some(word)
}
