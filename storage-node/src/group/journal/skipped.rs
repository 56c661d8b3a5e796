//! The data that only the origin of a way back has, as a part of the journal's head. All numbers are varints.
//!
//! ```text
//! skipped := has_indexes  n × (len pattern)  n × (db  len name)
//! ```

use commands::wire::{put_bytes, take_bytes};
use datatypes::{Spared, varint};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Skipped {
    pub(super) has_indexes: bool,
    pub(super) patterns: Vec<Vec<u8>>,
    /// The databases and names of further keys.
    pub(super) keys: Vec<(u64, Vec<u8>)>,
}

impl Skipped {
    pub(super) fn contains(&self, data: Spared<'_>) -> bool {
        match data {
            Spared::Anything => true,
            Spared::Indexes => self.has_indexes,
            Spared::Key { db, name } => {
                self.patterns.iter().any(|pattern| commands::glob::matches(pattern, name))
                    || self.keys.iter().any(|key| key.0 == u64::from(db) && key.1 == name)
            }
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.has_indexes.into());
        varint::put(out, self.patterns.len() as u64);
        self.patterns.iter().for_each(|pattern| put_bytes(out, pattern));
        varint::put(out, self.keys.len() as u64);
        for (db, name) in &self.keys {
            varint::put(out, *db);
            put_bytes(out, name);
        }
    }

    pub(super) fn decode(rest: &mut &[u8]) -> Option<Self> {
        let mut skipped = Self { has_indexes: varint::take(rest)? != 0, ..Self::default() };
        for _ in 0..varint::take(rest)? {
            skipped.patterns.push(take_bytes(rest).ok()?.to_vec());
        }
        for _ in 0..varint::take(rest)? {
            skipped.keys.push((varint::take(rest)?, take_bytes(rest).ok()?.to_vec()));
        }
        Some(skipped)
    }
}
