//! The handler of SWAPDB.

use datatypes::WriteView;
use datatypes::database;
use datatypes::number::parse_i64;
use datatypes::swap::swap_databases;
use resp::Reply;
use topology::SlotSet;

use super::super::Outcome;
use crate::{Args, CommandError, Cx};

const INVALID_FIRST: CommandError = CommandError::Specific("ERR invalid first DB index");
const INVALID_SECOND: CommandError = CommandError::Specific("ERR invalid second DB index");

/// Executes `SWAPDB index1 index2` on the keys of this group.
pub fn swapdb(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let first = index(args.at(0)?, INVALID_FIRST)?;
    let second = index(args.at(1)?, INVALID_SECOND)?;
    let database = |index: i32| u8::try_from(index).ok().filter(|&db| db < cx.databases);
    let (Some(first), Some(second)) = (database(first), database(second)) else {
        return Err(CommandError::DatabaseOutOfRange);
    };
    let slots = kv.scope();
    if first == second || slots == SlotSet::all() && kv.swap_numbers(first, second) {
        return Ok(Reply::OK);
    }
    let [first, second] = [first, second].map(|db| kv.databases().stored(db));
    let (shards, other_shards) = (database::shards_of(first), database::shards_of(second));
    if swap_databases(kv, &slots, first, second)? && swap_databases(kv, &slots, shards, other_shards)? {
        Ok(Reply::OK)
    } else {
        Err(CommandError::TooMuchToSwap)
    }
}

fn index(text: &[u8], error: CommandError) -> Result<i32, CommandError> {
    parse_i64(text).and_then(|number| i32::try_from(number).ok()).ok_or(error)
}
