//! A view in which a command is tried against memory alone, to learn what it would read from the disk.
//!
//! A record that is not in memory counts as missing, and writes are dropped, so the command's result means nothing.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{
    Accesses, DatabaseMap, Events, Journal, ScanContext, WriteRules,
    kv::{Kv, KvMut, StoreError, Visit},
};
use topology::Slot;

use super::memory_quota::{MemoryQuota, QuotaGuard};
use super::{Overlay, Tag, scan_cache::Pair};
use crate::{
    engine::Miss,
    group::store::{Direction, Span, memory::Found, state::GroupState},
};

/// The work after which a dry run gives up on a command, in pairs read.
const PAIRS_MAX: usize = 4096;
/// The bytes of a value that count as one more pair.
const BYTES_PER_PAIR: usize = 4 << 10;
/// The pairs that are fetched of a range, beyond four times as many as were found in memory.
const RANGE_PAIRS_MIN: usize = 128;

/// The dry run of the commands of one batch.
pub struct DryRun<'a> {
    state: &'a GroupState,
    overlay: &'a mut Overlay,
    pairs_left: usize,
    /// True if the next write has announced the length of the record that it replaces.
    knows_length: bool,
    pub misses: Vec<Miss>,
    _quota_guard: QuotaGuard,
}

impl<'a> DryRun<'a> {
    pub(super) fn new(state: &'a GroupState, overlay: &'a mut Overlay, command_bytes: u64) -> Self {
        let _quota_guard = QuotaGuard::begin(MemoryQuota::new(command_bytes));
        Self { state, overlay, pairs_left: 0, knows_length: false, misses: Vec::new(), _quota_guard }
    }

    /// Begins the dry run of a command with this many arguments.
    pub fn begin(&mut self, args: usize) {
        self.pairs_left = PAIRS_MAX + 2 * args;
    }

    fn scan_in(&mut self, span: Span<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        if span.is_empty() {
            return Ok(());
        }
        let Self { state, overlay, pairs_left, misses, .. } = self;
        let layer = &overlay.layer;
        let mut visited = 0;
        let mut visit = |key: &[u8], value: &[u8]| {
            *pairs_left = pairs_left.saturating_sub(1 + value.len() / BYTES_PER_PAIR);
            visited += 1;
            if *pairs_left == 0 { ControlFlow::Break(()) } else { visit(key, value) }
        };
        let gap = overlay.scan_cache.scan(span, &mut |(key, value): Pair<'_>| match value {
            Some(value) => visit(key, value),
            None => visit(key, &lookup(layer.get(key), state, key, misses).unwrap_or_default()),
        });
        if let Some(gap) = gap {
            let rest = span.after((&gap.resume, &gap.resume));
            if state.scan_with(state.db().reader().cached_only(), layer, rest, &mut visit).is_err() {
                let is_backward = span.direction == Direction::Backward;
                let pairs = RANGE_PAIRS_MIN + 4 * visited;
                misses.push(Miss::Range { from: rest.from.into(), to: rest.to.into(), is_backward, pairs });
                return Err(StoreError::NotCached);
            }
        }
        self.spend(1)
    }

    fn spend(&mut self, pairs: usize) -> Result<(), StoreError> {
        self.pairs_left = self.pairs_left.saturating_sub(pairs);
        if self.pairs_left > 0 { Ok(()) } else { Err(StoreError::LimitExceeded) }
    }
}

/// Returns the value of a key for which the overlay has `above`, or records a miss. A patch is ignored.
fn lookup(above: Found<Tag>, state: &GroupState, key: &[u8], misses: &mut Vec<Miss>) -> Option<Bytes> {
    match above {
        Found::Here(value, tag) if tag.kept.is_none() => value,
        _ => state.try_from_memory(key).unwrap_or_else(|| {
            misses.push(Miss::Key(key.into()));
            None
        }),
    }
}

impl Kv for DryRun<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.spend(1)?;
        let value = lookup(self.overlay.layer.get(key), self.state, key, &mut self.misses);
        self.spend(value.as_ref().map_or(0, |value| value.len() / BYTES_PER_PAIR))?;
        Ok(value)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_in(Span::forward(from, to), visit)
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_in(Span::backward(from, to), visit)
    }

    fn databases(&self) -> DatabaseMap<'_> {
        self.overlay.databases(self.state).0
    }

    fn key_count(&self, db: u8) -> u64 {
        self.state.applied.key_counts.of(db)
    }

    fn key_counts_in(&self, db: u8, slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        self.state.key_counts_in(db, slots)
    }
}

/// A real write reads the old record, to learn its size, unless it is told.
impl KvMut for DryRun<'_> {
    fn put(&mut self, key: Bytes, _: Bytes) {
        self.delete(key);
    }

    fn delete(&mut self, key: Bytes) {
        if !std::mem::take(&mut self.knows_length) && datatypes::key::parse_part(&key).is_some() {
            let _ = self.get(&key);
        }
    }

    fn note_length(&mut self, _: &[u8], _: Option<usize>) {
        self.knows_length = true;
    }

    fn share(&self, _: &[u8]) -> Bytes {
        Bytes::new()
    }

    fn delete_range(&mut self, _: Bytes, _: Bytes) {}

    fn swap_numbers(&mut self, _: u8, _: u8) -> bool {
        true
    }

    fn add_key_count(&mut self, _: Slot, _: u8, _: i64) {}

    fn clear_key_count(&mut self, _: (u16, u16), _: u8, _: u64) {}
}

impl Accesses for DryRun<'_> {}

impl Journal for DryRun<'_> {
    fn write_rules(&self) -> WriteRules {
        WriteRules::default()
    }
}

impl Events for DryRun<'_> {}

impl ScanContext for DryRun<'_> {
    fn load_bookmark(&self, number: u64) -> Option<Bytes> {
        self.overlay.cursors.get(number)
    }
}
