//! The handlers of ZPOPMIN, ZPOPMAX, ZMPOP and their blocking variants.

use datatypes::number::parse_i64;
use datatypes::{Event, Run, Scored, WriteView};
use resp::{Protocol, Reply};

use super::super::Outcome;
use super::remove::remove_run;
use super::{SortedSetError, pair, pairs, sorted_set_to_change};
use crate::args::is;
use crate::blocking::timeout_ms;
use crate::error::Null;
use crate::{Args, CommandError, Cx};

/// The end of a sorted set to pop from: the lowest or the highest scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

/// Executes `ZPOPMIN key [count]`.
pub fn zpopmin(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    zpop(kv, args, cx, End::Min)
}

/// Executes `ZPOPMAX key [count]`.
pub fn zpopmax(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    zpop(kv, args, cx, End::Max)
}

/// Executes `BZPOPMIN key [key …] timeout`.
pub fn bzpopmin(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    bzpop(kv, args, cx, End::Min)
}

/// Executes `BZPOPMAX key [key …] timeout`.
pub fn bzpopmax(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    bzpop(kv, args, cx, End::Max)
}

/// Executes `ZMPOP numkeys key [key …] <MIN | MAX> [COUNT count]`.
pub fn zmpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let request = MultiPop::parse(args.all())?;
    Ok(request.pop(kv, cx)?.unwrap_or(Reply::NullArray))
}

/// Executes `BZMPOP timeout numkeys key [key …] <MIN | MAX> [COUNT count]`.
pub fn bzmpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let request = MultiPop::parse(args.from(1))?;
    timeout_ms(args.at(0)?, cx.now_ms)?;
    request.pop(kv, cx)?.ok_or(CommandError::WouldBlock(Null::Array))
}

fn zpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, end: End) -> Outcome {
    let count = match args.from(1) {
        [] => None,
        [count] => Some(parse_i64(count).and_then(|count| u64::try_from(count).ok())),
        _ => return Err(CommandError::Syntax),
    };
    let limit = count.unwrap_or(Some(1)).ok_or(CommandError::NotPositive)?;
    let popped = pop(kv, args.at(0)?, limit, end, cx)?;
    Ok(Reply::Array(match (count, cx.protocol) {
        (Some(_), Protocol::Resp3) => pairs(popped),
        _ => popped.into_iter().flat_map(pair).collect(),
    }))
}

fn bzpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, end: End) -> Outcome {
    let Some((timeout, keys)) = args.all().split_last() else { return Err(CommandError::Syntax) };
    timeout_ms(timeout, cx.now_ms)?;
    for key in keys {
        if let Some(element) = pop(kv, key, 1, end, cx)?.pop() {
            let [member, score] = pair(element);
            return Ok(Reply::Array(vec![Reply::bulk(key), member, score]));
        }
    }
    Err(CommandError::WouldBlock(Null::Array))
}

/// The arguments of ZMPOP and BZMPOP.
struct MultiPop<'a> {
    keys: &'a [&'a [u8]],
    end: End,
    count: u64,
}

impl<'a> MultiPop<'a> {
    /// Parses `numkeys key [key …] <MIN | MAX> [COUNT count]`.
    fn parse(words: &'a [&'a [u8]]) -> Result<Self, CommandError> {
        let (numkeys, rest) = words.split_first().ok_or(CommandError::Syntax)?;
        let numkeys = positive(numkeys).ok_or(SortedSetError::KeyCount)?;
        let numkeys = usize::try_from(numkeys).map_err(|_| CommandError::Syntax)?;
        let (keys, rest) = rest.split_at_checked(numkeys).ok_or(CommandError::Syntax)?;
        let (end, options) = match rest {
            [word, options @ ..] if is(word, "MIN") => (End::Min, options),
            [word, options @ ..] if is(word, "MAX") => (End::Max, options),
            _ => return Err(CommandError::Syntax),
        };
        let count = match options {
            [] => 1,
            [word, count, others @ ..] if is(word, "COUNT") => {
                let count = positive(count).ok_or(SortedSetError::PopCount)?;
                if others.is_empty() { count } else { return Err(CommandError::Syntax) }
            }
            _ => return Err(CommandError::Syntax),
        };
        Ok(Self { keys, end, count })
    }

    /// Pops from the first non-empty sorted set and returns its key with the elements, or `None` if all keys
    /// are missing.
    fn pop(&self, kv: &mut dyn WriteView, cx: &Cx) -> Result<Option<Reply>, CommandError> {
        for key in self.keys {
            let popped = pop(kv, key, self.count, self.end, cx)?;
            if !popped.is_empty() {
                return Ok(Some(Reply::Array(vec![Reply::bulk(key), Reply::Array(pairs(popped))])));
            }
        }
        Ok(None)
    }
}

fn positive(text: &[u8]) -> Option<u64> {
    parse_i64(text).and_then(|number| u64::try_from(number).ok()).filter(|&number| number > 0)
}

/// Pops up to `limit` elements from one end of the sorted set and returns them in the order in which they
/// were popped.
fn pop(
    kv: &mut dyn WriteView,
    key: &[u8],
    limit: u64,
    end: End,
    cx: &Cx,
) -> Result<Vec<Scored>, CommandError> {
    let set = sorted_set_to_change(kv, key, cx)?;
    let len = set.len()?;
    let ranks = match end {
        End::Min => 0..limit.min(len),
        End::Max => len.saturating_sub(limit)..len,
    };
    let mut popped = set.slice(kv, ranks)?;
    let event = Event::sorted_set(if end == End::Min { "zpopmin" } else { "zpopmax" });
    remove_run(kv, key, &Run::Listed(popped[..].into()), event, cx)?;
    if end == End::Max {
        popped.reverse();
    }
    Ok(popped)
}
