//! Counts the work of a command, and stops one that is too long for the evaluator's thread (ADR 112).
//!
//! A unit is one lookup, scanned pair or write, or some of their bytes. The count alone decides in the simulation, whose clock
//! stands still. A real leader also stops a command whose units are slow, as on a cold disk.

use std::{cell::Cell, sync::Arc, time::Duration};

use daemon::cores::thread_time;
use tokio::time::Instant;

use crate::group::jobs::Link;

/// The bytes that count as one unit when they are read, and when they are written.
pub const READ_BYTES_PER_UNIT: usize = 1 << 10;
pub const WRITTEN_BYTES_PER_UNIT: usize = 1 << 9;
/// The keys of the delta that count as one unit when a scan has to sort them first.
pub const SORTED_KEYS_PER_UNIT: usize = 2;
/// The units between two looks at the clock.
const CHECKED_EVERY: u64 = 32;
/// The time after which a command's processor time is measured, and the processor time from then on that makes it long.
const MEASURED_AFTER: Duration = Duration::from_millis(1);
const PROCESSOR_TIME_MAX: Duration = Duration::from_millis(1);
/// The time that makes a command long even if it only waits for the disk. Within less, its thread may just have lost its core.
const TIME_MAX: Duration = Duration::from_millis(10);

/// The further time for each argument of a command, and its limit. A job would cost a bulk load several times as much.
const TIME_PER_ARGUMENT: Duration = Duration::from_micros(8);
const FURTHER_TIME_MAX: Duration = Duration::from_millis(8);

/// The reason why a command is rolled back, whatever its handler returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    Long,
    /// The command is a job, and does something that only the evaluator can.
    NeedsLeader,
    Cancelled,
}

#[derive(Default)]
pub struct Meter {
    units: Cell<u64>,
    /// The units at which the meter next decides whether the command goes on.
    checked_at: Cell<u64>,
    /// The units at which the command is long; 0 if it may take any number.
    short_work: Cell<u64>,
    /// The number of the command's arguments.
    arguments: Cell<usize>,
    /// The time of the first check.
    begun: Cell<Option<Instant>>,
    /// The thread's processor time when the command had run for [`MEASURED_AFTER`].
    measured_from: Cell<Option<Duration>>,
    stop: Cell<Option<Stop>>,
    job: Option<Arc<Link>>,
}

impl Meter {
    /// Returns a meter that only stops its command when this job is cancelled.
    pub fn of_job(link: Arc<Link>) -> Self {
        Self { job: Some(link), ..Self::default() }
    }

    /// Begins a command with this many arguments that is long after `short_work` units.
    #[inline]
    pub fn begin(&self, short_work: u64, arguments: usize) {
        self.arguments.set(arguments);
        self.units.set(0);
        self.checked_at.set(CHECKED_EVERY.min(short_work));
        self.short_work.set(short_work);
        self.begun.set(None);
    }

    /// Ends a command. Returns the reason why it was stopped, if it was.
    #[inline]
    pub fn end(&self) -> Option<Stop> {
        self.lift();
        self.stop.take()
    }

    /// Lets the command take any number of units.
    #[inline]
    pub fn lift(&self) {
        self.short_work.set(0);
    }

    /// Returns true if the command is stopped when it proves to be long.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.short_work.get() > 0
    }

    #[inline]
    pub fn is_stopped(&self) -> bool {
        self.stop.get().is_some()
    }

    pub fn stop(&self, reason: Stop) {
        self.stop.update(|earlier| earlier.or(Some(reason)));
        self.checked_at.set(0);
    }

    /// Counts work. Returns false if the command is stopped.
    #[inline]
    pub fn spend(&self, units: usize) -> bool {
        self.units.update(|spent| spent + units as u64);
        self.units.get() < self.checked_at.get() || self.check()
    }

    fn is_slow(&self) -> bool {
        let Some(begun) = self.begun.get() else {
            self.begun.set(Some(Instant::now()));
            self.measured_from.set(None);
            return false;
        };
        let ran = begun.elapsed();
        let further = FURTHER_TIME_MAX.min(TIME_PER_ARGUMENT.saturating_mul(self.arguments.get() as u32));
        ran >= TIME_MAX + further
            || ran >= MEASURED_AFTER && {
                let time = thread_time();
                let from = self.measured_from.get().unwrap_or(time);
                self.measured_from.set(Some(from));
                time.saturating_sub(from) >= PROCESSOR_TIME_MAX + further
            }
    }

    #[cold]
    fn check(&self) -> bool {
        let units = self.units.get();
        if self.is_short() {
            if units >= self.short_work.get() || self.is_slow() {
                self.stop(Stop::Long);
            }
        } else if self.job.as_ref().is_some_and(|job| job.is_cancelled()) {
            self.stop(Stop::Cancelled);
        }
        if !self.is_stopped() {
            self.checked_at.set(units + CHECKED_EVERY);
        }
        !self.is_stopped()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_command_is_long_after_many_units_or_some_slow_ones() {
        let meter = Meter::default();
        for (unit_ms, arguments, long_after) in [(0, 1, 4096), (1, 1, 64), (1, 4000, 64)] {
            meter.begin(4096, arguments);
            let mut units = 1;
            while meter.spend(1) {
                tokio::time::advance(Duration::from_millis(unit_ms)).await;
                units += 1;
            }
            assert!(!meter.spend(0), "a stopped command stays stopped");
            assert_eq!((units, meter.end()), (long_after, Some(Stop::Long)));
        }
        assert!(meter.spend(1 << 30), "only a command that has begun is counted");
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_with_many_arguments_gets_more_time() {
        let meter = Meter::default();
        for (arguments, goes_on) in [(1, false), (1000, true)] {
            meter.begin(4096, arguments);
            assert!(meter.spend(CHECKED_EVERY as usize));
            tokio::time::advance(TIME_MAX + FURTHER_TIME_MAX / 2).await;
            assert_eq!(meter.spend(CHECKED_EVERY as usize), goes_on);
            meter.end();
        }
    }
}
