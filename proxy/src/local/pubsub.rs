//! The Pub/Sub commands: the SUBSCRIBE and UNSUBSCRIBE families, PUBLISH and PUBSUB.
//!
//! A subscription is confirmed to the client once the group leaders have registered it ([`crate::pubsub`]).
//! Messages are held back until that confirmation is sent.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use commands::{CommandError, Id, Spec};
use resp::{Protocol, Reply, encode};

use super::Outcome;
use crate::{
    clients::{Side, Subscriber},
    command::Front,
    connection::{Call, Connection},
    pubsub::{Census, Hub, Kind, Settled, Topic},
};

/// The operation that a Pub/Sub command performs.
#[derive(Debug, Clone, Copy)]
enum Wish {
    Subscribe(Kind),
    Unsubscribe(Kind),
    Publish(Kind),
    /// Any PUBSUB subcommand except HELP.
    Tell(Question),
}

/// The information that a PUBSUB subcommand requests.
#[derive(Debug, Clone, Copy)]
enum Question {
    Names(Kind),
    Subscribers(Kind),
    Patterns,
}

fn wish(id: Id) -> Option<Wish> {
    Some(match id {
        Id::Subscribe => Wish::Subscribe(Kind::Channel),
        Id::Psubscribe => Wish::Subscribe(Kind::Pattern),
        Id::Ssubscribe => Wish::Subscribe(Kind::Shard),
        Id::Unsubscribe => Wish::Unsubscribe(Kind::Channel),
        Id::Punsubscribe => Wish::Unsubscribe(Kind::Pattern),
        Id::Sunsubscribe => Wish::Unsubscribe(Kind::Shard),
        Id::Publish => Wish::Publish(Kind::Channel),
        Id::Spublish => Wish::Publish(Kind::Shard),
        Id::PubsubChannels => Wish::Tell(Question::Names(Kind::Channel)),
        Id::PubsubShardchannels => Wish::Tell(Question::Names(Kind::Shard)),
        Id::PubsubNumsub => Wish::Tell(Question::Subscribers(Kind::Channel)),
        Id::PubsubShardnumsub => Wish::Tell(Question::Subscribers(Kind::Shard)),
        Id::PubsubNumpat => Wish::Tell(Question::Patterns),
        _ => return None,
    })
}

pub fn run(front: &mut Front, args: &[&[u8]], call: Call) {
    if let Some(refusal) = elsewhere(front, args, call.spec) {
        return front.reject(&refusal);
    }
    match wish(call.spec.id) {
        Some(Wish::Publish(kind)) => publish(front, kind, args, call),
        Some(Wish::Unsubscribe(kind)) => {
            let pending = Client::of(front, false).end(kind, args);
            match pending.settled {
                None => front.conn.push(&Reply::Raw(pending.confirmation), front.session.protocol),
                Some(_) => confirm_later(front, call, pending),
            }
        }
        Some(Wish::Subscribe(kind)) => match Client::of(front, true).begin(kind, args) {
            Ok(pending) => confirm_later(front, call, pending),
            Err(reply) => front.reply(&reply),
        },
        Some(Wish::Tell(question)) => {
            let client = Client::of(front, false);
            let args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
            let token = front.open(call);
            front.conn.run_later(token, front.session.protocol, async move {
                let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
                client.tell(question, &args).await
            });
        }
        None => front.reply(&super::syntax_error()),
    }
}

/// Returns the redirection or CROSSSLOT error that the cluster listener gives for shard channels of another
/// node or of several slots.
pub fn elsewhere(front: &Front, args: &[&[u8]], spec: &Spec) -> Option<Reply> {
    if front.session.side == Side::Plain {
        return None;
    }
    front.elsewhere(args, spec).or_else(|| spec.slot(args).err().map(Reply::from))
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
    settled: Option<Settled>,
    /// True if the change is confirmed even when the leaders cannot be reached in time (unsubscribing).
    is_certain: bool,
}

impl Pending {
    async fn resolve(self) -> Reply {
        let outcome = match self.settled {
            None => Ok(()),
            // The sender is dropped only when the process shuts down.
            Some(settled) => settled.await.unwrap_or(Ok(())),
        };
        match outcome {
            Err(error) if !self.is_certain => error.into(),
            _ => Reply::Raw(self.confirmation),
        }
    }
}

