//! `miraft cluster groups`: lists the Raft groups with their slots, leaders and replicas.

use serde::Serialize;
use topology::{Group, GroupId, Replica};

use super::{Outcome, Overview, Target, names, slots};
use crate::{
    admin::ReplicaReport,
    styles,
    table::{Cell, Table},
};

pub(super) async fn run(target: &Target) -> anyhow::Result<Outcome> {
    let report = Report::of(&Overview::ask(target).await?);
    super::print(target, &report, || report.text())?;
    Ok(Outcome::Fine)
}

/// The list of groups, as `--json` prints it. Values that meta does not report are null.
#[derive(Debug, Serialize)]
struct Report {
    groups: Vec<GroupRow>,
}

#[derive(Debug, Serialize)]
struct GroupRow {
    id: GroupId,
    slots: usize,
    /// The group's slot ranges, with inclusive bounds.
    ranges: Vec<(u16, u16)>,
    /// An obsolete slot count that is always 0, kept so that the JSON does not change.
    #[serde(rename = "parked")]
    detached: usize,
    /// True once the group has had a leader.
    formed: bool,
    /// The name of the storage node that leads the group.
    leader: Option<String>,
    /// The address of the proxy that is announced as the master of most of the group's slots.
    front: Option<String>,
    keys: Option<u64>,
    replicas: Vec<ReplicaRow>,
}

#[derive(Debug, Serialize)]
struct ReplicaRow {
    id: u64,
    /// The name of the storage node that holds the replica.
    store: String,
    leader: bool,
    /// True if the replica's storage node is up.
    heard: Option<bool>,
    /// True if the replica is a voter in the group's current Raft membership.
    voter: Option<bool>,
    failed: Option<bool>,
    applied_index: Option<u64>,
    /// The number of the leader's log entries that the replica has not applied yet.
    lag: Option<u64>,
}

impl Report {
    fn of(seen: &Overview) -> Self {
        let groups = seen.snapshot.state.groups.iter();
        Self { groups: groups.map(|(&id, group)| GroupRow::of(seen, id, group)).collect() }
    }

    fn text(&self) -> String {
        let mut table = Table::new(["GROUP", "SLOTS", "RANGES", "LEADER", "REPLICAS (LAG)", "KEYS"]);
        for row in &self.groups {
            let leader = match &row.leader {
                Some(name) => Cell::of(name),
                None => Cell::styled(styles::BAD, if row.formed { "none" } else { "not formed" }),
            };
            let replicas: Vec<String> = row.replicas.iter().map(ReplicaRow::text).collect();
            table.row([
                Cell::of(row.id),
                Cell::of(row.slots),
                Cell::of(row.ranges_text()),
                leader,
                Cell::of(replicas.join(" ")),
                Cell::known(row.keys),
            ]);
        }
        table.render()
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
            replicas: group
                .replicas
                .iter()
                .map(|replica| ReplicaRow::of(seen, id, replica, report))
                .collect(),
        }
    }

    fn ranges_text(&self) -> String {
        const RANGES_MAX: usize = 3;
        let range = |(first, last): &(u16, u16)| format!("{first}-{last}");
        let mut text = self.ranges.iter().take(RANGES_MAX).map(range).collect::<Vec<_>>().join(" ");
        if self.ranges.len() > RANGES_MAX {
            text += &format!(" +{}", self.ranges.len() - RANGES_MAX);
        }
        text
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

    fn text(&self) -> String {
        if self.heard == Some(false) {
            return format!("{}(down)", self.store);
        }
        let lag = self.lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string());
        let failed = if self.failed == Some(true) { ", failed" } else { "" };
        format!("{}({lag}{failed})", self.store)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::sample;

    #[test]
    fn a_silent_node_has_no_lag() {
        let mut seen = sample::seen();
        sample::silence(seen.health.as_mut(), 3);
        let report = Report::of(&seen);
        let message: Vec<String> = report.groups[0].replicas.iter().map(ReplicaRow::text).collect();
        assert_eq!(message, ["storage-1(0)", "storage-2(0)", "storage-3(down)"]);
        assert_eq!(report.groups[0].replicas[2].lag, None);
    }
}
