//! The times after which a group stops counting on another, which grow with the measured latency (ADR 88).
//!
//! Safety depends on none of them.

use std::time::Duration;

const SHORT_TIMEOUT: Duration = Duration::from_millis(200);
const LONG_TIMEOUT: Duration = Duration::from_secs(1);
/// The most times that a run's patience doubles.
const DOUBLINGS_MAX: u32 = 4;

/// The timeouts of loans. Each has a fixed part for the stalls of a busy machine.
#[derive(Clone, Copy, Default)]
pub struct Timeouts {
    /// The usual time of a commit and a round trip between groups.
    pub(super) latency: Duration,
}

impl Timeouts {
    /// Returns the time that a run keeps all its claims, after it has lost its patience `losses` times. A key that another
    /// home has takes a commit there and two at its lender, each of which may wait for the entry in flight.
    pub(super) fn patience(self, losses: u32) -> Duration {
        SHORT_TIMEOUT * 2u32.pow(losses.min(DOUBLINGS_MAX)) + 6 * self.latency
    }

    /// Returns the time for which a move or a moment stops the lending or the wait queue.
    pub(super) fn pause(self) -> Duration {
        SHORT_TIMEOUT + 2 * self.latency
    }

    /// Returns the age from which a loan or a stored return counts as stuck, so that nothing pauses for its sake.
    pub(super) fn stuck(self) -> Duration {
        LONG_TIMEOUT + 8 * self.latency
    }

    /// Returns the time for which a request waits unless it is repeated. A key that goes to a dead home is stuck there.
    pub(super) fn request(self) -> Duration {
        LONG_TIMEOUT / 2 + 2 * self.latency
    }

    /// Returns the least time between two repeats of a message, so that they do not add to an overload. It is well within the
    /// life of a request.
    pub(super) fn between_repeats(self) -> Duration {
        self.latency.min(LONG_TIMEOUT / 4)
    }

    /// Returns the time for which a reserved key waits for a home, before which another home may borrow and return it.
    pub(super) fn reservation(self) -> Duration {
        LONG_TIMEOUT / 2 + 4 * self.latency
    }

    /// Returns the milliseconds by which the tickets of blocked commands are dated back. They cover the time from a write until
    /// the home hears of it.
    pub(super) fn head_start_ms(self) -> u64 {
        (SHORT_TIMEOUT / 2 + self.latency).as_millis() as u64
    }

    /// Returns the longest wait for an answer that needs no commit.
    pub(super) fn answer(self) -> Duration {
        LONG_TIMEOUT + 2 * self.latency
    }
}
