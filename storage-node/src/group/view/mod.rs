//! The key-value view through which a command reads and writes: the committed state with the overlay of
//! uncommitted writes on top.

mod borrowed;
mod cause;
mod change_set;
mod cursor_cache;
mod dry_run;
mod end;
mod events;
mod facts;
mod holds;
mod indexing;
mod job;
mod journaling;
mod key_counts;
mod memory_quota;
mod meter;
mod overlay;
mod patches;
mod pending;
mod read_stamps;
mod scan_cache;
mod scans;
mod scope;
mod sizes;
mod splices;
#[cfg(test)]
mod tests;
mod undo;
mod usage;

use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use datatypes::kv::{Kv, KvMut, Savepoints, Splice, StoreError, Visit};
use datatypes::{Admitted, Borrowed, Coverage, DatabaseMap, ScanContext, WideChange, WriteView, key::Parts};
use smallvec::SmallVec;
use topology::{Format, Slot, SlotSet};

use self::{
    cause::Rules,
    change_set::ChangeSet,
    indexing::{Effort, Notes},
    memory_quota::{MemoryQuota, QuotaGuard},
    meter::READ_BYTES_PER_UNIT,
    overlay::{Overlay, Tag},
    undo::{RollbackPoint, Undo},
};
pub use self::{
    cause::{Cause, Limits},
    change_set::Written,
    dry_run::DryRun,
    end::Rejection,
    facts::ClusterFacts,
    job::{Access, Job},
    meter::{Meter, Stop, WRITTEN_BYTES_PER_UNIT},
    overlay::{DiskReads, Lookups},
    pending::{BatchStart, EntryHeader, Extent, Pending, SealedEntry},
    scope::{Scope, reach},
    usage::UsageTable,
};
use super::{
    EntrySeq,
    jobs::Stage,
    loans::{Detail, Use},
    store::{
        Span,
        counts::index_of,
        effects::EffectsBuilder,
        memory::{Found, Key, Value},
        state::GroupState,
    },
};
use crate::engine::EngineError;

/// The most bytes that a command may read while disk reads are forbidden.
const MEMORY_BYTES_MAX: usize = 16 << 10;
/// The bytes that a write counts as in addition to its effects, for its place in the overlay.
const WRITE_BYTES: usize = 32;
/// The capacity of the undo log that is kept for reuse by the next command.
const UNDO_KEPT_MAX: usize = 64;

/// A command's changes to key counts, by [database index](index_of). Most commands change one or two counts.
type CountChanges = SmallVec<(usize, i64), 2>;

/// The transaction of one command, or of one write of the group itself. Only [`end`](View::end) keeps its writes.
pub struct View<'a> {
    state: &'a GroupState,
    overlay: &'a mut Overlay,
    effects: &'a mut EffectsBuilder,
    changes: &'a mut ChangeSet,
    progress: Progress,
    /// The open savepoints, innermost last, each with the count changes and the `overfull` flag at its start.
    marks: Vec<(RollbackPoint, CountChanges, bool)>,
    quota: MemoryQuota,
    quota_guard: QuotaGuard,
    /// The number of pairs that were read to measure deleted ranges.
    measured_pairs: usize,
    /// The bytes of values that were read to delete their keys one by one.
    deleted_bytes: usize,
    /// The bytes that may still be read while disk reads are forbidden.
    memory_bytes_left: usize,
    scope: Scope<'a>,
    /// The buffer with the arguments of a command that writes.
    request: Option<&'a Bytes>,
    /// True if the command has changed the databases of other groups, and now changes the group's own.
    sees_only_own: bool,
    /// The last key that the command has read although a job holds it.
    held_key: Option<Bytes>,
    has_read_expired: bool,
}

/// The part of a view that lasts while its script is paused, or while the commands of its transaction run. Meanwhile
/// no other batch is evaluated, but entries in flight may settle, and the effects before the batch may be
/// proposed.
pub struct Progress {
    rules: Rules,
    /// The entry that will contain this command's writes.
    entry_seq: EntrySeq,
    /// The latest unsettled entry whose writes the command has read.
    seen: Cell<EntrySeq>,
    undo: Vec<Undo>,
    counts: CountChanges,
    start: RollbackPoint,
    latest_before: EntrySeq,
    /// True if the command's writes do not fit into the entry, or it has exceeded its memory quota.
    overfull: bool,
    /// The changes that concern search indexes, if there are any.
    notes: Option<Box<Notes>>,
}