/// The client context needed to execute Pub/Sub commands.
pub struct Client {
    conn: Rc<Connection>,
    /// The client's message queue; `None` if the client has never subscribed.
    subscriber: Option<Arc<Subscriber>>,
    protocol: Protocol,
}

impl Client {
    /// Captures the client's Pub/Sub context. With `subscribes`, creates its message queue if it has none.
    pub fn of(front: &mut Front, subscribes: bool) -> Self {
        if subscribes && front.session.subscriber.is_none() {
            front.session.subscriber = Some(Subscriber::new(front.conn.info.clone()));
        }
        let subscriber = front.session.subscriber.clone();
        Self { conn: front.conn.clone(), subscriber, protocol: front.session.protocol }
    }

    fn hub(&self) -> &Hub {
        &self.conn.worker.shared.pubsub
    }

    fn now_ms(&self) -> u64 {
        self.conn.worker.shared.now_ms()
    }

    /// Executes a Pub/Sub command that was queued in a transaction.
    pub async fn execute(&self, id: Id, args: &[&[u8]]) -> Reply {
        match wish(id) {
            // The client has disconnected and its subscriptions are already cleaned up, so add no new one.
            Some(Wish::Subscribe(_)) if self.conn.has_left() => Reply::Null,
            Some(Wish::Subscribe(kind)) => match self.begin(kind, args) {
                Ok(pending) => pending.resolve().await,
                Err(reply) => reply,
            },
            Some(Wish::Unsubscribe(kind)) => self.end(kind, args).resolve().await,
            Some(Wish::Publish(kind)) => {
                let (topic, payload) = (Topic::new(kind, args[0]), Bytes::copy_from_slice(args[1]));
                // The sender is dropped only when the process shuts down.
                let outcome = self.hub().publish_once(self.now_ms(), topic, payload).await.unwrap_or(Ok(0));
                outcome.map_or_else(Reply::from, |count| Reply::Int(count as i64))
            }
            Some(Wish::Tell(question)) => self.tell(question, args).await,
            None => super::syntax_error(),
        }
    }

    /// Executes PUBSUB. The cluster listener counts only this node's subscribers, as Redis does; the plain
    /// listener counts the whole cluster's.
    async fn tell(&self, question: Question, args: &[&[u8]]) -> Reply {
        let shared = &self.conn.worker.shared;
        let (hub, census) = (&shared.pubsub, Census(shared));
        let is_node = self.conn.info.side == Side::Cluster;
        let told = match question {
            Question::Names(_) if args.len() > 2 => return super::surplus("pubsub", args),
            Question::Names(kind) => {
                let pattern = args.get(1).copied().unwrap_or(b"*");
                let names = match is_node {
                    true => Ok(hub.names(kind, pattern)),
                    false => census.names(kind, pattern).await,
                };
                names.map(|names| Reply::Array(names.into_iter().map(Reply::Bulk).collect()))
            }
            Question::Subscribers(kind) => {
                let names = &args[1..];
                let counts = match is_node {
                    true => Ok(names.iter().map(|name| hub.subscribers(kind, name)).collect()),
                    false => census.subscribers(kind, names).await,
                };
                let pair = |(name, count): (&&[u8], u64)| [Reply::bulk(name), Reply::Int(count as i64)];
                counts.map(|counts| Reply::Array(names.iter().zip(counts).flat_map(pair).collect()))
            }
            Question::Patterns => {
                let count = if is_node { Ok(hub.topics(Kind::Pattern)) } else { census.patterns().await };
                count.map(|count| Reply::Int(count as i64))
            }
        };
        told.unwrap_or_else(Reply::from)
    }

    /// Starts subscribing to channels or patterns, and returns the pending confirmation.
    fn begin(&self, kind: Kind, names: &[&[u8]]) -> Result<Pending, Reply> {
        let Some(subscriber) = &self.subscriber else { return Err(super::syntax_error()) };
        let topics = topics(kind, names);
        let (counts, settled) = self.hub().subscribe(self.now_ms(), subscriber, &topics)?;
        let confirmation = confirmations(words(kind).0, &topics, &counts, self.protocol);
        Ok(Pending { confirmation, settled: Some(settled), is_certain: false })
    }

