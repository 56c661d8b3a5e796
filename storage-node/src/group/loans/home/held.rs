//! The records of the keys that a home holds, as its commands see them: those that were lent, under those that were written.

use std::{collections::BTreeMap, ops::ControlFlow, time::Duration};

use bytes::Bytes;
use commands::wire::{put_bytes, take_bytes};
use datatypes::{Record, WideChange, key, kv::Visit};
use proto::v1::{FetchedRange, LoanLend, LoanName, LoanRange, LoanRead, LoanRecords, loan_message::Body};
use tokio::time::Instant;
use topology::SlotSet;

use super::{
    Home,
    heads::{Detail, HEAD_BYTES, Heads, SHORT_BYTES, head_range},
};
use crate::group::{
    loans::{
        Outbox, REPEAT_AFTER,
        changes::{Undo, bit_of},
        fetched::{self, Fetched},
        group_named_by, handling_time,
    },
    store::{Direction, Span, memory::Found},
};

/// The slowest rate, in bytes per millisecond, at which a long message is expected to travel.
const SLOWEST_RATE: u64 = 10 << 10;
/// The most bytes of other answers for which a read request waits. A full mailbox drops answers, which must come
/// before the deadline.
const BACKLOG_BYTES_MAX: usize = 8 << 20;
/// The number of keys that a run may borrow under any limit. The smallest server has room for them.
pub const KEYS_MIN: usize = 100_000;

/// Returns the time after which a message of this size, or one that is answered with it, is sent again.
pub(super) fn repeat_after(bytes: u64) -> Duration {
    REPEAT_AFTER + Duration::from_millis(bytes / SLOWEST_RATE)
}

/// The head record of a single lent key, as far as it has arrived.
enum Head {
    Unknown,
    Outline(Bytes),
    Known(Option<Bytes>),
}

/// A loan that has arrived.
pub(super) struct Held {
    pub id: u64,
    head: Head,
    /// The bytes of the key's first records that the lender has kept back, until anything is requested.
    withheld_bytes: usize,
    /// The head records, if all keys of a group are lent.
    pub heads: Heads,
    /// The parts of large values. Most loans have none, and so allocate no tree.
    pub records: Fetched,
    /// The names, types and expiry times of the keys of each database, if all keys of a group are lent.
    listings: BTreeMap<u8, Fetched>,
    slots: SlotSet,
    key_counts: Vec<u64>,
    /// The WATCH token of each watched key, and true if a client saw the key exist.
    tokens: BTreeMap<Bytes, (Bytes, bool)>,
    /// The prefixes under which `Home::owners` has the loan's large values.
    pub large_values: Vec<[u8; key::PART_PREFIX]>,
    /// The request for further records that is not answered, and the time at which it was sent.
    read: Option<(LoanRead, Instant)>,
    /// The number of read requests so far.
    reads: usize,
    /// The bytes that have arrived, and the withheld ones that are on their way.
    pub bytes: usize,
    /// The most bytes that deleting the lent keys frees at the lender, until they are subtracted from its figure.
    pub stored_bytes_max: u64,
    is_out_of_memory: bool,
    is_disk_full: bool,
}

/// The loan to which the parts of a large value belong, and the database of its key.
pub(super) struct Owner {
    pub loan: Bytes,
    db: u8,
}

/// Records of a loan that a command needs and that the home does not have.
pub struct Gap {
    pub loan: Bytes,
    pub range: LoanRange,
}

/// The result of looking up a borrowed record.
pub enum Lookup {
    Known(Option<Bytes>),
    Gap(Gap),
    NotHeld,
}

impl Held {
    pub fn new(lend: &LoanLend) -> Self {
        Self {
            id: lend.loan.as_ref().map_or(0, |loan| loan.id),
            head: if lend.outline.is_empty() { Head::Unknown } else { Head::Outline(lend.outline.clone()) },
            withheld_bytes: lend.withheld_bytes as usize,
            heads: Heads::default(),
            records: Fetched::default(),
            listings: BTreeMap::new(),
            slots: SlotSet::from_bytes(&lend.slots),
            key_counts: lend.key_counts.clone(),
            tokens: BTreeMap::new(),
            large_values: Vec::new(),
            read: None,
            reads: 0,
            bytes: 0,
            stored_bytes_max: lend.stored_bytes_max,
            is_out_of_memory: lend.is_out_of_memory,
            is_disk_full: lend.is_disk_full,
        }
    }

