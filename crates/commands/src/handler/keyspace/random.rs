//! The handler of RANDOMKEY.
//!
//! It picks a random slot, weighted by its number of keys, and then a random key of that slot. Until the
//! store has counted the keys per slot, all slots have the same weight.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{KeyRanks, Random, ReadView, SLOT_COUNT, Slot, slots};
use resp::Reply;

use super::super::Outcome;
use crate::{Args, CommandError, Cx};

/// The number of random slots to try before falling back to the next slot that has a key.
const DRAWS: usize = 16;
/// The maximum number of consecutive keys of a slot from which one is sampled.
const SAMPLE_MAX: u64 = 128;
/// The odds (one in this many) of picking a key that is a prefix of other keys instead of descending to those
/// keys.
const ENDS_ONE_IN: u64 = 256;

pub fn randomkey(kv: &mut dyn ReadView, _: &Args<'_>, cx: &Cx) -> Outcome {
    let mut sampler = Sampler { kv, cx, random: Random::new(cx.seed), key: None, seen: 0 };
    if sampler.kv.key_count(cx.db) > 0 {
        sampler.sample()?;
    }
    Ok(sampler.key.map_or(Reply::Null, Reply::Bulk))
}

/// A reservoir sampler that picks one of the unexpired keys that it visits, each with equal probability.
struct Sampler<'a> {
    kv: &'a mut dyn ReadView,
    cx: &'a Cx,
    random: Random,
    key: Option<Bytes>,
    seen: u64,
}

impl Sampler<'_> {
    fn sample(&mut self) -> Result<(), CommandError> {
        let scope = self.kv.scope();
        let counts = self.kv.key_counts(self.cx.db).unwrap_or_else(|| vec![1; SLOT_COUNT.into()]);
        let ranks = KeyRanks::new(&counts, &scope);
        if ranks.total() == 0 {
            return Ok(());
        }
        let mut drawn = 0;
        for _ in 0..DRAWS {
            let slot = ranks.slot_of(self.random.below(ranks.total()));
            if self.sample_slot(slot)? {
                return Ok(());
            }
            drawn = slot.number();
        }
        // Without counts, as over several groups, a list of all used slots would take a scan for each.
        for range in [drawn..u16::MAX, 0..drawn] {
            let mut next = None;
            slots::walk(self.kv, &scope, (range, b""), self.cx.db, self.cx.now_ms, &mut |head, kind| {
                next = kind.is_some().then_some(head.slot);
                if kind.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            if let Some(slot) = next {
                return self.sample_slot(slot).map(drop);
            }
        }
        Ok(())
    }

    /// Picks a random key of `slot` and returns true if there is one. In a slot with many keys, it samples
    /// from a random starting key.
    fn sample_slot(&mut self, slot: Slot) -> Result<bool, CommandError> {
        if self.sample_from(slot, b"")? == SAMPLE_MAX
            && let Some(start) = descend(self.kv, slot, &mut self.random, self.cx)?
        {
            let among_first = self.key.take();
            self.seen = 0;
            self.sample_from(slot, &start)?;
            self.key = self.key.take().or(among_first);
        }
        Ok(self.key.is_some())
    }

    /// Samples at most [`SAMPLE_MAX`] keys of `slot`, beginning at the key `start`, and returns how many it
    /// visited.
    fn sample_from(&mut self, slot: Slot, start: &[u8]) -> Result<u64, CommandError> {
        let Self { kv, cx, random, key: drawn, seen } = self;
        let before = *seen;
        slots::keys_of_slot_from(*kv, slot, cx.db, start, cx.now_ms, &mut |key, _| {
            *seen += 1;
            if random.below(*seen) == 0 {
                *drawn = Some(Bytes::copy_from_slice(key));
            }
            if *seen - before < SAMPLE_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(*seen - before)
    }
}

/// Finds a random starting key, possibly expired, in a slot with many keys. It extends a prefix byte by byte,
/// choosing each byte between those of the first and the last key with that prefix.
fn descend(
    kv: &mut dyn ReadView,
    slot: Slot,
    random: &mut Random,
    cx: &Cx,
) -> Result<Option<Bytes>, CommandError> {
    let mut prefix = Vec::new();
    loop {
        let first = slots::first_key_from(kv, slot, cx.db, &prefix)?;
        let last = slots::last_key_with(kv, slot, cx.db, &prefix)?;
        let (Some(first), Some(last)) = (first, last) else { return Ok(None) };
        let common = first.iter().zip(&last).take_while(|(one, other)| one == other).count();
        let Some(&high) = last.get(common) else { return Ok(Some(first)) };
        // The first key may be a prefix of the other keys and so have no byte at this position.
        let low = match first.get(common) {
            Some(&low) => low,
            None if random.below(ENDS_ONE_IN) == 0 => return Ok(Some(first)),
            None => {
                let second = slots::first_key_from(kv, slot, cx.db, &[&first[..], &[0]].concat())?;
                second.and_then(|key| key.get(common).copied()).unwrap_or(high)
            }
        };
        let drawn = low + random.below(u64::from(high.saturating_sub(low)) + 1) as u8;
        let wanted = [&first[..common], &[drawn]].concat();
        let Some(next) = slots::first_key_from(kv, slot, cx.db, &wanted)? else { return Ok(None) };
        match next.get(..=common) {
            Some(longer) => prefix = longer.to_vec(),
            None => return Ok(Some(next)),
        }
    }
}