impl Progress {
    /// Drops the undo records of writes from entries up to `entry_seq`. Those writes are in the committed
    /// state now, and a rollback must not put them back into the overlay.
    pub fn settle(&mut self, entry_seq: EntrySeq) {
        for undo in &mut self.undo {
            match undo {
                Undo::Point(_, previous)
                    if previous.as_ref().is_some_and(|(_, tag)| tag.entry_seq <= entry_seq) =>
                {
                    *previous = None;
                }
                Undo::Point(..) | Undo::Bytes(_) | Undo::Borrowed(_) => {}
                Undo::Range(_, _, hidden) => hidden.forget(|tag| tag.entry_seq <= entry_seq),
            }
        }
    }

    /// Adjusts the saved positions after the first `by` of the pending entry was split off.
    pub fn shift(&mut self, by: &Extent) {
        self.start.effects = self.start.effects.minus(&by.effects);
        self.start.changes = self.start.changes.minus(by.changes);
    }
}

/// Adds `delta` to the change of the key count with the index `at`.
fn add_count(counts: &mut CountChanges, at: usize, delta: i64) {
    match counts.iter_mut().find(|(index, _)| *index == at) {
        Some((_, sum)) => *sum += delta,
        None => counts.push((at, delta)),
    }
}

impl<'a> View<'a> {
    #[inline]
    fn new(
        state: &'a GroupState,
        overlay: &'a mut Overlay,
        effects: &'a mut EffectsBuilder,
        changes: &'a mut ChangeSet,
        (entry_seq, rules): (EntrySeq, Rules),
    ) -> Self {
        let undo = std::mem::take(&mut overlay.undo);
        let progress = Progress {
            rules,
            entry_seq,
            seen: Cell::new(overlay.import_changed_by),
            start: RollbackPoint::now(&undo, effects, changes, overlay),
            undo,
            counts: CountChanges::new(),
            latest_before: overlay.latest,
            overfull: false,
            notes: None,
        };
        Self::resume(progress, state, overlay, effects, changes)
    }

    #[inline]
    fn resume(
        progress: Progress,
        state: &'a GroupState,
        overlay: &'a mut Overlay,
        effects: &'a mut EffectsBuilder,
        changes: &'a mut ChangeSet,
    ) -> Self {
        let quota = MemoryQuota::of_view(progress.rules.limits.command_bytes, overlay);
        overlay.job.iter_mut().flat_map(|job| &mut job.stage).for_each(Stage::begin_command);
        Self {
            progress,
            marks: Vec::new(),
            quota,
            quota_guard: QuotaGuard::begin(quota),
            measured_pairs: 0,
            deleted_bytes: 0,
            memory_bytes_left: MEMORY_BYTES_MAX,
            scope: Scope::Group,
            request: None,
            sees_only_own: false,
            held_key: None,
            has_read_expired: false,
            state,
            overlay,
            effects,
            changes,
        }
    }

    /// Sets the slots that whole-database commands cover in this view.
    pub fn set_scope(&mut self, scope: Scope<'a>) {
        self.scope = scope;
    }

    /// Announces a command that writes. The overlay keeps its long arguments in `request` instead of copying them, and the
    /// head records that it reads are not cached.
    pub fn begin_write(&mut self, request: &'a Bytes) {
        self.request = Some(request);
    }

    /// Saves the view's state between two commands of a script.
    pub fn pause(self) -> Progress {
        assert!(self.marks.is_empty(), "within a command");
        self.progress
    }

    pub fn meter(&self) -> &Meter {
        &self.overlay.meter
    }

    /// Makes a command that may be deferred a long one if it has needed more memory than a short one gets.
    fn defer_if_refused(&self) {
        if self.overlay.meter.is_short() && self.quota_guard.is_refused() {
            self.overlay.meter.stop(Stop::Long);
        }
    }

    /// Fails a read because the command has exceeded its memory quota or the entry's size, and will be rolled
    /// back anyway.
    fn fail_overfull<T>(&mut self) -> Result<T, StoreError> {
        self.progress.overfull = true;
        Err(StoreError::LimitExceeded)
    }

