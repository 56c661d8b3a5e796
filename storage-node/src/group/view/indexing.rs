//! Keeps the search indexes up to date with the writes of a view (ADR 93).
//!
//! A view notes the covered keys that it changes, and refreshes them at its end. Invariants:
//!
//! - After a view, each key that it has changed is refreshed or marked, or its slot is stale. Only loads do that themselves.
//! - Indexing fails no write. Work that is too much, or fails, goes to the [backlog].
//! - The log has the head record of a covered value after its changed parts, so that the target of a move learns the key.

use std::{cell::OnceCell, sync::Arc};

use bytes::Bytes;
use datatypes::{Kv, KvMut, Record, Savepoints, StoreError, System, key};
use planted::{Bug, Planted};
use search::{
    Catalog, Error, Totals,
    backlog::{self, Slice},
};
use topology::{SLOT_COUNT, SlotSet, slot_of};

use super::{Pending, View};
use crate::group::{
    EntrySeq,
    store::{memory::Found, state::GroupState},
};

/// The most keys that a view refreshes at its end, and the most steps that it takes into a backlog that it has made.
const KEYS_MAX: usize = if cfg!(test) { 4 } else { 128 };
const STEPS_MAX: usize = 2 * KEYS_MAX;
/// The size of the pending entry, in bytes, from which on keys are only marked.
const ENTRY_BYTES_MAX: usize = 16 << 20;

/// The leader's knowledge of its indexes, as of the end of its log.
#[derive(Default)]
pub struct Indexing {
    /// False if the group is known to have no index.
    pub(super) may_have_indexes: bool,
    /// The catalog, unless it has changed since it was read.
    catalog: Option<Arc<Catalog>>,
    /// The bytes of all indexes, unless they have changed since they were added up.
    bytes: OnceCell<u64>,
    /// True if there may be a backlog, and true if that may have marks in served slots.
    pub is_due: bool,
    pub has_marks: bool,
    /// The latest entry that may have changed an index or a covered key.
    pub written_by: EntrySeq,
    /// The number that the last write of a covered key has got for its document.
    last_number: u64,
    pub planted: Planted,
}

impl Indexing {
    fn next_number(&mut self, now_ms: u64) -> u64 {
        self.last_number = (self.last_number + 1).max(search::first_number(now_ms));
        self.last_number
    }

    /// Forgets what is known of a system key that is written or restored.
    pub(super) fn forget(&mut self, stored: &[u8]) {
        if stored == Catalog::KEY {
            (self.may_have_indexes, self.catalog) = (true, None);
        }
        self.bytes.take();
        self.is_due |= stored.starts_with(&System::Backlog.prefix());
    }
}

/// Returns true if a store key belongs to the catalog, an index or the backlog.
#[inline]
pub(super) fn is_of_search(stored: &[u8]) -> bool {
    matches!(stored, [System::MARK, kind, ..] if (System::Catalog as u8..=System::Backlog as u8).contains(kind))
}

/// The changes of one view that concern indexes.
#[derive(Default)]
pub(super) struct Notes {
    /// The changed keys, each with the number for a new document.
    keys: Vec<(Bytes, u64)>,
    /// The inclusive ranges of the slots in which any key may have changed.
    slots: Vec<(u16, u16)>,
    has_new_catalog: bool,
    /// The numbers of keys and ranges that a query of the view has had handled, and the length of the undo log after that.
    handled: (usize, usize),
    handled_at: usize,
}

impl Notes {
    fn unhandled_keys(&self) -> &[(Bytes, u64)] {
        &self.keys[self.handled.0..]
    }

    pub fn roll_back_to(&mut self, undo: usize) {
        if undo < self.handled_at {
            (self.handled, self.handled_at) = Default::default();
        }
    }
}

/// The amount of indexing that a view does itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    /// All keys are refreshed, because a query follows.
    All,
    Bounded,
    MarksOnly,
    SlotsOnly,
}

