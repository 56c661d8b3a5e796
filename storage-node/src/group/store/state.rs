//! The replicated state of one group on this node: RocksDB, and in front of it the applied changes that are
//! not written to RocksDB yet.
//!
//! Invariants:
//! - RocksDB always holds the state of exactly one applied index, because data, applied record and sessions
//!   are written in one batch. After a crash the log replays the later entries.
//! - durable ≤ stored (in RocksDB) ≤ applied ≤ committed. The log is purged only up to durable.
//! - A read checks the delta, the sealed layers, those that are being flushed, the record cache and RocksDB, and uses the
//!   first that has the key.
//! - A layer that a [snapshot](GroupState::snapshot) shares does not change.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, AtomicU32, Ordering},
};

use bytes::Bytes;
use datatypes::{DatabaseMap, System, key, kv::Visit, size::pair_bytes};
use hashbrown::HashMap;
use parking_lot::Mutex;
use raft_rocks::{LogId, StoredMembership};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use topology::{Format, Namespaces, SlotSet};

use super::{
    counts::{ChangeKind, CountChange, KeyCounts, SlotCounts},
    effects::{Effects, Malformed, Op},
    memory::{Found, Layer, Prefetch, Value},
    record_cache::{CachedRecords, SnapshotRecords},
    scan::{Layers, Span},
    sessions::Sessions,
    sizes::SlotSizes,
};
use crate::engine::{EngineError, Fetch, Fetcher, GroupDb, Miss, Reader};

const APPLIED_KEY: &[u8] = &System::Applied.prefix();
pub const CHECK_KEY: &[u8] = &System::Check.prefix();
const SESSION_PREFIX: [u8; 2] = System::Session.prefix();
const SESSION_END: [u8; 2] = System::Session.range().to;

/// The number of keys in one table of the delta at which it is flushed regardless of its size, because growing or sorting
/// a larger table would stall the group. It is below 7/8 of 2^18, where the table would double.
const TABLE_KEYS: usize = 216 << 10;

/// One in so many reads before a write fills the caches nevertheless. That brings in the filters and indexes, and the records
/// that many writes only read.
const CACHED_ONE_IN: u32 = 16;

/// The number of sealed layers at which they are flushed, because each slows down the reads.
const SEALED_MAX: usize = 8;
/// The most points of a delta that are merged into the last sealed layer, once no snapshot shares that.
const MERGED_POINTS_MAX: usize = 4096;
/// The most points that the deletion of a range may have to sort. A delta with more is sealed, and the next flush leaves them out.
const SORTED_POINTS_MAX: usize = if cfg!(test) { 16 } else { 8192 };

/// The applied record: the last applied log id and the group's metadata as of that entry. It is stored in the
/// same RocksDB batch as the data.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Applied {
    pub log_id: Option<LogId>,
    pub membership: StoredMembership,
    /// The group time in milliseconds. It goes back only when an entry explicitly sets it.
    pub time_ms: u64,
    /// The number of keys in each database.
    pub key_counts: KeyCounts,
    /// The slots that the group serves.
    pub slots: SlotSet,
    /// The topology version that `slots` comes from. A leader may change the group's members only according
    /// to this version.
    pub slots_version: u64,
    /// The rules that say which key names are namespaces.
    #[serde(default)]
    pub namespaces: Namespaces,
    /// The topology version that `namespaces` comes from.
    #[serde(default)]
    pub namespaces_version: u64,
    /// The newest format of any applied entry.
    #[serde(default)]
    pub format: Format,
    /// True if the [key counts per slot](SlotCounts) are correct.
    #[serde(default)]
    pub slots_counted: bool,
    /// A copy of the stored [`DatabaseMap`], which every command needs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<u8>,
}

impl Applied {
    pub fn databases(&self) -> DatabaseMap<'_> {
        DatabaseMap(&self.databases)
    }

    pub fn index(&self) -> u64 {
        self.log_id.as_ref().map_or(0, |id| id.index)
    }
}

