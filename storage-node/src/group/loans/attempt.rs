//! The keys that one attempt of a command may use, and those that it misses.
//!
//! An attempt that has missed anything is *void*: it is rolled back, whatever its result. In the wait queue it goes on with
//! absent keys for the missed ones, to find further keys.

use std::cell::Cell;

use bytes::Bytes;
use datatypes::{StoreError, WideChange, key, kv::Visit};
use planted::Bug;
use topology::{SLOT_COUNT, SlotSet};

use super::{
    Loans, Ticket, Use, all_keys_of,
    changes::{Undo, Written},
    group_named_by,
    home::{Detail, Gap, Lookup},
};
use crate::group::store::Span;

/// The most borrowed records that a void attempt reads. It may be in a loop that only the missed ones would end.
const VOID_READS_MAX: usize = 1 << 20;
/// The most bytes of the gaps that one attempt reports.
const GAPS_BYTES_MAX: usize = 2 << 20;

/// The rules by which a command may use keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Access {
    /// Every stored key may be used.
    #[default]
    Unchecked,
    /// The command is of an ordinary batch. It may use the group's keys that are neither lent nor firmly claimed.
    Ordinary,
    /// The command is of the run with this ticket. It may use served or held keys that no older run claims.
    WaitQueue(Ticket),
    /// The command is a read at one instant. It may use lent keys too, because it sees their returns.
    Instant,
    /// The command is only tried to learn which keys of other groups it uses.
    Scout,
}

/// The groups of which a command needs all keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Breadth {
    #[default]
    None,
    OwnGroup,
    AllGroups,
}

/// The keys and records that an attempt has missed.
#[derive(Default)]
pub struct Misses {
    pub(super) keys: Vec<Bytes>,
    pub(super) gaps: Vec<Gap>,
    /// The number of gaps and the bytes of their bounds, with those that are not reported.
    pub(super) gap_count: usize,
    gap_bytes: usize,
    pub(super) breadth: Cell<Breadth>,
    /// True if a job holds one of the missed keys.
    pub(super) is_held: Cell<bool>,
    /// The bytes that the attempt has read, of borrowed records and of the group's own.
    pub(super) read_bytes: usize,
    /// The number of the attempt's reads while it was void.
    void_reads: usize,
}

impl Misses {
    #[inline]
    pub fn any(&self) -> bool {
        self.has_keys() || self.has_gaps()
    }

    /// Returns true if the attempt has missed records of a key that the home holds.
    #[inline]
    pub fn has_gaps(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Returns true if the attempt has missed more than records of the keys that are at hand.
    #[inline]
    pub fn has_keys(&self) -> bool {
        !self.keys.is_empty() || self.breadth.get() != Breadth::None
    }

    pub(super) fn take_only_gap(&mut self) -> Option<Gap> {
        (self.has_gaps() && !self.has_keys()).then(|| std::mem::take(self).gaps.pop())?
    }

    pub(super) fn add_gap(&mut self, gap: Gap) {
        let bytes = gap.range.from.len() + gap.range.to.len();
        if self.gap_bytes < GAPS_BYTES_MAX {
            self.gaps.push(gap);
        }
        (self.gap_count, self.gap_bytes) = (self.gap_count + 1, self.gap_bytes + bytes);
    }

    fn spend(&mut self) -> Result<(), StoreError> {
        self.void_reads += usize::from(self.any());
        if self.void_reads > VOID_READS_MAX { Err(StoreError::NotCached) } else { Ok(()) }
    }
}

impl Loans {
    #[inline]
    pub fn access(&self) -> Access {
        self.access
    }

    #[inline]
    pub fn set_access(&mut self, access: Access) {
        self.access = access;
    }

    /// Returns the rules for the keys of a command that is checked.
    #[inline]
    pub fn checked_access(&self) -> Access {
        self.turn.as_ref().map_or(Access::Ordinary, |turn| Access::WaitQueue(turn.ticket))
    }

    pub fn misses(&self) -> &Misses {
        &self.misses
    }

    /// Forgets what the current attempt has missed.
    pub fn forget_misses(&mut self) {
        self.misses = Misses::default();
    }

    /// Counts bytes that the attempt has read of the group's own records.
    #[inline]
    pub fn count_read(&mut self, bytes: usize) {
        self.misses.read_bytes += bytes;
    }

    /// Returns the changes to borrowed keys in the pending entry.
    pub fn written_mut(&mut self) -> &mut Written {
        &mut self.home.written
    }

    /// Flushes or swaps databases of all held keys. Returns the records that roll that back.
    pub fn change_held(&mut self, change: WideChange) -> Vec<Undo> {
        self.home.change(change)
    }

    /// Returns true if the current attempt has missed a key, and must be rolled back at its end. The writes of scouted
    /// scripts are rolled back together.
    #[inline]
    pub fn has_missed(&self) -> bool {
        matches!(self.access, Access::Ordinary | Access::WaitQueue(_) | Access::Instant) && self.misses.any()
    }

    /// Returns true if the current attempt will be rolled back.
    pub fn is_void(&self) -> bool {
        self.misses.any() || self.access == Access::Scout
    }

