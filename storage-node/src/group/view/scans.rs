//! The scans of a view: from the [scan cache](super::scan_cache) where it has the range, and otherwise from the
//! layers and RocksDB, which fills the cache.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{
    key,
    kv::{KvMut, StoreError, Visit},
};

use super::{
    DiskReads, View,
    meter::{READ_BYTES_PER_UNIT, SORTED_KEYS_PER_UNIT},
    scan_cache::{Gap, Pair, Pairs},
};
use crate::group::store::{
    Direction, Span,
    memory::{Found, Key},
};

/// The number of pairs of a collection that are cached beyond those that a scan needs.
const READ_AHEAD: usize = if cfg!(test) { 2 } else { 32 };
/// The bytes of values at which reading ahead ends early.
const READ_AHEAD_BYTES: usize = 8 << 10;
/// The most bytes that one scan adds to the cache, so that a long one does not displace the rest.
const CACHED_BYTES_MAX: usize = 256 << 10;
/// The number of deleted keys that a scan must pass to be cached, unless it is of a collection.
const PASSED_MIN: u64 = if cfg!(test) { 1 } else { 64 };
/// The number of deleted keys whose passing costs as much as looking up a value that the cache does not hold.
const PASSED_PER_LOOKUP: usize = if cfg!(test) { 0 } else { 16 };

/// The units of work that the beginning of a scan counts as.
const SEEK_UNITS: usize = 2;

/// The most keys of a deleted range that are deleted one by one.
const FEW_KEYS: usize = if cfg!(test) { 2 } else { 32 };
/// The most bytes of those keys, and the size of an entry from which on it takes no more of them. A key contains the name of
/// its element, and expiry has no memory limit.
const FEW_KEYS_BYTES: usize = 64 << 10;
const FEW_KEYS_ENTRY_BYTES: usize = 4 << 20;
/// The most keys of the delta that are sorted to look into a range before it is deleted.
const SORTED_KEYS_MAX: usize = 16 << 10;
/// The most bytes of values that one command, or one round of expiry, reads to find such keys.
pub(super) const DELETED_BYTES_MAX: usize = 32 << 20;

/// Returns the smallest key that is greater than `key`.
pub(super) fn successor(key: &[u8]) -> Key {
    Key::from(&[key, &[0]].concat()[..])
}