/// An error in loading or updating the replicated state, after which the replica stops.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("entry {index}: {source}")]
    Entry { index: u64, source: Malformed },
    #[error("stored record: {0}")]
    Record(String),
    #[error(transparent)]
    Rocks(#[from] EngineError),
}

/// The replicated state of one group: RocksDB, the unflushed changes in memory, the sessions, the key
/// counts and the sizes of slots.
pub struct GroupState {
    db: GroupDb,
    delta: Layer<()>,
    /// The earlier changes since the last flush began, oldest first. Snapshots may share them.
    sealed: Vec<Arc<Layer<()>>>,
    /// True if a layer was sealed for the deletion of a range.
    has_sealed_garbage: bool,
    /// The flushed layers that snapshots may still keep in memory, each with its bytes.
    pinned: Vec<(Weak<Layer<()>>, usize)>,
    /// The job that writes the previous delta to RocksDB. It is running, or has failed and will be retried.
    frozen: Option<Arc<FlushJob>>,
    /// The cache of RocksDB's records; `None` outside a running node.
    pub records: Option<Arc<CachedRecords>>,
    /// The cache of records as a snapshot reads it.
    snapshot_records: Option<SnapshotRecords>,
    /// The number of reads from RocksDB that have preceded a write.
    reads_once: AtomicU32,
    /// The index of the last entry whose effects RocksDB holds.
    stored_index: u64,
    /// The flag that is set when a RocksDB read or write fails.
    pub has_disk_failed: Arc<AtomicBool>,
    pub damage: crate::engine::Damage,
    /// True if the last entry has begun a check, for which its state must be frozen.
    pub begins_check: bool,
    pub applied: Applied,
    pub sessions: Sessions,
    pub sizes: SlotSizes,
    slot_counts: SlotCounts,
    /// The index of the last entry that made the key counts per slot unknown. A recount from before that
    /// entry is useless.
    uncounted_at: u64,
    /// The number of entries with effects that were applied since the state was opened.
    entries: u64,
}

impl GroupState {
    /// Loads the state from RocksDB.
    pub fn open(db: GroupDb) -> Result<Self, StateError> {
        let applied = stored_applied(&db)?;
        let sessions = load_sessions(&db)?;
        let slot_counts = SlotCounts::load(&db)?;
        let uncounted_at = applied.index();
        let sizes = SlotSizes::load(&db, applied.index())?;
        let (delta, sealed, pinned, frozen, has_disk_failed) = Default::default();
        let mut state = Self {
            db,
            delta,
            sealed,
            has_sealed_garbage: false,
            pinned,
            frozen,
            records: None,
            snapshot_records: None,
            reads_once: AtomicU32::new(0),
            stored_index: applied.index(),
            has_disk_failed,
            damage: Default::default(),
            begins_check: false,
            applied,
            sessions,
            sizes,
            slot_counts,
            uncounted_at,
            entries: 0,
        };
        state.count_if_empty();
        Ok(state)
    }

    /// Returns the state as it is now, for another thread. It has no sessions, and its cost does not depend on the data.
    pub fn snapshot(&mut self) -> Self {
        self.unseal();
        self.seal();
        // A flush may reach RocksDB before or after this, because its layers hide all that it writes.
        self.sharing(self.db.snapshot())
    }

    /// Returns a second handle to a snapshot, without its [own writes](Self::put_in_snapshot).
    pub fn fork(&self) -> Self {
        self.sharing(self.db.clone())
    }

    fn sharing(&self, db: GroupDb) -> Self {
        let flushing = self.frozen.iter().flat_map(|job| &job.layers);
        Self {
            db,
            delta: Layer::default(),
            sealed: flushing.chain(&self.sealed).cloned().collect(),
            has_sealed_garbage: false,
            pinned: Vec::new(),
            frozen: None,
            records: None,
            snapshot_records: self
                .records
                .as_ref()
                .map(CachedRecords::for_snapshot)
                .or_else(|| self.snapshot_records.clone()),
            reads_once: AtomicU32::new(0),
            stored_index: self.stored_index,
            has_disk_failed: self.has_disk_failed.clone(),
            damage: self.damage.clone(),
            begins_check: false,
            applied: self.applied.clone(),
            sessions: Sessions::default(),
            sizes: self.sizes.clone(),
            slot_counts: self.slot_counts.clone(),
            uncounted_at: self.uncounted_at,
            entries: self.entries,
        }
    }

