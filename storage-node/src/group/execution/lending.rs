//! The lender's work on its store: it reads the records that a home asks for, and writes the changes that it returns.

use std::ops::ControlFlow;

use bytes::Bytes;
use commands::{CommandError, indexes::answer_home, wire::put_bytes};
use datatypes::{
    DatabaseMap, Kv, KvMut, ReadView, Record, Savepoints as _, ScanContext as _, Slot, StoreError, database,
    key,
    moving::{self, Renumbering},
    size::pair_bytes,
    slots, swap,
};
use proto::v1::{
    FetchedRange, LoanLend, LoanName, LoanRange, LoanRead, LoanRecords, LoanReturn, MemoryUse, OpenReturn,
};
use resp::Reply;
use search::Catalog;
use topology::moves::MoveStage;

use super::{Evaluated, Execution, SLICE};
use crate::group::{
    loans::{
        changes::{ReturnedChanges, ReturnedRecord, Slices, bit_of},
        group_named_by, request_in,
    },
    move_record::MoveRecord,
    view::{Cause, View},
};

/// The bytes of a large value's parts that are lent with its head record.
const FIRST_BYTES: usize = 16 << 10;
/// The bytes after which the answer to a request for further records ends.
const READ_BYTES_MAX: usize = 16 << 20;
/// The bytes of a head record that have its type and expiry.
const LISTED_BYTES: usize = 9;

/// Returns the records of a range, up to the first that begins after `bytes`.
fn read_range(
    view: &mut dyn ReadView,
    mut range: LoanRange,
    bytes: usize,
) -> Result<FetchedRange, StoreError> {
    if range.listed_db.is_none() && key::parse_part(&range.from).is_none() {
        return read_head_range(view, range);
    }
    let own = view.databases().0.to_vec();
    let inward = Renumbering { from: DatabaseMap::default(), to: DatabaseMap(&own) };
    let outward = Renumbering { from: inward.to, to: inward.from };
    let mut pairs = Vec::new();
    let mut stop = None;
    let mut visit = |stored: &[u8], value: &[u8]| {
        let name = outward.key(Bytes::copy_from_slice(stored));
        if !pairs.is_empty() && pairs.len() >= bytes {
            stop = Some(name);
            return ControlFlow::Break(());
        }
        put_bytes(&mut pairs, &name);
        put_bytes(
            &mut pairs,
            if range.listed_db.is_some() { &value[..value.len().min(LISTED_BYTES)] } else { value },
        );
        ControlFlow::Continue(())
    };
    let from = inward.key(range.from.clone());
    let to = inward.key(range.to.clone());
    let mut scan = |view: &mut dyn ReadView, from: &[u8], to: &[u8]| {
        let mut flow = ControlFlow::Continue(());
        let mut visit = |stored: &[u8], value: &[u8]| {
            flow = visit(stored, value);
            flow
        };
        match range.is_backward {
            _ if from >= to => {}
            true => view.scan_back(from, to, &mut visit)?,
            false => view.scan(from, to, &mut visit)?,
        }
        Ok::<_, StoreError>(flow)
    };
    if let Some(db) = range.listed_db {
        let db = inward.to.stored(db as u8);
        let scope = view.scope();
        let mut used = slots::used_slots(view, &scope, db)?;
        if range.is_backward {
            used.reverse();
        }
        for heads in used.into_iter().map(|slot: Slot| key::heads_of_slot(slot, db)) {
            if scan(view, (&from[..]).max(&heads.from), (&to[..]).min(&heads.to))?.is_break() {
                break;
            }
        }
    } else {
        _ = scan(view, &from, &to)?;
    }
    match stop {
        Some(name) if range.is_backward => range.from = [&name[..], &[0]].concat().into(),
        Some(name) => range.to = name,
        None => {}
    }
    Ok(FetchedRange { range: Some(range), pairs: pairs.into(), ..FetchedRange::default() })
}

/// Returns the head record with which a range begins, or its outline if that suffices.
fn read_head_range(view: &mut dyn ReadView, range: LoanRange) -> Result<FetchedRange, StoreError> {
    let mut fetched = FetchedRange::default();
    if let Some(head) = head_of(view, &range.from)? {
        let is_long = range.head_bytes_max > 0 && head.len() > range.head_bytes_max as usize;
        let outline = if is_long { Record::decode(head.clone())?.outline() } else { None };
        fetched.is_outline = outline.is_some();
        fetched.pairs = pair(&range.from, &outline.unwrap_or(head));
    }
    Ok(FetchedRange { range: Some(range), ..fetched })
}

