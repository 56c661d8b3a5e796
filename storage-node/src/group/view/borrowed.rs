//! The accesses of a view while [loans](crate::group::loans) are possible: it checks each key, and takes the records of other
//! groups' slots from the home's copies. Those have the database numbers that clients select.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{
    DatabaseMap, System, WideChange, database, key,
    kv::{StoreError, Visit},
    moving::Renumbering,
};
use topology::{SLOT_COUNT, Slot};

use super::{Overlay, READ_BYTES_PER_UNIT, Scope, Undo, View};
use crate::group::{
    loans::{Access, Breadth, Detail, Use, changes},
    store::{Direction, Span},
};

/// Returns the slot of the key to which a stored record belongs, also for the entries of the indexes.
fn slot_of_record(stored: &[u8]) -> Option<Slot> {
    match stored.split_first_chunk()? {
        (prefix, _) if *prefix == System::Expiry.prefix() => key::expiry_place(stored).map(|(slot, _)| slot),
        (prefix, parts) if *prefix == System::Displaced.prefix() => key::slot_of_stored(parts),
        _ => key::slot_of_stored(stored),
    }
}

impl View<'_> {
    /// Returns true if the command's accesses must be checked.
    #[inline]
    pub(super) fn is_guarded(&self) -> bool {
        self.overlay.loans.access() != Access::Unchecked && !self.sees_only_own
    }

    /// Returns true if the command will be rolled back, because it has missed a key or is only scouted.
    pub fn is_void(&self) -> bool {
        self.overlay.loans.is_void()
    }

    /// Returns true if the command belongs to the attempt of a run in the wait queue.
    pub fn is_from_wait_queue(&self) -> bool {
        self.overlay.loans.turn().is_some()
    }

    pub(super) fn is_foreign(&self, slot: Slot) -> bool {
        self.is_guarded() && !self.overlay.loans.served().contains(slot)
    }

    /// Returns the name under which loans know one of the group's own records.
    pub(super) fn own_name(&self, stored: &[u8]) -> Bytes {
        Renumbering { from: self.overlay.databases(self.state).0, to: DatabaseMap::default() }
            .key(Bytes::copy_from_slice(stored))
    }

    /// Returns the change of numbers from this group's records to the borrowed ones.
    fn outward(&self) -> Renumbering<'_> {
        Renumbering {
            from: self.overlay.databases(self.state).0,
            to: self.overlay.loans.home().written.databases(),
        }
    }

    fn borrowed_name(&self, stored: &[u8]) -> Bytes {
        if self.overlay.loans.home().has_changes() {
            self.depend_on(self.progress.entry_seq);
        }
        self.outward().key(Bytes::copy_from_slice(stored))
    }

    #[inline]
    fn admit_own(&mut self, stored: &[u8], usage: Use) -> Result<(), StoreError> {
        if self.has_holds() {
            self.admit_held(stored, usage)?;
        } else if self.overlay.job.is_some() {
            self.note_use(stored);
        }
        if self.overlay.loans.are_own_keys_free() || key::parse_head(stored).is_none() {
            return Ok(());
        }
        let name = self.own_name(stored);
        self.overlay.loans.admit(&name)
    }

    /// Checks a read. Returns the record if it is of another group, and `None` if the group's own store has the answer.
    pub(super) fn get_guarded(&mut self, stored: &[u8]) -> Result<Option<Option<Bytes>>, StoreError> {
        if !key::slot_of_stored(stored).is_some_and(|slot| self.is_foreign(slot)) {
            return self.admit_own(stored, Use::Read).map(|()| None);
        }
        self.get_borrowed(stored, Detail::Whole).map(Some)
    }

    /// Returns a record of another group.
    pub(super) fn get_borrowed(
        &mut self,
        stored: &[u8],
        detail: Detail,
    ) -> Result<Option<Bytes>, StoreError> {
        let name = self.borrowed_name(stored);
        let mut value = self.overlay.loans.get(&name, detail)?;
        while let Some(gap) = self.overlay.loans.take_gap() {
            self.fetch(&gap)?;
            value = self.overlay.loans.get(&name, detail)?;
        }
        if !self.overlay.meter.spend(value.as_ref().map_or(0, Bytes::len) / READ_BYTES_PER_UNIT) {
            return self.fail_overfull();
        }
        let Renumbering { from, to } = self.outward();
        value.map(|value| Renumbering { from: to, to: from }.value(stored, value)).transpose()
    }

    /// Checks a write, and makes it if the record is of another group. Returns true in that case.
    pub(super) fn write_guarded(&mut self, stored: &[u8], value: Option<&Bytes>) -> bool {
        if !slot_of_record(stored).is_some_and(|slot| self.is_foreign(slot)) {
            _ = self.admit_own(stored, Use::Write);
            return false;
        }
        // The lender derives the entries of its indexes.
        if stored[0] == System::MARK {
            return true;
        }
        let name = self.borrowed_name(stored);
        if key::parse_head(&name).is_some() {
            _ = self.overlay.loans.admit(&name);
            if self.overlay.indexing.may_have_indexes && value.is_some() {
                self.number_borrowed(stored, &name);
            }
            if self.changes.is_observed {
                self.overlay.loans.note_written(&name);
            }
        }
        let bytes = 2 * name.len() + value.map_or(0, Bytes::len);
        self.admit_write(bytes);
        if !self.progress.overfull || value.is_none() {
            let renumbered =
                |value: &Bytes| self.outward().value(stored, value.clone()).unwrap_or_else(|_| value.clone());
            let value = value.map(renumbered);
            let undo = self.overlay.loans.written_mut().set(&name, value);
            self.keep_undo([undo]);
        }
        true
    }

    /// Deletes parts of a borrowed value.
    pub(super) fn delete_borrowed(&mut self, from: &[u8], to: &[u8]) {
        let from = self.borrowed_name(from);
        let to = self.borrowed_name(to);
        let undo = self.overlay.loans.written_mut().delete_range(from, to);
        self.keep_undo([undo]);
    }

    fn keep_undo(&mut self, undo: impl IntoIterator<Item = changes::Undo>) {
        self.progress.undo.extend(undo.into_iter().map(|undo| Undo::Borrowed(Box::new(undo))));
        self.effects.borrowed_bytes = self.overlay.loans.home().written.bytes();
    }

    /// Returns the groups whose keys a command on a whole database covers.
    fn breadth(&self) -> Breadth {
        let lacks_slots = || self.overlay.loans.served().len() < usize::from(SLOT_COUNT);
        if matches!(self.scope, Scope::Cluster) && lacks_slots() {
            Breadth::AllGroups
        } else {
            Breadth::OwnGroup
        }
    }

    /// Checks an access to a whole database. Returns true if it includes the keys of other groups.
    pub(super) fn admit_all(&self) -> Result<bool, StoreError> {
        if !self.is_guarded() {
            return Ok(false);
        }
        let breadth = self.breadth();
        if breadth == Breadth::AllGroups {
            self.overlay.meter.lift();
        }
        self.overlay.loans.admit_all(breadth).map(|()| breadth == Breadth::AllGroups)
    }

    pub(super) fn change_all(&mut self, change: WideChange) -> Result<(), StoreError> {
        if self.needs_leader() {
            return self.fail_overfull();
        }
        if !self.overlay.loans.admit_all_held(Use::Write) {
            return Err(StoreError::NotCached);
        }
        let is_of_keys = !matches!(change, WideChange::Catalog(_));
        if self.admit_all()? {
            let undo = self.overlay.loans.change_held(change);
            self.keep_undo(undo);
        }
        self.sees_only_own |= is_of_keys;
        Ok(())
    }

    /// Returns the number of keys of a database in all groups.
    pub(super) fn count_all(&self, db: u8) -> u64 {
        let hidden = self.overlay.facts.hidden.as_ref().and_then(|hidden| {
            let counts = self.own_key_counts(db, 0..SLOT_COUNT)?;
            Some(hidden.iter().map(|slot| u64::from(counts[usize::from(slot.number())])).sum())
        });
        let own = self.own_key_count(db) - hidden.unwrap_or(0);
        let is_listed = !database::is_shards(db) && !database::is_expiring(db);
        own + if is_listed {
            self.overlay.loans.home().key_count(self.borrowed_name(&[0, 0, db])[2])
        } else {
            0
        }
    }

    /// Checks a scan, and makes it over the records of all groups that it covers.
    pub(super) fn scan_guarded(&mut self, span: Span<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        match (key::parse_part(span.from), key::slot_of_stored(span.from)) {
            (Some(part), _) if self.is_foreign(part.slot) => self.scan_borrowed(None, span, visit),
            (None, Some(_)) if self.admit_all()? => self.list_all(span, visit),
            (None, Some(_)) if self.has_holds() || self.overlay.loans.passes_loans() => {
                self.scan_beside_holds(span, visit)
            }
            _ if self.overlay.loans.turn().is_none() => self.scan_own(span, visit),
            _ => {
                let mut bytes = 0;
                let scanned = self.scan_own(span, &mut |name, value| {
                    bytes += name.len() + value.len();
                    visit(name, value)
                });
                self.overlay.loans.count_read(bytes);
                scanned
            }
        }
    }

    fn scan_borrowed(
        &mut self,
        loan: Option<(&Bytes, u8)>,
        span: Span<'_>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if self.progress.overfull || self.quota.is_used_up() {
            return self.fail_overfull();
        }
        let mut from = self.borrowed_name(span.from);
        let mut to = self.borrowed_name(span.to);
        let db = loan.map_or_else(|| span.from[2], |(_, db)| db);
        let listed = loan.map(|(loan, _)| (loan, self.borrowed_name(&[0, 0, db])[2]));
        loop {
            let Overlay { loans, meter, .. } = &mut *self.overlay;
            let mut is_over_limit = false;
            let scanned = loans.scan(listed, Span { from: &from, to: &to, ..span }, &mut |name, value| {
                is_over_limit =
                    self.quota.is_used_up() || !meter.spend(1 + value.len() / READ_BYTES_PER_UNIT);
                match name[2] == db {
                    _ if is_over_limit => ControlFlow::Break(()),
                    true => visit(name, value),
                    false => visit(&key::in_database(name, db), value),
                }
            });
            if is_over_limit {
                return self.fail_overfull();
            }
            let Some(gap) = loans.take_gap() else { return scanned };
            self.fetch(&gap)?;
            match span.direction {
                Direction::Forward => from = gap.range.from,
                Direction::Backward => to = gap.range.to,
            }
        }
    }

    /// Scans slots of several groups. Of other groups it shows only the head records of the database in which it begins,
    /// which is all that a command on a whole database looks for.
    fn list_all(&mut self, span: Span<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let &db = span.from.get(2).ok_or(StoreError::Corrupt("range of a scan over groups"))?;
        let loans = &self.overlay.loans;
        let groups = loans
            .home()
            .held_slots()
            .map(|(loan, slots)| (Some(loan), slots))
            .chain([(None, loans.served())]);
        let mut pieces: Vec<_> = groups
            .flat_map(|(loan, slots)| key::slot_set(slots).map(move |range| (range, loan)))
            .filter(|(range, _)| &range.from[..] < span.to && span.from < &range.to[..])
            .map(|(range, loan)| (range, loan.cloned()))
            .collect();
        pieces.sort_unstable_by_key(|(range, _)| range.from);
        if span.direction == Direction::Backward {
            pieces.reverse();
        }
        for (range, loan) in pieces {
            let piece = Span { from: span.from.max(&range.from), to: span.to.min(&range.to), ..span };
            let mut flow = ControlFlow::Continue(());
            let mut visit = |stored: &[u8], value: &[u8]| {
                flow = visit(stored, value);
                flow
            };
            match &loan {
                Some(loan) => self.scan_borrowed(Some((loan, db)), piece, &mut visit)?,
                None => self.scan_own(piece, &mut visit)?,
            }
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }
}
