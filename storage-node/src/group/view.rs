//! The key-value view through which a command reads and writes: the committed state with the overlay of
//! uncommitted writes on top.

mod overlay;

use std::{cell::Cell, ops::ControlFlow};

use bytes::Bytes;
use commands::CommandError;
use datatypes::Event;
use datatypes::kv::{Kv, KvMut, Savepoints, StoreError, Visit};
use resp::Reply;
use smallvec::SmallVec;
use topology::{Slot, SlotSet};

use self::overlay::Tag;
pub use self::overlay::{EntryId, Lookups, Overlay};
use super::{
    counts::{self, place_of},
    effects::{EffectsBuilder, Mark},
    heap::Allowance,
    memory::{Found, Hidden, Key, Value},
    patch::Patch,
    scope::Scope,
    state::{Direction, GroupState},
    tracking::Told,
};
use crate::{
    engine::EngineError,
    events::{Announced, ChangedKeys},
};

/// The smallest value, in bytes, that is logged as a patch. Shorter values are logged whole.
const PATCHED_MIN: usize = 512;
/// The smallest value, in bytes, that is logged as a patch when other replicas may have to read the old value
/// from disk.
const PATCHED_OLD_MIN: usize = if cfg!(test) { 1 << 10 } else { 64 << 10 };
/// The capacity of the undo log that is kept for reuse by the next command.
const UNDO_KEPT_MAX: usize = 64;

/// A command's changes to key counts, by [database index](place_of). Most commands change one or two counts.
type CountChanges = SmallVec<[(usize, i64); 2]>;

/// The keys that one entry wrote, and the notifications to send once the entry is settled.
#[derive(Default)]
pub struct Written {
    pub keys: Vec<Key>,
    /// The head keys of collections that changed without a write of their head record. Collected only while
    /// [`Overlay::observed`] is set.
    touched: Vec<Bytes>,
    /// True if a range of user keys was deleted, as by FLUSHDB.
    flushed: bool,
    /// The keyspace events to publish once the entry is settled.
    pub events: Vec<Announced>,
    /// The invalidations to send to tracking streams once the entry is settled.
    pub told: Vec<Told>,
    /// The changed keys to send to clients that track by prefix once the entry is settled. Collected only
    /// while such clients exist.
    pub changed: ChangedKeys,
}

/// The keys that the most recent commands changed.
#[derive(Default)]
pub struct Changes {
    /// The storage keys of the changed keys' head records.
    pub heads: Vec<Bytes>,
    /// The number of leading `heads` whose record was written. The other keys already had elements, so they
    /// cannot unblock a command.
    pub written: usize,
    /// True if a flush has also deleted an unknown set of keys.
    pub flushed: bool,
}

impl Written {
    /// Splits off and returns everything before `end`, for an entry of its own.
    pub fn split(&mut self, end: &Extent) -> Self {
        let keys = self.keys.drain(..end.keys).collect();
        let events = self.events.drain(..end.events).collect();
        let told = self.told.drain(..end.told.min(self.told.len())).collect();
        // Prefix invalidations may be sent early: a client that reads the key again waits until the suspended
        // batch has ended.
        let changed = std::mem::take(&mut self.changed);
        Self { keys, events, told, changed, ..Self::default() }
    }

    /// Returns the user keys that changed after the first `from` writes.
    pub fn changes_since(&mut self, from: usize) -> Changes {
        let heads = self.keys[from..].iter().filter(|stored| datatypes::key::parse_head(stored).is_some());
        let mut heads: Vec<Bytes> = heads.map(|head| Bytes::copy_from_slice(head)).collect();
        let written = heads.len();
        heads.append(&mut self.touched);
        Changes { heads, written, flushed: std::mem::take(&mut self.flushed) }
    }
}

/// The transaction of one command, which ends with [`commit`](View::commit) or [`discard`](View::discard).
pub struct View<'a> {
    state: &'a GroupState,
    overlay: &'a mut Overlay,
    effects: &'a mut EffectsBuilder,
    written: &'a mut Written,
    /// The entry that will contain this command's writes.
    eid: EntryId,
    /// The latest unsettled entry whose writes the command has read.
    seen: Cell<EntryId>,
    undo: Vec<Undo>,
    counts: CountChanges,
    start: Moment,
    latest_before: EntryId,
    /// The open savepoints, innermost last, each with the count changes and the `overfull` flag at its start.
    marks: Vec<(Moment, CountChanges, bool)>,
    allowance: Allowance,
    last_read: Option<LastRead>,
    scope: Scope<'a>,
    /// True if the command's writes do not fit into the entry, or it has exceeded its memory quota.
    overfull: bool,
}

