//! The handlers of APPEND and SETRANGE, which change part of a string.

use datatypes::{Event, WriteView};

use super::super::{Outcome, STRING_BYTES_MAX, count, edit_string, expect_string, keyspace};
use crate::{Args, CommandError, Cx};

const APPEND: Event = Event::string("append");

pub fn append(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let tail = args.at(1)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    if expect_string(entry.live())?.is_none() {
        keyspace.put_string(entry, tail, None);
        keyspace.notify(args.at(0)?, APPEND);
        return Ok(count(tail.len()));
    }
    let mut text = keyspace.edit_string(entry)?;
    let len = checked_len(text.len(), tail.len())?;
    text.write(text.len(), tail)?;
    text.save();
    keyspace.notify(args.at(0)?, APPEND);
    Ok(count(len))
}

/// Executes `SETRANGE key offset value`. A string shorter than the offset is padded with zero bytes.
pub fn setrange(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let offset = usize::try_from(args.int(1)?).map_err(|_| CommandError::OffsetOutOfRange)?;
    let patch = args.at(2)?;
    let mut keyspace = keyspace(kv, cx);
    let mut text = edit_string(&mut keyspace, args.at(0)?)?;
    if patch.is_empty() {
        return Ok(count(text.len()));
    }
    let len = checked_len(offset, patch.len())?.max(text.len());
    text.write(offset, patch)?;
    text.save();
    keyspace.notify(args.at(0)?, Event::string("setrange"));
    Ok(count(len))
}

fn checked_len(a: usize, b: usize) -> Result<usize, CommandError> {
    a.checked_add(b).filter(|&len| len <= STRING_BYTES_MAX).ok_or(CommandError::StringTooLong)
}
