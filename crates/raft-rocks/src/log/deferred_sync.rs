//! Decides when a leader may defer the sync of its own log.
//!
//! An entry is committed once a majority has synced it. If the followers reply in time, no client waits for
//! the leader's own sync, so many write rounds can share one. The leader's callbacks still wait for that
//! sync, so the majority is counted as usual.
//!
//! The writer alternates between periods with immediate and with deferred syncs, and compares their commit
//! latencies to decide which mode to prefer.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::queue::GroupShared;
use crate::types::LogId;

/// The choice between syncing a write round at once and deferring its sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncWhen {
    Now,
    /// Leaves the sync to a later write round or to the periodic check, whichever comes first.
    Deferred,
}

/// The maximum number of written bytes whose sync may be deferred.
const BYTES_MAX: u64 = 256 << 10;
/// The number of periodic checks after which deferred writes are synced in any case.
const CHECKS_MAX: u32 = 16;
/// The minimum interval between checks of deferred writes. Twice the measured commit latency is added to it.
pub(super) const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(3);
/// The number of write rounds in a period of the preferred sync mode. The other mode is tried for
/// `TRIAL_ROUNDS` rounds in between.
const PERIOD_ROUNDS: u32 = 512;
const TRIAL_ROUNDS: u32 = 8;

/// A running estimate of the median commit latency in one sync mode.
#[derive(Debug, Clone, Copy, Default)]
struct Latency(Option<Duration>);

impl Latency {
    fn add(&mut self, sample: Duration) {
        self.0 = Some(match self.0 {
            None => sample,
            Some(median) if sample > median => median + median / 8,
            Some(median) => median - median / 8,
        });
    }
}

/// A written entry whose commit latency is being measured.
struct Sample {
    group: Arc<GroupShared>,
    id: LogId,
    written: Instant,
}

type Written = (Arc<GroupShared>, LogId);

pub(super) struct DeferredSync {
    /// The last entry that each group has written since the last sync.
    unsynced: Vec<Written>,
    /// A copy of `unsynced` from the previous check. These entries should be committed by the next check.
    seen: Vec<Written>,
    checks: u32,
    /// True if the next write round must sync, even if nothing is queued.
    due: bool,
    /// True while a task checks the deferred writes periodically.
    is_checking: bool,
    period: SyncWhen,
    rounds_left: u32,
    /// The number of consecutive deferring periods that ended early because the followers did not commit in
    /// time.
    missed: u32,
    now: Latency,
    deferred: Latency,
    sample: Option<Sample>,
}

impl Default for DeferredSync {
    fn default() -> Self {
        Self {
            unsynced: Vec::new(),
            seen: Vec::new(),
            checks: 0,
            due: false,
            is_checking: false,
            period: SyncWhen::Now,
            rounds_left: TRIAL_ROUNDS,
            missed: 0,
            now: Latency::default(),
            deferred: Latency::default(),
            sample: None,
        }
    }
}

impl DeferredSync {
    /// Decides when to sync a write round that holds only this node's proposals. `last` yields the last
    /// written entry of each group, and `bytes` is the number of unsynced bytes.
    pub fn decide(&mut self, last: impl Iterator<Item = Written>, bytes: u64) -> SyncWhen {
        self.take_sample();
        if self.rounds_left == 0 {
            self.next_period();
        }
        self.rounds_left -= 1;
        for (group, id) in last {
            if self.sample.is_none() {
                self.sample = Some(Sample { group: group.clone(), id, written: Instant::now() });
            }
            match self.unsynced.iter_mut().find(|(known, _)| known.id == group.id) {
                Some((_, last)) => *last = id,
                None => self.unsynced.push((group, id)),
            }
        }
        if bytes > BYTES_MAX { SyncWhen::Now } else { self.period }
    }

    fn take_sample(&mut self) {
        let Some(Sample { group, id, written }) = self.sample.take() else { return };
        if let Some(at) = committed_at(&group, &id) {
            let latency = match self.period {
                SyncWhen::Now => &mut self.now,
                SyncWhen::Deferred => &mut self.deferred,
            };
            latency.add(at.saturating_duration_since(written));
        }
    }

    /// Switches to the other sync mode for a period. Deferring is preferred unless it makes commits more than
    /// 50 % slower.
    fn next_period(&mut self) {
        let prefers_deferred = match (self.now.0, self.deferred.0) {
            (Some(now), Some(deferred)) => deferred <= now * 3 / 2,
            _ => true,
        };
        (self.period, self.rounds_left) = match self.period {
            SyncWhen::Now => {
                (SyncWhen::Deferred, if prefers_deferred { PERIOD_ROUNDS } else { TRIAL_ROUNDS })
            }
            SyncWhen::Deferred => {
                self.missed = 0;
                (SyncWhen::Now, if prefers_deferred { TRIAL_ROUNDS } else { 2 * PERIOD_ROUNDS })
            }
        };
    }

    /// Forces the next write round to sync.
    pub fn make_due(&mut self) {
        self.due = true;
    }

