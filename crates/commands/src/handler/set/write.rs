//! The handlers of SADD, SREM and SMOVE.

use datatypes::{Event, WriteView};

use super::super::{Outcome, count, elements, flag, keyspace};
use super::edit;
use crate::{Args, Cx};

const ADDED: Event = Event::set("sadd");
const REMOVED: Event = Event::set("srem");

/// Executes `SADD key member [member …]` and returns the number of new members.
pub fn sadd(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut set = edit(&mut keyspace, args.at(0)?, cx)?;
    let added = set.add_all(args.from(1), cx.limits.intset_entries)?;
    set.save();
    if added > 0 {
        keyspace.notify(args.at(0)?, ADDED);
    }
    Ok(count(added))
}

/// Executes `SREM key member [member …]`; removing the last member deletes the key.
pub fn srem(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let removed = elements::remove_all(edit(&mut keyspace, args.at(0)?, cx)?, args.from(1))?;
    elements::removal_reply(&mut keyspace, args.at(0)?, removed, REMOVED)
}

/// Executes `SMOVE source destination member`.
pub fn smove(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let from = args.at(0)?;
    let to = args.at(1)?;
    let member = args.at(2)?;
    let mut keyspace = keyspace(kv, cx);
    if keyspace.entry(from)?.live().is_none() {
        return Ok(flag(false));
    }
    // Check that both keys are sets even if no member is moved.
    let is_there = edit(&mut keyspace, from, cx)?.get(member)?.is_some();
    let _ = edit(&mut keyspace, to, cx)?.len();
    if !is_there || from == to {
        return Ok(flag(is_there));
    }
    let mut source = edit(&mut keyspace, from, cx)?;
    source.remove(member)?;
    source.save();
    keyspace.notify_removed(from, REMOVED)?;
    let mut target = edit(&mut keyspace, to, cx)?;
    let added = target.add(member, cx.limits.intset_entries)?;
    target.save();
    if added {
        keyspace.notify(to, ADDED);
    }
    Ok(flag(true))
}
