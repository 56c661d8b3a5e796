//! The leader's writes that are evaluated but not part of the committed state yet.

use std::collections::VecDeque;

use datatypes::DatabaseMap;

use super::{
    Job, Meter, Progress, UNDO_KEPT_MAX, Undo, UsageTable, Written,
    cursor_cache::CursorCache,
    facts::GroupFacts,
    indexing::{Indexing, is_of_search},
    patches::Kept,
    read_stamps::ReadStamps,
    scan_cache::ScanCache,
    sizes::KnownLengths,
};
use crate::group::{
    EntrySeq,
    loans::Loans,
    store::{
        counts::{ByDatabase, database_at},
        effects::EffectsBuilder,
        memory::Layer,
        state::GroupState,
    },
};

/// The capacity of the table of written collections that is kept for later entries.
const COLLECTIONS_KEPT: usize = 1024;

/// The source of a write in the overlay: its entry, and its position among the effects.
#[derive(Debug, Clone, Copy)]
pub struct Tag {
    pub entry_seq: EntrySeq,
    /// The position of the operation, as returned by `EffectsBuilder::position`.
    pub position: u64,
    /// The cost in bytes of the patches of the key within that entry.
    pub patch_cost: usize,
    /// The rest of the value, if the overlay holds [only a patch](super::patches).
    pub(super) kept: Option<Kept>,
}

/// The permission of commands to wait for the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskReads {
    #[default]
    Allowed,
    /// A read fails with [`StoreError::NotCached`](datatypes::StoreError::NotCached) unless it is of a short value
    /// that is in memory.
    Forbidden,
    /// Disk reads are forbidden, and a read has failed for that reason. The replies since then are void.
    Missed,
}

/// The numbers of key lookups that found a key and that found none, for INFO.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lookups {
    pub hits: u64,
    pub misses: u64,
}

/// The writes that are evaluated but not settled yet, each tagged with the entry that contains it, and the
/// caches that last from one command to the next.
#[derive(Default)]
pub struct Overlay {
    pub layer: Layer<Tag>,
    pub counts: PendingCounts,
    /// The latest entry that wrote to the overlay.
    pub latest: EntrySeq,
    /// The latest entry that wrote only a patch to the overlay.
    pub(super) latest_patch: EntrySeq,
    /// The latest unsettled entry that wrote parts of each collection, by its id.
    pub collections: hashbrown::HashMap<u64, EntrySeq>,
    /// The latest entry that deleted a range wider than a collection.
    pub latest_wide: EntrySeq,
    /// The unsettled entry that changes the phase of the live import, or 0. Every command depends on that phase.
    pub(super) import_changed_by: EntrySeq,
    /// True if this leader has written the [`DatabaseMap`].
    pub has_swapped: bool,
    pub(super) facts: GroupFacts,
    pub(super) disk: DiskReads,
    pub(super) meter: Meter,
    /// Present in the overlay of a job.
    pub(super) job: Option<Box<Job>>,
    /// An empty undo log whose allocation the next command reuses.
    pub(super) undo: Vec<Undo>,
    /// The view of the MULTI … EXEC that is running. It takes over the undo log of each command that ends.
    pub(super) transaction: Option<Progress>,
    pub(super) scan_cache: ScanCache,
    pub cursors: CursorCache,
    pub usage: UsageTable,
    pub loans: Loans,
    pub(super) indexing: Indexing,
    /// The lookups before the last command that could wait for records.
    pub lookups_before_wait: Lookups,
    pub read_stamps: ReadStamps,
    pub(super) lengths: KnownLengths,
    /// The keyspace hits and misses since this replica became leader.
    pub lookups: Lookups,
}

impl Overlay {
    /// Removes the writes of entries up to `entry_seq`, which are in the committed state now.
    pub fn settle(&mut self, entry_seq: EntrySeq, written: &Written) {
        for key in &written.keys {
            self.layer.forget(key, |tag| tag.entry_seq <= entry_seq);
        }
        self.layer.forget_cleared(|tag| tag.entry_seq <= entry_seq);
        self.counts.settle(entry_seq);
        if self.import_changed_by <= entry_seq {
            self.import_changed_by = 0;
        }
        if !self.collections.is_empty() {
            self.collections.retain(|_, latest| *latest > entry_seq);
            self.collections.shrink_to(COLLECTIONS_KEPT);
        }
    }

