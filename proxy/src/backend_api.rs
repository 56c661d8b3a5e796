//! The interface between the two halves of the proxy. The client half (connections, RESP, local commands)
//! submits commands; the backend (routing, batching, retries) delivers their replies. Both halves run on the
//! same worker thread, so this interface is synchronous and uses `Rc`.

use std::{future::Future, pin::Pin, rc::Rc, sync::Arc};

use bytes::Bytes;
use commands::wire::{self, Flags};
use futures::{future::LocalBoxFuture, stream::LocalBoxStream};
use proto::v1::{Aside, BatchTimes, Changed, DeniedCall, RunningScript};
use resp::Reply;
use tokio::time::Instant;
use topology::{AcrossGroups, GroupId, Namespaces, Slot, SlotSet};

use crate::routing::Announced;
pub use crate::routing::RouteError;

/// The id of a client connection, as CLIENT ID shows it.
pub type ClientId = u64;

/// Selects the group that executes a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The group that serves this slot at the moment when the command is sent.
    Slot(Slot),
    /// One particular group, as for one part of a broadcast command.
    Group(GroupId),
}

/// A command to send to a storage node. The arguments are borrowed from the connection's read buffer; the
/// backend copies them into the batch for the command's group.
#[derive(Debug, Clone, Copy)]
pub struct Outgoing<'a> {
    pub target: Target,
    /// The id of the command in the command table.
    pub id: u16,
    /// The `commands::wire` flags of the command (bit 0: the client speaks RESP3).
    pub flags: Flags,
    pub db: u8,
    /// The arguments, without the command's name.
    pub args: &'a [&'a [u8]],
    /// True if the command may write, so that its batch needs a sequence number.
    pub write: bool,
    /// The id of the client if it wants no invalidations for its own writes (CLIENT TRACKING NOLOOP), else 0.
    pub writer: u64,
    /// True if the command (or one that it may call) works on whole databases and must be restricted to the
    /// slots that this proxy announces. Its batch then lists these slots.
    pub announced: bool,
    /// The slots that the command covers without naming keys in them. It is executed only by a group that serves them all.
    pub slots: Option<&'a SlotSet>,
    /// The client's own promise across groups; `None` if that of the cluster applies.
    pub promise: Option<AcrossGroups>,
}

impl Outgoing<'_> {
    /// Appends the command in `commands::wire` encoding.
    #[inline]
    pub fn put(&self, out: &mut Vec<u8>) {
        let Self { id, flags, db, args, writer, .. } = *self;
        let Some(slots) = self.slots.map(SlotSet::to_bytes) else {
            return wire::put_command_with_writer(writer, out, id, flags, db, args);
        };
        wire::put_command_with_writer(
            writer,
            out,
            id,
            flags | wire::FLAG_SLOTS,
            db,
            &[args, &[&slots[..]]].concat(),
        );
    }
}

/// A read that sees its slots at one instant, whichever groups serve them (docs/internals/instants.md).
pub struct InstantRead<'a> {
    pub client: ClientId,
    /// The client's connection, of which the read only asks whether it [has gone](ReplyTarget::is_gone).
    pub reader: &'a dyn ReplyTarget,
    pub slots: &'a SlotSet,
    /// Returns the encoded command for a group that serves this part of the slots.
    pub command: &'a dyn Fn(&SlotSet) -> Vec<u8>,
    /// Executes the read in each group by itself, which waits for leaders and keys like any command, and has the same errors.
    pub wait: &'a dyn Fn() -> LocalBoxFuture<'a, Result<(), Reply>>,
}

/// The destination of one command's reply.
pub struct Sink {
    pub to: Rc<dyn ReplyTarget>,
    /// Identifies the command to the reply target, which chose the value. The backend only passes it back.
    pub token: u64,
    /// The id of the client connection that sent the command, even if `to` merges several replies. Commands
    /// of one connection for one group are executed in the order of submission. Commands of different
    /// connections may overtake each other: reads do not wait for other clients' writes to be durable.
    pub client: ClientId,
    /// The time that leaders have spent on the command, in nanoseconds.
    pub execution_ns: u64,
}