    /// Returns the part of a message that lends a single key with as much of its head record as has arrived.
    pub fn with_head(&self, key: &[u8]) -> LoanLend {
        match &self.head {
            Head::Unknown => LoanLend::default(),
            Head::Outline(outline) => LoanLend { outline: outline.clone(), ..LoanLend::default() },
            Head::Known(head) => {
                let mut pairs = Vec::new();
                head.iter().flat_map(|head| [key, head]).for_each(|bytes| put_bytes(&mut pairs, bytes));
                let fetched = FetchedRange {
                    range: Some(head_range(key, 0)),
                    pairs: pairs.into(),
                    ..FetchedRange::default()
                };
                LoanLend { fetched_ranges: vec![fetched], ..LoanLend::default() }
            }
        }
    }

    /// Returns a record of the loan with the name `loan`, or `None` if it has not arrived.
    fn get(&self, loan: &[u8], name: &[u8], detail: Detail) -> Option<Option<Bytes>> {
        match &self.head {
            _ if key::parse_head(name).is_none() => self.records.get(name),
            _ if name != loan => self.heads.get(name, detail),
            Head::Known(head) => Some(head.clone()),
            Head::Outline(outline) if detail == Detail::Outline => Some(Some(outline.clone())),
            Head::Outline(_) | Head::Unknown => None,
        }
    }

    /// Returns true if all records of a range have arrived.
    fn has(&self, loan: &Bytes, range: &LoanRange, detail: Detail) -> bool {
        let covers = |fetched: &Fetched| fetched.covers(&range.from, &range.to);
        match range.listed_db {
            Some(db) => self.listings.get(&(db as u8)).is_some_and(covers),
            None if key::parse_head(&range.from).is_some() => self.get(loan, &range.from, detail).is_some(),
            None => covers(&self.records),
        }
    }

    /// Returns the open read request if it is overdue. Its answer may follow those for many other `loans`, and withheld records
    /// are requested together, up to the `charged` bytes.
    pub fn repeated_read(&mut self, (loans, charged): (usize, usize), now: Instant) -> Option<Body> {
        let backlog = charged.min(BACKLOG_BYTES_MAX) as u64;
        let bytes =
            |read: &LoanRead| if read.ranges.is_empty() { read.bytes.max(backlog) } else { read.bytes };
        let keys = |read: &LoanRead| loans + (read.ranges.len() + read.guesses.len()) / 4;
        let (read, sent_at) = self
            .read
            .as_mut()
            .filter(|(read, at)| now >= *at + repeat_after(bytes(read)) + handling_time(keys(read)))?;
        *sent_at = now;
        Some(Body::Read(read.clone()))
    }
}

/// Returns true if the records begin where the request does.
pub(super) fn is_answer(read: &LoanRead, fetched_ranges: &[FetchedRange]) -> bool {
    let Some(got) = fetched_ranges.first().and_then(|fetched| fetched.range.as_ref()) else { return false };
    let is_answered = |asked: &LoanRange| {
        asked.is_backward == got.is_backward
            && if asked.is_backward { asked.to == got.to } else { asked.from == got.from }
    };
    read.ranges.is_empty() || read.ranges.iter().any(is_answered)
}

/// Returns the bytes that a read request counts as until it is answered. Only the size of withheld records is known before.
fn charge_of(read: &LoanRead) -> usize {
    if read.ranges.is_empty() { read.bytes as usize } else { 0 }
}

/// Counts a further head record of a whole group, whose name and value have these bytes. Returns its charge.
fn charge_head(count: &mut usize, bytes: usize) -> usize {
    *count += 1;
    if *count > KEYS_MIN { bytes + HEAD_BYTES } else { bytes }
}