/// Encodes one record of a fetched range.
fn pair(name: &[u8], value: &[u8]) -> Bytes {
    let mut pair = Vec::with_capacity(name.len() + value.len() + 2 * size_of::<u32>());
    put_bytes(&mut pair, name);
    put_bytes(&mut pair, value);
    pair.into()
}

/// Adds guessed head records to an answer while it has at most `bytes_max`. An unreadable one ends them without an error.
fn add_guesses(
    view: &mut dyn ReadView,
    found: &mut Vec<FetchedRange>,
    guesses: Vec<LoanRange>,
    bytes_max: usize,
) {
    let mut total = bytes_of(found);
    for range in guesses {
        let Ok(fetched) = read_head_range(view, range) else { return };
        total += fetched.pairs.len();
        if total > bytes_max {
            return;
        }
        found.push(FetchedRange { is_guess: true, ..fetched });
    }
}

/// Returns the first records of each range, about `bytes` in all. Where the ranges are dense, they become one long scan.
/// No range begins after `bytes_max`.
fn read_ranges(
    view: &mut dyn ReadView,
    mut ranges: Vec<LoanRange>,
    bytes: usize,
    bytes_max: usize,
) -> Result<Vec<FetchedRange>, StoreError> {
    let kind = |range: &LoanRange| (range.listed_db, range.is_backward);
    ranges.sort_by(|a, b| (kind(a), &a.from, &a.to).cmp(&(kind(b), &b.from, &b.to)));
    ranges.dedup();
    let share = bytes / ranges.len().max(1);
    let mut saved = 0;
    let mut total = 0;
    let mut found = Vec::<FetchedRange>::new();
    for range in ranges {
        saved += share;
        let last =
            found.last().and_then(|last| last.range.as_ref()).filter(|last| kind(last) == kind(&range));
        if total < bytes_max && (range.is_backward || last.is_none_or(|last| last.to <= range.from)) {
            let next = read_range(view, range, std::mem::take(&mut saved))?;
            total += next.pairs.len();
            found.push(next);
        }
    }
    Ok(found)
}

/// Returns a head record with the database numbers that clients select.
fn head_of(view: &mut dyn ReadView, name: &Bytes) -> Result<Option<Bytes>, StoreError> {
    let stored = Renumbering { from: DatabaseMap::default(), to: view.databases() }.key(name.clone());
    let head = view.get(&stored)?;
    head.map(|head| Renumbering { from: view.databases(), to: DatabaseMap::default() }.value(name, head))
        .transpose()
}

/// Returns the first records of a key: a range with its head record, and for a large value one with its first parts.
fn read_first_ranges(
    view: &mut dyn ReadView,
    name: &Bytes,
    head: Option<&Bytes>,
) -> Result<Vec<FetchedRange>, StoreError> {
    let range = |from: Bytes, to: Vec<u8>| LoanRange { from, to: to.into(), ..LoanRange::default() };
    let pairs = head.map(|head| pair(name, head)).unwrap_or_default();
    let only_head = Some(range(name.clone(), [&name[..], &[0]].concat()));
    let mut fetched_ranges = vec![FetchedRange { range: only_head, pairs, ..FetchedRange::default() }];
    if let Some(parts) = head.cloned().map(Record::decode).transpose()?.and_then(|record| record.parts(name))
    {
        let all = range(Bytes::copy_from_slice(&parts.from), parts.to.to_vec());
        fetched_ranges.push(read_range(view, all, FIRST_BYTES)?);
    }
    Ok(fetched_ranges)
}

fn bytes_of(fetched_ranges: &[FetchedRange]) -> usize {
    fetched_ranges.iter().map(|fetched| fetched.pairs.len()).sum()
}

/// Writes the changes of a return.
fn apply(view: &mut View<'_>, changes: ReturnedChanges) -> Result<(), StoreError> {
    let own = view.databases().0.to_vec();
    let inward = Renumbering { from: DatabaseMap::default(), to: DatabaseMap(&own) };
    if changes.flushed != 0 {
        let flushed =
            database::all().filter(|db| changes.flushed & bit_of(*db) != 0).map(|db| inward.to.stored(db));
        let scope = view.scope();
        slots::flush(view, &scope, &Vec::from_iter(flushed))?;
    }
    changes.ranges.into_iter().for_each(|(from, to)| view.delete_range(inward.key(from), inward.key(to)));
    let mut catalog = None;
    for ReturnedRecord { name, value, number } in changes.records {
        if name == Catalog::KEY {
            catalog = value;
            continue;
        }
        let value = value.map(|value| inward.value(&name, value)).transpose()?;
        let stored = inward.key(name);
        moving::write(view, stored.clone(), value, false)?;
        number.into_iter().for_each(|number| view.renumber_document(&stored, number));
    }
    changes.swaps.into_iter().try_for_each(|(a, b)| swap_anyhow(view, a, b))?;
    catalog.map_or(Ok(()), |record| Catalog::adopt(view, &record))
}

