//! One replica of one group: its state, its state machine under Raft, and its evaluator.

mod bookmarks;
mod counts;
pub mod effects;
mod evaluator;
mod execute;
mod heap;
mod idle;
mod inbox;
mod machine;
mod memory;
mod pacer;
mod patch;
mod ranges;
mod replica;
mod room;
mod scope;
mod sessions;
mod state;
#[cfg(test)]
mod state_tests;
mod tracking;
mod view;
mod voids;
mod waiters;
mod watch;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use daemon::env::{Clock, Entropy};
use parking_lot::Mutex;
use raft_rocks::{CommittedLeaderId, Member, Membership, NodeId, Raft, Vitals};
use tokio::sync::Notify;
use topology::{Classes, Group, Namespaces, ReplicaId, SlotSet, namespace};

pub use execute::scripts::libraries_version;
pub use inbox::{Incoming, ReplyQueue};
pub use machine::{Blocking, StateMachine};
pub use memory::Budget;
pub use pacer::Pacer;
pub use replica::{CutOff, Replica, ReplicaConfig};
pub use room::Room;
pub use state::{Applied, GroupState, stored_applied};

use crate::{events::Hub, faults::Faults, options::Reads};
use inbox::Inbox;
use memory::Share;

/// The function libraries that meta has assigned to all groups.
#[derive(Debug, Default)]
pub struct Assigned {
    /// The version of the libraries; 0 until meta has sent any.
    pub version: u64,
    /// The libraries, encoded as groups store them.
    pub encoded: bytes::Bytes,
}

impl Assigned {
    pub fn new<'a>(version: u64, libraries: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self { version, encoded: execute::scripts::encode(libraries) }
    }
}

/// The configuration that meta wants the group to have, as this node last received it.
#[derive(Debug, Default)]
pub struct Desired {
    pub version: u64,
    /// The format number in which the cluster writes logs and state.
    pub format: u32,
    pub slots: SlotSet,
    /// The group's replicas, in meta's order. Empty if the node of any replica is unknown.
    pub members: Vec<(NodeId, Member)>,
    /// The number of replicas that the group should have once there are enough nodes.
    pub replication: usize,
    /// Further replicas that meta still lists, but that `miraft recover` has excluded from the group for
    /// good.
    pub cut_off: Vec<NodeId>,
    pub libraries: Arc<Assigned>,
    /// The classes of keyspace events to publish.
    pub notifications: Classes,
    pub namespaces: Namespaces,
}

impl Desired {
    /// Returns the replicas that should be voters, given the current voters.
    fn voters(&self, voting: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let replicas: Vec<ReplicaId> = self.members.iter().map(|(id, _)| ReplicaId(*id)).collect();
        let voting = voting.iter().copied().map(ReplicaId).collect();
        let voters = Group::voters(&replicas, self.replication, &voting);
        voters.into_iter().map(|id| id.0).collect()
    }

    /// Returns true if the Raft membership matches the desired one, or if the desired one is not known yet.
    fn is_settled(&self, members: &Membership) -> bool {
        let [voting] = &members.get_joint_config()[..] else { return self.members.is_empty() };
        let wanted: BTreeSet<NodeId> = self.members.iter().map(|(id, _)| *id).collect();
        wanted.is_empty() || members.nodes().map(|(id, _)| id).eq(&wanted) && *voting == self.voters(voting)
    }
}

/// Counters of one replica.
#[derive(Debug, Default)]
pub struct GroupStats {
    pub expired_keys: AtomicU64,
}

/// The state, settings and handles that the tasks of one replica share.
pub struct Shared {
    pub group: u64,
    pub replica: u64,
    /// The replicated state. The lock is held while a batch is evaluated or an entry is applied, never across
    /// an await. In practice one thread uses it; the lock exists because Raft's tasks must be `Send`.
    pub state: Mutex<GroupState>,
    /// This group's share of the memory for changes that are not in RocksDB yet.
    pub delta_share: Share,
    /// Notified whenever log entries have been applied to the state.
    pub applied: Notify,
    pub inbox: Inbox,
    pub desired: ArcSwap<Desired>,
    /// Notified whenever `desired` changes.
    pub assigned: Notify,
    /// The result of the leader's last search for keys that conflict with a changing namespace rule.
    pub namespaces: Mutex<namespace::Found>,
    /// Notified when the replica has something new to report to meta.
    pub report: Arc<Notify>,
    pub clock: Arc<dyn Clock>,
    /// The clock and disk status that other nodes have reported.
    pub vitals: Vitals,
    pub entropy: Arc<dyn Entropy>,
    pub reads: Reads,
    /// True if an entry counts as written only after the log is synced to disk.
    pub durable: bool,
    /// The time after a quorum's acknowledgement during which the leader answers reads without asking the
    /// quorum again.
    pub lease: Duration,
    pub session_idle: Duration,
    /// The longest time that a script may run.
    pub script_limit: Duration,
    /// The most memory, in bytes, that one command may allocate.
    pub command_bytes: u64,
    /// The free space on the node's disk.
    pub room: Arc<Room>,
    pub faults: Faults,
    pub stats: GroupStats,
    /// The node's Pub/Sub hub, which delivers published messages to subscribers.
    pub events: Arc<Hub>,
    /// Decides when the groups that this node leads may propose their next entries.
    pub pacer: Arc<Pacer>,
    serving: AtomicBool,
    /// True once the evaluator has ended without being asked to stop, for example because Raft failed.
    failed: AtomicBool,
    /// The last term in which this replica handed leadership to another one. It holds no read lease in that
    /// term.
    left_term: AtomicU64,
}

/// Returns the applied index that RocksDB holds, and the rest of the applied record as JSON. The JSON omits
/// log id and membership, so an entry without effects does not change it.
pub fn applied_record(db: &crate::engine::GroupDb) -> Result<(u64, Vec<u8>), state::StateError> {
    let stored = state::stored_applied(db)?;
    let index = stored.index();
    let rest = state::Applied { log_id: None, membership: Default::default(), ..stored };
    Ok((index, serde_json::to_vec(&rest).expect("the applied record serializes to JSON")))
}

/// Returns true if `key` is the RocksDB key of the applied record.
pub fn is_applied_record(key: &[u8]) -> bool {
    key == state::APPLIED_KEY
}

impl Shared {
    fn leader_hint(&self, raft: &Raft<StateMachine>) -> u64 {
        raft_rocks::leader_member(raft).map_or(0, |member| member.store)
    }

    fn slots_version(&self) -> u64 {
        self.state.lock().applied.slots_version
    }

    fn publish(&self, serving: bool) {
        let served = self.serving.swap(serving, Ordering::Relaxed);
        if served && !serving {
            self.events.close(self.group);
        }
        if served != serving {
            self.report.notify_one();
        }
    }

    /// Returns true if this replica, elected as `leader`, holds a lease, so that no other replica can be
    /// leader now.
    fn holds_lease(&self, raft: &Raft<StateMachine>, leader: &CommittedLeaderId) -> bool {
        let has_left = self.left_term.load(Ordering::Relaxed) == leader.term;
        !has_left && raft_rocks::holds_lease(raft, leader, self.lease)
    }

    /// Returns true if this replica is the leader and accepts batches.
    pub fn is_serving(&self) -> bool {
        self.serving.load(Ordering::Relaxed)
    }
}
