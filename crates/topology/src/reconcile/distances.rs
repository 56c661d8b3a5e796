//! The reconciler's step that records which replicas are too far from a majority to lead.

use std::collections::BTreeSet;

use super::Observed;
use crate::{ClusterState, Command, Group, Replica};

/// The least difference between two round trips that is worth a change of leader, in microseconds.
const MARGIN_US: u64 = 20_000;

pub(super) fn next_step(state: &ClusterState, observed: &Observed) -> Option<Command> {
    let known = &state.leader_places.distant;
    let mut replicas = BTreeSet::new();
    for group in state.groups.values() {
        let best = group.replicas.iter().filter_map(|replica| to_majority(observed, group, replica)).min();
        let is_distant = |replica: &&Replica| {
            let was_distant = known.contains(&replica.id);
            // The mark goes at half of the difference at which it comes, so that it does not flap.
            to_majority(observed, group, replica).zip(best).map_or(was_distant, |(own, best)| {
                own - best > MARGIN_US.max(best / 2) / if was_distant { 2 } else { 1 }
            })
        };
        replicas.extend(group.replicas.iter().filter(is_distant).map(|replica| replica.id));
    }
    (replicas != *known).then_some(Command::SetDistant { replicas })
}

/// Returns the microseconds in which a replica hears from enough others for a majority, if that is known.
fn to_majority(observed: &Observed, group: &Group, from: &Replica) -> Option<u64> {
    // A node notices its own load, but not that of its peer. So both ends must have measured, and the shorter time counts.
    let measured =
        |one: &Replica, other: &Replica| observed.round_trips_us.get(&(one.store, other.store)).copied();
    let to = |other: &Replica| Some(measured(from, other)?.min(measured(other, from)?));
    let mut round_trips: Vec<u64> = group.replicas.iter().filter_map(to).chain([0]).collect();
    round_trips.sort_unstable();
    round_trips.get(group.replicas.len() / 2).copied()
}
