//! The Pub/Sub commands: the SUBSCRIBE and UNSUBSCRIBE families, PUBLISH and PUBSUB.
//!
//! A subscription is confirmed to the client once the group leaders have registered it ([`crate::pubsub`]).
//! Messages are held back until that confirmation is sent.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use commands::{CommandError, Id, Spec};
use resp::{Protocol, Reply, encode};

use crate::{
    clients::{Keyspace, ListenerKind, Subscriber},
    connection::{ClientContext, Connection},
    forward::redirect,
    pubsub::{Acknowledgement, Hub, Introspection, Kind, Topic},
    requests::args::{borrow_args, copy_args},
    worker::Call,
};

/// The operation that a Pub/Sub command performs.
#[derive(Debug, Clone, Copy)]
enum PubsubCommand {
    Subscribe(Kind),
    Unsubscribe(Kind),
    Publish(Kind),
    /// Any PUBSUB subcommand except HELP.
    Query(Query),
}

/// The information that a PUBSUB subcommand requests.
#[derive(Debug, Clone, Copy)]
enum Query {
    Names(Kind),
    Subscribers(Kind),
    Patterns,
}

fn classify(id: Id) -> Option<PubsubCommand> {
    Some(match id {
        Id::Subscribe => PubsubCommand::Subscribe(Kind::Channel),
        Id::Psubscribe => PubsubCommand::Subscribe(Kind::Pattern),
        Id::Ssubscribe => PubsubCommand::Subscribe(Kind::Shard),
        Id::Unsubscribe => PubsubCommand::Unsubscribe(Kind::Channel),
        Id::Punsubscribe => PubsubCommand::Unsubscribe(Kind::Pattern),
        Id::Sunsubscribe => PubsubCommand::Unsubscribe(Kind::Shard),
        Id::Publish => PubsubCommand::Publish(Kind::Channel),
        Id::Spublish => PubsubCommand::Publish(Kind::Shard),
        Id::PubsubChannels => PubsubCommand::Query(Query::Names(Kind::Channel)),
        Id::PubsubShardchannels => PubsubCommand::Query(Query::Names(Kind::Shard)),
        Id::PubsubNumsub => PubsubCommand::Query(Query::Subscribers(Kind::Channel)),
        Id::PubsubShardnumsub => PubsubCommand::Query(Query::Subscribers(Kind::Shard)),
        Id::PubsubNumpat => PubsubCommand::Query(Query::Patterns),
        _ => return None,
    })
}

pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if let Some(refusal) = redirection(ctx, args, call.spec) {
        return ctx.reject(&refusal);
    }
    match classify(call.spec.id) {
        Some(PubsubCommand::Publish(kind)) => publish(ctx, kind, args, call),
        Some(PubsubCommand::Unsubscribe(kind)) => {
            let pending = PubsubContext::of(ctx, false).unsubscribe(kind, args);
            match pending.acknowledgement {
                None => ctx.conn.push(&Reply::Raw(pending.confirmation), ctx.session.protocol),
                Some(_) => confirm_when_settled(ctx, call, pending),
            }
        }
        Some(PubsubCommand::Subscribe(kind)) => match PubsubContext::of(ctx, true).subscribe(kind, args) {
            Ok(pending) => confirm_when_settled(ctx, call, pending),
            Err(reply) => ctx.reply(&reply),
        },
        Some(PubsubCommand::Query(query)) => {
            let pubsub = PubsubContext::of(ctx, false);
            let args = copy_args(args);
            ctx.reply_async(call, async move { pubsub.query(query, &borrow_args(&args)).await });
        }
        None => ctx.reply(&super::syntax_error()),
    }
}

/// Returns the redirection or CROSSSLOT error that the cluster listener gives for shard channels of another
/// node or of several slots.
pub fn redirection(ctx: &ClientContext, args: &[&[u8]], spec: &Spec) -> Option<Reply> {
    if ctx.conn.info.listener != ListenerKind::Cluster {
        return None;
    }
    let cross_slot = || spec.slot(args).err().filter(|_| ctx.session.keyspace == Keyspace::Announced);
    redirect::for_keys(&ctx.conn, args, spec).or_else(|| cross_slot().map(Reply::from))
}

fn topics(kind: Kind, names: &[&[u8]]) -> Vec<Topic> {
    names.iter().map(|name| Topic::new(kind, name)).collect()
}

