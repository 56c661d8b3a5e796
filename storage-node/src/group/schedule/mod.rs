//! The batches that wait at a leader, and the choice of its next action. This module knows nothing of Raft, RocksDB or a clock.

mod next;
mod table;

pub use next::{Action, ENTRY_BYTES_MAX, Rest, Slice, State};
pub use table::{Table, Wait, Waits};
