//! Sends commands to storage nodes from async code inside the proxy and awaits their replies.

use std::{cell::RefCell, rc::Rc};

use bytes::Bytes;
use commands::{
    Id, Spec, wire,
    wire::{Flags, Outcome},
};
use resp::{Protocol, Reply, encode};
use tokio::sync::oneshot;
use topology::{AcrossGroups, GroupId, Slot, SlotSet};

use super::{
    args::borrow_args,
    gather::{Gather, Positions, empty_reply},
    scope::{self, Scope},
};
use crate::{
    backend_api::{Outgoing, ReplyTarget, RouteError, Sink, Submit, Target},
    clients::Keyspace,
};

/// A reply target that forwards a single reply into a oneshot channel.
struct OneshotTarget {
    sender: RefCell<Option<oneshot::Sender<Result<Bytes, RouteError>>>>,
    takes_busy: bool,
}

impl ReplyTarget for OneshotTarget {
    fn reply(&self, _token: u64, result: Result<Bytes, RouteError>) -> bool {
        if let Some(sender) = self.sender.borrow_mut().take() {
            // Sending fails only if the receiver was dropped because the client disconnected.
            let _ = sender.send(result);
        }
        false
    }

    fn takes_busy(&self) -> bool {
        self.takes_busy
    }

    fn flush(self: Rc<Self>) {}
}

/// The client on whose behalf the proxy sends a command, with the session settings that go with the command.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    pub client: u64,
    pub protocol: Protocol,
    pub db: u8,
    /// The `commands::wire` flags of the client's current command. Internal commands are sent without them.
    pub flags: Flags,
    /// The client's writer id for CLIENT TRACKING NOLOOP, or 0 if it does not use NOLOOP.
    pub writer: u64,
    /// The part of the keyspace that the client sees.
    pub keyspace: Keyspace,
    /// The client's own promise across groups; `None` if that of the cluster applies.
    pub promise: Option<AcrossGroups>,
    /// True if no step gets BUSY, because earlier steps of the client's command may have taken effect.
    pub outwaits_scripts: bool,
}

impl Caller {
    fn outgoing<'a>(self, target: Target, spec: &Spec, args: &'a [&'a [u8]]) -> Outgoing<'a> {
        let own = if spec.internal { 0 } else { self.flags };
        Outgoing {
            target,
            id: spec.id as u16,
            flags: wire::flags(self.protocol) | scope::flags(self.keyspace, spec) | own,
            db: self.db,
            args,
            write: spec.is_write(),
            writer: self.writer,
            announced: scope::is_limited_to_announced(self.keyspace, spec),
            slots: None,
            promise: self.promise,
        }
    }
}

/// Sends one command on the keys of `slot` and awaits its reply.
pub async fn send_command(
    backend: &dyn Submit,
    caller: Caller,
    slot: Slot,
    id: Id,
    args: &[&[u8]],
) -> Result<Bytes, RouteError> {
    let (to, reply) = oneshot_target(!caller.outwaits_scripts && !id.spec().is_write());
    let slots = Some(&SlotSet::from_slots([slot]));
    backend.submit(
        Outgoing { slots, ..caller.outgoing(Target::Slot(slot), id.spec(), args) },
        Sink::new(to, 0, caller.client),
    );
    await_reply(reply).await
}

/// A command that owns its arguments, so that it can be sent later or more than once.
pub struct Request {
    pub caller: Caller,
    pub target: Target,
    pub spec: &'static Spec,
    pub args: Vec<Bytes>,
    /// True if the command may write.
    pub writes: bool,
    /// True if the client's command has no other write, so that this one may get BUSY like a read.
    pub is_only_write: bool,
    /// True if the command is limited to the slots that this proxy announces.
    pub announced: bool,
    /// The slots that the command covers without naming keys in them.
    pub slots: Option<SlotSet>,
}

impl Request {
    /// Creates a command whose `writes` and `announced` are derived from its row in the command table.
    pub fn new(caller: Caller, target: Target, spec: &'static Spec, args: Vec<Bytes>) -> Self {
        let announced = scope::is_limited_to_announced(caller.keyspace, spec);
        Self {
            caller,
            target,
            spec,
            args,
            writes: spec.is_write(),
            is_only_write: false,
            announced,
            slots: None,
        }
    }

    /// Returns the command in [`wire`] encoding, with additional `flags`.
    pub fn encode(&self, flags: Flags) -> Vec<u8> {
        let mut encoded = Vec::new();
        self.outgoing(&borrow_args(&self.args), flags).put(&mut encoded);
        encoded
    }

    fn outgoing<'a>(&'a self, args: &'a [&'a [u8]], flags: Flags) -> Outgoing<'a> {
        let command = self.caller.outgoing(self.target, self.spec, args);
        let (write, announced, slots) = (self.writes, self.announced, self.slots.as_ref());
        Outgoing { flags: command.flags | flags, write, announced, slots, ..command }
    }
}

/// Sends a command immediately, with additional [`wire`] `flags`, and returns a future for its reply.
pub fn send_request(
    backend: &dyn Submit,
    request: &Request,
    flags: Flags,
) -> impl Future<Output = Result<Bytes, RouteError>> + use<> {
    let (to, reply) =
        oneshot_target(!request.caller.outwaits_scripts && (!request.writes || request.is_only_write));
    submit_request(backend, request, flags, Sink::new(to, 0, request.caller.client));
    await_reply(reply)
}