/// The saved state of a view while its script is paused. Meanwhile no other command is evaluated, but entries
/// in flight may settle, and the effects before the script's batch may be proposed.
pub struct Paused {
    eid: EntryId,
    seen: EntryId,
    undo: Vec<Undo>,
    counts: CountChanges,
    start: Moment,
    latest_before: EntryId,
    overfull: bool,
}

impl Paused {
    /// Drops the undo records of writes from entries up to `eid`. Those writes are in the committed state
    /// now, and a rollback must not put them back into the overlay.
    pub fn settle(&mut self, eid: EntryId) {
        for undo in &mut self.undo {
            match undo {
                Undo::Point(_, previous) if previous.as_ref().is_some_and(|(_, tag)| tag.eid <= eid) => {
                    *previous = None;
                }
                Undo::Point(..) => {}
                Undo::Range(_, _, hidden) => hidden.forget(|tag| tag.eid <= eid),
            }
        }
    }

    /// Adjusts the saved positions after the first `by` of the pending entry was split off.
    pub fn shift(&mut self, by: &Extent) {
        self.start.effects = self.start.effects.less(&by.effects);
        self.start.keys -= by.keys;
        self.start.events -= by.events;
    }
}

/// The last long value that a command has read. A following write of the same key can be logged as a patch of
/// it.
struct LastRead {
    key: Key,
    value: Bytes,
    /// The position of the operation that wrote the value, if the value came from the overlay.
    place: Option<u64>,
}

/// The size of the pending entry at some moment: its effects, written keys, events and invalidations.
#[derive(Debug, Clone, Copy)]
pub struct Extent {
    pub effects: Mark,
    pub keys: usize,
    pub events: usize,
    pub told: usize,
}

/// A point that a command can roll back to: the lengths of all its append-only buffers.
#[derive(Clone, Copy)]
struct Moment {
    undo: usize,
    effects: Mark,
    keys: usize,
    touched: usize,
    events: usize,
}

impl Moment {
    fn now(undo: &[Undo], effects: &EffectsBuilder, written: &Written) -> Self {
        Self {
            undo: undo.len(),
            effects: effects.mark(),
            keys: written.keys.len(),
            touched: written.touched.len(),
            events: written.events.len(),
        }
    }
}

enum Undo {
    Point(Key, Option<(Value, Tag)>),
    /// A deleted range, with the overlay contents that the deletion removed.
    Range(Bytes, Bytes, Hidden<Tag>),
}

impl<'a> View<'a> {
    pub fn new(
        state: &'a GroupState,
        overlay: &'a mut Overlay,
        effects: &'a mut EffectsBuilder,
        written: &'a mut Written,
        eid: EntryId,
    ) -> Self {
        let undo = std::mem::take(&mut overlay.undo);
        Self {
            eid,
            seen: Cell::new(0),
            start: Moment::now(&undo, effects, written),
            undo,
            counts: CountChanges::new(),
            latest_before: overlay.latest,
            marks: Vec::new(),
            allowance: Allowance::new(overlay.command_bytes),
            last_read: None,
            scope: Scope::Group,
            overfull: false,
            state,
            overlay,
            effects,
            written,
        }
    }

    /// Sets the slots that whole-database commands cover in this view.
    pub fn about(mut self, scope: Scope<'a>) -> Self {
        self.scope = scope;
        self
    }

    /// Saves the view's state between two commands of a script.
    pub fn pause(self) -> Paused {
        debug_assert!(self.marks.is_empty(), "within a command");
        let Self { eid, undo, counts, start, latest_before, overfull, .. } = self;
        let seen = self.seen.get();
        Paused { eid, seen, undo, counts, start, latest_before, overfull }
    }

    pub fn resume(
        paused: Paused,
        state: &'a GroupState,
        overlay: &'a mut Overlay,
        effects: &'a mut EffectsBuilder,
        written: &'a mut Written,
    ) -> Self {
        let Paused { eid, seen, undo, counts, start, latest_before, overfull } = paused;
        Self {
            undo,
            counts,
            start,
            latest_before,
            overfull,
            seen: Cell::new(seen),
            ..Self::new(state, overlay, effects, written, eid)
        }
    }

