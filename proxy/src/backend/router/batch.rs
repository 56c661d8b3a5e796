//! Batches of commands: those still being filled, and those awaiting their reply.

use bytes::Bytes;
use commands::wire;
use topology::AcrossGroups;

use super::{BatchId, Recipient, Replies, Seq};
use crate::{
    backend_api::{ClientId, Outgoing, RouteError, Target},
    transport::Pending,
};

/// The approximate memory, in bytes, that a queued command uses in addition to its encoding.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// The longest read, in bytes, that names too few keys to keep other clients waiting for the disk.
const SINGLE_BYTES_MAX: usize = 256;

/// The place of a command in its run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    /// The command is in no run, because its worker did not need runs when it was submitted.
    None,
    Begins,
    Follows,
}

/// The way in which a leader executes a command (ADR 112).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// The leader's thread executes the command, unless it proves to be long.
    Usual,
    /// The command is long, and alone in its batch. Its reply may come in pieces if its recipient `takes_pieces`.
    Job { takes_pieces: bool },
    /// The leader's thread executes the command however long it takes, because no job can.
    Inline,
}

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
    /// True if the command's route has lost slots since it was queued, so that the group must check its keys.
    pub is_outdated: bool,
    pub pace: Pace,
    pub mark: Mark,
    /// The client's own promise across groups; `None` if that of the cluster applies.
    pub promise: Option<AcrossGroups>,
    pub deadline_ms: u64,
}

impl<S> Entry<S> {
    pub fn new(command: &Outgoing<'_>, sink: S, deadline_ms: u64) -> Self {
        let Outgoing { target, write, announced, promise, .. } = *command;
        Self {
            sink: Some(sink),
            target,
            write,
            announced,
            is_outdated: false,
            pace: Pace::Usual,
            mark: Mark::None,
            promise,
            deadline_ms,
        }
    }

    /// Returns a new entry for the same command, with another destination of the reply.
    pub fn with<T>(&self, sink: Option<T>) -> Entry<T> {
        let Self { target, write, announced, pace, mark, promise, deadline_ms, .. } = *self;
        Entry { sink, target, write, announced, is_outdated: false, pace, mark, promise, deadline_ms }
    }

    pub fn map<T>(mut self, convert: impl FnOnce(S) -> T) -> Entry<T> {
        let sink = self.sink.take().map(convert);
        self.with(sink)
    }

    /// Fails a command whose batch may have been executed. Even a read cannot be repeated, because it would see the later
    /// writes of its client.
    pub fn fail_in_doubt(&mut self) -> Option<(S, Result<Bytes, RouteError>)> {
        let error = if self.write { RouteError::Unknown } else { RouteError::Timeout };
        self.sink.take().map(|sink| (sink, Err(error)))
    }
}

/// A command to append to a batch: newly submitted, or already encoded in a batch that is being rerouted.
pub(super) enum Payload<'a> {
    Command(&'a Outgoing<'a>),
    Encoded(&'a [u8]),
}

