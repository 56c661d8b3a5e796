//! Lists the Raft groups with their slots, leaders and replicas.

use serde::Serialize;
use topology::{Group, GroupId, Replica};

use super::slots;
use crate::{Overview, ReplicaReport, names};

/// The list of groups, as `--json` prints it. Values that meta does not report are null.
#[derive(Debug, Serialize)]
pub struct Report {
    pub groups: Vec<GroupRow>,
}

#[derive(Debug, Serialize)]
pub struct GroupRow {
    pub id: GroupId,
    pub slots: usize,
    /// The group's slot ranges, with inclusive bounds.
    pub ranges: Vec<(u16, u16)>,
    /// An obsolete slot count that is always 0, kept so that the JSON does not change.
    #[serde(rename = "parked")]
    pub detached: usize,
    /// True once the group has had a leader.
    pub formed: bool,
    /// The name of the storage node that leads the group.
    pub leader: Option<String>,
    /// The address of the proxy that is announced as the master of most of the group's slots.
    pub front: Option<String>,
    pub keys: Option<u64>,
    pub data_bytes: Option<u64>,
    pub replicas: Vec<ReplicaRow>,
}

#[derive(Debug, Serialize)]
pub struct ReplicaRow {
    pub id: u64,
    /// The name of the storage node that holds the replica.
    pub store: String,
    pub leader: bool,
    /// True if the replica's storage node is up.
    pub heard: Option<bool>,
    /// True if the replica is a voter in the group's current Raft membership.
    pub voter: Option<bool>,
    pub failed: Option<bool>,
    pub applied_index: Option<u64>,
    /// The number of the leader's log entries that the replica has not applied yet.
    pub lag: Option<u64>,
}

impl Report {
    pub fn of(seen: &Overview) -> Self {
        let groups = seen.snapshot.state.groups.iter();
        Self { groups: groups.map(|(&id, group)| GroupRow::of(seen, id, group)).collect() }
    }
}

impl GroupRow {
    fn of(seen: &Overview, id: GroupId, group: &Group) -> Self {
        let state = &seen.snapshot.state;
        let leader = seen.snapshot.leaders.get(&id).copied();
        let report = seen.health.as_ref().and_then(|health| health.leader_of(id));
        Self {
            id,
            slots: group.slots.len(),
            ranges: group.slots.ranges().to_vec(),
            detached: 0,
            formed: group.formed,
            leader: leader.map(|store| names::store(state, store)),
            front: slots::front(state, id),
            keys: report.map(|report| report.keys),
            data_bytes: report.and_then(|report| report.data_bytes),
            replicas: group
                .replicas
                .iter()
                .map(|replica| ReplicaRow::of(seen, id, replica, report))
                .collect(),
        }
    }
}

impl ReplicaRow {
    fn of(seen: &Overview, group: GroupId, replica: &Replica, leader: Option<&ReplicaReport>) -> Self {
        // Reports from nodes that are down are stale, so `of_group` leaves them out.
        let mut reports = seen.health.iter().flat_map(|health| health.of_group(group));
        let own = reports.find(|report| report.replica == replica.id);
        let behind = |own: &ReplicaReport| Some(leader?.last_index.saturating_sub(own.applied_index));
        Self {
            id: replica.id.0,
            store: names::store(&seen.snapshot.state, replica.store),
            leader: seen.snapshot.leaders.get(&group) == Some(&replica.store),
            heard: seen.is_up(replica.store),
            voter: leader.map(|leader| leader.voters.contains(&replica.id)),
            failed: own.map(|own| own.failed),
            applied_index: own.map(|own| own.applied_index),
            lag: own.and_then(behind),
        }
    }
}
