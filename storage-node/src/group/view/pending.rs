//! The pending entry, into which commands write until it is proposed, and the overlay that makes their writes
//! readable until they are settled.

use bytes::Bytes;
use datatypes::ReadView;

use super::{
    Cause, DiskReads, DryRun, Lookups, Meter, Overlay, Progress, Rejection, UsageTable, View, Written,
    cause::Rules,
    change_set::{ChangeMark, ChangeSet},
    read_stamps::ReadStamps,
};
use crate::group::{
    EntrySeq,
    journal::Journal,
    loans::{Holds, Loans},
    observers::{Changes, Notifications},
    store::{
        effects::{EffectsBuilder, Mark},
        state::GroupState,
    },
};

/// The size of the pending entry at some moment.
#[derive(Debug, Clone, Copy)]
pub struct Extent {
    pub(super) effects: Mark,
    pub(super) changes: ChangeMark,
}

/// The point in the pending entry at which a batch began.
pub struct BatchStart {
    /// The sequence number of the effects before the batch.
    entry_seq: EntrySeq,
    pub extent: Extent,
    /// True if the pending entry already had effects when the batch began.
    pub follows_effects: bool,
}

/// The values that the evaluator adds to an entry when it is encoded.
pub struct EntryHeader {
    pub term: u64,
    /// The group time of the entry, in milliseconds.
    pub time_ms: u64,
}

/// An encoded entry that is ready to be proposed.
pub struct SealedEntry {
    pub entry_seq: EntrySeq,
    pub encoded: Bytes,
    pub written: Written,
}

/// The leader's uncommitted writes: the entry that commands currently write into, and the overlay of all
/// unsettled entries.
pub struct Pending {
    pub(super) overlay: Overlay,
    effects: EffectsBuilder,
    changes: ChangeSet,
    entry_seq: EntrySeq,
}

impl Default for Pending {
    fn default() -> Self {
        let (overlay, effects, changes) = Default::default();
        Self { overlay, effects, changes, entry_seq: 1 }
    }
}

impl Pending {
    /// Starts a leadership on a state that has applied the whole log.
    pub fn begin(&mut self, state: &GroupState) {
        self.overlay.counts.begin(state);
        self.begin_indexing(state);
    }

    #[inline]
    fn open<'a>(&'a mut self, state: &'a GroupState, rules: Rules) -> View<'a> {
        View::new(state, &mut self.overlay, &mut self.effects, &mut self.changes, (self.entry_seq, rules))
    }

    /// Opens a view that writes into the pending entry. The caller must end, discard or pause it.
    #[inline]
    pub fn view<'a>(&'a mut self, state: &'a GroupState, cause: Cause) -> View<'a> {
        self.open(state, cause.rules())
    }

