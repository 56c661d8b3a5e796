//! The handlers of XLEN, XRANGE and XREVRANGE.

use datatypes::ReadView;
use resp::{Aggregate, Reply};

use super::super::Outcome;
use super::{Windows, open, parse_end, parse_start, unlimited};
use crate::args::{int, is};
use crate::{Args, CommandError, Cx};

pub fn xlen(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let len = open(kv, args.at(0)?, cx)?.map_or(0, |stream| stream.state().len);
    Ok(Reply::Int(len.cast_signed()))
}

/// Executes `XRANGE key start end [COUNT n]`.
pub fn xrange(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    range(kv, args, cx, false)
}

/// Executes `XREVRANGE key end start [COUNT n]`.
pub fn xrevrange(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    range(kv, args, cx, true)
}

fn range(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx, back: bool) -> Outcome {
    let (start, end) = if back { (args.at(2)?, args.at(1)?) } else { (args.at(1)?, args.at(2)?) };
    let start = parse_start(start)?;
    let end = parse_end(end)?;
    let count = parse_count(args.from(3))?;
    let Some(stream) = open(kv, args.at(0)?, cx)? else { return Ok(Reply::Array(Vec::new())) };
    let max_count = match count {
        None => usize::MAX,
        Some(count) if count <= 0 => return Ok(Reply::NullArray),
        Some(count) => unlimited(count),
    };
    let windows = Windows { stream: &stream, ids: Some((start, end)), count: max_count, is_backward: back };
    Ok(windows.show(kv, cx)?.into_reply(Aggregate::Array))
}

/// Parses the COUNT option of XRANGE; if it is repeated, the last one wins.
fn parse_count(words: &[&[u8]]) -> Result<Option<i64>, CommandError> {
    let mut count = None;
    let (pairs, rest) = words.as_chunks();
    for [word, number] in pairs {
        if !is(word, "COUNT") {
            return Err(CommandError::Syntax);
        }
        count = Some(int(number)?);
    }
    if rest.is_empty() { Ok(count) } else { Err(CommandError::Syntax) }
}
