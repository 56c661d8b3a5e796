//! Takes a moment: freezes all groups at one instant, for an export or a backup (ADR 39).
//!
//! Every leader holds its commits and freezes its state. Only when all have done so are they released, and each
//! confirms that it has held and led until then. So at the instant before the first release was sent, the state
//! of every group was its frozen one. Without all confirmations the attempt is void, and is repeated.

mod error;
mod stream;

use std::time::Duration;

use client::LeaderSearch;
use daemon::{
    backoff::{Backoff, DelayRange},
    env::Env,
};
use futures::future::try_join_all;
use proto::{
    OwnCluster,
    v1::{
        ExportHeld, ExportOpen, ExportPurpose, ExportRelease, LeaderHint, export_reply::Answer,
        export_request::Step,
    },
};
use tokio::time::{Instant, sleep};
use topology::{ClusterState, GroupId, SLOT_COUNT, SlotSet, StoreId};

use self::stream::STEP_TIMEOUT;
pub use self::{error::Error, stream::GroupStream};

/// The time after which no further attempt is started. It allows for an election.
const RETRY_FOR: Duration = Duration::from_secs(10);
const RETRY_DELAYS: DelayRange = DelayRange { first_ms: 20, max_ms: 2000 };
/// The first and the longest time for which the groups hold at most, in milliseconds. The limit doubles with each
/// void attempt, for slow disks and distant nodes.
const HOLD_LIMITS_MS: (u32, u32) = (50, 800);

/// The groups that store slots or are in a move, and the addresses of their replicas.
pub struct Groups {
    cluster: OwnCluster,
    searches: Vec<(GroupId, LeaderSearch)>,
}

impl Groups {
    pub fn new(state: &ClusterState, leaders: &[LeaderHint]) -> Self {
        let serving = state.groups.iter().filter(|(id, _)| state.may_serve(**id));
        let searches = serving.map(|(&id, _)| {
            let hint = leaders.iter().find(|hint| hint.group == id.0);
            (id, LeaderSearch::new(state, id, hint.map(|hint| StoreId(hint.store_id))))
        });
        Self { cluster: OwnCluster::of(&state.cluster_id), searches: searches.collect() }
    }
}

/// The streams to the leaders of all groups, whose frozen states are those of one instant.
pub struct Moment {
    pub groups: Vec<GroupStream>,
    /// The answer of each of `groups` to the hold.
    pub holds: Vec<ExportHeld>,
    /// The latest group time of the frozen states, in Unix milliseconds.
    pub time_ms: u64,
    /// The last stamp in the journals of the frozen states, if the change stream is on. Their leaders go on after it, but a
    /// successor may not.
    pub stamp: Option<u64>,
    /// The time from asking for the hold until the last confirmation of the release.
    pub held: Duration,
}

impl Moment {
    /// Freezes all groups, which it looks up anew for each attempt. Returns the error of the last attempt if none
    /// succeeds in time.
    pub async fn take(env: &Env, groups: impl Fn() -> Groups, purpose: ExportPurpose) -> Result<Self, Error> {
        let open = ExportOpen { export: env.entropy.next_u64(), group: 0, purpose: purpose.into() };
        let mut backoff = Backoff::new(RETRY_DELAYS);
        let mut limit_ms = HOLD_LIMITS_MS.0;
        let deadline = Instant::now() + RETRY_FOR;
        loop {
            let attempt = match open_all(env, groups(), open).await {
                Ok(streams) => {
                    let attempt = Self::freeze(streams, limit_ms).await;
                    limit_ms = HOLD_LIMITS_MS.1.min(2 * limit_ms);
                    attempt
                }
                Err(error) => Err(error),
            };
            match attempt {
                Err(Error::Refused(_)) | Ok(_) => return attempt,
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(error) => tracing::debug!(%error, "cannot take a moment; retrying"),
            }
            // The random part separates two coordinators that void each other's attempts.
            sleep(Duration::from_millis(backoff.next_jittered_ms(env.entropy.next_u64()))).await;
        }
    }

    async fn freeze(mut groups: Vec<GroupStream>, limit_ms: u32) -> Result<Self, Error> {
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
            return Err(Error::Slots);
        }
        let stamp = last_stamp(&holds);
        let releases = groups.iter_mut().map(async |group| {
            group.send(Step::Release(ExportRelease { stamp: stamp.unwrap_or(0) }));
            match group.answer_within(STEP_TIMEOUT).await? {
                Answer::Released(_) => Ok(()),
                _ => Err(group.unexpected()),
            }
        });
        try_join_all(releases).await?;
        let time_ms = holds.iter().map(|held| held.time_ms).max().unwrap_or(0);
        Ok(Self { groups, holds, time_ms, stamp, held: started.elapsed() })
    }
}

async fn open_all(env: &Env, groups: Groups, open: ExportOpen) -> Result<Vec<GroupStream>, Error> {
    let each = groups.searches.into_iter().map(|(group, search)| {
        GroupStream::open(env, &groups.cluster, search, ExportOpen { group: group.0, ..open })
    });
    try_join_all(each).await
}

fn last_stamp(holds: &[ExportHeld]) -> Option<u64> {
    let last = holds.iter().try_fold(0, |last, held| Some(held.stamp?.max(last)));
    last.filter(|_| holds.iter().any(|held| held.has_change_stream))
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
                ..ExportHeld::default()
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
