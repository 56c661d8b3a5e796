//! The health data that nodes attach to every Raft frame: their view of time (see `clocks`), the room on their
//! disk, and which leaders their callers cannot reach. Leaders use it to choose a successor.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use proto::v1::{EntryRoom, RaftFrame, RaftItem};
use tokio::time::Instant;

use super::{
    clocks::{ClockReport, Clocks},
    short_lease::ShortLease,
};

/// The exclusive upper bound of plausible clock values, in milliseconds since the Unix epoch (after the year
/// 10000).
const CLOCK_MS_END: u64 = 1 << 48;
/// The time in milliseconds for which a peer's last frame is remembered.
const FRAME_KEPT_MS: i64 = 60_000;
/// The time in milliseconds for which a report that a leader is unreachable is passed on and acted upon.
const REPORT_FRESH_MS: i64 = 600;
/// The time in milliseconds after such a report for which the node is not asked to lead.
const SHUNNED_MS: i64 = 60_000;
/// The time in milliseconds for which a lack of room is reported. It exceeds the pause between a leader's attempts.
const LACK_REPORTED_MS: i64 = 1_200;
/// The maximum number of unreachable nodes that are remembered.
const UNREACHABLE_MAX: usize = 64;

/// The health of this node and its peers, exchanged in Raft frames. Clones are cheap and share the same state.
#[derive(Clone)]
pub struct NodeHealth(Arc<Inner>);

struct Inner {
    clock: Arc<dyn Fn() -> u64 + Send + Sync>,
    begin: Instant,
    /// The lock is shared with the watchdog's thread and with direct reads.
    known: Mutex<Known>,
    short_lease: ShortLease,
}

/// The health data. Maps are keyed by store id, and times are in milliseconds on this node's monotonic clock.
#[derive(Default)]
struct Known {
    clocks: Clocks,
    disk_full: bool,
    room: Option<EntryRoom>,
    /// The time at which this node has refused entries, unless it has accepted some since.
    refused_at: Option<i64>,
    /// The last time at which a leader on this node needed the last room of its followers.
    needed_last_room_at: Option<i64>,
    last_frames: BTreeMap<u64, LastFrame>,
    /// The time of the last report, made to this node, that a leader is unreachable.
    reported_here: BTreeMap<u64, i64>,
    /// The time of the last such report that a peer passed on. These are not passed on again.
    reported_elsewhere: BTreeMap<u64, i64>,
}

