//! The state of each slot of a group, and the stored marker from which it follows.
//!
//! ```text
//! FF 07  →  attempt:u64be  phase:u8  source          phase: 0 aborted, 1 loading, 2 restored
//! ```

use bytes::{Buf as _, Bytes};
use datatypes::{Kv, KvMut, StoreError, System};
use proto::v1::{RestoreMarker, RestorePhase};
use topology::{Slot, SlotSet};

use super::store::state::GroupState;
use crate::engine::EngineError;

pub(super) const MARKER_KEY: &[u8] = &System::Restore.prefix();
/// The phases, in the order of their stored numbers.
const PHASES: [RestorePhase; 3] = [RestorePhase::NotRestored, RestorePhase::Loading, RestorePhase::Restored];

/// The state of one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotState {
    Serving,
    /// The slot's pairs are arriving, so a head record may be stored without its parts.
    Loading,
}

/// The states of a group's slots.
#[derive(Debug, Clone, Default)]
pub struct SlotStates {
    /// The slots that are loading; `None` instead of an empty set.
    loading: Option<SlotSet>,
}

impl SlotStates {
    /// Returns the states in which these slots are loading.
    pub fn loading(slots: SlotSet) -> Self {
        Self { loading: (!slots.is_empty()).then_some(slots) }
    }

    /// Returns the states that a marker gives. A restore loads all slots.
    pub fn marked(marker: &RestoreMarker) -> Self {
        if marker.phase() == RestorePhase::Loading { Self::loading(SlotSet::all()) } else { Self::default() }
    }

    /// Returns the states as of the last applied entry.
    pub(super) fn applied(state: &GroupState) -> Result<Self, EngineError> {
        let stored = state.get(MARKER_KEY).inspect_err(|_| state.note_disk_failure())?;
        Ok(Self::marked(&stored.and_then(decode).unwrap_or_default()))
    }

    pub fn of(&self, slot: Slot) -> SlotState {
        let is_loading = self.loading.as_ref().is_some_and(|slots| slots.contains(slot));
        if is_loading { SlotState::Loading } else { SlotState::Serving }
    }

    /// Returns true if work that may reach any slot, such as a script or expiry, can run.
    #[inline]
    pub fn all_serve(&self) -> bool {
        self.loading.is_none()
    }
}

fn decode(mut stored: Bytes) -> Option<RestoreMarker> {
    let attempt = stored.try_get_u64().ok()?;
    let phase = *PHASES.get(usize::from(stored.try_get_u8().ok()?))?;
    Some(RestoreMarker { attempt, phase: phase.into(), source: String::from_utf8(stored.into()).ok()? })
}

pub fn marker(kv: &mut dyn Kv) -> Result<RestoreMarker, StoreError> {
    let stored = kv.get(MARKER_KEY)?.map(decode);
    stored.unwrap_or_else(|| Some(RestoreMarker::default())).ok_or(StoreError::Corrupt("restore marker"))
}

pub fn put_marker(kv: &mut dyn KvMut, attempt: u64, phase: RestorePhase, source: &str) {
    let number = PHASES.iter().position(|known| *known == phase).expect("every phase has a number");
    let stored = [&attempt.to_be_bytes()[..], &[number as u8], source.as_bytes()].concat();
    kv.put(Bytes::from_static(MARKER_KEY), stored.into());
}
