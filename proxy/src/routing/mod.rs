//! The proxy's copy of the cluster topology: which group serves each slot, which proxy is announced as its
//! master, and the link to meta that keeps both current.
//!
//! ```text
//! meta ─► link (one per process) ─► Topologies ─► Routes ─┬─► slot → group → replicas
//!                                                         └─► Announced: slot → master
//! ```
//!
//! This module sends no command, and depends on no other module of the proxy.

mod allowances;
mod announced;
mod error;
mod link;
mod masters;
mod routes;
#[cfg(test)]
mod tests;
mod topologies;

pub use self::{
    allowances::Allowances,
    announced::{Announced, Relation},
    error::RouteError,
    link::{LinkOptions, link},
    masters::{Masters, digest},
    routes::{RoutedGroup, Routes},
    topologies::{Topologies, Topology},
};