struct LastFrame {
    at: i64,
    disk_full: bool,
    room: Option<EntryRoom>,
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
        Self(Arc::new(Inner {
            clock,
            begin: Instant::now(),
            known: Mutex::default(),
            short_lease: ShortLease::default(),
        }))
    }

    /// Returns the choice of this node's lease, which every frame carries.
    pub fn short_lease(&self) -> &ShortLease {
        &self.0.short_lease
    }

    /// Sets whether this node reports its disk as full to its peers.
    pub fn set_disk_full(&self, full: bool) {
        self.0.known.lock().disk_full = full;
    }

    pub(super) fn set_room(&self, room: Option<EntryRoom>) {
        self.0.known.lock().room = room;
    }

    /// Records whether this node has refused entries. It then reports no room, because no later entry can pass them.
    pub(super) fn set_refusing(&self, is_refusing: bool) {
        self.0.known.lock().refused_at = is_refusing.then(|| self.monotonic_ms());
    }

    /// Asks the peers to take this node's entries into their last room.
    pub(crate) fn ask_for_last_room(&self) {
        self.0.known.lock().needed_last_room_at = Some(self.monotonic_ms());
    }

    /// Returns the room of the stores that have little.
    pub(crate) fn little_rooms(&self) -> BTreeMap<u64, EntryRoom> {
        self.0
            .known
            .lock()
            .last_frames
            .iter()
            .filter_map(|(store, last)| Some((*store, last.room?)))
            .collect()
    }

    /// Returns true unless `store` has recently reported that its disk is full.
    pub fn has_room(&self, store: u64) -> bool {
        let now = self.monotonic_ms();
        let known = self.0.known.lock();
        known.last_frames.get(&store).is_none_or(|last| !last.disk_full || now - last.at > FRAME_KEPT_MS)
    }

    /// Returns true if `store` has room and takes connections, so that a leader without either may hand over to it.
    pub fn can_take_over(&self, store: u64) -> bool {
        self.has_room(store) && self.was_reachable(store)
    }

    /// Returns true if a frame of `store` has arrived within the duration `within`.
    pub fn has_heard(&self, store: u64, within: Duration) -> bool {
        let now = self.monotonic_ms();
        let known = self.0.known.lock();
        known.last_frames.get(&store).is_some_and(|last| now - last.at <= within.as_millis() as i64)
    }

    /// Returns the milliseconds to add to this node's clock to get the time on which the nodes agree. Returns 0
    /// if they differ by less than [`CLOCK_SKEW_MAX_MS`](super::CLOCK_SKEW_MAX_MS).
    pub fn clock_correction_ms(&self) -> i64 {
        self.correction_of((self.0.clock)())
    }

    /// Returns the time on which the nodes agree, in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        // The clock is read only once, because it may jump between two readings.
        let clock_ms = (self.0.clock)();
        clock_ms.saturating_add_signed(self.correction_of(clock_ms))
    }

    /// Returns [`now_ms`](Self::now_ms), and the latest time that may prove right instead. The two differ only between
    /// clocks that have never agreed.
    pub fn now_and_latest_ms(&self) -> (u64, u64) {
        let clock_ms = (self.0.clock)();
        let now = self.monotonic_ms();
        let Some(own) = offset(clock_ms, now) else { return (clock_ms, clock_ms) };
        let clocks = &mut self.0.known.lock().clocks;
        let correction = clocks.correction(own, now);
        let now_ms = clock_ms.saturating_add_signed(correction);
        (now_ms, now_ms + clocks.doubt(own, own + correction))
    }

    /// Records that a log has reached the Unix time `ms`. That decides between clocks of which none has a majority.
    pub fn record_logged_time(&self, ms: u64) {
        if let Some(offset) = offset(ms, self.monotonic_ms()) {
            self.0.known.lock().clocks.record_logged(offset);
        }
    }

    /// Returns true unless the clock of `store` is known to disagree with the majority.
    pub fn has_right_time(&self, store: u64) -> bool {
        let right_ms = self.now_ms();
        right_ms == 0 || self.0.known.lock().clocks.shows(store, right_ms as i64 - self.monotonic_ms())
    }

    /// Records that a caller cannot connect to `store`, which leads. The next frames tell that leader.
    pub fn report_unreachable(&self, store: u64) {
        note(&mut self.0.known.lock().reported_here, store, self.monotonic_ms());
    }

    /// Returns true if a peer has just passed on that callers cannot connect to `store`.
    pub fn is_unreachable(&self, store: u64) -> bool {
        let now = self.monotonic_ms();
        let known = self.0.known.lock();
        known.reported_elsewhere.get(&store).is_some_and(|at| now - at <= REPORT_FRESH_MS)
    }

    /// Returns true unless callers could not connect to `store` within the last minute.
    pub fn was_reachable(&self, store: u64) -> bool {
        let now = self.monotonic_ms();
        let known = self.0.known.lock();
        let last = known.reported_here.get(&store).max(known.reported_elsewhere.get(&store));
        last.is_none_or(|at| now - at > SHUNNED_MS)
    }

    /// Returns true if nothing that is known of `store` would make it give up a leadership.
    pub fn is_fit(&self, store: u64) -> bool {
        self.can_take_over(store) && self.has_right_time(store)
    }

    fn monotonic_ms(&self) -> i64 {
        self.0.begin.elapsed().as_millis() as i64
    }

    fn correction_of(&self, clock_ms: u64) -> i64 {
        let now = self.monotonic_ms();
        offset(clock_ms, now).map_or(0, |own| self.0.known.lock().clocks.correction(own, now))
    }

    /// Builds an outgoing frame from `items` and this node's current health.
    pub(super) fn frame(&self, items: Vec<RaftItem>) -> RaftFrame {
        let clock_ms = (self.0.clock)();
        let now = self.monotonic_ms();
        let mut known = self.0.known.lock();
        let report = offset(clock_ms, now).map(|own| known.clocks.report(own, now));
        let fresh = known.reported_here.iter().filter(|(_, at)| now - **at <= REPORT_FRESH_MS);
        let is_recent = |at: Option<i64>| at.is_some_and(|at| now - at <= LACK_REPORTED_MS);
        RaftFrame {
            items,
            clock_ms,
            agreed_ms: report.and_then(|report| report.agreed).map_or(0, |agreed| (now + agreed) as u64),
            clocks_heard: report.map_or(0, |report| report.clocks_heard),
            disk_full: known.disk_full || is_recent(known.needed_last_room_at),
            room: if is_recent(known.refused_at) { Some(EntryRoom::default()) } else { known.room },
            unreachable: fresh.map(|(store, _)| *store).collect(),
            joins_pieces: true,
            promise_ms: self.0.short_lease.promise_ms(),
        }
    }

    /// Records the health data in a frame of `store`.
    pub(super) fn record(&self, store: u64, frame: &RaftFrame) {
        let now = self.monotonic_ms();
        let mut known = self.0.known.lock();
        if known
            .last_frames
            .insert(store, LastFrame { at: now, disk_full: frame.disk_full, room: frame.room })
            .is_none()
        {
            known.last_frames.retain(|_, last| now - last.at <= FRAME_KEPT_MS);
        }
        if let Some(clock) = offset(frame.clock_ms, now) {
            let report =
                ClockReport { clock, agreed: offset(frame.agreed_ms, now), clocks_heard: frame.clocks_heard };
            known.clocks.record(store, report, now);
        }
        for unreachable in frame.unreachable.iter().take(UNREACHABLE_MAX) {
            note(&mut known.reported_elsewhere, *unreachable, now);
        }
    }
}

