//! The handlers of the commands that read a string, including GETDEL and GETEX, which also change the key.

use datatypes::{ReadView, WriteView, event};
use resp::Reply;

use super::super::expiry::ExpiryOption;
use super::super::items::string_reply;
use super::super::{Outcome, count, keyspace, old_string, string_at};
use super::options::{Options, deadline_ms};
use crate::{Args, CommandError, Cx};

pub fn get(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(match string_at(kv, args.at(0)?, cx)? {
        None => Reply::Null,
        Some(text) => string_reply(kv, text, cx)?,
    })
}

pub fn strlen(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(count(string_at(kv, args.at(0)?, cx)?.map_or(0, |text| text.len())))
}

pub fn getdel(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.read_entry(args.at(0)?)?;
    let Some(value) = old_string(&mut keyspace, &entry)? else { return Ok(Reply::Null) };
    keyspace.remove(entry);
    keyspace.notify(args.at(0)?, event::DEL);
    Ok(Reply::Bulk(value))
}

/// Executes `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`.
pub fn getex(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let Options { condition, comparison, get, expiry } = Options::parse(args.from(1))?;
    if condition.is_some() || comparison.is_some() || get || expiry == Some(ExpiryOption::KeepTtl) {
        return Err(CommandError::Syntax);
    }
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.read_entry(args.at(0)?)?;
    let Some(value) = old_string(&mut keyspace, &entry)? else { return Ok(Reply::Null) };
    let old = entry.live().and_then(|record| record.expiry_ms);
    match expiry {
        None | Some(ExpiryOption::KeepTtl) => {}
        Some(ExpiryOption::Persist) if old.is_none() => {}
        Some(ExpiryOption::Persist) => {
            keyspace.set_expiry(entry, None);
            keyspace.notify(args.at(0)?, event::PERSIST);
        }
        Some(ExpiryOption::Time(unit, amount)) => {
            let when = deadline_ms(unit, amount, "getex", cx)?;
            keyspace.set_expiry(entry, Some(when));
            let event = if when <= cx.now_ms { event::DEL } else { event::EXPIRE };
            keyspace.notify(args.at(0)?, event);
        }
    }
    Ok(Reply::Bulk(value))
}

/// Executes `GETRANGE key start end`. Both ends are inclusive, and negative indices count from the end of the
/// string.
pub fn getrange(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let start = args.int(1)?;
    let end = args.int(2)?;
    let value = string_at(kv, args.at(0)?, cx)?.unwrap_or_default();
    let len = value.len() as i64;
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::Bulk(bytes::Bytes::new()));
    }
    let absolute = |index: i64| if index < 0 { (len + index).max(0) } else { index };
    let start = absolute(start);
    let end = absolute(end).min(len - 1);
    if start > end {
        return Ok(Reply::Bulk(bytes::Bytes::new()));
    }
    Ok(Reply::Bulk(value.read(kv, start as usize..end as usize + 1)?))
}
