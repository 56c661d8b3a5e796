//! Samples keys for eviction, and deletes the chosen ones.
//!
//! A sample is the next run of a sweep over the store. Reading a run costs one seek, but its keys are related
//! if they share a hash tag or expire together. The shards of namespaces are never sampled, because each is
//! only a part of a hash.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::derived::{self, Derived};
use crate::kv::{Kv, KvMut, StoreError};
use crate::record::{self, Record};
use crate::view::WriteView;
use crate::{database, event, key, layout};

/// The most pairs that are read for each key of a sample.
const PAIRS_PER_KEY: usize = 32;
/// The bytes of a long pair whose reading costs as much as reading one more pair.
const BYTES_PER_PAIR: usize = 4 << 10;

/// A sampled key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The store key of the head record.
    pub head: Bytes,
    pub expiry_ms: Option<u64>,
}

impl Candidate {
    /// Returns true if the key is still served, and with `only_expiring` still has an expiry.
    pub fn is_there(&self, kv: &mut dyn Kv, only_expiring: bool) -> Result<bool, StoreError> {
        let is_hidden = kv.is_withheld(&self.head);
        let found = kv.get(&self.head)?.as_deref().map(record::peek).transpose()?;
        Ok(!is_hidden && found.is_some_and(|(_, expiry_ms)| expiry_ms.is_some() || !only_expiring))
    }
}

/// The position of a sweep: the store key at which the next sample begins. It is empty at first.
#[derive(Debug, Default)]
pub struct Sweep(Vec<u8>);

/// The verdict on one pair of a sweep.
enum Step {
    Take(Candidate),
    Pass,
    /// The sweep continues at this store key.
    Seek([u8; 4]),
}

impl Sweep {
    /// Samples up to `wanted` keys from the head records, with `only_expiring` those that have an expiry.
    pub fn keys(
        &mut self,
        kv: &mut dyn Kv,
        wanted: usize,
        only_expiring: bool,
    ) -> Result<Vec<Candidate>, StoreError> {
        let hidden = kv.hidden_slots().cloned().unwrap_or_default();
        self.advance(kv, key::all_slots(), wanted, &|stored, value| {
            let Some(&[high, low, db]) = stored.first_chunk() else { return Step::Pass };
            let slot = u16::from_be_bytes([high, low]);
            if let Some((_, last)) =
                hidden.ranges().iter().find(|(first, last)| (*first..=*last).contains(&slot))
            {
                let [high, low] = last.to_be_bytes();
                return Step::Seek([high, low, u8::MAX, u8::MAX]);
            }
            if database::is_shards(db) || key::parse_head(stored).is_none() {
                return Step::Seek([high, low, db, u8::MAX]);
            }
            match record::peek(value) {
                Ok((_, expiry_ms)) if expiry_ms.is_some() || !only_expiring => {
                    Step::Take(Candidate { head: Bytes::copy_from_slice(stored), expiry_ms })
                }
                _ => Step::Pass,
            }
        })
    }

    /// Samples up to `wanted` keys with an expiry from the expiry index, in the order of their expiry, and deletes the
    /// entries that flushed keys have left. Also returns the number of entries that stay although they cannot be evicted.
    pub fn expiring_keys(
        &mut self,
        kv: &mut dyn KvMut,
        wanted: usize,
    ) -> Result<(Vec<Candidate>, usize), StoreError> {
        let listed =
            self.advance(kv, key::expiry_all(), wanted, &|stored, _| match key::parse_expiry(stored) {
                Some(entry) => Step::Take(Candidate { head: entry.head, expiry_ms: Some(entry.when_ms) }),
                None => Step::Pass,
            })?;
        let mut sample = Vec::with_capacity(listed.len());
        let mut passed = 0;
        for Candidate { head, expiry_ms: listed_ms } in listed {
            let Some((at, when_ms)) = key::parse_head(&head).zip(listed_ms) else { continue };
            let is_hidden = kv.is_withheld(&head);
            match kv
                .get(&head)?
                .map(Record::decode)
                .transpose()?
                .filter(|record| record.next_expiry().is_some_and(|next_ms| next_ms <= when_ms))
            {
                None if !is_hidden => kv.delete(key::expiry(when_ms, &head)),
                Some(Record { expiry_ms: expiry_ms @ Some(_), .. })
                    if !is_hidden && !database::is_shards(at.db) =>
                {
                    sample.push(Candidate { head, expiry_ms })
                }
                _ => passed += 1,
            }
        }
        Ok((sample, passed))
    }

