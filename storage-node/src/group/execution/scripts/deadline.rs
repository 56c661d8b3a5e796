//! Time limits of a script: when it must yield or become a job, and when it is aborted.
//!
//! A script yields by the monotonic clock, because other tasks wait in real time. It is aborted only by the
//! processor time that it has used, so a busy machine or a paused process cannot stop a valid script. Reading
//! that time is a system call, which a script that ends within its first slice never makes.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use daemon::cores::thread_time;
use scripting::{StopReason, Supervisor};
use tokio::time::Instant;

use crate::group::jobs::Link;

/// The time that a script runs before it yields to other tasks.
const SLICE: Duration = Duration::from_millis(2);
/// The processor time after its first slice from which on a script is long.
const SHORT_MAX: Duration = Duration::from_millis(2);
/// The most processor time that a script may use without being able to yield, as in a Lua callback of
/// `table.sort`. The node does nothing else meanwhile, and peers close connections that are silent for two seconds.
const OVERDUE_MAX: Duration = Duration::from_millis(1500);
/// The number of deadline checks after the end of a slice before a script that cannot yield is aborted. Time
/// alone is not enough, because one long command may have used it.
const OVERDUE_CHECKS_MIN: u32 = 64;

/// The bytes that Lua may allocate for a short script. One step, which nothing interrupts, could otherwise fill a gigabyte.
const SHORT_MEMORY_BYTES: usize = 8 << 20;