/// Runs a read that sees the changes of these returns, although the group has not taken them back.
pub(super) fn read_with(
    returns: &[OpenReturn],
    mut view: View<'_>,
    read: impl FnOnce(&mut View<'_>) -> Result<Reply, CommandError>,
) -> Evaluated {
    let shown = returns.iter().try_for_each(|open| {
        view.look_for_indexes();
        apply(&mut view, decode(&open.changes)?)
    });
    let result = shown.map_err(CommandError::from).and_then(|()| read(&mut view));
    view.finish_read(result)
}

fn decode(changes: &Bytes) -> Result<ReturnedChanges, StoreError> {
    ReturnedChanges::decode(changes).map_err(|_| StoreError::Corrupt("return"))
}

/// Swaps two databases of any size. If the group is in a move and cannot rewrite them, the move's copy begins again.
fn swap_anyhow(view: &mut View<'_>, a: u8, b: u8) -> Result<(), StoreError> {
    view.savepoint();
    if matches!(swap::swap(view, a, b), Ok(true)) && !view.is_overfull() {
        view.release();
        return Ok(());
    }
    view.roll_back();
    view.exchange_numbers(a, b);
    let mut record = MoveRecord::read(view)?;
    if record.stage == MoveStage::Receiving {
        // No source has these numbers.
        record.position.databases = Bytes::from_static(&[u8::MAX]);
        record.write(view);
    }
    Ok(())
}

impl Execution<'_> {
    fn reading<T>(
        &mut self,
        work: impl FnOnce(&mut dyn ReadView) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.pending.read(self.state, work).0
    }

    fn with_token(&self, mut fetched: FetchedRange) -> FetchedRange {
        let token = fetched.range.as_ref().and_then(|range| self.observers.watches.token_of(&range.from));
        if let Some((token, has_existed)) = token {
            (fetched.token, fetched.has_existed) = (Bytes::copy_from_slice(&token), has_existed);
        }
        fetched
    }

    /// Returns the message that hands a loan over. It reports the group's `memory_use`.
    pub fn lend(&mut self, loan: LoanName, memory_use: Option<MemoryUse>) -> Result<LoanLend, StoreError> {
        let maxmemory = self.facts.settings.maxmemory;
        // The home has a newer allowance, and so judges whether all groups together exceed the bound.
        let is_out_of_memory = memory_use.is_some_and(|it| it.bytes > maxmemory && !it.can_evict);
        let is_disk_full = self.disk.is_full();
        let mut lend = LoanLend { is_out_of_memory, is_disk_full, memory_use, ..LoanLend::default() };
        let name = &loan.key;
        let served = self.routing.slots();
        let time_ms = self.time_ms;
        if group_named_by(name).is_some() {
            self.pending.read_stamps().note_all();
            lend.slots = served.to_bytes().into();
            lend.stored_bytes_max = memory_use.map_or(0, |it| it.bytes);
            let databases = 0..self.facts.settings.databases;
            lend.key_counts = self.reading(|view| {
                let scope = view.scope();
                let own = view.databases().0.to_vec();
                databases.map(|db| slots::key_count(view, &scope, DatabaseMap(&own).stored(db))).collect()
            })?;
            return Ok(LoanLend { loan: Some(loan), ..lend });
        }
        self.pending.read_stamps().note(name);
        let bytes_max = self.pending.loans().lender().bytes_max(name);
        let slot = key::slot_of_head(name).number();
        let slot_bytes = memory_use.map(|_| self.state.sizes.of(slot, slot));
        let fetched_ranges = self.reading(|view| {
            let head = head_of(view, name)?;
            let mut fetched_ranges = read_first_ranges(view, name, head.as_ref())?;
            let Some(head) = head else { return Ok(fetched_ranges) };
            view.record_write(&key::in_database(name, view.databases().stored(name[2])), time_ms);
            if let Some(slot_bytes) = slot_bytes {
                // Only the slot of a large value has a known size.
                let bytes = if fetched_ranges.len() > 1 { slot_bytes } else { pair_bytes(name, head.len()) };
                lend.stored_bytes_max = bytes.try_into().unwrap_or(0);
            }
            let carried = if head.len() > bytes_max {
                lend.outline = Record::decode(head)?.outline().unwrap_or_default();
                0
            } else if head.len() + bytes_of(&fetched_ranges[1..]) > bytes_max {
                1
            } else {
                fetched_ranges.len()
            };
            lend.withheld_bytes = bytes_of(&fetched_ranges[carried..]).try_into().unwrap_or(u32::MAX);
            fetched_ranges.truncate(carried);
            Ok(fetched_ranges)
        })?;
        lend.fetched_ranges = fetched_ranges.into_iter().map(|fetched| self.with_token(fetched)).collect();
        Ok(LoanLend { loan: Some(loan), ..lend })
    }

    /// Returns the further records of a loan that its home asks for.
    pub fn read_lent(
        &mut self,
        LoanRead { loan, ranges, bytes, bytes_max, guesses, guess_bytes_max }: LoanRead,
    ) -> Result<LoanRecords, StoreError> {
        let bytes_max = if bytes_max == 0 { READ_BYTES_MAX } else { READ_BYTES_MAX.min(bytes_max as usize) };
        let time_ms = self.time_ms;
        let fetched_ranges = self.reading(|view| match &loan {
            Some(loan) if ranges.is_empty() && key::parse_head(&loan.key).is_some() => {
                let head = head_of(view, &loan.key)?;
                read_first_ranges(view, &loan.key, head.as_ref())
            }
            _ => {
                let (searches, ranges): (Vec<_>, _) =
                    ranges.into_iter().partition(|it| request_in(&it.from).is_some());
                let mut found = read_ranges(view, ranges, bytes_max.min(bytes as usize), bytes_max)?;
                let elapsed = view.stopwatch();
                for (at, range) in searches.into_iter().enumerate() {
                    // The home asks again for the rest.
                    if at > 0 && (elapsed() > SLICE || bytes_of(&found) >= bytes_max) {
                        break;
                    }
                    let reply = answer_home(view, request_in(&range.from).unwrap_or_default(), time_ms);
                    found.push(FetchedRange {
                        pairs: pair(&range.from, &reply),
                        range: Some(range),
                        ..FetchedRange::default()
                    });
                }
                for range in found.iter().filter(|it| !it.pairs.is_empty()).filter_map(|it| it.range.as_ref())
                {
                    if let Some(head) = key::parse_head(&range.from).filter(|_| range.listed_db.is_none()) {
                        view.record_write(
                            &key::in_database(&range.from, view.databases().stored(head.db)),
                            time_ms,
                        );
                    }
                }
                add_guesses(view, &mut found, guesses, bytes_max.min(guess_bytes_max as usize));
                Ok(found)
            }
        })?;
        Ok(LoanRecords {
            loan,
            fetched_ranges: fetched_ranges.into_iter().map(|fetched| self.with_token(fetched)).collect(),
        })
    }

    /// Returns the head record of one of the group's keys, as a home would get it.
    pub fn head_for_home(&mut self, name: &Bytes) -> Result<Option<Bytes>, StoreError> {
        self.reading(|view| head_of(view, name))
    }

    fn write_returned(&mut self, changes: ReturnedChanges) -> Result<(), StoreError> {
        let is_skipped = self.shared.settings.planted.has(planted::Bug::UnindexedReturn);
        let cause = if is_skipped { Cause::Conversion } else { Cause::Return };
        self.pending.write(self.state, cause, |view| apply(view, changes))
    }

    /// Writes the next slice of a long return, and ends its loans with the last. Returns the slices that are left.
    pub fn take_slice(&mut self, returned: &LoanReturn, mut slices: Slices) -> Result<Slices, StoreError> {
        self.begin_batch();
        let settings = &self.shared.settings;
        let slice = slices.take(settings.slice_records(), settings.slice_bytes);
        self.write_returned(slice.map_err(|_| StoreError::Corrupt("return"))?)?;
        if slices.is_empty() {
            let (loans, effects) = self.pending.loans_and_effects();
            loans.take_back(returned, effects);
        }
        self.notify_observers();
        Ok(slices)
    }

    /// Ends the loans of a return, with its changes if the group has them all. After an error nothing has changed.
    pub fn take_back(&mut self, returned: &LoanReturn) -> Result<(), StoreError> {
        self.begin_batch();
        let lender = self.pending.loans().lender();
        if !returned.changes.is_empty() && returned.loans.iter().all(|loan| lender.has(loan)) {
            self.write_returned(decode(&returned.changes)?)?;
        }
        let (loans, effects) = self.pending.loans_and_effects();
        loans.take_back(returned, effects);
        self.notify_observers();
        Ok(())
    }
}
