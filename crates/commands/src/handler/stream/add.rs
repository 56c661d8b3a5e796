//! The handler of XADD.

use bytes::Bytes;
use datatypes::stream::{Message, NewId, StreamId};
use datatypes::{Event, WriteView};
use resp::Reply;

use super::super::{Outcome, keyspace};
use super::trim::{Options, TRIMMED};
use super::{StreamError, create_stream, edit, entry, show_id};
use crate::{Args, CommandError, Cx};

/// The maximum total size of a stream entry's fields and values, which is the capacity of a Redis listpack.
const ENTRY_BYTES_MAX: usize = 1 << 30;

/// Executes `XADD key [options] <* | id> field value …`. A repeated message of an idempotent producer adds nothing,
/// and returns the id of its first entry.
pub fn xadd(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let (options, fields_at) = Options::parse(args, true)?;
    if options.producer.is_some() && options.id.is_some_and(|id| id != NewId::Auto) {
        return Err(CommandError::Specific(
            "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
        ));
    }
    add(kv, args, cx, &options, fields_at)
}

/// Executes an XADD that another server has recorded. The message of a producer comes with the id that it got.
pub fn recorded_xadd(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let (options, fields_at) = Options::parse(args, true)?;
    // A repeated message is recorded without an id. It adds nothing, even if its first entry is forgotten by now.
    if options.producer.is_some() && options.id == Some(NewId::Auto) {
        if let Some(mut edit) = edit(&mut keyspace(kv, cx), args.at(0)?)? {
            edit.split().0.count_duplicate();
            edit.save();
        }
        return Ok(Reply::Null);
    }
    add(kv, args, cx, &options.recorded(), fields_at)
}

fn add(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, options: &Options<'_>, fields_at: usize) -> Outcome {
    let refused = |error| Err(CommandError::Stream(error));
    let trim = options.trim(cx.limits.stream)?;
    let fields = args.from(fields_at);
    let Some(id) = options.id.filter(|_| !fields.is_empty() && fields.len().is_multiple_of(2)) else {
        return Err(CommandError::WrongArity("xadd"));
    };
    if id == NewId::Given(StreamId::MIN) {
        return refused(StreamError::ZeroId);
    }
    let mut keyspace = keyspace(kv, cx);
    let entry = entry(&mut keyspace, args.at(0)?)?;
    let mut edit = match entry.live() {
        Some(_) => keyspace.stream(entry)?.ok_or(CommandError::WrongType)?,
        None if options.no_mkstream => return Ok(Reply::Null),
        None => create_stream(&mut keyspace, entry, cx)?,
    };
    let (stream, kv) = edit.split();
    let message = options.producer.map(|producer| (producer.name, producer.message(fields)));
    if let Some((producer, name)) = &message
        && id == NewId::Auto
        && let Some(id) = stream.entry_of(kv, producer, name, cx.now_ms)?
    {
        stream.count_duplicate();
        edit.save();
        return Ok(show_id(id));
    }
    stream.sweep_messages(kv, cx.now_ms)?;
    let last = stream.state().last;
    if last == StreamId::MAX {
        return refused(StreamError::Exhausted);
    }
    let Some(id) = id.after(last, cx.now_ms) else { return refused(StreamError::SmallId) };
    if fields.iter().map(|text| text.len()).sum::<usize>() > ENTRY_BYTES_MAX {
        return refused(StreamError::TooLarge);
    }
    stream.append(kv, id, fields, cx.limits.stream);
    if let Some((producer, name)) = message {
        stream.remember(kv, &Message { producer: Bytes::copy_from_slice(producer), name, id })?;
    }
    let trimmed = match trim {
        Some(trim) => stream.trim_with(kv, trim, options.references.unwrap_or_default())?,
        None => 0,
    };
    edit.save();
    keyspace.notify(args.at(0)?, Event::stream("xadd"));
    if trimmed > 0 {
        keyspace.notify(args.at(0)?, TRIMMED);
    }
    Ok(show_id(id))
}
