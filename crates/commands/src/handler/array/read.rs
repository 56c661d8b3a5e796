//! The handlers of the commands that read the elements and counts of an array, such as ARGET and ARSCAN.

use std::ops::ControlFlow;

use datatypes::ReadView;
use datatypes::number::parse_i64;
use resp::Reply;

use super::super::{Outcome, bulk_or_null};
use super::{index, indices, limit, open, unsigned};
use crate::args::is;
use crate::{Args, CommandError, Cx};

const RANGE_MAX: u64 = 1_000_000;
const RANGE_TOO_LONG: CommandError = CommandError::Specific("ERR range exceeds maximum of 1000000 items");

pub fn arget(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let array = open(kv, args, cx)?;
    let index = index(args.at(1)?)?;
    Ok(bulk_or_null(array.map_or(Ok(None), |array| array.get(kv, index))?))
}

pub fn armget(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let array = open(kv, args, cx)?;
    let mut values = Vec::new();
    for index in indices(args.from(1))? {
        values.push(bulk_or_null(array.map_or(Ok(None), |array| array.get(kv, index))?));
    }
    Ok(Reply::Array(values))
}

pub fn arlen(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(unsigned(open(kv, args, cx)?.map_or(0, |array| array.len)))
}

pub fn arcount(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(unsigned(open(kv, args, cx)?.map_or(0, |array| array.count)))
}

/// Executes ARNEXT, which returns null once the indices are used up.
pub fn arnext(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let next = open(kv, args, cx)?.map_or(0, |array| array.next);
    Ok(if next == u64::MAX { Reply::Null } else { unsigned(next) })
}

/// Executes `ARGETRANGE key start end`, with a null for each index that is not in use.
pub fn argetrange(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let start = index(args.at(1)?)?;
    let end = index(args.at(2)?)?;
    let array = open(kv, args, cx)?;
    if start.abs_diff(end) >= RANGE_MAX {
        return Err(RANGE_TOO_LONG);
    }
    datatypes::memory::check_for::<Reply>(start.abs_diff(end) as usize)?;
    let mut values = vec![Reply::Null; start.abs_diff(end) as usize + 1];
    if let Some(array) = array {
        array.each(kv, start.min(end), start.max(end), &mut |index, value| {
            values[index.abs_diff(start) as usize] = Reply::bulk(value);
            ControlFlow::Continue(())
        })?;
    }
    Ok(Reply::Array(values))
}

/// Executes `ARSCAN key start end [LIMIT n]`, which returns the elements of a range with their indices.
pub fn arscan(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let start = index(args.at(1)?)?;
    let end = index(args.at(2)?)?;
    let limit = match args.from(3) {
        [] => usize::MAX,
        [word, count] if is(word, "LIMIT") => limit(count)?,
        [_, _] => return Err(CommandError::Syntax),
        _ => return Err(CommandError::WrongArity("arscan")),
    };
    let mut found = Vec::new();
    if let Some(array) = open(kv, args, cx)? {
        array.each(kv, start, end, &mut |index, value| {
            found.push(Reply::Array(vec![unsigned(index), Reply::bulk(value)]));
            if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(Reply::Array(found))
}

/// Executes `ARLASTITEMS key count [REV]`. It reads backwards from the last inserted element, and continues at the
/// end of the array after index 0.
pub fn arlastitems(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let count = parse_i64(args.at(1)?).ok_or(CommandError::Specific("ERR invalid COUNT"))?;
    let mut values = Vec::new();
    let newest_first = match args.from(2) {
        _ if count <= 0 => return Ok(Reply::Array(values)),
        [] => false,
        [word] if is(word, "REV") => true,
        [_] => return Err(CommandError::Syntax),
        _ => return Err(CommandError::WrongArity("arlastitems")),
    };
    if let Some(array) = open(kv, args, cx)? {
        let mut after = array.next;
        for _ in 0..array.count.min(count.cast_unsigned()) {
            after = after.checked_sub(1).unwrap_or(array.len - 1);
            values.push(bulk_or_null(array.get(kv, after)?));
        }
    }
    if !newest_first {
        values.reverse();
    }
    Ok(Reply::Array(values))
}
