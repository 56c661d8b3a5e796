//! The handlers of the commands that set and delete hash fields, such as HSET and HDEL.

use datatypes::WriteView;
use resp::Reply;

use super::super::{Outcome, count, flag, keyspace};
use super::{SET, edit, notify_deleted};
use crate::{Args, CommandError, Cx};

/// Executes `HSET key field value [field value …]` and returns the number of new fields.
pub fn hset(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(count(set_fields(kv, args, cx, "hset")?))
}

pub fn hmset(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    set_fields(kv, args, cx, "hmset")?;
    Ok(Reply::OK)
}

fn set_fields(
    kv: &mut dyn WriteView,
    args: &Args<'_>,
    cx: &Cx,
    name: &'static str,
) -> Result<usize, CommandError> {
    let (pairs, []) = args.from(1).as_chunks() else { return Err(CommandError::WrongArity(name)) };
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    let created = hash.put_all(pairs.iter().map(|&[field, value]| (field, value)))?;
    hash.save();
    keyspace.notify_fields(args.at(0)?, SET, pairs.iter().map(|[field, _]| *field));
    Ok(created)
}

/// Executes `HSETNX key field value`.
pub fn hsetnx(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let field = args.at(1)?;
    let value = args.at(2)?;
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    if hash.get(field)?.is_some() {
        return Ok(flag(false));
    }
    hash.put(field, value)?;
    hash.save();
    keyspace.notify_fields(args.at(0)?, SET, [field]);
    Ok(flag(true))
}

/// Executes `HDEL key field [field …]`; deleting the last field deletes the key.
pub fn hdel(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    let mut deleted = Vec::new();
    for &field in args.from(1) {
        deleted.extend(hash.remove(field)?.then_some(field));
    }
    hash.save();
    notify_deleted(&mut keyspace, args.at(0)?, &deleted)?;
    Ok(count(deleted.len()))
}
