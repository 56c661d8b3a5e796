//! The leader's writes that are evaluated but not part of the committed state yet.

use std::collections::VecDeque;

use topology::Classes;

use super::{UNDO_KEPT_MAX, Undo, Written};
use crate::group::{
    bookmarks::Bookmarks,
    counts::{ByDatabase, database_at},
    idle::LastUses,
    memory::Layer,
    state::GroupState,
    voids::Voids,
};

/// The sequence number of an entry within one leadership, counted from 1. The number 0 stands for the
/// committed state.
pub type EntryId = u64;

/// The origin of a write in the overlay: its entry, and its position among the effects.
#[derive(Debug, Clone, Copy)]
pub struct Tag {
    pub eid: EntryId,
    /// The position of the operation, as returned by `EffectsBuilder::place`.
    pub place: u64,
}

/// The writes that are evaluated but not applied yet, each tagged with the entry that contains it.
#[derive(Default)]
pub struct Overlay {
    pub layer: Layer<Tag>,
    /// The key count of each database after the last entry that changed it; `counted_by` names that entry. A
    /// count is valid until its entry is settled. Counts are absolute, because a difference would be added
    /// twice between the entry being applied and being settled.
    pub(super) counts: ByDatabase<u64>,
    pub(super) counted_by: ByDatabase<EntryId>,
    /// The key count changes of the entries in flight, oldest first.
    sent: VecDeque<Sent>,
    /// The number of entries that the state will have applied once all entries in flight are applied.
    entries: u64,
    settled: EntryId,
    /// The latest entry that wrote to the overlay.
    pub(super) latest: EntryId,
    /// True if watchers, blocked commands or client caches need to know of keys that change without a write
    /// of their head record.
    pub observed: bool,
    /// The classes of keyspace events to publish.
    pub announced: Classes,
    /// The most memory, in bytes, that one command may allocate; 0 means no limit.
    pub command_bytes: u64,
    /// The largest entry, in bytes, that fits on the disk while a write batch runs; 0 means no limit.
    pub entry_bytes: usize,
    pub(super) last_uses: LastUses,
    pub(super) bookmarks: Bookmarks,
    /// An empty undo log whose allocation the next command reuses.
    pub(super) undo: Vec<Undo>,
    /// The key ranges that are known to be empty in both the committed state and the overlay.
    pub(super) voids: Voids,
    /// True if the current command does not update the idle time of its keys.
    pub spares_uses: bool,
    /// The keyspace hits and misses since this replica became leader.
    pub lookups: Lookups,
}

/// The key count changes of one entry in flight.
struct Sent {
    eid: EntryId,
    /// The value that [`GroupState::entries`] reaches when this entry is applied.
    number: u64,
    /// The encoded count changes.
    counts: Vec<u8>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lookups {
    pub hits: u64,
    pub misses: u64,
}

impl Overlay {
    /// Starts a leadership: records that no entry is in flight and `state` is up to date.
    pub fn begin(&mut self, state: &GroupState) {
        self.entries = state.entries();
    }

    /// Records that an entry with these key count changes is now in flight.
    pub fn send(&mut self, eid: EntryId, counts: &[u8]) {
        self.entries += 1;
        self.sent.push_back(Sent { eid, number: self.entries, counts: counts.to_vec() });
    }

    /// Returns the key count changes of the entries that `state` has not applied. An entry can be applied
    /// before it is settled.
    pub(super) fn count_changes(&self, state: &GroupState) -> impl Iterator<Item = &[u8]> {
        let applied = state.entries();
        self.sent.iter().filter(move |sent| sent.number > applied).map(|sent| &sent.counts[..])
    }

    /// Removes the writes of entries up to `eid`, which are in the committed state now.
    pub fn settle(&mut self, eid: EntryId, written: &Written) {
        for key in &written.keys {
            self.layer.forget(key, |tag| tag.eid <= eid);
        }
        self.layer.forget_cleared(|tag| tag.eid <= eid);
        while self.sent.pop_front_if(|sent| sent.eid <= eid).is_some() {}
        self.settled = eid;
    }

    /// Resets the idle times of all keys.
    pub fn forget_uses(&mut self) {
        self.last_uses = LastUses::default();
    }

    /// Returns the number of keys, including uncommitted changes, of the database with index `at`.
    pub(super) fn count(&self, state: &GroupState, at: usize) -> u64 {
        if self.counted_by[at] > self.settled {
            self.counts[at]
        } else {
            state.applied.key_counts.of(database_at(at))
        }
    }

    /// Keeps the allocation of a finished command's undo log for the next command.
    pub(super) fn reuse(&mut self, mut undo: Vec<Undo>) {
        undo.clear();
        undo.shrink_to(UNDO_KEPT_MAX);
        self.undo = undo;
    }
}