    /// Returns true if the entry may hold `bytes` more in memory, and otherwise marks the command as refused. The quota does
    /// not see what earlier commands of the batch hold, or earlier time slices of a script.
    fn batch_has_room(&self, bytes: usize) -> bool {
        let limit = self.progress.rules.limits.batch_bytes;
        let has_room =
            limit == 0 || self.effects.len_with(bytes) + self.changes.keys.len() * WRITE_BYTES <= limit;
        if !has_room {
            self.quota_guard.set_refused(true);
        }
        has_room
    }

    /// Fails a read that [`DiskReads`] forbids.
    fn fail_not_cached<T>(&mut self) -> Result<T, StoreError> {
        self.overlay.disk = DiskReads::Missed;
        Err(StoreError::NotCached)
    }

    fn unreadable(&self, error: EngineError) -> StoreError {
        self.state.note_disk_failure();
        StoreError::Engine(Box::new(error))
    }

    #[inline]
    fn mirror(&self, key: &[u8]) -> Option<Bytes> {
        self.overlay.facts.staged.as_ref().filter(|_| self.progress.rules.follows_move)?.mirror(key)
    }

    fn tag(&self) -> Tag {
        Tag {
            entry_seq: self.progress.entry_seq,
            position: self.effects.position(),
            patch_cost: 0,
            kept: None,
        }
    }

    fn depend_on(&self, entry_seq: EntrySeq) {
        self.progress.seen.set(self.progress.seen.get().max(entry_seq));
    }

    /// Exchanges the stored numbers of two databases, also during a move.
    pub fn exchange_numbers(&mut self, a: u8, b: u8) {
        self.put(Bytes::from_static(DatabaseMap::KEY), self.databases().swapped(a, b).into());
        self.overlay.has_swapped = true;
        if a == 0 || b == 0 {
            self.note_swap_for_indexes();
        }
        self.overlay.read_stamps.note_all();
        if self.changes.is_observed {
            self.changes.flushed = true;
            self.changes.swapped.extend([a, b]);
        }
    }

    /// Returns true if the command may write `bytes` more, and otherwise marks it as overfull.
    #[inline]
    fn admit_write(&mut self, bytes: usize) -> bool {
        let fits = self.effects.has_room(bytes)
            && self.batch_has_room(bytes)
            && !self.quota.is_used_up()
            && self.overlay.meter.spend(1 + bytes / WRITTEN_BYTES_PER_UNIT);
        self.progress.overfull |= !fits;
        fits
    }

    /// Stores a value, which `is_edited` if it was made from the key's old one.
    fn store(&mut self, key: Bytes, value: Bytes, is_edited: bool) {
        if self.is_guarded() && (self.write_guarded(&key, Some(&value)) || self.put_staged(&key, &value)) {
            return;
        }
        let patch = self.patch(&key, &value, is_edited);
        let bytes = key.len() + patch.map_or(value.len(), |(patch, _)| patch.middle.len());
        if !self.admit_write(bytes) {
            return;
        }
        self.resize(&key, Some(value.len()));
        if let Some(search) = &mut self.overlay.facts.separation {
            search.note(&key, &value);
        }
        let tag = Tag { patch_cost: patch.map_or(0, |(_, cost)| cost), ..self.tag() };
        match &patch {
            Some((patch, _)) => self.effects.patch(&key, patch),
            None => self.effects.put_shared(&key, &value),
        }
        let supersedes = patch.is_none();
        let mirror = self.mirror(&key).map(|mirror| (mirror, value.clone()));
        self.set(&key, value.into(), tag, supersedes);
        mirror.into_iter().for_each(|(mirror, value)| self.put(mirror, value));
    }

    /// Writes a key into the overlay after its operation was added to the effects. `supersedes` is true if
    /// the operation does not depend on the old value, and so supersedes the previous operation on the key.
    fn set(&mut self, key: &[u8], value: Value, tag: Tag, supersedes: bool) {
        self.overlay.latest = self.progress.entry_seq;
        if let Some(part) = datatypes::key::parse_part(key) {
            self.overlay.collections.insert(part.id, self.progress.entry_seq);
        }
        self.overlay.scan_cache.write(key, value.get());
        self.overlay.read_stamps.note(key);
        self.note_for_indexes(key);
        let key = Key::from(key);
        let previous = self.overlay.layer.set_shared(&key, value, tag);
        if let Some((_, tag)) = previous.as_ref().filter(|_| supersedes) {
            self.effects.supersede(tag.position);
        }
        self.progress.undo.push(Undo::Point(key.clone(), previous));
        self.changes.keys.push(key);
    }
}

