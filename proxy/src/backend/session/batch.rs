//! Batches of commands: those still being filled, and those awaiting their reply.
//!
//! Commands are queued in *pairs* of batches, one of reads and one of writes. A batch without a write needs
//! no log entry, so a read joins the read batch, which does not wait for durability. The exception is a read
//! whose connection already has a command in the write batch of the same pair: it joins the write batch,
//! because the read batch is sent first and a connection's commands must keep their order.

use bytes::Bytes;
use commands::wire;

use super::Origin;
use crate::backend_api::{Outgoing, Target};

/// The approximate memory, in bytes, that a queued command uses in addition to its encoding.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// The maximum number of commands in a write batch that are searched for a read's connection. If the batch is
/// longer, the read simply joins it: order is kept, and the read waits no longer than the writes do.
const ORIGIN_SEARCH_MAX: usize = 64;
/// The minimum and maximum number of bytes to preallocate for a new batch.
const ROOM_BYTES: (usize, usize) = (512, 64 * 1024);
/// The minimum and maximum number of commands to preallocate for a new batch.
const ROOM_COMMANDS: (usize, usize) = (4, 1024);

/// The bookkeeping for one command in a batch.
#[derive(Debug)]
pub(super) struct Entry<S> {
    /// The destination of the reply; `None` once the client has been answered, which a timeout may do before
    /// the batch's reply arrives.
    pub sink: Option<S>,
    pub target: Target,
    pub write: bool,
    /// True if the command's batch must list the slots that this proxy announces.
    pub announced: bool,
    pub deadline_ms: u64,
}

/// A command to append to a batch: newly submitted, or already encoded in a batch that is being rerouted.
pub(super) enum Payload<'a> {
    Command(&'a Outgoing<'a>),
    Encoded(&'a [u8]),
}

impl Payload<'_> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Payload::Command(c) => wire::put_command_of(c.writer, out, c.id, c.flags, c.db, c.args),
            Payload::Encoded(bytes) => out.extend_from_slice(bytes),
        }
    }
}

/// The encoded commands of a batch, with the bookkeeping for each.
#[derive(Debug)]
pub(super) struct Commands<S, B> {
    pub bytes: B,
    pub entries: Vec<Entry<S>>,
    /// The offset in `bytes` at which each command's encoding ends.
    pub ends: Vec<usize>,
    pub has_write: bool,
    /// True if any command comes from a client with CLIENT TRACKING on.
    pub has_tracked: bool,
    /// True if any command is restricted to the slots that this proxy announces.
    pub has_announced: bool,
    /// The earliest deadline of any command in the batch, in milliseconds.
    pub deadline_min_ms: u64,
}

pub(super) type Filling<S> = Commands<S, Vec<u8>>;
pub(super) type Closed<S> = Commands<S, Bytes>;

impl<S, B: AsRef<[u8]>> Commands<S, B> {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the approximate memory use of the batch in bytes, which counts towards the queue limits.
    pub fn weight(&self) -> usize {
        self.bytes.as_ref().len() + self.entries.len() * ENTRY_OVERHEAD_BYTES
    }

    /// Returns the encoding of the command at index `at`.
    pub fn encoded(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |last| self.ends[last]);
        &self.bytes.as_ref()[start..self.ends[at]]
    }

    /// Returns true if the command at index `at` comes from a client with CLIENT TRACKING on.
    pub fn is_tracked(&self, at: usize) -> bool {
        wire::is_tracked(self.encoded(at))
    }

    /// Returns the client id of the command at index `at`, if that client still waits for the reply.
    pub fn origin_of(&self, at: usize) -> Option<u64>
    where
        S: Origin,
    {
        self.entries.get(at)?.sink.as_ref().map(Origin::origin)
    }

    /// Extends the deadline of every unanswered command to at least `deadline_ms`.
    pub fn allow_until(&mut self, deadline_ms: u64) {
        let waiting = self.entries.iter_mut().filter(|entry| entry.sink.is_some());
        waiting.for_each(|entry| entry.deadline_ms = entry.deadline_ms.max(deadline_ms));
    }

    /// Consumes the batch, calling `visit` with each command's entry and encoding, in order.
    pub fn each(mut self, mut visit: impl FnMut(Entry<S>, &[u8])) {
        for (at, entry) in std::mem::take(&mut self.entries).into_iter().enumerate() {
            visit(entry, self.encoded(at));
        }
    }
}

impl<S, B: Default> Default for Commands<S, B> {
    fn default() -> Self {
        Self {
            bytes: B::default(),
            entries: Vec::new(),
            ends: Vec::new(),
            has_write: false,
            has_tracked: false,
            has_announced: false,
            deadline_min_ms: u64::MAX,
        }
    }
}

impl<S: Origin> Filling<S> {
    /// Appends a command, and returns the number of bytes by which the batch's weight grows.
    pub fn push(&mut self, entry: Entry<S>, payload: &Payload<'_>) -> usize {
        let before = self.bytes.len();
        payload.put(&mut self.bytes);
        self.has_tracked |= wire::is_tracked(&self.bytes[before..]);
        self.has_write |= entry.write;
        self.has_announced |= entry.announced;
        self.deadline_min_ms = self.deadline_min_ms.min(entry.deadline_ms);
        self.entries.push(entry);
        self.ends.push(self.bytes.len());
        self.bytes.len() - before + ENTRY_OVERHEAD_BYTES
    }

