//! The import as a state machine without I/O (ADR 78): its state, the facts about an origin, and the rules that decide on both.
//!
//! ```text
//! None ─import─► Loading ◄─► Following ─cutover─► Finished ◄─revert─► Returning ─► Returned
//! ```
//!
//! `close` leads from every phase to `None`.

mod history;
#[cfg(test)]
mod model;
mod notes;
mod refusal;
pub mod rules;
mod statistics;
mod status;

pub use self::{
    history::{Position, ReplicationRole, Server, Source},
    notes::{Dirty, EarlierCopy, Note, Notes},
    refusal::{Loss, Refusal},
    rules::Permit,
    statistics::Statistics,
    status::{Phase, Status, TOO_FAST, Way},
};
