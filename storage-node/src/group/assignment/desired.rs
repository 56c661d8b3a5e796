//! The configuration that meta wants a group to have, and the link through which a replica receives it and
//! reports back.

use std::{collections::BTreeSet, sync::Arc};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use proto::v1::MoveProgress;
use raft_rocks::{Member, Membership, NodeId};
use tokio::sync::Notify;
use topology::{
    Classes, Format, Group, Namespaces, ReplicaId, SLOT_COUNT, Settings, SlotSet, moves::Move,
    namespace::ConflictCheck,
};

use super::libraries::AssignedLibraries;
use crate::group::{
    loans::Directory,
    queues::{Control, Request},
};

/// The configuration that meta wants the group to have, as this node last received it.
#[derive(Debug, Default)]
pub struct Desired {
    pub version: u64,
    /// The format in which the cluster writes logs and state.
    pub format: Format,
    pub slots: SlotSet,
    pub directory: Arc<Directory>,
    /// The group's replicas, in meta's order. Empty if the node of any replica is unknown.
    pub members: Vec<(NodeId, Member)>,
    /// The number of replicas that the group should have once there are enough nodes.
    pub replication: usize,
    /// Further replicas that meta still lists, but that `miraft recover` has excluded from the group for
    /// good.
    pub cut_off: Vec<NodeId>,
    pub libraries: Arc<AssignedLibraries>,
    /// The classes of keyspace events to publish.
    pub notifications: Classes,
    pub namespaces: Namespaces,
    pub settings: Settings,
    pub cluster_id: String,
    /// True if a listed move has the group as its source or target.
    pub has_moves: bool,
    pub started_move: Option<StartedMove>,
    /// The version at which an operator last assigned slots by hand.
    pub repaired_at: u64,
    pub check: topology::integrity::Check,
}

/// The move of a group that meta has started.
#[derive(Debug, Clone)]
pub struct StartedMove {
    pub listed: Move,
    /// The store ids and addresses of the target's replicas.
    pub target_nodes: Vec<(u64, String)>,
}

impl Desired {
    /// Returns the bytes of `maxmemory` that fall to these slots if all are equally full, or `None` without a bound.
    pub fn even_share(&self, slots: &SlotSet) -> Option<u64> {
        let share = || u128::from(self.settings.maxmemory) * slots.len() as u128 / u128::from(SLOT_COUNT);
        (self.settings.maxmemory > 0).then(|| share() as u64)
    }

    /// Returns the replicas that should be voters, given the current voters.
    pub fn voters(&self, voting: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let replicas: Vec<ReplicaId> = self.members.iter().map(|(id, _)| ReplicaId(*id)).collect();
        let voting = voting.iter().copied().map(ReplicaId).collect();
        let voters = Group::voters(&replicas, self.replication, &voting);
        voters.into_iter().map(|id| id.0).collect()
    }

    /// Returns true if the Raft membership matches the desired one, or if the desired one is not known yet.
    pub fn is_settled(&self, members: &Membership) -> bool {
        let [voting] = &members.get_joint_config()[..] else { return self.members.is_empty() };
        let wanted: BTreeSet<NodeId> = self.members.iter().map(|(id, _)| *id).collect();
        wanted.is_empty() || members.nodes().map(|(id, _)| id).eq(&wanted) && *voting == self.voters(voting)
    }
}

/// The latest configuration that a replica has received from meta, and the results that it reports back.
pub struct MetaLink {
    desired: ArcSwap<Desired>,
    /// The queue through which the leader is asked to check `desired` again.
    control: Arc<Control>,
    /// The result of the leader's last search for keys that conflict with a changing namespace rule.
    conflicts: Mutex<ConflictCheck>,
    /// The progress of the move that the group is the source of.
    pub move_progress: Mutex<MoveProgress>,
    /// Notified when the replica has something new to report to meta.
    report: Arc<Notify>,
}

impl MetaLink {
    pub fn new(control: Arc<Control>, report: Arc<Notify>) -> Self {
        Self {
            desired: ArcSwap::default(),
            control,
            conflicts: Mutex::default(),
            move_progress: Mutex::default(),
            report,
        }
    }

    /// Returns the desired configuration, for brief use.
    pub fn desired(&self) -> Guard<Arc<Desired>> {
        self.desired.load()
    }

    /// Returns the desired configuration, for use across an await.
    pub fn desired_owned(&self) -> Arc<Desired> {
        self.desired.load_full()
    }

    pub fn set_desired(&self, desired: Desired) {
        self.desired.store(Arc::new(desired));
        self.control.push(Request::Adopt);
    }

    /// Wakes the evaluator, once it has done its other work, to continue the search for conflicts.
    pub(super) fn schedule_search(&self) {
        self.control.push(Request::Adopt);
    }

    /// Returns the result of the last completed search for keys that conflict with a namespace rule.
    pub fn conflicts(&self) -> ConflictCheck {
        self.conflicts.lock().clone()
    }

    /// Returns the topology version of the newest namespace rule whose conflicts are known.
    pub(super) fn searched_version(&self) -> u64 {
        self.conflicts.lock().version.0
    }

    pub(super) fn report_conflicts(&self, found: ConflictCheck) {
        *self.conflicts.lock() = found;
        self.request_report();
    }

    /// Makes the node report to meta without waiting for its next heartbeat.
    pub fn request_report(&self) {
        self.report.notify_one();
    }
}