    /// Returns true if all of the group's own keys may be used, so that none needs a check.
    #[inline]
    pub fn are_own_keys_free(&self) -> bool {
        self.wait_queue.is_empty() && !self.lender.has_loans() && self.reserved.is_empty()
            || matches!(self.access, Access::Scout | Access::Instant)
    }

    /// Returns true if the run with this ticket may use a key, or all keys of a group. Its claims on groups take the place
    /// of those on keys.
    pub(super) fn is_at_hand(&self, name: &[u8], ticket: Ticket) -> bool {
        let is_oldest = self.wait_queue.next(None) == Some(ticket);
        let is_unclaimed = |name: &[u8]| is_oldest || self.wait_queue.oldest(name) >= ticket;
        let is_of_group = group_named_by(name).is_some();
        let is_there = match self.is_own(name) {
            true => {
                self.lender.home_of(name).is_none()
                    || self.precedes_bookings(name, ticket)
                    || !is_of_group && self.planted.has(Bug::LentKeyIsUsed)
            }
            false => self
                .home
                .loan_of(name)
                .is_some_and(|loan| group_named_by(loan).is_none() || is_unclaimed(loan)),
        };
        is_there && (is_of_group || is_unclaimed(name) || self.wait_queue.run(ticket).claims_groups())
    }

    /// Checks that the attempt may use the key with this head record, and otherwise notes the miss. Only an attempt in the
    /// wait queue goes on.
    pub fn admit(&mut self, name: &Bytes) -> Result<(), StoreError> {
        let is_at_hand = match self.access {
            Access::Unchecked => true,
            Access::Instant => self.is_own(name),
            Access::Ordinary if self.is_of_job => self.is_own(name) || self.home.loan_of(name).is_some(),
            Access::Ordinary => {
                let is_lent = self.lender.home_of(name).is_some() && !self.planted.has(Bug::LentKeyIsUsed);
                self.is_own(name) && !is_lent && !self.wait_queue.is_firmly_claimed(name)
            }
            Access::WaitQueue(ticket) => self.is_at_hand(name, ticket),
            Access::Scout => false,
        };
        let is_at_hand = is_at_hand && self.reserved.admit(name, self.access);
        if !is_at_hand && self.misses.keys.last() != Some(name) {
            self.misses.keys.push(name.clone());
        }
        if is_at_hand || self.access != Access::Ordinary {
            self.misses.spend()
        } else {
            Err(StoreError::NotCached)
        }
    }

    /// Checks that the attempt may use all keys of this group or of all, and otherwise notes the miss.
    pub fn admit_all(&self, breadth: Breadth) -> Result<(), StoreError> {
        let is_at_hand = match (self.access, breadth) {
            (Access::Scout, _) => false,
            _ if !self.reserved.is_empty() && self.reserved.forbids(&self.own_name(), self.access) => false,
            (Access::WaitQueue(ticket), Breadth::AllGroups) => {
                !self.lender.has_loans() && self.holds_all_groups(ticket)
            }
            (_, Breadth::AllGroups) => false,
            (access, _) => access == Access::Instant || !self.lender.has_loans(),
        };
        if !is_at_hand {
            self.misses.breadth.set(self.misses.breadth.get().max(breadth));
        }
        if is_at_hand && self.admit_all_held(Use::Read) { Ok(()) } else { Err(StoreError::NotCached) }
    }

    /// Returns true if each slot is served or lent to this run. A slot between the two groups of a move is neither.
    fn holds_all_groups(&self, ticket: Ticket) -> bool {
        let held = self
            .home
            .held_slots()
            .filter(|(name, _)| self.wait_queue.oldest(name) >= ticket)
            .map(|(_, slots)| slots);
        SlotSet::union_of(held.chain([&self.served])).len() == usize::from(SLOT_COUNT)
    }

    pub(super) fn own_name(&self) -> Bytes {
        all_keys_of(self.group)
    }

    /// Returns a head record or a part of another group. One that is missed counts as absent.
    pub fn get(&mut self, name: &Bytes, detail: Detail) -> Result<Option<Bytes>, StoreError> {
        match key::parse_head(name) {
            Some(_) => self.admit(name)?,
            None => self.misses.spend()?,
        }
        match self.home.look_up(name, detail) {
            Lookup::Known(value) => {
                self.misses.read_bytes += value.as_ref().map_or(0, |value| name.len() + value.len());
                self.home.note_use(name, detail);
                return Ok(value);
            }
            Lookup::Gap(gap) => self.misses.add_gap(gap),
            Lookup::NotHeld => {}
        }
        Ok(None)
    }

    /// Visits the parts of a borrowed value, or with `listed` the head records of a loan of all keys in one database.
    pub fn scan(
        &mut self,
        listed: Option<(&Bytes, u8)>,
        span: Span<'_>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.misses.spend()?;
        let read_bytes = &mut self.misses.read_bytes;
        let mut visit = |name: &[u8], value: &[u8]| {
            *read_bytes += name.len() + value.len();
            visit(name, value)
        };
        let gap = match listed {
            Some((loan, db)) => self.home.list(loan, db, span, &mut visit),
            None => self.home.scan_parts(span, &mut visit),
        };
        let Some(gap) = gap else { return Ok(()) };
        self.misses.add_gap(gap);
        // A listing may go on as if the gap were empty, but a handler relies on the parts that its head record declares.
        listed.map(drop).ok_or(StoreError::NotCached)
    }
}
