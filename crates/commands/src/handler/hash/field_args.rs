//! Parses the arguments that the commands for hash field expiry share: the FIELDS list and expire times.

use super::super::expiry::Unit;
use crate::args::{int, is};
use crate::error::FieldError;
use crate::{Args, CommandError};

/// The latest allowed expiry of a hash field, in Unix milliseconds.
const EXPIRY_MS_MAX: i64 = (1 << 46) - 1;

/// Parses `FIELDS numfields field [field …]`, which starts at index `at` and must end the command, and
/// returns the fields.
pub fn fields<'a>(args: &Args<'a>, at: usize, no_count: FieldError) -> Result<&'a [&'a [u8]], CommandError> {
    if !is(args.at(at)?, "FIELDS") {
        return Err(FieldError::NoFields.into());
    }
    let count = args.int(at + 1).ok().filter(|&count| count > 0).ok_or(no_count)?;
    let fields = args.from(at + 2);
    if usize::try_from(count) == Ok(fields.len()) { Ok(fields) } else { Err(FieldError::Count.into()) }
}

/// Parses the expire time that the command `name` gives hash fields into Unix milliseconds. Zero is valid.
pub fn deadline_ms(unit: Unit, amount: &[u8], name: &'static str, now_ms: u64) -> Result<u64, CommandError> {
    let amount = int(amount)?;
    if amount < 0 {
        return Err(FieldError::NegativeExpire.into());
    }
    let deadline_ms = unit.unix_ms(amount, now_ms).filter(|&ms| ms <= EXPIRY_MS_MAX);
    deadline_ms.map(i64::cast_unsigned).ok_or(CommandError::InvalidExpire(name))
}
