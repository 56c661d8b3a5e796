//! The storage node: hosts many Raft groups on one shared log, with one RocksDB database per group.
//!
//! - `group` is one replica: a small single-threaded Redis whose effects are replicated by Raft.
//! - `node` starts the process and runs the replicas that meta placed here.
//! - `engine` wraps RocksDB.
//! - `data_service` receives commands from proxies; `events` handles their pub/sub, and `export` their
//!   requests for an RDB file.
//! - `backup` writes copies and log tails to the archive.

mod backup;
mod contents;
mod data_service;
mod engine;
mod events;
mod export;
mod faults;
mod group;
mod metrics;
mod node;
mod options;
mod proxy_stream;
pub mod rebuild;
pub mod recover;
mod restore_service;

pub use contents::{GroupContents, contents};
pub use faults::Faults;
pub use group::Blocking;
pub use node::{Addresses, TestSwitches, cluster_of};
pub use options::{Durability, Options, Reads};
