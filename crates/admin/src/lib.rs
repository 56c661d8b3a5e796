//! Administration of a cluster: its status, its diagnosis and the steps of a restore. Returns data, and prints nothing.
//!
//! [`Admin`] calls meta. [`Overview`] is everything that meta reports, and [`rows`] arranges it for tables and JSON.
//! Protobuf messages and gRPC statuses do not leave this crate.

mod api;
pub mod doctor;
pub mod moves;
pub mod names;
mod overview;
mod processes;
pub mod replicas;
mod reports;
pub mod restore;
pub mod roles;
pub mod rows;
#[doc(hidden)]
pub mod sample;

pub use self::{
    api::{Admin, AdminError, Snapshot},
    overview::Overview,
    reports::{
        BehindFormat, ChangeReply, Coordinator, Health, Member, Members, MetaNodeReply, Process, ProcessInfo,
        ProxyHealth, ReplicaReport, RunningCopy, StoreHealth,
    },
};
