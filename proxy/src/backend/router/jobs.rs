//! The router's part in long commands (ADR 112).
//!
//! A leader can only send a command back without holding up other clients if its batch has runs. Those cost a little, so a worker
//! of a single group uses them only from a cut batch on, and until no command has been sent back for a while.

use proto::v1::{Batch, JobRequest, job_request::Action};
use topology::StoreId;

use super::{BatchRouter, Recipient};

/// The time for which runs are kept after a command has last needed them.
const RUNS_KEPT_MS: u64 = 1000;

impl<S: Recipient> BatchRouter<S> {
    #[inline]
    pub(super) fn has_runs(&self) -> bool {
        self.across_groups.is_some() || self.runs_until_ms.is_some()
    }

    /// Sends the further commands in runs.
    pub(super) fn need_runs(&mut self, now_ms: u64) {
        if !self.has_runs() {
            self.hold_clients(&self.routes.clone(), true);
        }
        self.runs_until_ms = Some(now_ms + RUNS_KEPT_MS);
    }

    pub(super) fn end_runs_if_due(&mut self, now_ms: u64) {
        let Some(until_ms) = self.runs_until_ms else { return };
        if self.carriers.all_busy().next().is_some() || !self.held.is_empty() || !self.unmarked.is_empty() {
            self.runs_until_ms = Some(now_ms + RUNS_KEPT_MS);
        } else if now_ms >= until_ms {
            self.runs_until_ms = None;
        }
    }

    /// Returns the requests that cancel the jobs of reads whose clients have gone, each with its store.
    pub fn cancellations(&self) -> Vec<(StoreId, Batch)> {
        let cancel = |at: usize| {
            let queue = &self.queues[at];
            let batch = queue
                .unanswered
                .iter()
                .find(|it| it.seq == 0 && it.is_in_flight() && it.commands.is_job())?;
            let request = JobRequest { action: Action::Cancel.into(), id: batch.attempt.id, offset: 0 };
            let cancel =
                || Batch { group: queue.group.0, job_request: Some(Box::new(request)), ..Batch::default() };
            queue.target().zip(batch.commands.recipients().all(Recipient::is_gone).then(cancel))
        };
        self.carriers.all_busy().filter_map(cancel).collect()
    }
}
