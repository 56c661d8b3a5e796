//! A follower's promise to help elect nobody else for some time after each request of its leader (ADR 49).
//!
//! openraft keeps every promise for the longest election timeout. A leader with a [short lease](super::short_lease) asks for less,
//! and a [`Waiver`] then lets one vote pass openraft's rule. Invariants:
//!
//! - A request extends the promise before the replica gets it, and no later request shortens the promise.
//! - A waiver begins only after the promise has ended, and the replica gets no request while one lasts.
//!
//! A closed connection is a further condition for a waiver, which only spares a slow leader an election.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::types::Vote;

pub(crate) struct Promise {
    /// The length of a promise for which the leader has named none.
    longest: Duration,
    state: Mutex<State>,
    /// Notified when a connection closes on which a leader has sent requests.
    pub disconnected: Notify,
    /// Held while the replica votes. One that stood just after granting another's request would depose the winner.
    pub ballot: tokio::sync::Mutex<()>,
}

struct State {
    until: Instant,
    /// The sender of the last request.
    leader: Option<Vote>,
    /// True if a connection of a leader has closed since that request.
    is_disconnected: bool,
    waivers: usize,
}

/// The permission to vote against `leader`.
pub(crate) struct Waiver {
    promise: Arc<Promise>,
    pub leader: Vote,
}

impl Promise {
    /// Returns the promise of a replica that starts, and so has forgotten its earlier ones.
    pub fn new(longest: Duration) -> Self {
        let state =
            State { until: Instant::now() + longest, leader: None, is_disconnected: false, waivers: 0 };
        Self { longest, state: Mutex::new(state), disconnected: Notify::new(), ballot: Default::default() }
    }

    /// Extends the promise for a request of `leader`, which has asked for `promise_ms`. Returns false if the request must be refused.
    pub fn renew(&self, leader: Vote, promise_ms: u32) -> bool {
        let asked = Some(Duration::from_millis(promise_ms.into())).filter(|asked| !asked.is_zero());
        let mut state = self.state.lock();
        if state.waivers > 0 {
            return false;
        }
        state.until = state.until.max(Instant::now() + asked.map_or(self.longest, |it| it.min(self.longest)));
        (state.leader, state.is_disconnected) = (Some(leader), false);
        true
    }

    pub fn note_disconnection(&self) {
        self.state.lock().is_disconnected = true;
        self.disconnected.notify_one();
    }

    /// Returns the leader and the end of the promise, if no request has followed the closing of a connection.
    pub fn to_lost_leader(&self) -> Option<(Vote, Instant)> {
        let state = self.state.lock();
        state.leader.filter(|_| state.is_disconnected).map(|leader| (leader, state.until))
    }

    /// Returns a waiver if the promise to a lost leader has ended.
    pub fn waive(self: &Arc<Self>) -> Option<Waiver> {
        let mut state = self.state.lock();
        let leader = state.leader.filter(|_| state.is_disconnected && Instant::now() > state.until)?;
        state.waivers += 1;
        Some(Waiver { promise: self.clone(), leader })
    }
}

impl Drop for Waiver {
    fn drop(&mut self) {
        self.promise.state.lock().waivers -= 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_waiver_follows_every_promise_and_keeps_requests_out() {
        let (promise, leader) =
            (Arc::new(Promise::new(Duration::from_millis(500))), Vote::new_committed(1, 1));
        let is_waived_after = async |ms| {
            advance(Duration::from_millis(ms)).await;
            promise.note_disconnection();
            promise.waive().is_some()
        };
        assert!(promise.renew(leader, 200));
        assert!(!is_waived_after(500).await, "an earlier process may have promised more");
        assert!(is_waived_after(1).await);

        assert!(promise.renew(leader, 0) && promise.renew(leader, 200));
        assert!(!is_waived_after(500).await, "a late short request must not undo a long one");

        assert!(promise.renew(leader, 200));
        assert!(!is_waived_after(200).await);
        assert!(is_waived_after(1).await);
        let waiver = promise.waive();
        assert!(!promise.renew(leader, 200));
        drop(waiver);

        assert!(promise.renew(leader, 200));
        advance(Duration::from_secs(1)).await;
        assert!(promise.waive().is_none(), "a silent leader may only be slow");
    }
}