    /// Writes a key that only this snapshot sees.
    pub fn put_in_snapshot(&mut self, key: &[u8], value: Bytes) {
        self.delta.set(key, value.into(), ());
    }

    fn seal(&mut self) {
        if !self.delta.is_empty() {
            self.sealed.push(Arc::new(std::mem::take(&mut self.delta)));
        }
    }

    /// Makes the last sealed layer the delta again if no snapshot shares it any more, and that is cheap.
    #[inline]
    fn unseal(&mut self) {
        while self.delta.len() <= MERGED_POINTS_MAX
            && let points_max =
                if self.delta.cleared().next().is_some() { SORTED_POINTS_MAX } else { usize::MAX }
            && let Some(last) =
                self.sealed.pop_if(|last| last.len() <= points_max && Arc::get_mut(last).is_some())
        {
            let later = std::mem::replace(&mut self.delta, Arc::unwrap_or_clone(last));
            self.delta.absorb(later);
        }
    }

    /// Returns the layers between the delta and RocksDB, newest first.
    #[inline]
    fn lower_layers(&self) -> impl Iterator<Item = &Layer<()>> {
        let flushing = self.frozen.iter().flat_map(|job| job.layers.iter().rev());
        self.sealed.iter().rev().chain(flushing).map(|layer| &**layer)
    }

    #[inline]
    fn get_lower(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.lower_layers().find_map(|layer| match layer.get(key) {
            Found::Here(value, ()) => Some(value),
            Found::Below => None,
        })
    }

    /// Returns the number of keys in memory that a scan would have to sort first.
    pub fn unsorted(&self, span: Span<'_>) -> usize {
        let layers =
            std::iter::once(&self.delta).chain(self.lower_layers()).filter(|layer| !layer.is_empty());
        layers.map(|layer| layer.unsorted(span.from, span.to)).sum()
    }

    /// Returns the bytes that only snapshots keep in memory.
    pub fn pinned_bytes(&self) -> usize {
        self.pinned.iter().filter(|(layer, _)| layer.strong_count() > 0).map(|(_, bytes)| bytes).sum()
    }

    /// Returns the bytes of the changes that no flush has taken yet.
    pub fn delta_bytes(&self) -> usize {
        self.delta.bytes() + self.sealed.iter().map(|layer| layer.bytes()).sum::<usize>()
    }

    /// Returns the database. A handle that is kept across a flush may be of an earlier generation, which lacks that flush.
    pub fn db(&self) -> &GroupDb {
        &self.db
    }

    /// Goes on with a database that has the same pairs, and returns the earlier one. No flush may be under way.
    pub fn replace_db(&mut self, db: GroupDb) -> GroupDb {
        assert!(!self.is_flushing(), "a flush must not write to a replaced database");
        std::mem::replace(&mut self.db, db)
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if let Some(found) = self.get_above(key).or_else(|| self.take_fetched(key)) {
            return Ok(found);
        }
        Ok(self.cache(key, self.db.get(key).inspect_err(|error| self.damage.note(error))?))
    }

    /// Looks up a key that is likely to be replaced, and so is not worth a place in the caches.
    pub fn get_once(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.read_once(key, |value| value, Bytes::copy_from_slice)
    }

    /// Returns the length of a value that is about to be replaced.
    pub fn length_of(&self, key: &[u8]) -> Result<Option<usize>, EngineError> {
        self.read_once(key, |value| value.len(), <[u8]>::len)
    }

