//! The batches that wait at a leader, the choice of its next action, and the division of its time. This module knows nothing of
//! Raft, RocksDB or a clock.

mod barriers;
mod next;
mod progress;
mod table;
mod work_limits;

pub use barriers::{Age, Barriers};
pub use next::{Action, Barrier, ENTRY_BYTES_MAX, Rest, Slice, State};
pub use progress::{NOTICE_EVERY, Progress};
pub use table::{Table, Wait, Waits};
pub use work_limits::WorkLimits;
