//! The tree that counts the bytes in queues and tables: a process, its purposes, and the holders of each purpose (ADR 56).
//!
//! A holder is one buffer, such as the inbox of a group or the replies of a stream. It may use whatever is free in the share of
//! its purpose. So that no holder starves, it may always use an equal part of half the share, and is never full while it is empty.
//!
//! Nothing here waits, takes a lock or refuses. A holder asks whether it is full, and decides itself what that means. Two threads
//! that ask at once may both find room.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::{Budget, Purpose};

/// The bytes that each holder may use, however many holders there are.
const PART_BYTES_MIN: usize = 4 << 10;

/// The counters of one purpose, on a cache line of their own.
#[derive(Debug)]
#[repr(align(64))]
struct Share {
    bytes_max: usize,
    bytes: AtomicUsize,
    holders: AtomicUsize,
}

/// The root of the tree, which all roles of a process have in common. The default has the budget of this process.
#[derive(Debug, Clone)]
pub struct Quota(Arc<[Share; Purpose::ALL.len()]>);

impl Default for Quota {
    fn default() -> Self {
        Self::of(Budget::of_process())
    }
}

impl Quota {
    pub fn of(budget: &Budget) -> Self {
        let share = |purpose| Share { bytes_max: budget.share(purpose), bytes: 0.into(), holders: 0.into() };
        Self(Arc::new(Purpose::ALL.map(share)))
    }

    /// Adds a holder that is full at `bytes_max`, even if the share has more room.
    pub fn holder(&self, purpose: Purpose, bytes_max: usize) -> Holder {
        self.share(purpose).holders.fetch_add(1, Relaxed);
        Holder(Arc::new(Leaf { quota: self.clone(), purpose, bytes_max, bytes: 0.into() }))
    }

    /// Returns the bytes that all holders of a purpose have.
    pub fn bytes(&self, purpose: Purpose) -> usize {
        self.share(purpose).bytes.load(Relaxed)
    }

    /// Returns the share of a purpose, in bytes.
    pub fn bytes_max(&self, purpose: Purpose) -> usize {
        self.share(purpose).bytes_max
    }

    #[inline]
    fn share(&self, purpose: Purpose) -> &Share {
        &self.0[purpose as usize]
    }
}

#[derive(Debug)]
struct Leaf {
    quota: Quota,
    purpose: Purpose,
    bytes_max: usize,
    bytes: AtomicUsize,
}

impl Drop for Leaf {
    fn drop(&mut self) {
        let share = self.quota.share(self.purpose);
        share.bytes.fetch_sub(*self.bytes.get_mut(), Relaxed);
        share.holders.fetch_sub(1, Relaxed);
    }
}

/// The count of one buffer. Dropping it frees all its bytes but those of its [`Debit`]s.
#[derive(Debug)]
pub struct Holder(Arc<Leaf>);

impl Holder {
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Relaxed)
    }

    /// Returns true if the holder would be within its limits with these further bytes.
    #[inline]
    pub fn fits(&self, bytes: usize) -> bool {
        let share = self.share();
        let own = self.bytes().saturating_add(bytes);
        let part = || (share.bytes_max / 2 / share.holders.load(Relaxed)).max(PART_BYTES_MIN);
        own <= self.0.bytes_max
            && (share.bytes.load(Relaxed).saturating_add(bytes) <= share.bytes_max || own <= part())
    }

    /// Returns true if the holder should take no further item. Until then an item may have any length, so that short ones
    /// cannot keep a long one out.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes() > 0 && !self.fits(1)
    }

    /// Counts these bytes until the result is dropped, whether or not they fit.
    #[inline]
    pub fn charge(&self, bytes: usize) -> Debit {
        self.grow(bytes);
        Debit { holder: Self(self.0.clone()), bytes }
    }

    /// Counts further bytes, whether or not they fit.
    #[inline]
    pub fn grow(&self, bytes: usize) {
        self.0.bytes.fetch_add(bytes, Relaxed);
        self.share().bytes.fetch_add(bytes, Relaxed);
    }

    /// Frees bytes that [`Self::grow`] has counted.
    #[inline]
    pub fn shrink(&self, bytes: usize) {
        let before = self.0.bytes.fetch_sub(bytes, Relaxed);
        assert!(before >= bytes, "a holder of {:?} frees {bytes} of its {before} bytes", self.0.purpose);
        self.share().bytes.fetch_sub(bytes, Relaxed);
    }

    /// Replaces the count of a holder that has no [`Debit`] and that one thread at a time changes.
    pub fn set(&self, bytes: usize) {
        let before = self.bytes();
        if bytes >= before { self.grow(bytes - before) } else { self.shrink(before - bytes) }
    }

    #[inline]
    fn share(&self) -> &Share {
        self.0.quota.share(self.0.purpose)
    }
}