    fn read_once<T>(
        &self,
        key: &[u8],
        of_shared: impl FnOnce(Bytes) -> T,
        of_borrowed: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, EngineError> {
        if let Some(found) = self.get_above(key).or_else(|| self.records.as_ref()?.take_fetched(key)) {
            return Ok(found.map(of_shared));
        }
        let read = match self.reads_once.fetch_add(1, Ordering::Relaxed) % CACHED_ONE_IN {
            0 => self.db.get(key).map(|value| self.cache(key, value).map(of_shared)),
            _ => self.db.get_once(key, of_borrowed),
        };
        read.inspect_err(|error| self.damage.note(error))
    }

    /// Looks up a key like [`get`](Self::get). Returns `None` if that needs the disk, or if the value is longer than
    /// `bytes_max`.
    pub fn get_from_memory(&self, key: &[u8], bytes_max: usize) -> Option<Option<Bytes>> {
        let found = self
            .get_above(key)
            .or_else(|| self.take_fetched(key))
            .or_else(|| Some(self.cache(key, self.db.get_cached(key, bytes_max)?)));
        found.filter(|value| value.as_ref().is_none_or(|value| value.len() <= bytes_max))
    }

    /// Looks up a key in memory ahead of its real use. It caches nothing, or that use would count as the second.
    pub fn try_from_memory(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let fetched = || self.records.as_ref()?.peek_fetched(key);
        self.get_above(key).or_else(fetched).or_else(|| self.db.get_cached(key, usize::MAX))
    }

    /// Begins to read `misses` into memory, as [`Fetcher::start`] does.
    pub fn fetch(&self, fetcher: &Fetcher, misses: Vec<Miss>, done: Arc<Notify>) -> Option<Arc<Fetch>> {
        fetcher.start(&self.db, misses, self.records.clone().map(CachedRecords::keep_fetched), done)
    }

    /// Moves a fetched record into the record cache, and returns it. No layer may hide the key.
    fn take_fetched(&self, key: &[u8]) -> Option<Option<Bytes>> {
        Some(self.cache(key, self.records.as_ref()?.take_fetched(key)?))
    }

    /// Looks up a key in the layers and the record cache. Returns `None` if only RocksDB knows it.
    fn get_above(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.get_unflushed(key).or_else(|| match &self.records {
            Some(records) => records.get(key).map(Some),
            None => self.snapshot_records.as_ref()?.get(key).map(Some),
        })
    }

    /// Looks up a key in the changes that are not in RocksDB yet. Returns `None` if they do not affect it.
    pub fn get_unflushed(&self, key: &[u8]) -> Option<Option<Bytes>> {
        if let Found::Here(value, ()) = self.delta.get(key) {
            return Some(value);
        }
        self.get_lower(key)
    }

    /// Adds a value that was read from RocksDB to the record cache, and returns it.
    fn cache(&self, key: &[u8], value: Option<Bytes>) -> Option<Bytes> {
        let value = Value::from(value?);
        self.records.iter().for_each(|records| records.set(&key.into(), &value));
        value.into_bytes()
    }

    /// Returns a means to bring keys of the delta into the processor's cache.
    pub fn prefetch(&self) -> Prefetch<'_> {
        Prefetch::new(&self.delta)
    }

