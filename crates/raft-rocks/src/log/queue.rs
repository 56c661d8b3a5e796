//! The queue of log operations that groups pass to the log writer.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};
use topology::GroupId;

use super::index::{GroupState, memory_bytes};
use crate::types::{Entry, IOFlushed, LogId, Vote};

/// The log state of one group, shared between the group's tasks and the log writer.
#[derive(Debug)]
pub(super) struct GroupShared {
    pub id: GroupId,
    /// The group's log index. The lock is held briefly and never across an await.
    pub state: Mutex<GroupState>,
}

pub(super) type Done = oneshot::Sender<std::io::Result<()>>;

pub(super) enum Op {
    Append { group: Arc<GroupShared>, entries: Vec<Entry>, done: IOFlushed },
    Vote { group: GroupId, vote: Vote, done: Done },
    Truncate { group: GroupId, last: Option<LogId>, done: Done },
    Purge { group: GroupId, upto: LogId },
    Remove { group: GroupId, done: Done },
    Rotate { done: Done },
}

impl Op {
    /// Returns the memory size of the operation's entries, in bytes.
    pub fn bytes(&self) -> u64 {
        match self {
            Op::Append { entries, .. } => {
                entries.iter().map(|entry| memory_bytes(&entry.payload) as u64).sum()
            }
            _ => 0,
        }
    }
}

#[derive(Default)]
struct State {
    ops: Vec<Op>,
    /// The groups whose commit position has changed. It is written together with the next operation.
    committed: Vec<Arc<GroupShared>>,
    /// True while the writer is idle and must be woken.
    asleep: bool,
    /// The first time since the last drain at which [`Queue::busy_for`] found the writer at work.
    seen_busy: Option<Instant>,
}

/// The queue of operations for the log writer.
///
/// The queue has no limit of its own. A follower receives a bounded number of appends at a time. A leader's
/// entries may commit without this log, so proposers must check
/// [`LogStore::unsynced_bytes`](super::LogStore::unsynced_bytes) first. Groups wait for all other operations
/// except purges, which are rare.
pub(super) struct Queue(Mutex<State>);

impl Queue {
    pub fn new() -> Self {
        Self(Mutex::new(State { asleep: true, ..State::default() }))
    }

    /// Queues an operation. Returns true if the writer is idle and must be woken.
    #[must_use]
    pub fn push(&self, op: Op) -> bool {
        let mut state = self.0.lock();
        state.ops.push(op);
        std::mem::take(&mut state.asleep)
    }

    /// Schedules a group's commit position to be written together with the next operation.
    pub fn push_committed(&self, group: Arc<GroupShared>) {
        self.0.lock().committed.push(group);
    }

    /// Returns the time for which calls of this method have found the writer at the same operations.
    pub fn busy_for(&self) -> Duration {
        let mut state = self.0.lock();
        if state.asleep { Duration::ZERO } else { state.seen_busy.get_or_insert_with(Instant::now).elapsed() }
    }

    /// Marks the writer idle and returns true, unless an operation is queued.
    pub fn rest(&self) -> bool {
        let mut state = self.0.lock();
        state.seen_busy = None;
        state.asleep = state.ops.is_empty();
        state.asleep
    }

    /// Moves all queued work into the two empty vectors. Returns false and marks the writer idle if no
    /// operation is queued.
    pub fn drain(&self, ops: &mut Vec<Op>, committed: &mut Vec<Arc<GroupShared>>) -> bool {
        let mut state = self.0.lock();
        state.seen_busy = None;
        if state.ops.is_empty() {
            state.asleep = true;
            return false;
        }
        std::mem::swap(&mut state.ops, ops);
        std::mem::swap(&mut state.committed, committed);
        true
    }
}
