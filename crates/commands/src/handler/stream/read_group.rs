//! The handler of XREADGROUP.

use bytes::Bytes;
use datatypes::WriteView;
use datatypes::stream::{GroupEdit, Pending, Stream, StreamId};
use resp::Reply;

use super::super::Outcome;
use super::read::Options;
use super::{StreamError, open, parse_id, read_in_group, show_entries, show_entry, show_id, touch_consumer};
use crate::{Args, CommandError, Cx};

/// Executes `XREADGROUP GROUP group consumer [COUNT n] [BLOCK ms] [NOACK] STREAMS key … id …`.
///
/// The id `>` delivers new entries; any other id redelivers the consumer's pending entries after that id.
pub fn xreadgroup(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = Options::parse(args, "xreadgroup", cx.now_ms)?;
    let (name, consumer) = options.group.ok_or(CommandError::Stream(StreamError::MissingGroup))?;
    let mut wanted = Vec::new();
    for (key, id) in options.streams() {
        let group = match open(kv, key, cx)? {
            Some(stream) => stream.group(kv, name)?,
            None => None,
        };
        if group.is_none() {
            let (key, group) = (key.to_vec(), name.to_vec());
            return Err(CommandError::Stream(StreamError::NoKeyOrGroupToRead { key, group }));
        }
        wanted.push((key, parse_after(id)?));
    }
    let consumer = Bytes::copy_from_slice(consumer);
    let mut found = Vec::new();
    for (key, after) in wanted {
        let entries = read_in_group(kv, key, name, cx, |stream, group, kv| {
            touch_consumer(kv, key, group, &consumer, cx)?;
            match after {
                Some(id) => deliver_again(stream, group, kv, &consumer, id, &options, cx).map(Some),
                None => deliver_new(stream, group, kv, &consumer, &options, cx),
            }
        })?;
        let entries = entries.and_then(|(entries, _)| entries);
        found.extend(entries.map(|entries| (Reply::bulk(key), entries)));
    }
    options.reply(found, cx)
}

/// Parses the id after which XREADGROUP redelivers pending entries. Returns `None` for `>` and for the
/// greatest id, which both ask for new entries.
fn parse_after(id: &[u8]) -> Result<Option<StreamId>, CommandError> {
    match id {
        b"$" => Err(CommandError::Stream(StreamError::LastOfXreadgroup)),
        b">" => Ok(None),
        id => Ok(Some(parse_id(id)?).filter(|&id| id != StreamId::MAX)),
    }
}

/// Delivers entries that the consumer group has not read yet; returns `None` if there are none.
fn deliver_new(
    stream: &Stream,
    group: &mut GroupEdit,
    kv: &mut dyn WriteView,
    consumer: &Bytes,
    options: &Options<'_>,
    cx: &Cx,
) -> Result<Option<Reply>, CommandError> {
    let Some(start) = group.group().last.next() else { return Ok(None) };
    let entries = stream.range(kv, start, StreamId::MAX, options.max_count)?;
    if entries.is_empty() {
        return Ok(None);
    }
    let delivered_ms = cx.now_ms.cast_signed();
    for entry in &entries {
        group.advance(entry.id);
        if !options.noack {
            let delivery = Pending { delivered_ms, deliveries: 1, consumer: consumer.clone() };
            group.deliver(kv, entry.id, &delivery)?;
        }
    }
    if !options.noack {
        group.mark_active(kv, consumer, cx.now_ms)?;
    }
    Ok(Some(show_entries(entries)))
}

/// Redelivers the consumer's pending entries after the id `after`. An entry that was deleted from the stream
/// is returned without fields.
fn deliver_again(
    stream: &Stream,
    group: &mut GroupEdit,
    kv: &mut dyn WriteView,
    consumer: &Bytes,
    after: StreamId,
    options: &Options<'_>,
    cx: &Cx,
) -> Result<Reply, CommandError> {
    let range = (after.next().unwrap_or(StreamId::MAX), StreamId::MAX);
    let ids = stream.pending_ids_of(kv, group.group(), consumer, range, options.max_count)?;
    let mut shown = Vec::new();
    for id in ids {
        let Some(entry) = stream.get(kv, id)? else {
            shown.push(Reply::Array(vec![show_id(id), Reply::NullArray]));
            continue;
        };
        if let Some(delivery) = stream.pending(kv, group.group(), id)? {
            let deliveries = delivery.deliveries.wrapping_add(1);
            group.update(kv, id, &Pending { delivered_ms: cx.now_ms.cast_signed(), deliveries, ..delivery });
        }
        shown.push(show_entry(entry));
    }
    Ok(Reply::Array(shown))
}
