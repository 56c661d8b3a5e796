//! Time limits of a script: when it must yield, and when it is aborted.

use std::{cell::Cell, rc::Rc, time::Duration};

use scripting::{StopReason, Supervisor};
use tokio::time::Instant;

/// The time that a script runs before it yields to other tasks.
const SLICE: Duration = Duration::from_millis(2);
/// The longest time that a script may run without being able to yield, as in a Lua callback of `table.sort`.
/// The node does nothing else meanwhile, and peers close connections that are silent for two seconds.
const SLICE_MAX: Duration = Duration::from_millis(1500);
/// The number of deadline checks after the end of a slice before a script that cannot yield is aborted. Time
/// alone is not enough, because the process may not have been scheduled.
const OVERDUE_CHECKS_MIN: u32 = 64;

/// Enforces the time limits of one script, by the monotonic clock.
pub struct Deadline {
    limit: Duration,
    begun: Instant,
    /// The time at which the current slice began.
    slice_begun: Cell<Instant>,
    checked_at: Cell<Instant>,
    /// The number of deadline checks since the current slice should have ended.
    overdue_checks: Cell<u32>,
    killed: Cell<bool>,
}

impl Deadline {
    pub fn new(limit: Duration) -> Rc<Self> {
        let now = Instant::now();
        Rc::new(Self {
            limit,
            begun: now,
            slice_begun: Cell::new(now),
            checked_at: Cell::new(now),
            overdue_checks: Cell::new(0),
            killed: Cell::new(false),
        })
    }

    /// Starts a new time slice.
    pub fn begin_slice(&self) {
        self.slice_begun.set(Instant::now());
        self.overdue_checks.set(0);
    }

    /// Makes the script abort at its next deadline check.
    pub fn kill(&self) {
        self.killed.set(true);
    }

    pub fn ran(&self) -> Duration {
        self.begun.elapsed()
    }
}

impl Supervisor for Deadline {
    fn keep_going(&self) -> bool {
        let now = Instant::now();
        self.checked_at.set(now);
        let in_slice = now - self.slice_begun.get();
        self.overdue_checks.set(self.overdue_checks.get() + u32::from(in_slice >= SLICE));
        !self.killed.get()
            && (in_slice < SLICE_MAX || self.overdue_checks.get() < OVERDUE_CHECKS_MIN)
            && now - self.begun < self.limit
    }

    fn reason(&self) -> StopReason {
        if self.killed.get() { StopReason::Killed } else { StopReason::Limit }
    }

    fn slice_is_over(&self) -> bool {
        self.checked_at.get() - self.slice_begun.get() >= SLICE
    }

    fn seconds(&self) -> f64 {
        self.ran().as_secs_f64()
    }
}