impl Sink {
    pub fn new(to: Rc<dyn ReplyTarget>, token: u64, client: ClientId) -> Self {
        Self { to, token, client, execution_ns: 0 }
    }
}

/// A reply that stays with its group, and is fetched as its client reads it.
pub struct LongReply {
    pub length: usize,
    /// The pieces of the reply. They end early if no replica has the rest.
    pub pieces: LocalBoxStream<'static, Bytes>,
}

/// A receiver of replies: a client connection, or an object that merges the replies to a split command.
///
/// `reply` is called exactly once for each submitted command, in any order, possibly from within `submit` (if
/// the command fails at once). `flush` is never called from within `submit`: after submitting, the caller
/// must check for itself whether replies have already arrived.
pub trait ReplyTarget {
    /// Accepts the result of one command: RESP bytes for the client, or a routing error. Returns true if the
    /// target now has output to write; the backend then calls `flush` after it has delivered all replies that
    /// arrived in the same message.
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool;

    /// Accepts the reply for some of the slots of a whole-database command, which a move has divided since it was submitted.
    /// The reply for the last slots follows through `reply`. The target of such a command must merge them.
    fn reply_in_part(&self, _reply: Bytes) {}

    /// Returns true if a reply of this size is logged, so that its command must be reported like a slow one.
    fn is_large(&self, _reply_bytes: usize) -> bool {
        false
    }

    /// Reports that a command was slow, just before its reply is delivered. The command is passed in
    /// `commands::wire` encoding, so that it can be entered into SLOWLOG.
    fn report_slow(&self, _token: u64, _command: &[u8]) {}

    /// Returns true if a command gets BUSY instead of waiting for a long script. One of several writes does not, because
    /// the others may have taken effect.
    fn takes_busy(&self) -> bool {
        false
    }

    /// Returns true if a long reply may come through [`relay`](Self::relay) instead of `reply`.
    fn takes_pieces(&self) -> bool {
        false
    }

    /// Accepts the long reply of one command.
    fn relay(&self, _token: u64, _reply: LongReply) {}

    /// Returns true if the client will not read its replies, so that a long read can end.
    fn is_gone(&self) -> bool {
        false
    }

    /// Writes the replies that are ready to the client.
    fn flush(self: Rc<Self>);
}

