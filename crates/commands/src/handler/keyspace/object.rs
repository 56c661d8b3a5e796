//! The handlers of the OBJECT subcommands, which report how Redis would store a value.

use datatypes::number::parse_i64;
use datatypes::{ReadView, Record, StringForm, Type, key};
use resp::Reply;

use super::super::{Outcome, reader};
use crate::{Args, CommandError, Cx};

const SHARED_INTEGERS: std::ops::Range<i64> = 0..10_000;
const SHARED_COUNT: i64 = i32::MAX as i64;

pub fn encoding(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    with_record(kv, args, cx, |record| Ok(Reply::bulk(record.encoding())))
}

/// Executes OBJECT REFCOUNT. It returns `i32::MAX` for small integers, which Redis shares between keys, and 1
/// otherwise.
pub fn refcount(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    with_record(kv, args, cx, |record| {
        let shared = record.kind == Type::String && record.form == StringForm::Natural;
        let small = parse_i64(record.digits()).is_some_and(|number| SHARED_INTEGERS.contains(&number));
        Ok(Reply::Int(if shared && small { SHARED_COUNT } else { 1 }))
    })
}

pub fn idletime(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let head = key::head(cx.db, args.at(1)?);
    let idle = match kv.frequency(&head, cx.now_ms) {
        Some(_) => Err(CommandError::IdleTimeNotTracked),
        None => Ok(Reply::Int((kv.idle_ms(&head, cx.now_ms) / 1000).cast_signed())),
    };
    with_record(kv, args, cx, |_| idle)
}

pub fn freq(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let frequency = kv.frequency(&key::head(cx.db, args.at(1)?), cx.now_ms);
    with_record(kv, args, cx, |_| Ok(Reply::Int(frequency.ok_or(CommandError::FrequencyNotTracked)?.into())))
}

/// Looks up the key of an OBJECT subcommand (the second argument) and returns `reply` for its record, or
/// null if the key is missing.
fn with_record(
    kv: &mut dyn ReadView,
    args: &Args<'_>,
    cx: &Cx,
    reply: impl FnOnce(&Record) -> Outcome,
) -> Outcome {
    match reader(kv, cx).peek(args.at(1)?)? {
        Some(record) => reply(&record),
        None => Ok(Reply::Null),
    }
}
