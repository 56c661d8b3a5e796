//! The stored returns: the changes to borrowed keys that a home has committed, until their lenders confirm them.
//!
//! ```text
//! FF 10 number:u64be  →  lender:varint  n:varint n × (len:varint name  request:varint  id:varint)  changes
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, ControlFlow},
};

use bytes::Bytes;
use commands::wire::{put_bytes, take_bytes};
use datatypes::{System, key, varint};
use proto::v1::{LoanName, LoanReturn, OpenReturn, loan_message::Body};
use tokio::time::Instant;
use topology::GroupId;

use super::{Home, held::repeat_after};
use crate::{
    engine::EngineError,
    group::{
        loans::{
            Directory, Ids, Outbox, Timeouts,
            changes::{ReturnedChanges, ReturnedRecord},
            group_named_by, handling_time,
        },
        store::{Span, effects::EffectsBuilder, memory::Layer, state::GroupState},
    },
};

/// The most bytes of changes that a read at one instant takes from a home to the lenders.
const OPEN_BYTES_MAX: usize = 256 << 10;

pub(super) struct StoredReturn {
    lender: GroupId,
    message: LoanReturn,
    since: Instant,
    /// The time at which the return was last sent; `None` if this leader has not sent it.
    sent_at: Option<Instant>,
}

fn record_key(number: u64) -> Vec<u8> {
    [&System::Return.prefix()[..], &number.to_be_bytes()].concat()
}

impl StoredReturn {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put(&mut out, self.lender.0);
        varint::put(&mut out, self.message.loans.len() as u64);
        for loan in &self.message.loans {
            put_bytes(&mut out, &loan.key);
            [loan.request, loan.id].into_iter().for_each(|id| varint::put(&mut out, id));
        }
        out.extend_from_slice(&self.message.changes);
        out
    }

    fn decode(stored: &[u8], mut rest: &[u8], since: Instant) -> Option<Self> {
        let number = u64::from_be_bytes(*stored.last_chunk()?);
        let lender = GroupId(varint::take(&mut rest)?);
        let mut loans = Vec::new();
        for _ in 0..varint::take(&mut rest)? {
            let key = Bytes::copy_from_slice(take_bytes(&mut rest).ok()?);
            loans.push(LoanName { key, request: varint::take(&mut rest)?, id: varint::take(&mut rest)? });
        }
        let message = LoanReturn { number, loans, changes: Bytes::copy_from_slice(rest) };
        Some(Self { lender, message, since, sent_at: None })
    }
}

impl Home {
    /// Reads the stored returns from the state, which must have applied the whole log.
    pub fn load(&mut self, state: &GroupState, now: Instant) -> Result<(), EngineError> {
        let range = System::Return.range();
        let mut found = Vec::new();
        state.scan(
            &Layer::<()>::default(),
            Span::forward(&range.from, &range.to),
            &mut |stored, value| {
                found.push(StoredReturn::decode(stored, value, now).expect("a stored return is well formed"));
                ControlFlow::Continue(())
            },
        )?;
        found.into_iter().for_each(|stored| self.keep(stored));
        Ok(())
    }

    fn keep(&mut self, stored: StoredReturn) {
        self.returning.extend(stored.message.loans.iter().map(|loan| loan.id));
        self.returns.insert(stored.message.number, stored);
    }

    /// Returns true if the pending entry changes borrowed keys.
    pub fn has_changes(&self) -> bool {
        !self.written.is_empty()
    }

    /// Returns true if a lender may lack changes that this group has committed or proposed.
    pub fn has_returns(&self) -> bool {
        !self.returns.is_empty()
    }

    pub fn has_stuck_return(&self, timeouts: Timeouts, now: Instant) -> bool {
        self.returns.values().any(|stored| now >= stored.since + timeouts.stuck())
    }

    /// Returns the held loan to which a written record belongs. A new large value lies in the slot of its key, which was
    /// written too, so any loan of that slot has the right lender.
    fn loan_for(&self, written: &[u8]) -> (Option<&Bytes>, Option<GroupId>) {
        let loan = match key::parse_part(written) {
            Some(_) => self.owner_of(written).map(|owner| &owner.loan),
            None => self.loan_of(written),
        };
        let of_slot = || {
            let from_slot =
                self.requests.range::<[u8], _>((Bound::Included(&written[..2]), Bound::Unbounded));
            let held = from_slot
                .take_while(|(name, _)| name[..2] == written[..2])
                .find(|(_, request)| request.held.is_some());
            held.map(|(name, _)| name).or_else(|| self.loan_of(written))
        };
        (loan, loan.or_else(of_slot).and_then(|loan| self.requests[loan].lender))
    }