/// Returns the words that confirm a subscription and an unsubscription of this kind.
fn words(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::Channel => ("subscribe", "unsubscribe"),
        Kind::Pattern => ("psubscribe", "punsubscribe"),
        Kind::Shard => ("ssubscribe", "sunsubscribe"),
        // Prefixes are used only by client tracking, which sends no such confirmations.
        Kind::Prefix => ("", ""),
    }
}

/// Encodes one confirmation for each topic, with the client's subscription count after that topic.
fn confirmations(word: &str, topics: &[Topic], counts: &[usize], protocol: Protocol) -> Bytes {
    let mut bytes = Vec::new();
    for (topic, &count) in topics.iter().zip(counts) {
        let items = vec![Reply::bulk(word), Reply::Bulk(topic.name.clone()), Reply::Int(count as i64)];
        encode(&Reply::Push(items), protocol, &mut bytes);
    }
    bytes.into()
}

/// A subscription change in progress, with the confirmation to send when it completes.
struct Pending {
    confirmation: Bytes,
    /// Resolves when the group leaders have registered the change; `None` if no leader needs to know.
    acknowledgement: Option<Acknowledgement>,
    /// True if the change is confirmed even when the leaders cannot be reached in time (unsubscribing).
    always_confirms: bool,
}

impl Pending {
    async fn resolve(self) -> Reply {
        let outcome = match self.acknowledgement {
            None => Ok(()),
            // The sender is dropped only when the process shuts down.
            Some(acknowledgement) => acknowledgement.await.unwrap_or(Ok(())),
        };
        match outcome {
            Err(error) if !self.always_confirms => error.into(),
            _ => Reply::Raw(self.confirmation),
        }
    }
}

/// The client context needed to execute Pub/Sub commands.
pub struct PubsubContext {
    conn: Rc<Connection>,
    /// The client's message queue; `None` if the client has never subscribed.
    subscriber: Option<Arc<Subscriber>>,
    protocol: Protocol,
    keyspace: Keyspace,
}

impl PubsubContext {
    /// Captures the client's Pub/Sub context. With `subscribes`, creates its message queue if it has none.
    pub fn of(ctx: &mut ClientContext, subscribes: bool) -> Self {
        if subscribes && ctx.session.subscriber.is_none() {
            ctx.session.subscriber = Some(Subscriber::new(ctx.conn.info.clone()));
        }
        let subscriber = ctx.session.subscriber.clone();
        Self {
            conn: ctx.conn.clone(),
            subscriber,
            protocol: ctx.session.protocol,
            keyspace: ctx.session.keyspace,
        }
    }

    fn hub(&self) -> &Hub {
        &self.conn.worker.shared.pubsub
    }

    fn now_ms(&self) -> u64 {
        self.conn.worker.shared.now_ms()
    }

    /// Executes a Pub/Sub command that was queued in a transaction.
    pub async fn execute(&self, id: Id, args: &[&[u8]]) -> Reply {
        match classify(id) {
            // The client has disconnected and its subscriptions are already cleaned up, so add no new one.
            Some(PubsubCommand::Subscribe(_)) if self.conn.is_disconnected() => Reply::Null,
            Some(PubsubCommand::Subscribe(kind)) => match self.subscribe(kind, args) {
                Ok(pending) => pending.resolve().await,
                Err(reply) => reply,
            },
            Some(PubsubCommand::Unsubscribe(kind)) => self.unsubscribe(kind, args).resolve().await,
            Some(PubsubCommand::Publish(kind)) => {
                let topic = Topic::new(kind, args[0]);
                let payload = Bytes::copy_from_slice(args[1]);
                // The sender is dropped only when the process shuts down.
                let outcome = self.hub().publish_once(self.now_ms(), topic, payload).await.unwrap_or(Ok(0));
                outcome.map_or_else(Reply::from, |count| Reply::Int(count as i64))
            }
            Some(PubsubCommand::Query(query)) => self.query(query, args).await,
            None => super::syntax_error(),
        }
    }

