//! Chooses what a leader does next, from a few facts about it (docs/internals/leader.md).
//!
//! After each event the evaluator makes one *round* through the [`Action`]s that are due, and then rests until the next event.

/// The size of the pending entry, in bytes, at which no more batches are added to it.
pub const ENTRY_BYTES_MAX: usize = 4 << 20;
/// The size of the pending entry, in bytes, from which on no slice of indexing is added. Larger entries would slow down clients' writes.
const INDEXING_BYTES_MAX: usize = 512 << 10;

/// The work of a leader. A round does these in their order, each at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Runs a time slice of the suspended batch. No other batch may run before its end.
    Resume,
    /// Ends the barriers that have lapsed, and lets the work behind the last one go on.
    Lower,
    /// Runs a slice of indexing. It precedes the batches, so that no stream of writes keeps a query waiting.
    Index,
    /// Takes the parcels and results of jobs, and applies a slice of their stored changes. That may free keys for the runs.
    Jobs,
    /// Handles the messages of other groups, and the runs and legs that these have freed. Those are older than the backlog.
    Loans,
    /// Executes the backlog, as far as the pending entry has room.
    Batches,
    /// Goes on deleting expired keys, where the last entry has stopped at its limit.
    Expire,
    /// Evicts a slice of the keys that exceed `maxmemory`.
    Evict,
    /// Asks for the keys of the runs that this round has added, so that they need no further round.
    NewLoans,
    /// Raises the barriers that reads have asked for. The work behind the earlier ones has had its turn.
    Raise,
    /// Sends the messages to other groups whose entries are settled.
    Send,
    /// Proposes the pending entry, unless the commit delay expects more batches.
    Propose,
}

const ROUND: [Action; 12] = {
    use Action::*;
    [Resume, Lower, Index, Jobs, Loans, Batches, Expire, Evict, NewLoans, Raise, Send, Propose]
};

/// The state of the suspended batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Slice {
    #[default]
    None,
    Ready,
    /// The batch's script waits for records of other groups.
    AwaitsRecords,
}

/// The state of the barriers that keep a leader from changing keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Barrier {
    #[default]
    None,
    /// No work waits behind the barriers, so they do not lapse.
    Unnoticed,
    Awaited,
    /// The last barrier has gone, and the work behind it has not gone on yet.
    Over,
}

/// The facts about a leader that decide what it does next.
#[derive(Debug, Clone, Copy, Default)]
pub struct State {
    pub is_serving: bool,
    /// True if the replica has met damage, so that nothing more may be proposed.
    pub must_stop: bool,
    /// True while an export or a move holds the proposals back.
    pub has_hold: bool,
    pub slice: Slice,
    pub barrier: Barrier,
    /// True if a read has asked for a barrier, and need not wait for the present ones.
    pub has_due_barrier: bool,
    pub has_backlog: bool,
    pub has_parked: bool,
    /// True if the first batch of the backlog is a read that is partly answered.
    pub has_partial_read: bool,
    /// True if a read waits until its stream has taken earlier replies.
    pub has_throttled: bool,
    pub has_effects: bool,
    pub pending_bytes: usize,
    /// The number of entries that are sealed and not settled.
    pub entries_in_flight: usize,
    /// True if the indexes have a backlog, and nothing keeps the group from working on it.
    pub is_indexing: bool,
    /// True if batches must wait until the marked keys are indexed.
    pub has_marks: bool,
    /// True if a job may be able to go on, and true if one waits until RocksDB has taken earlier changes.
    pub has_due_job: bool,
    pub has_throttled_job: bool,
    pub is_expiry_overdue: bool,
    pub has_maxmemory: bool,
}

/// The way in which an evaluator waits for the next event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rest {
    /// True if nothing is to do until a batch arrives or the entry in flight is committed, so that direct reads may use the evaluator.
    pub is_lent: bool,
    /// True if a new batch or a load ends the wait. Otherwise these stay in their queues.
    pub takes_batches: bool,
    pub takes_loads: bool,
    /// True if the wait ends when the commit delay is over.
    pub awaits_commit_delay: bool,
    /// True if the wait ends when a barrier lapses.
    pub awaits_lapse: bool,
    /// True if the wait is short, because nothing announces that a throttled read or job can go on.
    pub polls: bool,
    /// True if sliced work goes on as soon as the node's other tasks have run.
    pub only_yields: bool,
}

impl State {
    /// Returns true if batches may be executed: none is suspended, no entry is queued behind the one in flight, and no marked key
    /// has to be indexed first.
    #[inline]
    pub fn may_execute(&self) -> bool {
        self.may_write() && !self.has_marks
    }

