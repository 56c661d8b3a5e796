//! The proxy: speaks RESP to clients, holds no data, routes every command to the group that
//! serves its slot.
//!
//! ```text
//! listener ─► connection ─► execute ─┬─► local (the proxy itself), cluster (CLUSTER …)
//!                ▲                   ├─► gather, scan (several groups)
//!                │                   └─► backend_api ─► backend ─► storage nodes
//!                └────── replies ────────────┘
//! pubsub: messages between clients, by way of storage nodes
//! server: one process · worker: one thread · shared: what workers share
//! ```

mod authorization;
mod backend;
mod backend_api;
mod clients;
mod cluster;
mod command;
mod connection;
mod forward;
mod local;
mod options;
mod pubsub;
mod requests;
mod routing;
mod server;
mod settings;
mod stats;
mod tracking;
mod transport;
mod users;
mod worker;

pub use options::Options;
pub use server::{Addresses, run, serve};