fn pairs(encoded: &Bytes) -> impl Iterator<Item = (Bytes, Bytes)> {
    let mut rest = &encoded[..];
    let mut next = move || take_bytes(&mut rest).ok().map(|bytes| encoded.slice_ref(bytes));
    std::iter::from_fn(move || next().zip(next()))
}

fn gap(loan: &Bytes, (from, to): (&[u8], &[u8]), direction: Direction, listed_db: Option<u8>) -> Gap {
    let from = Bytes::copy_from_slice(from);
    let to = Bytes::copy_from_slice(to);
    let is_backward = direction == Direction::Backward;
    Gap {
        loan: loan.clone(),
        range: LoanRange { from, to, is_backward, listed_db: listed_db.map(u32::from), head_bytes_max: 0 },
    }
}

/// Returns the gap of a scan that has stopped at `bound`. It reaches to the end of `range`.
fn gap_from(loan: &Bytes, bound: &[u8], range: Span<'_>, listed_db: Option<u8>) -> Gap {
    let rest = range.after((bound, bound));
    gap(loan, (rest.from, rest.to), range.direction, listed_db)
}

impl Home {
    pub(super) fn held(&self, name: &[u8]) -> Option<&Held> {
        self.requests.get(name)?.held.as_deref()
    }

    /// Returns the loans of all keys of a group, each with its name.
    fn held_groups(&self) -> impl Iterator<Item = (&Bytes, &Held)> {
        let of_groups = self.requests.iter().rev().take_while(|(name, _)| group_named_by(name).is_some());
        of_groups.filter_map(|(name, request)| Some((name, request.held.as_deref()?)))
    }

    /// Returns the name and the slots of each loan of all keys of a group.
    pub fn held_slots(&self) -> impl Iterator<Item = (&Bytes, &SlotSet)> {
        self.held_groups().map(|(name, held)| (name, &held.slots))
    }

    /// Returns the held loan that has a key, with its name: the key's own, or that of all keys of its group.
    fn holding(&self, name: &[u8]) -> Option<(&Bytes, &Held)> {
        let own = self
            .requests
            .get_key_value(name)
            .and_then(|(own, request)| Some((own, request.held.as_deref()?)));
        own.or_else(|| {
            let slot = key::slot_of_stored(name)?;
            self.held_groups().find(|(_, held)| held.slots.contains(slot))
        })
    }

    /// Returns the name of the held loan that has a key.
    pub fn loan_of(&self, name: &[u8]) -> Option<&Bytes> {
        self.holding(name).map(|(loan, _)| loan)
    }

    pub(super) fn owner_of(&self, part: &[u8]) -> Option<&Owner> {
        self.owners.get(part.first_chunk::<{ key::PART_PREFIX }>()?)
    }

    /// Returns true if further records of a loan are on their way.
    pub fn is_reading(&self, loan: &[u8]) -> bool {
        self.held(loan).is_some_and(|held| held.read.is_some())
    }

    /// Returns the bytes that are charged for a loan.
    pub fn bytes_of(&self, loan: &[u8]) -> usize {
        self.held(loan).map_or(0, |held| held.bytes)
    }

    /// Returns the bytes that are charged for all loans.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the lender of a key is out of memory, and true if its disk is full.
    pub fn lacks_room(&self, name: &[u8]) -> (bool, bool) {
        self.holding(name).map_or((false, false), |(_, held)| (held.is_out_of_memory, held.is_disk_full))
    }

    /// Returns the bytes of a key's first records that are neither here nor requested.
    pub fn withheld_bytes(&self, loan: &[u8]) -> usize {
        self.held(loan).map_or(0, |held| held.withheld_bytes)
    }

    /// Returns the number of requests for further records that a loan has taken.
    pub fn reads_of(&self, loan: &[u8]) -> usize {
        self.held(loan).map_or(0, |held| held.reads)
    }

    /// Returns the bounds of the ranges that the home lacks of the value with this part, unless they are more than `most`.
    pub fn lacking(&self, part: &[u8], most: usize) -> Option<Vec<(Bytes, Bytes)>> {
        let parts = key::parts(part, key::parse_part(part)?.id);
        self.held(&self.owner_of(part)?.loan)?.records.lacking(&parts.from, &parts.to, most)
    }

