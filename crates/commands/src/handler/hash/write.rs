//! The handlers of the commands that set and delete hash fields, such as HSET and HDEL.

use datatypes::WriteView;
use resp::Reply;

use super::super::{Outcome, count, elements, flag, keyspace};
use super::{DELETED, SET, edit};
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
    // Like Redis, switch to the large encoding up front, assuming that all given fields are distinct.
    if pairs.len() as u64 > cx.limits.hash.entries {
        hash.convert_to_large()?;
    }
    let mut created = 0;
    for [field, value] in pairs {
        created += usize::from(hash.put(field, value)?);
    }
    hash.save();
    keyspace.notify(args.at(0)?, SET);
    Ok(created)
}

/// Executes `HSETNX key field value`.
pub fn hsetnx(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let (field, value) = (args.at(1)?, args.at(2)?);
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    if hash.get(field)?.is_some() {
        return Ok(flag(false));
    }
    hash.put(field, value)?;
    hash.save();
    keyspace.notify(args.at(0)?, SET);
    Ok(flag(true))
}

/// Executes `HDEL key field [field …]`; deleting the last field deletes the key.
pub fn hdel(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let removed = elements::remove_all(edit(&mut keyspace, args, cx)?, args.from(1))?;
    elements::removal_reply(&mut keyspace, args.at(0)?, removed, DELETED)
}
