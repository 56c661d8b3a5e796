//! The views of a job, which lie on a snapshot and have an overlay of their own (docs/internals/jobs.md).
//!
//! Nothing of that overlay is proposed. The evaluator gets its records as *changes*, and derives sizes, counts and indexes from them.

use std::{cell::Cell, ops::ControlFlow, sync::Arc, time::Duration};

use bytes::Bytes;
use datatypes::{Record, StoreError, Usage, key, kv::Visit};
use hashbrown::HashSet;

use super::{Lookups, Meter, Overlay, Pending, Stop, Tag, View, cursor_cache::CursorCache};
use crate::{
    engine::EngineError,
    group::{
        jobs::{Link, Stage, records::Slice},
        loans::{Gap, KeySet, Loans},
        store::{
            Direction, Span,
            memory::{Found, Key, Layer},
            state::GroupState,
        },
    },
};

/// The bytes that the reads of a job bring into the block cache, so that a long one does not displace what others need.
const CACHED_BYTES_MAX: usize = 4 << 20;
/// The least bytes of borrowed records that a job asks for, and the divisor of its memory that gives the most that it keeps.
const READ_BYTES_MIN: usize = 1 << 10;
const BORROWED_DIVISOR: u64 = 4;
/// The most accesses to keys that a job reports.
const ACCESSES_MAX: usize = 1024;

/// An access to the key with this head record, or a replacement of what is known about its use.
pub type Access = (Bytes, Option<Usage>);

/// The part of an overlay that only a job has.
pub struct Job {
    pub link: Arc<Link>,
    /// The place for the parts of new values; `None` if the job only reads.
    pub stage: Option<Stage>,
    pub(super) search_timeout: Duration,
    /// The bytes of borrowed records that the job asks for at once.
    read_bytes: usize,
    accesses: Vec<Access>,
    /// The hashes of the keys that a job has used which writes, and holds all keys.
    pub used_keys: Option<HashSet<u64>>,
    cached_bytes: Cell<usize>,
}

impl Job {
    pub fn new(link: Arc<Link>, stage: Option<Stage>, search_timeout: Duration, slice_bytes: usize) -> Self {
        Self {
            link,
            stage,
            search_timeout,
            read_bytes: (slice_bytes / 4).max(READ_BYTES_MIN),
            accesses: Vec::new(),
            used_keys: None,
            cached_bytes: Cell::new(0),
        }
    }

    pub(super) fn note_access(&mut self, head: &[u8], usage: Option<Usage>) {
        if self.accesses.len() < ACCESSES_MAX {
            self.accesses.push((Bytes::copy_from_slice(head), usage));
        }
    }

