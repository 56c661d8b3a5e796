//! The numbers of the group's own keys, including the uncommitted changes and those of the current command.

use super::View;
use crate::group::store::counts::{self, index_of};

impl View<'_> {
    pub(super) fn own_key_count(&self, db: u8) -> u64 {
        let at = index_of(db);
        self.depend_on(self.overlay.counts.changed_by(at));
        let earlier = self.overlay.transaction.iter().flat_map(|transaction| &transaction.counts);
        let change = earlier
            .chain(&self.progress.counts)
            .filter(|(index, _)| *index == at)
            .map(|(_, delta)| delta)
            .sum();
        self.overlay.counts.get(self.state, at).saturating_add_signed(change)
    }

    pub(super) fn own_key_counts(&self, db: u8, slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        self.depend_on(self.overlay.counts.changed_by(index_of(db)));
        let mut counts = self.state.key_counts_in(db, slots.clone())?;
        let changes = self.overlay.counts.unapplied(self.state).chain([self.effects.counts()]);
        for change in changes.flat_map(counts::changes).flatten().filter(|change| change.db == db) {
            change.apply(slots.start, &mut counts);
        }
        Some(counts)
    }
}
