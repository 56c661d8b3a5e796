//! The audit trail: who has done what, when, from where and with which outcome (ADR 95).
//!
//! ```text
//! any process ─► Recorder ─► one meta node's Trail ─► those of the others ─► search
//! ```
//!
//! Invariants:
//! - Each [`Class`] has its own queue and its own files, so records only displace those of their class.
//! - A record that is dropped or deleted leaves one that says so.
//!
//! The crate deliberately does not know which acts are recorded, or which of their words are secret.

mod calls;
mod query;
mod queue;
mod record;
mod recorder;
mod trail;

pub use calls::{Found, append, append_offline, read, search};
pub use proto::v1::{AuditMatches, AuditQuery as Query};
pub use query::{LIMIT_MAX, matches};
pub use record::{Class, Outcome, Record, UNKNOWN_USER, Via, text_of};
pub use recorder::Recorder;
pub use trail::{Gaps, Positions, Segments, Trail};

/// The directory of the trail within a meta node's.
pub const DIRECTORY: &str = "audit";

/// The details of the records by which a cluster begins or ceases to take the writes of two regions.
pub const SWITCHED_HERE: &str = "take the writes, for miraft standby switch";
pub const SWITCHED_AWAY: &str = "hand the writes over, for miraft standby switch";
pub const PROMOTED: &str = "take the writes, for miraft standby promote";
