//! The rules of each phase of a live import.

use crate::v1::{ImportPhase, ImportReport, StandbyPage, Witness};

/// The time without a heartbeat after which an import or its way back counts as stalled.
pub const IMPORT_STALLED_AFTER_MS: u64 = 5000;

impl ImportReport {
    /// The problems of a switch that has begun. Nothing shows whether its command still runs.
    pub const IN_CUTOVER: &str = "both sides may refuse writes, because a cut-over has begun and not ended: unless \
                                  `miraft import cutover` is still running, repeat it";
    pub const IN_REVERT: &str = "both sides may refuse writes, because a return has begun and not ended: unless \
                                 `miraft import revert` is still running, repeat it";

    /// The problem of a cluster whose writes `miraft standby switch` has stopped.
    pub const IN_SWITCH: &str = "neither cluster takes writes, because a switch has begun and not ended: unless \
                                 `miraft standby switch` is still running, repeat it with the other cluster in --to";

    /// Returns true if one side should follow the other and does not, or if the wrong side has taken writes.
    pub fn has_problem(&self) -> bool {
        self.silent_ms.is_some_and(|ms| ms >= IMPORT_STALLED_AFTER_MS || !self.problem.is_empty())
    }
}

impl ImportPhase {
    /// Returns true if only the origin decides what the cluster stores.
    pub fn is_unfinished(self) -> bool {
        matches!(self, Self::ImportLoading | Self::ImportFollowing)
    }

    /// Returns true if clients may not write, and the cluster neither expires nor evicts.
    #[inline]
    pub fn is_read_only(self) -> bool {
        !matches!(self, Self::NoImport | Self::ImportFinished)
    }
}

impl StandbyPage {
    /// Returns true if the cluster provably has all writes up to the reader's witness.
    pub fn has_witness(&self) -> bool {
        self.proof.as_ref().is_some_and(|proof| proof.has_witness)
    }

    /// Returns true if the cluster is a standby itself, or is about to become one.
    pub fn has_given_up_writes(&self) -> bool {
        self.phase().is_read_only() && !self.is_importing
    }

    /// Returns the end of the page's commands, or else that of the journal.
    pub fn reached(&self) -> Option<&Witness> {
        self.proof.as_ref()?.reached.as_ref()
    }
}
