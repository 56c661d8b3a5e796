//! Records when a group last showed one worker that it is alive, and that it advances (ADR 109).

use topology::StoreId;

/// The time in milliseconds for which deadlines are suspended after a group reports a running script. It is
/// long enough for a new leader to restart the script and report it again.
pub(super) const SCRIPT_GRACE_MS: u64 = 5000;
/// The time in milliseconds after a refusal for other slots in which the replies to other commands are no progress. It
/// outlasts the delay before the refused ones are sent again.
const REFUSED_MS: u64 = 1000;

/// The times, in milliseconds, at which a group was last heard from.
#[derive(Debug, Default, Clone)]
pub(super) struct Activity {
    /// The time of the group's last successful reply.
    replied_at_ms: Option<u64>,
    /// The time of the group's last notice of a waiting batch.
    noticed_at_ms: Option<u64>,
    /// The time until which deadlines are suspended because the group runs a script.
    script_until_ms: u64,
    /// The deadline that the queue's last progress has given all its commands.
    renewed_deadline_ms: u64,
    /// The time before which nothing counts as progress, because the group refuses some of the commands.
    refused_until_ms: u64,
    /// The store to which batches were last sent, and the time since which that has gone without a failure.
    sent_to: (Option<StoreId>, u64),
}

impl Activity {
    /// Returns what also holds for another queue to the same group.
    pub fn without_progress(&self) -> Self {
        Self { renewed_deadline_ms: 0, refused_until_ms: 0, ..self.clone() }
    }

    /// Records a successful reply from the group.
    pub fn replied(&mut self, now_ms: u64) {
        self.replied_at_ms = Some(now_ms);
    }

    /// Records that the group has reported a waiting batch, of any queue.
    pub fn noticed(&mut self, now_ms: u64) {
        self.noticed_at_ms = Some(now_ms);
    }

    /// Records that the queue's commands have come closer to their execution, so that they get `deadline_ms` from now on.
    pub fn advanced(&mut self, now_ms: u64, deadline_ms: u64) {
        if now_ms >= self.refused_until_ms {
            self.renewed_deadline_ms = now_ms + deadline_ms;
        }
    }

    /// Records that the group does not serve the slots of a batch.
    pub fn refused(&mut self, now_ms: u64) {
        self.refused_until_ms = now_ms + REFUSED_MS;
    }

    /// Records that the group has reported a running script.
    pub fn script_running(&mut self, now_ms: u64) {
        self.script_until_ms = now_ms + SCRIPT_GRACE_MS;
    }

    /// Returns the time before which no command of the queue fails, whatever its own deadline.
    pub fn deadline_min_ms(&self) -> u64 {
        self.renewed_deadline_ms.max(self.script_until_ms)
    }

    /// Records that batches go to `store`, which is a new beginning if they are sent `again`.
    pub fn sending(&mut self, now_ms: u64, store: Option<StoreId>, again: bool) {
        if again || self.sent_to.0 != store {
            self.sent_to = (store, now_ms);
        }
    }

    /// Returns the time for which batches have gone to the present leader without a failure.
    pub fn led_for_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.sent_to.1)
    }

    pub fn replied_within(&self, now_ms: u64, span_ms: u64) -> bool {
        self.replied_at_ms.is_some_and(|at| now_ms < at + span_ms)
    }

    /// Returns true if the group has reported a waiting batch within `span_ms`, or recently a running script.
    pub fn is_working(&self, now_ms: u64, span_ms: u64) -> bool {
        self.noticed_at_ms.is_some_and(|at| now_ms < at + span_ms) || self.runs_script(now_ms)
    }

    /// Returns true if the group recently reported a running script.
    pub fn runs_script(&self, now_ms: u64) -> bool {
        now_ms < self.script_until_ms
    }
}
