//! The handlers of ARINSERT, ARRING and ARSEEK, which use the insert position of an array.

use bytes::Bytes;
use datatypes::array::{Array, ArrayEdit};
use datatypes::number::{parse_i64, parse_u64};
use datatypes::{Event, StoreError, WriteView};

use super::super::{Outcome, flag, keyspace};
use super::{INVALID_INDEX, edit, edit_or_create, unsigned};
use crate::CommandError::Specific;
use crate::{Args, Cx};

/// Executes `ARINSERT key value [value …]`, and returns the index of the last value.
pub fn arinsert(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key = args.at(0)?;
    let values = args.one_or_more(1)?;
    let mut keyspace = keyspace(kv, cx);
    let mut array = edit_or_create(&mut keyspace, key)?;
    let first = array.array().next;
    let end = first.checked_add(values.len() as u64).ok_or(Specific("ERR insert index overflow"))?;
    for (index, value) in (first..end).zip(values) {
        array.set(index, Bytes::copy_from_slice(value))?;
    }
    array.set_next(end);
    array.save();
    keyspace.notify(key, Event::array("arinsert"));
    Ok(unsigned(end - 1))
}

/// Executes `ARRING key size value [value …]`, which inserts into a ring of `size` elements, and returns the index of
/// the last value.
pub fn arring(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let size = parse_i64(args.at(1)?).ok_or(Specific("ERR invalid size"))?;
    let size =
        u64::try_from(size).ok().filter(|&size| size > 0).ok_or(Specific("ERR size must be positive"))?;
    let values = args.one_or_more(2)?;
    let mut keyspace = keyspace(kv, cx);
    let mut array = edit_or_create(&mut keyspace, args.at(0)?)?;
    resize(&mut array, size)?;
    let mut next = array.array().next;
    for value in values {
        array.set(next % size, Bytes::copy_from_slice(value))?;
        next = next % size + 1;
    }
    array.set_next(next);
    array.save();
    keyspace.notify(args.at(0)?, Event::array("arring"));
    Ok(unsigned(next - 1))
}

/// Moves the latest run of elements to the front and drops the rest, if the ring shrinks, or grows after it has
/// wrapped around.
fn resize(array: &mut ArrayEdit<'_, '_>, size: u64) -> Result<(), StoreError> {
    let Array { len, next, .. } = *array.array();
    let has_wrapped = (1..len).contains(&next);
    let fits = if has_wrapped { size == len } else { size >= len };
    if fits {
        return Ok(());
    }
    let oldest = next % len;
    let newest_first = (oldest..len).chain(0..oldest).rev().take(usize::try_from(size).unwrap_or(usize::MAX));
    let latest =
        newest_first.map_while(|index| array.get(index).transpose()).collect::<Result<Vec<_>, _>>()?;
    array.clear()?;
    array.set_next(latest.len() as u64);
    (0..).zip(latest.into_iter().rev()).try_for_each(|(index, value)| array.set(index, value).map(drop))
}

/// Executes `ARSEEK key index`, and returns 1 if the key exists.
pub fn arseek(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let next = parse_u64(args.at(1)?).ok_or(INVALID_INDEX)?;
    let mut keyspace = keyspace(kv, cx);
    let Some(mut array) = edit(&mut keyspace, args.at(0)?)? else { return Ok(flag(false)) };
    array.set_next(next);
    array.save();
    keyspace.notify(args.at(0)?, Event::array("arseek"));
    Ok(flag(true))
}
