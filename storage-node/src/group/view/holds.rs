//! The checks of a view against the keys that jobs hold.
//!
//! A command may read a held key until its job commits. The key of a part does not tell to which key it belongs, so a command
//! that has read a held key may write no key at all.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{DatabaseMap, StoreError, key, kv::Visit, record};

use super::View;
use crate::group::{
    loans::{Access, KeySet, Use},
    store::Span,
};

/// Returns the hash of the key with this head record.
fn hash_in(databases: DatabaseMap<'_>, stored: &[u8]) -> Option<u64> {
    let head = key::parse_head(stored)?;
    Some(KeySet::hash_of(databases.selected(head.db), head.key))
}

impl View<'_> {
    #[inline]
    pub(super) fn has_holds(&self) -> bool {
        !self.overlay.loans.holds().is_empty()
    }

    pub(super) fn hash_of_head(&self, stored: &[u8]) -> Option<u64> {
        hash_in(self.overlay.databases(self.state).0, stored)
    }

    /// Returns true if a job keeps the key with this head record from such a use.
    pub(super) fn is_held(&self, stored: &[u8], usage: Use) -> bool {
        self.hash_of_head(stored).is_some_and(|hash| self.overlay.loans.holds().forbid(hash, usage))
    }

    /// Checks the use of one of the group's own records, and notes the miss if a job forbids it.
    #[cold]
    pub(super) fn admit_held(&mut self, stored: &[u8], usage: Use) -> Result<(), StoreError> {
        let is_held = self.is_held(stored, Use::Write);
        if is_held {
            self.held_key = Some(self.own_name(stored));
        }
        let is_forbidden = match usage {
            Use::Read => is_held && self.is_held(stored, Use::Read),
            Use::Write => self.held_key.is_some() && key::slot_of_stored(stored).is_some(),
        };
        if is_forbidden {
            self.miss_held_key();
            return Err(StoreError::NotCached);
        }
        Ok(())
    }

    /// Misses an expired key whose life a job may yet extend.
    pub(super) fn miss_if_undecided(&mut self, stored: &[u8]) -> Result<(), StoreError> {
        let loans = &self.overlay.loans;
        let is_undecided = self.has_holds() && self.is_held(stored, Use::Write)
            || loans.passes_loans() && loans.lender().borrower_of(&self.own_name(stored)).is_some();
        if is_undecided && loans.access() != Access::Unchecked { self.miss_expired(stored) } else { Ok(()) }
    }

    fn miss_expired(&mut self, stored: &[u8]) -> Result<(), StoreError> {
        self.held_key = Some(self.own_name(stored));
        self.miss_held_key();
        Err(StoreError::NotCached)
    }

    /// Scans slots, and misses such a key.
    pub(super) fn scan_beside_holds(
        &mut self,
        span: Span<'_>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let now_ms = self.overlay.facts.time_ms;
        let holds = self.overlay.loans.holds_and_passed_loans();
        let databases = self.overlay.databases(self.state).0.0.to_vec();
        let mut held = None;
        self.scan_own(span, &mut |stored, value| {
            let has_expired =
                || record::peek(value).is_ok_and(|(_, expiry_ms)| expiry_ms.is_some_and(|at| at <= now_ms));
            let is_held = |hash| holds.forbid(hash, Use::Write);
            if key::parse_head(stored).is_some()
                && has_expired()
                && hash_in(DatabaseMap(&databases), stored).is_some_and(is_held)
            {
                held = Some(Bytes::copy_from_slice(stored));
                return ControlFlow::Break(());
            }
            visit(stored, value)
        })?;
        held.map_or(Ok(()), |held| self.miss_expired(&held))
    }

    /// Makes the command wait for the held key that it has read, if there is one.
    pub(super) fn miss_held_key(&mut self) {
        if let Some(name) = self.held_key.clone() {
            self.overlay.loans.miss_held(name);
        }
    }
}