    /// Returns the numbers of the databases, and the unsettled entry that has set them, or 0.
    #[inline]
    pub fn databases<'a>(&'a self, state: &'a GroupState) -> (DatabaseMap<'a>, EntrySeq) {
        match self.has_swapped.then(|| self.layer.peek(DatabaseMap::KEY)).flatten() {
            Some((map, tag)) => (DatabaseMap(map.get().unwrap_or_default()), tag.entry_seq),
            None => (state.applied.databases(), 0),
        }
    }

    /// Returns the latest entry that may have written a key `from <= key < to`.
    pub fn latest_in(&self, from: &[u8], to: &[u8]) -> EntrySeq {
        if is_of_search(from) {
            return self.indexing.written_by;
        }
        let Some(id) = datatypes::key::collection_of_range(from, to) else { return self.latest };
        self.collections.get(&id).map_or(self.latest_wide, |&latest| latest.max(self.latest_wide))
    }

    /// Returns the stored bytes of the group after the entries in flight.
    pub fn stored_bytes(&self, state: &GroupState) -> i64 {
        state.sizes.total() + self.counts.unapplied_entries(state).map(|entry| entry.growth).sum::<i64>()
    }

    /// Keeps the allocation of a finished command's undo log for the next command.
    pub(super) fn reuse(&mut self, mut undo: Vec<Undo>) {
        undo.clear();
        undo.shrink_to(UNDO_KEPT_MAX);
        self.undo = undo;
    }
}

/// The key counts including the changes of entries that are not settled yet.
#[derive(Default)]
pub struct PendingCounts {
    /// The key count of each database after the entry named in `changed_by`, valid until that entry is
    /// settled. Counts are absolute, because a difference would be added twice between the entry being
    /// applied and being settled.
    totals: ByDatabase<u64>,
    changed_by: ByDatabase<EntrySeq>,
    /// The key count changes of the entries in flight, oldest first.
    in_flight: VecDeque<EntryCounts>,
    /// The number of entries that the state will have applied once all entries in flight are applied.
    entries: u64,
    pub settled: EntrySeq,
}

/// The key count changes of one entry in flight.
struct EntryCounts {
    entry_seq: EntrySeq,
    /// The value that [`GroupState::entries`] reaches when this entry is applied.
    number: u64,
    encoded: Vec<u8>,
    /// The bytes by which the entry makes the group grow.
    growth: i64,
}

impl PendingCounts {
    /// Starts a leadership: records that no entry is in flight and `state` is up to date.
    pub fn begin(&mut self, state: &GroupState) {
        self.entries = state.entries();
    }

    /// Records that an entry with these effects is now in flight.
    pub fn send(&mut self, entry_seq: EntrySeq, effects: &EffectsBuilder) {
        self.entries += 1;
        let encoded = effects.counts().to_vec();
        let growth = effects.growth();
        self.in_flight.push_back(EntryCounts { entry_seq, number: self.entries, encoded, growth });
    }

    fn settle(&mut self, entry_seq: EntrySeq) {
        while self.in_flight.pop_front_if(|entry| entry.entry_seq <= entry_seq).is_some() {}
        self.settled = entry_seq;
    }

    /// Returns the key count changes of the entries that `state` has not applied. An entry can be applied
    /// before it is settled.
    pub fn unapplied(&self, state: &GroupState) -> impl Iterator<Item = &[u8]> {
        self.unapplied_entries(state).map(|entry| &entry.encoded[..])
    }

    /// Returns true if `state` has applied the unsettled entry with the writes of `entry_seq`.
    pub(super) fn is_applied(&self, state: &GroupState, entry_seq: EntrySeq) -> bool {
        self.in_flight.iter().any(|entry| entry.entry_seq >= entry_seq && entry.number <= state.entries())
    }

    fn unapplied_entries(&self, state: &GroupState) -> impl Iterator<Item = &EntryCounts> {
        let applied = state.entries();
        self.in_flight.iter().filter(move |entry| entry.number > applied)
    }

    /// Returns the number of keys, including uncommitted changes, of the database with index `at`.
    pub fn get(&self, state: &GroupState, at: usize) -> u64 {
        if self.changed_by[at] > self.settled {
            self.totals[at]
        } else {
            state.applied.key_counts.of(database_at(at))
        }
    }

    /// Returns the last entry that changed the number of keys of the database with index `at`.
    pub fn changed_by(&self, at: usize) -> EntrySeq {
        self.changed_by[at]
    }

    /// Adds `delta`, written by the entry `entry_seq`, to the number of keys of the database with index `at`.
    pub fn add(&mut self, state: &GroupState, at: usize, delta: i64, entry_seq: EntrySeq) {
        self.totals[at] = self.get(state, at).saturating_add_signed(delta);
        self.changed_by[at] = entry_seq;
    }
}
