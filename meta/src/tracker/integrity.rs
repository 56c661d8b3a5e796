//! The part of the heartbeats that concerns damage and checks.

use std::time::Duration;

use proto::v1::Damage;
use tokio::time::Instant;
use topology::{ClusterState, GroupId, ReplicaId, StoreId, reconcile::Observed};

use super::Tracker;

/// The longest time for which a new leader puts off a check that is due.
const SETTLE_TIME: Duration = Duration::from_secs(600);

impl Tracker {
    pub(super) fn observe_integrity(&self, state: &ClusterState, now: Instant, seen: &mut Observed) {
        for (&store, track) in self.stores.iter().filter(|(_, track)| track.is_fresh(now, self.silence)) {
            for Damage { group, replica, reason } in &track.health.damage {
                seen.damage.insert((GroupId(*group), store), (ReplicaId(*replica), reason.clone()));
            }
            seen.digests.extend(track.health.replicas.iter().filter_map(|report| {
                let check = report
                    .check
                    .filter(|check| check.is_done && check.number == state.integrity.check.number)?;
                Some((ReplicaId(report.replica), check.digest?))
            }));
        }
    }

    /// Records that a store has stopped, because its log is damaged.
    pub fn log_damaged(&mut self, store: StoreId, reason: String) {
        self.stores.entry(store).or_default().health.damage = vec![Damage { reason, ..Damage::default() }];
    }

    /// Returns true if the last check has ended, and began `interval` ago or earlier.
    pub fn is_check_due(
        &self,
        state: &ClusterState,
        interval: Duration,
        now: Instant,
        clock_ms: u64,
    ) -> bool {
        let fresh = self.stores.values().filter(|track| track.is_fresh(now, self.silence));
        let mut checks = fresh.flat_map(|track| &track.health.replicas).filter_map(|report| report.check);
        !interval.is_zero()
            && self.begun.is_some_and(|begun| now - begun >= interval.min(SETTLE_TIME))
            && Duration::from_millis(clock_ms.abs_diff(state.integrity.check.time_ms)) >= interval
            && checks.all(|check| check.is_done)
    }
}
