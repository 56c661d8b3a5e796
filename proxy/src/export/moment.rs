//! Freezes all groups at one instant.
//!
//! Every leader holds its commits and freezes its state. Only when all have done so are they released, and each
//! confirms that it has held and led until then. So at the instant before the first release was sent, the state
//! of every group was its frozen one. Without all confirmations the attempt is void, and is repeated.

use std::time::Duration;

use commands::Random;
use daemon::env::Env;
use futures::future::try_join_all;
use proto::v1::{ExportHeld, ExportSignal, export_reply::Answer, export_request::Step};
use tokio::time::{Instant, sleep};
use topology::{SLOT_COUNT, SlotSet};

use super::{
    ExportError,
    stream::{GroupStream, STEP_TIMEOUT},
};
use crate::{
    routing::{Topologies, Topology},
    transport::{Backoff, DelayRange},
};

/// The time after which no further attempt is started. It allows for an election.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// The pauses between attempts.
const PAUSES: DelayRange = DelayRange { first_ms: 20, max_ms: 2000 };
/// The times for which the groups hold at most. The limit doubles with each void attempt, for slow disks and
/// distant nodes.
const HOLD_LIMITS: DelayRange = DelayRange { first_ms: 50, max_ms: 800 };

/// The streams to the leaders of all groups, whose frozen states are those of one instant.
pub struct Moment {
    pub groups: Vec<GroupStream>,
    /// The latest group time of the frozen states, in Unix milliseconds.
    pub time_ms: u64,
    /// The time from asking for the hold until the last confirmation of the release.
    pub held: Duration,
}

impl Moment {
    /// Freezes all groups. Returns the error of the last attempt if none succeeds in time.
    pub async fn take(env: &Env, topologies: &Topologies) -> Result<Self, ExportError> {
        let (export, mut jitter) = (env.entropy.next_u64(), Random::new(env.entropy.next_u64()));
        let (mut pauses, mut limits) = (Backoff::new(PAUSES), Backoff::new(HOLD_LIMITS));
        let deadline = Instant::now() + RETRY_FOR;
        loop {
            let attempt = match open_all(env, &topologies.newest(), export).await {
                Ok(groups) => Self::freeze(groups, limits.next_delay_ms() as u32).await,
                Err(error) => Err(error),
            };
            match attempt {
                Err(error) if Instant::now() < deadline && !matches!(error, ExportError::Outdated(_)) => {
                    tracing::debug!(%error, "cannot freeze the cluster for an export; retrying");
                    sleep(Duration::from_millis(pauses.next_jittered_ms(&mut jitter))).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn freeze(mut groups: Vec<GroupStream>, limit_ms: u32) -> Result<Self, ExportError> {
        let started = Instant::now();
        let holds = groups.iter_mut().map(async |group| {
            group.send(Step::HoldMs(limit_ms));
            match group.answer_within(STEP_TIMEOUT).await? {
                Answer::Held(held) => Ok(held),
                _ => Err(group.unexpected()),
            }
        });
        let holds = try_join_all(holds).await?;
        if !cover_each_slot_once(&holds) {
            return Err(ExportError::Slots);
        }
        let releases = groups.iter_mut().map(async |group| {
            group.send(Step::Release(ExportSignal {}));
            match group.answer_within(STEP_TIMEOUT).await? {
                Answer::Released(_) => Ok(()),
                _ => Err(group.unexpected()),
            }
        });
        try_join_all(releases).await?;
        let time_ms = holds.iter().map(|held| held.time_ms).max().unwrap_or(0);
        Ok(Self { groups, time_ms, held: started.elapsed() })
    }
}

async fn open_all(env: &Env, topology: &Topology, export: u64) -> Result<Vec<GroupStream>, ExportError> {
    try_join_all(topology.routes.serving().map(|group| GroupStream::open(env, topology, group, export))).await
}

/// Returns true if every slot belongs to exactly one of the frozen states.
fn cover_each_slot_once(holds: &[ExportHeld]) -> bool {
    let slots_of = |held: &ExportHeld| {
        let ranges = held.slots.iter().flat_map(|slots| slots.bounds.as_chunks().0);
        SlotSet::from_ranges(ranges.map(|&[first, last]| (first as u16, last as u16)))
    };
    let sets: Vec<SlotSet> = holds.iter().map(slots_of).collect();
    let all = usize::from(SLOT_COUNT);
    sets.iter().map(SlotSet::len).sum::<usize>() == all && SlotSet::union_of(&sets).len() == all
}

#[cfg(test)]
mod tests {
    use proto::v1::SlotRanges;

    use super::*;

    #[test]
    fn a_slot_in_no_group_or_in_two_voids_the_moment() {
        let covers = |groups: &[&[u32]]| {
            let held = |bounds: &&[u32]| ExportHeld {
                slots: Some(SlotRanges { bounds: bounds.to_vec() }),
                time_ms: 0,
            };
            cover_each_slot_once(&groups.iter().map(held).collect::<Vec<_>>())
        };
        assert!(covers(&[&[0, 9, 20, 16383], &[10, 19]]));
        assert!(!covers(&[&[0, 9], &[11, 16383]]));
        assert!(!covers(&[&[0, 10], &[10, 16383]]));
        assert!(!covers(&[&[0, 10], &[10, 16382]]));
        assert!(!covers(&[]));
    }
}
