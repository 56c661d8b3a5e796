//! The handler of SWAPDB.

use datatypes::number::parse_i64;
use datatypes::{WideChange, WriteView, swap};
use resp::Reply;

use super::super::Outcome;
use crate::{Args, CommandError, Cx};

const INVALID_FIRST: CommandError = CommandError::Specific("ERR invalid first DB index");
const INVALID_SECOND: CommandError = CommandError::Specific("ERR invalid second DB index");

/// Executes `SWAPDB index1 index2`.
pub fn swapdb(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let first = index(args.at(0)?, INVALID_FIRST)?;
    let second = index(args.at(1)?, INVALID_SECOND)?;
    let database = |index: i32| u8::try_from(index).ok().filter(|&db| db < cx.databases);
    let (Some(first), Some(second)) = (database(first), database(second)) else {
        return Err(CommandError::DatabaseOutOfRange);
    };
    kv.change_borrowed(WideChange::Swap(first, second))?;
    if swap::swap(kv, first, second)? { Ok(Reply::OK) } else { Err(CommandError::TooMuchToSwap) }
}

fn index(text: &[u8], error: CommandError) -> Result<i32, CommandError> {
    parse_i64(text).and_then(|number| i32::try_from(number).ok()).ok_or(error)
}