impl Kv for View<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if self.progress.overfull || self.quota.is_used_up() || !self.overlay.meter.spend(1) {
            return self.fail_overfull();
        }
        if self.is_guarded()
            && let Some(borrowed) = self.get_guarded(key)?
        {
            return Ok(borrowed);
        }
        let value = match self.overlay.layer.get(key) {
            Found::Here(value, tag) => {
                // The command's own writes count as read too, which is harmless: they are in the entry that
                // it waits for anyway.
                self.depend_on(tag.entry_seq);
                match value {
                    Some(middle) if tag.kept.is_some() => Some(self.expand(key, &middle, tag)?),
                    whole => whole,
                }
            }
            Found::Below if self.overlay.disk != DiskReads::Allowed => {
                let Some(value) = self.state.get_from_memory(key, self.memory_bytes_left) else {
                    return self.fail_not_cached();
                };
                self.memory_bytes_left -= value.as_ref().map_or(0, Bytes::len);
                value
            }
            Found::Below
                if self.overlay.job.is_some()
                    && let Some(staged) = self.get_staged(key)? =>
            {
                staged
            }
            Found::Below if let Some(job) = &self.overlay.job => {
                job.get(self.state, key).map_err(|error| self.unreadable(error))?
            }
            Found::Below if self.request.is_some() && datatypes::key::parse_head(key).is_some() => {
                self.state.get_once(key).map_err(|error| self.unreadable(error))?
            }
            Found::Below => self.state.get(key).map_err(|error| self.unreadable(error))?,
        };
        self.overlay.lengths.replace(key, value.as_ref().map(Bytes::len));
        if let Some(long) = value.as_ref().filter(|value| value.len() >= READ_BYTES_PER_UNIT)
            && !self.overlay.meter.spend(long.len() / READ_BYTES_PER_UNIT)
        {
            return self.fail_overfull();
        }
        if self.is_from_wait_queue() {
            self.overlay.loans.count_read(value.as_ref().map_or(0, Bytes::len));
        }
        Ok(value)
    }

    fn get_outline(&mut self, head: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if !self.is_guarded() || !self.is_borrowed(head) {
            return self.get(head);
        }
        if self.progress.overfull || self.quota.is_used_up() {
            return self.fail_overfull();
        }
        self.get_borrowed(head, Detail::Outline)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_in(Span::forward(from, to), visit)
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_in(Span::backward(from, to), visit)
    }

    fn key_count(&self, db: u8) -> u64 {
        if matches!(self.admit_all(), Ok(true)) { self.count_all(db) } else { self.own_key_count(db) }
    }

    fn key_counts_in(&self, db: u8, slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        matches!(self.admit_all(), Ok(false)).then(|| self.own_key_counts(db, slots))?
    }

    #[inline]
    fn databases(&self) -> DatabaseMap<'_> {
        let (map, entry_seq) = self.overlay.databases(self.state);
        self.depend_on(entry_seq);
        map
    }

    fn hidden_slots(&self) -> Option<&SlotSet> {
        self.overlay.facts.hidden.as_ref()
    }

    fn is_withheld(&self, head: &[u8]) -> bool {
        let lender = self.overlay.loans.lender();
        self.hidden_slots().is_some_and(|hidden| hidden.contains(datatypes::key::slot_of_head(head)))
            || lender.has_loans() && lender.home_of(&self.own_name(head)).is_some()
            || self.has_holds() && self.is_held(head, Use::Write)
    }

    fn is_borrowed(&self, head: &[u8]) -> bool {
        self.is_foreign(datatypes::key::slot_of_head(head))
    }
}