    /// Unsubscribes from the named topics, or from all of this kind if none is named. No message for them
    /// follows the confirmation.
    fn end(&self, kind: Kind, names: &[&[u8]]) -> Pending {
        let (client, word) = (self.conn.info.id, words(kind).1);
        let topics = match names {
            [] => self.hub().topics_of(client, kind),
            names => topics(kind, names),
        };
        let settled = |confirmation| Pending { confirmation, settled: None, is_certain: true };
        let Some(subscriber) = self.subscriber.as_ref().filter(|_| !topics.is_empty()) else {
            let count = self.hub().counts(client).shown(kind);
            if !topics.is_empty() {
                return settled(confirmations(word, &topics, &vec![count; topics.len()], self.protocol));
            }
            let items = vec![Reply::bulk(word), Reply::Null, Reply::Int(count as i64)];
            let mut bytes = Vec::new();
            encode(&Reply::Push(items), self.protocol, &mut bytes);
            return settled(bytes.into());
        };
        let (counts, told) = self.hub().unsubscribe(self.now_ms(), subscriber, &topics);
        // Send the messages that arrived before the unsubscription ahead of its confirmation.
        self.conn.push_messages(subscriber);
        let confirmation = confirmations(word, &topics, &counts, self.protocol);
        Pending { confirmation, settled: Some(told), is_certain: true }
    }
}

/// Sends a subscription confirmation once it is ready, regardless of CLIENT REPLY. Later commands of the
/// client wait for it.
fn confirm_later(front: &Front, call: Call, pending: Pending) {
    let token = front.open_always(call);
    front.conn.hold_messages(token);
    front.conn.run_later(token, front.session.protocol, pending.resolve());
}

/// Executes PUBLISH or SPUBLISH after the client's earlier commands, so that no subscriber hears of a write
/// before it has happened.
fn publish(front: &Front, kind: Kind, args: &[&[u8]], call: Call) {
    let token = front.open(call);
    let Some(sink) = front.conn.sink(token) else { return };
    let outcome = front.conn.worker.publications.expect(sink);
    let (topic, payload) = (Topic::new(kind, args[0]), Bytes::copy_from_slice(args[1]));
    let shared = front.conn.worker.shared.clone();
    front.conn.run_behind(token, payload.len(), move || {
        shared.pubsub.publish(shared.now_ms(), topic, payload, outcome);
    });
}

/// Returns true if the client is in RESP2 subscriber mode, where messages cannot be told apart from replies.
pub fn only_listens(front: &Front) -> bool {
    front.session.subscriber.is_some()
        && front.session.protocol == Protocol::Resp2
        && front.conn.info.is_subscribed()
}

/// Checks that a client in RESP2 subscriber mode may run the command.
pub fn check_mode(spec: &Spec) -> Result<(), Reply> {
    match (spec.id, wish(spec.id)) {
        (Id::Ping | Id::Quit | Id::Reset, _) | (_, Some(Wish::Subscribe(_) | Wish::Unsubscribe(_))) => Ok(()),
        _ => Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
             this context",
            spec.full_name
        ))),
    }
}

/// Executes PING in RESP2 subscriber mode, where the reply has the form of a message.
pub fn ping(args: &[&[u8]]) -> Outcome {
    match *args {
        [] => Ok(Reply::Array(vec![Reply::bulk("pong"), Reply::bulk("")])),
        [text] => Ok(Reply::Array(vec![Reply::bulk("pong"), Reply::bulk(text)])),
        _ => Err(CommandError::WrongArity("ping").into()),
    }
}

/// Removes all subscriptions of the client. No message is delivered to it afterwards.
pub fn leave(front: &mut Front) {
    front.session.subscriber = None;
    let (info, shared) = (&front.conn.info, &front.conn.worker.shared);
    if info.has_feed() {
        let subscriber = Subscriber::new(info.clone());
        shared.pubsub.leave(shared.now_ms(), &subscriber);
        shared.tracking.silence(&subscriber);
    }
}
