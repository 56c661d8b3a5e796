//! The handlers of LLEN, LINDEX, LRANGE and LTRIM.

use std::ops::{ControlFlow, Range};

use datatypes::list::End;
use datatypes::{Event, ReadView, WriteView};
use resp::{Aggregate, Reply};

use super::super::{Outcome, bulk_or_null, keyspace};
use super::{absolute, edit, list, position};
use crate::handler::items::Items;
use crate::{Args, Cx};

pub fn llen(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let len = list(kv, args, cx)?.map_or(0, |list| list.len());
    Ok(Reply::Int(len.cast_signed()))
}

/// Executes `LINDEX key index`. As in Redis, a missing key returns null even if the index is invalid.
pub fn lindex(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let Some(mut list) = list(kv, args, cx)? else { return Ok(Reply::Null) };
    let Some(index) = position(args.int(1)?, list.len()) else { return Ok(Reply::Null) };
    Ok(bulk_or_null(list.get(kv, index)?))
}

/// Executes `LRANGE key start stop`; both ends are inclusive.
pub fn lrange(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let start = args.int(1)?;
    let stop = args.int(2)?;
    let Some(mut list) = list(kv, args, cx)? else { return Ok(Reply::Array(Vec::new())) };
    let range = range(start, stop, list.len());
    let mut found = Items::new(cx);
    if !range.is_empty() {
        list.each(kv, range.start, End::Front, &mut |index, item| {
            item.with_text(|text| found.push_string(text));
            if index + 1 < range.end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(found.into_reply(Aggregate::Array))
}

/// Executes `LTRIM key start stop`; both ends are inclusive.
pub fn ltrim(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let start = args.int(1)?;
    let stop = args.int(2)?;
    let mut keyspace = keyspace(kv, cx);
    let mut list = edit(&mut keyspace, args.at(0)?, cx)?;
    let len = list.len();
    let kept = range(start, stop, len);
    list.drop(End::Back, len - kept.end)?;
    list.drop(End::Front, kept.start)?;
    list.touch();
    list.save()?;
    if len > 0 {
        keyspace.notify_removed(args.at(0)?, Event::list("ltrim"))?;
    }
    Ok(Reply::OK)
}

/// Converts inclusive `start` and `stop` indices into a range of offsets in a list of `len` elements, which
/// may be empty.
fn range(start: i64, stop: i64, len: u64) -> Range<u64> {
    let start = absolute(start, len).max(0).cast_unsigned();
    let stop = absolute(stop, len).min(len.cast_signed() - 1);
    match u64::try_from(stop) {
        Ok(stop) if start <= stop => start..stop + 1,
        _ => 0..0,
    }
}