    fn prefetch_written<'a>(&self, ops: impl Iterator<Item = Op<'a>>) {
        let mut prefetch = self.prefetch();
        for op in ops {
            if let Op::Put(key, _) | Op::Delete(key) | Op::Patch(key, _) = op {
                prefetch.add(key);
            }
        }
    }

    /// Returns the values that an entry patches and that are not in memory.
    pub fn misses(&self, entry: &Bytes) -> Vec<Miss> {
        let Ok(effects) = Effects::decode(entry) else { return Vec::new() };
        self.prefetch_written(effects.ops().flatten().filter(|op| matches!(op, Op::Patch(..))));
        let is_cold = |key| self.delta.peek(key).is_none() && self.try_from_memory(key).is_none();
        let miss = |op| match op {
            Op::Patch(key, _) if is_cold(key) => Some(Miss::Key(key.into())),
            _ => None,
        };
        effects.ops().flatten().filter_map(miss).collect()
    }

    /// Visits the keys of `span`, with the changes of `upper` on top. Returns the number of deleted or overwritten
    /// records that it passed.
    pub fn scan<T: Copy>(
        &self,
        upper: &Layer<T>,
        span: Span<'_>,
        visit: &mut Visit<'_>,
    ) -> Result<u64, EngineError> {
        self.scan_with(self.db.reader(), upper, span, visit)
    }

    /// Visits the keys `from <= key < to` as of the last applied entry.
    pub fn scan_applied(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), EngineError> {
        self.scan(&Layer::<()>::default(), Span::forward(from, to), visit).map(drop)
    }

    /// Scans like [`scan`](Self::scan), through a given reader of this state's database.
    pub fn scan_with<T: Copy>(
        &self,
        db: Reader<'_>,
        upper: &Layer<T>,
        span: Span<'_>,
        visit: &mut Visit<'_>,
    ) -> Result<u64, EngineError> {
        if span.is_empty() {
            return Ok(0);
        }
        let lower = std::iter::once(&self.delta).chain(self.lower_layers()).filter(|layer| !layer.is_empty());
        Layers { upper, lower: lower.collect() }
            .scan(db, span, visit)
            .inspect_err(|error| self.damage.note(error))
    }

    /// Applies an entry that carries no effects (blank, membership).
    pub fn apply_blank(&mut self, log_id: LogId, membership: Option<StoredMembership>) {
        assert!(self.stored_index <= log_id.index, "stored ≤ applied must hold");
        self.applied.log_id = Some(log_id);
        if let Some(membership) = membership {
            self.applied.membership = membership;
        }
    }

    /// Applies the effects of an entry. A malformed entry changes nothing and is an error. An entry that was
    /// evaluated in another term is skipped.
    pub fn apply(&mut self, log_id: LogId, entry: &Bytes) -> Result<(), StateError> {
        let index = log_id.index;
        assert!(self.stored_index <= index, "stored ≤ applied must hold");
        let malformed = |source| StateError::Entry { index, source };
        let effects = Effects::decode(entry).map_err(malformed)?;
        let term = log_id.committed_leader_id().term;
        if effects.term != term {
            tracing::warn!(
                index,
                term,
                evaluated = effects.term,
                "skipping an entry that was evaluated in another term"
            );
            self.applied.log_id = Some(log_id);
            return Ok(());
        }
        let counts = effects.counts().map_err(malformed)?;
        let sizes = effects.sizes().map_err(malformed)?;
        let sessions: Vec<_> = effects.sessions().collect::<Result<_, _>>().map_err(malformed)?;
        let slots = effects.slots().map_err(malformed)?;
        let namespaces = effects.namespaces().map_err(malformed)?;
        self.unseal();
        self.prefetch_written(effects.ops().flatten());
        let mut patched = HashMap::new();
        let (mut has_ops, mut must_seal) = (false, false);
        for op in effects.ops() {
            has_ops = true;
            match op.map_err(malformed)? {
                Op::Put(CHECK_KEY, _) => self.begins_check = true,
                Op::Patch(key, patch) => {
                    let before = match patched.get(key) {
                        Some(&before) => before,
                        None => self.load_into_delta(key)?,
                    };
                    let after = patch.after().filter(|_| before == Some(patch.before));
                    let after = after
                        .ok_or_else(|| malformed(Malformed("a patch does not match the stored value")))
                        .inspect_err(|error| self.damage.set(error))?;
                    patched.insert(key, Some(after));
                }
                Op::DeleteRange(from, to) => must_seal |= self.delta.unsorted(from, to) > SORTED_POINTS_MAX,
                Op::Put(..) | Op::Delete(_) => {}
            }
        }
        if must_seal {
            self.seal();
            self.has_sealed_garbage = true;
            patched.keys().try_for_each(|key| self.load_into_delta(key).map(drop))?;
        }
        // The whole entry is valid, so nothing below can fail and leave it half applied.
        self.applied.log_id = Some(log_id);
        if effects.sets_time() {
            self.applied.time_ms = effects.time_ms;
            self.sessions.set_time_back(effects.time_ms);
        } else {
            self.applied.time_ms = self.applied.time_ms.max(effects.time_ms);
        }
        for op in effects.ops().flatten() {
            match op {
                Op::Put(key @ DatabaseMap::KEY, value) => {
                    self.applied.databases = value.to_vec();
                    self.delta.set(key, Value::copy_of(value), ());
                }
                // Copy the value, so that the entry's buffer can be freed. Short values are stored inline.
                Op::Put(key, value) => drop(self.delta.set(key, Value::copy_of(value), ())),
                Op::Patch(key, patch) => self.delta.patch(key, &patch),
                Op::Delete(key) => self.delete(key),
                Op::DeleteRange(from, to) => {
                    let [from, to] = [from, to].map(Bytes::copy_from_slice);
                    drop(self.delta.clear_range(from, to, ()));
                }
            }
        }
        self.entries += 1;
        let is_cleared = |change: &CountChange| matches!(change.kind, ChangeKind::Cleared(..));
        if has_ops && !effects.names_slots() || !self.applied.slots_counted && counts.iter().any(is_cleared) {
            (self.applied.slots_counted, self.uncounted_at) = (false, index);
        }
        for change in &counts {
            self.applied.key_counts.add(change);
            self.slot_counts.apply(change);
        }
        self.count_if_empty();
        match sizes {
            Some(changes) => changes.into_iter().for_each(|change| self.sizes.apply(change)),
            None if has_ops => self.sizes.forget(),
            None => {}
        }
        self.applied.format = self.applied.format.max(effects.format());
        for record in sessions {
            self.sessions.apply(record, self.applied.time_ms);
        }
        if let Some((version, ranges)) = slots {
            let ranges = ranges.iter().map(|&(first, last)| (first, last.min(topology::SLOT_COUNT - 1)));
            self.applied.slots = SlotSet::from_ranges(ranges.filter(|(first, last)| first <= last));
            self.applied.slots_version = version;
        }
        if let Some((version, namespaces)) = namespaces {
            self.applied.namespaces = namespaces;
            self.applied.namespaces_version = version;
        }
        Ok(())
    }

    /// Deletes a key. One that has only been in the delta leaves no tombstone, so short-lived keys never reach
    /// RocksDB or a scan.
    fn delete(&mut self, key: &[u8]) {
        let old = self.delta.set(key, Value::DELETED, ()).map(|(old, ())| old);
        // A part that one entry both creates and deletes, such as a stream's pending entry, arrives only as a deletion.
        let is_unknown_part =
            || key::parse_part(key).is_some() && self.records.as_ref().is_none_or(|it| it.get(key).is_none());
        if !old.as_ref().map_or_else(is_unknown_part, |old| old.get().is_some()) {
            return;
        }
        let is_absent_below = self.delta.clearing(key).is_some()
            || self.get_lower(key).or_else(|| self.db.get_cached(key, 0)) == Some(None);
        if is_absent_below {
            self.delta.remove(key);
            key::slot_of_stored(key).zip(old).into_iter().for_each(|(slot, old)| {
                self.sizes.garbage.add(slot.number().into(), -pair_bytes(key, old.len()));
            });
        }
    }

    /// Marks the key counts per slot as known, and all zero, if the group has no keys.
    fn count_if_empty(&mut self) {
        if !self.applied.slots_counted && self.applied.key_counts.sum() == 0 {
            self.slot_counts.clear_all();
            self.applied.slots_counted = true;
        }
    }

    /// Returns the number of keys of `db` in each of these slots, or `None` if these counts are not known.
    pub fn key_counts_in(&self, db: u8, slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        self.applied.slots_counted.then(|| self.slot_counts.of(db, slots))
    }

    /// Adds the corrections that a recount found at the entry `counted_at` to the key counts per slot. Does
    /// nothing if a later entry changed keys without naming their slots.
    pub fn correct_counts(&mut self, counted_at: u64, missing: &SlotCounts) {
        if !self.applied.slots_counted && counted_at >= self.uncounted_at {
            self.slot_counts.add_all(missing, false);
            self.applied.slots_counted = true;
        }
    }

    /// Returns the number of entries with effects that were applied since the state was opened.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Copies a key's value into the delta, where it can be patched. Returns the value's length, or `None` if
    /// the key does not exist.
    fn load_into_delta(&mut self, key: &[u8]) -> Result<Option<usize>, StateError> {
        if let Some((value, ())) = self.delta.peek(key) {
            return Ok(value.get().map(<[u8]>::len));
        }
        let value = self.get(key)?;
        let len = value.as_ref().map(Bytes::len);
        if let Some(value) = value {
            self.delta.set(key, value.into(), ());
        }
        Ok(len)
    }

    /// Records that a RocksDB read or write has failed.
    pub fn note_disk_failure(&self) {
        self.has_disk_failed.store(true, Ordering::Relaxed);
    }

    /// Returns the estimated bytes of state that are still in memory and will be written to the disk.
    pub fn bytes_to_flush(&self) -> u64 {
        let lower: usize = self.lower_layers().map(Layer::bytes).sum();
        (self.delta.bytes() + lower) as u64 + self.db.memtable_bytes()
    }

    /// Returns true if the delta should be flushed to RocksDB now. `bytes` is the group's share of the
    /// memory.
    pub fn wants_flush(&self, bytes: usize) -> bool {
        let is_large = self.delta_bytes() >= bytes || self.delta.table_len_max() >= TABLE_KEYS;
        !self.is_flushing() && (is_large || self.sealed.len() >= SEALED_MAX || self.has_sealed_garbage)
    }

    /// Returns true if the delta has reached twice its share of `bytes`, so that applying must wait for a
    /// flush.
    pub fn is_backlogged(&self, bytes: usize) -> bool {
        self.delta_bytes() >= 2 * bytes
    }

    /// Returns true if a flush has started and has not succeeded yet.
    pub fn is_flushing(&self) -> bool {
        self.frozen.is_some()
    }

    /// Freezes the delta, together with the applied record, sessions, counts and sizes, and returns the job that
    /// writes it to RocksDB. If an earlier job has not succeeded, returns that job instead.
    pub fn start_flush(&mut self) -> Arc<FlushJob> {
        if let Some(job) = &self.frozen {
            return job.clone();
        }
        let applied = serde_json::to_vec(&self.applied).expect("the applied record serializes to JSON");
        self.delta.set(APPLIED_KEY, Value::copy_of(&applied), ());
        for (id, stored) in self.sessions.take_changes() {
            self.delta.set(&session_key(id), stored.into(), ());
        }
        for (key, page) in self.slot_counts.take_changes() {
            self.delta.set(&key, page.map_or(Value::DELETED, |page| Value::copy_of(&page)), ());
        }
        for (key, page) in self.sizes.take_changes(self.applied.index()) {
            self.delta.set(&key, page.map_or(Value::DELETED, |page| Value::copy_of(&page)), ());
        }
        // The next delta is likely to get as many keys.
        let next = self.delta.successor();
        let mut layers = std::mem::take(&mut self.sealed);
        self.has_sealed_garbage = false;
        layers.push(Arc::new(std::mem::replace(&mut self.delta, next)));
        let db = self.db.clone();
        let records = self.records.clone().inspect(|records| records.begin_flush());
        let applied = self.applied.clone();
        self.frozen
            .insert(Arc::new(FlushJob { db, records, layers, applied, is_done: Mutex::default() }))
            .clone()
    }

    /// Records that the frozen layer has been written to RocksDB.
    pub fn finish_flush(&mut self) {
        if let Some(job) = self.frozen.take() {
            assert!(self.stored_index <= job.applied.index(), "a flush must not move RocksDB back");
            self.stored_index = job.applied.index();
            self.pinned.retain(|(layer, _)| layer.strong_count() > 0);
            let shared = job.layers.iter().filter(|layer| Arc::strong_count(layer) > 1);
            self.pinned.extend(shared.map(|layer| (Arc::downgrade(layer), layer.bytes())));
        }
        assert!(self.stored_index <= self.applied.index(), "stored ≤ applied must hold");
    }

    /// Returns the index of the last entry whose effects RocksDB holds, though perhaps only in its memtable.
    pub fn stored_index(&self) -> u64 {
        self.stored_index
    }
}