    /// Ends the command: commits its writes if it succeeded and they and the reply fit into the entry and
    /// onto the disk, or else discards them. A command that would block keeps its writes, since XREADGROUP
    /// may have created a consumer.
    pub fn conclude(mut self, result: Result<Reply, CommandError>) -> (Result<Reply, CommandError>, EntryId) {
        let result = if self.overfull { Err(CommandError::TooMuchAtOnce) } else { result };
        let result = result.and_then(|reply| self.admit(reply));
        let keeps = match &result {
            Ok(_) => true,
            Err(CommandError::WouldBlock(_)) => !self.overfull,
            Err(_) => false,
        };
        let seen = if keeps { self.commit() } else { self.discard() };
        (result, seen)
    }

    fn admit(&mut self, reply: Reply) -> Result<Reply, CommandError> {
        let bytes = reply.weight();
        if !self.effects.has_room(bytes) {
            return Err(CommandError::TooMuchAtOnce);
        }
        let most = self.overlay.entry_bytes;
        if most > 0 && self.effects.len_with(bytes) > most {
            return Err(CommandError::DiskFull);
        }
        self.effects.expect_reply(bytes);
        Ok(reply)
    }

    /// Keeps the command's writes. Returns the latest unsettled entry that the command read from or wrote to,
    /// or 0.
    pub fn commit(self) -> EntryId {
        for &(at, delta) in &self.counts {
            self.overlay.counts[at] = self.overlay.count(self.state, at).saturating_add_signed(delta);
            self.overlay.counted_by[at] = self.eid;
        }
        self.effects.release(&self.start.effects, 0);
        let wrote = self.effects.mark() != self.start.effects;
        self.overlay.reuse(self.undo);
        if wrote { self.eid } else { self.seen.get() }
    }

    /// Rolls back the command's writes. Returns the latest unsettled entry that the command read from, or 0.
    pub fn discard(mut self) -> EntryId {
        self.back_to(self.start);
        self.overlay.latest = self.latest_before;
        self.overlay.reuse(self.undo);
        self.seen.get()
    }

    /// Rolls back everything done since `moment`, except the changes of key counts.
    fn back_to(&mut self, moment: Moment) {
        self.last_read = None;
        for undo in self.undo.drain(moment.undo..).rev() {
            match undo {
                Undo::Point(key, previous) => {
                    self.overlay.voids.fill(&key);
                    self.overlay.layer.restore(&key, previous);
                }
                Undo::Range(from, to, hidden) => {
                    self.overlay.voids.clear();
                    self.overlay.layer.restore_range(&from, &to, hidden);
                }
            }
        }
        self.effects.rewind(moment.effects);
        self.written.keys.truncate(moment.keys);
        self.written.touched.truncate(moment.touched);
        self.written.events.truncate(moment.events);
    }

    fn walk(
        &mut self,
        direction: Direction,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if self.overfull {
            return self.stop();
        }
        if !self.overlay.layer.is_empty() {
            // Any uncommitted write may lie in the range, so the scan depends on the latest entry.
            self.saw(self.overlay.latest);
        }
        // Skip a leading range that is known to contain only deleted keys.
        let beginning = self.overlay.voids.end(from);
        let from = beginning.as_deref().unwrap_or(from);
        let (allowance, mut too_much) = (&self.allowance, false);
        let scanned = self.state.scan(&self.overlay.layer, direction, from, to, &mut |key, value| {
            too_much = allowance.is_used_up();
            if too_much { ControlFlow::Break(()) } else { visit(key, value) }
        });
        if too_much {
            return self.stop();
        }
        let came_out = scanned.map_err(|error| self.unreadable(&error))?;
        came_out.into_iter().for_each(|end| self.overlay.voids.add(from, end));
        Ok(())
    }

    /// Fails a read because the command has exceeded its memory quota or the entry's size, and will be rolled
    /// back anyway.
    fn stop<T>(&mut self) -> Result<T, StoreError> {
        self.overfull = true;
        Err(StoreError("the command takes or writes too much".to_owned()))
    }

