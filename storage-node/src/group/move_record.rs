//! The stored record of a group's part in its latest move of slots (ADR 58).
//!
//! ```text
//! FF 0A  →  len:varint JSON  cursor
//! ```
//!
//! Once a group has this record, its slots change only by a move or by an operator's repair.

use bytes::Bytes;
use commands::wire::{put_bytes, take_bytes};
use datatypes::{Kv, KvMut, StoreError, System, database, moving, separation::Staged};
use proto::v1::MovePosition;
use serde::{Deserialize, Serialize};
use topology::{SlotSet, moves::MoveStage};

use super::store::state::GroupState;

const KEY: &[u8] = &System::Move.prefix();

/// A group's part in one move.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MoveRecord {
    /// The version of the cluster state at which the move started; 0 if the group has never been in one.
    pub started: u64,
    pub stage: MoveStage,
    /// The slots that move.
    pub slots: SlotSet,
    /// The slots whose records the group stores and does not serve.
    pub hidden: SlotSet,
    /// The progress of the target's copy.
    #[serde(with = "Position")]
    pub position: MovePosition,
    /// The reason why the move was aborted or cancelled.
    pub reason: String,
    /// The renamed value that the source is copying to the slot of its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged: Option<Staged>,
}

/// The stored form of a position. The cursor is a key of any length, and so follows the JSON.
#[derive(Serialize, Deserialize)]
#[serde(remote = "MovePosition")]
struct Position {
    index: u64,
    offset: u64,
    #[serde(skip)]
    cursor: Bytes,
    read_index: u64,
    read_term: u64,
    copied_bytes: u64,
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    #[serde(serialize_with = "<[u8]>::serialize", deserialize_with = "read_bytes")]
    databases: Bytes,
}

fn read_bytes<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    Vec::<u8>::deserialize(from).map(Bytes::from)
}

impl MoveRecord {
    pub fn read(kv: &mut dyn Kv) -> Result<Self, StoreError> {
        Self::decode(kv.get(KEY)?)
    }

    /// Returns the record as of the last applied entry.
    pub fn applied(state: &GroupState) -> Result<Self, StoreError> {
        Self::decode(state.get(KEY).map_err(|error| StoreError::Engine(error.into()))?)
    }

    fn decode(stored: Option<Bytes>) -> Result<Self, StoreError> {
        let Some(stored) = stored else { return Ok(Self::default()) };
        let mut rest = &stored[..];
        let record = take_bytes(&mut rest).ok().and_then(|json| serde_json::from_slice::<Self>(json).ok());
        let mut record = record.ok_or(StoreError::Corrupt("record of a move"))?;
        record.position.cursor = stored.slice_ref(rest);
        Ok(record)
    }

    pub fn write(&self, kv: &mut dyn KvMut) {
        let mut stored = Vec::new();
        put_bytes(&mut stored, &serde_json::to_vec(self).expect("the record serializes to JSON"));
        stored.extend_from_slice(&self.position.cursor);
        kv.put(Bytes::from_static(KEY), stored.into());
    }

    /// Returns the stage that the group has reached in the move that `started` then.
    pub fn stage_in(&self, started: u64) -> MoveStage {
        if self.started == started { self.stage } else { MoveStage::None }
    }

    /// Returns the record for a stage of another move, or of this one.
    pub fn at(self, started: u64, stage: MoveStage) -> Self {
        let slots = if started == self.started { self.slots } else { SlotSet::default() };
        Self { started, stage, slots, hidden: self.hidden, staged: self.staged, ..Self::default() }
    }

    /// Returns the number of keys in the served slots of `state`, or `None` while that is not counted.
    pub fn served_keys(&self, state: &GroupState) -> Option<u64> {
        let counts = &state.applied.key_counts;
        let mut keys = counts.sum();
        for db in database::all().filter(|&db| !self.hidden.is_empty() && counts.of(db) > 0) {
            let by_slot = state.key_counts_in(db, 0..topology::SLOT_COUNT)?;
            keys -=
                self.hidden.iter().map(|slot| u64::from(by_slot[usize::from(slot.number())])).sum::<u64>();
        }
        Some(keys)
    }
}

/// Makes a group that serves `served` serve the slots that an operator has assigned. The records of the slots that it
/// loses stay, hidden. A copy that has not been taken is incomplete, and so is not served.
pub(super) fn repair(kv: &mut dyn KvMut, served: &mut SlotSet, assigned: &SlotSet) -> Result<(), StoreError> {
    let mut record = MoveRecord::read(kv)?;
    if record.stage == MoveStage::Receiving {
        moving::drop_slots(kv, &record.slots.intersection(assigned))?;
        record.stage = MoveStage::Aborted;
    }
    record.staged.take().into_iter().for_each(|staged| staged.abandon(kv));
    record.hidden = record.hidden.union(served).difference(assigned);
    record.write(kv);
    served.clone_from(assigned);
    Ok(())
}