    /// Returns the stored returns and those of the pending entry, or `None` if they are long or concern all keys of a group.
    pub fn open_returns(&self) -> Option<Vec<OpenReturn>> {
        let stored_bytes: usize = self.returns.values().map(|stored| stored.message.changes.len()).sum();
        if stored_bytes + self.written.bytes() > OPEN_BYTES_MAX {
            return None;
        }
        let open = |lender: GroupId, key: &Bytes, loan: u64, changes: Bytes| {
            group_named_by(key).is_none().then(|| OpenReturn {
                lender: lender.0,
                key: key.clone(),
                loan,
                changes,
            })
        };
        let stored = self.returns.values().map(|StoredReturn { lender, message, .. }| {
            let loan = message.loans.last()?;
            open(*lender, &loan.key, loan.id, message.changes.clone())
        });
        let pending = self.changes_by_lender().into_iter().map(|(lender, (names, changes))| {
            let name = names.last()?;
            open(lender, name, self.requests[name].held.as_ref()?.id, changes.encode())
        });
        stored.chain(pending).collect()
    }

    /// Returns the changes of the pending entry for each lender, with the names of their loans.
    pub(super) fn changes_by_lender(&self) -> BTreeMap<GroupId, (BTreeSet<Bytes>, ReturnedChanges)> {
        let mut by_lender = BTreeMap::<GroupId, (BTreeSet<Bytes>, ReturnedChanges)>::new();
        let mut changes_of = |written: &[u8], change: &dyn Fn(&mut ReturnedChanges)| {
            let (loan, lender) = self.loan_for(written);
            let (loans, changes) = by_lender.entry(lender.expect("a written key is held")).or_default();
            loans.extend(loan.cloned());
            change(changes);
        };
        for (from, to) in self.written.layer.cleared() {
            changes_of(from, &|changes| changes.ranges.push((from.clone(), to.clone())));
        }
        for (name, value) in self.written.layer.sorted() {
            let owned = Bytes::copy_from_slice;
            let number = value.and(self.written.numbers.get(&name[..]).copied());
            let record = || ReturnedRecord { name: owned(name), value: value.map(owned), number };
            changes_of(name, &|changes| changes.records.push(record()));
        }
        for (name, _) in self.held_slots().filter(|_| self.written.is_wide()) {
            let (loans, changes) =
                by_lender.entry(self.requests[name].lender.expect("the key is held")).or_default();
            loans.insert(name.clone());
            (changes.flushed, changes.swaps) = (self.written.flushed, self.written.swaps.clone());
            if let value @ Some(_) = self.written.catalog.clone() {
                let name = Bytes::from_static(search::Catalog::KEY);
                changes.records.push(ReturnedRecord { name, value, number: None });
            }
        }
        by_lender
    }

    /// Adds one return for each lender whose keys have changed to the entry that is about to be sealed, and closes
    /// their requests.
    pub fn store_returns(
        &mut self,
        effects: &mut EffectsBuilder,
        (ids, outbox): (&mut Ids, &mut Outbox),
        now: Instant,
    ) {
        let by_lender = self.changes_by_lender();
        self.written = Default::default();
        for (lender, (names, changes)) in by_lender {
            names.iter().for_each(|name| self.changed.note(name));
            let loans = names.iter().filter_map(|name| self.close(name)).map(|(_, loan)| loan).collect();
            let message = LoanReturn { number: ids.next(), loans, changes: changes.encode() };
            self.store_return(lender, message, effects, outbox, now);
        }
    }

    pub(super) fn store_return(
        &mut self,
        lender: GroupId,
        message: LoanReturn,
        effects: &mut EffectsBuilder,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        outbox.when_applied.push((lender, Body::GiveBack(message.clone())));
        let stored = StoredReturn { lender, message, since: now, sent_at: Some(now) };
        effects.put(&record_key(stored.message.number), &stored.encode());
        self.keep(stored);
    }

    /// Forgets a return that its lender has applied. Its record is deleted later, so that it costs no entry of its own.
    pub fn confirm(&mut self, number: u64) {
        if let Some(stored) = self.returns.remove(&number) {
            stored.message.loans.iter().for_each(|loan| _ = self.returning.remove(&loan.id));
            self.confirmed.push(number);
        }
    }

    pub fn delete_confirmed(&mut self, effects: &mut EffectsBuilder) {
        self.confirmed.drain(..).for_each(|number| effects.delete(&record_key(number)));
    }

    /// Repeats the returns that are not confirmed. The removal of a lender confirms them.
    pub(super) fn repeat_returns(&mut self, directory: &Directory, outbox: &mut Outbox, now: Instant) {
        let mut obsolete = Vec::new();
        for (number, StoredReturn { lender, message, sent_at, .. }) in &mut self.returns {
            if directory.is_removed(*lender) {
                obsolete.push(*number);
            } else if sent_at.is_none_or(|at| {
                now >= at + repeat_after(message.changes.len() as u64) + handling_time(message.loans.len())
            }) {
                *sent_at = Some(now);
                outbox.when_applied.push((*lender, Body::GiveBack(message.clone())));
            }
        }
        obsolete.into_iter().for_each(|number| self.confirm(number));
    }
}
