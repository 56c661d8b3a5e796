//! Recounts the keys of all slots after an older build has written entries without per-slot counts.
//!
//! The recount scans RocksDB as of one log entry, while later entries continue to be applied. The counts
//! stored with that entry are off by a constant for each slot, and these constants stay the same as long as
//! later entries name their slots.

use datatypes::{database, key, kv::StoreError, record};

use super::SlotCounts;
use crate::engine::{EngineError, GroupDb, StoredPairs};

/// The number of pairs that are scanned between two checks for cancellation.
const PAIRS_PER_CHECK: usize = 1 << 12;

/// The reason why a recount failed.
#[derive(Debug, thiserror::Error)]
pub enum RecountError {
    #[error(transparent)]
    Rocks(#[from] EngineError),
    #[error(transparent)]
    Record(#[from] StoreError),
    #[error("the recount was cancelled because the replica is stopping")]
    Stopped,
}

/// A scan that counts the keys that RocksDB held when the scan was created.
pub struct Recount<'a> {
    pairs: StoredPairs<'a>,
    stored: SlotCounts,
}

impl<'a> Recount<'a> {
    pub fn begin(db: &'a GroupDb) -> Result<Self, EngineError> {
        let all = key::all_slots();
        Ok(Self { pairs: db.reader().range(&all.from, &all.to), stored: SlotCounts::load(db)? })
    }

    /// Returns, for each slot, the actual number of keys minus the stored count. Blocks the thread until all
    /// keys are read.
    pub fn run(mut self, is_stopped: impl Fn() -> bool) -> Result<SlotCounts, RecountError> {
        let mut missing = SlotCounts::default();
        let mut scanned = 0usize;
        while let Some((stored, value)) = self.pairs.item() {
            scanned += 1;
            if scanned.is_multiple_of(PAIRS_PER_CHECK) && is_stopped() {
                return Err(RecountError::Stopped);
            }
            if let Some(head) = key::parse_head(stored) {
                missing.add(head.db, head.slot, 1);
                let (_, expiry_ms) = record::peek(value)?;
                if expiry_ms.is_some() {
                    missing.add(database::expiring_of(head.db), head.slot, 1);
                }
            } else if let Some(part) = key::parse_part(stored) {
                // Skip the rest of this database in this slot, which holds only parts of collections.
                let rest = key::database_in_slot(part.slot, part.db).to;
                self.pairs.seek(rest);
                continue;
            }
            self.pairs.next();
        }
        self.pairs.status()?;
        missing.add_all(&self.stored, true);
        Ok(missing)
    }
}
