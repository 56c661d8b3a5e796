//! The slots, namespace rules and function libraries that meta assigns to a group, and how its leader writes
//! them into the log.
//!
//! An assignment applies to every command that is evaluated after it was added to the pending entry, because
//! such a command follows it in the log.

mod conflicts;
mod desired;
mod facts;
pub mod libraries;

use datatypes::StoreError;
use topology::{Namespaces, SlotSet};

use self::conflicts::Search;
pub use self::{
    desired::{Desired, MetaLink},
    facts::{Addresses, Facts, StartedMove},
    libraries::AssignedLibraries,
};
use super::{
    EntrySeq,
    store::state::{Applied, GroupState},
    view::{Cause, Pending},
};

/// A topology version and a value that this leader has proposed and that is not applied yet.
type Proposed<T> = Option<(u64, T)>;

/// The slots and namespace rules by which commands are evaluated at the end of the log.
#[derive(Clone, Copy)]
pub struct InForce<'a> {
    pub slots: &'a SlotSet,
    slots_version: u64,
    pub namespaces: &'a Namespaces,
    /// The topology version that `namespaces` comes from.
    pub namespaces_version: u64,
}

/// A copy of the slots and namespace rules that were in force at some time.
pub struct InForceCopy {
    slots: SlotSet,
    slots_version: u64,
    namespaces: Namespaces,
    namespaces_version: u64,
}

impl InForceCopy {
    pub fn of(InForce { slots, slots_version, namespaces, namespaces_version }: InForce<'_>) -> Self {
        Self { slots: slots.clone(), slots_version, namespaces: namespaces.clone(), namespaces_version }
    }

    pub fn get(&self) -> InForce<'_> {
        let Self { slots, slots_version, namespaces, namespaces_version } = self;
        InForce { slots, slots_version: *slots_version, namespaces, namespaces_version: *namespaces_version }
    }
}

/// The leader's progress in writing meta's assignment into the log.
#[derive(Default)]
pub struct Assignment {
    slots: Proposed<SlotSet>,
    /// The entry that has the proposed slots.
    slots_entry: EntrySeq,
    /// True once the group has been in a move, so that its log decides its slots and not meta.
    pub has_moved: bool,
    namespaces: Proposed<Namespaces>,
    /// The version of the libraries that this leader has proposed or found in the state.
    libraries_version: u64,
    /// The entry that stores new libraries, until it is settled.
    libraries_entry: Option<EntrySeq>,
    /// The running search for keys that conflict with a changing namespace rule.
    search: Option<Search>,
}

impl Assignment {
    /// Returns the slots and namespace rules that commands must use: the proposed ones, or else the applied
    /// ones.
    pub fn in_force<'a>(&'a self, applied: &'a Applied) -> InForce<'a> {
        fn latest<'a, T>(proposed: &'a Proposed<T>, applied: (u64, &'a T)) -> (u64, &'a T) {
            proposed.as_ref().map_or(applied, |(version, value)| (*version, value))
        }
        let (slots_version, slots) = latest(&self.slots, (applied.slots_version, &applied.slots));
        let (namespaces_version, namespaces) =
            latest(&self.namespaces, (applied.namespaces_version, &applied.namespaces));
        InForce { slots, slots_version, namespaces, namespaces_version }
    }

    /// Adds newer libraries to the pending entry. Returns false if they do not fit into it.
    pub fn adopt_libraries(
        &mut self,
        assigned: &AssignedLibraries,
        state: &GroupState,
        pending: &mut Pending,
    ) -> Result<bool, StoreError> {
        if assigned.version <= self.libraries_version {
            return Ok(true);
        }
        let stored = pending.write(state, Cause::Libraries, |view| {
            let earlier = view.has_way_back().then(|| libraries::encoded(view)).transpose()?;
            let has_written = libraries::adopt(view, assigned)?;
            // Every group adopts the libraries, and one journal has them.
            if has_written && state.applied.slots.iter().next().is_some_and(|slot| slot.number() == 0) {
                libraries::append_to_journal(view, assigned, earlier.as_deref());
            }
            Ok(has_written)
        });
        match stored {
            Ok(true) => self.libraries_entry = Some(pending.entry_seq()),
            Ok(false) => {}
            Err(StoreError::LimitExceeded) => return Ok(false),
            Err(error) => return Err(error),
        }
        self.libraries_version = assigned.version;
        Ok(true)
    }

