//! Estimates the average remaining time to live of expiring keys from a small sample.

use std::ops::ControlFlow;

use topology::{Slot, SlotSet};

use crate::database;
use crate::key;
use crate::kv::{Kv, StoreError};
use crate::record;

/// The number of expiring keys that are sampled in a database.
const SAMPLES: u64 = 16;
/// The maximum number of keys that are scanned to find one sample.
const SCANNED_MAX: usize = 16;

/// The number of sampled keys and the sum of their remaining times to live.
#[derive(Default)]
struct Sample {
    keys: u128,
    ttl_ms: u128,
}

/// Estimates the mean remaining time to live, in milliseconds, of the expiring keys of `db` in `slots`.
/// Returns 0 if the store has no key counts for its slots.
pub fn mean_ttl_ms(kv: &mut dyn Kv, slots: &SlotSet, db: u8, now_ms: u64) -> Result<u64, StoreError> {
    if kv.key_count(database::expiring_of(db)) == 0 {
        return Ok(0);
    }
    let Some(counts) = kv.key_counts(database::expiring_of(db)) else { return Ok(0) };
    let count_of = |slot: Slot| u64::from(counts[usize::from(slot.number())]);
    let total: u64 = slots.iter().map(count_of).sum();
    let (mut passed, mut taken, mut sample) = (0, 0, Sample::default());
    for slot in slots.iter().filter(|&slot| count_of(slot) > 0) {
        // Spread the samples evenly over all expiring keys, taken in slot order.
        passed += count_of(slot);
        let quota = passed * total.min(SAMPLES) / total;
        if quota > taken {
            sample_slot(kv, slot, db, now_ms, (quota - taken) as usize, &mut sample)?;
            taken = quota;
        }
    }
    Ok((sample.ttl_ms / sample.keys.max(1)) as u64)
}

/// Samples up to `wanted` expiring keys of a slot and adds their remaining times to live to `sample`.
fn sample_slot(
    kv: &mut dyn Kv,
    slot: Slot,
    db: u8,
    now_ms: u64,
    wanted: usize,
    sample: &mut Sample,
) -> Result<(), StoreError> {
    let range = key::heads_of_slot(slot, db);
    let (mut found, mut passed, mut failed) = (0, 0, None);
    kv.scan(&range.from, &range.to, &mut |_, value| {
        passed += 1;
        match record::peek(value) {
            Ok((_, Some(when_ms))) if when_ms > now_ms => {
                found += 1;
                sample.keys += 1;
                sample.ttl_ms += u128::from(when_ms - now_ms);
            }
            Ok(_) => {}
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
