//! The Raft transport between nodes. All groups share two bidirectional streams per peer: one for entries,
//! and one for heartbeats and votes, which must not queue behind entries. Snapshots use separate connections.
//!
//! ```text
//!  openraft ─► PeerNetwork ─► Mux (one a peer) ══ RaftFrame[items of all groups] ══► PeerService
//!  (a group,      append streams,    outbox ─► whatever queued goes                   per stream an ordered
//!   a target)     votes, …           into the next frame                              channel ─► raft.stream_append
//! ```
//!
//! Invariants:
//! - Items of one stream id arrive in order; replies of an append stream come in order.
//! - Every wait is bounded: calls have deadlines, and streams have an idle timeout while a reply is pending.
//! - Peers of another cluster, which uses the same ids, are refused: see [`Registry::cluster`].
//! - A malformed frame closes only the connection on which it arrived.
//! - One timer sends the heartbeats of all leaders: see [`run_heartbeat_timer`].
//! - Leaders keep sending heartbeats for a while when their thread is busy: see [`HeartbeatWatchdog`].
//! - A replica whose directory may be an older copy neither votes nor leads: see [`Registry::withhold_votes`].
//! - A store is dialled at its current address, not at the one in the membership: see
//!   [`Peers::set_addresses`].
//! - Every frame carries its sender's clock, disk state and reports of unreachable leaders: see [`NodeHealth`].
//! - At most one follower of a group gets its entries late, in batches: see `late_follower`.
//! - A broken or timed-out exchange has an unknown outcome: the request may have arrived.

mod append;
mod clocks;
mod codec;
mod contradiction;
#[cfg(test)]
mod fuzz;
mod handle;
mod heartbeat_timer;
mod heartbeat_watchdog;
mod lag_limit;
mod late_follower;
mod mux;
mod node_health;
mod outbox;
mod peer;
mod pieces;
mod promise;
mod registry;
mod server;
mod short_lease;
mod snapshot;
mod spool;
mod vote_gate;

pub use clocks::CLOCK_SKEW_MAX_MS;
pub use handle::{RaftHandle, raft_handle};
pub use heartbeat_timer::run_heartbeat_timer;
pub use heartbeat_watchdog::{HeartbeatWatchdog, WatchedThreads};
pub use mux::{Dial, Peers};
pub use node_health::NodeHealth;
pub use peer::{GroupNetwork, PeerNetwork};
pub use registry::Registry;
pub use server::PeerService;
pub use short_lease::{ShortLease, lease_within};

/// The maximum size of an entry's payload, in bytes. A larger entry could not be sent to followers and would
/// block all later entries of its group.
pub const ENTRY_BYTES_MAX: usize = (1 << 30) + (32 << 20);
/// The maximum size of a Raft gRPC message in bytes: one entry or snapshot chunk plus its framing.
pub(crate) const MESSAGE_BYTES_MAX: usize = ENTRY_BYTES_MAX + (32 << 20);
