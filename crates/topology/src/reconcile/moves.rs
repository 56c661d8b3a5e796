//! The reconciler's steps for moves: starts them, records what their groups report, and removes emptied groups.

use std::collections::BTreeSet;

use super::Observed;
use crate::{
    ClusterState, Command, GroupId, MoveId,
    moves::{Move, MovePhase, MoveReport, MoveStage},
};

/// Returns the commands that bring the listed moves and the retired groups one step further.
pub(super) fn next_steps(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    let mut busy: BTreeSet<GroupId> = state.moves.started().flat_map(|it| [it.source, it.target]).collect();
    let mut steps = Vec::new();
    for (&id, listed) in &state.moves.listed {
        let is_ready = |group: &GroupId| {
            !busy.contains(group)
                && observed.leaders.contains_key(group)
                && state.groups.get(group).is_some_and(|group| group.formed)
        };
        let groups = [listed.source, listed.target];
        if listed.cancel.is_none() && groups.iter().all(is_ready) && is_known(listed, observed) {
            busy.extend(groups);
            steps.push(Command::StartMove { id });
        } else {
            steps.extend(conclusion(state, observed, id, listed));
        }
    }
    let lingered = observed.long_retired.iter().filter(|group| state.groups.contains_key(group));
    steps.extend(lingered.map(|&group| Command::RemoveGroup { group }));
    for (&group, replicas) in &state.moves.removed {
        let deleted = replicas.iter().filter(|replica| observed.has_deleted(replica));
        steps.extend(deleted.map(|replica| Command::ReplicaDeleted { group, replica: replica.id }));
    }
    steps
}

/// Returns true if every proxy knows the move's phase, or has lost its lease.
fn is_known(listed: &Move, observed: &Observed) -> bool {
    observed.proxies_version.is_none_or(|version| version >= listed.since)
}

/// Returns the command that records or ends a move, once its groups have got that far.
fn conclusion(state: &ClusterState, observed: &Observed, id: MoveId, listed: &Move) -> Option<Command> {
    let report = |group: GroupId, stage: MoveStage| -> Option<&MoveReport> {
        let report = &observed.leaders.get(&group)?.moved;
        ((report.started, report.stage) == (listed.started, stage)).then_some(report)
    };
    let end = |failure: Option<String>| Command::EndMove { id, phase: listed.phase, failure };
    match listed.phase {
        MovePhase::Requested => listed.cancel.is_some().then(|| end(listed.cancel.clone())),
        MovePhase::Started if report(listed.target, MoveStage::Taken).is_some() => {
            Some(Command::RecordMove { id })
        }
        MovePhase::Started => {
            let cancelled = report(listed.source, MoveStage::Cancelled)?;
            // A new group that does not work need not drop its copy, because it is removed.
            let is_dispensable = !observed.leaders.contains_key(&listed.target)
                && state.groups.get(&listed.target).is_some_and(|group| group.slots.is_empty());
            let has_dropped = report(listed.target, MoveStage::Aborted).is_some();
            (has_dropped || is_dispensable).then(|| end(Some(cancelled.reason.clone())))
        }
        MovePhase::Recorded => (report(listed.source, MoveStage::Cleared).is_some()
            && is_known(listed, observed))
        .then(|| end(None)),
    }
}
