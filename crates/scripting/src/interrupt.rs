//! Stops and suspends running scripts. Luau calls an interrupt handler at each loop iteration and call, and
//! so do long-running native functions.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;

use crate::error::StopReason;

/// The caller's control over a running script: stopping it, suspending it, and its clock.
pub trait Supervisor {
    /// Returns false to stop the script. It is polled frequently while the script runs.
    fn keep_going(&self) -> bool;

    /// Returns the reason for the stop, after [`keep_going`](Self::keep_going) has returned false.
    fn reason(&self) -> StopReason {
        StopReason::Killed
    }

    /// Returns true if the script's time slice is used up, which suspends it until the caller resumes it.
    fn slice_is_over(&self) -> bool {
        false
    }

    /// Returns the bytes by which Lua's memory may grow in the next time slice, if that is less than its limit allows.
    fn memory_room(&self) -> Option<usize> {
        None
    }

    /// Learns that an allocation has failed, even if the script catches the error.
    fn note_lack_of_memory(&self) {}

    /// Returns the value of `os.clock`: seconds since an arbitrary moment.
    fn seconds(&self) -> f64 {
        0.0
    }
}

/// The number of steps between two polls of the caller's [`Supervisor`].
const STEPS_PER_POLL: u64 = 16;
/// The input size in bytes from which a single native operation is slow enough to force a poll after it.
const LONG_BYTES: usize = 16 << 10;
/// The number of steps before a stopped script gets the stop error again; it shrinks each time. This lets the
/// error handler find the source position, while a script that catches the error cannot get far.
const GRACE_STEPS: u64 = 64;

/// The phase of the current run.
#[derive(Clone, Copy)]
enum Phase {
    Running,
    /// The script must stop, but may catch the error. So the error is raised again at step `raise_at`, and
    /// once more `grace` steps later.
    Stopping {
        reason: StopReason,
        raise_at: u64,
        grace: u64,
    },
}

/// The step counter and the stop and suspend state of one Lua VM. It stops nothing between runs.
pub struct Interrupter {
    supervisor: RefCell<Option<Rc<dyn Supervisor>>>,
    steps: Cell<u64>,
    steps_max: Cell<u64>,
    phase: Cell<Phase>,
    /// True if the time slice is over but the script has not reached a point where it can be suspended.
    wants_suspend: Cell<bool>,
    /// True until the script passes its first suspension point in this slice.
    skips_next_point: Cell<bool>,
    /// The error text of the run's first refusal. It is kept here because the script may catch the error.
    refusal: Cell<Option<Vec<u8>>>,
}

impl Default for Interrupter {
    fn default() -> Self {
        Self {
            supervisor: RefCell::new(None),
            steps: Cell::new(0),
            steps_max: Cell::new(u64::MAX),
            phase: Cell::new(Phase::Running),
            wants_suspend: Cell::new(false),
            skips_next_point: Cell::new(true),
            refusal: Cell::new(None),
        }
    }
}

impl Interrupter {
    pub fn start(&self, supervisor: Rc<dyn Supervisor>, steps_max: u64) {
        self.supervisor.replace(Some(supervisor));
        self.steps.set(0);
        self.steps_max.set(steps_max);
        self.phase.set(Phase::Running);
        self.refusal.set(None);
        self.begin_slice();
    }

    /// Records that the server has refused a step of the script with the error `text`.
    pub fn note_refusal(&self, text: impl Into<Vec<u8>>) {
        self.refusal.set(self.refusal.take().or_else(|| Some(text.into())));
    }

    /// Records that an allocation has failed, which is a refusal with the error `text`.
    pub fn note_lack_of_memory(&self, text: impl Display) {
        self.note_refusal(format!("ERR {text}"));
        self.supervisor.borrow().iter().for_each(|supervisor| supervisor.note_lack_of_memory());
    }

    pub fn memory_room(&self) -> Option<usize> {
        self.supervisor.borrow().as_ref()?.memory_room()
    }

    pub fn take_refusal(&self) -> Option<Vec<u8>> {
        self.refusal.take()
    }

    /// Ends the run, and returns the reason if it was stopped.
    pub fn end(&self) -> Option<StopReason> {
        self.supervisor.replace(None);
        self.steps_max.set(u64::MAX);
        match self.phase.replace(Phase::Running) {
            Phase::Running => None,
            Phase::Stopping { reason, .. } => Some(reason),
        }
    }

    pub fn is_stopped(&self) -> bool {
        matches!(self.phase.get(), Phase::Stopping { .. })
    }

    pub fn seconds(&self) -> f64 {
        self.supervisor.borrow().as_ref().map_or(0.0, |supervisor| supervisor.seconds())
    }

    /// Counts one step. Returns the stop reason as an error if the script must stop.
    pub fn step(&self) -> Result<(), StopReason> {
        let steps = self.steps.get() + 1;
        self.steps.set(steps);
        if let Phase::Stopping { reason, raise_at, grace } = self.phase.get() {
            return if steps < raise_at { Ok(()) } else { self.raise(reason, grace) };
        }
        let reason = if steps > self.steps_max.get() {
            StopReason::Limit
        } else if steps.is_multiple_of(STEPS_PER_POLL)
            && let Some(reason) = self.poll_stop()
        {
            reason
        } else {
            return Ok(());
        };
        self.raise(reason, GRACE_STEPS)
    }

    /// Notes that a native function processes `bytes` bytes in one step. A large amount forces a poll at the
    /// next step.
    pub fn charge_bytes(&self, bytes: usize) {
        if bytes >= LONG_BYTES {
            // Round the step count up, so that the next step polls the caller.
            self.steps.set(self.steps.get() | (STEPS_PER_POLL - 1));
        }
    }

    /// Notes a call of a command, after at most four of which the caller is polled.
    pub fn charge_call(&self) {
        self.steps.set(self.steps.get() | (STEPS_PER_POLL / 4 - 1));
    }

    /// Counts one step of Lua code, and returns true if the script should be suspended here. If `can_suspend`
    /// refuses, the next step tries again.
    pub fn on_interrupt(&self, can_suspend: impl FnOnce() -> bool) -> Result<bool, StopReason> {
        self.step()?;
        let polls = self.wants_suspend.get() || self.steps.get().is_multiple_of(STEPS_PER_POLL);
        let is_over =
            || self.supervisor.borrow().as_ref().is_some_and(|supervisor| supervisor.slice_is_over());
        if !polls || self.is_stopped() || !is_over() {
            return Ok(false);
        }
        // A resumed script repeats the step at which it was suspended, so skip the first suspension point to
        // guarantee progress.
        let suspends = can_suspend() && !self.skips_next_point.take();
        self.wants_suspend.set(!suspends);
        Ok(suspends)
    }

    /// Resets the suspension state at the start of a time slice.
    pub fn begin_slice(&self) {
        self.skips_next_point.set(true);
        self.wants_suspend.set(false);
    }

    fn poll_stop(&self) -> Option<StopReason> {
        let supervisor = self.supervisor.borrow();
        supervisor
            .as_ref()
            .filter(|supervisor| !supervisor.keep_going())
            .map(|supervisor| supervisor.reason())
    }

    /// Returns the stop error, and schedules its repetition after `grace` more steps.
    fn raise(&self, reason: StopReason, grace: u64) -> Result<(), StopReason> {
        let grace = grace.max(1);
        self.phase.set(Phase::Stopping { reason, raise_at: self.steps.get() + grace, grace: grace - 1 });
        Err(reason)
    }
}
