//! Shows that a busy leader advances: tells the proxies of the batches that wait, and pauses after long work (ADR 109).

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Evaluator, proposals::InFlight, suspended::yield_between_slices};
use crate::group::{
    queues::{ReplyQueue, Stopwatch},
    schedule::{NOTICE_EVERY, Wait},
};

/// The most commands and bytes of an entry whose commit counts as one without load, and the most execution beside it.
const UNLOADED_COMMANDS_MAX: u64 = 64;
const UNLOADED_BYTES_MAX: u64 = 64 << 10;
const UNLOADED_EXECUTION_MAX: Duration = Duration::from_millis(1);

impl Evaluator {
    /// Tells the proxies which of their batches have waited for a while, if the group has advanced since the last time.
    pub(super) fn announce_progress(&mut self) {
        if !self.progress.takes_notice(!self.proposals.is_empty(), Instant::now()) {
            return;
        }
        let group = self.shared.group;
        let announce = |sink: &ReplyQueue, id: u64, stopwatch: &Stopwatch| {
            if stopwatch.total() >= NOTICE_EVERY {
                sink.push_waiting(group, id);
            }
        };
        self.shared.inbox.each(|it| announce(&it.sink, it.batch.id, &it.stopwatch));
        self.table.all(&Wait::AT_LEADER).for_each(|it| announce(&it.sink, it.batch.id, &it.stopwatch));
        for reply in self.proposals.all_held().flatten() {
            if let (Some(sink), Some(stopwatch)) = (&reply.sink, &reply.stopwatch) {
                announce(sink, reply.id, stopwatch);
            }
        }
    }

    pub(super) fn note_commit(&mut self, entry: &InFlight, took: Duration, now: Instant) {
        let is_small = entry.commands <= UNLOADED_COMMANDS_MAX && entry.bytes <= UNLOADED_BYTES_MAX;
        if self.progress.committed(now) <= UNLOADED_EXECUTION_MAX && is_small {
            self.shared.unloaded_commit.record(took);
        }
    }

    /// Leaves the thread to the node's other tasks for this time, or until the entry in flight is settled and its replies are out.
    pub(super) async fn pause(&mut self, time: Duration) {
        self.pending.loans().note_long_round();
        tokio::select! {
            biased;
            outcome = self.proposals.first_outcome(), if !self.is_held() => self.on_outcome(outcome),
            () = sleep(time) => {}
        }
        yield_between_slices().await;
    }
}
