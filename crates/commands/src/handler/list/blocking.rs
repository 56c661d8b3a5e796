//! The handlers of the blocking list commands, such as BLPOP. Each tries once and returns `WouldBlock` if
//! there is no element.

use datatypes::WriteView;
use datatypes::list::End;
use resp::Reply;

use super::super::{Outcome, keyspace};
use super::pop::{MultiPop, first_list};
use super::transfer::Transfer;
use super::{edit, popped};
use crate::blocking::timeout_ms;
use crate::{Args, CommandError, Cx, Null};

pub fn blpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    pop(kv, args, cx, End::Front)
}

pub fn brpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    pop(kv, args, cx, End::Back)
}

/// Executes BLPOP or BRPOP (`key [key …] timeout`) and returns the key with the popped element.
fn pop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, end: End) -> Outcome {
    let (timeout, keys) = args.all().split_last().ok_or(CommandError::Syntax)?;
    timeout_ms(timeout, cx.now_ms)?;
    let mut keyspace = keyspace(kv, cx);
    let nothing = CommandError::WouldBlock(Null::Array);
    let Some(key) = first_list(&mut keyspace, keys, cx)? else { return Err(nothing) };
    let mut list = edit(&mut keyspace, key, cx)?;
    let element = list.pop(end)?.ok_or(nothing)?;
    list.save()?;
    keyspace.notify_removed(key, popped(end))?;
    Ok(Reply::Array(vec![Reply::bulk(key), Reply::Bulk(element)]))
}

/// Executes `BLMPOP timeout numkeys key [key …] LEFT|RIGHT [COUNT count]`.
pub fn blmpop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let pop = MultiPop::parse(args.from(1))?;
    timeout_ms(args.at(0)?, cx.now_ms)?;
    pop.execute(kv, cx)?.ok_or(CommandError::WouldBlock(Null::Array))
}

/// Executes `BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout`.
pub fn blmove(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let transfer = Transfer::parse(args)?;
    timeout_ms(args.at(4)?, cx.now_ms)?;
    wait_for(transfer, kv, cx)
}

/// Executes `BRPOPLPUSH source destination timeout`.
pub fn brpoplpush(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    timeout_ms(args.at(2)?, cx.now_ms)?;
    wait_for(Transfer::right_to_left(args)?, kv, cx)
}

fn wait_for(transfer: Transfer<'_>, kv: &mut dyn WriteView, cx: &Cx) -> Outcome {
    let moved = transfer.execute(kv, cx)?;
    moved.map(Reply::Bulk).ok_or(CommandError::WouldBlock(Null::Bulk))
}