    /// Adds newer slots to the pending entry. Returns true if the group's slots change.
    pub fn adopt_slots(&mut self, desired: &Desired, applied: &Applied, pending: &mut Pending) -> bool {
        let current = self.in_force(applied);
        if desired.version() <= current.slots_version {
            return false;
        }
        let slots = if self.has_moved { current.slots } else { &desired.slots };
        let changes = slots != current.slots;
        // Log the topology version even if only the members change. A later leader may have an older
        // topology, and the logged version keeps it from undoing changes of slots or members.
        if changes
            || self.is_repair_due(desired, applied)
            || !desired.is_settled(applied.membership.membership())
        {
            self.propose_slots(desired.version(), slots.clone(), applied, pending);
        }
        changes
    }

    /// Returns true if an operator has assigned slots by hand since the group's slots were last logged.
    pub fn is_repair_due(&self, desired: &Desired, applied: &Applied) -> bool {
        desired.repaired_at > self.in_force(applied).slots_version
    }

    /// Adds slots to the pending entry, with the topology version that they follow from.
    pub fn propose_slots(&mut self, version: u64, slots: SlotSet, applied: &Applied, pending: &mut Pending) {
        let version = version.max(self.in_force(applied).slots_version);
        pending.effects().slots(version, slots.ranges());
        (self.slots, self.slots_entry) = (Some((version, slots)), pending.entry_seq());
    }

    /// Adds newer namespace rules to the pending entry. Returns true if the rules change.
    pub fn adopt_namespaces(&mut self, desired: &Desired, applied: &Applied, pending: &mut Pending) -> bool {
        let current = self.in_force(applied);
        let changes =
            desired.version() > current.namespaces_version && desired.namespaces != *current.namespaces;
        if changes {
            pending.effects().namespaces(desired.version(), &desired.namespaces);
            self.namespaces = Some((desired.version(), desired.namespaces.clone()));
        }
        changes
    }

    /// Returns true if slots or namespace rules were proposed and are not known to be applied.
    pub fn has_proposed(&self) -> bool {
        self.slots.is_some() || self.namespaces.is_some()
    }

    /// Forgets the proposed slots and namespace rules that are applied now. Returns true if there were any.
    pub fn forget_applied(&mut self, settled: EntrySeq, applied: &Applied) -> bool {
        let slots = self.slots.take_if(|_| self.slots_entry <= settled);
        let namespaces = self.namespaces.take_if(|(version, _)| *version <= applied.namespaces_version);
        slots.is_some() || namespaces.is_some()
    }

    /// Returns true, once, when the entries up to `settled` include the one that stores new libraries.
    pub fn take_settled_libraries(&mut self, settled: EntrySeq) -> bool {
        self.libraries_entry.take_if(|entry_seq| *entry_seq <= settled).is_some()
    }

    /// Runs one step of the search for keys that conflict with a changing namespace rule, once that rule is
    /// applied. Reports the result to meta when the search is complete.
    pub fn search_conflicts(
        &mut self,
        meta: &MetaLink,
        desired: &Desired,
        state: &GroupState,
        pending: &mut Pending,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let newest = desired.namespaces.changing().map(|(_, rule)| rule.since.0).max();
        let Some(newest) = newest.filter(|&newest| meta.searched_version() < newest) else { return Ok(()) };
        // A key that was lent before the rule may come back with a value, and so may one whose job has committed.
        let is_covered = |name: &[u8]| {
            datatypes::key::parse_head(name).is_none_or(|head| {
                !datatypes::database::is_shards(head.db) && desired.namespaces.of(head.key).is_some()
            })
        };
        let has_lent = pending.holds().has_exclusive()
            || pending.loans().lender().loans().any(|(name, ..)| is_covered(name));
        if state.applied.namespaces != desired.namespaces || self.namespaces.is_some() || has_lent {
            return Ok(());
        }
        let running = self.search.take().filter(|search| search.version() == newest);
        let mut search = running.unwrap_or_else(|| Search::new(newest));
        let (is_done, _) = pending.read(state, |view| search.resume(view, &desired.namespaces, now_ms));
        if pending.is_read_only() {
            search.refuse_additions(&desired.namespaces);
        }
        if is_done? {
            meta.report_conflicts(search.into_found());
        } else {
            self.search = Some(search);
            meta.schedule_search();
        }
        Ok(())
    }
}
