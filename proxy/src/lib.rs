//! The proxy: speaks RESP to clients, holds no data, and routes every command to the group that serves its
//! slot.
//!
//! ```text
//! server ─► connection ─► command ─┬─► local     (answered by the proxy)
//!               ▲                  └─► forward ─► backend_api ─► backend ─► storage nodes
//!               └──────────────── replies ─────────────┘
//! ```
//!
//! The modules in layers, lowest first. Each module imports only those listed before it.
//!
//! - `renames`: the commands that are renamed or disabled.
//! - `options`: the configuration of the process.
//! - `routing`: the topology from meta: which group serves a slot, and which proxy is announced for it.
//! - `transport`: leader tracking, backoff and streams to storage nodes.
//! - `export`: freezes all groups at one instant and joins their keys into one RDB file.
//! - `backend_api`: the traits through which the client half uses the backend.
//! - `gates`: admits commands by the time that they cost a leader, fairly among connections.
//! - `backend`: batches, sends and retries commands.
//! - `stats`: counters, histograms, the slow log and latency events.
//! - `users`: the ACL users, a connection's login, and the ACL log.
//! - `clients`: the registry of connected clients, their message queues, MONITOR and CLIENT PAUSE.
//! - `readings`: which cluster clients have read the slots.
//! - `settings`: the parameters of CONFIG.
//! - `pubsub`: subscriptions and published messages.
//! - `tracking`: client-side caching.
//! - `cursors`: the rows of aggregations that clients have yet to read.
//! - `requests`: sends commands to one or many groups and merges their replies.
//! - `cluster`: the proxies as nodes of a Redis Cluster, and changes through meta.
//! - `worker`: the state of the process and of each worker thread.
//! - `auditing`: the records of clients in the audit trail.
//! - `authorization`: records ACL denials, changes users, and applies new users to connected clients.
//! - `connection`: one client's socket, reply queue, session and command context.
//! - `forward`: forwards a client's command to the groups of its keys.
//! - `local`: the commands that the proxy executes itself.
//! - `command`: admits a request and dispatches it to `forward` or `local`.
//! - `inspection`: finds what would stop the start, for `--check-config`.
//! - `server`: starts and stops the process, and accepts clients.

mod auditing;
mod authorization;
mod backend;
mod backend_api;
mod clients;
mod cluster;
mod command;
mod connection;
mod cursors;
mod export;
mod forward;
mod gates;
mod inspection;
mod local;
mod options;
mod pubsub;
mod readings;
mod renames;
mod requests;
mod routing;
mod server;
mod settings;
mod stats;
mod tracking;
mod transport;
mod users;
mod worker;

pub use options::{Options, PortTls};
pub use renames::Renames;
pub use server::{Addresses, FirstClient, Switches};
pub use settings::{Effect, check_parameter, parse_memory, password_hash};
