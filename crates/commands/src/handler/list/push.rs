//! The handlers of LPUSH, RPUSH, LPUSHX and RPUSHX.

use datatypes::WriteView;
use datatypes::list::End;
use resp::Reply;

use super::super::{Outcome, keyspace};
use super::{edit, pushed};
use crate::{Args, Cx};

pub fn lpush(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    push(kv, args, cx, End::Front, true)
}

pub fn rpush(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    push(kv, args, cx, End::Back, true)
}

pub fn lpushx(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    push(kv, args, cx, End::Front, false)
}

pub fn rpushx(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    push(kv, args, cx, End::Back, false)
}

/// Pushes the elements one by one and returns the new length. A missing list is created only if `create` is
/// true.
fn push(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, end: End, create: bool) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let mut list = edit(&mut keyspace, args.at(0)?, cx)?;
    if list.is_empty() && !create {
        return Ok(Reply::Int(0));
    }
    list.push(end, args.from(1))?;
    let len = list.len();
    list.save()?;
    keyspace.notify(args.at(0)?, pushed(end));
    Ok(Reply::Int(len.cast_signed()))
}
