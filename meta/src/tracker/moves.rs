//! The part of the heartbeats that concerns moves of slots, and the age of the groups that they have emptied.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use proto::v1::{MoveProgress, ReplicaReport, SlotsReport};
use tokio::time::Instant;
use topology::{
    ClusterState, GroupId, Slot, Version,
    moves::{
        Move, MoveReport, MoveStage,
        gather::HotSlot,
        plan::{Facts, GroupFacts},
    },
};

use super::Tracker;

/// The retired groups, each with the time at which this node first saw it so.
#[derive(Debug, Default)]
pub(super) struct Retired {
    since: BTreeMap<GroupId, Instant>,
    /// The time after which such a group is removed.
    kept_for: Duration,
}

impl Retired {
    /// Returns the groups that are due for removal.
    pub fn observe(&mut self, state: &ClusterState, now: Instant) -> BTreeSet<GroupId> {
        let retired = state.groups.iter().filter(|(_, group)| group.retired);
        self.since = retired.map(|(id, _)| (*id, self.since.get(id).copied().unwrap_or(now))).collect();
        self.since.iter().filter(|(_, since)| now - **since >= self.kept_for).map(|(id, _)| *id).collect()
    }
}

pub(super) fn report_of(report: &SlotsReport) -> MoveReport {
    let started = Version(report.move_started);
    let stage = MoveStage::from_number(report.move_stage);
    MoveReport { started, stage, reason: report.move_reason.clone() }
}

fn hot_slot(hot: &proto::v1::HotSlot) -> Option<HotSlot> {
    Some(HotSlot {
        slot: Slot::new(hot.slot.try_into().ok()?)?,
        home: GroupId(hot.home),
        loans_per_s: hot.loans_per_s,
    })
}

impl Tracker {
    /// Sets the time after which a retired group is removed.
    pub fn removing_after(mut self, kept_for: Duration) -> Self {
        self.retired.kept_for = kept_for;
        self
    }

    /// Returns the last report of a group's leader, if it is recent.
    pub(super) fn leader_report(&self, group: GroupId, now: Instant) -> Option<&ReplicaReport> {
        let (leader, _) = self.leaders.get(&group).filter(|(_, heard)| now - *heard < self.silence)?;
        self.stores
            .get(&leader.store)?
            .health
            .replicas
            .iter()
            .find(|report| report.replica == leader.replica.0)
    }

    /// Returns what a plan of moves needs to know of the groups and the stores.
    pub fn move_facts(&self, now: Instant) -> Facts {
        let groups = self.leaders.iter().filter_map(|(&group, (leader, _))| {
            let report = self.leader_report(group, now)?;
            let slots = report.slots.as_ref()?;
            Some((
                group,
                GroupFacts {
                    leader: leader.store,
                    bytes: slots.bytes,
                    runs: slots.runs.as_chunks().0.to_vec(),
                    hot_slots: slots.hot_slots.iter().filter_map(hot_slot).collect(),
                    is_loading: report.loading,
                    is_importing: report.import.is_some(),
                    load_percent: report.load_percent.unwrap_or(0),
                    thread_percent: report.thread_percent,
                    is_long_busy: self.loads.is_long_busy(group, now),
                },
            ))
        });
        let up = self.stores.iter().filter(|(_, track)| track.is_fresh(now, self.silence));
        Facts {
            groups: groups.collect(),
            room: up.map(|(&id, track)| (id, track.health.room_bytes())).collect(),
        }
    }

    /// Returns the progress of a move, as the leader of its source has last reported it.
    pub fn move_progress(&self, listed: &Move, now: Instant) -> Option<MoveProgress> {
        let progress = self.leader_report(listed.source, now)?.slots.as_ref()?.progress.clone();
        progress.filter(|progress| listed.has_started() && progress.started == listed.started.0)
    }
}