/// Returns the offset of a wall clock from the monotonic time `now`. Returns `None` for an implausible clock,
/// such as the 0 of meta nodes.
fn offset(clock_ms: u64, now: i64) -> Option<i64> {
    (1..CLOCK_MS_END).contains(&clock_ms).then(|| clock_ms as i64 - now)
}

/// Records in `reports` that `store` is unreachable at the time `now`, unless too many others are.
fn note(reports: &mut BTreeMap<u64, i64>, store: u64, now: i64) {
    reports.retain(|other, at| *other != store && now - *at <= SHUNNED_MS);
    if reports.len() < UNREACHABLE_MAX {
        reports.insert(store, now);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn pass(from: (&NodeHealth, u64), to: &NodeHealth) {
        to.record(from.1, &from.0.frame(Vec::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_full_while_its_node_says_so() {
        let (peer, health) = (NodeHealth::default(), NodeHealth::default());
        for full in [true, false, true] {
            peer.set_disk_full(full);
            pass((&peer, 2), &health);
            advance(Duration::from_secs(30)).await;
            assert_eq!(health.has_room(2), !full);
        }
        advance(Duration::from_secs(300)).await;
        assert!(health.has_room(2), "nobody knows any more");
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_reaches_the_leader_once_and_is_remembered_for_a_minute() {
        let (follower, leader) = (NodeHealth::default(), NodeHealth::default());
        follower.report_unreachable(1);
        pass((&follower, 2), &leader);
        assert!(leader.is_unreachable(1) && !leader.is_unreachable(2));
        assert!(leader.frame(Vec::new()).unreachable.is_empty(), "reports do not go in circles");
        advance(Duration::from_secs(1)).await;
        pass((&follower, 2), &leader);
        assert!(!leader.is_unreachable(1));
        assert!(!follower.is_fit(1) && !leader.is_fit(1) && leader.is_fit(2));
        advance(Duration::from_secs(60)).await;
        assert!(follower.is_fit(1) && leader.is_fit(1));
    }

    #[test]
    fn implausible_peer_clocks_are_ignored() {
        let health = NodeHealth::new(Arc::new(|| 1));
        let record = |store, clock_ms| {
            health.record(store, &RaftFrame { clock_ms, agreed_ms: u64::MAX, ..RaftFrame::default() });
        };
        for (store, clock) in [(1, u64::MAX), (2, CLOCK_MS_END), (3, 0)] {
            record(store, clock);
        }
        assert_eq!(health.clock_correction_ms(), 0);
        record(4, CLOCK_MS_END - 1);
        record(5, CLOCK_MS_END - 1);
        assert!(health.clock_correction_ms() > 0);
        assert!(health.has_right_time(4) && health.has_right_time(1));
    }
}
