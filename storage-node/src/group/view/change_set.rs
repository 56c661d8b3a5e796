//! Everything that the pending entry has changed besides its effects: keys, flushes, swaps, events and journal commands.
//!
//! A new kind of change is added here only. Rollbacks and the division of an entry go through [`ChangeMark`].

use std::mem::take;

use bytes::Bytes;
use datatypes::{DatabaseMap, moving::Renumbering};

use super::EntryHeader;
use crate::group::{
    journal::Journal,
    observers::{Changes, Notifications},
    store::{effects::EffectsBuilder, memory::Key},
};

/// The keys that a sealed entry has written, and the notifications to send once it is settled.
pub struct Written {
    pub(super) keys: Vec<Key>,
    pub notifications: Notifications,
}

/// The changes of the pending entry.
#[derive(Default)]
pub(super) struct ChangeSet {
    /// The store key of each write, and the number of those that have left the queue for the observers.
    pub keys: Vec<Key>,
    dequeued: usize,
    /// True if watchers, blocked commands or client caches need to know of changes.
    pub is_observed: bool,
    /// True if the queued changes are those of active expiry.
    pub is_expiry: bool,
    /// The head keys of collections that changed without a write of their head record. Collected only while `is_observed`.
    pub modified: Vec<Bytes>,
    /// True if a range of user keys was deleted, as by FLUSHDB.
    pub flushed: bool,
    /// The databases that were swapped. Collected only while `is_observed`.
    pub swapped: Vec<u8>,
    pub notifications: Notifications,
    pub journal: Journal,
}

/// A position in a [`ChangeSet`], to which it can be rewound and at which it can be split.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChangeMark {
    keys: usize,
    modified: usize,
    flushed: bool,
    swapped: usize,
    pub events: usize,
    invalidations: usize,
    journal: usize,
}

impl ChangeMark {
    /// Returns this position as it is after everything before `front` was split off.
    pub fn minus(self, front: Self) -> Self {
        Self {
            keys: self.keys - front.keys,
            events: self.events - front.events,
            invalidations: self.invalidations.saturating_sub(front.invalidations),
            journal: self.journal - front.journal,
            ..self
        }
    }
}

/// Removes and returns the first `count` items, or all if there are fewer.
fn take_front<T>(items: &mut Vec<T>, count: usize) -> Vec<T> {
    if count >= items.len() { take(items) } else { items.drain(..count).collect() }
}

impl ChangeSet {
    #[inline]
    pub fn mark(&self) -> ChangeMark {
        ChangeMark {
            keys: self.keys.len(),
            modified: self.modified.len(),
            flushed: self.flushed,
            swapped: self.swapped.len(),
            events: self.notifications.events.len(),
            invalidations: self.notifications.invalidations.len(),
            journal: self.journal.len(),
        }
    }

    /// Forgets the changes after `mark`. Invalidations stay, because their keys have left the tracking table.
    pub fn rewind(&mut self, mark: ChangeMark, effects: &mut EffectsBuilder) {
        assert!(self.dequeued <= mark.keys, "no observer learns of a write that is rolled back");
        self.keys.truncate(mark.keys);
        self.modified.truncate(mark.modified);
        self.flushed = mark.flushed;
        self.swapped.truncate(mark.swapped);
        self.notifications.events.truncate(mark.events);
        if self.journal.len() > mark.journal && !self.journal.planted.has(planted::Bug::JournalledRollback) {
            self.journal.truncate(mark.journal);
            effects.journal_bytes = self.journal.bytes();
        }
    }

    /// Splits off the changes before `mark` for an entry of their own, and adds their journal commands to its `effects`.
    pub fn split(&mut self, mark: ChangeMark, header: &EntryHeader, effects: &mut EffectsBuilder) -> Written {
        self.journal.seal(mark.journal, header.time_ms, effects);
        self.dequeued = self.dequeued.saturating_sub(mark.keys);
        let Notifications { events, invalidations, changed } = &mut self.notifications;
        let notifications = Notifications {
            events: take_front(events, mark.events),
            invalidations: take_front(invalidations, mark.invalidations),
            // Prefix invalidations may be sent early: a client that reads the key again waits until the
            // suspended batch has ended.
            changed: take(changed),
        };
        Written { keys: take_front(&mut self.keys, mark.keys), notifications }
    }

    /// Empties the queue of the changes that no observer has learned of, and returns them with the numbers that clients select.
    pub fn dequeue(&mut self, databases: DatabaseMap<'_>) -> Changes {
        let selected = Renumbering { from: databases, to: DatabaseMap::default() };
        let heads =
            self.keys[self.dequeued..].iter().filter(|stored| datatypes::key::parse_head(stored).is_some());
        let mut heads: Vec<Bytes> = heads.map(|head| selected.key(Bytes::copy_from_slice(head))).collect();
        let written = heads.len();
        heads.extend(self.modified.drain(..).map(|head| selected.key(head)));
        self.dequeued = self.keys.len();
        Changes {
            heads,
            written,
            flushed: take(&mut self.flushed),
            swapped: take(&mut self.swapped),
            is_expiry: take(&mut self.is_expiry),
        }
    }

    /// Empties the queue without telling any observer.
    #[inline]
    pub fn drop_queued(&mut self) {
        self.dequeued = self.keys.len();
        self.modified.clear();
        self.flushed = false;
        self.is_expiry = false;
        self.swapped.clear();
    }
}