    /// Returns true if this write round is forced to sync, and clears that flag.
    pub fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.due)
    }

    /// Returns true if the caller must start the periodic check of deferred writes, which then runs until
    /// [`check`](Self::check) returns `None`.
    pub fn start_checking(&mut self) -> bool {
        !std::mem::replace(&mut self.is_checking, true)
    }

    /// Returns the time to wait before the next call of [`check`](Self::check).
    pub fn check_interval(&self) -> Duration {
        CHECK_INTERVAL_MIN + self.now.0.unwrap_or_default() * 2
    }

    /// Checks the deferred writes and returns whether they must be synced now or may wait. Returns `None` if
    /// there are none.
    pub fn check(&mut self) -> Option<SyncWhen> {
        self.is_checking = !self.unsynced.is_empty();
        self.due = self.is_checking && self.must_sync();
        let when = if self.due { SyncWhen::Now } else { SyncWhen::Deferred };
        self.is_checking.then_some(when)
    }

    fn must_sync(&mut self) -> bool {
        if self.seen.iter().any(|(group, id)| committed_at(group, id).is_none()) {
            // The followers have not committed these entries in time, so the majority needs this node's sync.
            self.sample = None;
            self.period = SyncWhen::Now;
            self.rounds_left = (TRIAL_ROUNDS << self.missed).min(2 * PERIOD_ROUNDS);
            self.missed = (self.missed + 1).min(PERIOD_ROUNDS.ilog2());
            return true;
        }
        self.checks += 1;
        self.seen.clone_from(&self.unsynced);
        self.checks >= CHECKS_MAX
    }

    /// Forgets the deferred writes, after they were synced or the log has failed.
    pub fn synced(&mut self) {
        self.unsynced.clear();
        self.seen.clear();
        self.checks = 0;
    }
}

/// Returns the time of the group's latest commit if the entry `id` is committed, and `None` otherwise.
fn committed_at(group: &GroupShared, id: &LogId) -> Option<Instant> {
    let state = group.state.lock();
    state.committed_at.filter(|_| state.committed.as_ref() >= Some(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::committed_leader_id;

    /// Returns the fraction of write rounds that defer their sync, given the commit latency with and without
    /// an own sync.
    fn deferred_fraction(now_ms: u64, deferred_ms: u64) -> f64 {
        let mut deferred = DeferredSync::default();
        let group = Arc::new(GroupShared { id: 1, state: Default::default() });
        let rounds = 10_000;
        let waited = (1..=rounds).filter(|&index| {
            let id = LogId::new(committed_leader_id(1, 1), index);
            let when = deferred.decide(std::iter::once((group.clone(), id)), 0);
            let took = if when == SyncWhen::Now { now_ms } else { deferred_ms };
            let mut state = group.state.lock();
            state.committed = Some(id);
            state.committed_at = Some(Instant::now() + Duration::from_millis(took));
            when == SyncWhen::Deferred
        });
        waited.count() as f64 / rounds as f64
    }

    #[test]
    fn syncs_are_deferred_unless_commits_get_much_slower() {
        assert!(deferred_fraction(10, 5) > 0.9);
        assert!(deferred_fraction(10, 12) > 0.9);
        assert!(deferred_fraction(10, 30) < 0.1);
    }

    #[test]
    fn syncs_are_not_deferred_when_followers_do_not_reply() {
        let mut deferred = DeferredSync::default();
        let group = Arc::new(GroupShared { id: 1, state: Default::default() });
        let mut missed = 0;
        for index in 1..=10_000 {
            let id = LogId::new(committed_leader_id(1, 1), index);
            if deferred.decide(std::iter::once((group.clone(), id)), 0) == SyncWhen::Deferred {
                assert_eq!(deferred.check(), Some(SyncWhen::Deferred));
                assert_eq!(deferred.check(), Some(SyncWhen::Now));
                missed += 1;
            }
            deferred.synced();
            assert_eq!(deferred.check(), None);
        }
        assert!((10..20).contains(&missed), "{missed}");
    }

    #[test]
    fn deferred_syncs_are_bounded_in_bytes_and_time() {
        let mut deferred =
            DeferredSync { period: SyncWhen::Deferred, rounds_left: 10, ..DeferredSync::default() };
        let group = Arc::new(GroupShared { id: 1, state: Default::default() });
        let id = LogId::new(committed_leader_id(1, 1), 1);
        group.state.lock().committed = Some(id);
        group.state.lock().committed_at = Some(Instant::now());
        assert_eq!(deferred.decide(std::iter::once((group.clone(), id)), BYTES_MAX + 1), SyncWhen::Now);
        assert_eq!(deferred.decide(std::iter::once((group, id)), 100), SyncWhen::Deferred);
        let checks =
            std::iter::from_fn(|| (deferred.check() == Some(SyncWhen::Deferred)).then_some(())).count();
        assert_eq!(checks as u32, CHECKS_MAX - 1);
    }
}
