//! The clients that must learn when a key changes: those that watch it, are blocked on it, or cache it.
//!
//! None of this is replicated. It lives in the leader's memory and ends with the leadership. Keys are known by
//! the store keys of their head records, but with the database that clients select.

mod awaited;
mod blocked;
mod tracking;
mod watches;

use std::collections::BTreeSet;

use bytes::Bytes;
use daemon::memory::Quota;
use topology::GroupId;

pub use self::{
    awaited::Awaited,
    blocked::{Blocked, Position, Reason},
    tracking::{Invalidation, Tracking, send_invalidations, send_lost_invalidations},
    watches::Watches,
};
use crate::events::{Announcement, ChangedKeys};

/// The number of ticks without a lease after which another replica may be leading. A single tick is not
/// enough, because the lease can lapse briefly on a busy machine.
const TICKS_WITHOUT_LEASE_MAX: u32 = 2;
/// The most awaited keys that a loan of all keys names.
const AWAITED_NAMES_MAX: usize = 1024;

/// The keys that the most recent commands changed.
#[derive(Default)]
pub struct Changes {
    /// The storage keys of the changed keys' head records.
    pub heads: Vec<Bytes>,
    /// The number of leading `heads` whose record was written. The other keys already had elements, so they
    /// cannot unblock a command.
    pub written: usize,
    /// True if a flush or a swap has also changed an unknown set of keys.
    pub flushed: bool,
    /// The databases that were swapped.
    pub swapped: Vec<u8>,
    /// True if the keys were deleted because they had expired.
    pub is_expiry: bool,
}

/// The notifications that are held with a log entry and sent once that entry is settled.
#[derive(Default)]
pub struct Notifications {
    /// The keyspace events and messages to publish, in the order of their commands.
    pub events: Vec<Announcement>,
    /// The invalidations for streams through which a changed key was read.
    pub invalidations: Vec<Invalidation>,
    /// The changed keys for clients that track by prefix. Collected only while such clients exist.
    pub changed: ChangedKeys,
}

/// The leader's tables of watched keys, blocked commands and tracked keys.
pub struct Observers {
    pub watches: Watches,
    pub blocked: Blocked,
    pub tracking: Tracking,
    pub awaited: Awaited,
    /// The number of consecutive ticks at which keys were tracked and the lease was missing.
    ticks_without_lease: u32,
}

impl Observers {
    /// Creates empty tables. `generation` is passed to [`Watches::new`].
    pub fn new(generation: u64, quota: &Quota) -> Self {
        Self {
            watches: Watches::new(generation, quota),
            blocked: Blocked::new(quota),
            tracking: Tracking::new(quota),
            awaited: Awaited::default(),
            ticks_without_lease: 0,
        }
    }

    /// Returns true if no client watches, tracks or is blocked on any key.
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
            && self.blocked.is_empty()
            && self.tracking.is_empty()
            && self.awaited.is_empty()
    }

    /// Returns true if a command waits for a value of the key in another group than `home`.
    pub fn is_awaited_outside(&self, head: &[u8], home: GroupId) -> bool {
        self.blocked.awaits_value(head) || self.awaited.has_other_home(head, home)
    }

    /// Returns the first keys for whose values commands wait in other groups than `home`.
    pub fn awaited_outside(&self, home: GroupId) -> Vec<Bytes> {
        let heads = BTreeSet::from_iter(self.awaited.heads().cloned().chain(self.blocked.heads()));
        heads.into_iter().filter(|head| self.is_awaited_outside(head, home)).take(AWAITED_NAMES_MAX).collect()
    }

    /// Counts one tick. Returns true if keys are tracked and the lease has been missing for so many ticks
    /// that a new leader may be changing them.
    pub fn is_tracking_stale(&mut self, holds_lease: impl FnOnce() -> bool) -> bool {
        if self.tracking.is_empty() || holds_lease() {
            self.ticks_without_lease = 0;
            return false;
        }
        self.ticks_without_lease = (self.ticks_without_lease + 1) % TICKS_WITHOUT_LEASE_MAX;
        self.ticks_without_lease == 0
    }
}
