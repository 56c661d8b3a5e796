//! The replicated state of a group, and the format of the log entries that change it.
//!
//! Every replica runs this code, and none of it evaluates commands: applying an entry only copies its
//! effects.

pub mod counts;
pub mod effects;
#[cfg(test)]
mod fuzz;
pub mod garbage;
pub mod memory;
pub mod patch;
pub mod record_cache;
mod scan;
pub mod sessions;
pub mod sizes;
pub mod snapshot;
pub mod state;

pub use crate::engine::Direction;
pub use scan::Span;
