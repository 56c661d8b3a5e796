//! The deterministic simulation. It runs the real meta, storage-node and proxy code together with clients on
//! one thread, over a simulated network, clock and disk. The same seed always gives the same history.
//!
//! ```text
//!  client-1 … client-n          nemesis: crashes, lost disks, partitions, delays, wrong clocks
//!      │ RESP                      │ between two steps of a millisecond
//!      ▼                           ▼
//!  proxy-1 proxy-2 ── gRPC ── store-1 store-2 store-3 ── gRPC ── meta-1 …     (turmoil hosts)
//!      │                           │                                │
//!      └─ env: clock, randomness, network                           └─ SimDisk under each log
//! ```
//!
//! Every third seed instead has three machines that each run the crate `server` ([`Layout`]): a proxy, a storage node
//! and a meta node in one process, with the in-memory channel and direct reads. Their meta nodes have configured ids,
//! and a disk that is never lost, because a meta node that picks its own id needs a thread.
//!
//! A run ends with three checks: the history is linearizable in the order of its pipelines, the replicas of each group contain
//! the same data after the faults have ended, and no process exited unexpectedly. Two runs of a seed must also
//! produce the same [`trace`]; otherwise the simulation itself is broken.
//!
//! After the recovery, the clients work again in a calm period, in which no command may fail or time out ([`progress`]).
//!
//! Three things are *not* simulated: data races (there is one thread), damage to RocksDB's files (a power
//! loss only loses memtables), and retransmission of a lost packet (in turmoil such a connection stalls until
//! its keep-alive closes it).
//!
//! Only the program `sim` may call [`run`], because it replaces the C library's randomness and clocks (see
//! [`determinism`]) and re-executes itself without address randomisation and environment. Tests and
//! developers use [`suite`], which starts a process for each run.

mod client;
mod cluster;
pub mod determinism;
mod env;
mod in_memory;
mod keyspace;
mod mover;
mod nemesis;
mod operator;
mod progress;
mod resp;
mod run;
mod search;
pub mod suite;
mod trace;
mod twins;

pub use cluster::Layout;
pub use in_memory::InMemory;
use miraft_tests::rng;
pub use nemesis::Menu;
pub use run::{Plan, Report, run};