/// Sends a command like [`send_request`], and its reply to `sink`.
pub fn submit_request(backend: &dyn Submit, request: &Request, flags: Flags, sink: Sink) {
    backend.submit(request.outgoing(&borrow_args(&request.args), flags), sink);
}

/// Sends a command like [`send_request`], for a caller that handles outcomes other than a reply.
pub fn try_request(
    backend: &dyn Submit,
    request: &Request,
    flags: Flags,
) -> impl Future<Output = Result<Outcome, RouteError>> + use<> {
    let sent = send_request(backend, request, flags | wire::FLAG_TAGGED);
    async move { Ok(Outcome::decode(sent.await?)) }
}

/// Sends an internal command to one group immediately and returns a future for its reply.
pub fn send_to_group(
    backend: &dyn Submit,
    caller: Caller,
    group: GroupId,
    id: Id,
    args: Vec<Bytes>,
) -> impl Future<Output = Result<Bytes, RouteError>> + use<> {
    send_request(backend, &Request::new(caller, Target::Group(group), id.spec(), args), 0)
}

/// Sends an internal command to every group and returns each group's parsed reply.
pub async fn send_to_all_groups(
    backend: Rc<dyn Submit>,
    caller: Caller,
    id: Id,
    args: Vec<Bytes>,
) -> Result<Vec<(GroupId, Reply)>, RouteError> {
    let groups = backend.groups();
    // It does no harm if only some groups store a script.
    let is_only_write = groups.len() == 1 || id == Id::StoreScript;
    let send = |group| {
        let request = Request::new(caller, Target::Group(group), id.spec(), args.clone());
        (group, send_request(&*backend, &Request { is_only_write, ..request }, 0))
    };
    let sent: Vec<_> = groups.into_iter().map(send).collect();
    if sent.is_empty() {
        return Err(RouteError::NO_CLUSTER);
    }
    let mut replies = Vec::with_capacity(sent.len());
    for (group, answer) in sent {
        let bytes = answer.await?;
        let reply = resp::parse(&bytes, Protocol::Resp2).ok().flatten();
        replies.push((group, reply.map_or_else(malformed_reply, |(reply, _)| reply)));
    }
    Ok(replies)
}

/// Sends a command to every group's leader, bypassing the queue behind a running script, and returns all
/// replies.
pub async fn send_urgent(
    backend: &dyn Submit,
    id: Id,
    args: &[&[u8]],
    protocol: Protocol,
) -> Vec<Result<Bytes, RouteError>> {
    let mut command = Vec::new();
    wire::put_command(&mut command, id as u16, wire::flags(protocol), 0, args);
    let command = Bytes::from(command);
    let sent = backend.groups().into_iter().map(|group| backend.send_urgent(group, command.clone()));
    futures::future::join_all(sent).await
}

/// Sends one command to every group that serves slots of `scope` and awaits the merged reply.
pub async fn broadcast_merged(
    backend: &dyn Submit,
    caller: Caller,
    scope: &Scope,
    spec: &Spec,
    args: &[&[u8]],
    merge: commands::Merge,
) -> Result<Bytes, RouteError> {
    let (to, reply) = oneshot_target(!caller.outwaits_scripts);
    let parts = scope.parts(spec.id, backend);
    if parts.is_empty() {
        return Ok(encode_reply(&empty_reply(merge, caller.protocol), caller.protocol));
    }
    let positions = parts.iter().map(|_| Positions::new());
    let gather = Gather::new(to, 0, merge, caller.protocol, positions, 0, spec.is_write());
    for (part, sink) in parts.iter().zip(gather.sinks(caller.client)) {
        let args = part.args(args);
        let slots = Some(&part.slots);
        backend.submit(Outgoing { slots, ..caller.outgoing(Target::Group(part.group), spec, &args) }, sink);
    }
    await_reply(reply).await
}

fn encode_reply(reply: &Reply, protocol: Protocol) -> Bytes {
    let mut bytes = Vec::new();
    encode(reply, protocol, &mut bytes);
    bytes.into()
}

/// Returns the error that a client gets when a storage node's reply cannot be parsed.
pub fn malformed_reply() -> Reply {
    Reply::error("ERR malformed answer of a storage node")
}

/// Creates a reply target for one reply, and the receiver on which that reply arrives.
fn oneshot_target(takes_busy: bool) -> (Rc<OneshotTarget>, oneshot::Receiver<Result<Bytes, RouteError>>) {
    let (sender, receiver) = oneshot::channel();
    (Rc::new(OneshotTarget { sender: RefCell::new(Some(sender)), takes_busy }), receiver)
}

/// Awaits the reply on a oneshot receiver; returns CLUSTERDOWN if the proxy stops first.
pub async fn await_reply(reply: oneshot::Receiver<Result<Bytes, RouteError>>) -> Result<Bytes, RouteError> {
    // The sender is dropped without a reply only when the worker stops.
    reply.await.unwrap_or(Err(RouteError::ClusterDown("The proxy is stopping")))
}
