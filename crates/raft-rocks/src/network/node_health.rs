//! The health data that nodes attach to every Raft frame: their wall clock, and whether their disk is full.
//!
//! A peer's clock is stored as an offset from this node's monotonic clock, so it stays valid when the local
//! wall clock is set. Offsets are kept for a long time: after a node dies, its clock decides which of the two
//! remaining clocks is wrong.
//!
//! Where the clocks have no majority, as when only two nodes know each other, a node whose own clock has
//! jumped keeps the time on which the majority last agreed.
//!
//! A delayed frame makes the sender's clock seem behind, but a frame is never early. The largest offset of
//! the last minute is therefore used. A delay does not make the reported times run backwards, so if they do
//! by more than a minute, the peer's clock was set back and its earlier offsets are dropped.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use proto::v1::{RaftFrame, RaftItem};
use tokio::time::Instant;

/// The difference in milliseconds from which two clocks count as disagreeing.
pub const CLOCK_SKEW_MAX_MS: i64 = 2_000;
/// The exclusive upper bound of plausible clock values, in milliseconds since the Unix epoch (after the year
/// 10000).
const CLOCK_MS_END: u64 = 1 << 48;
/// The length in milliseconds of one window of clock samples; the last two windows count. A report of a full
/// disk expires after two windows.
const FRESH_MS: i64 = 30_000;
/// The time in milliseconds for which the clock offset of a silent node is still used.
const REMEMBERED_MS: i64 = 24 * 3_600_000;

/// The wall clocks and disk states of this node and its peers, exchanged in Raft frames. Clones are cheap and
/// share the same state.
#[derive(Clone)]
pub struct NodeHealth(Arc<Inner>);

struct Inner {
    clock: Arc<dyn Fn() -> u64 + Send + Sync>,
    disk_full: AtomicBool,
    begin: Instant,
    /// The latest clock and disk state of each peer, by store id.
    seen: Mutex<BTreeMap<u64, PeerHealth>>,
    /// The offset of the wall clock from the monotonic clock when a majority last agreed with the wall clock.
    agreed: Mutex<Option<i64>>,
}

/// The clock offset and disk state of one peer. Times are in milliseconds on this node's monotonic clock.
#[derive(Clone, Copy)]
struct PeerHealth {
    at: i64,
    disk_full: bool,
    /// The largest offset of the peer's clock from the local monotonic clock in the window that began at
    /// `since`.
    ahead: i64,
    since: i64,
    /// The largest offset of the peer's clock in the previous window.
    ahead_before: i64,
    /// The wall-clock time in the peer's last frame, in milliseconds since the Unix epoch.
    reported_ms: i64,
}

impl PeerHealth {
    fn new(at: i64, ahead: i64, disk_full: bool) -> Self {
        Self { at, disk_full, ahead, since: at, ahead_before: ahead, reported_ms: at + ahead }
    }

    fn update(&mut self, at: i64, ahead: i64, disk_full: bool) {
        match at - self.since {
            _ if at + ahead < self.reported_ms - 2 * FRESH_MS => *self = Self::new(at, ahead, disk_full),
            ..FRESH_MS => {
                self.ahead = self.ahead.max(ahead);
                (self.at, self.disk_full, self.reported_ms) = (at, disk_full, at + ahead);
            }
            age if age < 2 * FRESH_MS => {
                *self = Self { ahead_before: self.ahead, ..Self::new(at, ahead, disk_full) };
            }
            _ => *self = Self::new(at, ahead, disk_full),
        }
    }

    fn ahead(&self) -> i64 {
        self.ahead.max(self.ahead_before)
    }

    fn has_room(&self, now: i64) -> bool {
        !self.disk_full || now - self.at > 2 * FRESH_MS
    }
}

impl Default for NodeHealth {
    /// Creates the health data of a node that neither reports its clock nor corrects it by those of its
    /// peers.
    fn default() -> Self {
        Self::new(Arc::new(|| 0))
    }
}

impl NodeHealth {
    /// Creates the health data of a node. `clock` returns its wall clock in milliseconds since the Unix
    /// epoch.
    pub fn new(clock: Arc<dyn Fn() -> u64 + Send + Sync>) -> Self {
        let (begin, disk_full) = (Instant::now(), AtomicBool::new(false));
        Self(Arc::new(Inner { clock, disk_full, begin, seen: Mutex::default(), agreed: Mutex::default() }))
    }

