//! Moves a running Redis into the cluster, and back (ADR 77). Everything here is a client of both sides.
//!
//! ```text
//! in a proxy, as a Job      origin ─► replica ─► spool ─► follow ─┬─► batch ─► steps ─► cluster
//!                           origin ─► notifications ───► scan ────┘
//!                           origin ◄─ back ◄─ the change stream
//!                           Miraft ─► standby ─► spool ─► follow
//! in `miraft import`        check, compare, cutover, revert, close
//! ```
//!
//! The two never talk to each other. They meet in the notes of the marker, which any proxy reads and writes. Both leave their
//! decisions to [`machine`].

mod address;
mod back;
mod batch;
mod check;
mod close;
mod cluster;
mod compare;
mod cutover;
mod dialect;
mod digest;
mod follow;
mod halt;
mod indexes;
mod job;
mod libraries;
mod link;
mod loader;
pub mod machine;
mod master_link;
mod messages;
mod migration;
mod notifications;
mod origin;
mod page;
mod revert;
mod role;
mod saved;
mod scan;
mod servers;
mod sides;
mod spared;
mod spool;
pub mod standby;
mod steps;
mod values;
mod vector_sets;
mod warnings;
mod work;

pub use proto::v1::{ImportPlan, import_plan::Method};

use self::halt::{Halt, stop};
pub use self::{
    address::Address,
    check::{Checked, check, has_password_as_user},
    close::{close, detach},
    cluster::{Cluster, phase_change},
    compare::{Comparison, Name, compare},
    cutover::{Cutover, Switched, cut_over},
    indexes::IndexDifferences,
    job::{Host, Job},
    link::LIMITS,
    machine::{Phase, Status, Way},
    origin::Origin,
    revert::revert,
    role::ORIGIN_USER,
    saved::SavedFiles,
    sides::{continues_copy, lag_test, other_master, problem_at_origin},
    warnings::SKIPPED_DATA,
};