    /// Requests further records of a loan, unless an earlier request is not answered. One without ranges is charged at once.
    pub fn read(&mut self, name: &Bytes, read: LoanRead, outbox: &mut Outbox, now: Instant) {
        let Some(request) = self.requests.get_mut(name) else { return };
        let Some((held, lender)) =
            request.held.as_mut().filter(|held| held.read.is_none()).zip(request.lender)
        else {
            return;
        };
        let read =
            LoanRead { loan: Some(LoanName { key: name.clone(), request: request.id, id: held.id }), ..read };
        held.bytes += charge_of(&read);
        self.bytes += charge_of(&read);
        held.withheld_bytes = 0;
        held.reads += 1;
        outbox.at_once.push((lender, Body::Read(read.clone())));
        held.read = Some((read, now));
    }

    /// Sends a loan's request for records again, if its answer is overdue.
    pub fn repeat_read(&mut self, name: &Bytes, outbox: &mut Outbox, now: Instant) {
        let Some(request) = self.requests.get_mut(name) else { return };
        let read = request.held.as_mut().and_then(|held| held.repeated_read((1, 0), now));
        outbox.at_once.extend(request.lender.zip(read));
    }

    /// Adds records only if they answer the open read request. A second answer to an earlier one would make a waiting script ask
    /// twice for all that follows.
    pub fn add_awaited(&mut self, LoanRecords { loan, fetched_ranges }: LoanRecords) {
        let loan = loan.unwrap_or_default();
        let Some((read, _)) = self.held(&loan.key).and_then(|held| held.read.as_ref()) else { return };
        if is_answer(read, &fetched_ranges) {
            self.add_records(&loan, fetched_ranges);
        }
    }

    /// Adds records to a loan, if it is still held.
    pub fn add_records(&mut self, loan: &LoanName, fetched_ranges: Vec<FetchedRange>) {
        let held = self.requests.get_mut(&loan.key).and_then(|request| request.held.as_mut());
        let Some(held) = held.filter(|held| held.id == loan.id) else { return };
        let charged = held.read.take().map_or(0, |(read, _)| charge_of(&read));
        held.bytes -= charged;
        self.bytes -= charged;
        for FetchedRange { range, pairs: encoded, token, has_existed, is_outline, is_guess } in fetched_ranges
        {
            let Some(range) = range.filter(|range| range.from < range.to) else { continue };
            if !token.is_empty() {
                held.tokens.insert(range.from.clone(), (token, has_existed));
            }
            let detail = if is_outline { Detail::Outline } else { Detail::Whole };
            if held.has(&loan.key, &range, detail) {
                continue;
            }
            let is_head = range.listed_db.is_none() && key::parse_head(&range.from).is_some();
            let bytes = if is_head && range.from != loan.key {
                let record = pairs(&encoded).next().map(|(_, record)| record);
                let added = held.heads.add(&range.from, record.as_deref(), detail, is_guess);
                added.map_or(0, |bytes| charge_head(&mut self.charged_heads, bytes))
            } else {
                // A script can ask a whole group for any number of absent parts, whose names stay in memory.
                encoded.len() + group_named_by(&loan.key).map_or(0, |_| range.from.len() + range.to.len())
            };
            held.bytes += bytes;
            self.bytes += bytes;
            if let Some(db) = range.listed_db {
                held.listings.entry(db as u8).or_default().add(range.from, range.to, pairs(&encoded));
                continue;
            }
            for (name, value) in pairs(&encoded) {
                let Some(head) = key::parse_head(&name) else { continue };
                if let Some(parts) = Record::decode(value).ok().and_then(|record| record.parts(&name)) {
                    self.owners.insert(parts.from, Owner { loan: loan.key.clone(), db: head.db });
                    held.large_values.push(parts.from);
                }
            }
            if range.from == loan.key {
                held.head = Head::Known(pairs(&encoded).next().map(|(_, head)| head));
            } else if !is_head {
                held.records.add(range.from, range.to, pairs(&encoded));
            }
        }
    }