/// The job of writing frozen layers to RocksDB.
pub struct FlushJob {
    db: GroupDb,
    records: Option<Arc<CachedRecords>>,
    /// The layers, oldest first.
    layers: Vec<Arc<Layer<()>>>,
    /// The applied record at the moment when the layer was frozen.
    pub applied: Applied,
    is_done: Mutex<bool>,
}

impl FlushJob {
    /// Writes the layers to RocksDB in one batch, each in key order, unless they are already written. Blocks the
    /// thread.
    pub fn run(&self) -> Result<(), EngineError> {
        let mut is_done = self.is_done.lock();
        if *is_done {
            return Ok(());
        }
        let mut batch = self.db.batch(self.layers.iter().map(|layer| layer.bytes()).sum());
        for (from, to) in self.layers.iter().flat_map(|layer| layer.cleared()) {
            batch.delete_range(from, to);
        }
        for (at, layer) in self.layers.iter().enumerate() {
            let later = &self.layers[at + 1..];
            for (key, value) in layer.sorted().filter(|(key, _)| !later.iter().any(|it| it.hides(key))) {
                match value {
                    Some(value) => batch.put(&key[..], value),
                    None => batch.delete(&key[..]),
                }
            }
        }
        batch.write()?;
        if let Some(records) = &self.records {
            self.layers.iter().for_each(|layer| records.apply(layer));
        }
        *is_done = true;
        Ok(())
    }
}

