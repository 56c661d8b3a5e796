//! PUBLISH and SPUBLISH in a transaction that writes. They go to the transaction's group with the key commands, so
//! that messages keep the order of the commits (ADR 42).

use bytes::Bytes;
use commands::{Id, wire};
use proto::v1::Ordinal;
use resp::{Protocol, Reply};

use crate::{
    connection::{Queued, Transaction},
    pubsub::{Kind, Topic},
    worker::Shared,
};

/// Returns the kind of channel, the channel and the payload of a queued PUBLISH or SPUBLISH.
fn message_of(queued: &Queued) -> Option<(Kind, &Bytes, &Bytes)> {
    let Queued::Async { spec, args, .. } = queued else { return None };
    match (spec.id, &args[..]) {
        (Id::Publish, [channel, payload]) => Some((Kind::Channel, channel, payload)),
        (Id::Spublish, [channel, payload]) => Some((Kind::Shard, channel, payload)),
        _ => None,
    }
}

/// Returns the transaction's key commands with its messages in their places. Returns `None` if it has no
/// messages or no commit, or changes subscriptions, which must keep their order with the messages.
pub(super) fn with_messages(transaction: &Transaction) -> Option<Bytes> {
    use Id::{Psubscribe, Punsubscribe, Ssubscribe, Subscribe, Sunsubscribe, Unsubscribe};
    let subscribes = |queued: &Queued| {
        let ids = [Subscribe, Psubscribe, Ssubscribe, Unsubscribe, Punsubscribe, Sunsubscribe];
        matches!(queued, Queued::Async { spec, .. } if ids.contains(&spec.id))
    };
    let Transaction { queued, commands, writes, .. } = transaction;
    if !writes || !queued.iter().any(|queued| message_of(queued).is_some()) || queued.iter().any(subscribes) {
        return None;
    }
    let mut keyed = wire::commands(commands);
    let mut all = Vec::new();
    for queued in queued {
        if let Some((kind, channel, payload)) = message_of(queued) {
            let args = [&channel[..], &payload[..], wire::SHARD_CHANNEL];
            let args = if kind == Kind::Shard { &args[..] } else { &args[..2] };
            wire::put_command(&mut all, Id::Publish as u16, 0, 0, args);
        } else if let Queued::Keyed(_) = queued {
            let command = keyed.next()?.ok()?;
            wire::put_command(&mut all, command.id, command.flags, command.db, &command.args);
        }
    }
    Some(all.into())
}

/// Takes the group's replies to the commands of [`with_messages`], and publishes the messages that the group has
/// left to the proxy. Marks all messages as answered, and returns the replies to the key commands.
pub(super) async fn settle(shared: &Shared, queued: &mut [Queued], replies: Vec<Bytes>) -> Vec<Bytes> {
    let mut replies = replies.into_iter();
    let mut keyed = Vec::new();
    let mut sent = Vec::new();
    for queued in queued {
        let Some((kind, channel, payload)) = message_of(queued) else {
            if let Queued::Keyed(_) = queued {
                keyed.extend(replies.next());
            }
            continue;
        };
        let spec = if kind == Kind::Shard { Id::Spublish } else { Id::Publish }.spec();
        let reply = replies.next().and_then(|reply| resp::parse(&reply, Protocol::Resp2).ok().flatten());
        let ordinal = match reply.map(|(reply, _)| reply) {
            Some(receivers @ Reply::Int(_)) => {
                *queued = Queued::Answered(spec, receivers);
                continue;
            }
            Some(Reply::Array(numbers)) => ordinal_of(&numbers),
            _ => None,
        };
        // Send all messages before waiting for any, because those of later commits wait for them.
        let topic = Topic::new(kind, channel);
        let outcome = shared.pubsub.publish_in_order(shared.now_ms(), topic, payload.clone(), ordinal);
        sent.push((queued, spec, outcome));
    }
    for (queued, spec, outcome) in sent {
        // The sender is dropped only when the process shuts down.
        let outcome = outcome.await.unwrap_or(Ok(0));
        *queued = Queued::Answered(spec, outcome.map_or_else(Reply::from, |count| Reply::Int(count as i64)));
    }
    keyed
}

fn ordinal_of(numbers: &[Reply]) -> Option<Ordinal> {
    let &[Reply::Int(sequence), Reply::Int(number)] = numbers else { return None };
    Some(Ordinal { sequence: sequence.cast_unsigned(), number: number.cast_unsigned() })
}