    /// Returns true if batches may be executed, and the pending entry can take their writes.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.may_execute() && self.pending_bytes < ENTRY_BYTES_MAX
    }

    fn may_write(&self) -> bool {
        self.slice == Slice::None && self.entries_in_flight <= 1
    }

    /// Returns true if this action is due, as far as these facts tell.
    #[inline]
    pub fn allows(&self, action: Action) -> bool {
        let is_log_idle = self.entries_in_flight == 0;
        let may_change = self.barrier == Barrier::None;
        match action {
            Action::Resume => self.slice != Slice::None,
            Action::Lower => {
                matches!(self.barrier, Barrier::Awaited | Barrier::Over) && self.slice == Slice::None
            }
            Action::Raise => self.has_due_barrier && self.slice == Slice::None,
            Action::Index => self.is_indexing && self.may_write() && self.pending_bytes < INDEXING_BYTES_MAX,
            Action::Jobs => self.has_due_job && self.has_room() && may_change,
            // A follower drops its messages.
            Action::Loans | Action::NewLoans => self.has_room() && may_change || !self.is_serving,
            Action::Batches | Action::Send => true,
            Action::Expire => self.is_expiry_overdue && is_log_idle && self.may_execute() && may_change,
            Action::Evict => {
                self.has_maxmemory && is_log_idle && self.has_room() && !self.has_hold && may_change
            }
            // With one entry in flight at a time, entries grow with the load: batches that arrive meanwhile join the next.
            Action::Propose => {
                self.has_effects
                    && is_log_idle
                    && self.slice == Slice::None
                    && !self.has_hold
                    && !self.must_stop
            }
        }
    }

    /// Returns the action that follows the `last` one of this round, or `None` at the round's end.
    #[inline]
    pub fn next(&self, last: Option<Action>) -> Option<Action> {
        assert!(self.entries_in_flight <= 2, "at most one entry is queued behind the one in Raft");
        assert!(
            self.is_serving || self.slice == Slice::None && self.entries_in_flight == 0,
            "only a serving leader executes batches and proposes entries"
        );
        ROUND.into_iter().find(|&action| Some(action) > last && self.allows(action))
    }

    #[inline]
    pub fn rest(&self) -> Rest {
        let has_batches =
            self.has_backlog || self.has_parked || self.has_throttled || self.slice != Slice::None;
        let has_unproposed = self.has_effects && self.entries_in_flight == 0;
        Rest {
            is_lent: self.is_serving
                && !has_batches
                && !has_unproposed
                && !self.has_hold
                && !self.is_indexing
                && !self.allows(Action::Lower)
                && !self.has_due_barrier
                && !self.has_due_job
                && !self.has_throttled_job,
            takes_batches: !self.has_backlog && self.has_room(),
            takes_loads: self.has_room(),
            awaits_commit_delay: self.allows(Action::Propose),
            awaits_lapse: self.allows(Action::Lower),
            polls: (self.has_throttled || self.has_throttled_job) && self.has_room(),
            only_yields: self.slice == Slice::Ready
                || self.has_partial_read && self.has_room()
                || self.allows(Action::Index)
                || self.allows(Action::Jobs)
                || self.allows(Action::Raise)
                || self.barrier == Barrier::Over && self.allows(Action::Lower),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns every state of a serving leader, with three sizes of its pending entry.
    fn all_states() -> impl Iterator<Item = State> {
        (0..(1usize << 15) * 27).map(|number| {
            let is_set = |bit: usize| number >> bit & 1 == 1;
            let choice = |place: u32| (number >> 15) / 3usize.pow(place) % 3;
            let pending_bytes = [0, INDEXING_BYTES_MAX, ENTRY_BYTES_MAX][choice(0)];
            State {
                is_serving: true,
                must_stop: is_set(0),
                has_hold: is_set(1),
                slice: [Slice::None, Slice::Ready, Slice::AwaitsRecords][choice(1)],
                barrier: [Barrier::None, Barrier::Unnoticed, Barrier::Awaited, Barrier::Over]
                    [number >> 12 & 3],
                has_due_barrier: is_set(14),
                has_backlog: is_set(2) || is_set(3),
                has_partial_read: is_set(3),
                has_parked: is_set(4),
                has_throttled: is_set(5),
                has_effects: pending_bytes > 0,
                pending_bytes,
                entries_in_flight: choice(2),
                is_indexing: is_set(6),
                has_marks: is_set(6) && is_set(7),
                is_expiry_overdue: is_set(8),
                has_maxmemory: is_set(9),
                has_due_job: is_set(10),
                has_throttled_job: is_set(11),
            }
        })
    }

    fn round(state: State) -> Vec<Action> {
        std::iter::successors(state.next(None), |&last| state.next(Some(last))).collect()
    }

    #[test]
    fn nothing_else_writes_between_the_slices_of_a_batch() {
        for state in all_states().filter(|state| state.slice != Slice::None) {
            assert_eq!(round(state), [Action::Resume, Action::Batches, Action::Send]);
            assert!(!state.may_execute() && !state.rest().is_lent && !state.rest().takes_loads, "{state:?}");
        }
    }

    #[test]
    fn nothing_is_proposed_beside_an_entry_a_hold_or_damage() {
        for state in all_states().filter(|it| it.entries_in_flight > 0 || it.has_hold || it.must_stop) {
            assert!(!round(state).contains(&Action::Propose), "{state:?}");
        }
    }

    #[test]
    fn only_the_backlog_can_change_keys_behind_a_barrier() {
        use Action::*;
        for state in all_states().filter(|state| state.barrier != Barrier::None) {
            assert!([Jobs, Loans, NewLoans, Expire, Evict].iter().all(|it| !state.allows(*it)), "{state:?}");
        }
    }

    #[test]
    fn a_leader_that_takes_no_batch_waits_for_an_event_that_will_come() {
        for state in all_states().filter(|state| !state.has_room() && !state.must_stop) {
            let rest = state.rest();
            let awaits_others =
                state.entries_in_flight > 0 || state.has_hold || state.slice == Slice::AwaitsRecords;
            assert!(awaits_others || rest.awaits_commit_delay || rest.only_yields, "{state:?}");
        }
    }

    #[test]
    fn a_lent_evaluator_has_no_work_that_only_its_own_task_would_notice() {
        for state in all_states().filter(|state| state.rest().is_lent) {
            let rest = state.rest();
            assert!(!rest.awaits_commit_delay && !rest.only_yields && !rest.polls && !rest.awaits_lapse);
        }
    }
}