impl Payload<'_> {
    pub fn put(&self, out: &mut Vec<u8>) {
        match self {
            Payload::Command(command) => command.put(out),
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
    /// True if any command is [outdated](Entry::is_outdated).
    pub has_outdated: bool,
    /// True if any command comes from a client with CLIENT TRACKING on.
    pub has_tracked: bool,
    /// True if any command is restricted to the slots that this proxy announces.
    pub has_announced: bool,
    /// The earliest deadline of any command in the batch, in milliseconds.
    pub deadline_min_ms: u64,
}

/// The commands of a batch that is still being filled.
pub(super) type OpenBatch<S> = Commands<S, Vec<u8>>;
/// The commands of a closed batch, whose encoding is shared with the messages that carry it.
pub(super) type ClosedCommands<S> = Commands<S, Bytes>;

impl<S, B: AsRef<[u8]>> Commands<S, B> {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns true if the commands are in runs. That holds for all of a batch, or for none.
    pub fn has_runs(&self) -> bool {
        self.entries.first().is_some_and(|entry| entry.mark != Mark::None)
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
    pub fn client_of(&self, at: usize) -> Option<ClientId>
    where
        S: Recipient,
    {
        self.entries.get(at)?.sink.as_ref().map(Recipient::client)
    }

    /// Returns the pace of the batch, which is the usual one unless a command of a run has another.
    pub fn pace(&self) -> Pace {
        let mut paces =
            self.entries.iter().take_while(|entry| entry.mark != Mark::None).map(|entry| entry.pace);
        paces.find(|pace| *pace != Pace::Usual).unwrap_or(Pace::Usual)
    }

    pub fn is_job(&self) -> bool {
        matches!(self.entries.first().map(|entry| entry.pace), Some(Pace::Job { .. }))
    }

    /// Returns for each command whether it is short, and the only one of its client. Such reads share a batch even while the
    /// group uses its disk.
    pub fn singles(&self) -> Vec<bool>
    where
        S: Recipient,
    {
        let mut counts = foldhash::HashMap::default();
        (0..self.entries.len()).for_each(|at| *counts.entry(self.client_of(at)).or_insert(0) += 1);
        let is_single = |at| {
            self.encoded(at).len() <= SINGLE_BYTES_MAX
                && !self.is_tracked(at)
                && counts[&self.client_of(at)] == 1
        };
        (0..self.entries.len()).map(|at| !self.has_runs() && is_single(at)).collect()
    }

    /// Extends the deadline of every unanswered command to at least `deadline_ms`.
    pub fn extend_deadlines(&mut self, deadline_ms: u64) {
        let waiting = self.entries.iter_mut().filter(|entry| entry.sink.is_some());
        waiting.for_each(|entry| entry.deadline_ms = entry.deadline_ms.max(deadline_ms));
    }

    pub fn mark_outdated(&mut self) {
        self.entries.iter_mut().for_each(|entry| entry.is_outdated = true);
        self.has_outdated = true;
    }

    /// Returns the recipient of each command that still needs a reply.
    pub fn recipients(&self) -> impl Iterator<Item = &S> {
        self.entries.iter().flat_map(|entry| &entry.sink)
    }

    /// Gives `error` to the commands that `fails` selects, and returns the others. None may have been executed.
    pub fn fail_where(
        self,
        fails: impl Fn(&Entry<S>) -> bool,
        error: &RouteError,
        replies: &mut Replies<S>,
    ) -> OpenBatch<S>
    where
        S: Recipient,
    {
        let mut rest = OpenBatch::default();
        self.each(|mut entry, bytes| {
            if fails(&entry) {
                let sink = entry.sink.take();
                sink.iter().for_each(|sink| sink.report_slow(bytes));
                replies.extend(sink.map(|sink| (sink, Err(error.clone()))));
            } else if entry.sink.is_some() {
                rest.push(entry, &Payload::Encoded(bytes));
            }
        });
        rest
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
            has_outdated: false,
            has_tracked: false,
            has_announced: false,
            deadline_min_ms: u64::MAX,
        }
    }
}

impl<S: Recipient> OpenBatch<S> {
    /// Appends a command, and returns the number of bytes by which the batch's weight grows.
    pub fn push(&mut self, entry: Entry<S>, payload: &Payload<'_>) -> usize {
        let before = self.bytes.len();
        payload.put(&mut self.bytes);
        self.has_tracked |= wire::is_tracked(&self.bytes[before..]);
        self.has_outdated |= entry.is_outdated;
        self.has_announced |= entry.announced;
        self.deadline_min_ms = self.deadline_min_ms.min(entry.deadline_ms);
        self.entries.push(entry);
        self.ends.push(self.bytes.len());
        self.bytes.len() - before + ENTRY_OVERHEAD_BYTES
    }

    pub fn close(self) -> ClosedCommands<S> {
        let Commands { bytes, entries, ends, has_outdated, has_tracked, has_announced, deadline_min_ms } =
            self;
        let bytes = Bytes::from(bytes);
        Commands { bytes, entries, ends, has_outdated, has_tracked, has_announced, deadline_min_ms }
    }
}

/// The progress of withdrawing a batch, that is, of making sure that its commands are never executed under
/// its sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Withdrawal {
    /// The batch is sent with its commands.
    None,
    /// The batch is to be resent without its commands. That only consumes the sequence number, or fetches the
    /// replies if an earlier attempt was executed.
    Requested,
    /// The batch is certain never to be executed, and its commands are waiting to be rerouted. Its sequence
    /// number, if it had one, was consumed by an empty batch.
    Confirmed,
}