impl KvMut for View<'_> {
    fn put(&mut self, key: Bytes, value: Bytes) {
        self.store(key, value, false);
    }

    fn amend(&mut self, key: Bytes, value: Bytes) {
        self.store(key, value, true);
    }

    fn splice(&mut self, key: Bytes, old: Bytes, splices: &[Splice]) {
        self.splice_part(key, old, splices);
    }

    fn share(&self, bytes: &[u8]) -> Bytes {
        match self.request {
            Some(request) if request.as_ptr_range().contains(&bytes.as_ptr()) => request.slice_ref(bytes),
            _ => Bytes::copy_from_slice(bytes),
        }
    }

    fn delete(&mut self, key: Bytes) {
        if self.is_guarded() && self.write_guarded(&key, None) {
            return;
        }
        // Delete even if the entry is full, so that a loop that deletes until nothing is left terminates.
        self.progress.overfull |= !self.effects.has_room(key.len()) || !self.overlay.meter.spend(1);
        self.resize(&key, None);
        let tag = self.tag();
        self.effects.delete(&key);
        self.set(&key, Value::DELETED, tag, true);
        self.mirror(&key).into_iter().for_each(|mirror| self.delete(mirror));
    }

    fn note_length(&mut self, key: &[u8], length: Option<usize>) {
        if !self.is_guarded()
            || !datatypes::key::slot_of_stored(key).is_some_and(|slot| self.is_foreign(slot))
        {
            self.overlay.lengths.replace(key, length);
        }
    }

    fn begin_collection(&mut self, parts: Parts) {
        self.stage().into_iter().for_each(|stage| stage.begin_value(&parts));
    }

    fn delete_range(&mut self, from: Bytes, to: Bytes) {
        if from >= to {
            return;
        }
        if self.is_guarded()
            && datatypes::key::parse_part(&from).is_some_and(|part| self.is_foreign(part.slot))
        {
            return self.delete_borrowed(&from, &to);
        }
        if self.is_guarded() && self.has_holds() {
            _ = self.admit_held(&from, Use::Write);
        }
        if let Some(staged) = self.overlay.facts.staged.take_if(|_| self.progress.rules.follows_move) {
            staged.deletions(&from, &to).into_iter().for_each(|(from, to)| self.delete_range(from, to));
            self.overlay.facts.staged = Some(staged);
            return;
        }
        let collection = datatypes::key::collection_of_range(&from, &to);
        if collection.is_some() && self.overlay.job.is_none() && self.delete_if_few(&from, &to) {
            return;
        }
        if datatypes::key::spans_heads(&from)
            && (self.needs_leader() || self.is_guarded() && !self.overlay.loans.admit_all_held(Use::Write))
        {
            return;
        }
        match collection {
            Some(id) => _ = self.overlay.collections.insert(id, self.progress.entry_seq),
            None => self.overlay.latest_wide = self.progress.entry_seq,
        }
        if collection.is_some() {
            self.overlay.read_stamps.note(&from);
        } else {
            self.overlay.read_stamps.note_all();
            self.note_range_for_indexes(&from, &to);
        }
        self.resize_range(&from, &to);
        let tag = self.tag();
        self.effects.delete_range(&from, &to);
        self.changes.flushed |= datatypes::key::spans_heads(&from);
        self.overlay.latest = self.progress.entry_seq;
        self.overlay.scan_cache.delete_range(&from, &to);
        let hidden = self.overlay.layer.clear_range(from.clone(), to.clone(), tag);
        self.progress.undo.push(Undo::Range(from, to, hidden));
    }

    fn add_key_count(&mut self, slot: Slot, db: u8, delta: i64) {
        if delta != 0 && !self.is_foreign(slot) {
            self.effects.count(slot, db, delta);
            add_count(&mut self.progress.counts, index_of(db), delta);
        }
    }

    fn clear_key_count(&mut self, slots: (u16, u16), db: u8, removed: u64) {
        if removed > 0 {
            self.effects.clear_count(slots, db, removed);
            add_count(&mut self.progress.counts, index_of(db), -removed.cast_signed());
        }
    }

    fn swap_numbers(&mut self, a: u8, b: u8) -> bool {
        if self.overlay.facts.is_moving() {
            return false;
        }
        self.exchange_numbers(a, b);
        true
    }

    fn change_borrowed(&mut self, change: WideChange) -> Result<(), StoreError> {
        self.change_all(change)
    }

    fn format(&self) -> Format {
        self.overlay.facts.cluster.format
    }
}

