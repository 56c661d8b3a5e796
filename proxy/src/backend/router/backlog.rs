//! The backlog of a group: the commands that have not been sent yet, in batches that are still being filled.
//!
//! Commands are queued in *pairs* of batches, one of reads and one of writes. A read batch needs no log entry, but runs
//! again when it is resent, so it has no fixed order with any other batch. Write batches run once, in sequence.
//!
//! Invariant: the unanswered commands of a client are all in one read batch, or all in write batches. A read therefore
//! joins the write batch if that ends with a command of its client. Any other command that would break the invariant is
//! *postponed* until its client's earlier commands are answered. Other clients do not wait for it.

use std::collections::{BTreeMap, VecDeque};

use foldhash::HashMap;

use super::{
    Recipient,
    batch::{Entry, Mark, OpenBatch, Payload},
};
use crate::backend_api::ClientId;

/// The minimum and maximum number of bytes to preallocate for a new batch.
const CAPACITY_BYTES: (usize, usize) = (512, 64 * 1024);
/// The minimum and maximum number of commands to preallocate for a new batch.
const CAPACITY_COMMANDS: (usize, usize) = (4, 1024);

/// The capacity to preallocate for a new batch. It follows the size of the previous batch, to avoid
/// reallocations.
#[derive(Debug, Clone, Copy)]
struct Capacity {
    bytes: usize,
    commands: usize,
}

impl Default for Capacity {
    fn default() -> Self {
        Self { bytes: CAPACITY_BYTES.0, commands: CAPACITY_COMMANDS.0 }
    }
}

impl Capacity {
    fn prepare<S>(self, batch: &mut OpenBatch<S>) {
        if batch.bytes.capacity() == 0 {
            batch.bytes.reserve(self.bytes);
            batch.entries.reserve(self.commands);
            batch.ends.reserve(self.commands);
        }
    }

    /// Returns the capacity for the batch after `batch`: the same, or half if less than a quarter was used.
    fn after<S>(batch: &OpenBatch<S>) -> Self {
        let next = |used: usize, capacity: usize, (min, max): (usize, usize)| {
            (if used < capacity / 4 { capacity / 2 } else { capacity }).clamp(min, max)
        };
        Self {
            bytes: next(batch.bytes.len(), batch.bytes.capacity(), CAPACITY_BYTES),
            commands: next(batch.ends.len(), batch.ends.capacity(), CAPACITY_COMMANDS),
        }
    }
}

/// A read batch and a write batch that are filled at the same time. The reads are sent first.
#[derive(Debug)]
struct Pair<S> {
    reads: OpenBatch<S>,
    writes: OpenBatch<S>,
}

impl<S: Recipient> Pair<S> {
    fn of_reads(reads: OpenBatch<S>) -> Self {
        Self { reads, writes: OpenBatch::default() }
    }

    fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.writes.is_empty()
    }

    fn has_runs(&self) -> bool {
        self.reads.has_runs() || self.writes.has_runs()
    }

    /// Returns true if the pair takes no further command.
    fn is_full(&self, batch_bytes_max: usize) -> bool {
        self.reads.bytes.len().max(self.writes.bytes.len()) >= batch_bytes_max
    }
}

/// The two kinds of batches, which have separate limits on how many may be in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchKind {
    Reads,
    Writes,
}

/// The number of a client's unanswered commands, apart from postponed ones, and the kind of their batches.
#[derive(Debug, Clone, Copy)]
struct Unanswered {
    commands: usize,
    kind: BatchKind,
}

/// The open batches of one group, oldest first.
#[derive(Debug)]
pub(super) struct Backlog<S> {
    /// The pairs of open batches. No pair is empty.
    pairs: VecDeque<Pair<S>>,
    pub batch_bytes_max: usize,
    /// The clients with commands in these batches, or in those that were popped and are not answered.
    clients: HashMap<ClientId, Unanswered>,
    /// The consecutive commands of one client that end a batch of the last pair. `clients` does not count them yet.
    tail: Option<(ClientId, Unanswered)>,
    /// The postponed commands of each client, in order. No list is empty.
    postponed: BTreeMap<ClientId, OpenBatch<S>>,
    read_capacity: Capacity,
    write_capacity: Capacity,
}

