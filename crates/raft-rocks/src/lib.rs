//! Raft for data groups and for meta: one `openraft` type configuration, one write-ahead log for all groups
//! of a node, and two streams per peer that all groups share.
//!
//! Storage nodes and meta nodes use this crate to run their replicas. [`log`] and [`network`] state the
//! invariants. The crate does not interpret entries and opens no sockets itself.

pub mod config;
mod early_election;
pub mod log;
pub mod network;
mod only_voter;
mod purge;
mod quorum_loss;
mod quorum_room;
mod status;
mod transfer;
pub mod types;

pub use config::{RaftTimings, enable_elections, raft_config};
pub use early_election::elect_early;
pub use log::{
    AdaptiveExecutor, Durability, GroupLog, InlineExecutor, LogExecutor, LogOptions, LogStore, LogUsage,
    SimDisk, TimedExecutor,
};
pub use network::{
    CLOCK_SKEW_MAX_MS, Dial, ENTRY_BYTES_MAX, GroupNetwork, HeartbeatWatchdog, NodeHealth, PeerNetwork,
    PeerService, Peers, RaftHandle, Registry, ShortLease, WatchedThreads, lease_within, raft_handle,
    run_heartbeat_timer,
};
pub use only_voter::make_only_voter;
pub use openraft::{ChangeMembers, Precondition, RaftSnapshotBuilder, errors, storage::RaftStateMachine};
pub use purge::purge_log;
pub use quorum_loss::{quorum_read, send_heartbeat};
pub use quorum_room::{QuorumRoom, quorum_room};
pub use status::{RoleWatch, answering, follows, holds_lease, lag, leader_member, leads_as, metrics};
pub use transfer::{has_majority_without_leader, resign, successor, transfer_leadership, transfer_to};
pub use types::*;
