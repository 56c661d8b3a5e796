//! The memory of loans, which is charged before keys or records are requested (ADR 87).
//!
//! All amounts are parts of the memory of one command. They decide when records travel, and never who gets a key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use commands::{Id, args::is, wire};
use datatypes::key;
use proto::v1::{LoanRange, LoanRead};
use tokio::time::Instant;

use super::{
    Directory, Loans, Misses, Ticket, group_named_by,
    home::{Detail, HEAD_BYTES, KEYS_MIN, SHORT_BYTES, head_range},
};

/// The least and the most bytes that one request for further records asks for, if there is room.
pub(super) const READ_BYTES: (usize, usize) = (16 << 10, 16 << 20);
/// The bytes that a read request asks for on account of each gap.
const GAP_BYTES: usize = 64;
/// The bytes that a loan counts as without its records.
const LOAN_BYTES: usize = 640;
/// The most keys that a run borrows singly if it reads no value. Whole groups cost it far less.
const BLIND_KEYS_MAX: usize = 10_000;
/// The most named keys whose head records a wide run requests at once, and the most bytes of their names.
pub(super) const NAMED_MAX: usize = 16 << 10;
const NAMED_BYTES_MAX: usize = 1 << 20;
/// The divisor that gives the *window*: the bytes that may be requested at once, however much is held.
const WINDOW_DIVISOR: usize = 8;
/// The number of read requests after which a value is read ahead, and the most bytes and ranges that this takes.
const AHEAD_AFTER: usize = 8;
const AHEAD_BYTES_MAX: usize = 8 << 20;
const AHEAD_RANGES_MAX: usize = 64;

/// The facts about a run that decide how much it borrows.
#[derive(Default)]
pub(super) struct Charge {
    /// True if the run is expected to read no value. A wrong guess costs only a read request.
    pub is_blind: bool,
    /// True if the run would borrow more than its limit.
    pub is_refused: bool,
    /// The keys of other groups that a wide run names and has yet to request, and the length beyond which it takes outlines.
    named: Vec<Bytes>,
    head_bytes_max: u32,
}

/// Returns true if a command needs only the outlines of its keys.
pub fn is_blind(id: Id, args: &[&[u8]]) -> bool {
    let reads =
        |option: &[u8]| ["GET", "IFEQ", "IFNE", "IFDEQ", "IFDNE"].into_iter().any(|it| is(option, it));
    match id {
        Id::Del | Id::Unlink | Id::Exists | Id::Touch | Id::Type => true,
        Id::Ttl | Id::Pttl | Id::Expiretime | Id::Pexpiretime => true,
        Id::Mset | Id::Msetnx | Id::Msetex | Id::Setnx | Id::Setex | Id::Psetex => true,
        Id::Set => !args.iter().skip(2).copied().any(reads),
        _ => false,
    }
}

impl Charge {
    pub fn of(commands: &[u8]) -> Self {
        let is_blind = wire::commands(commands).map_while(Result::ok).all(|command| {
            let watches = command.id == Id::Transaction as u16
                && command.args.first().is_some_and(|keys| !keys.is_empty());
            let mut are_blind = !watches;
            command.each_inner(&mut |spec, inner| are_blind &= is_blind(spec.id, &inner.args));
            are_blind
        });
        Self { is_blind, ..Self::default() }
    }

    /// Returns the bytes of values that a loan may carry if it is one of `open` ones. The nth oldest thus has at most an nth
    /// of the window, so that all together have a few windows.
    pub fn share(&self, bytes_max: usize, open: usize) -> u32 {
        let share = if self.is_blind { 0 } else { bytes_max / WINDOW_DIVISOR / open };
        share.clamp(SHORT_BYTES, READ_BYTES.1) as u32
    }
}