    /// Runs `work` in a view of its own, whose writes are kept if it succeeds and they fit into the pending entry.
    pub fn write<T, E: From<Rejection>>(
        &mut self,
        state: &GroupState,
        cause: Cause,
        work: impl FnOnce(&mut View<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut view = self.view(state, cause);
        let result = work(&mut view);
        view.end(result, None).0
    }

    /// Runs `work` in a view that cannot write. Also returns the latest unsettled entry that it has read from, or 0.
    pub fn read<T>(
        &mut self,
        state: &GroupState,
        work: impl FnOnce(&mut dyn ReadView) -> T,
    ) -> (T, EntrySeq) {
        let mut view = self.open(state, Rules::default());
        (work(&mut view), view.discard())
    }

    /// Opens a view in which commands are only tried, each within `command_bytes` of memory.
    pub fn dry_run<'a>(&'a mut self, state: &'a GroupState, command_bytes: u64) -> DryRun<'a> {
        DryRun::new(state, &mut self.overlay, command_bytes)
    }

    /// Sets whether the following views may wait for the disk, and returns the state until now.
    pub fn replace_disk_reads(&mut self, disk: DiskReads) -> DiskReads {
        std::mem::replace(&mut self.overlay.disk, disk)
    }

    #[inline]
    pub fn meter(&self) -> &Meter {
        &self.overlay.meter
    }

    /// Limits the memory of the scan cache, in bytes.
    pub fn limit_scan_cache(&mut self, bytes: usize) {
        self.overlay.scan_cache.bytes_max = bytes;
    }

    /// Reopens the view of a paused script.
    pub fn resume_view<'a>(&'a mut self, state: &'a GroupState, paused: Progress) -> View<'a> {
        View::resume(paused, state, &mut self.overlay, &mut self.effects, &mut self.changes)
    }

    /// Begins a transaction: the commands that follow can be rolled back together.
    pub fn begin_transaction(&mut self, state: &GroupState, cause: Cause) {
        assert!(!self.is_in_transaction(), "transactions do not nest");
        self.overlay.transaction = Some(self.view(state, cause).pause());
    }

    pub fn is_in_transaction(&self) -> bool {
        self.overlay.transaction.is_some()
    }

    /// Ends the transaction and returns a view with the writes of all its commands, to be ended or
    /// discarded.
    pub fn end_transaction<'a>(&'a mut self, state: &'a GroupState) -> View<'a> {
        let transaction = self.overlay.transaction.take().expect("a transaction has begun");
        self.resume_view(state, transaction)
    }

    /// Returns the current sequence number of the pending entry.
    pub fn entry_seq(&self) -> EntrySeq {
        self.entry_seq
    }

    /// Returns the latest entry that has effects: the pending one, or the one before if that is empty.
    pub fn latest_entry(&self) -> EntrySeq {
        self.entry_seq - u64::from(self.is_empty())
    }

    /// Returns true if the pending entry has no effects.
    pub fn is_empty(&self) -> bool {
        self.effects.is_empty()
    }

    /// Returns the size of the pending entry in bytes.
    pub fn len(&self) -> usize {
        self.effects.len() + self.effects.journal_bytes
    }

    /// Returns the pending entry's effects, for adding records that are not writes of keys.
    pub fn effects(&mut self) -> &mut EffectsBuilder {
        &mut self.effects
    }

    /// Returns the notifications that will be sent once the pending entry is settled.
    pub fn notifications(&mut self) -> &mut Notifications {
        &mut self.changes.notifications
    }

    pub fn lookups(&self) -> Lookups {
        self.overlay.lookups
    }

    /// Takes back the lookups of commands that will be executed again.
    pub fn restore_lookups(&mut self, lookups: Lookups) {
        self.overlay.lookups = lookups;
    }

    pub fn usage(&mut self) -> &mut UsageTable {
        &mut self.overlay.usage
    }

    #[inline]
    pub fn loans(&mut self) -> &mut Loans {
        &mut self.overlay.loans
    }

    pub fn loans_and_effects(&mut self) -> (&mut Loans, &mut EffectsBuilder) {
        (&mut self.overlay.loans, &mut self.effects)
    }

    pub fn journal(&mut self) -> &mut Journal {
        &mut self.changes.journal
    }

    pub fn journal_and_effects(&mut self) -> (&mut Journal, &mut EffectsBuilder) {
        (&mut self.changes.journal, &mut self.effects)
    }

    /// Returns true if the group takes part in no loan, and no run waits.
    pub fn has_no_loans(&self) -> bool {
        self.overlay.loans.is_idle()
    }

    pub fn are_loans_due(&self) -> bool {
        self.overlay.loans.is_due()
    }

    /// Returns true if the suspended script waits for records of other groups.
    pub fn awaits_records(&self) -> bool {
        self.overlay.loans.awaits_records()
    }

    #[inline]
    pub fn holds(&self) -> &Holds {
        self.overlay.loans.holds()
    }

    /// Returns true if the changes of a job or of a return are partly written.
    #[inline]
    pub fn has_half_changed_keys(&self) -> bool {
        self.holds().has_exclusive() || self.overlay.loans.lender().has_changing()
    }

    pub fn has_lent(&self) -> bool {
        self.overlay.loans.lender().has_loans()
    }

    pub fn read_stamps(&mut self) -> &mut ReadStamps {
        &mut self.overlay.read_stamps
    }

    /// Returns the stored bytes of the group, including all uncommitted writes.
    pub fn stored_bytes(&self, state: &GroupState) -> u64 {
        (self.overlay.stored_bytes(state) + self.effects.growth()).max(0).cast_unsigned()
    }

    /// Returns the number of key writes in the pending entry.
    pub fn writes(&self) -> usize {
        self.changes.keys.len()
    }

    /// Sets whether watchers, blocked commands or client caches need to know of the following changes.
    pub fn set_observed(&mut self, is_observed: bool) {
        self.changes.is_observed = is_observed;
    }

    /// Takes the user keys that have changed since the last call. Returns `None` if nobody observes them.
    #[inline]
    pub fn take_changes(&mut self, state: &GroupState) -> Option<Changes> {
        if !self.changes.is_observed {
            self.changes.drop_queued();
            return None;
        }
        Some(self.changes.dequeue(self.overlay.databases(state).0))
    }

    /// Marks the start of a batch. The batch's writes get a new entry number, so that the effects before them
    /// can be proposed without the batch.
    pub fn mark_batch(&mut self) -> BatchStart {
        let extent = Extent { effects: self.effects.mark(), changes: self.changes.mark() };
        let start = BatchStart { entry_seq: self.entry_seq, extent, follows_effects: !self.is_empty() };
        self.entry_seq += u64::from(start.follows_effects);
        start
    }

    /// Returns true if the batch that began at `start` has added neither effects nor events.
    pub fn is_unchanged_since(&self, start: &BatchStart) -> bool {
        self.effects.mark() == start.extent.effects
            && self.changes.mark().events == start.extent.changes.events
    }

    /// Encodes the pending entry and starts the next one.
    pub fn seal(&mut self, header: &EntryHeader) -> SealedEntry {
        let entry_seq = self.entry_seq;
        self.entry_seq += 1;
        let written = self.changes.split(self.changes.mark(), header, &mut self.effects);
        self.effects.journal_bytes = 0;
        let encoded = encode(&mut self.overlay, &mut self.effects, entry_seq, header);
        SealedEntry { entry_seq, encoded, written }
    }

    /// Encodes the effects before a batch as an entry of their own. The batch's effects stay pending.
    pub fn seal_before(&mut self, start: &BatchStart, header: &EntryHeader) -> SealedEntry {
        self.overlay.transaction.iter_mut().for_each(|transaction| transaction.shift(&start.extent));
        let mut effects = self.effects.split(&start.extent.effects);
        let written = self.changes.split(start.extent.changes, header, &mut effects);
        self.effects.journal_bytes = self.changes.journal.bytes();
        let encoded = encode(&mut self.overlay, &mut effects, start.entry_seq, header);
        SealedEntry { entry_seq: start.entry_seq, encoded, written }
    }

    /// Removes the writes of an entry from the overlay, because they are in the committed state now.
    pub fn settle(&mut self, entry_seq: EntrySeq, written: &Written) {
        self.overlay.settle(entry_seq, written);
        self.overlay.transaction.iter_mut().for_each(|transaction| transaction.settle(entry_seq));
    }
}

/// Encodes `effects` as an entry, and records its key count changes as in flight.
fn encode(
    overlay: &mut Overlay,
    effects: &mut EffectsBuilder,
    entry_seq: EntrySeq,
    header: &EntryHeader,
) -> Bytes {
    overlay.counts.send(entry_seq, effects);
    effects.finish(header.term, header.time_ms)
}
