//! Parses the arguments that the commands for hash field expiry share: the FIELDS list and expire times.

use std::slice::Iter;

use super::super::expiry::Unit;
use crate::args::{int, int32, is};
use crate::error::FieldError;
use crate::{Args, CommandError, Cx};

/// The latest allowed expiry of a hash field, in Unix milliseconds.
const EXPIRY_MS_MAX: i64 = (1 << 46) - 1;

/// Parses `FIELDS numfields field [field …]`, which starts at index `at` and must end the command, and
/// returns the fields.
pub fn fields<'a>(args: &Args<'a>, at: usize) -> Result<&'a [&'a [u8]], CommandError> {
    if !is(args.at(at)?, "FIELDS") {
        return Err(FieldError::NoFields.into());
    }
    let count = args.int(at + 1).ok().filter(|&count| count > 0).ok_or(FieldError::NoCount)?;
    let fields = args.from(at + 2);
    if usize::try_from(count) == Ok(fields.len()) { Ok(fields) } else { Err(FieldError::Count.into()) }
}

/// The words that remain to be parsed.
pub type Rest<'r, 'a> = &'r mut Iter<'a, &'a [u8]>;

/// Parses `FIELDS numfields …` among the options in `words`, and returns the `width` words of each field. `count`
/// reads `numfields`, and `option` takes any other word, or returns false if it is unknown.
pub fn among_options<'a>(
    words: &'a [&'a [u8]],
    width: usize,
    count: impl Fn(&[&[u8]]) -> Result<usize, CommandError>,
    mut option: impl FnMut(&[u8], Rest<'_, 'a>) -> Result<bool, CommandError>,
) -> Result<&'a [&'a [u8]], CommandError> {
    let mut rest = words.iter();
    let mut fields = None;
    while let Some(word) = rest.next() {
        if !is(word, "FIELDS") {
            if !option(word, &mut rest)? {
                return Err(FieldError::UnknownArgument(word.to_vec()).into());
            }
        } else if fields.is_some() {
            return Err(FieldError::TwoFields.into());
        } else {
            let len = count(rest.as_slice())? * width;
            let (found, others) =
                rest.as_slice()[1..].split_at_checked(len).ok_or(FieldError::TooFewFields)?;
            (fields, rest) = (Some(found), others.iter());
        }
    }
    Ok(fields.ok_or(FieldError::MissingFields)?)
}

/// Parses `numfields`, which must be a positive 32-bit integer.
pub fn positive(count: &[u8], invalid: FieldError) -> Result<usize, CommandError> {
    Ok(int32(count)
        .ok()
        .and_then(|count| usize::try_from(count).ok())
        .filter(|&count| count > 0)
        .ok_or(invalid)?)
}

/// Returns the reader of `numfields` for HGETEX or HSETEX, whose `name` it takes.
pub fn count_of(name: &'static str) -> impl Fn(&[&[u8]]) -> Result<usize, CommandError> {
    move |rest| positive(rest.first().ok_or(CommandError::WrongArity(name))?, FieldError::InvalidCount)
}

/// Parses the expire time that the command `name` gives hash fields into Unix milliseconds. Zero is valid.
pub fn deadline_ms(unit: Unit, amount: &[u8], name: &'static str, cx: &Cx) -> Result<u64, CommandError> {
    let amount = int(amount)?;
    if amount < 0 {
        return Err(FieldError::NegativeExpire.into());
    }
    let deadline_ms = unit.unix_ms(amount, cx).filter(|&ms| ms <= EXPIRY_MS_MAX);
    deadline_ms.map(i64::cast_unsigned).ok_or(CommandError::InvalidExpire(name))
}
