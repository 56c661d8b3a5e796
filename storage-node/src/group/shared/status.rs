//! The leadership status of a replica, which its evaluator publishes and other tasks read without a lock.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};

/// The phase of a replica's evaluator, as other tasks see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The replica refuses batches: it follows, is catching up as a new leader, or was stopped.
    NotServing,
    /// The replica leads and accepts batches.
    Serving,
    /// The evaluator has ended without being asked to stop, for example because Raft failed.
    Failed,
}

impl Phase {
    /// Lists all phases in the order of their discriminants.
    const ALL: [Self; 3] = [Self::NotServing, Self::Serving, Self::Failed];
}

/// The published phase of a replica, and the last term in which it gave up leadership.
#[derive(Default)]
pub struct Status {
    phase: AtomicU8,
    handed_over_term: AtomicU64,
}

impl Status {
    pub fn phase(&self) -> Phase {
        Phase::ALL[usize::from(self.phase.load(Relaxed))]
    }

    /// Sets the phase and returns the previous one.
    pub(super) fn replace_phase(&self, phase: Phase) -> Phase {
        Phase::ALL[usize::from(self.phase.swap(phase as u8, Relaxed))]
    }

    /// Records that this replica asks another one to lead. It holds no read lease for the rest of `term`.
    pub fn hand_over(&self, term: u64) {
        self.handed_over_term.store(term, Relaxed);
    }

    /// Returns true if this replica has asked another one to lead in `term`.
    pub fn has_handed_over(&self, term: u64) -> bool {
        self.handed_over_term.load(Relaxed) == term
    }
}