    pub fn close(self) -> Closed<S> {
        let Commands { bytes, entries, ends, has_write, has_tracked, has_announced, deadline_min_ms } = self;
        let bytes = Bytes::from(bytes);
        Commands { bytes, entries, ends, has_write, has_tracked, has_announced, deadline_min_ms }
    }

    fn holds_origin(&self, origin: u64) -> bool {
        self.entries.len() > ORIGIN_SEARCH_MAX
            || self.entries.iter().any(|e| e.sink.as_ref().is_some_and(|s| s.origin() == origin))
    }
}

/// The capacity to preallocate for a new batch. It follows the size of the previous batch, to avoid
/// reallocations.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    bytes: usize,
    commands: usize,
}

impl Default for Room {
    fn default() -> Self {
        Self { bytes: ROOM_BYTES.0, commands: ROOM_COMMANDS.0 }
    }
}

impl Room {
    fn prepare<S>(self, batch: &mut Filling<S>) {
        if batch.bytes.capacity() == 0 {
            batch.bytes.reserve(self.bytes);
            batch.entries.reserve(self.commands);
            batch.ends.reserve(self.commands);
        }
    }

    /// Returns the capacity for the batch after `batch`: the same, or half if less than a quarter was used.
    pub fn after<S>(batch: &Filling<S>) -> Self {
        let next = |used: usize, room: usize, (least, most): (usize, usize)| {
            (if used < room / 4 { room / 2 } else { room }).clamp(least, most)
        };
        Self {
            bytes: next(batch.bytes.len(), batch.bytes.capacity(), ROOM_BYTES),
            commands: next(batch.ends.len(), batch.ends.capacity(), ROOM_COMMANDS),
        }
    }
}

/// The capacities to preallocate for the next read batch and the next write batch.
#[derive(Debug, Default)]
pub(super) struct Rooms {
    pub reads: Room,
    pub writes: Room,
}

/// A read batch and a write batch that are filled at the same time. The reads are sent first.
#[derive(Debug)]
pub(super) struct Window<S> {
    pub reads: Filling<S>,
    pub writes: Filling<S>,
}

impl<S> Default for Window<S> {
    fn default() -> Self {
        Self { reads: Filling::default(), writes: Filling::default() }
    }
}

impl<S: Origin> Window<S> {
    pub fn push(&mut self, entry: Entry<S>, payload: &Payload<'_>, rooms: &Rooms) -> usize {
        let origin = entry.sink.as_ref().map_or(0, Origin::origin);
        let follows_write = || !self.writes.is_empty() && self.writes.holds_origin(origin);
        let (lane, room) = if entry.write || follows_write() {
            (&mut self.writes, rooms.writes)
        } else {
            (&mut self.reads, rooms.reads)
        };
        room.prepare(lane);
        lane.push(entry, payload)
    }

    pub fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.writes.is_empty()
    }

    pub fn bytes_max(&self) -> usize {
        self.reads.bytes.len().max(self.writes.bytes.len())
    }
}

/// The sending state of a batch that has no reply yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flight {
    /// The batch is waiting to be sent or resent.
    Ready,
    /// The batch is in flight under this batch id.
    Sent(u64),
    /// The batch is certain never to be executed, and its commands are waiting to be rerouted. Its sequence
    /// number, if it had one, was consumed by an empty batch.
    Withdrawn,
}

/// A closed batch whose reply has not fully arrived yet.
#[derive(Debug)]
pub(super) struct Unanswered<S> {
    /// The sequence number of the batch, or 0 if it contains only reads.
    pub seq: u64,
    pub commands: Closed<S>,
    pub flight: Flight,
    /// The number of commands for which the current attempt has delivered replies.
    pub answered: usize,
    /// The tracked keys that the current attempt has reported for commands whose replies have not arrived
    /// yet.
    pub reads: Bytes,
    /// The time, in milliseconds, when the batch was last sent or last received a chunk of its reply.
    pub sent_at_ms: u64,
    /// True if an attempt ended without a reply, so that the batch may have been executed.
    pub unknown: bool,
    /// True if the batch is to be resent without its commands. That only consumes the sequence number, or
    /// fetches the replies if an earlier attempt was executed.
    pub withdraw: bool,
}

impl<S: Origin> Unanswered<S> {
    /// Creates a batch that has not been sent yet.
    pub fn new(seq: u64, commands: Closed<S>, flight: Flight) -> Self {
        Self {
            seq,
            commands,
            flight,
            answered: 0,
            reads: Bytes::new(),
            sent_at_ms: 0,
            unknown: false,
            withdraw: false,
        }
    }

    pub fn in_flight(&self) -> bool {
        matches!(self.flight, Flight::Sent(_))
    }

    /// Returns true if any client still waits for a reply from this batch.
    pub fn has_sink(&self) -> bool {
        self.commands.entries.iter().any(|e| e.sink.is_some())
    }

    /// Drops the commands if no client waits for them any more, so that the batch is resent empty. Returns
    /// the weight freed, in bytes.
    pub fn withdraw_unwanted(&mut self) -> usize {
        if self.has_sink() {
            return 0;
        }
        self.withdraw = true;
        std::mem::replace(&mut self.commands, Filling::default().close()).weight()
    }

    /// Marks a batch that is in flight as lost: it must be resent, and may already have been executed.
    pub fn lose(&mut self) {
        if self.in_flight() {
            self.flight = Flight::Ready;
            self.unknown = true;
        }
    }
}
