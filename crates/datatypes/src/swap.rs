//! Swaps two databases by rewriting their records, where a store cannot [swap their numbers](KvMut::swap_numbers).
//! [Displaced](displaced) parts stay where they are. A size limit keeps the log entry from becoming too large.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::database;
use crate::derived::{self, Derived};
use crate::displaced::{self, Displaced};
use crate::key;
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::Record;
use crate::slots::used_slots;
use crate::view::WriteView;
use topology::{Slot, SlotSet};

/// The maximum number of key-value pairs that SWAPDB moves out of one database; the next constant limits
/// their bytes.
pub const SWAP_PAIRS_MAX: usize = 100_000;
pub const SWAP_BYTES_MAX: usize = 64 << 20;

/// A copy in memory of all key-value pairs of one database.
#[derive(Default)]
struct Contents {
    slots: Vec<Slot>,
    pairs: Vec<(Bytes, Bytes)>,
    bytes: usize,
}

impl Contents {
    /// Reads all data of `db` into memory. Returns `None` if the data exceeds the limits of SWAPDB.
    fn read(
        kv: &mut dyn Kv,
        slots: &SlotSet,
        db: u8,
        kept: &[Displaced],
    ) -> Result<Option<Self>, StoreError> {
        let mut contents = Self::default();
        for slot in used_slots(kv, slots, db)? {
            let range = key::database_in_slot(slot, db);
            let mut visit = |stored: &[u8], value: &[u8]| {
                contents.bytes += stored.len() + value.len();
                contents.pairs.push((Bytes::copy_from_slice(stored), Bytes::copy_from_slice(value)));
                if contents.exceeds_limits() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            for (from, to) in displaced::around(&range.from, &range.to, kept) {
                kv.scan(from, to, &mut visit)?;
            }
            if contents.exceeds_limits() {
                return Ok(None);
            }
            contents.slots.push(slot);
        }
        Ok(Some(contents))
    }

    fn exceeds_limits(&self) -> bool {
        self.pairs.len() > SWAP_PAIRS_MAX || self.bytes > SWAP_BYTES_MAX
    }

    fn remove(&self, kv: &mut dyn KvMut, db: u8, kept: &[Displaced]) -> Result<(), StoreError> {
        for &slot in &self.slots {
            let range = key::database_in_slot(slot, db);
            displaced::delete_around(kv, &range.from, &range.to, kept);
        }
        for (stored, value) in &self.pairs {
            derived::update(kv, stored, derived_from(stored, value)?, None);
        }
        Ok(())
    }

    fn write(self, kv: &mut dyn KvMut, db: u8) -> Result<(), StoreError> {
        for (stored, value) in self.pairs {
            let moved = key::in_database(&stored, db);
            derived::update(kv, &moved, None, derived_from(&moved, &value)?);
            kv.put(moved, value);
        }
        Ok(())
    }
}

/// Returns what is derived from a stored pair, if that is a head record.
fn derived_from(stored: &[u8], value: &Bytes) -> Result<Option<Derived>, StoreError> {
    key::parse_head(stored).map(|_| Ok(Derived::of(&Record::decode(value.clone())?))).transpose()
}

/// Swaps two of the clients' databases in the slots of the view's scope: by their numbers, or else by rewriting them.
/// Returns false if they are too large for that. The caller then discards the writes.
pub fn swap(kv: &mut dyn WriteView, a: u8, b: u8) -> Result<bool, StoreError> {
    let slots = kv.scope();
    if a == b || slots == SlotSet::all() && kv.swap_numbers(a, b) {
        return Ok(true);
    }
    let [a, b] = [a, b].map(|db| kv.databases().stored(db));
    Ok(swap_databases(kv, &slots, a, b)?
        && swap_databases(kv, &slots, database::shards_of(a), database::shards_of(b))?)
}

/// Swaps the keys of two databases in `slots`. Returns false and changes nothing if either database is too large.
pub fn swap_databases(kv: &mut dyn KvMut, slots: &SlotSet, a: u8, b: u8) -> Result<bool, StoreError> {
    if a == b {
        return Ok(true);
    }
    let kept = displaced::all(kv)?;
    let (Some(of_a), Some(of_b)) =
        (Contents::read(kv, slots, a, &kept)?, Contents::read(kv, slots, b, &kept)?)
    else {
        return Ok(false);
    };
    of_a.remove(kv, a, &kept)?;
    of_b.remove(kv, b, &kept)?;
    of_a.write(kv, b)?;
    of_b.write(kv, a)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::check_invariants;
    use crate::collection::ListpackLimits;
    use crate::keyspace::Keyspace;
    use crate::mem::MemKv;
    use crate::record::Type;

    const LIMITS: ListpackLimits = ListpackLimits { entries: 2, value_bytes: 8 };

    fn fill(kv: &mut MemKv, db: u8, keys: u32) {
        let mut keyspace = Keyspace::new(kv, db, 1000, u64::from(db));
        for number in 0..keys {
            let name = format!("key:{number}");
            let entry = keyspace.entry(name.as_bytes()).unwrap();
            if number % 3 == 0 {
                let mut hash = keyspace.create(entry, Type::Hash, LIMITS, Some(5000));
                (0..number % 7 + 1).for_each(|field| assert!(hash.put(&[field as u8], b"v").unwrap()));
                hash.save();
            } else {
                keyspace.put_string(entry, b"v", (number % 2 == 0).then_some(7000));
            }
        }
    }

    #[test]
    fn swapping_back_restores_both_databases() {
        let mut kv = MemKv::default();
        fill(&mut kv, 0, 50);
        fill(&mut kv, 1, 20);
        fill(&mut kv, 2, 30);
        let before = kv.clone();
        assert!(swap_databases(&mut kv, &SlotSet::all(), 0, 2).unwrap());
        check_invariants(&kv);
        assert_eq!([0, 1, 2].map(|db| kv.key_count(db)), [30, 20, 50]);
        assert!(swap_databases(&mut kv, &SlotSet::all(), 2, 9).unwrap());
        assert_eq!([2, 9].map(|db| kv.key_count(db)), [0, 50]);
        check_invariants(&kv);
        assert!(swap_databases(&mut kv, &SlotSet::all(), 9, 9).unwrap());
        assert!(swap_databases(&mut kv, &SlotSet::all(), 9, 2).unwrap());
        assert!(swap_databases(&mut kv, &SlotSet::all(), 2, 0).unwrap());
        assert!(kv.pairs().eq(before.pairs()));
    }

    #[test]
    fn an_oversized_database_is_not_swapped() {
        let mut kv = MemKv::default();
        let mut keyspace = Keyspace::new(&mut kv, 3, 1000, 1);
        for key in ["a", "b"] {
            let entry = keyspace.entry(key.as_bytes()).unwrap();
            keyspace.put_string(entry, &vec![b'x'; SWAP_BYTES_MAX / 2], None);
        }
        let pairs = kv.len();
        assert!(!swap_databases(&mut kv, &SlotSet::all(), 3, 4).unwrap());
        assert_eq!((kv.key_count(3), kv.len()), (2, pairs));
    }
}