    /// Looks up a key as [`GroupState::get`] does.
    pub(super) fn get(&self, state: &GroupState, stored: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if self.cached_bytes.get() >= CACHED_BYTES_MAX {
            return state.get_once(stored);
        }
        let value = state.get(stored)?;
        self.cached_bytes.update(|bytes| bytes + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    /// Scans a state as [`GroupState::scan`] does.
    pub(super) fn scan(
        &self,
        state: &GroupState,
        layer: &Layer<Tag>,
        span: Span<'_>,
        visit: &mut Visit<'_>,
    ) -> Result<u64, EngineError> {
        let mut passed = 0;
        let bound: Key;
        let mut rest = span;
        if self.cached_bytes.get() < CACHED_BYTES_MAX {
            let mut next = None;
            passed = state.scan(layer, span, &mut |stored, value| {
                if self.cached_bytes.get() >= CACHED_BYTES_MAX {
                    next = Some(match span.direction {
                        Direction::Forward => stored.into(),
                        Direction::Backward => super::scans::successor(stored),
                    });
                    return ControlFlow::Break(());
                }
                self.cached_bytes.update(|bytes| bytes + stored.len() + value.len());
                visit(stored, value)
            })?;
            let Some(next) = next else { return Ok(passed) };
            bound = next;
            rest = span.after((&bound, &bound));
        }
        Ok(passed + state.scan_with(state.db().reader().once(), layer, rest, visit)?)
    }
}

impl View<'_> {
    /// Stops the command if it is a job. Returns true in that case.
    pub(super) fn needs_leader(&self) -> bool {
        self.overlay.job.iter().for_each(|_| self.overlay.meter.stop(Stop::NeedsLeader));
        self.overlay.job.is_some()
    }

    /// Returns the link of the job to which the command belongs.
    pub fn job(&self) -> Option<&Arc<Link>> {
        self.overlay.job.as_ref().map(|job| &job.link)
    }

    #[inline]
    pub(super) fn stage(&mut self) -> Option<&mut Stage> {
        self.overlay.job.as_mut()?.stage.as_mut()
    }

    /// Waits for the borrowed records that a job lacks.
    pub(super) fn fetch(&mut self, gap: &Gap) -> Result<(), StoreError> {
        let Overlay { job, loans, meter, .. } = &mut *self.overlay;
        let job = job.as_ref().expect("only a job waits for records");
        let kept_max = (self.progress.rules.limits.command_bytes / BORROWED_DIVISOR) as usize;
        // The messages are allocated by one thread and freed by another, so the allocator's counters would be wrong.
        let usage = self.quota.usage();
        let growth = meter
            .spend(1)
            .then(|| loans.fill(gap, (job.read_bytes, kept_max), |read| job.link.fetch(read)))
            .flatten();
        self.quota.exempt_since(usage.wrapping_add_signed(growth.unwrap_or(0) as i64));
        if growth.is_none() {
            meter.stop(Stop::Cancelled);
            return self.fail_overfull();
        }
        Ok(())
    }

    /// Notes the use of a record by a job.
    pub(super) fn note_use(&mut self, stored: &[u8]) {
        if let Some(hash) = self.hash_of_head(stored)
            && let Some(used) = self.overlay.job.as_mut().and_then(|job| job.used_keys.as_mut())
        {
            used.insert(hash);
        }
    }

    /// Stages a put. Returns false if it must go into the overlay instead.
    pub(super) fn put_staged(&mut self, stored: &[u8], value: &[u8]) -> bool {
        let Overlay { job, layer, lengths, scan_cache, .. } = &mut *self.overlay;
        let Some(stage) = job.as_mut().and_then(|job| job.stage.as_mut()) else { return false };
        if !stage.takes(stored, value.len()) || !matches!(layer.get(stored), Found::Below) {
            return false;
        }
        let is_new = lengths.replace(stored, Some(value.len())) == Some(None);
        self.quota.exempt(|| {
            if let Some(parts) = stage.put(stored, value, is_new) {
                scan_cache.forget(&parts.from, &parts.to);
            }
        });
        true
    }

    /// Returns true if a record or the beginning of a range is of a staged value, which the stage can then read.
    pub(super) fn prepare_staged(&mut self, stored: &[u8]) -> Result<bool, StoreError> {
        let stage = self.overlay.job.as_mut().and_then(|job| job.stage.as_mut());
        let Some(stage) = stage.filter(|stage| stage.has(stored)) else { return Ok(false) };
        self.quota.exempt(|| stage.make_readable());
        if stage.readable().is_none() {
            self.overlay.meter.stop(Stop::Cancelled);
            return self.fail_overfull();
        }
        Ok(true)
    }

    /// Returns a record that the overlay lacks, or `None` if it is not of a staged value.
    pub(super) fn get_staged(&mut self, stored: &[u8]) -> Result<Option<Option<Bytes>>, StoreError> {
        if !self.prepare_staged(stored)? {
            return Ok(None);
        }
        let value = self.stage().and_then(|stage| stage.readable()).map(|state| state.get(stored));
        value.transpose().map_err(|error| self.unreadable(error))
    }

    /// Scans the parts of a staged value that is [prepared](Self::prepare_staged).
    pub(super) fn scan_staged(&self, span: Span<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let Overlay { job, layer, .. } = &*self.overlay;
        let job = job.as_ref().expect("only a job stages values");
        let state = job.stage.as_ref().and_then(Stage::readable).expect("the stage is readable");
        job.scan(state, layer, span, visit).map(drop).map_err(|error| self.unreadable(error))
    }
}

impl Pending {
    /// Returns the overlay for a job of this leader, which may use these keys.
    pub fn for_job(&mut self, mut job: Job, mut loans: Loans, keys: &KeySet) -> Box<Self> {
        let mut own = Box::<Self>::default();
        if let KeySet::Only(hashes) = keys {
            loans.hold(0, KeySet::AllBut(hashes.clone()), true);
        } else if job.stage.is_some() {
            job.used_keys = Some(HashSet::new());
        }
        if matches!(keys, KeySet::All) {
            own.overlay.cursors = self.overlay.cursors.clone();
        }
        *own.journal() = self.journal().for_job();
        own.overlay.loans = loans;
        own.overlay.facts = self.overlay.facts.for_job();
        own.overlay.indexing.planted = self.overlay.indexing.planted;
        own.overlay.meter = Meter::of_job(job.link.clone());
        own.overlay.job = Some(Box::new(job));
        own
    }

