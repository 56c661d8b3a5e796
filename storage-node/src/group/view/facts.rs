//! The facts about a group that all its views share, whatever their cause.

use datatypes::separation::{Search, Staged};
use proto::v1::ImportPhase;
use topology::{Classes, Format, SlotSet};

use super::Pending;
use crate::group::{regions::Wait, store::state::GroupState};

/// The facts that come from the cluster state.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClusterFacts {
    /// The newest format that the cluster is known to write.
    pub format: Format,
    /// The classes of keyspace events to publish.
    pub event_classes: Classes,
    /// True if `maxmemory` is set.
    pub is_bounded: bool,
    /// True if meta has started a move in which the group takes part.
    pub has_started_move: bool,
}

/// The facts as of the end of the leader's log.
#[derive(Default)]
pub(super) struct GroupFacts {
    pub cluster: ClusterFacts,
    pub import: ImportPhase,
    /// True if a promoted standby has stopped the group's writes.
    pub is_fenced: bool,
    /// The wait of a group that has just started for the word of its standbys.
    pub wait: Option<Wait>,
    /// The group time in milliseconds, by which new documents of search indexes are numbered.
    pub time_ms: u64,
    /// The slots that the group stores and does not serve; `None` instead of an empty set.
    pub hidden: Option<SlotSet>,
    /// The copy of a renamed value on which the writes to that value are repeated.
    pub staged: Option<Staged>,
    /// This leader's search for renamed values, while it is about to give slots up.
    pub separation: Option<Search>,
}

impl GroupFacts {
    /// Returns the facts for the views of a job. The evaluator follows a move when it applies the job's changes.
    pub fn for_job(&self) -> Self {
        let Self { cluster, import, is_fenced, time_ms, .. } = *self;
        Self { cluster, import, is_fenced, time_ms, hidden: self.hidden.clone(), ..Self::default() }
    }

    #[inline]
    pub fn is_read_only(&self) -> bool {
        self.import.is_read_only() || self.is_fenced
    }

    pub fn is_moving(&self) -> bool {
        self.cluster.has_started_move || self.hidden.is_some()
    }
}

impl Pending {
    #[inline]
    pub fn follow_cluster(&mut self, facts: ClusterFacts) {
        self.overlay.facts.cluster = facts;
    }

    #[inline]
    pub fn follow_time(&mut self, time_ms: u64) {
        self.overlay.facts.time_ms = time_ms;
    }

    /// Follows a phase of the live import that the state has applied.
    pub fn follow_import(&mut self, phase: ImportPhase) {
        self.overlay.facts.import = phase;
    }

    /// Makes the following commands see a phase that the pending entry stores. Their replies wait for that entry.
    pub fn change_import(&mut self, phase: ImportPhase) {
        self.follow_import(phase);
        self.overlay.import_changed_by = self.entry_seq();
    }

    #[inline]
    pub fn import_phase(&self) -> ImportPhase {
        self.overlay.facts.import
    }

    /// Returns true if a live import or a fence keeps clients from writing, and the group from expiring and evicting.
    pub fn is_read_only(&self) -> bool {
        self.overlay.facts.is_read_only()
    }

    pub fn is_fenced(&self) -> bool {
        self.overlay.facts.is_fenced
    }

    pub fn follow_fence(&mut self, is_fenced: bool) {
        self.overlay.facts.is_fenced = is_fenced;
    }

    pub fn standby_wait(&mut self) -> &mut Option<Wait> {
        &mut self.overlay.facts.wait
    }

    /// Returns true while the group waits for the word of its standbys, and so serves no keys.
    #[inline]
    pub fn awaits_standby(&mut self, time_ms: u64) -> bool {
        self.overlay.facts.wait.as_mut().is_some_and(|wait| wait.lasts(time_ms))
    }

    /// Follows the record of the group's latest move, and ends the search for renamed values.
    pub fn follow_move(&mut self, hidden: SlotSet, staged: Option<Staged>) {
        self.replace_hidden_slots((!hidden.is_empty()).then_some(hidden));
        self.overlay.facts.staged = staged;
        self.replace_separation(None);
    }

    pub fn replace_hidden_slots(&mut self, hidden: Option<SlotSet>) -> Option<SlotSet> {
        std::mem::replace(&mut self.overlay.facts.hidden, hidden)
    }

    pub fn replace_separation(&mut self, search: Option<Search>) -> Option<Search> {
        std::mem::replace(&mut self.overlay.facts.separation, search)
    }

    pub fn hidden_slots(&self) -> Option<&SlotSet> {
        self.overlay.facts.hidden.as_ref()
    }

    /// Returns true if the group takes part in a move, or stores slots that it does not serve.
    pub fn is_moving(&self) -> bool {
        self.overlay.facts.is_moving()
    }

    /// Returns the stored bytes that only a move needs.
    pub fn hidden_bytes(&self, state: &GroupState) -> u64 {
        let GroupFacts { hidden, staged, .. } = &self.overlay.facts;
        hidden.as_ref().map_or(0, |hidden| state.sizes.of_slots(hidden))
            + staged.as_ref().map_or(0, |it| it.bytes)
    }
}