impl Savepoints for View<'_> {
    fn savepoint(&mut self) {
        self.sees_only_own = false;
        self.held_key = None;
        self.stage().into_iter().for_each(Stage::begin_command);
        let now = RollbackPoint::now(&self.progress.undo, self.effects, self.changes, self.overlay);
        self.marks.push((now, self.progress.counts.clone(), self.progress.overfull));
    }

    fn release(&mut self) {
        let (kept, ..) = self.marks.pop().expect("a savepoint is open");
        let before = self.marks.last().map_or(self.progress.start, |(outer, ..)| *outer);
        // A key that was written both before and after this savepoint, within the enclosing one, never rolls
        // back to the earlier write. Free that value and its undo record.
        let from = self.effects.position_at(&before.effects);
        self.effects.release(&kept.effects, from);
        self.progress
            .undo
            .extract_if(kept.undo.., |undo| undo.is_obsolete(from, before.borrowed))
            .for_each(drop);
    }

    fn roll_back(&mut self) {
        let (point, counts, overfull) = self.marks.pop().expect("a savepoint is open");
        self.roll_back_to(point);
        self.progress.counts = counts;
        self.progress.overfull = overfull;
        self.defer_if_refused();
        self.quota_guard.set_refused(false);
    }

    fn prepare_wait(&mut self) -> bool {
        let may_wait = self.overlay.loans.prepare_wait();
        if may_wait {
            self.overlay.lookups_before_wait = self.overlay.lookups;
        }
        may_wait
    }

    fn begin_wait(&mut self) -> bool {
        let waits = self.overlay.loans.begin_wait(tokio::time::Instant::now());
        if waits {
            self.overlay.lookups = self.overlay.lookups_before_wait;
        }
        waits
    }

    fn note_strings(&mut self, strings: &mut dyn Iterator<Item = &[u8]>) {
        self.quota.exempt(|| self.overlay.loans.note_strings(strings));
    }

    fn is_overfull(&self) -> bool {
        self.progress.overfull || self.quota_guard.is_refused() || self.overlay.meter.is_stopped()
    }

    fn exceeded_memory(&self) -> Option<u64> {
        self.quota_guard.is_refused().then_some(self.progress.rules.limits.command_bytes)
    }
}

impl ScanContext for View<'_> {
    fn scope(&self) -> SlotSet {
        let slots = self.scope.slots();
        if matches!(self.admit_all(), Ok(true)) {
            return slots;
        }
        self.hidden_slots().map(|hidden| slots.difference(hidden)).unwrap_or(slots)
    }

    fn coverage(&self) -> Coverage {
        let is_all = |slots: &SlotSet| slots.len() == usize::from(topology::SLOT_COUNT);
        match self.scope {
            Scope::Named(..) if !is_all(&self.scope.slots()) => Coverage::SomeSlots,
            _ if is_all(self.overlay.loans.served()) => Coverage::OwnStore,
            Scope::Cluster => Coverage::AllGroups,
            _ => Coverage::SomeSlots,
        }
    }

    fn admit_keys(&mut self, is_needed: &dyn Fn(&[u8]) -> bool) -> Result<Admitted, StoreError> {
        // The indexes lack the changes of a job until the evaluator applies them.
        if self.stage().is_some() && self.needs_leader() {
            return self.fail_overfull();
        }
        let time_ms = self.overlay.loans.admit_search(is_needed)?;
        self.update_indexes(Effort::All);
        let slots = match self.scope {
            _ if self.overlay.indexing.planted.has(planted::Bug::SearchInHiddenSlots) => SlotSet::all(),
            Scope::Named(named, _) => SlotSet::from_bytes(named),
            _ => self.overlay.loans.served().clone(),
        };
        Ok(Admitted { slots, time_ms })
    }

    fn ask_lenders(
        &mut self,
        inquiry: &[u8],
        is_needed: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Option<Borrowed>, StoreError> {
        self.admit_all()?;
        if self.overlay.loans.home().has_changes() {
            self.depend_on(self.progress.entry_seq);
        }
        self.overlay.loans.ask_lenders(inquiry, is_needed)
    }

    fn try_out(&mut self, work: &mut dyn FnMut(&mut dyn WriteView)) {
        self.savepoint();
        work(self);
        self.roll_back();
    }

    fn ignore_loans(&mut self, ignores: bool) {
        self.sees_only_own = ignores;
    }

    fn admit_expired(&mut self, head: &[u8]) -> Result<(), StoreError> {
        self.miss_if_undecided(head)
    }

    fn stopwatch(&self) -> Box<dyn Fn() -> Duration> {
        let begun = tokio::time::Instant::now();
        Box::new(move || begun.elapsed())
    }

    fn search_timeout(&self) -> Duration {
        self.overlay.job.as_ref().map_or(Duration::MAX, |job| job.search_timeout)
    }

    fn save_bookmark(&mut self, number: u64, key: &[u8]) {
        self.overlay.cursors.set(number, key);
    }

    fn load_bookmark(&self, number: u64) -> Option<Bytes> {
        self.overlay.cursors.get(number)
    }
}
