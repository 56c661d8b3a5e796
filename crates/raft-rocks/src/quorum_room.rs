//! The room that a majority of a group has for its leader's entries.

use std::time::Duration;

use openraft::storage::RaftStateMachine;
use proto::v1::EntryRoom;

use crate::{
    NodeHealth,
    status::answering,
    types::{Raft, TypeConfig, WatchReceiver as _},
};

/// The bytes below which the disks of a majority count as full.
const FULL_BELOW: u64 = 1 << 20;

/// The size of the largest entry that can be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumRoom {
    pub bytes: u64,
    /// True if the disks are full, and only the room that the logs have already allocated is left.
    pub is_last: bool,
}

impl QuorumRoom {
    pub const AMPLE: Self = Self { bytes: u64::MAX, is_last: false };
}

/// Returns the room that the followers have reported to this leader, and asks them for their last room if it is needed.
/// `skips_silent` leaves out the followers that do not answer. The room is unlimited when the rest is no majority, so
/// that clients hear of the lost quorum and not of a full disk.
pub fn quorum_room<SM: RaftStateMachine<TypeConfig>>(
    raft: &Raft<SM>,
    health: &NodeHealth,
    skips_silent: bool,
) -> QuorumRoom {
    let little = health.little_rooms();
    if little.is_empty() {
        return QuorumRoom::AMPLE;
    }
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.membership();
    let fresh = Duration::from_millis(2 * raft.config().election_timeout_max);
    let running: Vec<_> = answering(&metrics, fresh).chain([metrics.id]).collect();
    let of_majority = |bytes: fn(&EntryRoom) -> u64| {
        let of_voter =
            |id| members.get_node(id).and_then(|node| little.get(&node.store)).map_or(u64::MAX, bytes);
        let of_configs = members.get_joint_config().iter().filter_map(|voters| {
            let mut rooms: Vec<u64> =
                voters.iter().filter(|id| !skips_silent || running.contains(id)).map(of_voter).collect();
            rooms.sort_unstable();
            rooms.into_iter().nth_back(voters.len() / 2)
        });
        of_configs.min().unwrap_or(u64::MAX)
    };
    match of_majority(|room| room.bytes) {
        bytes @ FULL_BELOW.. => QuorumRoom { bytes, is_last: false },
        _ => {
            health.ask_for_last_room();
            QuorumRoom { bytes: of_majority(|room| room.bytes.max(room.last_bytes)), is_last: true }
        }
    }
}
