//! The leader's record of when and how often keys are accessed, for eviction and OBJECT.
//!
//! The record is a set-associative table of key hashes with a bounded size. A full bucket drops its coldest key, so
//! a key that the table lacks counts as at least as cold as any other in its bucket. A leader knows only the
//! accesses since it became leader. The LFU counter behaves as redis.conf describes: it grows logarithmically, and
//! decays by the minute.

use std::hash::BuildHasher;

use datatypes::{Random, Usage};
use foldhash::fast::RandomState;
use topology::Settings;

const WAYS: usize = 8;
/// The initial number of buckets, which take 512 KiB for each group that the node leads.
const BUCKETS_MIN: usize = 1 << 13;
/// The most buckets, which take 64 MiB and hold eight million keys.
const BUCKETS_MAX: usize = 1 << 20;
/// The resolution of access times. With it, 32 bits last for four years.
const TICK_MS: u64 = 32;
/// The tick at which the table is created. The year before it is for the idle times that RESTORE sets.
const FIRST_TICK: u32 = 1 << 30;
/// The counter of a new key, which lets it outlast keys that have not been used for minutes.
const COUNTER_NEW: u8 = 5;

#[derive(Debug, Clone, Copy, Default)]
struct Cell {
    hash: u32,
    /// The tick of the last access; 0 in an empty cell. Under LFU the lowest byte is the counter.
    stamp: u32,
}

/// The cells that share one cache line.
#[derive(Debug, Clone, Copy, Default)]
#[repr(align(64))]
struct Bucket([Cell; WAYS]);

/// The table of accesses.
pub struct UsageTable {
    /// The buckets, whose number is a power of two. They are allocated at the first access.
    buckets: Vec<Bucket>,
    since_ms: u64,
    settings: Settings,
    hasher: RandomState,
    random: Random,
}

impl Default for UsageTable {
    fn default() -> Self {
        let (buckets, since_ms, settings, hasher) = Default::default();
        Self { buckets, since_ms, settings, hasher, random: Random::new(0) }
    }
}

impl UsageTable {
    /// Forgets all accesses.
    pub fn clear(&mut self) {
        self.buckets = Vec::new();
    }

    /// Adopts the cluster's settings. A change to or from LFU clears the table.
    #[inline]
    pub fn configure(&mut self, settings: &Settings) {
        if settings.maxmemory_policy.is_lfu() != self.is_lfu() {
            self.clear();
        }
        self.settings = *settings;
    }

    /// Grows the table so that it has room for `keys`, if the policy evicts by accesses.
    pub fn reserve(&mut self, keys: u64) {
        let wanted = (2 * keys as usize / WAYS).next_power_of_two().min(BUCKETS_MAX);
        let is_used = self.settings.maxmemory_policy.is_by_use();
        if !is_used || self.buckets.is_empty() || wanted <= self.buckets.len() {
            return;
        }
        let old = std::mem::replace(&mut self.buckets, vec![Bucket::default(); wanted]);
        for cell in old.iter().flat_map(|bucket| bucket.0).filter(|cell| cell.stamp != 0) {
            let cells = &mut self.buckets[cell.hash as usize & (wanted - 1)].0;
            cells.iter_mut().filter(|free| free.stamp == 0).take(1).for_each(|free| *free = cell);
        }
    }

    /// Returns true if only writes count as accesses.
    #[inline]
    pub fn is_lrm(&self) -> bool {
        self.settings.maxmemory_policy.is_lrm()
    }

    /// Records an access to an existing key.
    #[inline]
    pub fn record(&mut self, key: &[u8], now_ms: u64) {
        self.update(key, now_ms, |table, before, now| match (table.is_lfu(), before) {
            (false, _) => now,
            (true, None) => with_counter(now, COUNTER_NEW),
            (true, Some(stamp)) => {
                let counter = table.counter(stamp, now);
                let odds =
                    u64::from(counter.saturating_sub(COUNTER_NEW)) * u64::from(table.settings.lfu_log_factor);
                with_counter(now, counter.saturating_add(u8::from(table.random.below(odds + 1) == 0)))
            }
        });
    }

    /// Replaces what is known about a key.
    #[inline]
    pub fn set(&mut self, key: &[u8], now_ms: u64, usage: Usage) {
        self.update(key, now_ms, |table, _, now| match (table.is_lfu(), usage) {
            (true, Usage::Frequency(counter)) => with_counter(now, counter),
            (true, _) => with_counter(now, COUNTER_NEW),
            (false, Usage::IdleMs(ms)) => u64::from(now).saturating_sub(ms.div_ceil(TICK_MS)).max(1) as u32,
            (false, _) => now,
        });
    }

    /// Returns the milliseconds since the key was last accessed. The true idle time can be longer.
    pub fn idle_ms(&self, key: &[u8], now_ms: u64) -> u64 {
        let Some((bucket, found)) = self.find(key) else { return 0 };
        let oldest = || bucket.0.iter().map(|cell| cell.stamp).min().unwrap_or(0).max(FIRST_TICK);
        TICK_MS * u64::from(self.tick(now_ms).saturating_sub(found.unwrap_or_else(oldest)))
    }

    /// Returns the key's access counter, or `None` unless the policy is LFU.
    pub fn frequency(&self, key: &[u8], now_ms: u64) -> Option<u8> {
        let counter = || Some(self.counter(self.find(key)?.1?, self.tick(now_ms)));
        self.is_lfu().then(|| counter().unwrap_or(0))
    }