    /// Returns the memory of the guessed records that no command has used.
    pub fn unused_bytes(&self) -> usize {
        self.held_groups().map(|(_, held)| held.heads.unused_bytes).sum()
    }

    /// Charges a head record that a command has read, if it was only guessed so far.
    pub fn note_use(&mut self, name: &[u8], detail: Detail) {
        let of_groups = self.requests.iter_mut().rev().take_while(|(loan, _)| group_named_by(loan).is_some());
        for held in of_groups.filter_map(|(_, request)| request.held.as_deref_mut()) {
            if held.heads.unused_bytes > 0
                && key::slot_of_stored(name).is_some_and(|slot| held.slots.contains(slot))
                && self.written.layer.peek(name).is_none()
                && let Some(bytes) = held.heads.note_use(name, detail)
            {
                let bytes = charge_head(&mut self.charged_heads, bytes);
                held.bytes += bytes;
                self.bytes += bytes;
            }
        }
    }

    /// Returns true if a command has needed the head record of a key of a whole group, and it has at least this detail.
    pub fn is_used(&self, name: &[u8], detail: Detail) -> bool {
        self.holding(name).is_some_and(|(_, held)| held.heads.is_used(name, detail))
    }

    /// Returns the name of the held group of a key whose head record has not arrived with this detail.
    pub fn group_lacking(&self, name: &[u8], detail: Detail) -> Option<&Bytes> {
        let (loan, held) = self.holding(name)?;
        (group_named_by(loan).is_some() && held.heads.get(name, detail).is_none()).then_some(loan)
    }

    /// Counts a miss in a whole group, and returns the number of keys that its read request may guess.
    pub fn take_credit(&mut self, loan: &[u8]) -> usize {
        self.requests
            .get_mut(loan)
            .and_then(|request| request.held.as_mut())
            .map_or(0, |held| held.heads.take_credit())
    }

    /// Returns a head record or part. The parts of a value that was not lent are those that were written.
    pub fn get(&self, name: &[u8]) -> Lookup {
        self.look_up(name, Detail::Whole)
    }

    /// Returns a record like [`Self::get`], with at least this detail.
    pub fn look_up(&self, name: &[u8], detail: Detail) -> Lookup {
        if let Found::Here(value, _) = self.written.layer.get(name) {
            return Lookup::Known(value);
        }
        let part = key::parse_part(name);
        let (loan, held) = if part.is_some() {
            let Some(owner) = self.owner_of(name) else { return Lookup::Known(None) };
            (&owner.loan, self.held(&owner.loan))
        } else {
            let Some((loan, held)) = self.holding(name) else { return Lookup::NotHeld };
            if self.written.flushed & bit_of(key::place(name)[2]) != 0 {
                return Lookup::Known(None);
            }
            (loan, Some(held))
        };
        if let Some(value) = held.and_then(|held| held.get(loan, name, detail)) {
            return Lookup::Known(value);
        }
        if let Some(part) = part {
            return Lookup::Gap(gap(
                loan,
                (name, &key::parts(name, part.id).to[..]),
                Direction::Forward,
                None,
            ));
        }
        let takes_outline = detail == Detail::Outline && group_named_by(loan).is_some();
        let range = head_range(name, if takes_outline { SHORT_BYTES as u32 } else { 0 });
        Lookup::Gap(Gap { loan: loan.clone(), range })
    }

    /// Returns the record of this name that each held group gives.
    pub fn replies_to(&self, name: &[u8]) -> impl Iterator<Item = Lookup> {
        self.held_groups().map(move |(loan, held)| match held.records.get(name) {
            Some(reply) => Lookup::Known(reply),
            None => Lookup::Gap(gap(loan, (name, &[name, &[0]].concat()), Direction::Forward, None)),
        })
    }

