//! The stored pairs of a set of slots, in pages.
//!
//! ```text
//! page := ( len:varint key  len:varint value )*          head records and parts, with the databases that clients select
//! ```

use bytes::Bytes;
use commands::wire::put_bytes;
use datatypes::{
    Slot, database,
    key::{self, HeadKey},
    record::Record,
    slot_of,
};
use topology::SlotSet;

use super::closed::ClosedGroup;
use crate::engine::EngineError;

/// The bytes and the number of pairs at which a page ends. A leader evaluates a page without a pause.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_PAIRS: usize = 8192;

/// Consecutive head records and parts, encoded for the `load` step of a restore.
#[derive(Default)]
pub struct Page {
    pub pairs: Vec<u8>,
    /// The number of head records among the pairs.
    pub keys: u64,
    /// The key at which the next page begins; `None` after the last page.
    pub next: Option<Vec<u8>>,
}

impl Page {
    /// Reads the pairs of `slots`, beginning at the key `from`, which is empty for the first page.
    pub(crate) fn read(
        ClosedGroup { db, applied }: ClosedGroup<'_>,
        slots: &SlotSet,
        from: &[u8],
    ) -> Result<Self, EngineError> {
        let mut page = Self::default();
        let mut taken = 0;
        for range in key::slot_set(slots) {
            if from >= &range.to[..] {
                continue;
            }
            let mut pairs = db.range(from.max(&range.from[..]), &range.to);
            while let Some((stored, value)) = pairs.item() {
                if taken == PAGE_PAIRS
                    || taken > 0 && page.pairs.len() + stored.len() + value.len() > PAGE_BYTES
                {
                    return Ok(Self { next: Some(stored.to_vec()), ..page });
                }
                let selected = stored.get(2).map_or(0, |&db| applied.databases().selected(db));
                put_bytes(&mut page.pairs, &key::in_database(stored, selected));
                put_bytes(&mut page.pairs, value);
                page.keys += u64::from(key::parse_head(stored).is_some());
                taken += 1;
                pairs.next();
            }
            pairs.status()?;
        }
        Ok(page)
    }
}

/// A stored key-value pair that belongs to a key of a client.
pub struct Pair {
    pub slot: Slot,
    pub db: u8,
    pub kind: Kind,
}

/// The role of a pair within its key.
pub enum Kind {
    Head(Record),
    /// A part of the large collection with this id.
    Part(u64),
}

impl Pair {
    /// Checks a pair as far as that needs no other pair. The error names what the pair is instead.
    pub fn parse(stored: &[u8], value: &Bytes) -> Result<Self, &'static str> {
        let pair = match (key::parse_head(stored), key::parse_part(stored)) {
            (Some(HeadKey { slot, key, .. }), _) if slot != slot_of(key) => {
                return Err("a key under another slot than its own");
            }
            (Some(HeadKey { slot, db, .. }), _) => {
                let record = Record::decode(value.clone()).map_err(|_| "an unreadable head record")?;
                if record.place.is_some() {
                    return Err("a key whose parts are in another slot or database");
                }
                Self { slot, db, kind: Kind::Head(record) }
            }
            (_, Some(part)) => Self { slot: part.slot, db: part.db, kind: Kind::Part(part.id) },
            (None, None) => return Err("a pair that belongs to no key"),
        };
        if database::all().any(|db| db == pair.db) { Ok(pair) } else { Err("a key of an unknown database") }
    }
}
