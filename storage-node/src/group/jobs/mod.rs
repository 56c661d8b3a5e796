//! The parts of a *job*: a long command that runs on another thread, over a snapshot (docs/internals/jobs.md).
//!
//! The evaluator starts and ends jobs, and `execution` runs their commands. This module has what they share.

mod link;
pub mod records;
mod spool;
mod stage;
mod threads;

pub use self::{
    link::{Link, Parcel, RunningScript},
    spool::{Encoded, LongReply, Replies, Spool},
    stage::Stage,
    threads::{reserve, spawn},
};
