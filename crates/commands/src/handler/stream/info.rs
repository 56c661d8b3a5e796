//! The handlers of the XINFO subcommands, whose arguments begin with the subcommand and the key.

use std::collections::BTreeSet;

use datatypes::ReadView;
use datatypes::stream::{Group, State, Stream, StreamId};
use resp::Reply;

use super::super::Outcome;
use super::{StreamError, info_full, open, show_entry, show_id};
use crate::args::is;
use crate::{Args, CommandError, Cx};

const FULL_COUNT_DEFAULT: i64 = 10;

/// Executes `XINFO STREAM key [FULL [COUNT n]]`.
pub fn stream(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let stream = open(kv, args.at(1)?, cx)?.ok_or(CommandError::NoSuchKey)?;
    let count = match args.from(2) {
        [] => return Ok(Reply::Map(summary(kv, &stream, cx)?)),
        [full] if is(full, "FULL") => FULL_COUNT_DEFAULT,
        [full, word, _] if is(full, "FULL") && is(word, "COUNT") => args.int(4)?,
        _ => return Err(invalid_arguments(args)),
    };
    let count = if count < 0 { FULL_COUNT_DEFAULT } else { count };
    let mut fields = state_fields(kv, &stream, cx)?;
    fields.extend(info_full::fields(kv, &stream, super::unlimited(count))?);
    Ok(Reply::Map(fields))
}

fn invalid_arguments(args: &Args<'_>) -> CommandError {
    let name = args.at(0).unwrap_or_default().to_vec();
    CommandError::Stream(StreamError::Subcommand { container: "XINFO", name })
}

pub(super) type Field = (Reply, Reply);

pub(super) fn field(name: &str, value: Reply) -> Field {
    (Reply::bulk(name), value)
}

pub(super) fn number(number: u64) -> Reply {
    Reply::Int(number.cast_signed())
}

fn state_fields(kv: &mut dyn ReadView, stream: &Stream, cx: &Cx) -> Result<Vec<Field>, CommandError> {
    let state = stream.state();
    let messages = stream.messages(kv, cx.now_ms)?;
    let producers: BTreeSet<_> = messages.iter().map(|message| &message.producer).collect();
    Ok(vec![
        field("length", number(state.len)),
        field("radix-tree-keys", number(state.leaves())),
        // Streams are not stored in a radix tree here; report the node count of a tree with one level.
        field("radix-tree-nodes", number(state.leaves() + 1)),
        field("last-generated-id", show_id(state.last)),
        field("max-deleted-entry-id", show_id(state.max_deleted)),
        field("entries-added", number(state.added)),
        field("recorded-first-entry-id", show_id(state.first)),
        field("idmp-duration", number(state.producers.retention.seconds)),
        field("idmp-maxsize", number(state.producers.retention.messages)),
        field("pids-tracked", number(producers.len() as u64)),
        field("iids-tracked", number(messages.len() as u64)),
        field("iids-added", number(state.producers.added)),
        field("iids-duplicates", number(state.producers.duplicates)),
    ])
}

fn summary(kv: &mut dyn ReadView, stream: &Stream, cx: &Cx) -> Result<Vec<Field>, CommandError> {
    let from = StreamId::MIN;
    let to = StreamId::MAX;
    let mut ends = [stream.range(kv, from, to, 1)?, stream.range_back(kv, from, to, 1)?]
        .map(|found| found.into_iter().next().map_or(Reply::Null, show_entry));
    let mut fields = state_fields(kv, stream, cx)?;
    fields.push(field("groups", number(stream.state().groups)));
    for (name, entry) in ["first-entry", "last-entry"].into_iter().zip(&mut ends) {
        fields.push(field(name, std::mem::replace(entry, Reply::Null)));
    }
    Ok(fields)
}

/// Executes `XINFO GROUPS key`.
pub fn groups(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let stream = open(kv, args.at(1)?, cx)?.ok_or(CommandError::NoSuchKey)?;
    let groups = stream.groups(kv)?.into_iter().map(|(name, group)| {
        let mut fields = vec![
            field("name", Reply::Bulk(name)),
            field("consumers", number(group.consumers)),
            field("pending", number(group.pending)),
        ];
        fields.extend(progress(stream.state(), &group));
        Reply::Map(fields)
    });
    Ok(Reply::Array(groups.collect()))
}

/// Returns the XINFO fields that show how far a consumer group has read the stream.
pub(super) fn progress(state: &State, group: &Group) -> [Field; 3] {
    [
        field("last-delivered-id", show_id(group.last)),
        field("entries-read", group.entries_read.map_or(Reply::Null, number)),
        field("lag", group.lag(state).map_or(Reply::Null, Reply::Int)),
    ]
}

/// Executes `XINFO CONSUMERS key group`.
pub fn consumers(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key = args.at(1)?;
    let name = args.at(2)?;
    let stream = open(kv, key, cx)?.ok_or(CommandError::NoSuchKey)?;
    let Some(group) = stream.group(kv, name)? else {
        return Err(CommandError::Stream(StreamError::no_group(key, name)));
    };
    let since = |ms: i64| cx.now_ms.cast_signed().saturating_sub(ms);
    let consumers = stream.consumers(kv, &group)?.into_iter().map(|(name, consumer)| {
        Reply::Map(vec![
            field("name", Reply::Bulk(name)),
            field("pending", number(consumer.pending)),
            field("idle", Reply::Int(since(consumer.seen_ms).max(0))),
            field("inactive", Reply::Int(consumer.active_ms.map_or(-1, since))),
        ])
    });
    Ok(Reply::Array(consumers.collect()))
}