impl View<'_> {
    pub(super) fn scan_in(&mut self, span: Span<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        if self.is_guarded() { self.scan_guarded(span, visit) } else { self.scan_own(span, visit) }
    }

    pub(super) fn scan_own(&mut self, span: Span<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        if self.progress.overfull || !self.overlay.meter.spend(SEEK_UNITS) {
            return self.fail_overfull();
        }
        if self.overlay.disk != DiskReads::Allowed {
            return self.fail_not_cached();
        }
        if !self.overlay.layer.is_empty() {
            self.depend_on(self.overlay.latest_in(span.from, span.to));
        }
        let is_staged = self.overlay.job.is_some() && self.prepare_staged(span.from)?;
        // Only what the visits allocate is the command's. RocksDB's blocks are as long as any pair near the range.
        let mut quota = self.quota;
        let mut usage = self.quota.usage();
        let mut over_quota = false;
        let meter = std::mem::take(&mut self.overlay.meter);
        let state = self.state;
        let may_sort =
            |span: Span<'_>| !meter.is_short() || meter.spend(state.unsorted(span) / SORTED_KEYS_PER_UNIT);
        let mut metered = |key: &[u8], value: &[u8]| {
            quota.exempt_since(usage);
            over_quota = quota.is_used_up() || !meter.spend(1 + value.len() / READ_BYTES_PER_UNIT);
            let flow = if over_quota { ControlFlow::Break(()) } else { visit(key, value) };
            usage = quota.usage();
            flow
        };
        let scanned = if is_staged {
            self.scan_staged(span, &mut metered)
        } else {
            self.scan_cache_and_gaps(span, may_sort, &mut metered)
        };
        self.overlay.meter = meter;
        quota.exempt_since(usage);
        self.quota = quota;
        scanned?;
        if over_quota { self.fail_overfull() } else { Ok(()) }
    }

    fn scan_cache_and_gaps(
        &mut self,
        span: Span<'_>,
        may_sort: impl Fn(Span<'_>) -> bool,
        visit: &mut impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut read: Option<Key> = None;
        loop {
            let rest = read.as_deref().map_or(span, |bound| span.after((bound, bound)));
            let Some(gap) = self.scan_cached(rest, visit)? else { return Ok(()) };
            if !may_sort(rest) {
                return self.fail_overfull();
            }
            let Some(bound) = self.scan_gap(span, &gap, visit)? else { return Ok(()) };
            read = Some(bound);
        }
    }

    /// Returns true if a scan of this range would first sort many keys of the delta.
    pub(super) fn is_slow_to_sort(&self, from: &[u8], to: &[u8]) -> bool {
        self.state.unsorted(Span::forward(from, to)) > SORTED_KEYS_MAX
    }

    /// Deletes the keys of a range one by one, and returns true, if they are few and short. A deleted range would make every
    /// replica sort or flush its delta, and slow down RocksDB's reads until it is compacted.
    pub(super) fn delete_if_few(&mut self, from: &[u8], to: &[u8]) -> bool {
        if self.deleted_bytes > DELETED_BYTES_MAX || self.is_slow_to_sort(from, to) {
            return false;
        }
        let bytes_max = FEW_KEYS_ENTRY_BYTES.saturating_sub(self.effects.len()).min(FEW_KEYS_BYTES);
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut are_few = true;
        let scanned = self.overlay.scan(self.state, Span::forward(from, to), &mut |stored, value| {
            bytes += stored.len();
            self.deleted_bytes += value.len();
            are_few = found.len() < FEW_KEYS && bytes <= bytes_max && self.deleted_bytes <= DELETED_BYTES_MAX;
            if !are_few {
                return ControlFlow::Break(());
            }
            found.push((Bytes::copy_from_slice(stored), value.len()));
            ControlFlow::Continue(())
        });
        if scanned.is_err() || !are_few {
            return false;
        }
        self.depend_on(self.overlay.latest_in(from, to));
        self.overlay.scan_cache.delete_range(from, to);
        for (stored, length) in found {
            self.note_length(&stored, Some(length));
            self.delete(stored);
        }
        true
    }

    /// Visits the cached beginning of `span`. Returns `None` if the scan is over.
    fn scan_cached(
        &mut self,
        span: Span<'_>,
        visit: &mut impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<Option<Gap>, StoreError> {
        if span.is_empty() {
            return Ok(None);
        }
        let layer = &self.overlay.layer;
        let counts = &self.overlay.counts;
        let state = self.state;
        let mut failed = None;
        let gap = self.overlay.scan_cache.scan(span, &mut |(key, value): Pair<'_>| {
            if let Some(value) = value {
                return visit(key, value);
            }
            let found = match layer.get(key) {
                Found::Here(held, tag) => held.map(|held| tag.value_of(key, held, counts, state)).transpose(),
                Found::Below => state.get(key),
            };
            match found {
                Ok(value) => visit(key, &value.expect("a key in the scan cache exists")),
                Err(error) => {
                    failed = Some(error);
                    ControlFlow::Break(())
                }
            }
        });
        failed.map_or(Ok(gap), |error| Err(self.unreadable(error)))
    }

    /// Visits the keys of `span` in a gap of the cache, and caches them. Returns the bound at which the scan goes on,
    /// or `None` if it is over.
    fn scan_gap(
        &mut self,
        span: Span<'_>,
        gap: &Gap,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>, StoreError> {
        let parts = key::collection_of_range(span.from, span.to).map(|id| key::parts(span.from, id));
        let (lowest, highest) = parts.as_ref().map_or((span.from, span.to), |parts| (&parts.from, &parts.to));
        let next_page = gap.next_page.as_deref();
        let (read, far) = match span.direction {
            Direction::Forward => {
                let far = next_page.map_or(highest, |next| next.min(highest));
                (Span::forward(&gap.resume, far), far)
            }
            Direction::Backward => {
                let far = next_page.map_or(lowest, |next| next.max(lowest));
                (Span::backward(far, &gap.resume), far)
            }
        };
        let mut pairs = Pairs::default();
        let mut has_all = true;
        let mut is_over = false;
        let mut ahead = if parts.is_some() { READ_AHEAD } else { 0 };
        let mut ahead_bytes = 0;
        let scanned = self.overlay.scan(self.state, read, &mut |key, value| {
            is_over = is_over || !span.contains(key) || visit(key, value).is_break();
            if has_all {
                pairs.push((key, Some(value)));
                has_all = pairs.bytes() < CACHED_BYTES_MAX;
            }
            if is_over {
                has_all &= ahead > 0 && ahead_bytes < READ_AHEAD_BYTES;
                (ahead, ahead_bytes) = (ahead.saturating_sub(1), ahead_bytes + value.len());
            }
            if is_over && !has_all { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let passed = scanned.map_err(|error| self.unreadable(error))?;
        // The check that a new collection's id is unused says nothing about later scans.
        let is_unused = pairs.is_empty() && (read.from, read.to) == (lowest, highest);
        let lookups = || (0..pairs.len()).filter(|&at| pairs.get(at).1.is_none()).count();
        let saves_time = || passed >= (pairs.len() + PASSED_PER_LOOKUP * lookups()) as u64;
        if parts.is_some() && !is_unused || passed >= PASSED_MIN && saves_time() {
            let last = (!has_all).then(|| pairs.get(pairs.len() - 1).0);
            let (from, to) = match span.direction {
                Direction::Forward => (gap.resume.clone(), last.map_or_else(|| far.into(), successor)),
                Direction::Backward => (last.unwrap_or(far).into(), gap.resume.clone()),
            };
            if span.direction == Direction::Backward {
                pairs.reverse();
            }
            self.overlay.scan_cache.insert(from, to, &pairs);
        }
        Ok((!is_over).then(|| far.into()))
    }
}
