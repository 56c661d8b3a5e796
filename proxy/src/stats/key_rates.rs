//! Estimates the most used keys from a sample of the commands, in bounded memory. Unlike HOTKEYS it is always on, and
//! counts commands instead of timing them.

use std::{
    cell::Cell,
    cmp::Reverse,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use commands::Random;
use foldhash::HashMap;
use parking_lot::Mutex;
use proto::v1::{HotKey, KeyName};

/// The number of keys that are sampled between two reports, at a steady load.
const SAMPLES: u64 = 4096;
/// The most keys of one command that count.
const KEYS_PER_COMMAND: usize = 16;
/// The number of keys at which the table is pruned, the number that then stays, and the number in a report.
const KEYS_MAX: usize = 4096;
const KEYS_KEPT: usize = 1024;
const KEYS_REPORTED: usize = 100;

/// The counts of the sampled keys since the last report.
#[derive(Debug)]
pub struct KeyRates {
    /// The mean number of commands for each sampled one; 0 if none is sampled.
    gap: AtomicU64,
    counted: Mutex<Counted>,
}

#[derive(Debug, Default)]
struct Counted {
    keys: HashMap<KeyName, u64>,
    samples: u64,
    /// The number of uses of keys that the samples stand for.
    uses: u64,
}

impl Counted {
    fn take_top(&mut self, count: usize) -> Vec<(KeyName, u64)> {
        let mut keys: Vec<_> = self.keys.drain().collect();
        if keys.len() > count {
            keys.select_nth_unstable_by_key(count, |(_, uses)| Reverse(*uses));
            keys.truncate(count);
        }
        keys
    }
}

impl KeyRates {
    pub fn new(is_on: bool) -> Self {
        Self { gap: AtomicU64::new(is_on.into()), counted: Mutex::default() }
    }

    /// Returns the most used keys of the last `elapsed` time, and begins anew.
    pub fn take(&self, elapsed: Duration) -> Vec<HotKey> {
        let mut counted = std::mem::take(&mut *self.counted.lock());
        self.gap.store((counted.uses / SAMPLES).max(1), Relaxed);
        let rate = |(key, uses)| HotKey { key: Some(key), rate: uses as f64 / elapsed.as_secs_f64() };
        counted.take_top(KEYS_REPORTED).into_iter().map(rate).collect()
    }

    fn add(&self, key: KeyName, uses: u64) {
        let mut counted = self.counted.lock();
        *counted.keys.entry(key).or_default() += uses;
        (counted.samples, counted.uses) = (counted.samples + 1, counted.uses + uses);
        if counted.keys.len() >= KEYS_MAX {
            let kept = counted.take_top(KEYS_KEPT);
            counted.keys.extend(kept);
        }
        // The load has grown since the gap was chosen.
        if counted.samples.is_multiple_of(SAMPLES * 3 / 2) {
            self.gap.store(self.gap.load(Relaxed).saturating_mul(4), Relaxed);
        }
    }
}

/// One worker's choice of the commands to sample. The gaps are random, so that no rhythm of a client matters.
#[derive(Debug, Default)]
pub struct KeySampler {
    /// The number of commands before the next sampled one, and the number that this one stands for.
    next: Cell<(u64, u64)>,
    seed: Cell<u64>,
}

impl KeySampler {
    /// Counts a command on the keys of database `db`.
    #[inline]
    pub fn count<'a, I: Iterator<Item = &'a [u8]>>(
        &self,
        rates: &KeyRates,
        db: u8,
        keys: impl FnOnce() -> I,
    ) {
        match self.next.get() {
            (0, uses) => self.sample(rates, db, keys(), uses.max(1)),
            (left, uses) => self.next.set((left - 1, uses)),
        }
    }

    #[cold]
    fn sample<'a>(&self, rates: &KeyRates, db: u8, keys: impl Iterator<Item = &'a [u8]>, uses: u64) {
        let gap = rates.gap.load(Relaxed);
        if gap == 0 {
            return self.next.set((u64::MAX, 0));
        }
        keys.take(KEYS_PER_COMMAND).for_each(|key| rates.add(KeyName::of(db, key), uses));
        self.seed.set(Random::new(self.seed.get()).next_u64());
        self.next.set((self.seed.get() % (2 * gap - 1), gap));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_sample_gives_the_rates_of_hot_keys_in_any_rhythm() {
        let (rates, sampler) = (KeyRates::new(true), KeySampler::default());
        for _ in 0..2 {
            for number in 0..1_000_000 {
                let key = match number % 10 {
                    0 | 1 => "first".to_owned(),
                    2 => "second".to_owned(),
                    _ => number.to_string(),
                };
                sampler.count(&rates, 0, || [key.as_bytes()].into_iter());
            }
            assert!(rates.counted.lock().samples < 8 * SAMPLES && rates.counted.lock().keys.len() < KEYS_MAX);
            let top = rates.take(Duration::from_secs(2));
            let rate =
                |name: &str| top.iter().find(|hot| hot.key.as_ref().unwrap().start == name).unwrap().rate;
            assert!(
                (rate("first") / 100_000.0 - 1.0).abs() < 0.15
                    && (rate("second") / 50_000.0 - 1.0).abs() < 0.15
            );
        }
    }
}
