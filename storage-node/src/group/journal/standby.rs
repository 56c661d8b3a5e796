//! Keeps the journal for a standby, and proves that the group has all writes that the standby has received (ADR 98).

use commands::journal::cursor::stamp_at;
use proto::v1::{ReplicationPosition, StandbyProof, Witness};

use super::{
    Head, Journal,
    read::{self, Error},
};
use crate::group::store::{effects::EffectsBuilder, state::GroupState};

/// The age from which on the last sign of a standby is stored again.
const KEEP_INTERVAL_MS: u64 = 10_000;

impl Journal {
    pub fn keep_for_standby(&mut self, time_ms: u64, seed: u64, effects: &mut EffectsBuilder) {
        self.keep(stamp_at(time_ms), seed, effects, |head| head.standby_seen_ms = time_ms);
    }

    /// Deletes the records that a standby could continue with, because the group's keys are replaced by those of another server.
    pub fn shut_out_standbys(&mut self, effects: &mut EffectsBuilder) {
        if self.head.standby_seen_ms > 0 {
            self.forget(self.head.clock + 1, effects);
            self.keep(0, 0, effects, |head| head.standby_seen_ms = 0);
        }
    }
}

impl Head {
    /// Returns the witness of an offset, if a record ends there or the journal begins there.
    fn witness_at(&self, state: &GroupState, own: u64, offset: u64) -> Result<Option<Witness>, Error> {
        let byte = offset.wrapping_sub(self.shift);
        if !self.is_on() || !(self.first_byte..=self.end_byte).contains(&byte) {
            return Ok(None);
        }
        let witness =
            |stamp| Witness { end: Some(ReplicationPosition { id: self.replication_id(), offset }), stamp };
        if byte == self.first_byte {
            return Ok(Some(witness(self.lost_through)));
        }
        let last = read::record(state, own, read::search(state, own, self.own, |it| it.end() >= byte)?)?;
        Ok((last.end() == byte).then(|| witness(last.stamp)))
    }

    fn has_witness(&self, state: &GroupState, own: u64, witness: &Witness) -> Result<bool, Error> {
        let Some(end) = &witness.end else { return Ok(false) };
        // The record is trimmed. Older disks would not know that a standby was served when it was written.
        if self.is_on() && end.offset.wrapping_sub(self.shift) < self.first_byte {
            let served_through = stamp_at(self.standby_seen_ms + KEEP_INTERVAL_MS + 1);
            return Ok(end.id == self.replication_id() && witness.stamp < served_through);
        }
        Ok(self.witness_at(state, own, end.offset)?.is_some_and(|own| own.stamp == witness.stamp))
    }

    /// Returns the proof for a standby that has `witness`, and now gets the commands up to the offset `reached`.
    pub fn proof(
        &self,
        (state, own): (&GroupState, u64),
        witness: Option<&Witness>,
        reached: Option<u64>,
        time_ms: u64,
    ) -> Result<StandbyProof, Error> {
        let reached = reached.unwrap_or(self.end_byte.wrapping_add(self.shift));
        Ok(StandbyProof {
            has_witness: witness.map_or(Ok(false), |witness| self.has_witness(state, own, witness))?,
            reached: self.witness_at(state, own, reached)?,
            is_keep_due: time_ms.abs_diff(self.standby_seen_ms) > KEEP_INTERVAL_MS,
            unseen_ms: (self.standby_seen_ms > 0).then(|| time_ms.saturating_sub(self.standby_seen_ms)),
        })
    }
}
