//! The deletions that no command asks for: the leader expires and evicts keys through the log.

use std::sync::atomic::Ordering;

use datatypes::{StoreError, expiry::Round};
use planted::Bug;
use proto::v1::Batch;
use tokio::time::Instant;

use super::Evaluator;
use crate::group::{
    EntrySeq,
    execution::Execution,
    queues::Incoming,
    schedule::ENTRY_BYTES_MAX,
    store::state::GroupState,
    view::{Cause, Pending},
};

/// The most expired keys that one entry deletes. An entry that writes more keys may delete as many as it
/// writes, so that expiry keeps up with any write rate.
const EXPIRE_PER_ENTRY: usize = 1000;

/// The result of the last search for expired keys, which says when the next search is needed.
#[derive(Default)]
pub struct ExpirySchedule {
    /// The entry that was pending when a search last found no expired key.
    checked_entry: EntrySeq,
    /// The group time before which no key expires, unless `checked_entry` or a later entry writes.
    next_ms: u64,
    /// The entry that reached its limit of deletions or bytes, so that the next one must look for expired keys.
    overdue: Option<EntrySeq>,
    /// The entry for whose long round this group has the node's permit.
    long_entry: Option<EntrySeq>,
}

impl ExpirySchedule {
    /// Returns true if an earlier entry has reached its limit of deletions, so that the pending one must go on.
    pub fn is_overdue(&self, pending: &Pending) -> bool {
        self.overdue.is_some_and(|entry_seq| entry_seq < pending.entry_seq())
    }

    /// Returns the milliseconds until the next key expires. Returns `None` if a key may have expired already,
    /// or something was written since the last search.
    pub fn quiet_for_ms(&self, pending: &Pending, now_ms: u64) -> Option<u64> {
        let is_unchanged = pending.is_empty() && self.checked_entry == pending.entry_seq();
        (is_unchanged && now_ms < self.next_ms).then(|| self.next_ms - now_ms)
    }
}

impl Evaluator {
    /// Gives the node's permit back if the entry of a long round is settled.
    pub(super) fn end_long_expiry(&mut self) {
        let has_ended = self.expiry.long_entry.take_if(|seq| self.proposals.is_settled(*seq)).is_some();
        if has_ended && self.shared.node.expiry_permit.end() {
            // This group goes on at its next tick, and the others at theirs.
            self.expiry.overdue = None;
        }
    }

    /// Deletes expired keys at a tick, or leaves them to the next entry if the pending one is full.
    pub(super) fn expire_on_tick(&mut self) {
        if self.barriers.is_closed() {
            self.barriers.has_missed_tick = true;
        } else if self.pending.len() < ENTRY_BYTES_MAX {
            self.expire_keys();
        } else {
            self.expiry.overdue.get_or_insert(self.pending.entry_seq());
        }
    }

    /// Adds a slice of evictions to the pending entry if the group exceeds its share of `maxmemory`. The next slice
    /// follows when that entry is settled.
    pub(super) fn evict_slice(&mut self) {
        let shared = self.shared.clone();
        self.without_batch(&shared.state.lock(), |mut execution| execution.evict_slice());
    }

    /// Retries the blocked commands with CLAIM for which a pending entry may have become idle.
    pub(super) fn claim_idle_entries(&mut self) {
        let due = self.observers.blocked.due(self.time.now_ms());
        if due.is_empty()
            || !self.state().has_room()
            || self.hold.is_some()
            || !self.executor.slot_states.all_serve()
        {
            return;
        }
        let shared = self.shared.clone();
        self.pending.set_observed(true);
        self.pending.effects().begin_batch();
        self.without_batch(&shared.state.lock(), |mut execution| execution.serve(due.into_iter().collect()));
    }

    /// Runs work that belongs to no batch, and holds the replies to the blocked commands that it serves.
    pub(super) fn without_batch<T>(
        &mut self,
        state: &GroupState,
        work: impl FnOnce(Execution<'_>) -> T,
    ) -> T {
        let result = work(self.execution(state, &Incoming::new(Batch::default(), self.no_stream.clone())));
        self.hold_served();
        result
    }

    /// Locks the state and adds the deletion of expired keys to the pending entry, unless a long round is under way.
    pub(super) fn expire_keys(&mut self) {
        if self.expiry.long_entry.is_some() || !self.shared.node.expiry_permit.is_free(Instant::now()) {
            return;
        }
        let shared = self.shared.clone();
        let ignored =
            shared.settings.planted.has(Bug::HiddenExpiry).then(|| self.pending.replace_hidden_slots(None));
        self.expire(&shared.state.lock());
        if let Some(hidden) = ignored {
            self.pending.replace_hidden_slots(hidden);
        }
    }

    /// Adds the deletion of expired keys to the pending entry.
    pub(super) fn expire(&mut self, state: &GroupState) {
        if self.barriers.is_closed() {
            return;
        }
        self.expiry.overdue = None;
        let entry_seq = self.pending.entry_seq();
        let now_ms = self.time.now_ms();
        if !self.executor.slot_states.all_serve()
            || self.pending.is_read_only() && !self.shared.settings.planted.has(Bug::ImportedKeyExpires)
            || self.expiry.quiet_for_ms(&self.pending, now_ms).is_some()
        {
            return;
        }
        self.begin_own_writes();
        self.pending.set_observed(self.shared.node.events.broadcasts() || !self.observers.is_empty());
        let keys_max = self.pending.writes().max(EXPIRE_PER_ENTRY);
        let bytes_before = self.pending.len();
        match self
            .pending
            .write(state, Cause::Expiry, |view| datatypes::active_expire(view, now_ms, keys_max))
        {
            Ok(Round { expired, fields, is_full }) => {
                self.expiry.overdue = is_full.then_some(entry_seq);
                if self.pending.len() >= bytes_before + ENTRY_BYTES_MAX {
                    self.expiry.long_entry = Some(entry_seq);
                    self.shared.node.expiry_permit.begin(Instant::now());
                }
                self.shared.stats.expired_keys.fetch_add((expired - fields) as u64, Ordering::Relaxed);
                self.shared.stats.expired_fields.fetch_add(fields as u64, Ordering::Relaxed);
                if expired == 0
                    && self.proposals.is_empty()
                    && let (Ok(next), _) = self.pending.read(state, |view| datatypes::next_expiry(view))
                {
                    (self.expiry.checked_entry, self.expiry.next_ms) = (entry_seq, next.unwrap_or(u64::MAX));
                }
                self.without_batch(state, |mut execution| execution.notify_observers());
            }
            // The deletions do not fit into this entry; the next entry will take them.
            Err(StoreError::LimitExceeded) => {}
            Err(error) => {
                tracing::error!(group = self.shared.group.0, %error, "cannot delete expired keys; retrying");
            }
        }
    }
}