    /// Returns a number that is higher for a key that LRU or LFU should evict earlier.
    pub fn coldness(&self, key: &[u8], now_ms: u64) -> u64 {
        let stamp = self.find(key).and_then(|(_, found)| found);
        stamp.map_or(u64::MAX, |stamp| self.coldness_of(stamp, self.tick(now_ms)))
    }

    #[inline]
    fn coldness_of(&self, stamp: u32, now: u32) -> u64 {
        let rarity = if self.is_lfu() { u8::MAX - self.counter(stamp, now) } else { 0 };
        u64::from(rarity) << 32 | u64::from(now.saturating_sub(stamp))
    }

    /// Gives a key the stamp that `next` computes from its previous one and the current tick.
    #[inline]
    fn update(&mut self, key: &[u8], now_ms: u64, next: impl FnOnce(&mut Self, Option<u32>, u32) -> u32) {
        if self.buckets.is_empty() {
            (self.buckets, self.since_ms) = (vec![Bucket::default(); BUCKETS_MIN], now_ms);
        }
        let hash = self.hash(key);
        let now = self.tick(now_ms);
        let at = hash as usize & (self.buckets.len() - 1);
        let cells = &self.buckets[at].0;
        let found = cells.iter().position(|cell| cell.hash == hash && cell.stamp != 0);
        let before = found.map(|way| cells[way].stamp);
        let coldest = || (0..WAYS).max_by_key(|&way| self.coldness_of(cells[way].stamp, now));
        let way = found.or_else(coldest).unwrap_or(0);
        self.buckets[at].0[way] = Cell { hash, stamp: next(self, before, now) };
    }

    /// Returns the key's bucket, and its stamp if the bucket has it.
    fn find(&self, key: &[u8]) -> Option<(&Bucket, Option<u32>)> {
        let hash = self.hash(key);
        let bucket = &self.buckets[hash as usize & self.buckets.len().checked_sub(1)?];
        Some((
            bucket,
            bucket.0.iter().find(|cell| cell.hash == hash && cell.stamp != 0).map(|cell| cell.stamp),
        ))
    }

    /// Returns the counter in `stamp`, less its decay until the tick `now`.
    fn counter(&self, stamp: u32, now: u32) -> u8 {
        let minute = |tick: u32| u64::from(with_counter(tick, 0)) * TICK_MS / 60_000;
        let minutes = minute(now).saturating_sub(minute(stamp));
        let decay = minutes.checked_div(self.settings.lfu_decay_time.into()).unwrap_or(0);
        u64::from(stamp as u8).saturating_sub(decay) as u8
    }

    #[inline]
    fn is_lfu(&self) -> bool {
        self.settings.maxmemory_policy.is_lfu()
    }

    #[inline]
    fn tick(&self, now_ms: u64) -> u32 {
        (u64::from(FIRST_TICK) + now_ms.saturating_sub(self.since_ms) / TICK_MS)
            .try_into()
            .unwrap_or(u32::MAX)
    }

    #[inline]
    fn hash(&self, key: &[u8]) -> u32 {
        self.hasher.hash_one(key) as u32
    }
}

fn with_counter(tick: u32, counter: u8) -> u32 {
    tick & !0xFF | u32::from(counter)
}

#[cfg(test)]
mod tests {
    use topology::EvictionPolicy;

    use super::*;

    fn table(maxmemory_policy: EvictionPolicy) -> UsageTable {
        let mut table = UsageTable::default();
        table.configure(&Settings { maxmemory_policy, ..Settings::default() });
        table
    }

    #[test]
    fn idle_time_counts_from_the_last_access_or_the_first_access_of_any_key() {
        let mut times = UsageTable::default();
        assert_eq!(times.idle_ms(b"a", 5_000_000), 0);
        times.record(b"a", 1_000_000);
        times.record(b"b", 1_006_400);
        assert_eq!(times.idle_ms(b"a", 1_009_600), 9_600);
        assert_eq!(times.idle_ms(b"b", 1_009_600), 3_200);
        assert_eq!(times.idle_ms(b"never", 1_009_600), 9_600);
        times.record(b"a", 1_009_600);
        assert_eq!(times.idle_ms(b"a", 1_009_610), 0);
        assert_eq!(times.idle_ms(b"a", 900_000), 0, "a clock that goes back makes nothing old");
        times.set(b"a", 1_009_600, Usage::IdleMs(64_000));
        assert_eq!(times.idle_ms(b"a", 1_009_600), 64_000);
    }

    #[test]
    fn the_counter_grows_logarithmically_and_decays() {
        let mut table = table(EvictionPolicy::AllkeysLfu);
        table.set(b"a", 0, Usage::New);
        assert_eq!((table.frequency(b"a", 0), table.frequency(b"never", 0)), (Some(5), Some(0)));
        (0..1000).for_each(|_| table.record(b"a", 0));
        let counter = table.frequency(b"a", 0).unwrap();
        assert!((14..=26).contains(&counter), "{counter}");
        assert!((9..=11).contains(&(counter - table.frequency(b"a", 600_000).unwrap())));
        table.set(b"b", 0, Usage::New);
        assert!(table.coldness(b"b", 0) > table.coldness(b"a", 0));
    }

    #[test]
    fn a_table_that_has_grown_knows_nearly_all_keys() {
        const KEYS: u64 = 300_000;
        let mut table = table(EvictionPolicy::AllkeysLru);
        for key in 0..KEYS {
            table.record(&key.to_le_bytes(), key);
            table.reserve(key);
        }
        let unknown = (0..KEYS).filter(|key| table.coldness(&key.to_le_bytes(), KEYS) == u64::MAX).count();
        assert!(unknown < KEYS as usize / 50, "{unknown}");
    }
}
