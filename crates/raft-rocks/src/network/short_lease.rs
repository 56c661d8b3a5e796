//! Shortens the read lease of a node's leaders while they write and their followers answer quickly (ADR 49).
//!
//! Each frame tells the followers for how long they must [promise](super::promise) to elect nobody else, so a successor can take
//! over sooner. That needs twice the heartbeats, which an idle node saves. Invariant: a leader reads under the long lease only if
//! its quorum has acknowledged a request that was sent since the frames have asked for the long promise.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::handle::RaftHandle;

/// The time after the last entry for which the lease may stay short.
const WRITING_FOR: Duration = Duration::from_secs(10);
/// The divisor of the heartbeat interval that gives the time within which the quorums must answer.
const ANSWER_DIVISOR: u32 = 5;
/// The number of heartbeats in a row that must be answered within that time.
const QUICK_ANSWERS_MIN: u32 = 2;

/// Returns the read lease that rests on a promise. The difference covers the drift of clocks.
pub fn lease_within(promise: Duration) -> Duration {
    promise * 2 / 3
}

/// The choice between the short and the long lease, for all leaders of a node.
#[derive(Default)]
pub struct ShortLease(Mutex<State>);

#[derive(Default)]
struct State {
    /// The short promise, if this node may ask for one.
    promise: Option<Duration>,
    is_short: bool,
    /// The time since which the lease is long again, if it has ever been short.
    long_since: Option<Instant>,
}

impl ShortLease {
    /// Lets this node ask for such a promise. The node must then limit its reads by [`Self::limit`].
    pub fn allow(&self, promise: Duration) {
        self.0.lock().promise = Some(promise);
    }

    /// Returns the greatest age of the quorum's acknowledgement with which a leader may read now, given its `long` lease.
    pub fn limit(&self, long: Duration) -> Duration {
        let state = self.0.lock();
        let short = state.promise.map_or(long, lease_within);
        match state.long_since {
            _ if state.is_short => short,
            Some(since) => since.elapsed().max(short).min(long),
            None => long,
        }
    }

    /// Returns the promise for which the next frame asks, as the frame has it.
    pub fn promise_ms(&self) -> u32 {
        let state = self.0.lock();
        state.promise.filter(|_| state.is_short).map_or(0, |promise| promise.as_millis() as u32)
    }

    fn choose(&self, is_short: bool) {
        let mut state = self.0.lock();
        if std::mem::replace(&mut state.is_short, is_short) && !is_short {
            state.long_since = Some(Instant::now());
        }
    }

    /// Returns true if the short lease is allowed, and lasts from one heartbeat to the answer to the next.
    fn suits(&self, heartbeat: Duration) -> bool {
        self.0.lock().promise.is_some_and(|it| lease_within(it) > heartbeat / 2 + heartbeat / ANSWER_DIVISOR)
    }
}

/// The observations of the heartbeat timer by which it chooses the lease.
#[derive(Default)]
pub(super) struct Chooser {
    /// The sum of the leaders' applied indexes, and the time at which that has last changed.
    applied: u64,
    wrote_at: Option<Instant>,
    quick_answers: u32,
}

impl Chooser {
    /// Chooses the lease after the heartbeats that were `due` have been sent. A short one gets further heartbeats after half
    /// the interval, and this returns no later than those are sent.
    pub async fn choose(
        &mut self,
        lease: &ShortLease,
        mut leaders: Vec<Arc<dyn RaftHandle>>,
        (due, heartbeat): (Instant, Duration),
    ) {
        leaders.retain(|raft| raft.quorum_silence().is_some());
        let applied = leaders.iter().filter_map(|raft| raft.applied()).map(|id| id.index).sum();
        if std::mem::replace(&mut self.applied, applied) != applied {
            self.wrote_at = Some(due);
        }
        let is_answered_since = |time: Instant, raft: &dyn RaftHandle| {
            raft.quorum_silence().is_none_or(|it| it <= time.elapsed())
        };
        let is_writing = !leaders.is_empty() && self.wrote_at.is_some_and(|at| due < at + WRITING_FOR);
        let is_quick = is_writing && lease.suits(heartbeat) && {
            let limit = heartbeat / ANSWER_DIVISOR;
            sleep_until(due + limit).await;
            due.elapsed() < 2 * limit && leaders.iter().all(|raft| is_answered_since(due, &**raft))
        };
        self.quick_answers = if is_quick { self.quick_answers.saturating_add(1) } else { 0 };
        let is_short = self.quick_answers >= QUICK_ANSWERS_MIN;
        lease.choose(is_short);
        if is_short {
            sleep_until(due + heartbeat / 2).await;
            _ = timeout(heartbeat / 2, join_all(leaders.iter().map(|raft| raft.heartbeat(false)))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_long_lease_returns_only_with_the_requests_that_ask_for_it() {
        let (lease, ms) = (ShortLease::default(), Duration::from_millis);
        lease.allow(ms(240));
        assert_eq!((lease.limit(ms(360)), lease.promise_ms()), (ms(360), 0));
        lease.choose(true);
        assert_eq!((lease.limit(ms(360)), lease.promise_ms()), (ms(160), 240));
        lease.choose(false);
        for (passed, limit) in [(100, 160), (100, 200), (200, 360)] {
            tokio::time::advance(ms(passed)).await;
            lease.choose(false);
            assert_eq!((lease.limit(ms(360)), lease.promise_ms()), (ms(limit), 0));
        }
    }
}
