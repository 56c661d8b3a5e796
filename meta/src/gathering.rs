//! Decides when meta's leader gathers hot slots in the group that keeps borrowing their keys.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use topology::{
    ClusterState, Command, GroupId, Slot,
    moves::{gather::gather, plan::Facts},
};

use crate::Options;

/// The time between two searches for hot slots.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a gathered slot is not gathered elsewhere.
const STAY: Duration = Duration::from_secs(3600);

pub(crate) struct Gathering {
    pause: Duration,
    next_search: Instant,
    /// The slots that this node has gathered lately, each with its home and the time.
    gathered: BTreeMap<Slot, (GroupId, Instant)>,
}

impl Gathering {
    /// Returns `None` if the options turn it off.
    pub fn of(options: &Options) -> Option<Self> {
        let pause = Duration::from_secs(options.gather_pause_s.min(u32::MAX.into()));
        options.gather.then(|| Self { pause, next_search: Instant::now(), gathered: BTreeMap::new() })
    }

    pub fn next_step(&mut self, state: &ClusterState, facts: impl FnOnce() -> Facts) -> Option<Command> {
        let now = Instant::now();
        if !state.moves.listed.is_empty() {
            self.next_search = now + self.pause.max(SEARCH_INTERVAL);
        }
        if now < self.next_search || state.across_groups().is_none() {
            return None;
        }
        self.next_search = now + SEARCH_INTERVAL;
        self.gathered.retain(|_, (_, since)| now - *since < STAY);
        let gathered = self.gathered.iter().map(|(slot, (home, _))| (*slot, *home)).collect();
        let (home, plan) = gather(state, &facts(), &gathered)?;
        let slots = plan.request.moves.iter().flat_map(|it| it.slots.iter());
        self.gathered.extend(slots.map(|slot| (slot, (home, now))));
        Some(Command::RequestMoves(plan.request))
    }
}