    /// Sets whether this node reports its disk as full to its peers.
    pub fn set_disk_full(&self, full: bool) {
        self.0.disk_full.store(full, Ordering::Relaxed);
    }

    /// Returns the milliseconds to add to this node's clock so that it agrees with the majority of the known
    /// nodes, including itself. Returns 0 unless a majority differs from it by at least [`CLOCK_SKEW_MAX_MS`]
    /// in the same direction, or it has jumped by that much and more peers agree with its earlier time.
    pub fn clock_correction_ms(&self) -> i64 {
        let Some((now, own)) = self.own_clock() else { return 0 };
        let seen = self.0.seen.lock();
        let known = seen.values().filter(|seen| now - seen.at < REMEMBERED_MS);
        let others = known.map(|seen| seen.ahead() - own);
        let agreeing =
            |ahead: i64| others.clone().filter(|other| (other - ahead).abs() < CLOCK_SKEW_MAX_MS).count();
        let mut agreed = self.0.agreed.lock();
        if 2 * agreeing(0) >= others.clone().count().max(1) {
            *agreed = Some(own);
            return 0;
        }
        let jump_back = agreed.map_or(0, |agreed| agreed - own);
        match correction(others.clone()) {
            0 if jump_back.abs() >= CLOCK_SKEW_MAX_MS && agreeing(jump_back) > agreeing(0) => jump_back,
            by_majority => by_majority,
        }
    }

    /// Returns true unless the clock of `store` is known to disagree with the majority.
    pub fn has_right_time(&self, store: u64) -> bool {
        let Some((_, own)) = self.own_clock() else { return true };
        let right = own + self.clock_correction_ms();
        let seen = self.0.seen.lock();
        seen.get(&store).is_none_or(|seen| (seen.ahead() - right).abs() < CLOCK_SKEW_MAX_MS)
    }

    /// Returns true unless `store` has recently reported that its disk is full.
    pub fn has_room(&self, store: u64) -> bool {
        let now = self.monotonic_ms();
        let seen = self.0.seen.lock();
        seen.get(&store).is_none_or(|seen| seen.has_room(now))
    }

    fn monotonic_ms(&self) -> i64 {
        self.0.begin.elapsed().as_millis() as i64
    }

    /// Returns the monotonic time and the wall clock's offset from it, in milliseconds. Returns `None` if the
    /// node has no clock.
    fn own_clock(&self) -> Option<(i64, i64)> {
        let own = (self.0.clock)();
        let now = self.monotonic_ms();
        (own > 0).then(|| (now, own as i64 - now))
    }

    /// Builds an outgoing frame from `items` and this node's current clock and disk state.
    pub(super) fn frame(&self, items: Vec<RaftItem>) -> RaftFrame {
        let disk_full = self.0.disk_full.load(Ordering::Relaxed);
        RaftFrame { items, clock_ms: (self.0.clock)(), disk_full }
    }

    /// Records the clock and disk state from a frame of `store`. Ignores implausible clocks, such as the 0 of
    /// earlier builds.
    pub(super) fn record(&self, store: u64, clock_ms: u64, disk_full: bool) {
        if !(1..CLOCK_MS_END).contains(&clock_ms) {
            return;
        }
        let now = self.monotonic_ms();
        let ahead = clock_ms as i64 - now;
        let mut seen = self.0.seen.lock();
        if let Some(known) = seen.get_mut(&store) {
            return known.update(now, ahead, disk_full);
        }
        seen.retain(|_, seen| now - seen.at < REMEMBERED_MS);
        seen.insert(store, PeerHealth::new(now, ahead, disk_full));
    }
}