    /// Returns the job whose overlay this is.
    #[inline]
    pub fn job(&mut self) -> Option<&mut Job> {
        self.overlay.job.as_deref_mut()
    }

    pub fn cursors(&mut self) -> &mut CursorCache {
        &mut self.overlay.cursors
    }

    pub fn take_accesses(&mut self) -> Vec<Access> {
        self.job().map(|job| std::mem::take(&mut job.accesses)).unwrap_or_default()
    }

    /// Adds the lookups and accesses of a job to the leader's.
    pub fn count_job(&mut self, lookups: Lookups, accesses: &[Access], now_ms: u64) {
        self.overlay.lookups.hits += lookups.hits;
        self.overlay.lookups.misses += lookups.misses;
        for (head, usage) in accesses {
            match usage {
                Some(usage) => self.overlay.usage.set(head, now_ms, *usage),
                None => self.overlay.usage.record(head, now_ms),
            }
        }
    }

    /// Returns the records that a job has put beside the keys.
    pub fn system_records(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let points = self.overlay.layer.points().filter(|(stored, _)| key::slot_of_stored(stored).is_none());
        points.filter_map(|(stored, value)| Some((&stored[..], value.get()?)))
    }

    /// Adds a job's changes to `slice`, and calls `added` after each. A head record follows all parts, so that the indexes are
    /// updated from whole values. Staged values that no head record names are deleted.
    pub fn write_changes(
        &mut self,
        slice: &mut Slice,
        mut added: impl FnMut(&mut Slice),
    ) -> Result<(), StoreError> {
        let mut unnamed = self.job().and_then(|job| job.stage.take()).map(Stage::finish).unwrap_or_default();
        let layer = &self.overlay.layer;
        for (from, to) in layer.cleared().filter(|(from, _)| key::slot_of_stored(from).is_some()) {
            slice.delete_range(from, to);
            added(slice);
        }
        let mut heads = Vec::new();
        for (stored, value) in layer.sorted().filter(|(stored, _)| key::slot_of_stored(stored).is_some()) {
            if key::parse_head(stored).is_some() {
                heads.push((stored, value));
            } else {
                slice.set(stored, value);
                added(slice);
            }
        }
        for (stored, value) in heads {
            if let Some(value) = value.filter(|_| !unnamed.is_empty())
                && let Some(id) = Record::decode(Bytes::copy_from_slice(value))?.collection_id()
            {
                unnamed.remove(&id);
            }
            slice.set(stored, value);
            added(slice);
        }
        for parts in unnamed.into_values() {
            slice.delete_range(&parts.from, &parts.to);
            added(slice);
        }
        Ok(())
    }
}
