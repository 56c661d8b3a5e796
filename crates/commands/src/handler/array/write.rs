//! The handlers of the commands that set and delete the elements at given indices of an array.

use bytes::Bytes;
use datatypes::array::INDEX_MAX;
use datatypes::{Event, WriteView};

use super::super::{Outcome, count, keyspace};
use super::{edit, edit_or_create, index, indices, unsigned};
use crate::{Args, CommandError, Cx};

/// Executes `ARSET key index value [value …]`, and returns the number of indices that were not in use.
pub fn arset(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let first = index(args.at(1)?)?;
    let values = args.one_or_more(2)?;
    if values.len() as u64 - 1 > INDEX_MAX - first {
        return Err(CommandError::Specific("ERR array index overflow"));
    }
    set(kv, args.at(0)?, (first..=INDEX_MAX).zip(values.iter().copied()), "arset", cx)
}

/// Executes `ARMSET key index value [index value …]`, and returns the number of indices that were not in use.
pub fn armset(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let (pairs, []) = args.from(1).as_chunks() else { return Err(CommandError::WrongArity("armset")) };
    let elements = pairs.iter().map(|[at, value]| Ok((index(at)?, *value)));
    set(kv, args.at(0)?, elements.collect::<Result<Vec<_>, CommandError>>()?, "armset", cx)
}

fn set<'a>(
    kv: &mut dyn WriteView,
    key: &[u8],
    elements: impl IntoIterator<Item = (u64, &'a [u8])>,
    event: &'static str,
    cx: &Cx,
) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut array = edit_or_create(&mut keyspace, key)?;
    let mut created = 0;
    for (index, value) in elements {
        created += usize::from(array.set(index, Bytes::copy_from_slice(value))?);
    }
    array.save();
    keyspace.notify(key, Event::array(event));
    Ok(count(created))
}

/// Executes `ARDEL key index [index …]`; deleting the last element deletes the key.
pub fn ardel(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    remove(kv, args.at(0)?, indices(args.from(1))?.into_iter().map(|index| [index, index]), "ardel", cx)
}

/// Executes `ARDELRANGE key start end [start end …]`.
pub fn ardelrange(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity("ardelrange"));
    }
    remove(kv, args.at(0)?, indices(args.from(1))?.as_chunks().0.iter().copied(), "ardelrange", cx)
}

fn remove(
    kv: &mut dyn WriteView,
    key: &[u8],
    ranges: impl Iterator<Item = [u64; 2]>,
    event: &'static str,
    cx: &Cx,
) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let Some(mut array) = edit(&mut keyspace, key)? else { return Ok(count(0)) };
    let mut removed = 0;
    for [start, end] in ranges {
        removed += array.remove(start.min(end)..=start.max(end))?;
    }
    if removed > 0 {
        array.save();
        keyspace.notify_removed(key, Event::array(event))?;
    }
    Ok(unsigned(removed))
}
