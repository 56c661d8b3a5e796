//! Lets one follower of a group take small entries in batches while the others commit them (ADR 41).
//!
//! A majority does not need its slowest follower, yet that follower pays a message, a wake-up and a sync for each
//! entry. As the *late follower* it gets all entries of a few milliseconds in one request. This only delays
//! requests, so it has no bearing on what is committed. A commit that does need that follower waits for at most
//! one pause, and the group then has no late follower for a while.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};

use super::codec::Append;
use crate::types::LogId;

/// The time between two requests to the late follower.
const PAUSE: Duration = Duration::from_millis(5);
/// The longest time for which a group has no late follower after pauses in which nothing was committed.
const VACANCY_MAX: Duration = Duration::from_secs(1);
/// The size of a request in bytes above which a follower is not paused, because batching would save little.
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// The number of entries in a request above which a follower is not paused, because it is catching up.
const REQUEST_ENTRIES_MAX: usize = 256;

/// The state that the append streams of one group share to choose its late follower.
#[derive(Default)]
pub(super) struct Followers(Mutex<Choice>);

#[derive(Default)]
struct Choice {
    /// The last entry that any follower has acknowledged.
    acknowledged: Option<LogId>,
    has_late_follower: bool,
    /// The time without a late follower after the last useless pause. It doubles with each one in a row.
    vacancy: Duration,
    not_before: Option<Instant>,
}

impl Choice {
    fn back_off(&mut self) {
        self.vacancy = (2 * self.vacancy).clamp(2 * PAUSE, VACANCY_MAX);
        self.not_before = Some(Instant::now() + self.vacancy);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The follower gets each entry at once.
    Prompt,
    /// The follower is the late one, and its first pause begins with the next request.
    Chosen,
    /// The follower is the late one, and gets no request until the timer fires.
    Paused,
    /// The follower is the late one, and its pause has just ended.
    Due,
}

/// Decides when one append stream takes its next request from openraft, which batches the entries meanwhile.
pub(super) struct Pace {
    followers: Arc<Followers>,
    stage: Stage,
    /// The last entry that this follower has acknowledged.
    acknowledged: Option<LogId>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Pace {
    pub fn new(followers: Arc<Followers>) -> Self {
        Self { followers, stage: Stage::Prompt, acknowledged: None, pause: None }
    }

    /// Returns `Ready` if the stream may take a request.
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let (Stage::Paused, Some(pause)) = (self.stage, &mut self.pause) {
            ready!(pause.as_mut().poll(cx));
            self.stage = Stage::Due;
        }
        Poll::Ready(())
    }

    /// Records that openraft has no request. The late follower resigns if no entry was written during its pause.
    pub fn idle(&mut self) {
        if self.stage == Stage::Due {
            self.resign();
        }
    }

    /// Records a sent request of `bytes` bytes, and pauses the late follower if the group commits without it.
    pub fn sent(&mut self, request: &Append, bytes: usize) {
        if self.stage == Stage::Prompt || request.entries.is_empty() {
            return;
        }
        let is_small = bytes <= REQUEST_BYTES_MAX && request.entries.len() <= REQUEST_ENTRIES_MAX;
        let was_missed = self.stage == Stage::Due && request.leader_commit <= request.prev_log_id;
        if was_missed || !is_small {
            self.followers.0.lock().back_off();
            return self.resign();
        }
        if self.stage == Stage::Due {
            self.followers.0.lock().vacancy = Duration::ZERO;
        }
        self.stage = Stage::Paused;
        self.pause = Some(Box::pin(sleep(PAUSE)));
    }

    /// Records an acknowledgement. The follower becomes the late one if another one was faster and there is none.
    pub fn acknowledged(&mut self, last: Option<LogId>) {
        if last <= self.acknowledged {
            return;
        }
        self.acknowledged = last;
        let mut choice = self.followers.0.lock();
        if last > choice.acknowledged {
            choice.acknowledged = last;
        } else if !choice.has_late_follower && choice.not_before.is_none_or(|at| at <= Instant::now()) {
            choice.has_late_follower = true;
            self.stage = Stage::Chosen;
        }
    }

    fn resign(&mut self) {
        if std::mem::replace(&mut self.stage, Stage::Prompt) != Stage::Prompt {
            self.followers.0.lock().has_late_follower = false;
        }
    }
}

impl Drop for Pace {
    fn drop(&mut self) {
        self.resign();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::types::{Entry, EntryPayload, Vote, committed_leader_id};

    fn id(index: u64) -> Option<LogId> {
        Some(LogId::new(committed_leader_id(1, 1), index))
    }

    /// Builds a request with the entries after `prev` up to `last`.
    fn request(prev: u64, last: u64, committed: u64) -> Append {
        let entry = |log_id| Entry { log_id, payload: EntryPayload::Blank };
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: id(prev),
            entries: (prev + 1..=last).filter_map(id).map(entry).collect(),
            leader_commit: id(committed),
        }
    }

    /// Returns the streams to `N` followers, which have acknowledged the first entry in this order.
    fn followers<const N: usize>() -> [Pace; N] {
        let followers = Arc::<Followers>::default();
        let mut paces = [(); N].map(|()| Pace::new(followers.clone()));
        paces.iter_mut().for_each(|pace| pace.acknowledged(id(1)));
        paces
    }

    /// Sends `request` in the stream's next turn, and returns true if the stream then pauses.
    async fn pauses_after(pace: &mut Pace, request: Append) -> bool {
        poll_fn(|cx| pace.poll_ready(cx)).await;
        pace.sent(&request, 100);
        pace.stage == Stage::Paused
    }

    #[tokio::test(start_paused = true)]
    async fn one_follower_that_was_not_the_first_pauses_while_the_others_commit() {
        let [mut first, mut second, mut third] = followers();
        assert!(!pauses_after(&mut first, request(1, 2, 1)).await);
        assert!(pauses_after(&mut second, request(1, 2, 1)).await);
        assert!(!pauses_after(&mut third, request(1, 2, 1)).await);
        assert!(pauses_after(&mut second, request(2, 9, 8)).await);

        drop(second);
        first.acknowledged(id(2));
        third.acknowledged(id(2));
        assert!(pauses_after(&mut third, request(2, 3, 2)).await, "it takes over");
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_follower_that_a_commit_waited_for_pauses_no_more() {
        let [_stalled, mut late] = followers();
        assert!(pauses_after(&mut late, request(1, 2, 1)).await);
        assert!(!pauses_after(&mut late, request(2, 3, 2)).await);
        late.acknowledged(id(3));
        assert!(!pauses_after(&mut late, request(3, 4, 3)).await);
        assert!(late.followers.0.lock().not_before.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_only_follower_and_one_that_catches_up_never_pause() {
        let [mut only] = followers();
        only.acknowledged(id(1));
        assert!(!pauses_after(&mut only, request(1, 2, 1)).await);
        let [_first, mut behind] = followers();
        assert!(!pauses_after(&mut behind, request(1, 1000, 5000)).await);
    }
}