thread_local! {
    /// The real time of all slices on this thread after which their scripts have gone on.
    static ALL_SLICES: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Enforces the time limits of one script.
pub struct Deadline {
    /// The most processor time that the script may use.
    limit: Duration,
    begun: Instant,
    /// The time at which the current slice began.
    slice_begun: Cell<Instant>,
    checked_at: Cell<Instant>,
    /// The part of [`ALL_SLICES`] that was before this script began, or was its own.
    earlier_and_own_slices: Cell<Duration>,
    /// The processor time that the script had used at the last reading.
    used: Cell<Duration>,
    /// The time of the last reading in the current slice, and the thread's processor time then.
    reading: Cell<Option<(Instant, Duration)>>,
    /// The value of `used` when the current slice should have ended, and the number of checks since.
    overdue: Cell<Option<(Duration, u32)>>,
    killed: Cell<bool>,
    /// True if the script stops when it proves to be long.
    is_short: Cell<bool>,
    has_lacked_memory: Cell<bool>,
    /// The job that runs the script, which then never yields.
    job: Option<Arc<Link>>,
}

impl Deadline {
    pub fn new(limit: Duration, job: Option<Arc<Link>>) -> Rc<Self> {
        let now = Instant::now();
        let (used, reading, overdue, killed, is_short, has_lacked_memory) = Default::default();
        let slice_begun = Cell::new(now);
        let checked_at = Cell::new(now);
        Rc::new(Self {
            limit,
            begun: now,
            slice_begun,
            checked_at,
            earlier_and_own_slices: Cell::new(ALL_SLICES.get()),
            used,
            reading,
            overdue,
            killed,
            is_short,
            has_lacked_memory,
            job,
        })
    }

    pub fn set_short(&self, is_short: bool) {
        self.is_short.set(is_short);
    }

    /// Returns true if the script must stop, and run again as a job.
    pub fn is_long(&self) -> bool {
        self.is_short.get() && self.used.get() >= SHORT_MAX && !self.is_killed() || self.needs_more_memory()
    }

    /// Returns true if the script has exceeded the memory of a short one, so that even its result is void.
    pub fn needs_more_memory(&self) -> bool {
        self.is_short.get() && self.has_lacked_memory.get()
    }

    /// Starts a further time slice.
    pub fn begin_slice(&self) {
        let now = Instant::now();
        self.slice_begun.set(now);
        self.overdue.set(None);
        self.reading.set(Some((now, thread_time())));
    }

    /// Ends a time slice after which the script continues.
    pub fn end_slice(&self) {
        let now = Instant::now();
        let slice = now - self.slice_begun.get();
        ALL_SLICES.set(ALL_SLICES.get() + slice);
        self.earlier_and_own_slices.update(|time| time + slice);
        self.charge(now);
    }

    /// Makes the script abort at its next deadline check.
    pub fn kill(&self) {
        self.killed.set(true);
    }

    pub fn is_killed(&self) -> bool {
        self.killed.get() || self.job.as_ref().is_some_and(|job| job.is_script_killed())
    }

    /// Returns the real time since the script began.
    pub fn ran(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Returns the real time since the script began, without the slices of other groups' scripts on its thread. Redis would have
    /// run those before or after it, so only this time leads to BUSY.
    pub fn ran_alone(&self) -> Duration {
        self.ran().saturating_sub(ALL_SLICES.get().saturating_sub(self.earlier_and_own_slices.get()))
    }

    /// Adds the processor time since the last reading to the script's.
    fn charge(&self, now: Instant) {
        let time = thread_time();
        if let Some((_, before)) = self.reading.replace(Some((now, time))) {
            self.used.set(self.used.get() + time.saturating_sub(before));
        }
    }

    fn charge_if_due(&self, now: Instant) {
        if self.reading.get().is_none_or(|(at, _)| now - at >= SLICE) {
            self.charge(now);
        }
    }

    /// Counts a check after the end of the slice. Returns true if the script has failed to yield for too long.
    fn is_stuck(&self, now: Instant) -> bool {
        self.charge_if_due(now);
        let (from, checks) = self.overdue.get().unwrap_or((self.used.get(), 0));
        self.overdue.set(Some((from, checks.saturating_add(1))));
        checks >= OVERDUE_CHECKS_MIN && self.used.get() - from >= OVERDUE_MAX
    }
}

impl Supervisor for Deadline {
    fn keep_going(&self) -> bool {
        let now = Instant::now();
        self.checked_at.set(now);
        if self.job.is_some() {
            self.charge_if_due(now);
            // This reserves the memory that Lua has taken meanwhile.
            _ = datatypes::memory::check(0);
        }
        let is_stuck = self.slice_is_over() && self.is_stuck(now);
        !is_stuck && !self.is_killed() && !self.is_long() && self.used.get() < self.limit
    }

    fn reason(&self) -> StopReason {
        if self.is_killed() { StopReason::Killed } else { StopReason::Limit }
    }

    fn slice_is_over(&self) -> bool {
        self.job.is_none() && self.checked_at.get() - self.slice_begun.get() >= SLICE
    }

    fn memory_room(&self) -> Option<usize> {
        self.is_short.get().then_some(SHORT_MEMORY_BYTES)
    }

    fn note_lack_of_memory(&self) {
        self.has_lacked_memory.set(true);
    }

    fn seconds(&self) -> f64 {
        self.ran().as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clock advances while the thread does not run, as in a process that is paused or waits for a core.
    #[tokio::test(start_paused = true)]
    async fn only_processor_time_stops_a_script() {
        let limit = Duration::from_millis(200);
        let deadline = Deadline::new(limit, None);
        for _ in 0..2 * OVERDUE_CHECKS_MIN {
            tokio::time::advance(Duration::from_secs(3600)).await;
            assert!(deadline.keep_going() && deadline.slice_is_over());
        }
        deadline.end_slice();
        let work = || {
            let until = thread_time() + limit;
            while thread_time() < until {}
        };
        work();
        deadline.begin_slice();
        assert!(deadline.keep_going(), "the work between two slices is that of others");
        work();
        deadline.end_slice();
        deadline.begin_slice();
        assert!(!deadline.keep_going());
    }

    #[tokio::test(start_paused = true)]
    async fn scripts_that_share_a_thread_do_not_count_each_others_slices() {
        let run_slice = async |script: &Deadline| {
            script.begin_slice();
            tokio::time::advance(SLICE).await;
            script.end_slice();
        };
        run_slice(&Deadline::new(Duration::MAX, None)).await;
        let scripts = [(); 3].map(|()| Deadline::new(Duration::MAX, None));
        for script in scripts.iter().cycle().take(30) {
            run_slice(script).await;
        }
        tokio::time::advance(5 * SLICE).await;
        for script in scripts {
            assert_eq!((script.ran(), script.ran_alone()), (35 * SLICE, 15 * SLICE));
        }
    }
}
