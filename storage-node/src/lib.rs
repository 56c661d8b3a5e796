//! The storage node: hosts many Raft groups on one shared log, with one RocksDB database per group.
//!
//! Each module uses only those below it in this list:
//!
//! - `offline`: recovering a stopped node, and rebuilding a backup, for the command line.
//! - `node`: the process. It opens the data directory, listens, and runs the replicas that meta placed here.
//! - `services`: the gRPC services, through which all requests arrive.
//! - `backup`: writes copies and log tails to the archive.
//! - `transfer`: takes the data of slots out of a group, and puts it into another.
//! - `replicas`: the running replicas, by group.
//! - `group`: one replica, a small single-threaded Redis whose effects are replicated by Raft.
//! - `events`: the subscriptions of pub/sub.
//! - `engine`: RocksDB.
//! - `paths`, `options`: the data directory's layout and the configuration.

mod backup;
mod engine;
mod events;
mod group;
mod node;
mod offline;
mod options;
mod paths;
mod replicas;
mod services;
mod transfer;

pub use group::Blocking;
pub use node::{Addresses, TestSwitches, cluster_of};
pub use offline::{
    contents::{GroupContents, contents},
    rebuild, recover,
};
pub use options::{Durability, Options, Reads};
