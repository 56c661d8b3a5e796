//! Estimates from small samples of keys: their mean time to live, and how many are hashes with expiring fields.

use std::ops::ControlFlow;

use bytes::Bytes;
use topology::{Slot, SlotSet};

use crate::database;
use crate::key;
use crate::key_ranks::KeyRanks;
use crate::kv::{Kv, StoreError};
use crate::layout::has_expiring_field;
use crate::record::{self, Record};

/// The number of keys that are sampled in a database.
const SAMPLES: u64 = 16;
/// The maximum number of keys that are scanned to find one sample.
const SCANNED_MAX: usize = 16;

/// Returns the number that a stored head record adds to a sample, or `None` if it is not of the sampled kind.
type Measure<'a> = &'a dyn Fn(&[u8]) -> Result<Option<u64>, StoreError>;

/// The number of keys of the sampled kind, the number of those that were measured, and the sum of their measures.
#[derive(Default)]
struct Sample {
    total: u64,
    keys: u128,
    sum: u128,
}

/// Estimates the mean remaining time to live, in milliseconds, of the expiring keys of `db` in `slots`.
/// Returns 0 if the store has no key counts for its slots.
pub fn mean_ttl_ms(kv: &mut dyn Kv, slots: &SlotSet, db: u8, now_ms: u64) -> Result<u64, StoreError> {
    let ttl_ms = |head: &[u8]| {
        Ok(record::peek(head)?.1.filter(|when_ms| *when_ms > now_ms).map(|when_ms| when_ms - now_ms))
    };
    let Sample { keys, sum, .. } = sample(kv, slots, db, database::expiring_of(db), &ttl_ms)?;
    Ok((sum / keys.max(1)) as u64)
}

/// Estimates the number of hashes with expiring fields among the keys of `db` in `slots`.
pub fn hashes_with_expiring_fields(kv: &mut dyn Kv, slots: &SlotSet, db: u8) -> Result<u64, StoreError> {
    let has_any = |head: &[u8]| {
        let is_hash = record::peek(head)?.0 == record::Type::Hash;
        Ok(Some(u64::from(is_hash && has_expiring_field(&Record::decode(Bytes::copy_from_slice(head))?)?)))
    };
    let Sample { total, keys, sum } = sample(kv, slots, db, db, &has_any)?;
    Ok((u128::from(total) * sum / keys.max(1)) as u64)
}

/// Measures some keys of `db`, spread evenly over those that the key counts of `counted` cover.
fn sample(
    kv: &mut dyn Kv,
    slots: &SlotSet,
    db: u8,
    counted: u8,
    measure: Measure<'_>,
) -> Result<Sample, StoreError> {
    if kv.key_count(counted) == 0 {
        return Ok(Sample::default());
    }
    let Some(counts) = kv.key_counts(counted) else { return Ok(Sample::default()) };
    let ranks = KeyRanks::new(&counts, slots);
    let total = ranks.total();
    let wanted = total.min(SAMPLES);
    let chosen = Vec::from_iter((1..=wanted).map(|nth| ranks.slot_of((nth * total).div_ceil(wanted) - 1)));
    let mut sample = Sample { total, ..Sample::default() };
    for repeats in chosen.chunk_by(PartialEq::eq) {
        sample_slot(kv, repeats[0], db, measure, repeats.len(), &mut sample)?;
    }
    Ok(sample)
}

/// Adds up to `wanted` keys of a slot to `sample`.
fn sample_slot(
    kv: &mut dyn Kv,
    slot: Slot,
    db: u8,
    measure: Measure<'_>,
    wanted: usize,
    sample: &mut Sample,
) -> Result<(), StoreError> {
    let range = key::heads_of_slot(slot, db);
    let mut found = 0;
    let mut passed = 0;
    let mut failed = None;
    kv.scan(&range.from, &range.to, &mut |_, value| {
        passed += 1;
        match measure(value) {
            Ok(Some(measured)) => {
                found += 1;
                sample.keys += 1;
                sample.sum += u128::from(measured);
            }
            Ok(None) => {}
            Err(error) => failed = Some(error),
        }
        let wants_more = failed.is_none() && found < wanted && passed < wanted * SCANNED_MAX;
        if wants_more { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    failed.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counting::Counting;
    use crate::keyspace::Keyspace;

    const NOW_MS: u64 = 1000;

    fn set(kv: &mut Counting, db: u8, key: &str, ttl_ms: Option<u64>) {
        let mut keyspace = Keyspace::new(&mut kv.kv, db, NOW_MS, 1);
        let entry = keyspace.entry(key.as_bytes()).unwrap();
        keyspace.put_string(entry, b"v", ttl_ms.map(|ttl_ms| NOW_MS + ttl_ms));
    }

    fn mean(kv: &mut Counting, db: u8) -> u64 {
        mean_ttl_ms(kv, &SlotSet::all(), db, NOW_MS).unwrap()
    }

    #[test]
    fn mean_ttl_is_exact_for_few_keys_and_sampled_for_many() {
        let mut kv = Counting::default();
        set(&mut kv, 0, "stays", None);
        assert_eq!(mean(&mut kv, 0), 0);
        for (key, ttl_ms) in [("a", 100), ("b", 200), ("{b}", 600)] {
            set(&mut kv, 0, key, Some(ttl_ms));
        }
        assert_eq!([0, 1].map(|db| mean(&mut kv, db)), [300, 0]);
        for number in 0..3000 {
            set(&mut kv, 1, &number.to_string(), Some(50_000 + number % 100));
            set(&mut kv, 1, &format!("{{one slot}}{number}"), None);
        }
        kv.pairs = 0;
        assert!((50_000..50_100).contains(&mean(&mut kv, 1)));
        assert!(kv.pairs <= SAMPLES as usize * SCANNED_MAX, "{} pairs", kv.pairs);
    }
}