/// Returns the smallest correction that makes this node's clock agree with a majority, given the offset of
/// each other clock from it.
fn correction(others: impl Iterator<Item = i64> + Clone) -> i64 {
    let majority = others.clone().count().div_ceil(2) + 1;
    let ahead = others.clone().filter(|ahead| *ahead >= CLOCK_SKEW_MAX_MS).count() >= majority;
    let behind = others.clone().filter(|ahead| *ahead <= -CLOCK_SKEW_MAX_MS).count() >= majority;
    if !ahead && !behind {
        return 0;
    }
    let mut others: Vec<i64> = others.collect();
    others.sort_unstable();
    if ahead { others[others.len() - majority] } else { others[majority - 1] }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicI64;

    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn a_clock_is_corrected_where_a_majority_says_otherwise() {
        for (others, expected) in [
            (&[] as &[i64], 0),
            (&[HOUR], 0),
            (&[HOUR, HOUR + 5], HOUR),
            (&[-HOUR, -HOUR - 5], -HOUR),
            (&[HOUR, 0], 0),
            (&[HOUR, -HOUR], 0),
            (&[1_999, 1_999], 0),
            (&[-2_001, -2_000], -2_000),
            (&[HOUR, HOUR, 0], 0),
            (&[HOUR, 2 * HOUR, 3 * HOUR], HOUR),
            (&[HOUR, HOUR, HOUR, 0], HOUR),
            (&[HOUR, HOUR, 0, 0], 0),
        ] {
            assert_eq!(correction(others.iter().copied()), expected, "{others:?}");
        }
    }

    /// Returns, in hours, the correction after all clocks agreed and then jumped by the given hours.
    fn hours_corrected(own: i64, peers: &[i64]) -> i64 {
        const START: i64 = 1_000 * HOUR;
        let clock = Arc::new(AtomicI64::new(START));
        let read = clock.clone();
        let health = NodeHealth::new(Arc::new(move || read.load(Ordering::Relaxed) as u64));
        (0..peers.len() as u64).for_each(|store| health.record(store, START as u64, false));
        assert_eq!(health.clock_correction_ms(), 0);
        clock.store(START + own * HOUR, Ordering::Relaxed);
        (0..)
            .zip(peers)
            .for_each(|(store, hours)| health.record(store, (START + hours * HOUR) as u64, false));
        health.clock_correction_ms() / HOUR
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_majority_the_clock_that_jumped_is_the_wrong_one() {
        assert_eq!(hours_corrected(8, &[0]), -8);
        assert_eq!(hours_corrected(-8, &[0]), 8);
        assert_eq!(hours_corrected(8, &[0, 12]), -8);
        assert_eq!(hours_corrected(0, &[8]), 0, "the peer's clock has jumped");
        assert_eq!(hours_corrected(8, &[8]), 0, "both clocks were set");
        assert_eq!(hours_corrected(8, &[]), 0, "a single node follows its clock");
    }

    #[test]
    fn late_frames_do_not_set_a_clock_back_but_a_minute_of_them_does() {
        let mut seen = PeerHealth::new(0, HOUR, false);
        seen.update(10_000, HOUR - 5_000, false);
        assert_eq!(seen.ahead(), HOUR);
        seen.update(20_000, 2 * HOUR, false);
        assert_eq!(seen.ahead(), 2 * HOUR, "set ahead");
        seen.update(FRESH_MS, 2 * HOUR - 50_000, false);
        assert_eq!(seen.ahead(), 2 * HOUR);
        seen.update(2 * FRESH_MS, 2 * HOUR - 50_000, false);
        assert_eq!(seen.ahead(), 2 * HOUR - 50_000, "set back");
        seen.update(9 * FRESH_MS, 2 * HOUR - 90_000, false);
        assert_eq!(seen.ahead(), 2 * HOUR - 90_000, "nothing was heard in between");
    }

    #[test]
    fn a_clock_that_was_far_ahead_counts_as_corrected_from_its_next_frame() {
        let mut seen = PeerHealth::new(0, HOUR, false);
        seen.update(1_000, 0, false);
        assert_eq!(seen.ahead(), 0);
    }

    #[test]
    fn a_disk_is_full_while_its_node_says_so() {
        let mut seen = PeerHealth::new(0, HOUR, true);
        assert!(!seen.has_room(FRESH_MS));
        seen.update(1, HOUR, false);
        assert!(seen.has_room(1));
        seen.update(2, HOUR, true);
        assert!(!seen.has_room(2));
        assert!(seen.has_room(10 * FRESH_MS), "nobody knows any more");
    }

    #[test]
    fn implausible_peer_clocks_are_ignored() {
        let health = NodeHealth::new(Arc::new(|| 1));
        for (store, clock) in [(1, u64::MAX), (2, CLOCK_MS_END), (3, 0)] {
            health.record(store, clock, false);
        }
        assert_eq!(health.clock_correction_ms(), 0);
        health.record(4, CLOCK_MS_END - 1, false);
        health.record(5, CLOCK_MS_END - 1, false);
        assert!(health.clock_correction_ms() > 0);
        assert!(health.has_right_time(4) && health.has_right_time(1));
    }
}
