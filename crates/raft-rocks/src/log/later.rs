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
    Later,
}

/// The maximum number of written bytes whose sync may be deferred.
const BYTES_MAX: u64 = 256 << 10;
/// The number of periodic checks after which deferred writes are synced in any case.
const LOOKS_MAX: u32 = 16;
/// The minimum interval between checks of deferred writes. Twice the measured commit latency is added to it.
pub(super) const LOOK_AFTER: Duration = Duration::from_millis(3);
/// The number of write rounds in a period of the preferred sync mode. The other mode is tried for `TRIAL`
/// rounds in between.
const PERIOD: u32 = 512;
const TRIAL: u32 = 8;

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

pub(super) struct Later {
    /// The last entry that each group has written since the last sync.
    unsynced: Vec<Written>,
    /// A copy of `unsynced` from the previous check. These entries should be committed by the next check.
    seen: Vec<Written>,
    looks: u32,
    /// True if the next write round must sync, even if nothing is queued.
    due: bool,
    /// True while a task checks the deferred writes periodically.
    watched: bool,
    period: SyncWhen,
    turns_left: u32,
    /// The number of consecutive deferring periods that ended early because the followers did not commit in
    /// time.
    missed: u32,
    now: Latency,
    later: Latency,
    sample: Option<Sample>,
}

impl Default for Later {
    fn default() -> Self {
        Self {
            unsynced: Vec::new(),
            seen: Vec::new(),
            looks: 0,
            due: false,
            watched: false,
            period: SyncWhen::Now,
            turns_left: TRIAL,
            missed: 0,
            now: Latency::default(),
            later: Latency::default(),
            sample: None,
        }
    }
}

impl Later {
    /// Decides when to sync a write round that holds only this node's proposals. `last` yields the last
    /// written entry of each group, and `bytes` is the number of unsynced bytes.
    pub fn turn(&mut self, last: impl Iterator<Item = Written>, bytes: u64) -> SyncWhen {
        self.take_sample();
        if self.turns_left == 0 {
            self.next_period();
        }
        self.turns_left -= 1;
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
                SyncWhen::Later => &mut self.later,
            };
            latency.add(at.saturating_duration_since(written));
        }
    }

    /// Switches to the other sync mode for a period. Deferring is preferred unless it makes commits more than
    /// 50 % slower.
    fn next_period(&mut self) {
        let later_pays = match (self.now.0, self.later.0) {
            (Some(now), Some(later)) => later <= now * 3 / 2,
            _ => true,
        };
        (self.period, self.turns_left) = match self.period {
            SyncWhen::Now => (SyncWhen::Later, if later_pays { PERIOD } else { TRIAL }),
            SyncWhen::Later => {
                self.missed = 0;
                (SyncWhen::Now, if later_pays { TRIAL } else { 2 * PERIOD })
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
    /// [`look`](Self::look) returns `None`.
    pub fn begin_watch(&mut self) -> bool {
        !std::mem::replace(&mut self.watched, true)
    }

    /// Returns the time to wait before the next call of [`look`](Self::look).
    pub fn look_after(&self) -> Duration {
        LOOK_AFTER + self.now.0.unwrap_or_default() * 2
    }

    /// Checks the deferred writes and returns whether they must be synced now or may wait. Returns `None` if
    /// there are none.
    pub fn look(&mut self) -> Option<SyncWhen> {
        self.watched = !self.unsynced.is_empty();
        self.due = self.watched && self.must_sync();
        let when = if self.due { SyncWhen::Now } else { SyncWhen::Later };
        self.watched.then_some(when)
    }

    fn must_sync(&mut self) -> bool {
        if self.seen.iter().any(|(group, id)| committed_at(group, id).is_none()) {
            // The followers have not committed these entries in time, so the majority needs this node's sync.
            self.sample = None;
            self.period = SyncWhen::Now;
            self.turns_left = (TRIAL << self.missed).min(2 * PERIOD);
            self.missed = (self.missed + 1).min(PERIOD.ilog2());
            return true;
        }
        self.looks += 1;
        self.seen.clone_from(&self.unsynced);
        self.looks >= LOOKS_MAX
    }

    /// Forgets the deferred writes, after they were synced or the log has failed.
    pub fn synced(&mut self) {
        self.unsynced.clear();
        self.seen.clear();
        self.looks = 0;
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
    fn share_of_later(now_ms: u64, later_ms: u64) -> f64 {
        let mut later = Later::default();
        let group = Arc::new(GroupShared { id: 1, state: Default::default() });
        let turns = 10_000;
        let waited = (1..=turns).filter(|&index| {
            let id = LogId::new(committed_leader_id(1, 1), index);
            let when = later.turn(std::iter::once((group.clone(), id)), 0);
            let took = if when == SyncWhen::Now { now_ms } else { later_ms };
            let mut state = group.state.lock();
            state.committed = Some(id);
            state.committed_at = Some(Instant::now() + Duration::from_millis(took));
            when == SyncWhen::Later
        });
        waited.count() as f64 / turns as f64
    }

    #[test]
    fn turns_wait_unless_the_others_take_much_longer() {
        assert!(share_of_later(10, 5) > 0.9);
        assert!(share_of_later(10, 12) > 0.9);
        assert!(share_of_later(10, 30) < 0.1);
    }

    #[test]
    fn turns_do_not_wait_for_others_that_do_not_answer() {
        let mut later = Later::default();
        let group = Arc::new(GroupShared { id: 1, state: Default::default() });
        let mut missed = 0;
        for index in 1..=10_000 {
            let id = LogId::new(committed_leader_id(1, 1), index);
            if later.turn(std::iter::once((group.clone(), id)), 0) == SyncWhen::Later {
                assert_eq!(later.look(), Some(SyncWhen::Later));
                assert_eq!(later.look(), Some(SyncWhen::Now));
                missed += 1;
            }
            later.synced();
            assert_eq!(later.look(), None);
        }
        assert!((10..20).contains(&missed), "{missed}");
    }

    #[test]
    fn no_turn_waits_for_long() {
        let mut later = Later { period: SyncWhen::Later, turns_left: 10, ..Later::default() };
        let group = Arc::new(GroupShared { id: 1, state: Default::default() });
        let id = LogId::new(committed_leader_id(1, 1), 1);
        group.state.lock().committed = Some(id);
        group.state.lock().committed_at = Some(Instant::now());
        assert_eq!(later.turn(std::iter::once((group.clone(), id)), BYTES_MAX + 1), SyncWhen::Now);
        assert_eq!(later.turn(std::iter::once((group, id)), 100), SyncWhen::Later);
        let looks = std::iter::from_fn(|| (later.look() == Some(SyncWhen::Later)).then_some(())).count();
        assert_eq!(looks as u32, LOOKS_MAX - 1);
    }
}
