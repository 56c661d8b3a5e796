//! Sends commands to storage nodes from async code inside the proxy and awaits their replies.

use std::{cell::RefCell, rc::Rc};

use bytes::Bytes;
use commands::{Id, Spec, wire};
use resp::{Protocol, Reply, encode};
use tokio::sync::oneshot;
use topology::GroupId;

use crate::{
    backend_api::{Outgoing, ReplyTarget, RouteError, Sink, Submit, Target},
    clients::Side,
    requests::{
        gather::{Gather, Positions, of_nothing},
        scope::{self, Scope},
    },
};

/// A reply target that forwards a single reply into a oneshot channel.
pub struct Once(RefCell<Option<oneshot::Sender<Result<Bytes, RouteError>>>>);

impl ReplyTarget for Once {
    fn reply(&self, _token: u64, result: Result<Bytes, RouteError>) -> bool {
        if let Some(sender) = self.0.borrow_mut().take() {
            // Sending fails only if the receiver was dropped because the client disconnected.
            let _ = sender.send(result);
        }
        false
    }

    fn flush(self: Rc<Self>) {}
}

/// The client on whose behalf the proxy sends a command, with the session settings that go with the command.
#[derive(Debug, Clone, Copy)]
pub struct Asker {
    pub origin: u64,
    pub protocol: Protocol,
    pub db: u8,
    /// The `commands::wire` flags of the client's current command. Internal commands are sent without them.
    pub flags: u8,
    /// The client's writer id for CLIENT TRACKING NOLOOP, or 0 if it does not use NOLOOP.
    pub writer: u64,
    /// The listener that the client connected to, which decides how much of the keyspace it sees.
    pub side: Side,
}