    fn unreadable(&self, error: &EngineError) -> StoreError {
        self.state.note_disk_failure();
        StoreError(error.to_string())
    }

    fn tag(&self) -> Tag {
        Tag { eid: self.eid, place: self.effects.place() }
    }

    fn saw(&self, eid: EntryId) {
        self.seen.set(self.seen.get().max(eid));
    }

    /// Returns a patch from the value that the command has read to `value`, if logging the patch is allowed
    /// and much shorter.
    fn patch<'v>(&self, read: &LastRead, value: &'v [u8]) -> Option<Patch<'v>> {
        let follows = |place| self.effects.takes_patch(place);
        let is_recent = || read.place.is_some() || self.state.is_recent(&read.key);
        let may_patch = value.len() >= PATCHED_MIN
            && read.place.is_none_or(follows)
            && (value.len() >= PATCHED_OLD_MIN || is_recent());
        let patch = may_patch.then(|| Patch::between(&read.value, value));
        patch.filter(|patch| patch.middle.len() <= value.len() / 2)
    }

    fn count(&mut self, db: u8, delta: i64) {
        let at = place_of(db);
        match self.counts.iter_mut().find(|(place, _)| *place == at) {
            Some((_, sum)) => *sum += delta,
            None => self.counts.push((at, delta)),
        }
    }

    /// Writes a key into the overlay after its operation was added to the effects. `says_all` is true if the
    /// operation does not depend on the old value, and so supersedes the previous operation on the key.
    fn set(&mut self, key: &[u8], value: Value, tag: Tag, says_all: bool) {
        self.overlay.latest = self.eid;
        let key = Key::from(key);
        let previous = self.overlay.layer.set_shared(&key, value, tag);
        if let Some((_, tag)) = previous.as_ref().filter(|_| says_all) {
            self.effects.supersede(tag.place);
        }
        self.undo.push(Undo::Point(key.clone(), previous));
        self.written.keys.push(key);
    }
}

impl Kv for View<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if self.overfull || self.allowance.is_used_up() {
            return self.stop();
        }
        let (value, place) = match self.overlay.layer.get(key) {
            Found::Here(value, tag) => {
                // The command's own writes count as read too, which is harmless: they are in the entry that
                // it waits for anyway.
                self.saw(tag.eid);
                (value, Some(tag.place))
            }
            Found::Below => (self.state.get(key).map_err(|error| self.unreadable(&error))?, None),
        };
        if let Some(value) = value.as_ref().filter(|value| value.len() >= PATCHED_MIN) {
            self.last_read = Some(LastRead { key: key.into(), value: value.clone(), place });
        }
        Ok(value)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.walk(Direction::Forward, from, to, visit)
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.walk(Direction::Backward, from, to, visit)
    }

    fn expect_walk(&mut self, from: &[u8], to: &[u8]) -> Result<(), StoreError> {
        self.state.expect_walk(from, to).map_err(|error| self.unreadable(&error))
    }

    fn key_count(&self, db: u8) -> u64 {
        let at = place_of(db);
        self.saw(self.overlay.counted_by[at]);
        let change = self.counts.iter().find(|(place, _)| *place == at).map_or(0, |(_, delta)| *delta);
        self.overlay.count(self.state, at).saturating_add_signed(change)
    }

    fn key_counts(&self, db: u8) -> Option<Vec<u32>> {
        self.saw(self.overlay.counted_by[place_of(db)]);
        let mut counts = self.state.key_counts(db)?;
        let changes = self.overlay.count_changes(self.state).chain([self.effects.counts()]);
        for change in changes.flat_map(counts::changes).flatten().filter(|change| change.db == db) {
            change.apply(&mut counts);
        }
        Some(counts)
    }

    fn scope(&self) -> SlotSet {
        self.scope.slots()
    }

    fn announce(&mut self, db: u8, key: &[u8], event: Event) {
        if self.overlay.announced.announces() {
            self.written.events.extend(Announced::new(self.overlay.announced, db, key, event));
        }
    }

    fn touch(&mut self, head: &[u8], now_ms: u64) {
        if !self.overlay.spares_uses {
            self.overlay.last_uses.note(head, now_ms);
        }
    }

    fn looked_up(&mut self, found: bool) {
        let Lookups { hits, misses } = &mut self.overlay.lookups;
        *(if found { hits } else { misses }) += 1;
    }

    /// Makes the reply wait for the pending entry after the command found an expired key. That entry
    /// replicates the current time; before that, a new leader with a slower clock could find the key alive.
    fn lapsed(&mut self) {
        self.saw(self.eid);
    }

    fn idle_ms(&self, head: &[u8], now_ms: u64) -> u64 {
        self.overlay.last_uses.idle_ms(head, now_ms)
    }

    fn bookmark(&mut self, number: u64, key: &[u8]) {
        self.overlay.bookmarks.set(number, key);
    }

    fn bookmarked(&self, number: u64) -> Option<Bytes> {
        self.overlay.bookmarks.get(number)
    }

    fn announces(&self) -> bool {
        self.overlay.announced.announces()
    }
}

