//! The end of a view, through which every write of a key passes: it updates the indexes, checks the limits, and then commits
//! or rolls back.

use commands::CommandError;
use datatypes::StoreError;
use resp::Reply;

use super::{Effort, RollbackPoint, Undo, View, add_count, indexing::is_of_search, scans};
use crate::group::EntrySeq;

/// The reason for which the writes of a view cannot be kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The command has used a key that is lent, or not borrowed yet.
    MissedKey,
    /// The command has exceeded its memory limit, which is this many bytes.
    Memory(u64),
    EntrySize,
    DiskFull,
}

impl From<Rejection> for CommandError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::MissedKey => Self::Store(StoreError::NotCached),
            Rejection::Memory(limit) => Self::OverMemoryLimit(limit),
            Rejection::EntrySize => Self::TooMuchAtOnce,
            Rejection::DiskFull => Self::DiskFull,
        }
    }
}

impl From<Rejection> for StoreError {
    fn from(rejection: Rejection) -> Self {
        if rejection == Rejection::MissedKey { Self::NotCached } else { Self::LimitExceeded }
    }
}

impl View<'_> {
    /// Ends the view. Keeps its writes if `result` is a success, and they fit into the limits together with a reply of
    /// `reply_bytes`. Also returns the latest unsettled entry that the view has read from or written to, or 0.
    #[inline]
    pub fn end<T, E: From<Rejection>>(
        mut self,
        result: Result<T, E>,
        reply_bytes: Option<usize>,
    ) -> (Result<T, E>, EntrySeq) {
        if self.progress.notes.is_some()
            && result.is_ok()
            && self.check_limits(None).is_ok()
            && !(self.progress.rules.may_miss_keys && self.is_void())
        {
            self.update_indexes(Effort::Bounded);
        }
        match self.check_limits(reply_bytes) {
            Ok(()) if result.is_ok() => (result, self.commit()),
            Ok(()) => (result, self.discard()),
            Err(rejection) => (Err(rejection.into()), self.discard()),
        }
    }

    /// Ends the view of a command. One that would block keeps its writes, since XREADGROUP may have created a consumer.
    #[inline]
    pub fn finish(self, result: Result<Reply, CommandError>) -> (Result<Reply, CommandError>, EntrySeq) {
        if matches!(result, Err(CommandError::WouldBlock(_))) {
            let (ended, seen) = self.end(Ok(()), None);
            return (ended.and(result), seen);
        }
        let reply_bytes = result.as_ref().ok().map(Reply::weight);
        self.end(result, reply_bytes)
    }

    /// Ends the view of a read, and rolls back the writes that were made only for it to see.
    pub fn finish_read(
        mut self,
        result: Result<Reply, CommandError>,
    ) -> (Result<Reply, CommandError>, EntrySeq) {
        let checked = self.check_limits(result.as_ref().ok().map(Reply::weight));
        self.roll_back_to(self.progress.start);
        // Only an expired key is a reason to wait for an entry that has no writes.
        let latest = self.progress.entry_seq - u64::from(self.effects.is_empty() && !self.has_read_expired);
        (checked.map_err(CommandError::from).and(result), self.discard().min(latest))
    }

    #[inline]
    fn check_limits(&mut self, reply_bytes: Option<usize>) -> Result<(), Rejection> {
        let rules = &self.progress.rules;
        if rules.may_miss_keys && self.overlay.loans.has_missed() {
            Err(Rejection::MissedKey)
        } else if self.quota_guard.is_refused() {
            Err(Rejection::Memory(rules.limits.command_bytes))
        } else if self.progress.overfull || self.overlay.meter.is_stopped() {
            Err(Rejection::EntrySize)
        } else {
            reply_bytes.map_or(Ok(()), |bytes| self.reserve_reply(bytes))
        }
    }

    fn reserve_reply(&mut self, bytes: usize) -> Result<(), Rejection> {
        let limits = self.progress.rules.limits;
        // The elements of a reply may share their bytes until it is encoded.
        let earlier = self
            .overlay
            .transaction
            .as_ref()
            .map_or(0, |it| self.effects.reserved_bytes().saturating_sub(it.start.replies));
        if limits.command_bytes > 0 && (earlier + bytes) as u64 > limits.command_bytes
            || !self.batch_has_room(bytes)
        {
            return Err(Rejection::Memory(limits.command_bytes));
        }
        if !self.effects.has_room(bytes) {
            return Err(Rejection::EntrySize);
        }
        if limits.entry_bytes > 0 && self.effects.len_with(bytes) > limits.entry_bytes {
            return Err(Rejection::DiskFull);
        }
        self.effects.reserve_reply(bytes);
        Ok(())
    }

    /// Keeps the writes, unless their transaction is rolled back later, and leaves their keys queued if observers may see them.
    pub(super) fn commit(mut self) -> EntrySeq {
        let progress = &mut self.progress;
        if let Some(transaction) = &mut self.overlay.transaction {
            let from = self.effects.position_at(&transaction.start.effects);
            self.effects.release(&progress.start.effects, from);
            let borrowed = transaction.start.borrowed;
            transaction.undo.extend(progress.undo.drain(..).filter(|undo| !undo.is_obsolete(from, borrowed)));
            progress.counts.iter().for_each(|&(at, delta)| add_count(&mut transaction.counts, at, delta));
        } else {
            for &(at, delta) in &progress.counts {
                self.overlay.counts.add(self.state, at, delta, progress.entry_seq);
            }
            self.effects.release(&progress.start.effects, 0);
            self.changes.journal.end_unit();
        }
        self.changes.is_expiry = progress.rules.is_expiry;
        if !progress.rules.is_observed {
            self.changes.drop_queued();
        }
        let has_written = self.effects.mark() != progress.start.effects;
        let seen = if has_written { progress.entry_seq } else { progress.seen.get() };
        self.overlay.reuse(self.progress.undo);
        seen
    }

    /// Rolls back all writes. Returns the latest unsettled entry that the view has read from, or 0.
    pub fn discard(mut self) -> EntrySeq {
        self.defer_if_refused();
        self.roll_back_to(self.progress.start);
        self.overlay.latest = self.progress.latest_before;
        self.overlay.reuse(self.progress.undo);
        self.progress.seen.get()
    }

    /// Rolls back everything done since `point`, except the changes of key counts.
    pub(super) fn roll_back_to(&mut self, point: RollbackPoint) {
        if self.progress.undo.len() > point.undo {
            self.overlay.lengths.clear();
            if let Some(notes) = &mut self.progress.notes {
                notes.roll_back_to(point.undo);
            }
        }
        for undo in self.progress.undo.drain(point.undo..).rev() {
            match undo {
                Undo::Point(key, previous) => {
                    match &previous {
                        Some((value, tag)) if tag.kept.is_none() => {
                            self.overlay.scan_cache.write(&key, value.get())
                        }
                        _ => self.overlay.scan_cache.forget(&key, &scans::successor(&key)),
                    }
                    if is_of_search(&key) {
                        self.overlay.indexing.forget(&key);
                    }
                    self.overlay.layer.restore(&key, previous);
                }
                Undo::Bytes(replaced) => replaced.restore(self.overlay, self.effects),
                Undo::Range(from, to, hidden) => {
                    self.overlay.scan_cache.forget(&from, &to);
                    self.overlay.layer.restore_range(&from, &to, hidden);
                }
                Undo::Borrowed(undo) => {
                    self.overlay.loans.written_mut().roll_back(*undo);
                    self.effects.borrowed_bytes = self.overlay.loans.home().written.bytes();
                }
            }
        }
        self.effects.rewind(point.effects);
        self.changes.rewind(point.changes, self.effects);
        self.effects.release_reply(self.effects.reserved_bytes().saturating_sub(point.replies));
    }
}