    /// Visits parts of one value. Returns the gap at which the scan has had to stop.
    pub fn scan_parts(&self, span: Span<'_>, visit: &mut Visit<'_>) -> Option<Gap> {
        let owner = self.owner_of(span.from);
        let records = owner.and_then(|owner| self.held(&owner.loan)).map(|held| &held.records);
        let bound = fetched::scan(records, &self.written.layer, span, visit)?;
        let parts = key::parts(span.from, key::parse_part(span.from)?.id);
        Some(gap_from(&owner?.loan, &bound, Span { from: &parts.from, to: &parts.to, ..span }, None))
    }

    /// Visits the head records of one database in slots that belong to a loan of all keys. Their values may end after the
    /// expiry time. Returns the gap at which the scan has had to stop.
    pub fn list(&self, loan: &Bytes, db: u8, span: Span<'_>, visit: &mut Visit<'_>) -> Option<Gap> {
        let nothing = Fetched::default();
        let listing = self.held(loan).and_then(|held| held.listings.get(&db)).unwrap_or(&nothing);
        let listing = (self.written.flushed & bit_of(db) == 0).then_some(listing);
        let bound = fetched::scan(listing, &self.written.layer, span, &mut |name, value| {
            let is_listed = key::parse_head(name).is_some_and(|head| head.db == db);
            if is_listed { visit(name, value) } else { ControlFlow::Continue(()) }
        })?;
        let all = key::all_slots();
        Some(gap_from(loan, &bound, Span { from: &all.from, to: &all.to, ..span }, Some(db)))
    }

    /// Returns the number of keys that a database has in the loans of all keys.
    pub fn key_count(&self, db: u8) -> u64 {
        let is_flushed = self.written.flushed & bit_of(db) != 0;
        let lent = self
            .held_groups()
            .filter(|_| !is_flushed)
            .filter_map(|(_, held)| held.key_counts.get(usize::from(db)));
        let heads = self
            .written
            .layer
            .points()
            .filter(|(name, _)| key::parse_head(name).is_some_and(|head| head.db == db));
        let was_lent = |name: &[u8]| {
            let held = self.holding(name).filter(|_| !is_flushed);
            held.is_some_and(|(loan, held)| held.get(loan, name, Detail::Outline).flatten().is_some())
        };
        let added =
            heads.map(|(name, value)| i64::from(value.get().is_some()) - i64::from(was_lent(name))).sum();
        lent.sum::<u64>().saturating_add_signed(added)
    }

    /// Flushes or swaps databases of all held keys. Returns the records that roll that back.
    pub fn change(&mut self, change: WideChange) -> Vec<Undo> {
        let flushed = match change {
            WideChange::FlushAll => u64::MAX,
            WideChange::Flush(db) => bit_of(self.written.databases().stored(db)),
            WideChange::Swap(..) | WideChange::Catalog(_) => 0,
        };
        let is_flushed = |name: &[u8]| {
            let owner = key::parse_part(name).and_then(|_| self.owner_of(name));
            flushed & bit_of(owner.map_or(key::place(name)[2], |owner| owner.db)) != 0
        };
        let gone = Vec::from_iter(
            self.written.layer.points().map(|(name, _)| name.clone()).filter(|name| is_flushed(name)),
        );
        let mut undo = vec![self.written.change(change)];
        undo.extend(gone.iter().map(|name| self.written.set(name, None)));
        undo
    }

    /// Returns true if a held key has not changed since the WATCH token `given` was issued.
    pub fn is_current(&self, name: &[u8], given: &[u8], exists: bool) -> bool {
        let token = self.loan_of(name).and_then(|loan| self.held(loan)?.tokens.get(name));
        token.is_some_and(|(token, has_existed)| token == given && (exists || !has_existed))
            && self.written.layer.peek(name).is_none()
            && self.written.flushed == 0
            && self.written.swaps.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_answer_among_more_than_a_mailbox_takes_is_soon_requested_again() {
        let (mut held, now) = (Held::new(&LoanLend::default()), Instant::now());
        held.read = Some((LoanRead { bytes: 15_000, ..LoanRead::default() }, now));
        let backlog = (7000, 7000 * 15_000);
        assert!(held.repeated_read(backlog, now + Duration::from_secs(1)).is_none());
        assert!(held.repeated_read(backlog, now + Duration::from_secs(2)).is_some());
    }
}