    /// Executes PUBSUB. In the announced keyspace it counts only this node's subscribers, as a Redis Cluster does;
    /// otherwise those of the whole cluster.
    async fn query(&self, query: Query, args: &[&[u8]]) -> Reply {
        let shared = &self.conn.worker.shared;
        let hub = &shared.pubsub;
        let cluster = Introspection(shared);
        let is_node = self.keyspace == Keyspace::Announced;
        let result = match query {
            Query::Names(_) if args.len() > 2 => return super::too_many_args("pubsub", args),
            Query::Names(kind) => {
                let pattern = args.get(1).copied().unwrap_or(b"*");
                let names = match is_node {
                    true => Ok(hub.names(kind, pattern)),
                    false => cluster.names(kind, pattern).await,
                };
                names.map(|names| Reply::Array(names.into_iter().map(Reply::Bulk).collect()))
            }
            Query::Subscribers(kind) => {
                let names = &args[1..];
                let counts = match is_node {
                    true => Ok(names.iter().map(|name| hub.subscribers(kind, name)).collect()),
                    false => cluster.subscribers(kind, names).await,
                };
                let pair = |(name, count): (&&[u8], u64)| [Reply::bulk(name), Reply::Int(count as i64)];
                counts.map(|counts| Reply::Array(names.iter().zip(counts).flat_map(pair).collect()))
            }
            Query::Patterns => {
                let count = if is_node { Ok(hub.topics(Kind::Pattern)) } else { cluster.patterns().await };
                count.map(|count| Reply::Int(count as i64))
            }
        };
        result.unwrap_or_else(Reply::from)
    }

    /// Starts subscribing to channels or patterns, and returns the pending confirmation.
    fn subscribe(&self, kind: Kind, names: &[&[u8]]) -> Result<Pending, Reply> {
        let Some(subscriber) = &self.subscriber else { return Err(super::syntax_error()) };
        let topics = topics(kind, names);
        let maxmemory = self.conn.worker.cluster.settings().maxmemory;
        if maxmemory > 0
            && self.conn.info.listener != ListenerKind::Sentinel
            && self.hub().bytes_with(&topics) > maxmemory
        {
            return Err(CommandError::OutOfMemory.into());
        }
        let (counts, acknowledgement) = self.hub().subscribe(self.now_ms(), subscriber, &topics)?;
        let confirmation = confirmations(words(kind).0, &topics, &counts, self.protocol);
        Ok(Pending { confirmation, acknowledgement: Some(acknowledgement), always_confirms: false })
    }

    /// Unsubscribes from the named topics, or from all of this kind if none is named. No message for them
    /// follows the confirmation.
    fn unsubscribe(&self, kind: Kind, names: &[&[u8]]) -> Pending {
        let client = self.conn.info.id;
        let word = words(kind).1;
        let topics = match names {
            [] => self.hub().topics_of(client, kind),
            names => topics(kind, names),
        };
        let immediate = |confirmation| Pending { confirmation, acknowledgement: None, always_confirms: true };
        let Some(subscriber) = self.subscriber.as_ref().filter(|_| !topics.is_empty()) else {
            let count = self.hub().counts(client).shown(kind);
            if !topics.is_empty() {
                return immediate(confirmations(word, &topics, &vec![count; topics.len()], self.protocol));
            }
            let items = vec![Reply::bulk(word), Reply::Null, Reply::Int(count as i64)];
            let mut bytes = Vec::new();
            encode(&Reply::Push(items), self.protocol, &mut bytes);
            return immediate(bytes.into());
        };
        let (counts, result) = self.hub().unsubscribe(self.now_ms(), subscriber, &topics);
        // Send the messages that arrived before the unsubscription ahead of its confirmation.
        self.conn.push_messages(subscriber);
        let confirmation = confirmations(word, &topics, &counts, self.protocol);
        Pending { confirmation, acknowledgement: Some(result), always_confirms: true }
    }
}

/// Sends a subscription confirmation once it is ready, regardless of CLIENT REPLY. Later commands of the
/// client wait for it.
fn confirm_when_settled(ctx: &ClientContext, call: Call, pending: Pending) {
    let token = ctx.reserve_unsuppressed_reply(call);
    ctx.conn.hold_messages(token);
    ctx.conn.spawn_reply(token, ctx.session.protocol, pending.resolve());
}

/// Executes PUBLISH or SPUBLISH after the client's earlier commands, so that no subscriber hears of a write
/// before it has happened.
fn publish(ctx: &ClientContext, kind: Kind, args: &[&[u8]], call: Call) {
    let token = ctx.reserve_reply(call);
    let Some(sink) = ctx.conn.sink(token) else { return };
    let outcome = ctx.worker.publications.expect(sink);
    let topic = Topic::new(kind, args[0]);
    let payload = Bytes::copy_from_slice(args[1]);
    let shared = ctx.worker.shared.clone();
    ctx.conn.defer(token, payload.len(), move || {
        shared.pubsub.publish(shared.now_ms(), topic, payload, outcome);
    });
}