impl<S: Recipient> Backlog<S> {
    pub fn new(batch_bytes_max: usize) -> Self {
        Self {
            pairs: VecDeque::new(),
            batch_bytes_max,
            clients: HashMap::default(),
            tail: None,
            postponed: BTreeMap::new(),
            read_capacity: Capacity::default(),
            write_capacity: Capacity::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Returns the clients that have unanswered commands, in no order.
    pub fn clients(&mut self) -> impl Iterator<Item = ClientId> {
        self.end_tail();
        self.clients.keys().copied()
    }

    pub fn has_commands_of(&self, client: ClientId) -> bool {
        self.clients.contains_key(&client) || self.tail.is_some_and(|(of, _)| of == client)
    }

    /// Appends or postpones a command, and returns the number of bytes by which the backlog's weight grows.
    pub fn push(&mut self, entry: Entry<S>, payload: &Payload<'_>) -> usize {
        let client = entry.sink.as_ref().expect("only awaited commands are queued").client();
        let own_kind = if entry.write { BatchKind::Writes } else { BatchKind::Reads };
        if let Some((of, tail)) = self.tail
            && of == client
            && (tail.kind == BatchKind::Writes || !entry.write)
        {
            return self.append(client, tail.kind, entry, payload);
        }
        self.end_tail();
        match self.clients.get(&client).map(|earlier| earlier.kind) {
            None => {}
            // The reads between two writes are recorded with them, so that the second write need not wait.
            Some(BatchKind::Writes) if entry.write => {
                if let Some(reads) = self.postponed.remove(&client) {
                    reads.each(|read, encoded| {
                        _ = self.append(client, own_kind, read, &Payload::Encoded(encoded))
                    });
                }
            }
            Some(_) => return self.postponed.entry(client).or_default().push(entry, payload),
        }
        self.append(client, own_kind, entry, payload)
    }

    /// Appends a command of a run, all of which go into one batch of this kind. The client has no other commands here.
    pub fn push_of_run(&mut self, kind: BatchKind, entry: Entry<S>, encoded: &[u8]) -> usize {
        let client = entry.sink.as_ref().expect("only awaited commands are queued").client();
        if entry.mark == Mark::Begins {
            self.end_tail();
        }
        self.append(client, kind, entry, &Payload::Encoded(encoded))
    }

    /// Appends a command to the last batch of this kind, as part of the tail. Returns the command's weight.
    fn append(&mut self, client: ClientId, kind: BatchKind, entry: Entry<S>, payload: &Payload<'_>) -> usize {
        let is_closed = |pair: &Pair<S>| match entry.mark {
            Mark::None => pair.is_full(self.batch_bytes_max) || pair.has_runs(),
            Mark::Begins => pair.is_full(self.batch_bytes_max) || !pair.has_runs(),
            Mark::Follows => false,
        };
        if self.pairs.back().is_none_or(is_closed) {
            self.pairs.push_back(Pair::of_reads(OpenBatch::default()));
        }
        let pair = self.pairs.back_mut().expect("a pair was just added if there was none");
        let (batch, capacity) = match kind {
            BatchKind::Reads => (&mut pair.reads, self.read_capacity),
            BatchKind::Writes => (&mut pair.writes, self.write_capacity),
        };
        capacity.prepare(batch);
        let weight = batch.push(entry, payload);
        self.tail.get_or_insert((client, Unanswered { commands: 0, kind })).1.commands += 1;
        if pair.is_full(self.batch_bytes_max) {
            self.end_tail();
        }
        weight
    }

    fn end_tail(&mut self) {
        if let Some((client, tail)) = self.tail.take() {
            let all = self.clients.entry(client).or_insert(Unanswered { commands: 0, ..tail });
            assert_eq!(all.kind, tail.kind, "client {client} has commands in both kinds of batches");
            all.commands += tail.commands;
        }
    }

    /// Records that these commands, none of which was postponed, have their results. Queues those that waited for them.
    pub fn answered<T>(&mut self, results: &[(S, T)]) {
        for results in results.chunk_by(|(one, _), (next, _)| one.client() == next.client()) {
            self.end_tail();
            let client = results[0].0.client();
            let left = self.clients.get_mut(&client).expect("an answered command was counted");
            left.commands -= results.len();
            if left.commands == 0 {
                self.clients.remove(&client);
                if let Some(postponed) = self.postponed.remove(&client) {
                    postponed.each(|entry, encoded| _ = self.push(entry, &Payload::Encoded(encoded)));
                }
            }
        }
    }

    /// Cuts the next read batch into at most `parts_max` batches, between the commands of different clients. Its
    /// [single](super::batch::Commands::singles) commands stay together, in the first.
    pub fn divide_reads(&mut self, parts_max: usize) {
        let Some(pair) = self.pairs.front_mut().filter(|pair| parts_max > 1 && pair.reads.entries.len() > 1)
        else {
            return;
        };
        let singles = pair.reads.singles();
        if singles.iter().all(|&is_single| is_single) {
            return;
        }
        let others_max = parts_max - usize::from(singles.contains(&true));
        let mut shared = OpenBatch::default();
        let mut parts = Vec::new();
        let mut last_client = None;
        let mut singles = singles.into_iter();
        std::mem::take(&mut pair.reads).each(|entry, encoded| {
            if singles.next() == Some(true) {
                shared.push(entry, &Payload::Encoded(encoded));
                return;
            }
            let client = entry.sink.as_ref().map(Recipient::client);
            if parts.len() + 1 < others_max && client != last_client && !pair.reads.is_empty() {
                parts.push(std::mem::take(&mut pair.reads));
            }
            last_client = client;
            pair.reads.push(entry, &Payload::Encoded(encoded));
        });
        for reads in parts.into_iter().rev().chain([shared]).filter(|reads| !reads.is_empty()) {
            self.pairs.push_front(Pair::of_reads(reads));
        }
    }

    /// Returns the kind of the batch that `pop` would return.
    pub fn next_kind(&self) -> Option<BatchKind> {
        self.pairs
            .front()
            .map(|pair| if pair.reads.is_empty() { BatchKind::Writes } else { BatchKind::Reads })
    }

    /// Removes and returns the batch that is to be sent next.
    pub fn pop(&mut self) -> Option<(BatchKind, OpenBatch<S>)> {
        self.end_tail();
        let kind = self.next_kind()?;
        let pair = self.pairs.front_mut()?;
        let (batch, capacity) = match kind {
            BatchKind::Reads => (std::mem::take(&mut pair.reads), &mut self.read_capacity),
            BatchKind::Writes => (std::mem::take(&mut pair.writes), &mut self.write_capacity),
        };
        *capacity = Capacity::after(&batch);
        if pair.is_empty() {
            self.pairs.pop_front();
        }
        Some((kind, batch))
    }

    /// Calls `edit` with every open batch, in order, and then drops the pairs that have become empty.
    pub fn edit_batches(&mut self, mut edit: impl FnMut(&mut OpenBatch<S>)) {
        self.end_tail();
        self.pairs.retain_mut(|pair| {
            edit(&mut pair.reads);
            edit(&mut pair.writes);
            !pair.is_empty()
        });
    }

    /// Calls `edit` with the postponed commands of each client.
    pub fn edit_postponed(&mut self, mut edit: impl FnMut(&mut OpenBatch<S>)) {
        self.postponed.retain(|_, commands| {
            edit(commands);
            !commands.is_empty()
        });
    }

    /// Removes and returns all commands, in the order of each client, and forgets those that were popped.
    pub fn take_all(&mut self) -> impl Iterator<Item = OpenBatch<S>> + use<S> {
        let Self { pairs, postponed, .. } = std::mem::replace(self, Self::new(self.batch_bytes_max));
        let batches = pairs.into_iter().flat_map(|pair| [pair.reads, pair.writes]);
        batches.chain(postponed.into_values()).filter(|batch| !batch.is_empty())
    }
}
