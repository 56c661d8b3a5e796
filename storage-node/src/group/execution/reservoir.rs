//! A random sample of all evictable keys, with which each victim is compared.
//!
//! The sweep reads neighbours, which may all be in use if they share a hash tag. The reservoir takes its keys from the
//! sweep's whole last round over the store, and so tells how cold the coldest keys elsewhere are.

use datatypes::{Random, StoreError, eviction::Candidate};

const KEYS_MAX: usize = 256;
/// The longest store key that is kept, in bytes.
const HEAD_BYTES_MAX: usize = 4096;
/// The number of keys that the sweep reads before the first is evicted, unless there are fewer.
const FIRST_KEYS: u64 = 32 << 10;

#[derive(Default)]
pub(super) struct Reservoir {
    /// The keys with their last scores.
    keys: Vec<(u64, Candidate)>,
    /// The number of keys from which they were drawn.
    seen: u64,
}

impl Reservoir {
    /// Draws from a sample of a store with `evictable` keys. Returns true if enough keys have been seen.
    pub fn offer(&mut self, sample: &[(u64, Candidate)], evictable: u64, random: &mut Random) -> bool {
        for key in sample {
            self.seen += 1;
            let at = random.below(self.seen.min(evictable).max(KEYS_MAX as u64)) as usize;
            if at < KEYS_MAX && key.1.head.len() <= HEAD_BYTES_MAX {
                if self.keys.len() < KEYS_MAX {
                    self.keys.push(key.clone())
                } else {
                    self.keys[at] = key.clone()
                }
            }
        }
        self.seen >= evictable.min(FIRST_KEYS)
    }

    /// Scores the keys anew, and sorts them with the highest score first.
    pub fn rank(&mut self, score: impl Fn(&Candidate) -> u64) {
        self.keys.iter_mut().for_each(|key| key.0 = score(&key.1));
        self.keys.sort_unstable_by_key(|key| std::cmp::Reverse(key.0));
    }

    /// Returns the score that one in `share` of the ranked keys reaches.
    pub fn threshold(&self, share: usize) -> u64 {
        self.keys.get(self.keys.len() / share).map_or(0, |key| key.0)
    }

    /// Removes the keys that are gone from those that decide the threshold. If few are left, the drawing begins again.
    pub fn prune(
        &mut self,
        share: usize,
        mut is_there: impl FnMut(&Candidate) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let mut at = 0;
        while at < self.keys.len() && at <= self.keys.len() / share {
            if is_there(&self.keys[at].1)? {
                at += 1;
            } else {
                self.keys.remove(at);
                if self.keys.len() < KEYS_MAX / 4 {
                    *self = Self::default();
                }
            }
        }
        Ok(())
    }
}
