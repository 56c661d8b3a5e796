//! The handlers of SET, SETNX, SETEX, PSETEX and GETSET.

use datatypes::event::{self, Event};
use datatypes::{Entry, Keyspace, Type, WriteView};
use resp::Reply;

use super::super::expiry::Unit;
use super::super::{Outcome, bulk_or_null, flag, keyspace, old_string, remove};
use super::options::{NewExpiry, Options, deadline_ms};
use crate::{Args, Cx};

pub(super) const SET: Event = Event::string("set");

/// Executes `SET key value [NX | XX | IFEQ value | …] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`.
pub fn set(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key = args.at(0)?;
    let value = args.at(1)?;
    let options = Options::parse(args.from(2))?;
    let expiry = options.new_expiry("set", cx)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = if options.get {
        keyspace.read_entry(key)?
    } else if options.comparison.is_some() {
        keyspace.entry(key)?
    } else {
        keyspace.blind_entry(key)?
    };
    let old = entry.live();
    let old_reply = match options.get {
        true => Some(bulk_or_null(old_string(&mut keyspace, &entry)?)),
        false => None,
    };
    if options.condition.is_some_and(|condition| !condition.is_met(old)) {
        return Ok(old_reply.unwrap_or(Reply::Null));
    }
    if let Some((comparison, operand)) = options.comparison
        && !comparison.is_met(&mut keyspace, &entry, operand)?
    {
        return Ok(old_reply.unwrap_or(Reply::Null));
    }
    overwrite(&mut keyspace, key, entry, value, expiry, cx);
    Ok(old_reply.unwrap_or(Reply::OK))
}

/// Replaces the value of `key` by a string, and emits the events. An expiry that has passed deletes the key.
#[inline]
fn overwrite(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    entry: Entry,
    value: &[u8],
    expiry: NewExpiry,
    cx: &Cx,
) {
    let expiry_ms = expiry.resolve(entry.live());
    if expiry_ms.is_some_and(|when| when <= cx.now_ms) {
        return remove(keyspace, key, entry);
    }
    keyspace.notify_overwritten(cx.db, key, entry.kind(), Type::String);
    keyspace.put_string(entry, value, expiry_ms);
    keyspace.notify(key, SET);
    if let NewExpiry::At(_) = expiry {
        keyspace.notify(key, event::EXPIRE);
    }
}

pub fn setnx(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.blind_entry(args.at(0)?)?;
    let missing = entry.live().is_none();
    if missing {
        keyspace.put_string(entry, args.at(1)?, None);
        keyspace.notify(args.at(0)?, SET);
    }
    Ok(flag(missing))
}

pub fn setex(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    set_expiring(kv, args, cx, Unit::Seconds, "setex")
}

pub fn psetex(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    set_expiring(kv, args, cx, Unit::Milliseconds, "psetex")
}

fn set_expiring(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, unit: Unit, name: &'static str) -> Outcome {
    let deadline = deadline_ms(unit, args.at(1)?, name, cx)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.blind_entry(args.at(0)?)?;
    overwrite(&mut keyspace, args.at(0)?, entry, args.at(2)?, NewExpiry::At(deadline), cx);
    Ok(Reply::OK)
}

pub fn getset(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.read_entry(args.at(0)?)?;
    let old = old_string(&mut keyspace, &entry)?;
    overwrite(&mut keyspace, args.at(0)?, entry, args.at(1)?, NewExpiry::Never, cx);
    Ok(bulk_or_null(old))
}