impl Asker {
    fn asks<'a>(self, target: Target, spec: &Spec, args: &'a [&'a [u8]]) -> Outgoing<'a> {
        let own = if spec.internal { 0 } else { self.flags };
        Outgoing {
            target,
            id: spec.id as u16,
            flags: wire::flags(self.protocol) | scope::flags(self.side, spec) | own,
            db: self.db,
            args,
            write: spec.is_write(),
            writer: self.writer,
            announced: scope::is_of_announced(self.side, spec),
        }
    }
}

/// Sends one command and awaits its reply.
pub async fn ask(
    backend: &dyn Submit,
    asker: Asker,
    target: Target,
    id: Id,
    args: &[&[u8]],
) -> Result<Bytes, RouteError> {
    let (to, reply) = once();
    backend.submit(asker.asks(target, id.spec(), args), Sink { to, token: 0, origin: asker.origin });
    received(reply).await
}

/// A command that owns its arguments, so that it can be sent later or more than once.
pub struct Question {
    pub asker: Asker,
    pub target: Target,
    pub spec: &'static Spec,
    pub args: Vec<Bytes>,
    /// True if the command may write.
    pub writes: bool,
    /// True if the command is limited to the slots that this proxy announces.
    pub announced: bool,
}

impl Question {
    /// Creates a command whose `writes` and `announced` are derived from its row in the command table.
    pub fn new(asker: Asker, target: Target, spec: &'static Spec, args: Vec<Bytes>) -> Self {
        let announced = scope::is_of_announced(asker.side, spec);
        Self { asker, target, spec, args, writes: spec.is_write(), announced }
    }
}

/// Sends a command immediately, with additional [`wire`] `flags`, and returns a future for its reply.
pub fn ask_this(
    backend: &dyn Submit,
    question: &Question,
    flags: u8,
) -> impl Future<Output = Result<Bytes, RouteError>> + use<> {
    let Question { asker, target, spec, args, writes, announced } = question;
    let (to, reply) = once();
    let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
    let mut command = asker.asks(*target, spec, &args);
    command.flags |= flags;
    command.write = *writes;
    command.announced = *announced;
    backend.submit(command, Sink { to, token: 0, origin: asker.origin });
    received(reply)
}

/// Sends an internal command to one group immediately and returns a future for its reply.
pub fn ask_group(
    backend: &dyn Submit,
    asker: Asker,
    group: GroupId,
    id: Id,
    args: Vec<Bytes>,
) -> impl Future<Output = Result<Bytes, RouteError>> + use<> {
    ask_this(backend, &Question::new(asker, Target::Group(group), id.spec(), args), 0)
}

/// Sends an internal command to every group and returns each group's parsed reply.
pub async fn ask_groups(
    backend: Rc<dyn Submit>,
    asker: Asker,
    id: Id,
    args: Vec<Bytes>,
) -> Result<Vec<(GroupId, Reply)>, RouteError> {
    let ask = |group| (group, ask_group(&*backend, asker, group, id, args.clone()));
    let asked: Vec<_> = backend.groups().into_iter().map(ask).collect();
    if asked.is_empty() {
        return Err(RouteError::NO_CLUSTER);
    }
    let mut replies = Vec::with_capacity(asked.len());
    for (group, answer) in asked {
        let bytes = answer.await?;
        let reply = resp::parse(&bytes, Protocol::Resp2).ok().flatten();
        replies.push((group, reply.map_or_else(malformed, |(reply, _)| reply)));
    }
    Ok(replies)
}

/// Sends a command to every group's leader, bypassing the queue behind a running script, and returns all
/// replies.
pub async fn ask_urgently(
    backend: &dyn Submit,
    id: Id,
    args: &[&[u8]],
    protocol: Protocol,
) -> Vec<Result<Bytes, RouteError>> {
    let mut command = Vec::new();
    wire::put_command(&mut command, id as u16, wire::flags(protocol), 0, args);
    let command = Bytes::from(command);
    let asked = backend.groups().into_iter().map(|group| backend.ask_urgently(group, command.clone()));
    futures::future::join_all(asked).await
}

/// Sends one command to every group that serves slots of `scope` and awaits the merged reply.
pub async fn ask_all(
    backend: &dyn Submit,
    asker: Asker,
    scope: &Scope,
    spec: &Spec,
    args: &[&[u8]],
    merge: commands::Merge,
) -> Result<Bytes, RouteError> {
    let (to, reply) = once();
    let pieces = scope.pieces(spec.id, backend);
    if pieces.is_empty() {
        return Ok(encoded(&of_nothing(merge, asker.protocol), asker.protocol));
    }
    let parts = pieces.iter().map(|_| Positions::new());
    let gather = Gather::new(to, 0, merge, asker.protocol, parts, 0);
    for (at, piece) in pieces.iter().enumerate() {
        let sink = Sink { to: gather.clone(), token: at as u64, origin: asker.origin };
        backend.submit(asker.asks(Target::Group(piece.group), spec, &piece.args(args)), sink);
    }
    received(reply).await
}

fn encoded(reply: &Reply, protocol: Protocol) -> Bytes {
    let mut bytes = Vec::new();
    encode(reply, protocol, &mut bytes);
    bytes.into()
}

/// Returns the error that a client gets when a storage node's reply cannot be parsed.
pub fn malformed() -> Reply {
    Reply::error("ERR malformed answer of a storage node")
}

/// Creates a reply target for one reply, and the receiver on which that reply arrives.
pub fn once() -> (Rc<Once>, oneshot::Receiver<Result<Bytes, RouteError>>) {
    let (sender, receiver) = oneshot::channel();
    (Rc::new(Once(RefCell::new(Some(sender)))), receiver)
}

/// Awaits the reply on a oneshot receiver; returns CLUSTERDOWN if the proxy stops first.
pub async fn received(reply: oneshot::Receiver<Result<Bytes, RouteError>>) -> Result<Bytes, RouteError> {
    // The sender is dropped without a reply only when the worker stops.
    reply.await.unwrap_or(Err(RouteError::ClusterDown("The proxy is stopping")))
}