/// Reads the applied record from RocksDB. Returns the record of an empty state if none is stored.
pub fn stored_applied(db: &GroupDb) -> Result<Applied, StateError> {
    applied_in(db.reader())
}

/// Reads the applied record like [`stored_applied`], through a given reader.
pub fn applied_in(db: Reader<'_>) -> Result<Applied, StateError> {
    match db.get(APPLIED_KEY)? {
        Some(json) => serde_json::from_slice(&json).map_err(|e| StateError::Record(e.to_string())),
        None => Ok(Applied::default()),
    }
}

fn session_key(id: u64) -> Bytes {
    let mut key = SESSION_PREFIX.to_vec();
    key.extend_from_slice(&id.to_be_bytes());
    key.into()
}

fn load_sessions(db: &GroupDb) -> Result<Sessions, StateError> {
    let mut sessions = Sessions::default();
    let mut stored = db.reader().range(&SESSION_PREFIX, &SESSION_END);
    while let Some((key, value)) = stored.item() {
        let id = key.get(2..).and_then(|id| id.try_into().ok()).map(u64::from_be_bytes);
        let id = id.ok_or_else(|| StateError::Record("session key".to_owned()))?;
        let loaded = sessions.load(id, Bytes::copy_from_slice(value));
        loaded.map_err(|e| StateError::Record(e.to_string()))?;
        stored.next();
    }
    stored.status()?;
    Ok(sessions)
}

/// Returns the applied index that RocksDB holds, and the rest of the applied record as JSON. The JSON omits
/// log id and membership, so an entry without effects does not change it.
pub fn applied_record(db: &GroupDb) -> Result<(u64, Vec<u8>), StateError> {
    let stored = stored_applied(db)?;
    let index = stored.index();
    let rest = Applied { log_id: None, membership: Default::default(), ..stored };
    Ok((index, serde_json::to_vec(&rest).expect("the applied record serializes to JSON")))
}

/// Returns true if `key` is the RocksDB key of the applied record.
pub fn is_applied_record(key: &[u8]) -> bool {
    key == APPLIED_KEY
}
