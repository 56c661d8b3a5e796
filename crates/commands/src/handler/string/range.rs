//! The handlers of APPEND and SETRANGE, which change part of a string.

use datatypes::{Event, WriteView};

use super::super::{Outcome, STRING_BYTES_MAX, count, expect_string, keyspace};
use crate::{Args, CommandError, Cx};

const APPEND: Event = Event::string("append");

pub fn append(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let tail = args.at(1)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    let Some(old) = expect_string(entry.live())? else {
        keyspace.put_string(entry, tail, None);
        keyspace.notify(args.at(0)?, APPEND);
        return Ok(count(tail.len()));
    };
    let (expiry_ms, old) = (old.expiry_ms, old.payload.clone());
    let len = checked_len(old.len(), tail.len())?;
    keyspace.put_edited(entry, expiry_ms, len, |bytes| {
        bytes[..old.len()].copy_from_slice(&old);
        bytes[old.len()..].copy_from_slice(tail);
    });
    keyspace.notify(args.at(0)?, APPEND);
    Ok(count(len))
}

/// Executes `SETRANGE key offset value`. A string shorter than the offset is padded with zero bytes.
pub fn setrange(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let offset = usize::try_from(args.int(1)?).map_err(|_| CommandError::OffsetOutOfRange)?;
    let patch = args.at(2)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    let old = expect_string(entry.live())?;
    let expiry_ms = old.and_then(|record| record.expiry_ms);
    let old = old.map(|record| record.payload.clone()).unwrap_or_default();
    if patch.is_empty() {
        return Ok(count(old.len()));
    }
    let end = checked_len(offset, patch.len())?;
    let len = end.max(old.len());
    keyspace.put_edited(entry, expiry_ms, len, |bytes| {
        bytes[..old.len()].copy_from_slice(&old);
        bytes[offset..end].copy_from_slice(patch);
    });
    keyspace.notify(args.at(0)?, Event::string("setrange"));
    Ok(count(len))
}

fn checked_len(a: usize, b: usize) -> Result<usize, CommandError> {
    a.checked_add(b).filter(|&len| len <= STRING_BYTES_MAX).ok_or(CommandError::StringTooLong)
}