impl View<'_> {
    /// Notes the write of a store key.
    #[inline]
    pub(super) fn note_for_indexes(&mut self, stored: &[u8]) {
        if self.overlay.indexing.may_have_indexes || stored == Catalog::KEY {
            self.note_stored(stored);
        }
    }

    /// Makes the view of a job update the indexes too, which is otherwise left to the evaluator.
    pub fn look_for_indexes(&mut self) {
        self.overlay.indexing.may_have_indexes |= self.overlay.job.is_some();
    }

    fn note_stored(&mut self, stored: &[u8]) {
        if is_of_search(stored) {
            self.overlay.indexing.forget(stored);
            self.overlay.indexing.written_by = self.progress.entry_seq;
            if stored == Catalog::KEY {
                self.notes().has_new_catalog = true;
            }
        } else if let Some(key) = self.covered_key(stored)
            && self.notes().unhandled_keys().last().is_none_or(|(last, _)| last != key)
        {
            let number = self.overlay.indexing.next_number(self.overlay.facts.time_ms);
            self.notes().keys.push((Bytes::copy_from_slice(key), number));
        }
    }

    /// Returns the key of a head record that an index may cover.
    fn covered_key<'k>(&self, stored: &'k [u8]) -> Option<&'k [u8]> {
        let head = key::parse_head(stored)?;
        let is_covered = self.progress.rules.is_indexed
            && self.overlay.indexing.catalog.as_ref().is_none_or(|catalog| catalog.covers(head.key))
            && head.db == self.indexed_database();
        is_covered.then_some(head.key)
    }

    /// Numbers the document of a borrowed key, which its lender knows by `name`, in one sequence with the group's own.
    pub(super) fn number_borrowed(&mut self, stored: &[u8], name: &Bytes) {
        if self.covered_key(stored).is_some() {
            let number = self.overlay.indexing.next_number(self.overlay.facts.time_ms);
            self.overlay.loans.written_mut().numbers.entry(name.clone()).or_insert(number);
        }
    }

    /// Gives the head record that was written last the number that another group has chosen for its document.
    pub fn renumber_document(&mut self, stored: &[u8], number: u64) {
        if let Some((key, own)) = self.progress.notes.as_mut().and_then(|notes| notes.keys.last_mut())
            && key::parse_head(stored).is_some_and(|head| head.key == &key[..])
        {
            *own = number;
        }
    }

    fn notes(&mut self) -> &mut Notes {
        self.progress.notes.get_or_insert_default()
    }

    fn indexed_database(&self) -> u8 {
        self.overlay.databases(self.state).0.stored(0)
    }

    /// Notes the deletion of a range that is wider than the parts of one value.
    pub(super) fn note_range_for_indexes(&mut self, from: &[u8], to: &[u8]) {
        if is_of_search(from) {
            return self.note_stored(from);
        }
        let Some(first) = key::slot_of_stored(from).filter(|_| self.overlay.indexing.may_have_indexes) else {
            return;
        };
        let first = first.number();
        let end = key::slot_of_stored(to).map_or(SLOT_COUNT, |it| it.number() + u16::from(to.len() > 2));
        let is_of_other_database =
            from.len() > 2 && to.starts_with(&from[..3]) && from[2] != self.indexed_database();
        if (from, to) == (&[0, 0], &SLOT_COUNT.to_be_bytes())
            && let Ok(catalog) = self.catalog()
        {
            catalog.indexes().iter().for_each(|index| index.clear(self));
        } else if !is_of_other_database {
            self.notes().slots.push((first, end - 1));
        }
    }

    /// Notes that database 0 has other keys.
    pub(super) fn note_swap_for_indexes(&mut self) {
        if self.overlay.indexing.may_have_indexes && !self.overlay.indexing.planted.has(Bug::UnindexedSwap) {
            self.notes().slots.push((0, SLOT_COUNT - 1));
        }
    }

    fn catalog(&mut self) -> Result<Arc<Catalog>, StoreError> {
        if let Some(catalog) = &self.overlay.indexing.catalog {
            return Ok(catalog.clone());
        }
        let catalog = Catalog::read(self)?;
        self.overlay.indexing.may_have_indexes = !catalog.indexes().is_empty();
        Ok(self.overlay.indexing.catalog.insert(catalog).clone())
    }

    /// Handles the notes with this effort, or else with less.
    #[cold]
    pub(super) fn update_indexes(&mut self, effort: Effort) {
        let Some(mut notes) = self.progress.notes.take() else { return };
        self.overlay.indexing.written_by = self.progress.entry_seq;
        let saw_only_own = self.sees_only_own;
        // The work on indexes is bounded, and the evaluator would also have to do it for a job.
        let meter = std::mem::take(&mut self.overlay.meter);
        let is_handled = [effort, Effort::MarksOnly, Effort::SlotsOnly].into_iter().any(|effort| {
            self.savepoint();
            self.sees_only_own = true;
            let fits = self.handle(&notes, effort).is_ok() && !self.is_overfull();
            if fits {
                self.release()
            } else {
                self.roll_back()
            }
            fits
        });
        self.progress.overfull |= !is_handled;
        self.sees_only_own = saw_only_own;
        self.overlay.meter = meter;
        (notes.handled, notes.handled_at) = ((notes.keys.len(), notes.slots.len()), self.progress.undo.len());
        self.progress.notes = Some(notes);
    }

    fn has_room_for_indexing(&self) -> bool {
        let limits = self.progress.rules.limits;
        let limits = [limits.batch_bytes, limits.entry_bytes].into_iter().filter(|limit| *limit > 0);
        self.effects.len() < limits.map(|limit| limit / 4).fold(ENTRY_BYTES_MAX, usize::min)
    }

    fn handle(&mut self, notes: &Notes, effort: Effort) -> Result<(), Error> {
        let catalog = self.catalog()?;
        let db = self.indexed_database();
        let mut seen = hashbrown::HashSet::new();
        let new_keys = notes.unhandled_keys().iter().map(|(key, number)| (&key[..], *number));
        let mut keys = Vec::from_iter(
            new_keys.filter(|(key, _)| catalog.covers(key) && (notes.keys.len() == 1 || seen.insert(*key))),
        );
        // A return has its keys in the order of their slots.
        keys.sort_by_key(|&(_, number)| number);
        keys.iter().try_for_each(|(key, _)| self.repeat_head(key::head(db, key)))?;
        let mut rest = &keys[..];
        while let [(key, number), later @ ..] = rest
            && (effort == Effort::All
                || effort == Effort::Bounded
                    && keys.len() - rest.len() < KEYS_MAX
                    && self.has_room_for_indexing())
        {
            catalog.indexes().iter().try_for_each(|index| index.refresh(self, db, key, *number))?;
            rest = later;
        }
        let mut slots = SlotSet::from_ranges(notes.slots[notes.handled.1..].iter().copied());
        if effort == Effort::SlotsOnly {
            slots = slots.union(&SlotSet::from_slots(rest.iter().map(|(key, _)| slot_of(key))));
        } else if !rest.is_empty() {
            backlog::mark(self, rest.iter().map(|&(key, _)| key))?;
            self.overlay.indexing.has_marks = true;
        }
        catalog.make_stale(self, &slots)?;
        // A small index is complete when the command that has made it ends.
        if (notes.has_new_catalog || !slots.is_empty())
            && matches!(effort, Effort::All | Effort::Bounded)
            && self.progress.rules.is_indexed
        {
            let mut steps = 0..STEPS_MAX;
            self.work_off(&mut || steps.next().is_some())?;
        }
        Ok(())
    }

    /// Writes the head record of a large value again.
    fn repeat_head(&mut self, head: Bytes) -> Result<(), StoreError> {
        if let Some(stored) = self.get(&head)?
            && Record::decode(stored.clone())?.large
            && !self.overlay.indexing.planted.has(Bug::UnnamedParts)
        {
            self.amend(head, stored);
        }
        Ok(())
    }

    /// Works on the backlog while `goes_on` allows it. Returns true if nothing is left.
    pub fn work_off(&mut self, goes_on: &mut dyn FnMut() -> bool) -> Result<bool, Error> {
        let catalog = self.catalog()?;
        let now_ms = self.overlay.facts.time_ms;
        Slice { kv: self, indexes: catalog.indexes(), now_ms, goes_on }.run()
    }
}