    /// Reads pairs of `range` from the position on, wrapping around at most once.
    fn advance(
        &mut self,
        kv: &mut dyn Kv,
        range: key::Range<2>,
        wanted: usize,
        judge: &dyn Fn(&[u8], &[u8]) -> Step,
    ) -> Result<Vec<Candidate>, StoreError> {
        let start = std::mem::take(&mut self.0).max(range.from.to_vec());
        let mut sample = Vec::new();
        let mut work = 0;
        for (from, to) in [(&start[..], &range.to[..]), (&range.from[..], &start[..])] {
            let mut next = Some(from.to_vec());
            while let Some(from) = next.take() {
                let mut is_enough = false;
                kv.scan(&from, to, &mut |stored, value| {
                    is_enough = sample.len() >= wanted || work >= wanted * PAIRS_PER_KEY;
                    work += 1 + (stored.len() + value.len()) / BYTES_PER_PAIR;
                    next = match (!is_enough).then(|| judge(stored, value)) {
                        None => Some(stored.to_vec()),
                        Some(Step::Seek(key)) => Some(key.to_vec()),
                        Some(Step::Pass) => None,
                        Some(Step::Take(candidate)) => {
                            sample.push(candidate);
                            None
                        }
                    };
                    if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                })?;
                if is_enough {
                    self.0 = next.unwrap_or_default();
                    return Ok(sample);
                }
            }
        }
        Ok(sample)
    }
}

/// Deletes a sampled key and emits its `evicted` event. Returns false, and changes nothing, if the key is gone or
/// withheld, or its expiry has changed since it was sampled.
pub fn evict(kv: &mut dyn WriteView, Candidate { head, expiry_ms }: &Candidate) -> Result<bool, StoreError> {
    let record = kv.get(head)?.map(Record::decode).transpose()?;
    let (Some(record), Some(at)) =
        (record.filter(|record| record.expiry_ms == *expiry_ms), key::parse_head(head))
    else {
        return Ok(false);
    };
    if kv.is_withheld(head) {
        return Ok(false);
    }
    layout::drop_parts(kv, head, &record);
    derived::delete_head(kv, head.clone(), Derived::of(&record));
    kv.notify(at.db, at.key, event::EVICTED);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::check::check_invariants;
    use crate::keyspace::Keyspace;
    use crate::limits::EncodingLimits;
    use crate::mem::MemKv;

    /// Returns a store with 100 strings, of which ten expire, a large sorted set, and a shard of a namespace.
    fn filled() -> MemKv {
        let mut kv = MemKv::default();
        let mut keyspace = Keyspace::new(&mut kv, 3, 1000, 1);
        for number in 0..100 {
            let entry = keyspace.entry(format!("key:{number}").as_bytes()).unwrap();
            keyspace.put_string(entry, b"v", (number % 10 == 0).then_some(5000 + number));
        }
        let entry = keyspace.entry_in(database::shards_of(3), b"shard").unwrap();
        keyspace.put_string(entry, b"v", Some(5000));
        let entry = keyspace.entry(b"large").unwrap();
        let mut set = keyspace.edit_sorted(entry, EncodingLimits::DEFAULT.sorted_set).unwrap();
        for number in 0..2000 {
            set.put(format!("member:{number}").as_bytes(), 1.0).unwrap();
        }
        set.save();
        kv
    }

    #[test]
    fn a_sweep_samples_every_key_in_turn() {
        let (mut kv, mut sweep, mut seen) = (filled(), Sweep::default(), BTreeSet::new());
        for _ in 0..15 {
            let sample = sweep.keys(&mut kv, 7, false).unwrap();
            assert_eq!(sample.len(), 7);
            seen.extend(sample.into_iter().map(|candidate| candidate.head));
        }
        assert_eq!(seen.len(), 101);
        assert_eq!(sweep.keys(&mut kv, 500, false).unwrap().len(), 101, "no key is sampled twice");
    }

    #[test]
    fn both_sweeps_find_the_same_expiring_keys() {
        let mut kv = filled();
        let mut from_heads = Sweep::default().keys(&mut kv, 50, true).unwrap();
        from_heads.sort_by_key(|candidate| candidate.expiry_ms);
        assert_eq!(from_heads.len(), 10);
        assert_eq!(
            Sweep::default().expiring_keys(&mut kv, 50).unwrap(),
            (from_heads, 1),
            "the shard is passed over"
        );
    }

    #[test]
    fn an_evicted_key_leaves_nothing_behind() {
        let mut kv = filled();
        for candidate in Sweep::default().keys(&mut kv, 500, false).unwrap() {
            assert!(!evict(&mut kv, &Candidate { expiry_ms: Some(1), ..candidate.clone() }).unwrap());
            assert!(evict(&mut kv, &candidate).unwrap());
            assert!(!evict(&mut kv, &candidate).unwrap());
        }
        assert_eq!((kv.key_count(3), kv.key_count(database::shards_of(3))), (0, 1));
        check_invariants(&kv);
    }
}
