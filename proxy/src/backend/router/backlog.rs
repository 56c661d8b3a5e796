//! The backlog of a group: the commands that have not been sent yet, in batches that are still being filled.
//!
//! Commands are queued in *pairs* of batches, one of reads and one of writes. A batch without a write needs
//! no log entry, so a read joins the read batch, which does not wait for durability. The exception is a read
//! whose connection already has a command in the write batch of the same pair: it joins the write batch,
//! because the read batch is sent first and a connection's commands must keep their order.

use std::collections::VecDeque;

use super::{
    Recipient,
    batch::{Entry, OpenBatch, Payload},
};
use crate::backend_api::ClientId;

/// The maximum number of commands in a write batch that are searched for a read's connection. If the batch is
/// longer, the read simply joins it: order is kept, and the read waits no longer than the writes do.
const CLIENT_SEARCH_MAX: usize = 64;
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
    fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.writes.is_empty()
    }

    /// Returns true if either batch has reached `batch_bytes_max`.
    fn is_full(&self, batch_bytes_max: usize) -> bool {
        self.reads.bytes.len().max(self.writes.bytes.len()) >= batch_bytes_max
    }

    /// Returns true if the write batch contains a command of `client`, or is too long to be searched.
    fn may_have_write_of(&self, client: ClientId) -> bool {
        let entries = &self.writes.entries;
        entries.len() > CLIENT_SEARCH_MAX
            || entries.iter().any(|e| e.sink.as_ref().is_some_and(|sink| sink.client() == client))
    }
}

/// The two kinds of batches, which have separate limits on how many may be in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchKind {
    Reads,
    Writes,
}

/// The open batches of one group, oldest first.
#[derive(Debug)]
pub(super) struct Backlog<S> {
    /// The pairs of open batches. No pair is empty.
    pairs: VecDeque<Pair<S>>,
    read_capacity: Capacity,
    write_capacity: Capacity,
}

impl<S: Recipient> Backlog<S> {
    pub fn new() -> Self {
        Self {
            pairs: VecDeque::new(),
            read_capacity: Capacity::default(),
            write_capacity: Capacity::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Appends a command, and returns the number of bytes by which the backlog's weight grows.
    pub fn push(&mut self, entry: Entry<S>, payload: &Payload<'_>, batch_bytes_max: usize) -> usize {
        if self.pairs.back().is_none_or(|pair| pair.is_full(batch_bytes_max)) {
            self.pairs.push_back(Pair { reads: OpenBatch::default(), writes: OpenBatch::default() });
        }
        let pair = self.pairs.back_mut().expect("a pair was just added if there was none");
        let client = entry.sink.as_ref().map_or(0, Recipient::client);
        let (batch, capacity) = if entry.write || pair.may_have_write_of(client) {
            (&mut pair.writes, self.write_capacity)
        } else {
            (&mut pair.reads, self.read_capacity)
        };
        capacity.prepare(batch);
        batch.push(entry, payload)
    }

    /// Cuts the next read batch into at most `parts_max` batches, between the commands of different clients.
    pub fn divide_reads(&mut self, parts_max: usize) {
        let Some(pair) = self.pairs.front_mut().filter(|pair| parts_max > 1 && pair.reads.entries.len() > 1)
        else {
            return;
        };
        let (mut parts, mut last_client) = (Vec::new(), None);
        std::mem::take(&mut pair.reads).each(|entry, encoded| {
            let client = entry.sink.as_ref().map(Recipient::client);
            if parts.len() + 1 < parts_max && client != last_client && !pair.reads.is_empty() {
                parts.push(Pair { reads: std::mem::take(&mut pair.reads), writes: OpenBatch::default() });
            }
            last_client = client;
            pair.reads.push(entry, &Payload::Encoded(encoded));
        });
        parts.into_iter().rev().for_each(|part| self.pairs.push_front(part));
    }

    /// Returns the kind of the batch that `pop` would return.
    pub fn next_kind(&self) -> Option<BatchKind> {
        self.pairs
            .front()
            .map(|pair| if pair.reads.is_empty() { BatchKind::Writes } else { BatchKind::Reads })
    }

    /// Removes and returns the batch that is to be sent next.
    pub fn pop(&mut self) -> Option<OpenBatch<S>> {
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
        Some(batch)
    }

    /// Calls `edit` with every open batch, in order, and then drops the pairs that have become empty.
    pub fn edit_batches(&mut self, mut edit: impl FnMut(&mut OpenBatch<S>)) {
        self.pairs.retain_mut(|pair| {
            edit(&mut pair.reads);
            edit(&mut pair.writes);
            !pair.is_empty()
        });
    }

    /// Removes and returns all batches, in the order of sending.
    pub fn take_all(&mut self) -> impl Iterator<Item = OpenBatch<S>> + use<S> {
        let pairs = std::mem::take(&mut self.pairs);
        pairs.into_iter().flat_map(|pair| [pair.reads, pair.writes]).filter(|batch| !batch.is_empty())
    }
}