/// The backend's interface for client connections: sends commands to storage nodes and answers routing
/// questions.
pub trait Submit {
    /// Sends a command to its group. The reply is delivered to `sink`.
    fn submit(&self, command: Outgoing<'_>, sink: Sink);

    /// Returns the group that serves `slot` in the newest topology that this worker knows. The slots of a move count as a
    /// group of their own, to which commands can be sent like to any other.
    fn group_of(&self, slot: Slot) -> Option<GroupId>;

    /// Returns the group that stores a slot, even while that is moving. `slot` is called only if there are several groups.
    fn storing_group(&self, slot: &dyn Fn() -> Slot) -> Option<GroupId> {
        self.group_of(slot())
    }

    /// Returns every group that serves slots or is about to, ordered by first slot. Empty while no topology is known.
    fn groups(&self) -> Vec<GroupId>;

    /// Returns each result of [`group_of`](Self::group_of) with its slots.
    fn shares(&self) -> Arc<[(GroupId, SlotSet)]> {
        let slots_of = |group| {
            SlotSet::from_slots(SlotSet::all().iter().filter(|&slot| self.group_of(slot) == Some(group)))
        };
        self.groups().into_iter().map(|group| (group, slots_of(group))).collect()
    }

    /// Returns the slots to which a cluster client's whole-database command (DBSIZE, FLUSHDB …) is restricted
    /// on this proxy. See [`Announced::visible_slots`].
    fn visible_slots(&self, writes: bool) -> Arc<SlotSet> {
        let mut slots = Arc::default();
        self.with_announced(&mut |announced| slots = announced.visible_slots(writes).clone());
        slots
    }

    /// Returns the format that the cluster's storage nodes are known to read.
    fn format(&self) -> topology::Format {
        topology::Format::default()
    }

    /// Returns the cluster's promise across groups, or `None` if there is only one.
    fn across_groups(&self) -> Option<AcrossGroups> {
        None
    }

    /// Returns the slot whose group should execute a command with keys in these slots.
    fn home_slot(&self, slots: &[Slot]) -> Option<Slot> {
        slots.first().copied()
    }

    /// Returns the rules that say which keys are namespaces, or `None` if there are no rules.
    fn namespaces(&self) -> Option<Arc<Namespaces>> {
        None
    }

    /// Calls the closure with the slot owners that this proxy announces to cluster clients. Does nothing
    /// while no topology is known.
    fn with_announced(&self, _visit: &mut dyn FnMut(&Announced)) {}

    /// Sends a blocking command (BLPOP …), which waits on the storage node until it is served or `cancel`
    /// resolves. `command` is one command in `commands::wire` encoding, with
    /// [`commands::wire::FLAG_BLOCK`].
    fn send_blocking(
        &self,
        _slot: Slot,
        _command: Bytes,
        _writes: bool,
        cancel: CancelFuture,
    ) -> BlockingFuture {
        Box::pin(async move {
            cancel.await;
            Ok(BlockingOutcome::Cancelled)
        })
    }

    /// Sends a read-only command to a group's leader, bypassing the commands queued for that group. `command`
    /// is one command in `commands::wire` encoding.
    fn send_urgent(&self, _group: GroupId, _command: Bytes) -> ReplyFuture {
        Box::pin(async { Err(RouteError::Timeout) })
    }

    /// Returns the RESP replies of the groups that serve the read's slots. The client's earlier commands must have theirs.
    fn read_at_instant<'a>(
        &'a self,
        _read: InstantRead<'a>,
    ) -> LocalBoxFuture<'a, Result<Vec<Bytes>, Reply>> {
        Box::pin(async { Err(RouteError::Timeout.into()) })
    }

    /// Returns true if the backend has queued so much that the proxy should pause reading from a client. The
    /// threshold is lower for a client that already `waits` for replies.
    fn is_congested(&self, _waits: bool) -> bool {
        false
    }

    /// Returns true if so many commands wait that a new client should begin with a single one.
    fn is_crowded(&self) -> bool {
        false
    }

    /// Returns the arrival time of the message whose replies are being delivered; `None` outside such a
    /// delivery.
    fn replies_arrived_at(&self) -> Option<Instant> {
        None
    }

    /// Switches to the newest topology that the process has received. Call this before executing commands:
    /// their client may rely on a topology change that was confirmed to it on another connection.
    fn catch_up(&self) {}
}

/// The events that a worker's backend reports to client-side caching (CLIENT TRACKING).
pub trait TrackingEvents {
    /// Records that `client` is about to receive a value of `key`, and that the storage node will report
    /// changes of the key.
    fn key_read(&self, client: ClientId, key: &[u8]);

    /// Reports that `client` received replies to reads that the storage node may not be tracking, so its
    /// cache must be invalidated.
    fn read_untracked(&self, client: ClientId);

    /// Reports that keys have changed which tracking clients had read through this worker.
    fn keys_changed(&self, changed: Changed);

    /// Reports that invalidations may have been missed, because a stream to a storage node broke or a group
    /// has a new leader.
    fn invalidations_lost(&self);
}

/// A future that resolves to the reply of one command.
pub type ReplyFuture = Pin<Box<dyn Future<Output = Result<Bytes, RouteError>>>>;

/// The explanation of a batch that was slow.
#[derive(Debug, Clone, Copy)]
pub enum Delay {
    /// No leader answered in time.
    Unanswered,
    /// A leader answered, which the proxy had found `led_for_us` microseconds before.
    Answered { times: BatchTimes, led_for_us: u64 },
}

/// The numbers of commands that a worker has sent since they were last taken.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct RunCounts {
    /// The commands that went to a wait queue because their own keys are in several groups, or were not at hand.
    pub across_groups: u64,
    /// The other commands that were in a pipeline over several groups. A divided command counts as such a pipeline.
    /// Pipelines of a user or connection that has chosen `fast` are left out, because no advice follows from them.
    pub piped_across_groups: u64,
    /// The attempts that a group has deferred.
    pub deferred: u64,
}

