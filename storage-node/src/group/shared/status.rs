//! The status that a replica publishes, so that other tasks and threads never wait for its state's lock.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;

use crate::group::{
    assignment::libraries,
    slot_states::{MARKER_KEY, SlotStates},
    store::state::GroupState,
};

/// The figures of a replica's applied state.
#[derive(Debug, Clone, Copy, Default)]
pub struct Summary {
    /// The index of the last applied entry; `None` before the first.
    pub applied_index: Option<u64>,
    pub keys: u64,
    pub sessions: u64,
    /// The bytes that count towards `maxmemory`.
    pub stored_bytes: u64,
    /// The estimated bytes in memory that will be written to the disk.
    pub bytes_to_flush: u64,
    pub slots_version: u64,
    pub libraries_version: u64,
    /// True if a slot is loading.
    pub is_loading: bool,
    /// True if the group has more than one voter.
    pub has_several_voters: bool,
}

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

/// The published status of a replica.
#[derive(Default)]
pub struct Status {
    phase: AtomicU8,
    /// The last term in which the replica gave up leadership.
    handed_over_term: AtomicU64,
    /// The mutex is held only to copy the value.
    summary: Mutex<Summary>,
    /// True if a RocksDB read or write has failed since the flag was last taken.
    has_disk_failed: Arc<AtomicBool>,
    pub damage: crate::engine::Damage,
}

impl Status {
    pub fn summary(&self) -> Summary {
        *self.summary.lock()
    }

    /// Begins to publish a state that was just opened.
    pub fn attach(&self, state: &mut GroupState) {
        state.has_disk_failed = self.has_disk_failed.clone();
        state.damage = self.damage.clone();
        self.update(state, true);
    }

    /// Publishes the state after a change. The caller holds its lock.
    pub fn publish(&self, state: &GroupState) {
        self.update(state, false);
    }

    fn update(&self, state: &GroupState, is_new: bool) {
        let earlier = self.summary();
        // A record that is not in a layer has not changed, and is not worth a read for each entry.
        let may_differ = |key| is_new || state.get_unflushed(key).is_some();
        let libraries_version =
            may_differ(&libraries::VERSION_KEY).then(|| libraries::applied_version(state));
        let slot_states = may_differ(MARKER_KEY).then(|| SlotStates::applied(state).unwrap_or_default());
        *self.summary.lock() = Summary {
            applied_index: state.applied.log_id.map(|id| id.index),
            keys: state.applied.key_counts.sum(),
            sessions: state.sessions.len() as u64,
            stored_bytes: state.sizes.total().max(0).cast_unsigned(),
            bytes_to_flush: state.bytes_to_flush(),
            has_several_voters: state
                .applied
                .membership
                .membership()
                .get_joint_config()
                .iter()
                .any(|it| it.len() > 1),
            slots_version: state.applied.slots_version,
            libraries_version: libraries_version.unwrap_or(earlier.libraries_version),
            is_loading: slot_states.map_or(earlier.is_loading, |states| !states.all_serve()),
        };
    }

    /// Returns true if a RocksDB read or write has failed since the last call.
    pub fn take_disk_failure(&self) -> bool {
        self.has_disk_failed.swap(false, Relaxed)
    }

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
