//! Administration of a cluster: its status, its activity, and the checks before a change. Returns data, and prints nothing.
//!
//! [`Admin`] calls meta. [`Overview`] is everything that meta reports, and [`rows`] arranges it for tables and JSON.
//! Only protobuf messages with plain figures leave this crate.

pub mod activity;
pub mod announcements;
mod api;
pub mod diagnostics;
pub mod erase;
pub mod growth;
pub mod integrity;
pub mod listeners;
pub mod moves;
pub mod names;
mod overview;
pub mod processes;
pub mod redis_replicas;
pub mod regions;
pub mod replicas;
mod reports;
pub mod rows;
#[doc(hidden)]
pub mod sample;
mod servers;
pub mod stores;

pub use self::{
    api::{Admin, AdminError, Snapshot},
    overview::Overview,
    reports::{
        BehindFormat, ChangeReply, Coordinator, Health, Member, Members, MetaNodeReply, Process, ProcessInfo,
        ProxyHealth, ReplicaReport, RunningCopy, StoreHealth, best_view,
    },
};
pub use proto::v1::place_leaders_request::Place;
pub use proto::v1::{ImportPhase, ImportReport, Region, region::Relation};
