//! The handlers of the HTTL family and HPERSIST, which read and remove the expiry of hash fields.

use datatypes::{ReadView, WriteView};
use resp::Reply;

use super::super::expiry::Unit;
use super::super::{Outcome, keyspace};
use super::field_args;
use super::{PERSIST, edit, fields};
use crate::{Args, Cx};

const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const REMOVED: i64 = 1;

pub fn httl(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    read_expiry(kv, args, cx, Unit::Seconds)
}

pub fn hpttl(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    read_expiry(kv, args, cx, Unit::Milliseconds)
}

pub fn hexpiretime(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    read_expiry(kv, args, cx, Unit::UnixSeconds)
}

pub fn hpexpiretime(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    read_expiry(kv, args, cx, Unit::UnixMilliseconds)
}

/// Executes a command of the HTTL family (`key FIELDS numfields field [field …]`), reporting each expiry in
/// `unit`.
fn read_expiry(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx, unit: Unit) -> Outcome {
    let hash = fields(kv, args, cx)?;
    let mut results = Vec::new();
    for field in field_args::fields(args, 1)? {
        results.push(Reply::Int(match hash.field(kv, field)? {
            None => NO_FIELD,
            Some((_, None)) => NO_EXPIRY,
            Some((_, Some(when))) => unit.amount_until(when, cx.now_ms),
        }));
    }
    Ok(Reply::Array(results))
}

/// Executes `HPERSIST key FIELDS numfields field [field …]`.
pub fn hpersist(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut hash = edit(&mut keyspace, args, cx)?;
    let mut results = Vec::new();
    let mut persisted = Vec::new();
    for &field in field_args::fields(args, 1)? {
        results.push(match hash.field(field)? {
            None => NO_FIELD,
            Some((_, None)) => NO_EXPIRY,
            Some((value, Some(_))) => {
                hash.put(field, &value)?;
                persisted.push(field);
                REMOVED
            }
        });
    }
    hash.save();
    keyspace.notify_fields(args.at(0)?, PERSIST, persisted);
    Ok(Reply::Array(results.into_iter().map(Reply::Int).collect()))
}
