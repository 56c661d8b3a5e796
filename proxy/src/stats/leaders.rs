//! Implements CONFIG RESETSTAT for the counters of group leaders. Leaders never reset them, so the proxy
//! remembers their values at the last reset and subtracts those.

use std::{array, collections::BTreeMap};

use topology::GroupId;

/// A leader's counters of expired keys, keyspace hits, keyspace misses, evicted keys and expired fields.
pub type LeaderCounters = [u64; 5];

#[derive(Debug, Default)]
pub struct LeaderBaselines(BTreeMap<GroupId, LeaderCounters>);

impl LeaderBaselines {
    pub fn remember(&mut self, group: GroupId, counted: LeaderCounters) {
        self.0.insert(group, counted);
    }

    /// Returns the increase of a group's counters since the last reset. If a counter has decreased, the group
    /// has a new leader, whose counters started at 0.
    pub fn since(&mut self, group: GroupId, counted: LeaderCounters) -> LeaderCounters {
        let then = self.0.entry(group).or_default();
        if counted.iter().zip(&*then).any(|(now, then)| now < then) {
            *then = LeaderCounters::default();
        }
        array::from_fn(|at| counted[at] - then[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_a_new_leader_start_at_zero() {
        let mut leader_baselines = LeaderBaselines::default();
        assert_eq!(leader_baselines.since(GroupId(1), [1, 5, 9, 0, 0]), [1, 5, 9, 0, 0]);
        leader_baselines.remember(GroupId(1), [1, 5, 9, 0, 0]);
        assert_eq!(leader_baselines.since(GroupId(1), [1, 6, 9, 0, 0]), [0, 1, 0, 0, 0]);
        assert_eq!(leader_baselines.since(GroupId(1), [3, 2, 0, 0, 0]), [3, 2, 0, 0, 0]);
        assert_eq!(leader_baselines.since(GroupId(1), [3, 7, 1, 0, 0]), [3, 7, 1, 0, 0]);
        assert_eq!(leader_baselines.since(GroupId(2), [1, 1, 1, 0, 0]), [1, 1, 1, 0, 0]);
    }
}