/// The progress of the latest attempt to send a batch.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// The id under which the batch was sent; the reply carries it.
    pub id: BatchId,
    /// The time, in milliseconds, when the batch was sent or last received a chunk of its reply.
    pub active_at_ms: u64,
    /// The number of commands whose replies have been delivered.
    pub answered: usize,
    /// The tracked keys that were reported for commands whose replies have not arrived yet.
    pub tracked_reads: Bytes,
    /// True if the read batch is executed, and some of its replies wait for a commit. It then holds up no further batch.
    pub awaits_commit: bool,
    /// True if the attempt only withdraws the batch, and so carries no commands.
    pub is_withdrawal: bool,
}

/// A batch that accepts no further commands, and whose reply has not fully arrived yet.
#[derive(Debug)]
pub(super) struct ClosedBatch<S> {
    /// The sequence number of the batch, or 0 for a read batch.
    pub seq: Seq,
    pub commands: ClosedCommands<S>,
    pub withdrawal: Withdrawal,
    pub attempt: Attempt,
    /// The time, in milliseconds, at which the batch was first sent.
    pub first_sent_ms: Option<u64>,
    /// True if the commands that are left in the batch wait for a script, however long that runs.
    pub outwaits_script: bool,
}

impl<S: Recipient> ClosedBatch<S> {
    pub fn new(seq: Seq, commands: OpenBatch<S>) -> Self {
        Self {
            seq,
            commands: commands.close(),
            withdrawal: Withdrawal::None,
            attempt: Attempt::default(),
            first_sent_ms: None,
            outwaits_script: false,
        }
    }

    pub fn weight(&self) -> usize {
        self.commands.weight()
    }

    /// Returns true if any client still waits for a reply from this batch.
    pub fn is_awaited(&self) -> bool {
        self.commands.entries.iter().any(|e| e.sink.is_some())
    }

    /// Returns true if the batch is certain never to be executed, so that its commands may be rerouted.
    pub fn is_withdrawn(&self) -> bool {
        self.withdrawal == Withdrawal::Confirmed
    }

    /// Makes all further attempts send the batch without its commands.
    pub fn request_withdrawal(&mut self) {
        if self.withdrawal == Withdrawal::None {
            self.withdrawal = Withdrawal::Requested;
        }
    }

    /// Drops the commands if no client waits for them any more, so that the batch is resent empty. Returns
    /// the weight freed, in bytes.
    pub fn withdraw_if_abandoned(&mut self) -> usize {
        if self.is_awaited() {
            return 0;
        }
        self.request_withdrawal();
        std::mem::take(&mut self.commands).weight()
    }
}

impl<S: Recipient> Pending<ClosedBatch<S>> {
    /// Returns true if the batch is waiting to be sent or resent.
    pub(super) fn needs_sending(&self) -> bool {
        !self.is_in_flight() && !self.is_withdrawn()
    }

    /// Returns true if the commands are certain never to be executed in this batch, although it may still have to use up its number.
    pub(super) fn is_given_up(&self) -> bool {
        let has_no_attempt = !self.is_in_doubt() && (!self.is_in_flight() || self.attempt.is_withdrawal);
        self.is_withdrawn() || self.withdrawal == Withdrawal::Requested && has_no_attempt
    }

    /// Returns true if the batch's commands may have been executed, or may still be by an attempt already
    /// made.
    pub(super) fn may_be_executed(&self) -> bool {
        self.may_have_arrived() && !self.is_withdrawn()
    }
}
