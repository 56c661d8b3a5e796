//! One replica of one group: its replicated state, its Raft state machine, and the evaluator that executes
//! commands while the replica leads.
//!
//! Each module uses only those above it in this list:
//!
//! - `queues`: batches and requests on their way in, and replies on their way out.
//! - `schedule`: the batches that wait at a leader, and the choice of its next action.
//! - `store`: the replicated state, and the format of the log entries that change it.
//! - `observers`: clients that watch keys, are blocked on them, or cache them.
//! - `loans`: the keys that groups lend each other, and the queue of the commands that wait for them.
//! - `jobs`: the threads, records and long replies of the commands that run beside the evaluator.
//! - `journal`, `marker`: the commands that have changed the data, and the state of a live import.
//! - `regions`: the standbys and earlier origins that the group remembers.
//! - `view`: the transaction of one command, over the state and the leader's uncommitted writes.
//! - `assignment`: the slots, namespace rules and libraries that meta assigns, and the facts about the cluster.
//! - `slot_states`: the slots that are loading, and so serve no commands.
//! - `move_record`: the group's part in its latest move of slots.
//! - `shared`: the state, settings and handles that the tasks of a replica share.
//! - `machine`: the state machine that Raft drives.
//! - `execution`: the commands of one batch, including transactions and scripts.
//! - `evaluator`: the leader's task, which turns batches into log entries and sends the replies.
//! - `replica`: starting and stopping all of this, checkpoints, and membership changes.

mod assignment;
mod evaluator;
mod execution;
mod jobs;
pub mod journal;
mod loans;
mod machine;
pub mod marker;
pub mod move_record;
mod observers;
mod queues;
pub mod regions;
mod replica;
mod schedule;
mod shared;
pub mod slot_states;
mod store;
mod view;

pub use assignment::{
    Addresses, AssignedLibraries, Desired, Facts, StartedMove, libraries as stored_libraries,
};
pub use execution::scripts::{store_scripts, stored_scripts};
pub use jobs::records::drop_staged;
pub use machine::{Blocking, FlushPermit, FreezeResult};
pub use queues::{Destination, HoldRequest, Incoming, LoadTarget, Post, Release, ReplyQueue, Request};
pub use replica::{ArchivedIndexes, CutOff, Damaged, Patience, Replica, ReplicaConfig, Scrubs};
pub use shared::{
    CommitDelay, DiskSpace, DiskUsage, GroupStats, IndexFigures, Load, Shared, Thread, Workers,
};
#[cfg(test)]
pub use store::effects::EffectsBuilder;
pub use store::{
    effects::{Effects, Op},
    memory::Pool,
    record_cache::RecordCache,
    sizes::is_size_record,
    state::{Applied, GroupState, applied_record, is_applied_record, stored_applied},
};

/// The sequence number of an entry within one leadership, counted from 1. The number 0 stands for the
/// committed state.
type EntrySeq = u64;