/// The bytes of one item, which count for its holder until this guard is dropped.
#[derive(Debug)]
#[must_use]
pub struct Debit {
    holder: Holder,
    bytes: usize,
}

impl Drop for Debit {
    #[inline]
    fn drop(&mut self) {
        self.holder.shrink(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const PURPOSE: Purpose = Purpose::Batches;

    /// Returns a quota whose share for `PURPOSE` is 32 MiB, with this many holders.
    fn with_holders(count: usize) -> (Quota, Vec<Holder>) {
        let quota = Quota::of(&Budget::of(512 * MIB));
        assert_eq!(quota.bytes_max(PURPOSE), 32 * MIB);
        let holders = (0..count).map(|_| quota.holder(PURPOSE, usize::MAX)).collect();
        (quota, holders)
    }

    fn fill(holder: &Holder, item_bytes: usize) -> Vec<Debit> {
        std::iter::from_fn(|| (!holder.is_full()).then(|| holder.charge(item_bytes))).collect()
    }

    #[test]
    fn bytes_are_freed_with_their_guard_or_their_holder() {
        let (quota, _) = with_holders(0);
        let queue = quota.holder(PURPOSE, MIB);
        let table = quota.holder(PURPOSE, MIB);
        let debit = queue.charge(10);
        table.grow(7);
        table.set(5);
        assert_eq!([queue.bytes(), quota.bytes(PURPOSE), quota.bytes(Purpose::Replies)], [10, 15, 0]);
        drop((queue, table));
        assert_eq!(quota.bytes(PURPOSE), 10);
        drop(debit);
        assert_eq!((quota.bytes(PURPOSE), quota.share(PURPOSE).holders.load(Relaxed)), (0, 0));
    }

    #[test]
    fn one_holder_may_use_the_whole_share_and_the_others_keep_their_parts() {
        let (quota, holders) = with_holders(4);
        let mut debits = Vec::from_iter(holders.iter().map(|holder| fill(holder, MIB)));
        assert_eq!(Vec::from_iter(debits.iter().map(Vec::len)), [32, 4, 4, 4]);
        debits[0].truncate(10);
        assert_eq!(fill(&holders[1], MIB).len(), 10);
        assert!(!quota.holder(Purpose::Replies, MIB).is_full());
    }

    #[test]
    fn any_number_of_holders_stay_within_one_and_a_half_shares_and_an_item_each() {
        for count in [1, 24, 1000] {
            let (quota, holders) = with_holders(count);
            let _debits = Vec::from_iter(holders.iter().map(|holder| fill(holder, 5000)));
            assert!(quota.bytes(PURPOSE) <= 48 * MIB + count * 5000, "{count}");
        }
    }

    #[test]
    fn an_empty_holder_takes_one_item_of_any_length() {
        let (quota, holders) = with_holders(2);
        let _all = fill(&holders[0], MIB);
        assert!(!holders[1].fits(100 * MIB));
        assert_eq!(fill(&holders[1], 100 * MIB).len(), 1);
        assert_eq!(fill(&quota.holder(PURPOSE, 0), MIB).len(), 1);
    }

    #[test]
    fn a_holder_keeps_its_own_limit_under_a_large_budget() {
        let holder = Quota::of(&Budget::of(64 << 30)).holder(PURPOSE, 256 * MIB);
        assert!(holder.fits(256 * MIB) && !holder.fits(256 * MIB + 1) && !holder.fits(usize::MAX));
        assert_eq!(fill(&holder, MIB).len(), 256);
    }
}
