//! Decides when meta's leader splits a group by itself.

use std::time::Duration;

use tokio::time::Instant;
use topology::{
    ClusterState, Command,
    moves::plan::{self, Facts},
};

use crate::Options;

/// The time between two searches for a group to split.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct AutoSplit {
    bytes_max: u64,
    pause: Duration,
    next_search: Instant,
}

impl AutoSplit {
    /// Returns `None` unless the options turn it on.
    pub fn of(options: &Options) -> Option<Self> {
        let pause = Duration::from_secs(options.auto_split_pause_s.min(u32::MAX.into()));
        options.auto_split.then(|| Self {
            bytes_max: options.auto_split_bytes,
            pause,
            next_search: Instant::now(),
        })
    }

    /// Does nothing for a while, until the groups' figures have settled.
    pub fn pause(&mut self) {
        self.next_search = Instant::now() + self.pause;
    }

    pub fn next_step(&mut self, state: &ClusterState, facts: impl FnOnce() -> Facts) -> Option<Command> {
        if !state.moves.listed.is_empty() {
            self.pause();
        }
        if Instant::now() < self.next_search {
            return None;
        }
        self.next_search = Instant::now() + SEARCH_INTERVAL;
        plan::automatic(state, &facts(), self.bytes_max).map(|plan| Command::RequestMoves(plan.request))
    }
}