impl Loans {
    /// Returns true if the loans of these keys would exceed the memory of a command even without their records.
    pub(super) fn are_too_many<'a>(&self, names: impl ExactSizeIterator<Item = &'a Bytes>) -> bool {
        let most = (self.home.bytes_max / LOAN_BYTES).max(KEYS_MIN);
        names.len() > most && names.filter(|name| !self.is_own(name)).count() > most
    }

    /// Returns true if a run names so many keys of other groups that it borrows those groups instead.
    pub(super) fn needs_groups(&self, ticket: Ticket, named: &[Bytes]) -> bool {
        if named.len() > BLIND_KEYS_MAX && self.wait_queue.run(ticket).charge.is_blind {
            return named.iter().filter(|name| !self.is_own(name)).count() > BLIND_KEYS_MAX;
        }
        self.are_too_many(named.iter())
    }

    /// Makes a run claim the groups of the sorted keys that it names, or refuses it if their head records cannot fit.
    pub(super) fn claim_groups_of(
        &mut self,
        ticket: Ticket,
        mut named: Vec<Bytes>,
        directory: &Directory,
        now: Instant,
    ) {
        named.retain(|name| !self.is_own(name));
        let bytes =
            named.iter().map(Bytes::len).sum::<usize>() + named.len().saturating_sub(KEYS_MIN) * HEAD_BYTES;
        if bytes > self.home.bytes_max && self.refuse(ticket) {
            return;
        }
        if !std::mem::replace(&mut self.wait_queue.run_mut(ticket).is_wide, true) {
            self.wait_queue.forget_claims(ticket);
        }
        let by_slot = named.chunk_by(|one, next| key::slot_of_head(one) == key::slot_of_head(next));
        self.claim_widely(ticket, by_slot.map(|names| names[0].clone()).collect(), directory);
        self.allow_for(ticket, named.len(), now);
        let charge = &mut self.wait_queue.run_mut(ticket).charge;
        charge.head_bytes_max =
            if charge.is_blind { 1 } else { charge.share(self.home.bytes_max, named.len()) };
        charge.named = named;
    }

    /// Requests the head records of the next keys that a wide run names. Returns false if none is left. Each key is requested
    /// once, and an attempt misses those that have not come or have gone back.
    pub(super) fn read_named(&mut self, ticket: Ticket, now: Instant) -> bool {
        let charge = &mut self.wait_queue.run_mut(ticket).charge;
        let mut by_loan = BTreeMap::<Bytes, Vec<LoanRange>>::new();
        let mut count = 0;
        let mut bytes = 0;
        while count < NAMED_MAX && bytes < NAMED_BYTES_MAX {
            let Some(name) = charge.named.pop() else { break };
            if let Some(loan) = self.home.group_lacking(&name, Detail::Outline) {
                by_loan.entry(loan.clone()).or_default().push(head_range(&name, charge.head_bytes_max));
                count += 1;
                bytes += name.len();
            }
        }
        if count == 0 {
            return false;
        }
        let bytes_max = (self.room() / by_loan.len()) as u64;
        for (loan, ranges) in by_loan {
            self.home.read(
                &loan,
                LoanRead { ranges, bytes_max, ..LoanRead::default() },
                &mut self.outbox,
                now,
            );
        }
        self.allow_for(ticket, count, now);
        self.extend_after_progress(ticket, now);
        true
    }

    pub(super) fn window(&self) -> usize {
        self.home.bytes_max / WINDOW_DIVISOR
    }

    /// Returns the bytes that may be requested now.
    fn room(&self) -> usize {
        self.home.bytes_max.saturating_sub(self.home.bytes()).max(self.window())
    }

    pub(super) fn borrowed_bytes(&self, ticket: Ticket) -> usize {
        self.wait_queue.run(ticket).claims().map(|name| self.home.bytes_of(name)).sum()
    }

    /// Returns true if the records of a run exceed its limit with `bytes` more.
    pub(super) fn would_exceed(&self, ticket: Ticket, bytes: usize) -> bool {
        let limit = self.home.bytes_max;
        self.home.bytes() + bytes > limit && self.borrowed_bytes(ticket) + bytes > limit
    }

    /// Makes a run give up its keys, and fail in the next pass. Returns false for one that wakes others, and so has no reply.
    pub(super) fn refuse(&mut self, ticket: Ticket) -> bool {
        let is_batch = self.wait_queue.run(ticket).batch().is_some();
        if is_batch {
            self.wait_queue.run_mut(ticket).charge.is_refused = true;
            self.wait_queue.forget_claims(ticket);
        }
        is_batch
    }

    /// Requests the records that a run has missed, and returns the names of their loans. Returns `None` if the run is
    /// refused instead, or rests until older ones have made room.
    pub(super) fn read_missed(
        &mut self,
        ticket: Ticket,
        misses: &Misses,
        now: Instant,
    ) -> Option<Vec<Bytes>> {
        if !misses.has_gaps() {
            return Some(Vec::new());
        }
        let heads = misses.gaps.iter().filter(|gap| gap.range.from == gap.loan);
        let heads = BTreeSet::from_iter(heads.map(|gap| &gap.loan[..]));
        let needed: usize = heads.into_iter().map(|name| self.home.withheld_bytes(name)).sum();
        if self.would_exceed(ticket, needed) && self.refuse(ticket) {
            return None;
        }
        let lacks_room = needed > READ_BYTES.0 && self.home.bytes() + needed > self.home.bytes_max;
        if lacks_room && self.wait_queue.oldest_of_all() < ticket {
            self.wait_queue.run_mut(ticket).is_resting = true;
            return None;
        }
        let was_withheld = misses.gaps.iter().any(|gap| self.home.withheld_bytes(&gap.loan) > 0);
        for gap in misses.gaps.iter().filter(|gap| gap.range.from == gap.loan) {
            self.read_withheld(&gap.loan, now);
        }
        let loans = self.read_gaps(misses, READ_BYTES.0, now);
        if was_withheld && !self.wait_queue.run(ticket).charge.is_blind {
            self.read_all_withheld(ticket, now);
        }
        Some(loans)
    }

    fn read_withheld(&mut self, loan: &Bytes, now: Instant) {
        let bytes = self.home.withheld_bytes(loan) as u64;
        if bytes > 0 {
            self.home.read(loan, LoanRead { bytes, ..LoanRead::default() }, &mut self.outbox, now);
        }
    }

    /// Requests the withheld records of all keys of a run, if they fit. An attempt that ends at its first miss would
    /// otherwise find them one by one.
    fn read_all_withheld(&mut self, ticket: Ticket, now: Instant) {
        let run = self.wait_queue.run(ticket);
        let bytes: usize = run.claims().map(|name| self.home.withheld_bytes(name)).sum();
        if self.home.bytes() + bytes <= self.home.bytes_max {
            for loan in Vec::from_iter(run.claims().cloned()) {
                self.read_withheld(&loan, now);
            }
        }
    }

    /// Requests the missed records of as many held loans as there is room for, and returns the names of all those loans.
    pub(super) fn read_gaps(&mut self, misses: &Misses, bytes_min: usize, now: Instant) -> Vec<Bytes> {
        let mut by_loan = BTreeMap::<Bytes, Vec<LoanRange>>::new();
        for gap in &misses.gaps {
            by_loan.entry(gap.loan.clone()).or_default().push(gap.range.clone());
        }
        let loans = Vec::from_iter(by_loan.keys().cloned());
        by_loan.retain(|loan, _| !self.home.is_reading(loan));
        let room = self.room();
        let count = by_loan.len().min(room / READ_BYTES.0).max(1);
        // An attempt gets as much again as it has read, so that all attempts together cost a multiple of the last.
        let wanted = misses.read_bytes.max(misses.gap_count * GAP_BYTES) / count;
        let spare = self.window().min(AHEAD_BYTES_MAX).saturating_sub(self.home.bytes()) / count;
        for (loan, mut ranges) in by_loan.into_iter().take(count) {
            let ahead = self.read_ahead(&loan, &mut ranges, wanted.max(bytes_min), spare);
            let bytes_max = (room / count) as u64;
            let bytes = (ahead.min(READ_BYTES.1) as u64).min(bytes_max / 2);
            let mut read = LoanRead { ranges, bytes, bytes_max, ..LoanRead::default() };
            self.add_guesses(&loan, &mut read, count);
            self.home.read(&loan, read, &mut self.outbox, now);
        }
        loans
    }

    /// Extends the request for a value that keeps being missed to all its lacking ranges, so that the held part doubles
    /// within the `spare` bytes. Returns the bytes to ask for.
    fn read_ahead(&self, loan: &Bytes, ranges: &mut Vec<LoanRange>, wanted: usize, spare: usize) -> usize {
        let bytes = self.home.bytes_of(loan).min(spare);
        // A scan reads all that it gets, and so wants enough by itself.
        let is_due = self.home.reads_of(loan) >= AHEAD_AFTER && bytes > 2 * wanted;
        if !is_due || group_named_by(loan).is_some() || ranges.iter().any(|range| range.is_backward) {
            return wanted;
        }
        let Some(lacking) = self.home.lacking(&ranges[0].from, AHEAD_RANGES_MAX) else { return wanted };
        for range in ranges.iter_mut() {
            if let Some((_, end)) = lacking.iter().find(|(_, end)| range.from < *end) {
                range.to = end.clone();
            }
        }
        ranges.extend(lacking.into_iter().map(|(from, to)| LoanRange { from, to, ..LoanRange::default() }));
        bytes
    }
}
