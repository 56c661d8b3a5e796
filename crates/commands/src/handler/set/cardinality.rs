//! The handler of SINTERCARD.

use std::ops::ControlFlow;

use datatypes::ReadView;
use datatypes::collection::{Combination, Operation};
use resp::Reply;

use super::super::Outcome;
use super::algebra::sets;
use crate::args::is;
use crate::{Args, CommandError, Cx};

const NO_KEYS: CommandError = CommandError::Specific("ERR numkeys should be greater than 0");
const TOO_FEW_KEYS: CommandError =
    CommandError::Specific("ERR Number of keys can't be greater than number of args");
const NEGATIVE_LIMIT: CommandError = CommandError::Specific("ERR LIMIT can't be negative");

/// Executes `SINTERCARD numkeys key [key …] [LIMIT limit]`. Counting stops at the limit; 0 means no limit.
pub fn sintercard(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let count = args.int(0).ok().and_then(|count| usize::try_from(count).ok()).filter(|&count| count > 0);
    let count = count.ok_or(NO_KEYS)?;
    let keys = args.from(1).get(..count).ok_or(TOO_FEW_KEYS)?;
    let limit = limit(args.from(1 + count))?;
    let sets = sets(kv, keys, Operation::Intersection, cx)?;
    let mut common = 0;
    Combination::new(Operation::Intersection, &sets)?.each(kv, &mut |_| {
        common += 1;
        if common == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(Reply::Int(common))
}

fn limit(words: &[&[u8]]) -> Result<i64, CommandError> {
    let mut limit = 0;
    let (options, rest) = words.as_chunks();
    for [word, number] in options {
        if !is(word, "LIMIT") {
            return Err(CommandError::Syntax);
        }
        let number = crate::args::int(number).ok().filter(|&limit| limit >= 0);
        limit = number.ok_or(NEGATIVE_LIMIT)?;
    }
    if rest.is_empty() { Ok(limit) } else { Err(CommandError::Syntax) }
}
