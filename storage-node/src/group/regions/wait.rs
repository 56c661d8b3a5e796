//! The bounded wait of an origin that has just started for the word of its standbys, any of which may have been promoted.
//!
//! An ordinary election begins none: its winner ran while the group last wrote an entry, and that was just now.
//!
//! ```text
//! FF 12 02  →  the group time at which the last wait began, as a varint; deleted once all standbys have been heard
//! ```

use datatypes::{StoreError, System, varint};

use super::Regions;
use crate::group::store::{effects::EffectsBuilder, state::GroupState};

const KEY: &[u8] = &System::Import.key(2);
const WAIT_MS: u64 = 5000;
/// The time without an entry after which a group has been down. The signs of a standby are logged far more often.
const OUTAGE_MS: u64 = 10_000;

pub struct Wait {
    /// The ids of the standbys that have not been heard.
    unheard: Vec<String>,
    /// The group time at which the wait ends. It counts from the first command, because only a proxy can ask.
    until_ms: Option<u64>,
}

impl Wait {
    /// Returns the wait of a new leader whose replica has started at `started_ms`, if it needs one.
    pub fn of_leader(
        regions: &Regions,
        state: &GroupState,
        started_ms: u64,
        now_ms: u64,
    ) -> Result<Option<Self>, StoreError> {
        if regions.standbys().next().is_none() {
            return Ok(None);
        }
        let stored = state.get(KEY).map_err(|error| StoreError::Engine(Box::new(error)))?;
        let began_ms = stored.and_then(|stored| varint::take(&mut &stored[..]));
        let is_needed = is_needed(regions, state.applied.time_ms, began_ms, started_ms, now_ms);
        let unheard = regions.standbys().map(|record| record.cluster_id.clone()).collect();
        Ok(is_needed.then_some(Self { unheard, until_ms: None }))
    }

    /// Stores the beginning of a wait, so that the next leader goes on with it.
    pub fn log_beginning(time_ms: u64, effects: &mut EffectsBuilder) {
        let mut stored = Vec::new();
        varint::put(&mut stored, time_ms);
        effects.put(KEY, &stored);
    }

    pub fn log_end(effects: &mut EffectsBuilder) {
        effects.delete(KEY);
    }

    /// Returns true until the time is over.
    pub fn lasts(&mut self, time_ms: u64) -> bool {
        let until_ms = *self.until_ms.get_or_insert(time_ms + WAIT_MS);
        // Group time can also be set back.
        if !(until_ms - WAIT_MS..until_ms).contains(&time_ms) {
            self.unheard.clear();
        }
        !self.unheard.is_empty()
    }

    /// Stops waiting for the cluster `heard`, and for those that are no standbys any more. Returns true if none is left.
    pub fn follow(&mut self, regions: &Regions, heard: Option<&str>) -> bool {
        self.unheard.retain(|id| Some(&**id) != heard && regions.standbys().any(|it| it.cluster_id == *id));
        self.unheard.is_empty()
    }
}

/// Returns true if a standby may have been promoted unnoticed since the group's last entry, which has the time `logged_ms`.
fn is_needed(regions: &Regions, logged_ms: u64, began_ms: Option<u64>, started_ms: u64, now_ms: u64) -> bool {
    let was_followed = regions.standbys().any(|record| logged_ms < record.seen_ms + OUTAGE_MS);
    logged_ms < started_ms
        || began_ms.is_some_and(|began_ms| logged_ms < began_ms + WAIT_MS)
        || was_followed && now_ms.abs_diff(logged_ms) > OUTAGE_MS
}

#[cfg(test)]
mod tests {
    use proto::v1::region::Relation;

    use super::{
        super::tests::{at, greeting},
        *,
    };

    #[test]
    fn a_start_or_an_outage_begins_a_wait_and_an_election_does_not() {
        let mut regions = Regions::default();
        regions.change(&greeting(Relation::Origin), &at(100_000)).unwrap();
        for (case, logged_ms, began_ms, started_ms, now_ms, waits) in [
            ("an election", 101_000, None, 0, 103_000, false),
            ("an election long after the standby's death", 200_000, Some(150_000), 0, 900_000, false),
            ("a start", 101_000, None, 101_100, 101_200, true),
            ("an election within a wait", 201_000, Some(200_000), 199_000, 202_000, true),
            ("an outage that this replica has survived", 101_000, None, 0, 160_000, true),
        ] {
            assert_eq!(is_needed(&regions, logged_ms, began_ms, started_ms, now_ms), waits, "{case}");
        }
    }
}
