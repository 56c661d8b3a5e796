//! The handlers of the OBJECT subcommands, which report how Redis would store a value.

use datatypes::{ReadView, Record, key};
use resp::Reply;

use super::super::{Outcome, reader};
use crate::{Args, CommandError, Cx};

/// The bytes of a key and a string together up to which Redis embeds the string.
const EMBEDDED_BYTES_MAX: usize = 41;

pub fn encoding(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key_bytes = args.at(1)?.len();
    with_record(kv, args, cx, |record| {
        Ok(Reply::bulk(match record.encoding() {
            "embstr" if key_bytes + record.payload.len() > EMBEDDED_BYTES_MAX => "raw",
            encoding => encoding,
        }))
    })
}

pub fn refcount(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    with_record(kv, args, cx, |_| Ok(Reply::Int(1)))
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
