//! The reconciler's steps that renew damaged replicas, and record a check that has passed.

use super::Observed;
use crate::{
    ClusterState, Command, Group, GroupId, Replica,
    integrity::{DIFFERS, HAS_LOST_WRITES, majority},
};

pub(super) fn next_steps(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    let mut steps: Vec<_> =
        state.groups.iter().filter_map(|(&id, group)| renewal(observed, id, group)).collect();
    let is_equal = |group: &Group| {
        let digests = digests(observed, group);
        group.retired
            || digests.len() == group.replicas.len() && digests.iter().all(|digest| *digest == digests[0])
    };
    let check = state.integrity.check;
    let passed = state.integrity.passed;
    if check != passed && observed.damage.is_empty() && state.groups.values().all(is_equal) {
        steps.push(Command::CheckPassed { number: check.number });
    }
    steps
}

fn digests(observed: &Observed, group: &Group) -> Vec<u64> {
    group.replicas.iter().filter_map(|replica| observed.digests.get(&replica.id).copied()).collect()
}

/// Returns the command that renews a damaged replica of the group, if a majority of its voters is healthy without that one.
fn renewal(observed: &Observed, id: GroupId, group: &Group) -> Option<Command> {
    let voters = &observed.leaders.get(&id)?.voters;
    let digests = digests(observed, group);
    let right = majority(&digests, group.replicas.len());
    let damage = |replica: &Replica| {
        // A store that has not heard of a renewal yet still reports the damage of the old replica.
        let found = observed.damage.get(&(id, replica.store)).filter(|(of, _)| *of == replica.id);
        let differs = right.zip(observed.digests.get(&replica.id)).is_some_and(|(right, own)| right != own);
        found.map(|(_, reason)| reason.as_str()).or(differs.then_some(DIFFERS))
    };
    let (old, reason) = group.replicas.iter().find_map(|replica| {
        Some((replica.id, damage(replica).filter(|reason| *reason != HAS_LOST_WRITES)?.to_owned()))
    })?;
    let is_good = |it: &&Replica| {
        voters.contains(&it.id)
            && observed.hosted.contains(&it.id)
            && observed.is_healthy(id, it)
            && damage(it).is_none()
    };
    (2 * group.replicas.iter().filter(is_good).count() > voters.len()).then_some(Command::RenewReplica {
        group: id,
        old,
        reason,
    })
}
