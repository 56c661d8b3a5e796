//! The result of the latest check, in which all replicas read their files and are compared (ADR 66).

use proto::v1::CheckProgress;
use serde::Serialize;
use topology::{ClusterState, GroupId};

use crate::{Health, Members, MetaNodeReply, names};

/// The result of a check for one group, or for meta.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Running,
    Equal,
    /// A replica is down, or no longer had the state to compare.
    Incomplete,
    Different,
    Damaged,
}

/// The state of the latest check in one group, or in meta.
#[derive(Debug, Clone, Serialize)]
pub struct Checked {
    /// The id of the group; `None` for meta.
    pub group: Option<GroupId>,
    pub verdict: Verdict,
    /// The number of replicas, and of those whose digests were compared.
    pub replicas: usize,
    pub compared: usize,
    pub read_bytes: u64,
    pub total_bytes: u64,
    /// The damage that was found, each with its node.
    pub damage: Vec<String>,
}

/// Judges the reports of a group's replicas, where `None` is one that is down.
fn judge(
    group: Option<GroupId>,
    number: u64,
    reports: &[Option<CheckProgress>],
    damage: Vec<String>,
) -> Checked {
    let current = || reports.iter().flatten().filter(|report| report.number == number);
    let digests: Vec<u64> = current().filter_map(|report| report.digest).collect();
    let up = reports.iter().flatten().count();
    // Without a majority, the check does not get into the log.
    let expected = if 2 * up > reports.len() { up } else { current().count() };
    let verdict = match () {
        () if !damage.is_empty() => Verdict::Damaged,
        () if current().filter(|report| report.is_done).count() < expected => Verdict::Running,
        () if digests.iter().any(|digest| *digest != digests[0]) => Verdict::Different,
        () if digests.len() < reports.len() => Verdict::Incomplete,
        () => Verdict::Equal,
    };
    let read_bytes = current().map(|report| report.read_bytes.min(report.total_bytes)).sum();
    let total_bytes = current().map(|report| report.total_bytes).sum();
    Checked {
        group,
        verdict,
        replicas: reports.len(),
        compared: digests.len(),
        read_bytes,
        total_bytes,
        damage,
    }
}

/// Returns the state of the latest check in each group.
pub fn groups(state: &ClusterState, health: &Health) -> Vec<Checked> {
    let number = state.integrity.check.number;
    let checked = state.groups.iter().filter(|(_, group)| !group.retired).map(|(&id, group)| {
        let reports: Vec<_> =
            group.replicas.iter().map(|replica| health.checks.get(&replica.id).copied()).collect();
        let found = health
            .damage
            .iter()
            .filter(|(store, it)| it.group == id.0 || it.group == 0 && group.is_on(*store));
        let repaired = state.integrity.repairs.iter().filter(|it| (it.group, it.check) == (id, number));
        let damage = found
            .map(|(store, it)| (*store, &it.reason))
            .chain(repaired.map(|it| (it.old.store, &it.reason)));
        let damage: std::collections::BTreeMap<_, _> = damage.collect();
        let damage =
            damage.into_iter().map(|(store, reason)| format!("{}: {reason}", names::store(state, store)));
        judge(Some(id), number, &reports, damage.collect())
    });
    checked.collect()
}

/// Returns the state of the latest check in meta, whose members have given these replies.
pub fn meta(state: &ClusterState, members: &Members, replies: &[MetaNodeReply]) -> Checked {
    let number = state.integrity.check.number;
    let views = || replies.iter().filter_map(|reply| Some((&reply.address, reply.answer.as_ref().ok()?)));
    let report = |id: u64| {
        let (_, view) = views().find(|(_, view)| view.own_id == id)?;
        // A node that has the check's entry from a snapshot has no digest.
        let has_missed = view.check.number < number && view.applied_index >= members.applied_index;
        Some(if has_missed {
            CheckProgress { number, is_done: true, ..CheckProgress::default() }
        } else {
            view.check
        })
    };
    let reports: Vec<_> = members.members.iter().map(|member| report(member.id)).collect();
    let damage = views()
        .filter(|(_, view)| !view.damage.is_empty())
        .map(|(at, view)| format!("{at}: {}", view.damage));
    judge(None, number, &reports, damage.collect())
}