/// Receives the information that storage nodes send along with replies, mostly about scripts.
pub trait ScriptEvents {
    /// Handles the side effects of scripts: the messages they published and the commands they called.
    fn side_effects(&self, aside: Aside);

    /// Returns true if storage nodes should report each command that scripts call (for MONITOR).
    fn wants_calls(&self) -> bool {
        false
    }

    /// Returns the patterns of the keys whose writes by scripts the storage nodes should report (for the audit trail).
    fn audited_keys(&self) -> Bytes {
        Bytes::new()
    }

    /// Reports an administrative call or a write in a script that `client` ran.
    fn audited(&self, _client: ClientId, _call: &proto::v1::AuditedCall) {}

    /// Reports that a long script is blocking a group, or has just ended. `sender` is its client, if that is of this worker.
    fn script_running(&self, script: &RunningScript, sender: Option<ClientId>);

    /// Returns the time for which a script may run before waiting commands get BUSY, in milliseconds; 0 if they never do.
    fn busy_after_ms(&self) -> u64 {
        0
    }

    /// Reports that ACL rules denied a call in a script that `client` ran.
    fn denied(&self, client: ClientId, call: &DeniedCall);

    /// Reports the number of commands that a script of `client` has called.
    fn called(&self, _client: ClientId, _calls: u64) {}

    /// Reports why a command of `client` was slow, just before its reply is delivered.
    fn delayed(&self, _client: ClientId, _delay: Delay) {}

    /// Reports the commands that have not gone to the ordinary batch of one group.
    fn runs_sent(&self, _counts: RunCounts) {}

    /// Returns true if the client has disconnected or is being closed.
    fn is_closed(&self, _client: ClientId) -> bool {
        false
    }
}

/// Ignores all script events.
impl ScriptEvents for () {
    fn side_effects(&self, _: Aside) {}

    fn script_running(&self, _: &RunningScript, _: Option<ClientId>) {}

    fn denied(&self, _: ClientId, _: &DeniedCall) {}
}

/// A future that resolves when a blocking command should stop waiting.
pub type CancelFuture = Pin<Box<dyn Future<Output = ()>>>;

/// A future that resolves to the outcome of a blocking command.
pub type BlockingFuture = Pin<Box<dyn Future<Output = Result<BlockingOutcome, RouteError>>>>;

/// The outcome of a blocking command.
#[derive(Debug, PartialEq, Eq)]
pub enum BlockingOutcome {
    /// The command was served; contains the RESP reply for the client.
    Served(Bytes),
    /// The command was cancelled before it was served, and has changed nothing.
    Cancelled,
}

/// Delivers replies to their targets, calls `before_flush`, and then, if `flush` is set, flushes once each
/// target that asked for it.
///
/// Targets are flushed in the order in which they asked, never by address, so that the simulation is
/// deterministic. `before_flush` pushes cache invalidations; running it before the flush puts them into the
/// same socket write as the replies, so a client that sees its write acknowledged does not keep using its
/// stale cache.
pub fn deliver(
    replies: impl Iterator<Item = (Sink, Result<Bytes, RouteError>)>,
    flush: bool,
    before_flush: impl FnOnce(),
) {
    let mut to_flush: Vec<(usize, Rc<dyn ReplyTarget>)> = Vec::new();
    for (asked, (sink, result)) in replies.enumerate() {
        let wants_flush = sink.to.reply(sink.token, result);
        let is_last = to_flush.last().is_some_and(|(_, last)| address_of(last) == address_of(&sink.to));
        if flush && wants_flush && !is_last {
            to_flush.push((asked, sink.to));
        }
    }
    if to_flush.len() > 1 {
        to_flush.sort_unstable_by_key(|(asked, target)| (address_of(target), *asked));
        to_flush.dedup_by_key(|(_, target)| address_of(target));
        to_flush.sort_unstable_by_key(|(asked, _)| *asked);
    }
    before_flush();
    for (_, target) in to_flush {
        target.flush();
    }
}

fn address_of(target: &Rc<dyn ReplyTarget>) -> usize {
    Rc::as_ptr(target).cast::<()>().addr()
}
