//! Builds the reply of XINFO STREAM … FULL, which lists entries, consumer groups, consumers and pending
//! entries.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::ReadView;
use datatypes::stream::{Consumer, Group, Pending, Stream, StreamId};
use resp::Reply;

use super::info::{Field, field, number, progress};
use super::{show_entry, show_id};
use crate::CommandError;

/// Returns the `entries` and `groups` fields of XINFO STREAM FULL, with at most `max_count` entries in each list
/// of entries.
pub(super) fn fields(
    kv: &mut dyn ReadView,
    stream: &Stream,
    max_count: usize,
) -> Result<[Field; 2], CommandError> {
    let entries = stream.range(kv, StreamId::MIN, StreamId::MAX, max_count)?;
    let mut groups = Vec::new();
    for (name, group) in stream.groups(kv)? {
        groups.push(show_group(kv, stream, name, &group, max_count)?);
    }
    Ok([
        field("entries", Reply::Array(entries.into_iter().map(show_entry).collect())),
        field("groups", Reply::Array(groups)),
    ])
}

fn show_group(
    kv: &mut dyn ReadView,
    stream: &Stream,
    name: Bytes,
    group: &Group,
    max_count: usize,
) -> Result<Reply, CommandError> {
    let mut pending = Vec::new();
    stream.each_pending(kv, group, StreamId::MIN, StreamId::MAX, &mut |id, delivery| {
        let [id, delivered, deliveries] = show_delivery(id, &delivery);
        pending.push(Reply::Array(vec![
            id,
            Reply::Bulk(delivery.consumer.unwrap_or_default()),
            delivered,
            deliveries,
        ]));
        if pending.len() < max_count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let mut consumers = Vec::new();
    for (name, consumer) in stream.consumers(kv, group)? {
        consumers.push(show_consumer(kv, stream, group, name, &consumer, max_count)?);
    }
    let mut fields = vec![field("name", Reply::Bulk(name))];
    fields.extend(progress(stream.state(), group));
    fields.extend([
        field("pel-count", number(group.pending)),
        field("nacked-count", number(group.released)),
        field("pending", Reply::Array(pending)),
        field("consumers", Reply::Array(consumers)),
    ]);
    Ok(Reply::Map(fields))
}

fn show_consumer(
    kv: &mut dyn ReadView,
    stream: &Stream,
    group: &Group,
    name: Bytes,
    consumer: &Consumer,
    max_count: usize,
) -> Result<Reply, CommandError> {
    let mut pending = Vec::new();
    let all = (StreamId::MIN, StreamId::MAX);
    stream.each_pending_of(kv, group, &name, all, &mut |id, delivery| {
        pending.push(Reply::Array(show_delivery(id, &delivery).into()));
        if pending.len() < max_count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(Reply::Map(vec![
        field("name", Reply::Bulk(name)),
        field("seen-time", Reply::Int(consumer.seen_ms)),
        field("active-time", Reply::Int(consumer.active_ms.unwrap_or(-1))),
        field("pel-count", number(consumer.pending)),
        field("pending", Reply::Array(pending)),
    ]))
}

fn show_delivery(id: StreamId, delivery: &Pending) -> [Reply; 3] {
    [show_id(id), Reply::Int(delivery.delivered_ms), number(delivery.deliveries)]
}
