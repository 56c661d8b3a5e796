//! Decides when a leader pauses after long work, and when it tells the waiting batches that it advances (ADR 109).
//!
//! A leader advances while it commits entries, or executes commands without leaving an entry stuck. One that only answers reads
//! does not, or writers would wait for ever.

use std::time::Duration;

use tokio::time::Instant;

/// The least time between two notices, and the wait from which on a batch gets one.
pub const NOTICE_EVERY: Duration = Duration::from_millis(250);
/// The time that an entry may be in flight, apart from the execution of commands, before it counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(1);
/// The time between two checks beyond which other groups have held the thread, because a free one ticks more often.
const HELD_UP_AFTER: Duration = Duration::from_millis(250);
/// The time of execution after which a round ends with a pause.
const ROUND_MAX: Duration = Duration::from_millis(100);
/// The divisor of a long round that gives its pause, and the longest pause.
const PAUSE_DIVISOR: u32 = 16;
const PAUSE_MAX: Duration = Duration::from_millis(100);

pub struct Progress {
    /// The time of execution in this round, since the last check, and since the last commit.
    in_round: Duration,
    since_check: Duration,
    since_commit: Duration,
    /// True if commands were executed or an entry was committed since the last notice.
    has_advanced: bool,
    /// The time for which the entry in flight has waited, apart from the execution of commands.
    commit_wait: Duration,
    checked_at: Instant,
    noticed_at: Instant,
}

impl Progress {
    pub fn new(now: Instant) -> Self {
        Self {
            in_round: Duration::ZERO,
            since_check: Duration::ZERO,
            since_commit: Duration::ZERO,
            has_advanced: false,
            commit_wait: Duration::ZERO,
            checked_at: now,
            noticed_at: now,
        }
    }

    /// Records a time slice of commands. It `advances` unless it leaves a script running, which may never end.
    pub fn executed(&mut self, took: Duration, advances: bool) {
        self.in_round += took;
        self.since_check += took;
        self.since_commit += took;
        self.has_advanced |= advances;
    }

    /// Records a commit. Returns the time of execution since the one before.
    pub fn committed(&mut self, now: Instant) -> Duration {
        self.has_advanced = true;
        self.commit_wait = Duration::ZERO;
        self.checked_at = now;
        std::mem::take(&mut self.since_commit)
    }

    /// Returns true if the round must execute no further batch.
    pub fn is_round_over(&self) -> bool {
        self.in_round >= ROUND_MAX
    }

    /// Ends a round. Returns the time for which Raft, the network and other groups get the thread, if it was long.
    pub fn end_round(&mut self) -> Option<Duration> {
        let pause = self.is_round_over().then(|| PAUSE_MAX.min(self.in_round / PAUSE_DIVISOR));
        self.in_round = Duration::ZERO;
        pause
    }

    /// Returns true if the waiting batches must get a notice now.
    pub fn takes_notice(&mut self, has_entry_in_flight: bool, now: Instant) -> bool {
        let elapsed = now - std::mem::replace(&mut self.checked_at, now);
        let idle = elapsed.saturating_sub(std::mem::take(&mut self.since_check));
        let idle = if idle > HELD_UP_AFTER { Duration::ZERO } else { idle };
        self.commit_wait = if has_entry_in_flight { self.commit_wait + idle } else { Duration::ZERO };
        let is_due =
            self.has_advanced && self.commit_wait < STUCK_AFTER && now >= self.noticed_at + NOTICE_EVERY;
        if is_due {
            self.has_advanced = false;
            self.noticed_at = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of notices in 20 rounds beside an entry in flight, each of which executes for `busy_ms` and then waits.
    fn notices(busy_ms: u64, idle_ms: u64, advances: bool) -> usize {
        let mut now = Instant::now();
        let mut progress = Progress::new(now);
        let takes_notice = |_: &usize| {
            progress.executed(Duration::from_millis(busy_ms), advances);
            now += Duration::from_millis(busy_ms + idle_ms);
            progress.takes_notice(true, now)
        };
        (0..20).filter(takes_notice).count()
    }

    #[test]
    fn long_commands_are_progress_but_reads_beside_a_stuck_entry_and_a_running_script_are_not() {
        assert_eq!(notices(3000, 10, true), 20);
        assert_eq!(notices(100, 200, true), 4);
        assert_eq!(notices(300, 0, false), 0);
    }

    #[test]
    fn an_entry_is_not_stuck_while_other_groups_hold_the_thread() {
        assert_eq!(notices(100, 2000, true), 20);
    }

    #[test]
    fn a_slow_commit_is_progress_once() {
        let start = Instant::now();
        let mut progress = Progress::new(start);
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!progress.takes_notice(true, at(5)));
        progress.committed(at(6));
        assert_eq!([6, 7].map(|seconds| progress.takes_notice(false, at(seconds))), [true, false]);
    }

    #[test]
    fn only_a_long_round_has_a_pause_and_that_is_bounded() {
        let mut progress = Progress::new(Instant::now());
        let pauses_ms = [99, 160, 5000, 1].map(|ms| {
            progress.executed(Duration::from_millis(ms), true);
            progress.end_round().map(|pause| pause.as_millis())
        });
        assert_eq!(pauses_ms, [None, Some(10), Some(100), None]);
    }
}