impl KvMut for View<'_> {
    fn put(&mut self, key: Bytes, value: Bytes) {
        let read = self.last_read.take().filter(|read| read.key[..] == key[..]);
        let patch = read.as_ref().and_then(|read| self.patch(read, &value));
        let bytes = patch.map_or(value.len(), |patch| patch.middle.len());
        if !self.effects.has_room(key.len() + bytes) || self.allowance.is_used_up() {
            self.overfull = true;
            return;
        }
        let tag = self.tag();
        self.overlay.voids.fill(&key);
        match &patch {
            Some(patch) => self.effects.patch(&key, patch),
            None => self.effects.put_shared(&key, &value),
        }
        let says_all = patch.is_none();
        self.set(&key, value.into(), tag, says_all);
    }

    fn delete(&mut self, key: Bytes) {
        // Delete even if the entry is full, so that a loop that deletes until nothing is left terminates.
        self.overfull |= !self.effects.has_room(key.len());
        let tag = self.tag();
        self.overlay.voids.vacate(&key);
        self.effects.delete(&key);
        self.last_read = None;
        self.set(&key, Value::DELETED, tag, true);
    }

    fn delete_range(&mut self, from: Bytes, to: Bytes) {
        if from >= to {
            return;
        }
        let tag = self.tag();
        self.last_read = None;
        self.effects.delete_range(&from, &to);
        self.written.flushed |= datatypes::key::spans_heads(&from);
        self.overlay.latest = self.eid;
        let hidden = self.overlay.layer.clear_range(from.clone(), to.clone(), tag);
        self.undo.push(Undo::Range(from, to, hidden));
    }

    fn modified(&mut self, head: &[u8]) {
        if self.overlay.observed {
            self.written.touched.push(Bytes::copy_from_slice(head));
        }
    }

    fn add_key_count(&mut self, slot: Slot, db: u8, delta: i64) {
        if delta != 0 {
            self.effects.count(slot, db, delta);
            self.count(db, delta);
        }
    }

    fn clear_key_count(&mut self, slots: (u16, u16), db: u8, removed: u64) {
        if removed > 0 {
            self.effects.clear_count(slots, db, removed);
            self.count(db, -removed.cast_signed());
        }
    }

    fn as_kv(&mut self) -> &mut dyn Kv {
        self
    }
}

impl Savepoints for View<'_> {
    fn mark(&mut self) {
        let now = Moment::now(&self.undo, self.effects, self.written);
        self.marks.push((now, self.counts.clone(), self.overfull));
    }

    fn keep(&mut self) {
        let (kept, ..) = self.marks.pop().expect("a savepoint is open");
        let before = self.marks.last().map_or(self.start, |(outer, ..)| *outer);
        // A key that was written both before and after this savepoint, within the enclosing one, never rolls
        // back to the earlier write. Free that value and its undo record.
        let from = self.effects.place_at(&before.effects);
        self.effects.release(&kept.effects, from);
        let is_passed = |undo: &mut Undo| matches!(undo, Undo::Point(_, Some((_, tag))) if tag.place >= from);
        self.undo.extract_if(kept.undo.., is_passed).for_each(drop);
    }

    fn roll_back(&mut self) {
        let (moment, counts, overfull) = self.marks.pop().expect("a savepoint is open");
        self.back_to(moment);
        self.counts = counts;
        self.overfull = overfull;
    }

    fn is_overfull(&self) -> bool {
        self.overfull
    }

    fn as_kv_mut(&mut self) -> &mut dyn KvMut {
        self
    }
}
