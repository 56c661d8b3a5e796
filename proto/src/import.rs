//! The rules of each phase of a live import.

use crate::v1::ImportPhase;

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
