//! The handlers of LPOP, RPOP and LMPOP.

use datatypes::list::End;
use datatypes::number::parse_i64;
use datatypes::{Keyspace, WriteView};
use resp::Reply;

use super::super::{Outcome, bulk_or_null, keyspace};
use super::{edit, end, popped};
use crate::args::is;
use crate::error::ListError;
use crate::{Args, CommandError, Cx};

pub fn lpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    pop(kv, args, cx, End::Front, "lpop")
}

pub fn rpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    pop(kv, args, cx, End::Back, "rpop")
}

/// Executes LPOP or RPOP (`key [count]`); with a count, the reply is an array.
fn pop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, end: End, name: &'static str) -> Outcome {
    let count = match args.from(1) {
        [] => None,
        [count] => Some(at_least(count, 0, CommandError::NotPositive)?),
        _ => return Err(CommandError::WrongArity(name)),
    };
    let mut keyspace = keyspace(kv, cx);
    let mut list = edit(&mut keyspace, args.at(0)?, cx)?;
    let Some(count) = count else {
        let element = list.pop(end)?;
        list.save()?;
        if element.is_some() {
            keyspace.notify_removed(args.at(0)?, popped(end))?;
        }
        return Ok(bulk_or_null(element));
    };
    if list.is_empty() {
        return Ok(Reply::NullArray);
    }
    let elements = list.pop_many(end, count)?;
    list.save()?;
    if !elements.is_empty() {
        keyspace.notify_removed(args.at(0)?, popped(end))?;
    }
    Ok(Reply::Array(elements.into_iter().map(Reply::Bulk).collect()))
}

/// Executes `LMPOP numkeys key [key …] LEFT|RIGHT [COUNT count]`.
pub fn lmpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let pop = MultiPop::parse(args.all())?;
    Ok(pop.execute(kv, cx)?.unwrap_or(Reply::NullArray))
}

/// The arguments of LMPOP and BLMPOP, which pop elements from the first non-empty list.
pub(super) struct MultiPop<'a> {
    keys: &'a [&'a [u8]],
    end: End,
    count: u64,
}

impl<'a> MultiPop<'a> {
    /// Parses `numkeys key [key …] LEFT|RIGHT [COUNT count]`.
    pub fn parse(words: &'a [&'a [u8]]) -> Result<Self, CommandError> {
        let (number, rest) = words.split_first().ok_or(CommandError::Syntax)?;
        let number = at_least(number, 1, ListError::NoKeys.into())?;
        let number = usize::try_from(number).map_err(|_| CommandError::Syntax)?;
        let (keys, rest) = rest.split_at_checked(number).ok_or(CommandError::Syntax)?;
        let (word, options) = rest.split_first().ok_or(CommandError::Syntax)?;
        let end = end(word)?;
        let (count, more) = match options {
            [word, count, more @ ..] if is(word, "COUNT") => {
                (at_least(count, 1, ListError::NoCount.into())?, more)
            }
            more => (1, more),
        };
        if more.is_empty() { Ok(Self { keys, end, count }) } else { Err(CommandError::Syntax) }
    }

    /// Pops from the first non-empty list and returns its key with the elements, or `None` if all keys are
    /// missing.
    pub fn execute(&self, kv: &mut dyn WriteView, cx: &Cx) -> Result<Option<Reply>, CommandError> {
        let mut keyspace = keyspace(kv, cx);
        let Some(key) = first_list(&mut keyspace, self.keys, cx)? else { return Ok(None) };
        let mut list = edit(&mut keyspace, key, cx)?;
        let elements = list.pop_many(self.end, self.count)?;
        list.save()?;
        keyspace.notify_removed(key, popped(self.end))?;
        let elements = Reply::Array(elements.into_iter().map(Reply::Bulk).collect());
        Ok(Some(Reply::Array(vec![Reply::bulk(key), elements])))
    }
}

/// Returns the first of `keys` that holds a list; fails with WRONGTYPE if an earlier key holds another type.
pub(super) fn first_list<'a>(
    keyspace: &mut Keyspace<'_>,
    keys: &'a [&'a [u8]],
    cx: &Cx,
) -> Result<Option<&'a [u8]>, CommandError> {
    for &key in keys {
        if !edit(keyspace, key, cx)?.is_empty() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// Parses an integer that is at least `least`; any other argument fails with the error `refused`.
pub(super) fn at_least(word: &[u8], least: i64, refused: CommandError) -> Result<u64, CommandError> {
    parse_i64(word).filter(|&number| number >= least).map(i64::cast_unsigned).ok_or(refused)
}
