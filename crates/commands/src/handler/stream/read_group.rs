//! The handler of XREADGROUP.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::stream::{GroupEdit, Pending, Stream, StreamEntry, StreamId};
use datatypes::{ReadView, WriteView};
use resp::{Aggregate, Reply};

use super::super::{Outcome, items::Items};
use super::read::Options;
use super::{StreamError, Windows, open, parse_id, read_in_group, show_entry, show_id, touch_consumer};
use crate::{Args, CommandError, Cx};

/// The number of lookups that cost as much as beginning a scan.
const LOOKUPS_PER_SCAN: usize = 8;

/// Executes `XREADGROUP GROUP group consumer [COUNT n] [BLOCK ms] [CLAIM ms] [NOACK] STREAMS key … id …`.
///
/// The id `>` delivers new entries; any other id redelivers the consumer's pending entries after that id.
pub fn xreadgroup(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut options = Options::parse(args, "xreadgroup", cx.now_ms)?;
    let (name, consumer) = options.group.ok_or(CommandError::Stream(StreamError::MissingGroup))?;
    let mut wanted = Vec::new();
    for (key, id) in options.streams() {
        let group = match open(kv, key, cx)? {
            Some(stream) => stream.group(kv, name)?,
            None => None,
        };
        if group.is_none() {
            let key = key.to_vec();
            let group = name.to_vec();
            return Err(CommandError::Stream(StreamError::NoKeyOrGroupToRead { key, group }));
        }
        wanted.push((key, parse_after(id)?));
    }
    let consumer = Bytes::copy_from_slice(consumer);
    let mut found = Vec::new();
    for (key, after) in wanted {
        // Like Redis, claim nothing after a stream whose history was read.
        options.claim_ms = options.claim_ms.filter(|_| after.is_none());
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
        b"+" => Err(CommandError::Stream(StreamError::LastEntryOfXreadgroup)),
        id => Ok(Some(parse_id(id)?).filter(|&id| id != StreamId::MAX)),
    }
}

/// Delivers the entries that may be claimed, and then those that the consumer group has not read yet. Returns `None`
/// if there are none.
fn deliver_new(
    stream: &Stream,
    group: &mut GroupEdit,
    kv: &mut dyn WriteView,
    consumer: &Bytes,
    options: &Options<'_>,
    cx: &Cx,
) -> Result<Option<Reply>, CommandError> {
    let now = cx.now_ms.cast_signed();
    let mut shown = Items::of_replies(cx);
    if let Some(min_idle_ms) = options.claim_ms {
        group.keep_order(kv)?;
        let mut idle = Vec::new();
        stream.each_delivered(kv, group.group(), &mut |entry, former| {
            if former.idle_ms(cx.now_ms).max(0) < min_idle_ms {
                return ControlFlow::Break(());
            }
            idle.push((entry, former));
            if idle.len() < options.max_count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        for (entry, former) in idle {
            group.deliver(kv, entry.id, Pending::new(consumer, now, former.next_deliveries()))?;
            shown.push(show_claimed(entry, former.idle_ms(cx.now_ms).max(0), former.deliveries));
        }
    }
    let claimed = shown.len();
    let mut windows = Windows::after(stream, group.group().last, options.max_count - claimed);
    while let Some(entries) = windows.next(kv)? {
        // Only an XGROUP SETID or an XCLAIM with FORCE leaves pending entries ahead of the group.
        let are_new = match &entries[..] {
            [first, ..] if entries.len() >= LOOKUPS_PER_SCAN => {
                stream.pending_ids(kv, group.group(), first.id, 1)?.is_empty()
            }
            _ => false,
        };
        let deliver = if are_new { GroupEdit::deliver_first } else { GroupEdit::deliver };
        for entry in entries {
            group.advance(entry.id);
            if !options.noack {
                deliver(group, kv, entry.id, Pending::new(consumer, now, 1))?;
            }
            shown.push(if options.claim_ms.is_some() {
                show_claimed(entry, 0, 0)
            } else {
                show_entry(entry)
            });
        }
    }
    if claimed > 0 || !options.noack && !shown.is_empty() {
        group.mark_active(kv, consumer, cx.now_ms)?;
    }
    Ok((!shown.is_empty()).then(|| shown.into_reply(Aggregate::Array)))
}

/// Returns an entry as CLAIM shows it: with its idle time and the number of its earlier deliveries.
fn show_claimed(entry: StreamEntry, idle_ms: i64, deliveries: u64) -> Reply {
    let fields = Reply::Array(entry.fields.into_iter().map(Reply::Bulk).collect());
    Reply::Array(vec![show_id(entry.id), fields, Reply::Int(idle_ms), Reply::Int(deliveries.cast_signed())])
}

/// Returns the time, in Unix milliseconds, at which an XREADGROUP that has found nothing may be able to claim an
/// entry without another command's help. Returns `None` unless it has the option CLAIM.
pub fn next_claim_ms(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Result<Option<u64>, CommandError> {
    let options = Options::parse(args, "xreadgroup", cx.now_ms)?;
    let (Some(min_idle_ms), Some((name, _))) = (options.claim_ms, options.group) else { return Ok(None) };
    let mut earliest = cx.now_ms.cast_signed();
    for (key, _) in options.streams() {
        let Some(stream) = open(kv, key, cx)? else { continue };
        let Some(group) = stream.group(kv, name)? else { continue };
        earliest = stream.earliest_delivery_ms(kv, &group)?.map_or(earliest, |ms| ms.min(earliest));
    }
    Ok(Some(earliest.saturating_add(min_idle_ms).max(0).cast_unsigned()))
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
    let mut shown = Items::of_replies(cx);
    for id in ids {
        let Some(entry) = stream.get(kv, id)? else {
            shown.push(Reply::Array(vec![show_id(id), Reply::NullArray]));
            continue;
        };
        if let Some(delivery) = stream.pending(kv, group.group(), id)? {
            group.deliver(
                kv,
                id,
                Pending::new(consumer, cx.now_ms.cast_signed(), delivery.next_deliveries()),
            )?;
        }
        shown.push(show_entry(entry));
    }
    Ok(shown.into_reply(Aggregate::Array))
}