impl Pending {
    /// Starts a leadership, whose backlog is unknown.
    pub(super) fn begin_indexing(&mut self, state: &GroupState) {
        let may_have_indexes = state.get(Catalog::KEY).map_or(true, |record| record.is_some());
        let planted = self.overlay.indexing.planted;
        self.overlay.indexing = Indexing {
            may_have_indexes,
            is_due: may_have_indexes,
            has_marks: may_have_indexes,
            planted,
            ..Indexing::default()
        };
    }

    #[inline]
    pub fn indexing(&self) -> &Indexing {
        &self.overlay.indexing
    }

    pub fn indexing_mut(&mut self) -> &mut Indexing {
        &mut self.overlay.indexing
    }

    /// Returns the bytes of all indexes, including uncommitted writes. They count as empty while they may have documents of
    /// deleted or moving keys, so that no key is evicted for those.
    pub fn index_bytes(&self, state: &GroupState) -> u64 {
        let Indexing { may_have_indexes, is_due, .. } = self.overlay.indexing;
        if !may_have_indexes || is_due || self.hidden_slots().is_some() {
            return 0;
        }
        let get = |key: &[u8]| match self.overlay.layer.get(key) {
            Found::Here(value, _) => value,
            Found::Below => state.get(key).ok().flatten(),
        };
        let add_up = || {
            let catalog = Catalog::decode(&get(Catalog::KEY).unwrap_or_default()).unwrap_or_default();
            let totals =
                catalog.indexes().iter().filter_map(|index| Totals::decode(&get(&index.totals_key())?).ok());
            totals.map(|totals| totals.bytes()).sum()
        };
        *self.overlay.indexing.bytes.get_or_init(add_up)
    }
}
